//! Tests of what the views say.

use super::{
    Level,
    member::{Reading, health},
    recovery::{count_lost, data_loss, tasks},
};
use crate::{
    analysis::Class,
    plan::readiness::{
        fixture::{Fixture, written},
        predicted_decision,
    },
    replicated::{Ending, Recovery, RecoveryKind, loss::LossVerdict, recovery::Waiver, state::Cooldown},
    samples::{self, id},
    structure::{Durability, MemberState},
};
use quorate_model::{gtid::GtidSet, server::Flavor};

fn health_of(fixture: &mut Fixture, n: u32) -> (Level, String) {
    let facts = fixture.facts(n).clone();
    let reading = Reading::Fresh { facts: &facts, receives_nothing: false, is_errant: false };
    health(&fixture.state, fixture.cluster(), &fixture.cluster().members[&id(n)], reading)
}

/// Returns the record of a failover that has succeeded.
fn failover(fixture: &Fixture) -> Recovery {
    Recovery {
        id: 7,
        phase: crate::replicated::Phase::Ended,
        ending: Some(Ending::Succeeded),
        decision: predicted_decision(fixture.view()).unwrap().ok(),
        semi_sync: crate::plan::preview::semi_sync(fixture.cluster()),
        ..samples::recovery(fixture.cluster().flavor)
    }
}

fn texts(fixture: &Fixture, recovery: &Recovery) -> Vec<String> {
    tasks(&fixture.state, recovery, 1_000).into_iter().map(|task| task.text).collect()
}

#[test]
fn a_replica_on_its_delay_is_healthy() {
    let mut fixture = Fixture::semi_sync(3);
    for (lag_s, expected) in [(3_600, (Level::Good, "healthy")), (4_000, (Level::Warn, "lagging"))] {
        let channel = &mut fixture.facts(2).channels[0];
        (channel.delay_s, channel.lag_s) = (3_600, Some(lag_s));
        assert_eq!(health_of(&mut fixture, 2), (expected.0, expected.1.into()));
    }
}

#[test]
fn each_condition_of_a_member_is_named_and_the_worst_comes_first() {
    let mut fixture = Fixture::semi_sync(3);
    (fixture.facts(2).read_only, fixture.facts(2).super_read_only) = (false, Some(false));
    fixture.cluster_mut().members.get_mut(&id(2)).unwrap().state =
        MemberState::Quarantined { errant: String::new(), why: String::new() };
    assert_eq!(health_of(&mut fixture, 2), (Level::Bad, "quarantined, writable".into()));
}

#[test]
fn lost_transactions_are_counted_on_both_flavours() {
    let mariadb = |count| written(Flavor::MariaDb, count);
    assert_eq!(count_lost(&mariadb(10), &mariadb(30)), 20);
    assert_eq!(count_lost(&mariadb(10), &GtidSet::empty(Flavor::MariaDb)), 0);
    let lost = samples::set(&format!("{}:11-30", id(1)));
    assert_eq!(count_lost(&written(Flavor::MySql, 10), &lost), 20);
}

#[test]
fn a_recovery_has_one_verdict_about_data_loss() {
    let fixture = Fixture::semi_sync(3);
    let verdict = |recovery: &Recovery| data_loss(&fixture.state, recovery).verdict;
    let mut recovery = failover(&fixture);
    assert_eq!(verdict(&recovery), "none");
    assert!(data_loss(&fixture.state, &recovery).text.contains("assuming"));
    assert_eq!(verdict(&Recovery { semi_sync: None, ..recovery.clone() }), "unknown");
    assert_eq!(verdict(&Recovery { ending: Some(Ending::Failed), ..recovery.clone() }), "unknown");
    assert_eq!(verdict(&Recovery { kind: RecoveryKind::Switchover, ..recovery.clone() }), "none");
    recovery.waived.push(Waiver::Loss);
    assert_eq!(verdict(&recovery), "unknown");
    recovery.decision.as_mut().unwrap().lost = samples::set(&format!("{}:11-30", id(1)));
    let loss = data_loss(&fixture.state, &recovery);
    assert_eq!((loss.verdict, loss.transactions), ("lost", 20));
    recovery.loss_verdict = Some(LossVerdict::NoneLost);
    assert_eq!(verdict(&recovery), "none");
    recovery.ending = Some(Ending::Cancelled);
    assert_eq!(verdict(&recovery), "not_promoted");
}

#[test]
fn a_switch_back_does_not_hide_the_cooldown_of_the_failover() {
    let mut fixture = Fixture::semi_sync(3);
    let switchover = Recovery { id: 9, kind: RecoveryKind::Switchover, ..failover(&fixture) };
    assert_eq!(texts(&fixture, &switchover), [""; 0]);
    let cluster = fixture.cluster().id.clone();
    let cooldown = Cooldown { recovery: 7, cluster, class: Class::Primary, until_ms: 61_000, lifted: None };
    fixture.state.cooldowns.insert(7, cooldown);
    let [task] = &tasks(&fixture.state, &switchover, 1_000)[..] else { panic!("one task is left") };
    assert_eq!(task.acknowledge, Some(7));
    assert_eq!(tasks(&fixture.state, &switchover, 61_000), []);
}

#[test]
fn tasks_follow_the_present_state_of_the_cluster() {
    let mut fixture = Fixture::semi_sync(3);
    let recovery = Recovery { left_behind: vec![(id(3), "it was down".into())], ..failover(&fixture) };
    assert_eq!(texts(&fixture, &recovery), ["Acknowledge recovery 7"]);
    fixture.cluster_mut().durability = Durability::Unprotected { why: "no replica acknowledges".into() };
    fixture.cluster_mut().members.get_mut(&id(2)).unwrap().state =
        MemberState::Quarantined { errant: "0-1-30".into(), why: String::new() };
    let all = texts(&fixture, &recovery);
    assert!(
        all[0].starts_with("db2:3306 is quarantined with transactions that the primary lacks"),
        "{all:?}"
    );
    assert_eq!(all[1..], ["Restore semi-sync: no replica acknowledges", "Acknowledge recovery 7"]);
}
