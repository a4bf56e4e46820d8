//! Tests of what is repeated after a stall of the executing node.

use super::*;

fn repeats(world: &mut World, work: Interrupted, started_in: Stage) -> bool {
    let (state, known, fencers) = (&world.state, &world.known, &world.fencers);
    world.machine.repeats(work, started_in, &Context { state, known, node: 1, fencers, now_ms: world.now_ms })
}

#[test]
fn stops_and_the_fence_are_repeated_only_while_the_verdicts_are_fresh() {
    for (stall_ms, expected) in [(300, true), (1_001, false)] {
        let mut world = World::new(RecoveryKind::Failover, None);
        world.feed(Event::Begin { resumed: false });
        world.now_ms += stall_ms;
        for work in [Interrupted::Step(0), Interrupted::Fence] {
            assert_eq!(repeats(&mut world, work, Stage::Revoke), expected, "{work:?} after {stall_ms} ms");
        }
    }
}

#[test]
fn repeated_fence_is_waited_for_again() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let mut effects = world.feed(Event::Begin { resumed: false });
    world.now_ms += 300;
    assert!(repeats(&mut world, Interrupted::Fence, Stage::Revoke));
    effects.retain(|effect| !matches!(effect, Effect::FenceEverywhere { .. }));
    world.settle(effects);
    assert!(world.recovery().decision.is_none());
    world.wait(100);
    assert!(world.recovery().decision.is_some());
}

#[test]
fn nothing_is_repeated_once_the_rollback_has_begun() {
    for (kind, stage) in [(RecoveryKind::Failover, Stage::Revoke), (RecoveryKind::Switchover, Stage::Fence)] {
        let mut world = World::new(kind, None);
        world.feed(Event::Begin { resumed: false });
        assert!(repeats(&mut world, Interrupted::Step(0), stage));
        world.feed(Event::Cancel { why: "operator".into() });
        assert!(!repeats(&mut world, Interrupted::Step(0), stage));
        assert!(!repeats(&mut world, Interrupted::Fence, stage));
    }
}

#[test]
fn stall_does_not_use_up_the_write_pause() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    world.dies_before = Some("drain");
    assert!(!world.run(false));
    world.now_ms += 2_500;
    world.machine.exclude_stall(2_500, world.now_ms);
    assert!(world.feed(Event::Tick).is_empty());
    world.now_ms += 2_000;
    assert!(matches!(world.feed(Event::Tick)[0], Effect::Propose(Change::BeginUndo { .. })));
}

/// Starts a failover in which db3 has the most transactions, and carries out everything but the stop of db3.
/// Returns that stop.
fn all_but_the_best_replica_stopped(world: &mut World) -> (StepId, Effect) {
    world.facts.insert(id(3), facts(3, &format!("{OLD}:1-12"), &format!("{OLD}:1-12")));
    let mut effects = world.feed(Event::Begin { resumed: false });
    let is_best = |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.target.server == id(3));
    let stop = effects.remove(effects.iter().position(is_best).unwrap());
    world.settle(effects);
    let Effect::Run { id: step, .. } = &stop else { unreachable!() };
    (*step, stop)
}

#[test]
fn no_candidate_is_chosen_without_a_replica_whose_stop_a_long_stall_interrupted() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let (step, _) = all_but_the_best_replica_stopped(&mut world);
    world.now_ms += 1_200;
    assert!(!repeats(&mut world, Interrupted::Step(step), Stage::Revoke));
    let end = StepEnd::Refused { why: "the permit is no longer valid".into() };
    let effects = world.feed(Event::StepEnded { id: step, end, began_ms: 0 });
    world.settle(effects);
    assert_eq!(world.recovery().decision, None);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled), "{:?}", world.trace);
}

#[test]
fn stall_does_not_use_up_the_wait_for_the_receivers() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let (_, stop) = all_but_the_best_replica_stopped(&mut world);
    world.now_ms += 2_000;
    world.machine.exclude_stall(2_000, world.now_ms);
    world.wait(1_000);
    assert!(world.recovery().decision.is_none());
    world.settle(vec![stop]);
    assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(3), "{:?}", world.trace);
}
