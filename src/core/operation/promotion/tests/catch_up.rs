//! Tests of the catch-up from a donor: its order, a change of leader, a failing donor, and the rollback.

use super::*;
use crate::{
    plan::{placement, second_step},
    structure::Suspension,
};
use quorate_model::policy::DrainPolicy;

/// Returns a failover in which only db3, which is delayed, has received transactions 11 and 12.
pub(super) fn delayed_donor(semi_sync: bool) -> World {
    let mut world = World::new(RecoveryKind::Failover, semi_sync.then(|| (1, vec![id(2), id(3), id(4)])));
    let mut donor = facts(3, &format!("{OLD}:1-4"), &format!("{OLD}:1-12"));
    donor.channels[0].delay_s = 3_600;
    world.facts.insert(id(3), donor);
    world
}

fn silent() -> StepEnd {
    StepEnd::Unknown { why: "no answer".into() }
}

fn assert_caught_up(world: &World) {
    let decision = world.recovery().decision.as_ref().unwrap();
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{:?}", world.trace);
    assert_eq!((&decision.candidate.server, decision.lost.is_empty()), (&id(2), true));
    assert_eq!(world.facts[&id(2)].executed, set(&format!("{OLD}:1-12")));
    assert_eq!(world.facts[&id(3)].channels[0].delay_s, 3_600);
}

#[test]
fn the_candidate_has_everything_before_it_is_writable() {
    for semi_sync in [false, true] {
        let mut world = delayed_donor(semi_sync);
        assert!(world.run(false));
        let order = [
            world.position("decide_promotion"),
            world.position("apply_relay_log db3"),
            world.position("restore_delay db3"),
            world.position("point db2"),
            world.position("apply_relay_log db2"),
            world.last("stop_receiver db2"),
            world.position("point db3").min(world.position("make_writable")),
        ];
        assert!(order.is_sorted(), "{:?}", world.trace);
        assert_caught_up(&world);
    }
}

#[test]
fn the_next_leader_finishes_a_catch_up() {
    for step in ["drain", "apply_relay_log", "restore_delay", "point", "record_intent", "finish_recovery"] {
        let mut world = delayed_donor(true);
        world.dies_before = Some(step);
        assert!(!world.run(false), "{step}");
        (world.dies_before, world.node, world.term) = (None, 2, 2);
        world.commit(Change::TakeOver { recovery: world.recovery().id, evidence: vec![] });
        world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        assert!(world.run(true), "{step}");
        assert_caught_up(&world);
    }
}

#[test]
fn without_semi_sync_an_unresponsive_donors_transactions_are_lost() {
    let mut world = delayed_donor(false);
    world.ends.insert(("apply_relay_log", id(3)), silent());
    assert!(world.run(false));
    let recovery = world.recovery();
    assert_eq!((recovery.ending, recovery.passed_over.len()), (Some(Ending::Succeeded), 0));
    let decision = recovery.decision.as_ref().unwrap();
    assert_eq!((&decision.candidate.server, &decision.lost), (&id(2), &set(&format!("{OLD}:11-12"))));
    assert!(recovery.left_behind[0].1.contains("that the new primary lacks"), "{:?}", recovery.left_behind);
    assert!(!world.trace.contains(&"point db3".to_owned()));
    assert_eq!(
        placement::left_behind(&world.state).len(),
        1,
        "the donor gets a rejoin task, which quarantines it"
    );
}

#[test]
fn under_semi_sync_a_failed_catch_up_is_undone() {
    let mut world = delayed_donor(true);
    world.ends.insert(("restore_delay", id(3)), silent());
    world.ends.insert(("read_facts", id(3)), silent());
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.recovery().reason.contains("may be lost"), "{}", world.recovery().reason);
    assert!(world.last("restore_delay db3") > world.position("begin_undo"), "{:?}", world.trace);
}

#[test]
fn a_donor_that_applies_too_slowly_gets_its_delay_back() {
    let mut world = delayed_donor(false);
    let policy = Policy { drain_policy: DrainPolicy::Refuse, drain_deadline_ms: 20, ..Policy::default() };
    world.machine = PromotionMachine::new(world.recovery().clone(), policy, world.now_ms);
    let facts = Some(Box::new(world.facts[&id(3)].clone()));
    world
        .ends
        .insert(("apply_relay_log", id(3)), StepEnd::Done(StepReport { facts, ..StepReport::default() }));
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert!(world.position("restore_delay db3") > world.position("publish"), "{:?}", world.trace);
}

#[test]
fn a_donor_in_downtime_is_the_last_resort_and_is_not_kept() {
    let mut world = delayed_donor(true);
    world.facts.get_mut(&id(3)).unwrap().channels[0].delay_s = 0;
    // A replica whose applier is stopped in a downtime would be left alone.
    world.applier_runs_at_stop = true;
    world
        .state
        .downtimes
        .insert(id(3), Suspension { by: "anna".into(), why: "reboot".into(), until_ms: u64::MAX });
    world.ends.insert(("point", id(2)), StepEnd::Refused { why: "access denied".into() });
    assert!(world.run(false));
    let cluster = &world.state.clusters[&ClusterId("c".into())];
    assert_eq!(cluster.primary, Some(id(3)), "{:?}", world.trace);
    let (db4, caught_up) = (id(4), [(id(4), samples::facts(Flavor::MySql, 4))].into());
    let better = second_step::preferred_replica(
        &world.state,
        cluster,
        &samples::address(1),
        &[&db4].into(),
        &caught_up,
    );
    assert_eq!(better.map(|member| &member.server), Some(&db4));
}

#[test]
fn replicas_skip_purged_errant_transactions_before_they_are_pointed() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    let own = format!("{}:1", id(2));
    let candidate = facts(2, &format!("{OLD}:1-12,{own}"), &format!("{OLD}:1-12"));
    world.facts.insert(id(2), ServerFacts { purged: Some(set(&own)), ..candidate });
    use crate::replicated::divergence::{ErrantRecord, Update};
    let record =
        ErrantRecord { harmless: set(&own), ..ErrantRecord::new(quorate_model::server::Flavor::MySql) };
    let cluster = world.recovery().cluster.clone();
    world.state.update_divergence(&cluster, Update::Errant(id(2), Some(Box::new(record))));
    assert!(world.run(false));
    for replica in ["db3", "db4"] {
        assert!(
            world.position(&format!("skip_purged {replica}")) < world.position(&format!("point {replica}"))
        );
    }
}

#[test]
fn a_switchover_is_undone_when_its_fence_finds_a_prepared_xa_transaction() {
    use crate::replicated::recovery::Waiver;
    for (waived, ending) in [(vec![], Ending::Cancelled), (vec![Waiver::PreparedXa], Ending::Succeeded)] {
        let mut world = World::new(RecoveryKind::Switchover, None);
        world.machine = PromotionMachine::new(
            Recovery { waived, ..world.recovery().clone() },
            Policy::default(),
            world.now_ms,
        );
        let (facts, note) =
            (Some(Box::new(world.facts[&id(1)].clone())), "1 prepared XA transaction ('a')".into());
        let fence = crate::step::FenceFindings { has_prepared_xa: true, ..Default::default() };
        world.ends.insert(
            ("make_read_only", id(1)),
            StepEnd::Done(StepReport { facts, note, fence, ..StepReport::default() }),
        );
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(ending));
    }
}

#[test]
fn a_donor_that_lost_its_relay_log_is_not_awaited() {
    for (semi_sync, ending) in [(false, Ending::Succeeded), (true, Ending::Cancelled)] {
        let mut world = delayed_donor(semi_sync);
        let restarted = facts(3, &format!("{OLD}:1-4"), &format!("{OLD}:1-4"));
        let report = StepReport { facts: Some(Box::new(restarted)), ..StepReport::default() };
        world.ends.insert(("apply_relay_log", id(3)), StepEnd::Done(report));
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(ending), "{:?}", world.trace);
        assert_eq!(world.trace.iter().filter(|step| *step == "apply_relay_log db3").count(), 1);
    }
}
