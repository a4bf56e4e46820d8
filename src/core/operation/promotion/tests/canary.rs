//! Tests of a failover after a canary replica's receiver was restarted: which stops it waits for, and which
//! sessions it kills first.

use super::*;

/// Returns a world in which server `n` is the canary replica. `owner` is the node and term that restarted it,
/// and `settled` says whether the result of the restart is known.
fn with_canary(n: u32, owner: (u64, u64), settled: bool, semi_sync: Option<(u32, Vec<ServerId>)>) -> World {
    let mut world = World::new(RecoveryKind::Failover, semi_sync);
    let cluster = world.state.clusters.get_mut(&ClusterId("c".into())).unwrap();
    cluster.canary = Some(crate::structure::CanaryCheck {
        id: 9,
        target: member(n).target(),
        channel: String::new(),
        owner,
        at_ms: 0,
        settled,
        answered: false,
    });
    world
}

/// Starts the recovery and returns the steps for the server `slow` without running them.
fn start_with_slow_server(world: &mut World, slow: &ServerId) -> Vec<Effect> {
    let effects = world.feed(Event::Begin { resumed: false });
    let is_slow = |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.target.server == *slow);
    let (held, rest): (Vec<Effect>, Vec<Effect>) = effects.into_iter().partition(is_slow);
    world.settle(rest);
    world.wait(200);
    held
}

/// The canary was chosen from probes that are seconds old, so it may have received more than the others since
/// (simulation seed 22931).
#[test]
fn canary_that_may_be_ahead_is_awaited() {
    type Setup = fn(&mut World);
    let cases: [(&str, Setup); 2] = [
        ("its watermark is higher", |world| {
            world.known.marks.get_mut(&id(4)).unwrap().held = set(&format!("{OLD}:1-12"));
        }),
        ("transactions would be lost", |world| world.known.old_primary = Some(set(&format!("{OLD}:1-12")))),
    ];
    for (name, setup) in cases {
        let mut world = with_canary(4, (1, 1), true, None);
        setup(&mut world);
        world.facts.insert(id(4), facts(4, &format!("{OLD}:1-10"), &format!("{OLD}:1-12")));
        let held = start_with_slow_server(&mut world, &id(4));
        assert!(!world.trace.contains(&"decide_promotion".to_owned()), "{name}: {:?}", world.trace);
        world.settle(held);
        world.wait(200);
        let decision = world.recovery().decision.as_ref().unwrap();
        assert_eq!((&decision.candidate.server, decision.lost.is_empty()), (&id(4), true), "{name}");
    }
}

/// An operator may replace a primary that is alive. What it has just sent to the canary would otherwise be
/// lost without being reported (simulation seed 4112094).
#[test]
fn forced_failover_awaits_the_canary() {
    for by in [None, Some("an operator".to_owned())] {
        let mut world = with_canary(4, (1, 1), true, None);
        world.machine.recovery.requested_by = by.clone();
        let held = start_with_slow_server(&mut world, &id(4));
        assert_eq!(world.trace.contains(&"decide_promotion".to_owned()), by.is_none(), "{:?}", world.trace);
        world.settle(held);
        world.wait(200);
        assert!(world.trace.contains(&"decide_promotion".to_owned()), "{:?}", world.trace);
    }
}

#[test]
fn slow_canary_is_awaited_only_if_it_is_an_acker() {
    for semi_sync in [None, Some((1, vec![id(2), id(3), id(4)]))] {
        let mut world = with_canary(4, (1, 1), true, semi_sync.clone());
        let held = start_with_slow_server(&mut world, &id(4));
        assert_eq!(
            world.trace.contains(&"decide_promotion".to_owned()),
            semi_sync.is_none(),
            "{:?}",
            world.trace
        );
        world.settle(held);
        world.wait(200);
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{:?}", world.trace);
    }
}

/// A former leader may still be restarting the canary's receiver, so its session is killed before that
/// receiver is stopped.
#[test]
fn sessions_on_another_leaders_canary_are_killed_first() {
    let mut world = with_canary(3, (3, 0), false, None);
    assert!(world.run(false));
    assert!(world.position("kill_predecessors db3") < world.position("stop_receiver"), "{:?}", world.trace);
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
}

#[test]
fn canary_is_awaited_if_the_other_candidates_are_last_resorts() {
    let mut world = with_canary(4, (1, 1), true, None);
    for n in [2, 3] {
        world.facts.insert(id(n), facts(n, &format!("{OLD}:1-10,{}:1", id(n)), &format!("{OLD}:1-10")));
    }
    let held = start_with_slow_server(&mut world, &id(4));
    world.settle(held);
    assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(4));
}
