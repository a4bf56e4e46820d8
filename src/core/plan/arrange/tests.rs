//! Tests the topology planner, partly on random topologies: the requested topology is reached, and every
//! intermediate one is valid.

mod appliers;
mod errant_gtids;
mod reopening;

use super::*;
use crate::{
    replicated::{Operation, OperationStatus, State},
    samples,
    structure::{
        Cluster, Durability, MemberState,
        desired::{FOREVER_MS, SemiSyncGoal},
    },
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// Returns the next pseudo-random number below `limit` and advances `seed`.
fn random_below(seed: &mut u64, limit: u32) -> u32 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    ((*seed >> 33) % u64::from(limit)) as u32
}

/// Builds a random topology in which server 1 is the primary and every other server replicates from one with
/// a lower number.
fn random_topology(seed: &mut u64, size: u32) -> (Cluster, BTreeMap<ServerId, ServerFacts>) {
    let mut cluster = samples::cluster(Flavor::MySql, size);
    let mut facts = BTreeMap::from([(samples::id(1), samples::facts(Flavor::MySql, 1))]);
    for n in 2..=size {
        follow(&mut cluster, &mut facts, n, 1 + random_below(seed, n - 1));
    }
    (cluster, facts)
}

/// Makes server `n` replicate from `source`, both in its facts and in the record.
fn follow(cluster: &mut Cluster, facts: &mut BTreeMap<ServerId, ServerFacts>, n: u32, source: u32) {
    let mut probed = samples::facts(Flavor::MySql, n);
    probed.channels = vec![samples::channel(Flavor::MySql, source)];
    facts.insert(samples::id(n), probed);
    if let Some(member) = cluster.members.get_mut(&samples::id(n)) {
        member.source = Some(samples::id(source));
    }
}

fn planned(
    cluster: &Cluster,
    facts: &BTreeMap<ServerId, ServerFacts>,
    requested: &Edges,
) -> Result<Plan, Refusal> {
    plan(&ClusterTopology::new(cluster, facts), requested)
}

fn reaches_the_primary(cluster: &Cluster, server: &ServerId) -> bool {
    let source = |server: &ServerId| cluster.members.get(server).and_then(|member| member.source.clone());
    let mut at = server.clone();
    for _ in 0..=cluster.members.len() {
        match source(&at) {
            Some(above) => at = above,
            None => return Some(&at) == cluster.primary.as_ref(),
        }
    }
    false
}

#[test]
fn any_topology_is_reached_without_an_intermediate_loop() {
    for seed in 0..300_u64 {
        let mut rng = seed;
        let size = 2 + random_below(&mut rng, 24);
        let (mut cluster, facts) = random_topology(&mut rng, size);
        let (other, _) = random_topology(&mut rng, size);
        // Relabel the servers, so that two servers can be in opposite order in the two topologies.
        let shift = random_below(&mut rng, size);
        let rename = |id: &ServerId| {
            let n: u32 = id.0.rsplit('-').next().and_then(|n| n.parse().ok()).unwrap();
            if n == 1 { id.clone() } else { samples::id(2 + (n - 2 + shift) % (size - 1)) }
        };
        let edge = |member: &crate::structure::Member| {
            Some((rename(&member.server), rename(member.source.as_ref()?)))
        };
        let requested: Edges = other.members.values().filter_map(edge).collect();
        let plan = planned(&cluster, &facts, &requested).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        for stage in &plan.stages {
            let mut jobs = stage.clone();
            // The jobs of a stage may finish in any order.
            while !jobs.is_empty() {
                let job = jobs.swap_remove(random_below(&mut rng, jobs.len() as u32) as usize);
                cluster.members.get_mut(&job.server).unwrap().source = job.source().cloned();
                for server in cluster.members.keys() {
                    assert!(reaches_the_primary(&cluster, server), "seed {seed}: {server} after {job:?}");
                }
            }
        }
        for (server, source) in &requested {
            assert_eq!(cluster.members[server].source.as_ref(), Some(source), "seed {seed}");
        }
        assert_eq!(
            planned(&cluster, &facts, &requested),
            Ok(Plan::default()),
            "seed {seed}: repeating the request changes nothing"
        );
    }
}

/// The planner never points a replica at a source that has purged transactions which the replica lacks.
#[test]
fn no_replica_is_moved_to_a_source_that_purged_what_it_needs() {
    let of_primary = |until: u32| samples::set(&format!("{}:1-{until}", samples::id(1)));
    let (mut planned_ones, mut refused) = (0, 0);
    for seed in 0..400_u64 {
        let mut rng = seed;
        let size = 3 + random_below(&mut rng, 12);
        let (cluster, mut facts) = random_topology(&mut rng, size);
        for n in 1..=size {
            let probed = facts.get_mut(&samples::id(n)).unwrap();
            let held = if n == 1 { 100 } else { 80 + random_below(&mut rng, 20) };
            probed.executed = of_primary(held);
            probed.purged = Some(of_primary(60 + random_below(&mut rng, 25)));
        }
        let (other, _) = random_topology(&mut rng, size);
        let edge = |member: &crate::structure::Member| Some((member.server.clone(), member.source.clone()?));
        let requested: Edges = other.members.values().filter_map(edge).collect();
        let needs_purged = |server: &ServerId, source: &ServerId| {
            let purged = facts[source].purged.as_ref().unwrap();
            !facts[server].executed.contains(purged)
        };
        let moved = requested
            .iter()
            .filter(|(server, source)| cluster.members[*server].source.as_ref() != Some(*source));
        let needing_purged = moved.filter(|(server, source)| needs_purged(server, source)).count();
        match planned(&cluster, &facts, &requested) {
            Ok(plan) => {
                planned_ones += 1;
                assert_eq!(needing_purged, 0, "seed {seed}");
                let jobs = plan.stages.iter().flatten();
                assert!(jobs.into_iter().all(|job| !needs_purged(&job.server, job.source().unwrap())));
            }
            Err(Refusal::CannotFollow { each }) => {
                refused += 1;
                assert_eq!(
                    each.iter().filter(|why| why.contains("has purged from its binlogs")).count(),
                    needing_purged
                );
            }
            Err(other) => panic!("seed {seed}: {other}"),
        }
    }
    assert!(planned_ones > 20 && refused > 20, "{planned_ones} planned, {refused} refused");
}

/// Applies `change`, then returns the refusal (or the number of stages) for moving server 4 below its
/// sibling, server 2.
fn refusal(change: impl Fn(&mut Cluster, &mut BTreeMap<ServerId, ServerFacts>)) -> String {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    let mut facts = (1..=4).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    change(&mut cluster, &mut facts);
    let requested = Edges::from([(samples::id(4), samples::id(2))]);
    planned(&cluster, &facts, &requested)
        .map_or_else(|why| why.to_string(), |plan| format!("{} stages", plan.stages.len()))
}

#[test]
fn a_refusal_names_both_servers_and_the_numbers() {
    assert_eq!(refusal(|_, _| ()), "1 stages");
    let refusal_after = |n: u32, change: fn(&mut ServerFacts)| {
        refusal(move |_, facts| change(facts.get_mut(&samples::id(n)).unwrap()))
    };
    for (why, expected) in [
        (
            refusal_after(2, |f| f.log_replica_updates = false),
            "db2:3306 does not write replicated transactions to its binlog",
        ),
        (refusal_after(2, |f| f.log_bin = false), "db2:3306 writes no binlog"),
        (refusal_after(2, |f| f.version.number = (10, 0, 0)), "an older major version"),
        (
            refusal_after(4, |f| f.binlog_format = Some("MIXED".into())),
            "MIXED cannot log the new source's ROW",
        ),
        (refusal_after(2, |f| f.channels[0].filtered = true), "replication filters"),
        (refusal_after(2, |f| f.channels[0].applier_running = false), "is not replicating"),
        (refusal_after(2, |f| f.channels[0].delay_s = 3_600), "delayed by 3600 s"),
        (refusal_after(4, |f| f.channels[0].by_gtid = false), "binlog_marks_ms"),
        (
            refusal_after(2, |f| f.purged = Some(samples::set(&format!("{}:1-7", samples::id(1))))),
            "needs 00000000-0000-0000-0000-000000000001:1-7",
        ),
        (
            refusal_after(4, |f| f.executed = samples::set(&format!("{}:1-3", samples::id(9)))),
            "which the primary lacks",
        ),
        (refusal(|_, facts| drop(facts.remove(&samples::id(2)))), "db2:3306 is unreachable"),
        (refusal(|cluster, facts| follow(cluster, facts, 2, 4)), "which would replicate from db4:3306"),
    ] {
        assert!(why.contains(expected) && why.contains("db4:3306"), "{why}");
    }
}

/// Servers 2 and 3 replicate from server 1, 4 from 3, and 5 from 4, all by file and position.
#[test]
fn a_replica_without_gtid_moves_only_one_step() {
    let mut cluster = samples::cluster(Flavor::MySql, 5);
    let mut facts = (1..=5).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    follow(&mut cluster, &mut facts, 4, 3);
    follow(&mut cluster, &mut facts, 5, 4);
    facts.values_mut().flat_map(|probed| &mut probed.channels).for_each(|channel| channel.by_gtid = false);
    let moved = |edges: &[(u32, u32)]| {
        planned(
            &cluster,
            &facts,
            &edges.iter().map(|(server, to)| (samples::id(*server), samples::id(*to))).collect(),
        )
    };
    assert!(
        moved(&[(4, 1)]).unwrap().through.contains(&samples::id(3)),
        "the reference server must stay in place during the move"
    );
    assert_eq!(moved(&[(3, 2)]).unwrap().stages.len(), 1);
    assert_eq!(moved(&[(4, 1), (3, 4)]).unwrap().stages.len(), 2, "a swap: up, then below a sibling");
    for far in [&[(4, 2)][..], &[(4, 1), (5, 3)]] {
        assert!(moved(far).unwrap_err().to_string().contains("binlog_marks_ms"), "{far:?}");
    }
}

/// A source would send its errant transactions to every replica that is moved below it.
#[test]
fn a_move_that_would_spread_errant_transactions_is_refused() {
    for (flavor, shared, own) in [
        (Flavor::MySql, format!("{}:1-9", samples::id(1)), format!("{}:1-3", samples::id(9))),
        (Flavor::MariaDb, "0-1-9".into(), "0-9-12".into()),
    ] {
        let cluster = samples::cluster(flavor, 4);
        let set = |text: &str| GtidSet::parse(flavor, text).unwrap();
        let held = |n| ServerFacts { executed: set(&shared), ..samples::facts(flavor, n) };
        let mut facts: BTreeMap<ServerId, ServerFacts> = (1..=4).map(|n| (samples::id(n), held(n))).collect();
        let requested = Edges::from([(samples::id(4), samples::id(2))]);
        assert!(planned(&cluster, &facts, &requested).is_ok(), "{flavor:?}");
        facts.get_mut(&samples::id(2)).unwrap().executed.merge(&set(&own));
        let why = planned(&cluster, &facts, &requested).expect_err("it would spread").to_string();
        assert!(why.contains(&own) && why.contains("they would spread"), "{why}");
    }
}

#[test]
fn only_a_replica_with_gtids_fetches_its_relay_log_again() {
    let (cluster, mut facts) = random_topology(&mut 1, 2);
    for by_gtid in [true, false] {
        facts.get_mut(&samples::id(2)).unwrap().channels[0].by_gtid = by_gtid;
        let (topology, reset) = (ClusterTopology::new(&cluster, &facts), ServerRequest::ReceiveAnew);
        let plan = server_request::plan(&samples::state(), &topology, &samples::id(2), &reset);
        assert_eq!(plan.is_ok(), by_gtid);
    }
}

#[test]
fn no_change_is_planned_for_an_unreachable_server() {
    let (cluster, mut facts) = random_topology(&mut 1, 2);
    facts.remove(&samples::id(1));
    let topology = ClusterTopology::new(&cluster, &facts);
    for request in [ServerRequest::ReadOnly(false), ServerRequest::ReadOnly(true), ServerRequest::FlushLogs] {
        let refusal =
            server_request::plan(&samples::state(), &topology, &samples::id(1), &request).unwrap_err();
        assert!(refusal.to_string().contains("is unreachable"), "{refusal}");
    }
}

/// A single `FLUSH` on a source must not tie its replicas to it, especially when that source is dead.
#[test]
fn writes_of_an_intermediate_source_do_not_prevent_a_move() {
    let below_writer = |state: MemberState| {
        refusal(|cluster, facts| {
            follow(cluster, facts, 4, 3);
            facts.remove(&samples::id(3));
            cluster.members.get_mut(&samples::id(3)).unwrap().state = state.clone();
            facts.get_mut(&samples::id(4)).unwrap().executed = samples::set(&format!("{}:1", samples::id(3)));
        })
    };
    assert_eq!(below_writer(MemberState::Normal), "1 stages");
    assert!(
        below_writer(MemberState::Replaced).contains("which the primary lacks"),
        "a former primary's writes were lost in the failover"
    );
}

#[test]
fn a_chain_takes_one_stage_and_a_manual_move_counts_at_once() {
    let cluster = samples::cluster(Flavor::MySql, 5);
    let mut facts = (1..=5).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    let chain = (3..=5).map(|n| (samples::id(n), samples::id(n - 1))).collect();
    assert_eq!(planned(&cluster, &facts, &chain).unwrap().stages.len(), 1);
    follow(&mut cluster.clone(), &mut facts, 3, 2);
    let probed = ClusterTopology::new(&cluster, &facts).with_observed_sources();
    assert_eq!(plan(&probed, &[(samples::id(3), samples::id(1))].into()).unwrap().stages.len(), 1);
    assert!(plan(&probed, &[(samples::id(2), samples::id(3))].into()).is_err(), "a replication loop");
}

#[test]
fn plans_rely_on_neither_a_moving_acker_nor_a_writable_replica() {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    cluster.durability = Durability::SemiSync { acks: 2, ackers: (2..=4).map(samples::id).collect() };
    let mut facts: BTreeMap<_, _> =
        (1..=4).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(true));
    let (requested, moved, state) =
        ([(samples::id(3), samples::id(2))].into(), samples::id(4), samples::state());
    let mut topology = ClusterTopology::new(&cluster, &facts).with_state(&state);
    let checked = |topology: &ClusterTopology<'_>| {
        acks::enough::check(&state, topology, &mut plan(topology, &requested).unwrap(), &[])
    };
    assert!(checked(&topology).is_ok());
    topology.in_work.insert(&moved);
    assert!(checked(&topology).unwrap_err().to_string().contains("1 server would be left"));
    let writable = facts.get_mut(&samples::id(2)).unwrap();
    (writable.read_only, writable.super_read_only) = (false, Some(false));
    let refused = plan(&ClusterTopology::new(&cluster, &facts).with_state(&state), &requested).unwrap_err();
    assert!(refused.to_string().contains("db2:3306 is writable"));
}

#[test]
fn return_and_attach_restore_the_former_sources() {
    let (mut cluster, mut facts) = (samples::cluster(Flavor::MySql, 5), BTreeMap::new());
    facts.extend((1..=5).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))));
    (3..=5).for_each(|n| follow(&mut cluster, &mut facts, n, 2));
    let ids = |numbers: &[u32]| numbers.iter().map(|n| samples::id(*n)).collect::<Vec<_>>();
    let mut state = samples::state();
    let mut done = |stages: Vec<Vec<Job>>, drained: &[u32]| {
        // Records a finished operation, applies its moves, and returns the resulting state and cluster.
        let id = state.operations.len() as u64 + 1;
        let operation = Operation {
            id,
            cluster: cluster.id.clone(),
            description: String::new(),
            stages,
            through: BTreeSet::new(),
            each: false,
            drained: ids(drained).into_iter().collect(),
            agreed: Vec::new(),
            across_datacenters: None,
            stage: 1,
            status: OperationStatus::Done,
            by: String::new(),
            owner: (1, 1),
            steps: Vec::new(),
            started_ms: 0,
            started_wall_ms: 0,
            ended_ms: Some(0),
        };
        for job in operation.stages.iter().flatten() {
            cluster.members.get_mut(&job.server).unwrap().source = job.source().cloned();
        }
        state.operations.insert(id, operation);
        (state.clone(), cluster.clone())
    };
    let drain = |cluster: &Cluster, state: &State| {
        let topology = ClusterTopology::new(cluster, &facts);
        let (edges, _) =
            move_request::edges(state, &topology, &MoveRequest::Drain { servers: ids(&[2]) }).unwrap();
        plan(&topology, &edges).unwrap().stages
    };
    let before = done(Vec::new(), &[]);
    let (state, after) = done(drain(&before.1, &before.0), &[2]);
    let topology = ClusterTopology::new(&after, &facts);
    assert_eq!(topology.replicas_of(&samples::id(2)).count(), 0);
    let (edges, _) =
        move_request::edges(&state, &topology, &MoveRequest::Return { servers: ids(&[2]) }).unwrap();
    assert_eq!(edges.into_keys().collect::<Vec<_>>(), ids(&[3, 4, 5]));

    let detach_stages = detach::plan(&topology, &ids(&[4])).unwrap().stages;
    let (state, after) = done(detach_stages, &[]);
    let mut facts = facts.clone();
    facts.get_mut(&samples::id(4)).unwrap().channels.clear();
    let topology = ClusterTopology::new(&after, &facts);
    let (edges, _) =
        move_request::edges(&state, &topology, &MoveRequest::Attach { servers: ids(&[4]) }).unwrap();
    assert_eq!(edges, Edges::from([(samples::id(4), samples::id(1))]));
    let attach = plan(&topology, &edges).unwrap();
    assert!(matches!(&attach.stages[0][0].kind, JobKind::Follow { from: None, .. }));
    // Writes that the server took while it was detached are errant.
    facts.get_mut(&samples::id(4)).unwrap().executed = samples::set(&format!("{}:1-3", samples::id(4)));
    let why = plan(&ClusterTopology::new(&after, &facts), &edges).unwrap_err().to_string();
    assert!(why.contains(":1-3, which the primary lacks"), "{why}");

    // Server 3 was returned and then moved up again, so a second return leaves it where it is.
    let follow = |from, to| {
        let (from, to) = (Some(samples::id(from)), samples::id(to));
        vec![vec![Job { server: samples::id(3), kind: JobKind::Follow { channel: String::new(), from, to } }]]
    };
    done(follow(1, 2), &[]);
    let (state, after) = done(follow(2, 1), &[]);
    let topology = ClusterTopology::new(&after, &facts);
    let (edges, _) =
        move_request::edges(&state, &topology, &MoveRequest::Return { servers: ids(&[2]) }).unwrap();
    assert_eq!(edges.into_keys().collect::<Vec<_>>(), ids(&[5]));
}

#[test]
fn replicas_enable_semi_sync_first_and_disable_it_last() {
    let mut cluster = samples::cluster(Flavor::MySql, 3);
    let mut facts: BTreeMap<ServerId, ServerFacts> =
        (1..=3).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    let sizes = |cluster: &Cluster, facts: &BTreeMap<ServerId, ServerFacts>, acks: u32| {
        let plan = acks::plan(&ClusterTopology::new(cluster, facts), acks).map_err(|why| why.to_string())?;
        Ok(plan.stages.iter().map(Vec::len).collect::<Vec<_>>())
    };
    assert_eq!(sizes(&cluster, &facts, 1), Ok(vec![2, 1]));
    assert_eq!(sizes(&cluster, &facts, 0), Ok(vec![]));
    let why: Result<_, String> = sizes(&cluster, &facts, 3);
    assert!(why.unwrap_err().contains("would wait for 3 acknowledgements, but only 2 replicas can"));
    for (server, probed) in &mut facts {
        let is_source = *server == samples::id(1);
        probed.semi_sync.replica_enabled = Some(!is_source);
        probed.semi_sync.source_enabled = Some(is_source);
        probed.semi_sync.source_wait_for = Some(1);
    }
    cluster.desired.semi_sync = SemiSyncGoal::On { acks: 1 };
    assert_eq!(sizes(&cluster, &facts, 1), Ok(vec![1]), "the timeout is not at its maximum");
    facts.values_mut().for_each(|facts| facts.semi_sync.source_timeout_ms = Some(FOREVER_MS));
    assert_eq!(sizes(&cluster, &facts, 1), Ok(vec![]));
    assert_eq!(sizes(&cluster, &facts, 0), Ok(vec![1, 2]));
}

#[test]
fn semi_sync_is_switched_on_without_a_mariadb_replica_whose_applier_has_failed() {
    let cluster = samples::cluster(Flavor::MariaDb, 3);
    let mut facts: BTreeMap<ServerId, ServerFacts> =
        (1..=3).map(|n| (samples::id(n), samples::facts(Flavor::MariaDb, n))).collect();
    let channel = &mut facts.get_mut(&samples::id(3)).unwrap().channels[0];
    (channel.applier_running, channel.applier_error) = (false, Some((1146, String::new())));
    channel.received = GtidSet::parse(Flavor::MariaDb, "0-1-999999").unwrap();
    let plan = acks::plan(&ClusterTopology::new(&cluster, &facts), 1).unwrap();
    assert_eq!(plan.stages[0].iter().map(|job| &job.server).collect::<Vec<_>>(), [&samples::id(2)]);
}

/// A benchmark. Time it with `time cargo test --release --lib a_thousand_plans -- --ignored`.
#[test]
#[ignore = "a measurement"]
fn a_thousand_plans_for_two_hundred_servers() {
    let mut rng = 7;
    let (cluster, facts) = random_topology(&mut rng, 200);
    let requested: Edges =
        (3..=200).map(|n| (samples::id(n), samples::id(1 + random_below(&mut rng, n - 1)))).collect();
    for _ in 0..1_000 {
        plan(&ClusterTopology::new(&cluster, &facts), &requested).unwrap();
    }
}

#[test]
fn each_move_request_yields_the_expected_sources() {
    let mut cluster = samples::cluster(Flavor::MySql, 6);
    let mut facts = (1..=6).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    for (n, source) in [(3, 2), (4, 2), (5, 3)] {
        follow(&mut cluster, &mut facts, n, source);
    }
    let topology = ClusterTopology::new(&cluster, &facts);
    // The result is written as `SOURCE<REPLICA` pairs of server numbers.
    let edges = |request: MoveRequest| {
        let edges = move_request::edges(&samples::state(), &topology, &request).map(|(edges, _)| edges);
        edges.map_err(|why| why.to_string()).map(|edges| {
            let number = |id: &ServerId| id.0.trim_start_matches(['0', '-']).to_owned();
            edges.iter().map(|(a, b)| format!("{}<{}", number(b), number(a))).collect::<Vec<_>>().join(" ")
        })
    };
    let id = samples::id;
    assert_eq!(edges(MoveRequest::Up { servers: vec![id(3), id(5)] }).unwrap(), "1<3 2<5");
    assert!(
        edges(MoveRequest::Up { servers: vec![id(2)] })
            .unwrap_err()
            .contains("quorate switchover db1:3306 --to db2:3306")
    );
    assert_eq!(edges(MoveRequest::Swap { server: id(3) }).unwrap(), "3<2 1<3");
    assert_eq!(edges(MoveRequest::Regroup { of: id(2) }).unwrap(), "3<4", "it has a replica already");
    let replicas = |matching: Option<&str>| {
        edges(MoveRequest::Replicas { of: id(1), target: id(6), matching: matching.map(str::to_owned) })
    };
    assert_eq!(replicas(None).unwrap(), "6<2");
    assert_eq!(replicas(Some("*2:3*")).unwrap(), "6<2");
    assert!(replicas(Some("eu-*")).unwrap_err().contains("no other replicas matching `eu-*`"));
    assert_eq!(edges(MoveRequest::Drain { servers: vec![id(2)] }).unwrap(), "1<3 1<4");
    assert_eq!(
        edges(MoveRequest::Drain { servers: vec![id(2), id(3)] }).unwrap(),
        "1<4 1<5",
        "both servers are drained"
    );
    assert!(
        edges(MoveRequest::Drain { servers: vec![id(1)] })
            .unwrap_err()
            .contains("db1:3306 does not replicate from a member")
    );
}

#[test]
fn orphans_move_to_a_sibling_of_the_dead_source_in_their_datacenter() {
    let mut cluster = samples::cluster(Flavor::MySql, 8);
    let mut facts = (1..=8).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    // Servers 2, 3 and 4 replicate from the primary. The others replicate from 2, which dies.
    for n in 5..=8 {
        follow(&mut cluster, &mut facts, n, 2);
        facts.get_mut(&samples::id(n)).unwrap().channels[0].receiver = Receiver::Connecting;
    }
    facts.remove(&samples::id(2));
    let dead = BTreeSet::from([samples::id(2)]);
    let datacenter = |far: &'static [u32]| {
        move |address: &quorate_model::address::Address| {
            let is_far = far.iter().any(|n| address.to_string().starts_with(&format!("db{n}:")));
            Some(if is_far { "far" } else { "near" }.to_owned())
        }
    };
    // Returns the new sources of the orphans 5 to 8, if the servers `far` are in a second datacenter.
    let new_sources = |topology: &ClusterTopology<'_>, far: &'static [u32]| -> Vec<ServerId> {
        let found = orphans::plan(topology, &dead, datacenter(far));
        assert_eq!(found.left, [""; 0]);
        assert!(plan(topology, &found.edges).is_ok());
        found.edges.into_values().collect()
    };
    let ids = |numbers: [u32; 4]| numbers.map(samples::id).to_vec();
    let topology = ClusterTopology::new(&cluster, &facts);
    assert_eq!(new_sources(&topology, &[]), ids([3, 4, 3, 4]), "spread evenly");
    assert_eq!(new_sources(&topology, &[4, 7, 8]), ids([3, 3, 4, 4]), "in their datacenters");
    assert_eq!(
        new_sources(&topology, &[6, 7, 8]),
        ids([3, 4, 6, 6]),
        "only one orphan replicates across datacenters"
    );
    let mut purged = facts.clone();
    let first = |until: u32| samples::set(&format!("{}:1-{until}", samples::id(1)));
    for (n, executed_until, has_purged) in [(1, 9, true), (3, 9, true), (4, 9, true), (7, 8, false)] {
        let probed = purged.get_mut(&samples::id(n)).unwrap();
        (probed.executed, probed.purged) = (first(executed_until), has_purged.then(|| first(5)));
    }
    assert_eq!(
        new_sources(&ClusterTopology::new(&cluster, &purged), &[]),
        ids([7, 7, 3, 7]),
        "only server 7 has the binlogs that the others need"
    );
    let mut alone = facts.clone();
    alone.retain(|server, _| ![3, 4].map(samples::id).contains(server));
    assert_eq!(
        new_sources(&ClusterTopology::new(&cluster, &alone), &[]),
        ids([1, 1, 1, 1]),
        "the dead source's source"
    );
    // An unreachable replica is not moved, and does not hold up the others.
    alone.remove(&samples::id(8));
    let found = orphans::plan(&ClusterTopology::new(&cluster, &alone), &dead, |_| None);
    assert_eq!(found.edges.len(), 3);
}

#[test]
fn an_orphan_passes_a_stopped_server_above_its_dead_source() {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    let mut facts = (1..=4).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    follow(&mut cluster, &mut facts, 3, 2);
    follow(&mut cluster, &mut facts, 4, 3);
    facts.get_mut(&samples::id(2)).unwrap().channels[0].receiver = Receiver::Stopped;
    facts.remove(&samples::id(3));
    let found = orphans::plan(&ClusterTopology::new(&cluster, &facts), &[samples::id(3)].into(), |_| None);
    assert_eq!(found.edges, [(samples::id(4), samples::id(1))].into(), "{:?}", found.left);
}

#[test]
fn an_orphan_passes_a_former_primary_above_its_dead_source() {
    use crate::structure::MemberState::{Normal, Replaced};
    for (state, expected) in [(Replaced, Some(samples::id(1))), (Normal, None)] {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        let mut facts = (1..=4).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
        follow(&mut cluster, &mut facts, 3, 2);
        follow(&mut cluster, &mut facts, 4, 3);
        facts.get_mut(&samples::id(2)).unwrap().channels.clear();
        facts.remove(&samples::id(3));
        let former = cluster.members.get_mut(&samples::id(2)).unwrap();
        (former.state, former.source, former.channels) = (state, None, 0);
        let found =
            orphans::plan(&ClusterTopology::new(&cluster, &facts), &[samples::id(3)].into(), |_| None);
        assert_eq!(found.edges.get(&samples::id(4)), expected.as_ref(), "{:?}", found.left);
    }
}
