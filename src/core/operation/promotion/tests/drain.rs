//! Tests of a candidate that does not apply its relay log in time.

use super::*;
use crate::{replicated::state::Rule, structure::Suspension};
use quorate_model::policy::{DrainPolicy, PromotionRule};

fn slow() -> StepEnd {
    StepEnd::Unknown { why: "still applying".into() }
}

/// Returns a failover in which db2 is chosen and never finishes its drain.
fn world(policy: DrainPolicy, semi_sync: bool) -> World {
    let mut world = World::new(RecoveryKind::Failover, semi_sync.then(|| (1, vec![id(2), id(3), id(4)])));
    world.ends.insert(("drain", id(2)), slow());
    world.state.policy.drain_policy = policy;
    restart(&mut world);
    world
}

/// Replaces the machine with a new one for the recovery as it is committed now.
fn restart(world: &mut World) {
    world.machine = PromotionMachine::new(world.recovery().clone(), world.state.policy.clone(), world.now_ms);
}

fn received(n: u32, to: u32) -> ServerFacts {
    facts(n, &format!("{OLD}:1-10"), &format!("{OLD}:1-{to}"))
}

fn promoted(world: &World) -> Option<ServerId> {
    world.state.clusters[&ClusterId("c".into())].primary.clone()
}

#[test]
fn slow_candidate_is_replaced_by_a_committed_decision() {
    for semi_sync in [false, true] {
        let mut world = world(DrainPolicy::NextCandidate, semi_sync);
        assert!(world.run(false));
        assert_eq!(promoted(&world), Some(id(3)), "{:?}", world.trace);
        let order = ["decide_promotion", "drain db2", "next_candidate", "drain db3", "record_intent"];
        let positions: Vec<usize> = order.iter().map(|entry| world.position(entry)).collect();
        assert!(positions.is_sorted(), "{:?}", world.trace);
        let recovery = world.recovery();
        assert_eq!(recovery.passed_over.len(), 1);
        assert_eq!(recovery.passed_over[0].server, id(2));
        let decision = recovery.decision.as_ref().unwrap();
        let rejected = decision.considered.iter().find(|c| c.server == id(2)).unwrap();
        assert!(!rejected.chosen && rejected.why.contains("within 10000 ms"), "{}", rejected.why);
        assert!(world.trace.contains(&"point db2".to_owned()), "db2 is repointed with the other replicas");
        assert_eq!(recovery.ending, Some(Ending::Succeeded));
    }
}

#[test]
fn no_candidate_is_chosen_twice() {
    let mut world = world(DrainPolicy::NextCandidate, false);
    world.ends.insert(("drain", id(3)), slow());
    assert!(world.run(false));
    assert_eq!(promoted(&world), Some(id(4)), "{:?}", world.trace);
    assert_eq!(world.trace.iter().filter(|t| *t == "drain db2").count(), 1);
    let passed: Vec<&ServerId> = world.recovery().passed_over.iter().map(|p| &p.server).collect();
    assert_eq!(passed, [&id(2), &id(3)]);
}

/// Replacing the candidate must not lose acknowledged writes (P6) or, without semi-sync, increase the loss.
#[test]
fn slow_candidate_is_awaited_if_the_others_have_fewer_transactions() {
    for semi_sync in [false, true] {
        let mut world = world(DrainPolicy::NextCandidate, semi_sync);
        world.facts.insert(id(2), received(2, 12));
        world.facts.insert(id(3), received(3, 11));
        assert!(!run_until(&mut world, "next_candidate", 40));
        assert!(world.trace.iter().filter(|t| *t == "drain db2").count() > 5, "{:?}", world.trace);
        world.ends.clear();
        assert!(run_to_end(&mut world));
        assert_eq!(promoted(&world), Some(id(2)));
        assert!(world.recovery().decision.as_ref().unwrap().lost.is_empty());
    }
}

/// A candidate that the operator named is never silently replaced.
#[test]
fn requested_candidate_is_awaited() {
    let mut world = world(DrainPolicy::NextCandidate, false);
    let recovery = world.recovery().id;
    world.state.recoveries.get_mut(&recovery).unwrap().to = Some(id(2));
    restart(&mut world);
    assert!(!run_until(&mut world, "next_candidate", 40));
    assert!(world.trace.contains(&"drain db2".to_owned()));
}

#[test]
fn wait_and_refuse_policies_keep_a_candidate_that_is_not_behind() {
    let mut waiting = world(DrainPolicy::Wait, false);
    assert!(!run_until(&mut waiting, "next_candidate", 40));
    waiting.ends.clear();
    assert!(run_to_end(&mut waiting));
    assert_eq!(promoted(&waiting), Some(id(2)));

    let mut refusing = world(DrainPolicy::Refuse, false);
    assert!(refusing.run(false));
    assert_eq!(refusing.recovery().ending, Some(Ending::Cancelled));
    assert_eq!(promoted(&refusing), Some(id(1)));
}

#[test]
fn preferred_candidate_is_replaced_if_it_stays_behind_another_replica() {
    for (other_applied, is_in_downtime, primary) in [(7, false, 2), (10, false, 3), (10, true, 2)] {
        let mut world = world(DrainPolicy::Wait, false);
        for (n, applied) in [(2, 7), (3, other_applied), (4, 7)] {
            let mut replica = facts(n, &format!("{OLD}:1-{applied}"), &format!("{OLD}:1-10"));
            replica.channels[0].executed_position.1 = applied;
            world.facts.insert(id(n), replica);
        }
        let downtime = Suspension { by: "t".into(), why: "new disks".into(), until_ms: u64::MAX };
        world.state.downtimes.extend(is_in_downtime.then_some((id(3), downtime)));
        world.state.rules.insert(id(2), Rule { rule: PromotionRule::Prefer, by: "t".into(), until_ms: None });
        assert!(!run_until(&mut world, "next_candidate", 20), "it has until the deadline");
        assert!(world.trace.contains(&"drain db2".to_owned()), "{:?}", world.trace);
        world.now_ms += world.state.policy.drain_deadline_ms - 500;
        run_to_end(&mut world);
        assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(primary));
    }
}

/// Returns a failover in which db2 and db3 are preferred, and only db4 has applied its relay log.
fn two_preferred_are_behind() -> World {
    let mut world = world(DrainPolicy::Wait, false);
    for (n, applied) in [(2, 7), (3, 7), (4, 10)] {
        let mut replica = facts(n, &format!("{OLD}:1-{applied}"), &format!("{OLD}:1-10"));
        replica.channels[0].executed_position.1 = applied;
        world.facts.insert(id(n), replica);
    }
    for n in [2, 3] {
        world.state.rules.insert(id(n), Rule { rule: PromotionRule::Prefer, by: "t".into(), until_ms: None });
    }
    world
}

#[test]
fn a_second_blocked_candidate_does_not_hide_a_replica_that_is_further() {
    let mut world = two_preferred_are_behind();
    assert!(!run_until(&mut world, "next_candidate", 20));
    world.now_ms += world.state.policy.drain_deadline_ms - 500;
    run_to_end(&mut world);
    assert_eq!(promoted(&world), Some(id(4)));
}

#[test]
fn a_replica_that_catches_up_later_replaces_a_blocked_candidate() {
    let mut world = two_preferred_are_behind();
    let caught_up = world.facts[&id(4)].clone();
    let blocked = world.facts.get_mut(&id(4)).unwrap();
    blocked.executed = facts(4, &format!("{OLD}:1-7"), "").executed;
    blocked.channels[0].executed_position.1 = 7;
    assert!(!run_until(&mut world, "next_candidate", 20));
    world.facts.insert(id(4), caught_up);
    world.now_ms += world.state.policy.drain_deadline_ms - 500;
    run_to_end(&mut world);
    assert_eq!(promoted(&world), Some(id(4)));
}

#[test]
fn a_replica_that_returns_from_a_restart_replaces_a_blocked_candidate() {
    for is_back in [true, false] {
        let mut world = two_preferred_are_behind();
        world.ends.insert(("stop_receiver", id(4)), StepEnd::Unknown { why: "connection closed".into() });
        assert!(!run_until(&mut world, "next_candidate", 20));
        world.ends.retain(|(step, _), _| !(is_back && *step == "stop_receiver"));
        world.wait(1_500);
        assert_eq!(world.trace.iter().filter(|step| *step == "stop_receiver db4").count(), 2);
        world.now_ms += world.state.policy.drain_deadline_ms - 2_000;
        run_to_end(&mut world);
        assert_eq!(promoted(&world) == Some(id(4)), is_back, "{:?}", world.trace);
    }
}

/// Returns the failover of [`two_preferred_are_behind`] shortly before its deadline. db4 has returned with `reading`.
fn db4_returns(reading: ServerFacts, prepare: impl FnOnce(&mut World)) -> World {
    let mut world = two_preferred_are_behind();
    prepare(&mut world);
    world.ends.insert(("stop_receiver", id(4)), StepEnd::Unknown { why: "connection closed".into() });
    assert!(!run_until(&mut world, "next_candidate", 20));
    world.ends.remove(&("stop_receiver", id(4)));
    world.facts.insert(id(4), reading);
    world.wait(1_500);
    world.now_ms += world.state.policy.drain_deadline_ms - 2_000;
    world
}

fn applied(n: u32, to: u32) -> ServerFacts {
    facts(n, &format!("{OLD}:1-{to}"), &format!("{OLD}:1-{to}"))
}

#[test]
fn gtids_show_that_a_replica_is_further_although_a_crash_has_reset_its_position() {
    let mut reading = applied(4, 10);
    reading.channels[0].executed_position.1 = 4;
    let mut world = db4_returns(reading, |_| ());
    run_to_end(&mut world);
    assert_eq!(promoted(&world), Some(id(4)));
}

#[test]
fn a_returning_replica_with_more_transactions_replaces_a_candidate_that_is_ready() {
    let mut world = db4_returns(applied(4, 12), |_| ());
    world.ends.clear();
    run_to_end(&mut world);
    assert_eq!(promoted(&world), Some(id(4)));
}

#[test]
fn a_returning_replica_whose_transactions_cannot_be_kept_matters_only_if_loss_is_forbidden() {
    for (allows_loss, primary) in [(true, 3), (false, 1)] {
        let reading = ServerFacts { log_replica_updates: false, ..applied(4, 12) };
        let mut world = db4_returns(reading, |world| {
            world.state.policy.allow_known_loss = allows_loss;
            world.facts.insert(id(3), applied(3, 10));
            world.state.rules.remove(&id(3));
        });
        assert!(run_to_end(&mut world), "{:?}", world.trace);
        assert_eq!(promoted(&world), Some(id(primary)), "{:?}", world.trace);
    }
}

/// A broken applier is polled at an interval, not in a tight loop.
#[test]
fn refused_drain_is_retried_after_a_delay() {
    let refused = StepEnd::Refused { why: "the applier stopped".into() };
    let mut world = world(DrainPolicy::Wait, false);
    world.ends.insert(("drain", id(2)), refused.clone());
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.wait(900);
    assert_eq!(world.trace.iter().filter(|t| *t == "drain db2").count(), 1);
    world.ends.clear();
    world.wait(1_000);
    assert_eq!(promoted(&world), Some(id(2)));
}

/// The candidate db2 restarts without its relay log. db3 may replace it only with the same transactions (P6).
#[test]
fn candidate_that_lost_its_relay_log_is_not_awaited() {
    let refused = StepEnd::Refused { why: "connection refused".into() };
    for (semi_sync, drain_end) in [(false, slow()), (true, slow()), (true, refused)] {
        for (other_has, primary) in [(12, 3), (11, 1)] {
            let mut world = world(DrainPolicy::Wait, semi_sync);
            world.ends.insert(("drain", id(2)), drain_end.clone());
            world.facts.insert(id(2), received(2, 12));
            world.facts.insert(id(3), received(3, other_has));
            // db3 is as good as db2 at most, and db2 has the lower address.
            run_until(&mut world, "drain db2", 12);
            assert!(world.trace.contains(&"drain db2".to_owned()), "{:?}", world.trace);
            let mut restarted = received(2, 10);
            restarted.channels[0].receiver = Receiver::Connecting;
            world.facts.insert(id(2), restarted);
            assert!(run_to_end(&mut world), "{:?}", world.trace);
            assert_eq!(promoted(&world), Some(id(primary)), "{:?}", world.trace);
            let recovery = world.recovery();
            let why = recovery.passed_over.first().map(|passed| &passed.why);
            let why = why.or(recovery.undo.as_ref().map(|undo| &undo.why)).unwrap();
            assert!(why.contains(&format!("when it was chosen ({OLD}:11-12)")), "{why}");
        }
    }
}

/// P4: the leader dies before or after the second decision is committed.
#[test]
fn next_leader_uses_the_last_committed_decision() {
    for (point, drained_first) in [("next_candidate", true), ("record_intent", false)] {
        let mut world = world(DrainPolicy::NextCandidate, true);
        world.dies_before = Some(point);
        assert!(!world.run(false), "{point} was never reached");
        world.dies_before = None;
        let recovery = world.recovery().id;
        (world.node, world.term) = (2, 2);
        world.commit(Change::TakeOver { recovery, evidence: vec![] });
        restart(&mut world);
        world.trace.clear();
        assert!(world.run(true), "{point}");
        assert_eq!(promoted(&world), Some(id(3)), "{point}: {:?}", world.trace);
        assert_eq!(world.trace.contains(&"drain db2".to_owned()), drained_first, "{point}");
        assert_eq!(world.recovery().passed_over.len(), 1, "{point}");
    }
}

/// The log refuses a second decision that loses transactions (P6), repeats a candidate or comes too late.
#[test]
fn second_decision_that_loses_transactions_is_refused() {
    for semi_sync in [false, true] {
        let mut world = world(DrainPolicy::NextCandidate, semi_sync);
        world.dies_before = Some("drain");
        assert!(!world.run(false));
        let recovery = world.recovery().id;
        let first = world.recovery().decision.clone().unwrap();
        let next = |decision: &Decision| Change::NextCandidate {
            recovery,
            why: "slow".into(),
            decision: Box::new(decision.clone()),
        };
        assert!(
            matches!(world.commit(next(&first)), Outcome::Refused(Refusal::Invalid(_))),
            "the same candidate again"
        );
        let mut less = Decision { candidate: member(3).target(), ..first.clone() };
        match semi_sync {
            true => less.must_hold = set(&format!("{OLD}:1-9")),
            false => less.lost = set(&format!("{OLD}:10")),
        }
        assert!(matches!(world.commit(next(&less)), Outcome::Refused(Refusal::Invalid(_))));
        assert_eq!(world.recovery().decision, Some(first.clone()));

        let same = Decision { candidate: member(3).target(), ..first.clone() };
        assert!(matches!(world.commit(next(&same)), Outcome::Done { .. }));
        assert!(
            matches!(world.commit(next(&first)), Outcome::Refused(Refusal::Invalid(_))),
            "back to the first"
        );
        world.commit(Change::RecordIntent { recovery });
        let late = Decision { candidate: member(4).target(), ..first };
        assert!(matches!(world.commit(next(&late)), Outcome::Refused(Refusal::WrongPhase { .. })));
    }
}

/// The earlier leader may have pointed replicas at a candidate that was later replaced.
#[test]
fn rollback_after_a_takeover_points_every_replica_back() {
    let mut world = world(DrainPolicy::NextCandidate, true);
    world.dies_before = Some("record_intent");
    assert!(!world.run(false));
    world.dies_before = None;
    let recovery = world.recovery().id;
    (world.node, world.term) = (2, 2);
    world.commit(Change::TakeOver { recovery, evidence: vec![] });
    restart(&mut world);
    world.trace.clear();
    assert!(world.feed(Event::Cancel { why: "operator".into() }).is_empty());
    assert!(world.run(true));
    for replica in ["point db2", "point db3", "point db4"] {
        assert!(world.trace.contains(&replica.to_owned()), "{:?}", world.trace);
    }
}

/// Starts the recovery, carries out up to `max_effects` effects, and returns whether `command` was proposed.
fn run_until(world: &mut World, command: &str, max_effects: usize) -> bool {
    let mut queue: VecDeque<Effect> = world.feed(Event::Begin { resumed: false }).into();
    for _ in 0..max_effects {
        let Some(effect) = queue.pop_front() else { break };
        let effects = world.carry_out(effect);
        queue.extend(effects);
    }
    world.pending_effects = queue;
    world.trace.iter().any(|t| t == command)
}

/// Continues after [`run_until`], and returns whether the recovery ended.
fn run_to_end(world: &mut World) -> bool {
    for _ in 0..1_000 {
        match world.pending_effects.pop_front() {
            Some(effect) => {
                let effects = world.carry_out(effect);
                world.pending_effects.extend(effects);
            }
            None if world.machine.stage() == Stage::Over => return true,
            None => {
                world.now_ms += 50;
                let effects = world.feed(Event::Tick);
                world.pending_effects.extend(effects);
            }
        }
    }
    false
}
