//! Tests the plans that change which replicas acknowledge.

use std::collections::BTreeMap;

use super::*;
use crate::{
    plan::arrange::{
        MoveRequest, ServerRequest,
        change_request::{self, ChangeRequest, ClusterReading},
    },
    samples::{self, id},
    structure::{Cluster, Suspension},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, policy::Ackers, server::Flavor};

type Facts = BTreeMap<ServerId, ServerFacts>;

/// Plans on a cluster whose commits wait for two of the three replicas 2, 3 and 4. Returns the first
/// stage or the refusal, as text.
fn plan_as_text(request: &ChangeRequest, change: fn(&mut State, &mut Facts)) -> String {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    cluster.desired.semi_sync = SemiSyncGoal::On { acks: 2 };
    cluster.desired.ackers = (2..=4).map(|n| (id(n), true)).collect();
    let mut facts: Facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
    facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(true));
    let mut reading = ClusterReading::begin(&cluster);
    let mut state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() };
    change(&mut state, &mut facts);
    reading.facts = facts;
    match change_request::start(&state, &reading, request) {
        Ok((start, _)) => format!("planned {:?}", start.stages.first()),
        Err(refusal) => refusal.to_string(),
    }
}

fn facts_of_server_4(facts: &mut Facts) -> &mut ServerFacts {
    facts.get_mut(&id(4)).unwrap()
}

fn requests_that_remove_an_acker() -> [ChangeRequest; 5] {
    [
        ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(3)] }),
        ChangeRequest::Edges(MoveRequest::Below { servers: vec![id(3)], target: id(2) }),
        ChangeRequest::Detach(vec![id(3)]),
        ChangeRequest::Tend(id(3), ServerRequest::Stop),
        ChangeRequest::Tend(id(3), ServerRequest::Acknowledge(false)),
    ]
}

#[test]
fn no_command_counts_on_a_replica_that_is_down_stopped_drained_or_far_behind() {
    let cases: [fn(&mut State, &mut Facts); 4] = [
        |_, facts| drop(facts.remove(&id(4))),
        |_, facts| facts_of_server_4(facts).channels[0].receiver = Receiver::Stopped,
        |state, _| {
            drop(state.downtimes.insert(id(4), Suspension { by: "t".into(), why: "t".into(), until_ms: 9 }))
        },
        |_, facts| {
            let all = samples::set("00000000-0000-0000-0000-000000000001:1-50000");
            (1..=3).for_each(|n| facts.get_mut(&id(n)).unwrap().executed = all.clone());
        },
    ];
    assert!(plan_as_text(&ChangeRequest::SemiSync(3), |_, _| {}).starts_with("planned"));
    for (n, change) in cases.into_iter().enumerate() {
        let result = plan_as_text(&ChangeRequest::SemiSync(3), change);
        assert!(result.contains("would wait for 3 acknowledgements"), "{n}: {result}");
    }
    for request in requests_that_remove_an_acker() {
        assert!(plan_as_text(&request, |_, _| {}).starts_with("planned"), "{request:?}");
        for (n, change) in cases.into_iter().enumerate() {
            let result = plan_as_text(&request, change);
            assert!(
                result.contains("2 acknowledgements, and 1 server would be left"),
                "{request:?} {n}: {result}"
            );
        }
    }
}

#[test]
fn a_spare_replica_is_switched_on_first_unless_policy_forbids_it() {
    for request in requests_that_remove_an_acker() {
        let result = plan_as_text(&request, |_, facts| {
            facts_of_server_4(facts).semi_sync.replica_enabled = Some(false)
        });
        assert!(result.contains(&id(4).0) && result.contains("on: true"), "{request:?}: {result}");
        let result = plan_as_text(&request, |state, facts| {
            state.policy.semi_sync_ackers = Ackers::AsTheyAre;
            facts_of_server_4(facts).semi_sync.replica_enabled = Some(false);
        });
        assert!(result.contains("would be left"), "{request:?}: {result}");
    }
}

#[test]
fn draining_the_primary_needs_one_more_replica_for_the_promotion() {
    let request = ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(1)] });
    assert!(!plan_as_text(&request, |_, _| {}).contains("would be left"));
    assert!(plan_as_text(&request, |_, facts| drop(facts.remove(&id(4)))).contains("1 server would be left"));
}

#[test]
fn a_returning_server_acknowledges_again() {
    let request = ChangeRequest::Edges(MoveRequest::Return { servers: vec![id(4)] });
    assert_eq!(plan_as_text(&request, |_, _| {}), "planned None");
    assert!(
        plan_as_text(&request, |_, facts| facts_of_server_4(facts).semi_sync.replica_enabled = Some(false))
            .contains("on: true")
    );
}

/// Returns the acknowledgements that a request switches, in order, and its notes; or its refusal. Commits wait
/// for one of the replicas 2, 3 and 4, and the servers are in these datacenters.
fn switched(request: &ChangeRequest, datacenters: [&str; 4], change: fn(&mut Cluster, &mut Facts)) -> String {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    cluster.desired.semi_sync = SemiSyncGoal::On { acks: 1 };
    cluster.desired.ackers = (1..=4).map(|n| (id(n), true)).collect();
    cluster.durability = Durability::SemiSync { acks: 1, ackers: (2..=4).map(id).collect() };
    for (n, datacenter) in (1..).zip(datacenters) {
        cluster.members.get_mut(&id(n)).unwrap().datacenter =
            Some(datacenter.to_owned()).filter(|name| !name.is_empty());
        cluster.starts.servers.entry(id(n)).or_default().replica_side = Some(false);
    }
    let mut facts: Facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
    facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(true));
    facts.get_mut(&id(1)).unwrap().semi_sync = samples::lossless_source();
    change(&mut cluster, &mut facts);
    let mut reading = ClusterReading::begin(&cluster);
    reading.facts = facts;
    let clusters = [(cluster.id.clone(), cluster)].into();
    let state = State { clusters, ..samples::state() };
    let (start, notes) = match change_request::start(&state, &reading, request) {
        Ok(planned) => planned,
        Err(refusal) => return refusal.to_string(),
    };
    let switch = |job: &Job| match &job.kind {
        JobKind::Tend { command: ServerCommand::Acknowledge { on, .. }, .. } => {
            Some(format!("{}{}", if *on { '+' } else { '-' }, job.server.0.chars().last()?))
        }
        _ => None,
    };
    let switches: Vec<String> = start.stages.iter().flatten().filter_map(switch).collect();
    format!("[{}] {:?} {}", switches.join(" "), start.across_datacenters, notes.join("; "))
}

/// Makes only the replicas outside the primary's datacenter acknowledge, which is server 2's too.
fn across(cluster: &mut Cluster, facts: &mut Facts) {
    cluster.desired.across_datacenters = true;
    facts.get_mut(&id(2)).unwrap().semi_sync.replica_enabled = Some(false);
}

#[track_caller]
fn assert_contains(text: String, expected: &str) {
    assert!(text.contains(expected), "{text}");
}

#[test]
fn a_drained_replica_stops_acknowledging_if_it_starts_without_doing_so() {
    let drain = ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(3)] });
    assert_contains(switched(&drain, [""; 4], |_, _| {}), "[-3]");
    assert_contains(switched(&drain, [""; 4], |cluster, _| cluster.starts.servers.clear()), "[]");
}

#[test]
fn semi_sync_across_datacenters_switches_off_the_replicas_that_may_be_local() {
    let request = ChangeRequest::SemiSyncAcrossDatacenters(1);
    assert_contains(switched(&request, ["a", "a", "b", "c"], |_, _| {}), "[-2] Some(true)");
    assert_contains(switched(&request, ["a", "", "a", "c"], |_, _| {}), "[-2 -3] Some(true)");
    assert_contains(switched(&request, ["a"; 4], |_, _| {}), "only 0 replicas outside its datacenter");
    assert_contains(switched(&request, ["", "a", "b", "c"], |_, _| {}), "is not known");
    let stopped = |_: &mut Cluster, facts: &mut Facts| {
        facts_of_server_4(facts).channels[0].receiver = Receiver::Stopped
    };
    assert_contains(switched(&request, ["a", "a", "a", "c"], stopped), "only 0 replicas are ready");
}

#[test]
fn a_replica_with_several_sources_is_never_enabled() {
    let all_have_two = |cluster: &mut Cluster, facts: &mut Facts| {
        (2..=4).for_each(|n| cluster.members.get_mut(&id(n)).unwrap().channels = 2);
        facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(false));
    };
    assert_contains(switched(&ChangeRequest::SemiSync(1), [""; 4], all_have_two), "only 0 replicas");
}

#[test]
fn plain_semi_sync_ends_that_mode_and_recommends_it() {
    let request = ChangeRequest::SemiSync(1);
    assert_contains(switched(&request, ["a", "a", "b", "c"], across), "[+2] Some(false)");
    assert_contains(switched(&request, ["a", "a", "b", "c"], |_, _| {}), "on c --across-datacenters");
    assert!(!switched(&request, ["a"; 4], |_, _| {}).contains("--across-datacenters"));
}

#[test]
fn no_drain_leaves_only_local_replicas_to_acknowledge() {
    let drain = |servers: &[u32]| {
        ChangeRequest::Edges(MoveRequest::Drain { servers: servers.iter().copied().map(id).collect() })
    };
    let refusal = "0 servers would be left";
    assert_contains(switched(&drain(&[3]), ["a", "a", "b", "c"], across), "[-3]");
    assert_contains(switched(&drain(&[3, 4]), ["a", "a", "b", "c"], across), refusal);
    assert_contains(switched(&drain(&[1, 2]), ["a", "a", "b", "b"], across), refusal);
    assert!(!switched(&drain(&[1]), ["a", "a", "b", "b"], across).contains(refusal));
    assert!(!switched(&drain(&[1, 2]), ["a", "a", "b", "c"], across).contains(refusal));
}

#[test]
fn a_mariadb_replica_whose_receiver_could_not_start_again_is_not_enabled() {
    let (state, cluster) = (samples::state(), samples::cluster(Flavor::MariaDb, 3));
    let mut facts: Facts = (1..=3).map(|n| (id(n), samples::facts(Flavor::MariaDb, n))).collect();
    facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(false));
    let broken = &mut facts.get_mut(&id(2)).unwrap().channels[0];
    broken.received = GtidSet::parse(Flavor::MariaDb, "0-1-9000").unwrap();
    (broken.applier_running, broken.applier_error) = (false, Some((1062, "twice".into())));
    let choice =
        view(&state, &ClusterTopology::new(&cluster, &facts)).choose(Occasion::CommitsWait { missing: 2 });
    assert_eq!(choice.enable.iter().map(Replica::server).collect::<Vec<_>>(), [&id(3)]);
}

#[test]
fn draining_the_primary_does_not_count_on_an_acker_that_cannot_be_repointed() {
    let request = ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(1)] });
    let result = plan_as_text(&request, |_, facts| {
        let broken = facts_of_server_4(facts);
        broken.identity.flavor = Flavor::MariaDb;
        let channel = &mut broken.channels[0];
        channel.received = samples::set(&format!("{}:1-9000", id(1)));
        (channel.applier_running, channel.applier_error) = (false, Some((1062, "twice".into())));
    });
    assert!(result.contains("1 server would be left"), "{result}");
}
