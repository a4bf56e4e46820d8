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
