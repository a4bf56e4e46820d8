//! Tests of the direct promotion: when it is used, how it falls back, and how it is resumed.

use super::*;

fn drained(semi_sync: Option<(u32, Vec<ServerId>)>) -> World {
    World { applier_runs_at_stop: true, ..World::new(RecoveryKind::Failover, semi_sync) }
}

#[test]
fn drained_candidate_is_promoted_in_one_step_after_both_commits() {
    let mut world = drained(None);
    assert!(world.run(false));
    assert_eq!(world.trace[3..7], ["decide_promotion", "record_intent", "promote db2", "publish"]);
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert!(!world.trace.contains(&"detach db2".to_owned()), "{:?}", world.trace);
}

#[test]
fn separate_steps_are_used_unless_the_stop_proves_the_candidate_ready() {
    type Arrange = fn(&mut World);
    let cases: [(&str, Arrange); 4] = [
        ("unapplied relay log", |world| {
            world.facts.insert(id(2), facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-11")));
        }),
        ("a running receiver", |world| {
            world.facts.get_mut(&id(2)).unwrap().channels[0].receiver = Receiver::Running;
        }),
        ("a lock", |world| {
            (world.blocked_by_lock, world.lock_reported_by) =
                ((2..=4).map(id).collect(), Some("stop_receiver"));
        }),
        ("semi-sync", |world| *world = drained(Some((1, vec![id(2), id(3), id(4)])))),
    ];
    for (name, arrange) in cases {
        let mut world = drained(None);
        arrange(&mut world);
        assert!(world.run(false));
        assert!(world.position("drain") < world.position("record_intent"), "{name}: {:?}", world.trace);
    }
}

#[test]
fn old_reading_does_not_replace_the_drain() {
    let mut world = drained(None);
    let effects = world.feed(Event::Begin { resumed: false });
    world.now_ms += 501;
    world.settle(effects);
    assert!(world.position("drain") < world.position("record_intent"), "{:?}", world.trace);
}

#[test]
fn failed_step_continues_with_the_separate_steps() {
    let mut world = drained(None);
    world.ends.insert(("promote", id(2)), StepEnd::Unknown { why: "no answer".into() });
    assert!(world.run(false));
    assert_eq!(
        world.trace[5..10],
        ["promote db2", "detach db2", "make_writable db2", "verify_write db2", "publish"]
    );
}

#[test]
fn candidate_is_fenced_only_if_the_step_may_have_made_it_writable() {
    let (refused, unknown) =
        (StepEnd::Refused { why: "down".into() }, StepEnd::Unknown { why: "silent".into() });
    for (end, fences) in [(refused.clone(), 0), (unknown, 1)] {
        let mut world = drained(None);
        world.ends.insert(("promote", id(2)), end);
        world.ends.insert(("detach", id(2)), refused.clone());
        world.ends.insert(("make_read_only", id(2)), refused.clone());
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(Ending::Failed));
        assert_eq!(world.state.orders.len(), fences);
    }
}

#[test]
fn next_leader_finishes_a_direct_promotion_from_any_point() {
    for point in ["decide_promotion", "record_intent", "promote", "publish"] {
        let mut world = drained(None);
        world.dies_before = Some(point);
        assert!(!world.run(false), "{point} was never reached");
        (world.dies_before, world.node, world.term) = (None, 2, 2);
        world.commit(Change::TakeOver { recovery: world.recovery().id, evidence: vec![] });
        world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        assert!(world.run(true), "{point}");
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{point}: {:?}", world.trace);
    }
}
