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
    for (end, ending) in [(refused.clone(), Ending::Succeeded), (unknown, Ending::Failed)] {
        let mut world = drained(None);
        world.ends.insert(("promote", id(2)), end);
        world.ends.insert(("detach", id(2)), refused.clone());
        world.ends.insert(("make_read_only", id(2)), refused.clone());
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(ending));
        assert_eq!(world.state.rejoin_task_of(&id(2)).is_some(), ending == Ending::Failed);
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

#[test]
fn each_condition_alone_prevents_the_direct_promotion() {
    fn channel(machine: &mut PromotionMachine) -> &mut Channel {
        &mut machine.inputs.facts.get_mut(&id(2)).unwrap().channels[0]
    }
    type Arrange = fn(&mut PromotionMachine, &mut Decision);
    let cases: [(&str, Arrange); 12] = [
        ("none", |_, _| {}),
        ("a switchover", |machine, _| machine.stage = Stage::Fence),
        ("the cluster had semi-sync", |machine, _| machine.recovery.semi_sync = Some((1, vec![id(2)]))),
        ("the candidate needs ackers", |_, decision| decision.semi_sync_acks = Some(1)),
        ("a catch-up", |_, decision| {
            let mut donor = super::catch_up::delayed_donor(false);
            assert!(donor.run(false));
            decision.special = donor.recovery().decision.clone().unwrap().special;
        }),
        ("an old reading", |machine, _| machine.stage_entered_ms -= 501),
        ("a lock", |machine, _| drop(machine.inputs.held_off.insert(id(2), "a backup".into()))),
        ("no reading", |machine, _| drop(machine.inputs.facts.remove(&id(2)))),
        ("a running receiver", |machine, _| channel(machine).receiver = Receiver::Running),
        ("unapplied relay log", |machine, _| channel(machine).received = set(&format!("{OLD}:1-11"))),
        ("a stopped applier", |machine, _| channel(machine).applier_running = false),
        ("a missing transaction", |_, decision| decision.must_hold = set(&format!("{OLD}:1-11"))),
    ];
    let mut world = drained(None);
    world.dies_before = Some("decide_promotion");
    assert!(!world.run(false));
    let (state, known, fencers) = (&world.state, &world.known, &world.fencers);
    let context = Context { state, known, node: 1, fencers, now_ms: world.now_ms };
    for (obstacle, arrange) in cases {
        let (mut machine, mut decision) = (world.machine.clone(), world.machine.current_decision());
        machine.stage = Stage::Revoke;
        arrange(&mut machine, &mut decision);
        assert_eq!(machine.may_promote_directly(&decision, &context), obstacle == "none", "{obstacle}");
    }
}
