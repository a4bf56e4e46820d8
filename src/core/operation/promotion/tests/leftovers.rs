//! Tests of a candidate with an incomplete transaction, and of what a failed recovery leaves behind.

use super::*;
use crate::structure::rejoin_tasks::RejoinTaskStage;

/// Returns the result of a step that finds the applier inside the old primary's eleventh transaction.
fn inside_transaction(facts: ServerFacts) -> StepEnd {
    let incomplete_transaction = Some(Box::new(set(&format!("{OLD}:11"))));
    StepEnd::Done(StepReport {
        facts: Some(Box::new(facts)),
        incomplete_transaction,
        ..StepReport::default()
    })
}

/// Runs a recovery to its end, and returns the steps that pointed a server, as `(server, source)`. `before` is
/// called before each step.
fn pointed(world: &mut World, before: impl Fn(&mut World, &Action)) -> Vec<(ServerId, Address)> {
    let (mut queue, mut pointed) = (VecDeque::from(world.feed(Event::Begin { resumed: false })), Vec::new());
    while world.machine.stage() != Stage::Over {
        assert!(world.now_ms < 100_000, "the recovery never ended: {:?}", world.trace);
        let Some(effect) = queue.pop_front() else {
            world.now_ms += 50;
            queue.extend(world.feed(Event::Tick));
            continue;
        };
        if let Effect::Run { step: Step { target, action, .. }, .. } = &effect {
            before(world, action);
            if let Action::Point { options, .. } = action {
                pointed.push((target.server.clone(), options.source.clone()));
            }
        }
        queue.extend(world.carry_out(effect));
    }
    pointed
}

#[test]
fn an_incomplete_transaction_is_ended_through_a_replica_that_has_nothing_new() {
    for (with_errant, source) in [(&[][..], Some(3)), (&[3], Some(4)), (&[3, 4], None)] {
        let mut world = World::new(RecoveryKind::Failover, None);
        world.applier_runs_at_stop = true;
        for action in ["stop_receiver", "drain"] {
            world.ends.insert((action, id(2)), inside_transaction(world.facts[&id(2)].clone()));
        }
        for n in with_errant {
            let errant = set(&format!("00000000-0000-0000-0000-00000000000{n}:1"));
            world.facts.get_mut(&id(*n)).unwrap().executed.merge(&errant);
        }
        let of_candidate: Vec<Address> = pointed(&mut world, |_, _| {})
            .into_iter()
            .filter(|(server, _)| *server == id(2))
            .map(|(_, to)| to)
            .collect();
        assert_eq!(of_candidate, Vec::from_iter(source.map(samples::address)), "{:?}", world.trace);
        assert!(world.last("stop_receiver db2") < world.last("drain db2"), "{:?}", world.trace);
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    }
}

#[test]
fn an_incomplete_transaction_that_could_not_be_rolled_back_is_reported() {
    for last_executed in [10, 11] {
        let mut world = World::new(RecoveryKind::Failover, None);
        world.ends.insert(("drain", id(2)), inside_transaction(world.facts[&id(2)].clone()));
        let facts = Some(Box::new(facts(2, &format!("{OLD}:1-{last_executed}"), "")));
        world
            .ends
            .insert(("verify_write", id(2)), StepEnd::Done(StepReport { facts, ..StepReport::default() }));
        assert!(world.run(false));
        assert_eq!(world.recovery().reason.contains("non-transactional tables"), last_executed == 11);
    }
}

#[test]
fn a_failed_recovery_points_the_ackers_back_unless_one_may_have_a_write_of_the_candidate() {
    for (has_written, has_restarted) in [(false, false), (true, false), (false, true)] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
        for action in ["verify_write", "make_read_only"] {
            world.ends.insert((action, id(2)), StepEnd::Unknown { why: "no response".into() });
        }
        let receive_a_write = |world: &mut World, action: &Action| {
            if has_written && matches!(action, Action::MakeReadOnly { .. }) {
                let written = set("00000000-0000-0000-0000-000000000002:1");
                world.facts.get_mut(&id(4)).unwrap().channels[0].received.merge(&written);
            }
            if has_restarted && matches!(action, Action::MakeReadOnly { .. }) {
                world.facts.get_mut(&id(4)).unwrap().started_at_s = Some(100);
            }
        };
        let back: Vec<ServerId> = pointed(&mut world, receive_a_write)
            .into_iter()
            .filter(|(_, to)| *to == samples::address(1))
            .map(|(server, _)| server)
            .collect();
        let is_proven = !has_written && !has_restarted;
        assert_eq!(back, if is_proven { vec![id(3), id(4)] } else { vec![] }, "{:?}", world.trace);
        assert_eq!(world.state.has_confirmed_nothing(world.recovery()), is_proven);
        assert_eq!(world.recovery().ending, Some(Ending::Failed));
    }
}

/// Runs a recovery to its end. Server 2 dies at the point of no return.
fn run_with_dying_candidate(world: &mut World) {
    pointed(world, |world, _| {
        if world.machine.stage() == Stage::Commit {
            for action in ["stop_receiver", "detach", "make_read_only", "point"] {
                world.ends.insert((action, id(2)), StepEnd::Refused { why: "it is down".into() });
            }
        }
    });
}

/// Returns the servers that get a rejoin task.
pub(super) fn to_rejoin(world: &World) -> Vec<ServerId> {
    let server = |change| match change {
        Change::CreateRejoinTask { server, .. } => server,
        other => panic!("{other:?}"),
    };
    crate::plan::placement::left_behind(&world.state).into_iter().map(server).collect()
}

/// Records that the last recovery has left `server` with `source`, and runs another failover without it.
fn fail_over_again(world: &mut World, server: &ServerId, source: Option<ServerId>) {
    let failed = world.recovery().clone();
    let cluster = world.state.clusters.get_mut(&failed.cluster).unwrap();
    let member = cluster.members.get_mut(server).unwrap();
    (member.channels, member.source) = (source.iter().len().try_into().unwrap(), source);
    let start = StartRecovery {
        kind: RecoveryKind::Failover,
        cluster: failed.cluster,
        class: Class::Primary,
        code: None,
        epoch: 1,
        generation: cluster.generation,
        subject: id(1),
        evidence: failed.evidence,
        revoked: failed.revoked.into_iter().filter(|revoked| revoked.target.server != *server).collect(),
        semi_sync: None,
        waived: vec![],
        to: None,
        shown: None,
        kill_writers: false,
    };
    cluster.retry_not_before_ms = 0;
    let outcome = world.commit(Change::StartRecovery(Box::new(start)));
    let Outcome::Done { id: next, .. } = outcome else { panic!("{outcome:?}") };
    world.machine =
        PromotionMachine::new(world.state.recoveries[&next].clone(), Policy::default(), world.now_ms);
    for action in ["stop_receiver", "point"] {
        world.ends.insert((action, server.clone()), StepEnd::Refused { why: "it is down".into() });
    }
    assert!(world.run(false));
}

#[test]
fn a_dead_candidate_that_was_ahead_is_not_waited_for_and_rejoins_after_the_next_failover() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.facts.insert(id(2), facts(2, &format!("{OLD}:1-11"), &format!("{OLD}:1-11")));
    run_with_dying_candidate(&mut world);
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    fail_over_again(&mut world, &id(2), None);
    assert_eq!(to_rejoin(&world), [id(2)]);
}

#[test]
fn an_acker_that_stayed_with_a_failed_candidate_rejoins_after_the_next_recovery() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    for action in ["verify_write", "make_read_only"] {
        world.ends.insert((action, id(2)), StepEnd::Unknown { why: "no response".into() });
    }
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Failed));
    world.ends.insert(("stop_receiver", id(2)), StepEnd::Refused { why: "it is down".into() });
    fail_over_again(&mut world, &id(4), Some(id(2)));
    assert_eq!(to_rejoin(&world), [id(4)]);
}

#[test]
fn a_candidate_that_dies_before_it_is_made_writable_is_given_up_and_rejoins() {
    for (kind, ending, primary) in
        [(RecoveryKind::Switchover, Ending::Cancelled, 1), (RecoveryKind::Failover, Ending::Succeeded, 3)]
    {
        let mut world = World::new(kind, None);
        run_with_dying_candidate(&mut world);
        let recovery = world.recovery().clone();
        assert_eq!(recovery.ending, Some(ending), "{}", recovery.reason);
        assert_eq!(world.state.clusters[&recovery.cluster].primary, Some(id(primary)));
        assert_eq!(world.trace.contains(&"unfence db1".to_owned()), primary == 1, "{:?}", world.trace);
        assert_eq!(to_rejoin(&world), [id(2)]);

        let task = crate::plan::placement::left_behind(&world.state).remove(0);
        let Outcome::Done { id: task, .. } = world.commit(task) else { panic!("no rejoin task") };
        for stage in [RejoinTaskStage::Rejoining, RejoinTaskStage::Rejoined] {
            world.commit(Change::AdvanceRejoinTask { task, stage });
        }
        assert_eq!(to_rejoin(&world), [], "it rejoins once");
    }
}

#[test]
fn a_refusal_says_why_a_replica_was_not_read() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("stop_receiver", id(3)), StepEnd::Refused { why: "the channel is busy".into() });
    assert!(world.run(false));
    assert!(
        world.recovery().reason.contains("stop_receiver on db3:3306: the channel is busy"),
        "{}",
        world.recovery().reason
    );
}

#[test]
fn an_applier_that_was_stopped_inside_an_incomplete_transaction_can_be_promoted() {
    for (received, promoted) in [(10, 2), (11, 3)] {
        let mut world = World::new(RecoveryKind::Failover, None);
        let mut stopped = facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-{received}"));
        stopped.channels[0].applier_running = false;
        stopped.channels[0].applier_error = Some((1756, "stopped".into()));
        world.facts.insert(id(2), stopped);
        assert!(world.run(false));
        assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(promoted));
    }
}

/// The candidate of a switchover keeps receiving, so a watermark that was taken after its reading is higher.
#[test]
fn a_switchover_compares_a_reading_only_with_an_earlier_watermark() {
    for (is_earlier, promoted) in [(false, 2), (true, 3)] {
        let mut world = World::new(RecoveryKind::Switchover, None);
        let mut higher = samples::caught_up([2]);
        higher.values_mut().for_each(|watermark| watermark.held = set(&format!("{OLD}:1-11")));
        match is_earlier {
            true => world.known.merge_watermarks(higher),
            false => world.late_watermarks = Some(higher),
        }
        assert!(world.run(false));
        assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(promoted));
    }
}

/// Below the old primary it would acknowledge a second history.
#[test]
fn a_rollback_leaves_the_acker_of_a_failed_candidate_with_that_candidate() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    for action in ["verify_write", "make_read_only"] {
        world.ends.insert((action, id(2)), StepEnd::Unknown { why: "no response".into() });
    }
    assert!(world.run(false));
    world.state.clusters.values_mut().for_each(|c| c.members.get_mut(&id(4)).unwrap().source = Some(id(2)));
    let World { state, known, fencers, machine, .. } = &world;
    let context = Context { state, known, fencers, node: 1, now_ms: world.now_ms };
    let sources = [3, 4].map(|n| machine.original_source(&id(n), &context).source);
    assert_eq!(sources, [1, 2].map(samples::address));
}
