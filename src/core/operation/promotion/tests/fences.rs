//! Tests that a rollback lasts for as long as a fence can still take effect on the old primary.

use super::*;
use crate::plan::watermarks::Watermark;

fn frozen() -> StepEnd {
    StepEnd::Unknown { why: "no answer within 1500 ms".into() }
}

/// Returns a failover that is being rolled back, because an acker is unreachable, and whose fence had an
/// unknown result.
fn rollback_with_frozen_primary() -> World {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.fence = frozen();
    world.ends.insert(("stop_receiver", id(3)), frozen());
    let no_session = StepEnd::Refused { why: "no session to db1 in time".into() };
    world.ends.insert(("kill_predecessors", id(1)), no_session);
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world
}

#[test]
fn rollback_lasts_until_the_old_primary_is_read_as_writable() {
    let mut world = rollback_with_frozen_primary();
    world.wait(3_600_000);
    assert_eq!(world.machine.stage(), Stage::Undo);
    assert!(world.recovery().fence_unknown());
    assert!(
        world.trace.contains(&"start_receiver db2".to_owned()),
        "the replicas are restored without waiting for the old primary"
    );
    assert!(!world.trace.contains(&"unfence db1".to_owned()), "the old sessions are not confirmed gone yet");
    // The primary resumes and its old sessions are gone. Only the last step reads `read_only`, over a new
    // session.
    world.ends.insert(("unfence", id(1)), frozen());
    world.ends.remove(&("kill_predecessors", id(1)));
    world.wait(2_000);
    assert!(world.recovery().fence_unknown(), "the fence stays unknown until it is read back");
    world.ends.remove(&("unfence", id(1)));
    let effects = world.feed(Event::PrimaryAnswers { how: "node 2".into() });
    world.settle(effects);
    assert_eq!(world.machine.stage(), Stage::Over, "{:?}", world.trace);
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled));
    assert!(!recovery.fence_unknown());
    assert!(recovery.reason.contains("db1:3306 is confirmed writable"), "{}", recovery.reason);
    assert_eq!(world.state.clusters[&ClusterId("c".into())].failed_attempts, 1, "counted once");
}

/// A power failure cost the old primary transactions that its replicas have. If it were made writable, it
/// would reuse their GTIDs.
#[test]
fn old_primary_that_lost_transactions_stays_read_only_until_an_operator_acts() {
    let mut world = rollback_with_frozen_primary();
    world.ends.remove(&("kill_predecessors", id(1)));
    world.facts.insert(id(1), facts(1, &format!("{OLD}:1-9"), ""));
    world.wait(60_000);
    assert_eq!(world.machine.stage(), Stage::Undo);
    let facts = world.facts.get_mut(&id(1)).unwrap();
    (facts.read_only, facts.super_read_only) = (false, Some(false));
    world.wait(5_000);
    assert_eq!(world.machine.stage(), Stage::Over, "{:?}", world.trace);
}

/// MariaDB can show a GTID that a crash then rolls back. An unfence would always be refused.
#[test]
fn a_rollback_leaves_a_restarted_primary_to_the_reconciler() {
    use crate::structure::starts::{PrimaryRun, WriteMode};
    let mut world = rollback_with_frozen_primary();
    let run = PrimaryRun { epoch: 1, started_at_s: 1, mode: WriteMode::Writable };
    world.state.clusters.values_mut().for_each(|cluster| cluster.starts.primary = Some(run));
    let mut restarted = facts(1, &format!("{OLD}:1-9"), "");
    (restarted.started_at_s, restarted.read_only) = (Some(500), true);
    let report = StepReport { facts: Some(Box::new(restarted)), ..StepReport::default() };
    world.ends.insert(("kill_predecessors", id(1)), StepEnd::Done(report));
    world.wait(20_000);
    assert_eq!(world.machine.stage(), Stage::Over, "{:?}", world.trace);
    assert!(!world.trace.contains(&"unfence db1".to_owned()));
}

/// Transactions that are known only from a voter's GTID watermark count too.
#[test]
fn old_primary_must_reach_its_watermark_to_be_unfenced() {
    let mut world = rollback_with_frozen_primary();
    world.ends.remove(&("kill_predecessors", id(1)));
    let held = Watermark::new(set(&format!("{OLD}:1-12")), BTreeSet::new());
    world.known.marks.insert(id(1), held);
    world.wait(60_000);
    assert_eq!(world.machine.stage(), Stage::Undo);
    world.facts.insert(id(1), facts(1, &format!("{OLD}:1-12"), ""));
    world.wait(5_000);
    assert_eq!(world.machine.stage(), Stage::Over, "{:?}", world.trace);
}

/// Transactions on a member that is out of service do not belong to the cluster.
#[test]
fn watermark_of_an_out_of_service_member_does_not_prevent_the_unfence() {
    let mut world = rollback_with_frozen_primary();
    world.ends.remove(&("kill_predecessors", id(1)));
    let held = Watermark::new(set(&format!("{OLD}:1-12")), BTreeSet::new());
    world.known.marks.insert(id(4), held);
    world.wait(5_000);
    assert_eq!(world.machine.stage(), Stage::Undo, "db4 is still in service");
    let cluster = world.state.clusters.get_mut(&ClusterId("c".into())).unwrap();
    cluster.members.get_mut(&id(4)).unwrap().state = MemberState::Replaced;
    world.wait(5_000);
    assert_eq!(world.machine.stage(), Stage::Over, "{:?}", world.trace);
}

/// A fence request may still be in transit to another node when the primary is first unfenced. The final
/// check comes after the rollback is in the log and the longest possible fence has ended.
#[test]
fn unfence_is_repeated_once_no_node_can_start_a_fence() {
    let mut world = rollback_with_frozen_primary();
    world.ends.remove(&("kill_predecessors", id(1)));
    let since = world.now_ms;
    while world.machine.stage() == Stage::Undo {
        world.wait(50);
        assert!(world.now_ms - since < 10_000, "{:?}", world.trace);
    }
    let unfence_count = world.trace.iter().filter(|t| *t == "unfence db1").count();
    assert!(unfence_count >= 2, "{:?}", world.trace);
    assert!(world.now_ms - since >= Policy::default().revoke_deadline_ms);
}

#[test]
fn primary_is_not_unfenced_if_every_fence_was_refused() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("stop_receiver", id(3)), frozen());
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(!world.trace.contains(&"unfence db1".to_owned()), "{:?}", world.trace);
}

#[test]
fn next_leader_continues_the_rollback_and_never_promotes() {
    let mut world = rollback_with_frozen_primary();
    (world.node, world.term) = (2, 2);
    let id = world.recovery().id;
    world.commit(Change::TakeOver { recovery: id, evidence: vec![] });
    world.ends.clear();
    world.trace.clear();
    world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
    assert!(world.run(true));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.trace.iter().all(|t| t != "decide_promotion"), "{:?}", world.trace);
    assert!(world.trace.contains(&"unfence db1".to_owned()));
}

/// The primary froze, the failover was rolled back, and now the primary is really down. The unfinished
/// rollback blocks a switchover but not a failover, which inherits its unknown fence.
#[test]
fn a_failover_supersedes_one_that_is_being_undone_and_inherits_its_fence() {
    let mut world = rollback_with_frozen_primary();
    let first = world.recovery().id;
    world.wait(6_000);
    let start = |kind| {
        Change::StartRecovery(Box::new(StartRecovery {
            kind,
            cluster: ClusterId("c".into()),
            class: Class::Primary,
            code: None,
            epoch: 1,
            generation: 1,
            subject: id(1),
            evidence: vec![dead(1), dead(2)],
            revoked: (2..=4)
                .map(|n| Revoked { target: member(n).target(), channel: String::new() })
                .collect(),
            semi_sync: Some((1, vec![id(2), id(3)])),
            waived: vec![],
            to: None,
            shown: None,
            kill_writers: false,
        }))
    };
    assert!(matches!(
        world.commit(start(RecoveryKind::Switchover)),
        Outcome::Refused(Refusal::RecoveryLockHeld { .. })
    ));
    let Outcome::Done { id: second, .. } = world.commit(start(RecoveryKind::Failover)) else {
        panic!("refused")
    };
    let old = &world.state.recoveries[&first];
    assert_eq!(old.ending, Some(Ending::Cancelled));
    assert!(old.reason.contains(&format!("superseded by recovery {second}")), "{}", old.reason);
    assert_eq!(world.state.recoveries[&second].supersedes, Some(first));
    // The first recovery's machine finds out when its next proposal is refused.
    assert!(matches!(
        world.commit(Change::BeginUndo { recovery: first, why: String::new(), fence_unknown: true }),
        Outcome::Refused(_)
    ));
    // The second recovery's own fence is refused, because the host is gone. It is rolled back too, and the
    // first fence is still unknown.
    let machine = |world: &World| {
        PromotionMachine::new(world.state.recoveries[&second].clone(), Policy::default(), world.now_ms)
    };
    world.fence = StepEnd::Refused { why: "connection refused".into() };
    world.machine = machine(&world);
    let effects = world.feed(Event::Begin { resumed: false });
    // The node that was rolling back the first recovery may still start a receiver that the second one stops.
    let clears =
        |e: &Effect| matches!(e, Effect::Run { step, .. } if step.action == Action::KillPredecessors);
    assert!(effects.len() == 3 && effects.iter().all(clears), "{effects:?}");
    world.settle(effects);
    assert!(world.state.recoveries[&second].fence_unknown());
    // If the second recovery can promote a replica, it ends. A pending fence covers the old primary.
    let mut world = rollback_with_frozen_primary();
    world.wait(6_000);
    world.ends.remove(&("stop_receiver", id(3)));
    let Outcome::Done { id: second, .. } = world.commit(start(RecoveryKind::Failover)) else {
        panic!("refused")
    };
    world.machine =
        PromotionMachine::new(world.state.recoveries[&second].clone(), Policy::default(), world.now_ms);
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.wait(1_000);
    assert_eq!(world.state.recoveries[&second].ending, Some(Ending::Succeeded));
    assert_eq!(world.state.rejoin_tasks.len(), 1);
}

#[test]
fn switchover_rollback_lasts_while_read_only_may_still_take_effect() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    world.ends.insert(("make_read_only", id(1)), frozen());
    world.ends.insert(("unfence", id(1)), frozen());
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.wait(60_000);
    assert!(world.recovery().fence_unknown());
    world.ends.remove(&("unfence", id(1)));
    world.wait(2_000);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
}

/// Every fence is refused while an unfence attempt is running. That attempt must not send its second step
/// after the recovery has ended.
#[test]
fn nothing_is_sent_to_the_old_primary_once_the_recovery_has_ended() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.feed(Event::Begin { resumed: false });
    let effects = world.feed(Event::Cancel { why: "withdrawn".into() });
    let is_unfence_attempt =
        |e: &Effect| matches!(e, Effect::Run { step, .. } if step.action == Action::KillPredecessors);
    let (unfence_attempt, rest): (Vec<Effect>, Vec<Effect>) =
        effects.into_iter().partition(is_unfence_attempt);
    world.settle(rest);
    for node in 1..=3 {
        let end = StepEnd::Refused { why: "nothing listens there".into() };
        world.feed(Event::FenceEnded { node, end });
    }
    let on_tick = world.feed(Event::Tick);
    assert!(
        on_tick.is_empty(),
        "the recovery ended while a step on the old primary was running: {on_tick:?}"
    );
    world.settle(unfence_attempt);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled), "{:?}", world.trace);
    assert!(!world.trace.contains(&"unfence db1".to_owned()), "{:?}", world.trace);
}

/// The superseded recovery pointed replicas at its candidate and could not point them back. If the next one
/// is rolled back too, starting their receivers is not enough (simulation tier B, seed 21828).
#[test]
fn replicas_are_pointed_back_only_if_a_superseded_recovery_may_have_moved_them() {
    for (decision, action) in [(Some(samples::decision(3)), "point"), (None, "start_receiver")] {
        let mut world = rollback_with_frozen_primary();
        world.wait(20_000);
        let mut second = world.recovery().clone();
        world.state.recoveries.get_mut(&second.id).unwrap().decision = decision;
        (second.supersedes, second.undo) = (Some(second.id), None);
        world.machine = PromotionMachine::new(second, Policy::default(), world.now_ms);
        world.facts.get_mut(&id(2)).unwrap().channels[0].source = Address::new("db3", 3306);
        world.trace.clear();
        let effects = world.feed(Event::Begin { resumed: false });
        world.settle(effects);
        for step in [format!("{action} db2"), format!("{action} db3"), "start_receiver db4".into()] {
            assert!(world.trace.contains(&step), "{step}: {:?}", world.trace);
        }
    }
}

#[test]
fn an_acker_that_was_found_below_a_failed_candidate_belongs_there() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    let ackers = vec![Revoked { target: member(3).target(), channel: String::new() }];
    let decision = Some(Decision { ackers, ..samples::decision(2) });
    let failed = Recovery { id: 1, ending: Some(Ending::Failed), decision, ..world.recovery().clone() };
    let state = State {
        clusters: world.state.clusters.clone(),
        recoveries: [(1, failed)].into(),
        ..samples::state()
    };
    let context = Context { state: &state, known: &world.known, node: 1, fencers: &world.fencers, now_ms: 0 };
    for source in [1, 2].map(samples::address) {
        let mut found = world.facts[&id(3)].clone();
        found.channels[0].source = source.clone();
        world.machine.inputs.facts.insert(id(3), found);
        assert_eq!(world.machine.original_source(&id(3), &context).source, source);
    }
}

#[test]
fn a_rollback_does_not_wait_for_a_dead_primary_that_the_superseded_recovery_never_reached() {
    let refused = StepEnd::Refused { why: "nothing listens there".into() };
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("stop_receiver", id(3)), frozen());
    world.ends.insert(("start_receiver", id(3)), refused.clone());
    world.ends.insert(("kill_predecessors", id(1)), refused);
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    assert!(world.recovery().is_rolling_back() && !world.recovery().fence_unknown());
    let mut second = world.recovery().clone();
    (second.supersedes, second.undo) = (Some(second.id), None);
    world.machine = PromotionMachine::new(second, Policy::default(), world.now_ms);
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.wait(20_000);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled), "{:?}", world.trace);
}

/// A lost session must not leave a replica below the former candidate while there is time to retry
/// (simulation seed 2107543).
#[test]
fn failed_rollback_step_is_retried_until_the_deadline() {
    for is_in_downtime in [true, false] {
        let refused = StepEnd::Refused { why: "nothing listens there".into() };
        let lost = StepEnd::Unknown { why: "the connection has ended".into() };
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
        world.ends.insert(("stop_receiver", id(3)), frozen());
        world.ends.insert(("start_receiver", id(2)), lost);
        world.ends.insert(("start_receiver", id(3)), refused);
        let effects = world.feed(Event::Begin { resumed: false });
        world.settle(effects);
        let downtime =
            crate::structure::Suspension { by: "t".into(), why: "disks".into(), until_ms: u64::MAX };
        world.state.downtimes.extend(is_in_downtime.then_some((id(3), downtime)));
        let starts = |world: &World, db: &str| {
            let start = format!("start_receiver {db}");
            world.trace.iter().filter(|step| **step == start).count()
        };
        assert_eq!((starts(&world, "db2"), starts(&world, "db4")), (1, 1));
        world.wait(1_000);
        assert!(starts(&world, "db2") > 1, "{:?}", world.trace);
        assert_eq!(starts(&world, "db4"), 1, "the step on db4 succeeded");
        world.ends.remove(&("start_receiver", id(2)));
        world.wait(1_000);
        let stage = if is_in_downtime { Stage::Undo } else { Stage::Over };
        assert_eq!(world.machine.stage(), stage, "the reconciler starts db3, unless it is in downtime");
        world.wait(20_000);
        let reason = &world.recovery().reason;
        assert_eq!(world.recovery().ending, Some(Ending::Cancelled), "{:?}", world.trace);
        assert!(reason.contains("start_receiver on db3:3306 refused"), "{reason}");
        assert!(!reason.contains("db2:3306"), "{reason}");
    }
}

/// A node that stalls may reach the rollback's deadline before it receives the results of its steps. The
/// reason must still list those steps.
#[test]
fn unfinished_rollback_step_is_listed_in_the_reason() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let refused = StepEnd::Refused { why: "nothing listens there".into() };
    let (on_db2, _): (Vec<Effect>, Vec<Effect>) = world
        .feed(Event::Begin { resumed: false })
        .into_iter()
        .partition(|e| matches!(e, Effect::Run { step, .. } if step.target.server == id(2)));
    world.settle(on_db2);
    assert!(world.trace.contains(&"stop_receiver db2".to_owned()), "{:?}", world.trace);
    let undoes = |e: &Effect| matches!(e, Effect::Run { step, .. } if step.action.name() == "start_receiver");
    let effects = world.feed(Event::Cancel { why: "withdrawn".into() });
    let (held_up, rest): (Vec<Effect>, Vec<Effect>) = effects.into_iter().partition(undoes);
    assert_eq!(held_up.len(), 3, "{held_up:?}");
    world.settle(rest);
    for node in 1..=3 {
        let effects = world.feed(Event::FenceEnded { node, end: refused.clone() });
        world.settle(effects);
    }
    world.wait(20_000);
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled), "{:?}", world.trace);
    assert!(recovery.reason.contains("start_receiver on db2:3306 has not ended"), "{}", recovery.reason);
}

#[test]
fn killing_writers_leaves_half_of_the_write_pause_for_the_rest_of_the_switchover() {
    for (kill_writers, lock_wait_s) in [(false, 2), (true, 1)] {
        let mut world = World::new(RecoveryKind::Switchover, None);
        let mut recovery = world.recovery().clone();
        recovery.kill_writers = kill_writers;
        world.machine = PromotionMachine::new(recovery, Policy::default(), world.now_ms);
        let reads = world.feed(Event::Begin { resumed: false });
        let effects: Vec<Effect> = reads.into_iter().flat_map(|read| world.carry_out(read)).collect();
        let expected = Action::MakeReadOnly { lock_wait_s };
        let is_fence =
            |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.action == expected);
        assert!(effects.iter().any(is_fence), "{effects:?}");
    }
}
