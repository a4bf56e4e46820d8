//! Tests of a candidate that cannot be made writable or fails the test write. A blocking lock is detected
//! before the point of no return. Other failures are detected after it and lead to `TakeBack`.

use super::*;

fn refused(why: &str) -> StepEnd {
    StepEnd::Refused { why: why.into() }
}

fn promoted(world: &World) -> Option<ServerId> {
    world.state.clusters[&ClusterId("c".into())].primary.clone()
}

/// Makes db3 and db4 unreachable, so that db2 is the only candidate.
fn leave_only_db2(world: &mut World) {
    for n in [3, 4] {
        world.ends.insert(("stop_receiver", id(n)), refused("nothing listens there"));
    }
}

/// Starts the recovery and runs it for `ms` milliseconds.
fn begin(world: &mut World, ms: u64) {
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.wait(ms);
}

#[test]
fn candidate_blocked_by_a_lock_after_the_decision_is_replaced() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.lock_reported_by = Some("drain");
    world.blocked_by_lock.insert(id(2));
    assert!(world.run(false));
    assert_eq!(promoted(&world), Some(id(3)), "{:?}", world.trace);
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Succeeded));
    assert!(recovery.passed_over[0].why.contains("a lock"), "{}", recovery.passed_over[0].why);
    assert_eq!(
        world.trace.iter().filter(|step| *step == "drain db2").count(),
        1,
        "db2 is replaced without a second drain"
    );
}

#[test]
fn sole_candidate_is_promoted_when_its_lock_is_released() {
    let mut world = World::new(RecoveryKind::Failover, None);
    leave_only_db2(&mut world);
    world.blocked_by_lock.insert(id(2));
    begin(&mut world, 60_000);
    assert!(!world.trace.contains(&"record_intent".to_owned()), "{:?}", world.trace);
    world.blocked_by_lock.clear();
    world.wait(100);
    assert_eq!(promoted(&world), Some(id(2)));
}

#[test]
fn first_replica_to_be_unblocked_is_promoted() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.blocked_by_lock.extend((2..=4).map(id));
    begin(&mut world, 5_000);
    assert_eq!(promoted(&world), Some(id(1)), "no replica is promoted yet");
    world.blocked_by_lock.remove(&id(4));
    world.wait(1_500);
    assert_eq!(promoted(&world), Some(id(4)), "{:?}", world.trace);
}

#[test]
fn candidate_that_rejects_writes_is_made_read_only_and_replaced() {
    for (action, why) in [("make_writable", "the account may not"), ("verify_write", "the disk is full")] {
        let mut world = World::new(RecoveryKind::Failover, None);
        world.ends.insert((action, id(2)), refused(why));
        assert!(world.run(false));
        let recovery = world.recovery();
        assert_eq!(promoted(&world), Some(id(3)), "{}: {:?}", recovery.reason, world.trace);
        assert_eq!(recovery.ending, Some(Ending::Succeeded));
        let order = ["make_read_only db2", "take_back", "next_candidate", "drain db3", "make_writable db3"];
        let positions: Vec<usize> = order.iter().map(|entry| world.position(entry)).collect();
        assert!(positions.is_sorted(), "{:?}", world.trace);
        assert!(world.trace.contains(&"point db2".to_owned()), "db2 is repointed with the other replicas");
        assert!(recovery.passed_over[0].why.contains(why), "{}", recovery.passed_over[0].why);
    }
}

#[test]
fn an_acker_stops_receiving_from_the_candidate_that_it_replaces() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    world.ends.insert(("verify_write", id(2)), refused("disk full"));
    assert!(world.run(false));
    assert_eq!(promoted(&world), Some(id(3)), "{:?}", world.trace);
    let stopped = world.last("stop_receiver db3");
    assert!(
        world.position("take_back") < stopped && stopped < world.position("point db2"),
        "{:?}",
        world.trace
    );
}

/// Clients committed on the candidate before it became read-only again, so replacing it would lose their
/// writes.
#[test]
fn a_candidate_that_clients_wrote_to_is_not_taken_back() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.ends.insert(("verify_write", id(2)), refused("the verification table is locked"));
    let written = format!("{OLD}:1-10,{}:1-3", id(2).0);
    let report = StepReport { facts: Some(Box::new(facts(2, &written, ""))), ..StepReport::default() };
    world.ends.insert(("make_read_only", id(2)), StepEnd::Done(report));
    begin(&mut world, 300);
    assert!(!world.trace.contains(&"take_back".to_owned()), "{:?}", world.trace);
    assert!(world.last("make_writable db2") > world.last("make_read_only db2"), "db2 is made writable again");
    world.ends.clear();
    world.wait(100);
    assert_eq!(promoted(&world), Some(id(2)));
}

#[test]
fn a_candidate_that_has_restarted_is_not_made_writable_again() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    world.ends.insert(("verify_write", id(2)), refused("the server is read-only"));
    let mut restarted = facts(2, &format!("{OLD}:1-10,{}:1-3", id(2).0), "");
    restarted.started_at_s = Some(100);
    let report = StepReport { facts: Some(Box::new(restarted)), ..StepReport::default() };
    world.ends.insert(("make_read_only", id(2)), StepEnd::Done(report));
    begin(&mut world, 1_000);
    assert_eq!(world.recovery().ending, Some(Ending::Failed), "{:?}", world.trace);
    assert!(world.last("make_writable db2") < world.position("make_read_only db2"), "{:?}", world.trace);
}

/// The failure may have been a restart, which switches semi-sync off.
#[test]
fn semi_sync_is_enabled_again_before_a_failed_step_is_repeated() {
    for action in ["make_writable", "verify_write"] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
        world.ends.insert((action, id(2)), refused("connection refused"));
        begin(&mut world, 60);
        world.ends.clear();
        world.trace.clear();
        world.wait(100);
        assert_eq!(promoted(&world), Some(id(2)), "{:?}", world.trace);
        let steps = ["enable_semi_sync_source db2", &format!("{action} db2")].map(|it| world.position(it));
        assert!(steps.is_sorted(), "{:?}", world.trace);
    }
}

/// Between attempts the candidate is read-only and the recovery is before its point of no return, so it can
/// still be rolled back if the old primary returns.
#[test]
fn sole_candidate_is_retried_until_it_succeeds_or_the_old_primary_returns() {
    for is_back in [false, true] {
        let mut world = World::new(RecoveryKind::Failover, None);
        leave_only_db2(&mut world);
        world.ends.insert(("verify_write", id(2)), refused("the disk is full"));
        begin(&mut world, 60_000);
        assert_eq!(world.recovery().ending, None, "{}", world.recovery().reason);
        if is_back {
            while world.machine.stage() != Stage::Drain {
                world.wait(50);
            }
            let effects = world.feed(Event::PrimaryAnswers { how: "a majority call it healthy".into() });
            world.settle(effects);
            world.wait(20_000);
            assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
            assert!(
                world.trace.contains(&"point db2".to_owned()),
                "db2 replicates from the old primary again"
            );
        } else {
            world.ends.remove(&("verify_write", id(2)));
            world.wait(1_500);
            assert_eq!(promoted(&world), Some(id(2)), "{:?}", world.trace);
        }
    }
}

/// Otherwise both servers would stay read-only.
#[test]
fn switchover_is_rolled_back_if_the_candidate_rejects_writes() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    world.ends.insert(("verify_write", id(2)), refused("the disk is full"));
    assert!(world.run(false));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled), "{}", recovery.reason);
    assert!(recovery.reason.contains("the disk is full"), "{}", recovery.reason);
    assert!(world.last("make_read_only db2") < world.position("unfence db1"), "{:?}", world.trace);
    assert!(world.trace.contains(&"point db2".to_owned()), "db2 replicates from the old primary again");
    assert_eq!(world.state.clusters[&recovery.cluster].members[&id(2)].state, MemberState::Normal);
}

/// A step that starts too late, after the point of no return, must not fail a switchover whose servers are
/// all healthy.
#[test]
fn one_failed_attempt_after_the_write_pause_does_not_fail_the_switchover() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    world.ends.insert(("stop_receiver", id(2)), refused("not begun in time"));
    let effects = world.feed(Event::Begin { resumed: false });
    let mut queue = VecDeque::from(effects);
    while let Some(effect) = queue.pop_front() {
        if matches!(&effect, Effect::Run { step, .. } if step.action.name() == "stop_receiver") {
            world.now_ms += 3_000;
        }
        queue.extend(world.carry_out(effect));
    }
    world.ends.clear();
    world.wait(3_000);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled), "{:?}", world.trace);
}

#[test]
fn switchover_is_rolled_back_when_its_write_pause_expires() {
    let mut world = World::new(RecoveryKind::Switchover, Some((1, vec![id(2), id(3)])));
    let effects = world.feed(Event::Begin { resumed: false });
    let began_ms = world.now_ms;
    let mut queue = VecDeque::from(effects);
    // No acker ever connects to the candidate.
    while world.now_ms < began_ms + 3_000 && world.machine.stage() < Stage::Undo {
        while let Some(effect) = queue.pop_front() {
            match &effect {
                Effect::Run { step, deadline_ms, .. } if step.action.name() == "point" => {
                    assert!(*deadline_ms <= 2_000, "{deadline_ms}");
                }
                _ => queue.extend(world.carry_out(effect)),
            }
        }
        world.now_ms += 50;
        queue.extend(world.feed(Event::Tick));
    }
    assert!(world.now_ms <= began_ms + 2_100, "{}", world.now_ms - began_ms);
    world.settle(queue.into());
    world.wait(2_000);
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled), "{:?}", world.trace);
    assert!(
        recovery.reason.contains("0 of 1 required semi-sync replicas are connected to db2:3306"),
        "{}",
        recovery.reason
    );
    assert!(world.trace.contains(&"unfence db1".to_owned()));
}

/// Otherwise its applier would wait for acknowledgements forever, and the next failover would choose it and
/// hang.
#[test]
fn rollback_restores_the_candidates_semi_sync_source_settings() {
    for kind in [RecoveryKind::Switchover, RecoveryKind::Failover] {
        let mut world = World::new(kind, Some((1, vec![id(2), id(3), id(4)])));
        world.state.policy.on_too_few_ackers = quorate_model::policy::TooFewAckers::Refuse;
        // No other candidate can take over.
        world.facts.insert(id(2), facts(2, &format!("{OLD}:1-11"), &format!("{OLD}:1-11")));
        for n in [3, 4] {
            world.ends.insert(("point", id(n)), refused("it cannot connect"));
        }
        begin(&mut world, 3_000);
        let recovery = world.recovery();
        assert_eq!(recovery.undo.as_ref().map(|_| ()), Some(()), "{kind:?}: {:?}", world.trace);
        let restored = world.position("restore_semi_sync_source db2");
        assert!(restored < world.last("point db2"), "{kind:?}: {:?}", world.trace);
    }
}

#[test]
fn channel_that_cannot_be_removed_yet_does_not_delay_the_promotion() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let kept = facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-10"));
    let report = StepReport { facts: Some(Box::new(kept)), ..StepReport::default() };
    world.ends.insert(("detach", id(2)), StepEnd::Done(report));
    assert!(world.run(false));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Succeeded));
    assert!(recovery.reason.contains("removed as soon as"), "{}", recovery.reason);
    assert!(
        world.last("detach db2") > world.position("publish"),
        "the removal is retried: {:?}",
        world.trace
    );
}

#[test]
fn fence_is_repeated_until_it_succeeds_while_the_promotion_hangs() {
    for hangs in ["detach", "make_writable", "verify_write"] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
        world.dies_before = Some(hangs);
        assert!(!world.run(false));
        let mut fenced = Vec::new();
        for back in [false, true, true] {
            if back {
                world.fence = StepEnd::Done(StepReport::default());
            }
            world.now_ms += 300;
            let effects = world.feed(Event::Tick);
            fenced.push(matches!(effects[..], [Effect::FenceEverywhere { .. }]));
            world.settle(effects);
        }
        assert_eq!(fenced, [true, true, false], "{hangs}");
    }
}

#[test]
fn ackers_are_pointed_again_if_the_test_write_hangs() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("verify_write", id(2)), StepEnd::Unknown { why: "no answer in time".into() });
    begin(&mut world, 50);
    assert!(world.last("point db3") > world.position("verify_write db2"), "{:?}", world.trace);
    world.ends.clear();
    world.wait(100);
    assert_eq!(promoted(&world), Some(id(2)));
}

#[test]
fn switchover_reads_before_the_write_pause_and_removes_the_channel_after_it() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    assert!(world.run(false));
    let order =
        ["make_read_only", "stop_receiver db2", "make_writable", "detach db2", "verify_write", "publish"];
    assert!(order.map(|step| world.position(step)).is_sorted(), "{:?}", world.trace);
    assert!(world.last("read_facts") < world.position("make_read_only"), "{:?}", world.trace);
}

#[test]
fn switchover_detaches_first_if_the_candidate_received_more_after_its_drain() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    let behind = facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-11"));
    let report = StepReport { facts: Some(Box::new(behind)), ..StepReport::default() };
    world.ends.insert(("stop_receiver", id(2)), StepEnd::Done(report));
    assert!(world.run(false));
    assert!(world.position("detach db2") < world.position("make_writable"), "{:?}", world.trace);
}

#[test]
fn switchover_succeeds_although_the_channel_cannot_be_removed() {
    for verify_by_write in [true, false] {
        let mut world = World::new(RecoveryKind::Switchover, None);
        let policy = Policy { verify_by_write, ..Policy::default() };
        world.machine = PromotionMachine::new(world.recovery().clone(), policy, world.now_ms);
        world.ends.insert(("detach", id(2)), refused("the relay log cannot be purged"));
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{:?}", world.trace);
        assert!(world.last("detach db2") > world.position("publish"), "{:?}", world.trace);
    }
}

/// Runs a recovery to its end, and calls `before` with each effect that is about to be carried out.
fn run_with(world: &mut World, mut before: impl FnMut(&mut World, &Effect)) {
    let mut queue = VecDeque::from(world.feed(Event::Begin { resumed: false }));
    while world.machine.stage() != Stage::Over {
        assert!(world.now_ms < 100_000, "{:?}", world.trace);
        // Steps end before the commands that were proposed with them are committed.
        let next = queue.iter().position(|effect| matches!(effect, Effect::Run { .. }));
        let (effect, began_ms) = (queue.remove(next.unwrap_or(0)), world.now_ms);
        effect.iter().for_each(|effect| before(world, effect));
        queue.extend(match effect {
            Some(Effect::Run { id, step, .. }) => {
                let end = world.end_of(&step);
                world.feed(Event::StepEnded { id, end, began_ms })
            }
            Some(effect) => world.carry_out(effect),
            None => {
                world.now_ms += 50;
                world.feed(Event::Tick)
            }
        });
    }
}

#[test]
fn an_acker_that_returns_while_the_test_write_hangs_is_enabled_again() {
    for (kind, down_ms) in
        [(RecoveryKind::Failover, 8_000), (RecoveryKind::Failover, 17_000), (RecoveryKind::Switchover, 5_000)]
    {
        let mut world = World::new(kind, Some((1, vec![id(2), id(3)])));
        world.ends.insert(("verify_write", id(2)), StepEnd::Unknown { why: "no answer in time".into() });
        world.ends.insert(("make_read_only", id(2)), refused("the session is still open"));
        let (back_ms, mut acknowledges) = (world.now_ms + down_ms, false);
        run_with(&mut world, |world, effect| {
            let Effect::Run { step, deadline_ms, .. } = effect else { return };
            if world.ends.contains_key(&(step.action.name(), step.target.server.clone())) {
                world.now_ms += deadline_ms;
                world.facts.get_mut(&id(3)).unwrap().started_at_s = Some(back_ms);
                world.ends.insert(("enable_semi_sync_source", id(2)), refused("the session is still open"));
            }
            match step.action {
                Action::Point { semi_sync_replica: Some(true), .. } => {
                    acknowledges |= world.now_ms >= back_ms && *deadline_ms > 1_000;
                }
                Action::Tend(crate::step::ServerCommand::ReleaseCommits { .. }) if acknowledges => {
                    world.ends.clear();
                    world.facts.get_mut(&id(2)).unwrap().executed.merge(&set(&format!("{}:1", id(2))));
                }
                _ => {}
            }
        });
        assert_eq!(promoted(&world), Some(id(2)), "{kind:?} after {down_ms} ms");
    }
}

#[test]
fn semi_sync_is_enabled_again_if_the_candidate_had_time_to_restart_after_its_detach() {
    for (commit_ms, expected) in [(10, 1), (1_000, 2)] {
        let (mut world, mut enabled) = (World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)]))), 0);
        world.facts.get_mut(&id(2)).unwrap().semi_sync.source_enabled = Some(true);
        run_with(&mut world, |world, effect| match effect {
            Effect::Propose(Change::RecordIntent { .. }) => world.now_ms += commit_ms,
            Effect::Run { step, .. } => match step.action {
                Action::EnableSemiSyncSource { .. } => enabled += 1,
                Action::MakeWritable { .. } => assert_eq!(enabled, expected, "{commit_ms} ms"),
                _ => {}
            },
            _ => {}
        });
        assert_eq!(promoted(&world), Some(id(2)));
    }
}
