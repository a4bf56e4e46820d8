//! Cases of readiness and of the warnings in plans. `core::operation::promotion` tests that readiness agrees with
//! real failovers.

use super::{outlook::Outlook, *};
use crate::{
    replicated::{Change, Job, JobKind},
    samples::id,
    step::ServerCommand,
    structure::Durability,
};
use quorate_model::{
    facts::Receiver,
    gtid::GtidSet,
    policy::PromotionRule,
    server::{ClusterId, Flavor},
};

use super::fixture::*;

fn reasons(answer: &Answer) -> Vec<&'static str> {
    answer.obstacles.iter().map(|obstacle| obstacle.cause.reason()).collect()
}

#[test]
fn each_obstacle_has_its_reason() {
    type Case = (fn(&mut Fixture), &'static [&'static str]);
    let cases: [Case; 9] = [
        (|_| {}, &[]),
        (|f| f.kill(3), &["POSSIBLE_DATA_LOSS"]),
        (|f| f.kill(1), &[]),
        (|f| (2..=3).for_each(|n| f.kill(n)), &["NO_REACHABLE_REPLICA", "POSSIBLE_DATA_LOSS"]),
        (|f| (2..=3).for_each(|n| f.facts(n).gtid_on = false), &["NO_SAFE_CANDIDATE"]),
        (|f| f.cluster_mut().primary = None, &["NO_PRIMARY"]),
        (|f| drop(f.probes.observations.remove(&id(3))), &["NOT_PROBED"]),
        (|f| f.probes.only_observes = true, &["ONLY_OBSERVES"]),
        (
            |f| {
                f.state.recoveries_switch.enabled = false;
                f.kill(2);
            },
            &["POSSIBLE_DATA_LOSS", "RECOVERIES_DISABLED"],
        ),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::semi_sync(3);
        change(&mut fixture);
        assert_eq!(reasons(&fixture.readiness().primary_loss), expected, "case {number}");
    }
    assert_eq!(reasons(&Fixture::new(Flavor::MySql, 1).readiness().primary_loss)[0], "NO_REPLICA");
}

#[test]
fn whatever_stops_the_leader_is_an_obstacle_to_readiness() {
    let cases: [fn(&mut Fixture); 4] = [
        |f| f.probes.only_observes = true,
        |f| f.state.recoveries_switch.enabled = false,
        |f| {
            (f.cluster_mut().durability, f.state.policy.failover_without_semi_sync) =
                (Durability::Async, false)
        },
        |f| {
            let by_hand = f.facts(2);
            (by_hand.read_only, by_hand.super_read_only, by_hand.channels) = (false, Some(false), Vec::new());
        },
    ];
    for (number, change) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::semi_sync(3);
        change(&mut fixture);
        let (obeyed, shown) = (obstacles(fixture.view(), RecoveryKind::Failover, &[]), fixture.readiness());
        let is_shown = |refusal: &Refusal| reasons(&shown.primary_loss).contains(&refusal.reason());
        assert!(!obeyed.is_empty() && obeyed.iter().all(is_shown), "case {number}: {obeyed:?}, {shown:?}");
    }
}

#[test]
fn a_frozen_acker_counts_once_it_is_overdue_and_the_fix_names_it() {
    let mut fixture = Fixture::semi_sync(3);
    let mut freeze = |for_ms: u64| {
        let observation = fixture.probes.observations.get_mut(&id(3)).unwrap();
        (observation.answered_ms, observation.waiting_since_ms) =
            (Some(NOW_MS - for_ms - 1_000), Some(NOW_MS - for_ms));
        fixture.readiness().primary_loss
    };
    assert!(freeze(500).is_ready());
    assert!(freeze(1_500).obstacles[0].fix.contains("`quorate retire db3:3306`"));
}

#[test]
fn probes_of_different_ages_do_not_change_the_answer() {
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        for positions in [[500, 100, 300], [100, 500, 300], [300, 100, 500]] {
            let mut fixture = Fixture::new(flavor, 3);
            fixture.state.policy.allow_known_loss = false;
            fixture.facts(3).log_replica_updates = false;
            (1..).zip(positions).for_each(|(n, count)| fixture.set_position(n, count));
            assert_eq!(reasons(&fixture.readiness().primary_loss), [""; 0], "{flavor} {positions:?}");
            fixture.facts(2).channels[0].receiver = Receiver::Stopped;
            assert_eq!(
                fixture.readiness().primary_loss.is_ready(),
                positions[1] == 500,
                "{flavor} {positions:?}"
            );
        }
    }
}

#[test]
fn the_loss_of_a_datacenter_has_its_own_answer() {
    let of_datacenter = |fixture: &Fixture| fixture.readiness().datacenter_loss.map(|(_, answer)| answer);
    let mut fixture = Fixture::semi_sync(4);
    fixture.place(&["east"; 4]);
    assert_eq!(of_datacenter(&fixture), None);
    fixture.place(&["east", "east", "west", "north"]);
    let answer = of_datacenter(&fixture).unwrap();
    assert!(fixture.readiness().primary_loss.is_ready());
    assert_eq!(reasons(&answer), ["POSSIBLE_DATA_LOSS"]);
    assert!(answer.obstacles[0].fix.contains("`quorate semi-sync on c --across-datacenters`"));
    let said = answer.obstacles[0].cause.to_string();
    assert!(said.contains("would be lost with east") && !said.contains("unreachable"), "{said}");
    fixture.cluster_mut().durability = Durability::SemiSync { acks: 1, ackers: vec![id(3), id(4)] };
    assert!(of_datacenter(&fixture).unwrap().is_ready());
    fixture.probes.node_datacenters = [(1, "east".into()), (2, "east".into())].into();
    assert_eq!(reasons(&of_datacenter(&fixture).unwrap()), ["NO_MAJORITY_VERDICT"]);
}

fn job(n: u32, kind: JobKind) -> Vec<Vec<Job>> {
    vec![vec![Job { server: id(n), kind }]]
}

fn command(n: u32, command: ServerCommand) -> Vec<Vec<Job>> {
    job(n, JobKind::Tend { command, back: None })
}

#[test]
fn a_plan_warns_if_it_takes_away_the_last_candidate() {
    type Plan = fn(&mut Outlook);
    let plans: [Plan; 6] = [
        |o| o.drain([&id(2)]),
        |o| o.run(&job(2, JobKind::Leave { channel: String::new(), from: id(1) })),
        |o| o.run(&command(2, ServerCommand::Delay { channel: String::new(), seconds: 60 })),
        |o| o.apply(Change::SetPromotionRule { server: id(2), rule: PromotionRule::MustNot, for_ms: None }),
        |o| o.apply(Change::ForgetServer { cluster: ClusterId("c".into()), server: id(2) }),
        |o| o.apply(Change::SetDowntime { server: id(2), for_ms: Some(1_000), why: "patch".into() }),
    ];
    for (number, plan) in plans.into_iter().enumerate() {
        let warning = Fixture::new(Flavor::MariaDb, 2).warning(plan);
        assert!(warning.contains("cluster c cannot fail over"), "plan {number}: {warning}");
        assert_eq!(Fixture::new(Flavor::MariaDb, 3).warning(plan), "", "plan {number}");
    }
}

#[test]
fn a_plan_warns_about_stops_moves_and_the_downtime_of_the_primary() {
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        let mut fixture = Fixture::new(flavor, 2);
        let stop = command(2, ServerCommand::Replicate { channel: String::new(), on: false });
        assert_eq!(fixture.warning(|o| o.run(&stop)), "", "the policy accepts the loss");
        fixture.state.policy.allow_known_loss = false;
        assert!(fixture.warning(|o| o.run(&stop)).contains("allow_known_loss"));
    }
    let mut fixture = Fixture::new(Flavor::MySql, 3);
    let below = job(3, JobKind::Follow { channel: String::new(), from: Some(id(1)), to: id(2) });
    assert_eq!(fixture.warning(|o| o.run(&below)), "");
    fixture.facts(2).log_replica_updates = false;
    assert!(fixture.warning(|o| o.run(&below)).contains("the promotion is not possible"));
    let downtime = Change::SetDowntime { server: id(1), for_ms: Some(1_000), why: "patch".into() };
    assert!(fixture.warning(|o| o.apply(downtime)).contains("the primary is in downtime"));
}

#[test]
fn the_drain_of_a_primary_is_judged_after_its_switchover() {
    let drain: fn(&mut Outlook) = |outlook| {
        outlook.drain([&id(1)]);
        outlook.switch_over_to_best();
    };
    assert_eq!(Fixture::new(Flavor::MySql, 3).warning(drain), "");
    assert!(
        Fixture::new(Flavor::MySql, 2).warning(drain).contains("db1:3306: its promotion rule is must_not")
    );
}

#[test]
fn a_drain_warns_about_the_shutdown_of_an_acker() {
    let warning = Fixture::semi_sync(3).warning(|outlook| outlook.drain([&id(3)]));
    assert!(warning.starts_with("while db3:3306 is shut down, cluster c cannot fail over"), "{warning}");
}

#[test]
fn each_voter_counts_with_its_own_view() {
    let voter = |unread: &[u32], can_lead| Voter::Responding {
        unread: unread.iter().copied().map(id).collect(),
        can_lead,
    };
    let (fine, blind, full) = (voter(&[], true), voter(&[1, 2, 3], true), voter(&[], false));
    let without_replicas = voter(&[2, 3], true);
    let cases: [([&Voter; 3], &[&str], &str); 10] = [
        ([&fine, &fine, &blind], &[], ""),
        ([&fine, &fine, &Voter::Silent], &[], ""),
        ([&fine, &voter(&[1], true), &voter(&[3], true)], &[], ""),
        ([&fine, &full, &full], &[], ""),
        ([&fine, &blind, &blind], &["NO_MAJORITY_VERDICT"], "cannot read db1:3306, db2:3306, db3:3306"),
        ([&fine, &without_replicas, &Voter::Silent], &["NO_MAJORITY_VERDICT"], "does not respond"),
        ([&fine, &Voter::Silent, &Voter::Silent], &["NO_LEADER"], "no response from nodes 2, 3"),
        ([&fine, &Voter::Unknown, &Voter::Silent], &["NOT_PROBED"], "does not know"),
        ([&full, &full, &full], &["NO_ELECTABLE_NODE"], "nodes 1, 2, 3"),
        ([&full, &full, &Voter::Silent], &["NO_ELECTABLE_NODE"], "nodes 1, 2"),
    ];
    for (number, (voters, expected, text)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::semi_sync(3);
        fixture.probes.voters = (1..).zip(voters.map(Voter::clone)).collect();
        let answer = fixture.readiness().primary_loss;
        assert_eq!(reasons(&answer), expected, "case {number}");
        assert!(answer.obstacles.iter().all(|obstacle| obstacle.text().contains(text)), "{answer:?}");
    }
}

#[test]
fn a_blocked_replica_is_not_counted_on_as_the_only_acker() {
    for (flavor, expected) in [(Flavor::MariaDb, &["TOO_FEW_ACKERS"][..]), (Flavor::MySql, &[])] {
        let mut fixture = Fixture::new(flavor, 3);
        fixture.cluster_mut().durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        fixture.state.policy.on_too_few_ackers = quorate_model::policy::TooFewAckers::Refuse;
        (2..=3).for_each(|n| fixture.facts(n).semi_sync.replica_enabled = Some(true));
        assert!(fixture.readiness().primary_loss.is_ready());
        fixture.facts(3).executed = written(flavor, 5);
        fixture.facts(3).channels[0].lag_s = Some(40);
        fixture.probes.now_ms += 20_000;
        for seen in fixture.probes.observations.values_mut() {
            (seen.watched_since_ms, seen.answered_ms) = (Some(0), Some(fixture.probes.now_ms));
        }
        assert_eq!(reasons(&fixture.readiness().primary_loss), expected, "{flavor:?}");
    }
}

#[test]
fn a_replica_that_cannot_be_promoted_does_not_make_up_for_a_blocked_candidate() {
    let mut fixture = Fixture::new(Flavor::MariaDb, 3);
    fixture.facts(3).channels[0].delay_s = 60;
    fixture.facts(2).channels[0].lag_s = Some(3);
    fixture.probes.observations.get_mut(&id(2)).unwrap().watched_since_ms = Some(NOW_MS - 3_000);
    assert_eq!(reasons(&fixture.readiness().primary_loss), ["APPLIERS_BLOCKED"]);
}

#[test]
fn a_cluster_is_not_ready_while_no_replicas_name_resolves() {
    let fixture = Fixture::semi_sync(3);
    for (servers, expected) in [(&[1, 2][..], &[][..]), (&[2, 3], &["NO_SAFE_CANDIDATE"])] {
        let (cluster, mut readiness) = (fixture.cluster(), fixture.readiness());
        readiness
            .note_unresolved(cluster, |at| servers.iter().any(|n| cluster.members[&id(*n)].address == *at));
        assert_eq!(reasons(&readiness.primary_loss), expected);
    }
}

#[test]
fn a_cluster_is_not_ready_while_no_replica_applies_anything() {
    let mut fixture = Fixture::new(Flavor::MariaDb, 3);
    for (n, expected) in [(2, &[][..]), (3, &["APPLIERS_BLOCKED"])] {
        let channel = &mut fixture.facts(n).channels[0];
        (channel.lag_s, channel.received) = (Some(3), GtidSet::parse(Flavor::MariaDb, "0-1-9000").unwrap());
        fixture.probes.observations.get_mut(&id(n)).unwrap().watched_since_ms = Some(NOW_MS - 3_000);
        assert_eq!(reasons(&fixture.readiness().primary_loss), expected);
    }
}

#[test]
fn a_primary_that_is_back_without_ackers_is_not_ready() {
    use crate::structure::starts::{PrimaryRun, WriteMode};
    let mut fixture = Fixture::semi_sync(3);
    fixture.cluster_mut().starts.primary =
        Some(PrimaryRun { epoch: 1, started_at_s: 1, mode: WriteMode::LeftReadOnly });
    assert_eq!(reasons(&fixture.readiness().primary_loss), [""; 0]);
    (fixture.facts(1).read_only, fixture.facts(1).semi_sync.source_clients) = (true, Some(0));
    assert_eq!(reasons(&fixture.readiness().primary_loss), ["STAYS_READ_ONLY"]);
    let said = describe_return(fixture.view()).unwrap();
    assert!(said.contains("is back, and stays read-only"), "{said}");
}
