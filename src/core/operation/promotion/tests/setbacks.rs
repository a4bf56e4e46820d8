//! Tests of the rule that a step which has failed changes the next decision, and of the guard on each path.

use super::*;
use crate::{operation::promotion::stages, structure::history_losses::HistoryLoss};
use quorate_model::policy::TooFewAckers;

fn fail(world: &mut World, actions: &[&'static str], n: u32) {
    for action in actions {
        world.ends.insert((action, id(n)), StepEnd::Refused { why: "it does not respond".into() });
    }
}

fn cluster(world: &mut World) -> &mut Cluster {
    world.state.clusters.values_mut().next().unwrap()
}

fn primary(world: &World) -> Option<ServerId> {
    world.state.clusters.values().next().unwrap().primary.clone()
}

fn up_to(n: u32, last: u32) -> ServerFacts {
    facts(n, &format!("{OLD}:1-{last}"), &format!("{OLD}:1-{last}"))
}

#[test]
fn too_few_ackers_applies_when_the_only_acker_cannot_be_connected() {
    for (policy, is_promoted) in [(TooFewAckers::PromoteUnprotected, true), (TooFewAckers::Refuse, false)] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
        world.state.policy.on_too_few_ackers = policy;
        world.facts.insert(id(2), up_to(2, 11));
        fail(&mut world, &["point"], 3);
        assert!(world.run(false));
        assert_eq!(primary(&world) == Some(id(2)), is_promoted, "{policy:?}: {:?}", world.trace);
        if is_promoted {
            assert!(world.position("disable_semi_sync_source db2") < world.position("make_writable db2"));
            assert!(matches!(cluster(&mut world).durability, Durability::Unprotected { .. }));
        }
    }
}

#[test]
fn a_replica_that_has_failed_as_an_acker_is_not_awaited_in_full_again() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.facts.insert(id(2), up_to(2, 11));
    fail(&mut world, &["point"], 3);
    assert!(world.run(false));
    let timeouts_on = |n| {
        let points =
            world.timeouts.iter().filter(|(action, server, _)| *action == "point" && *server == id(n));
        points.map(|(.., timeout_ms)| *timeout_ms).collect::<Vec<_>>()
    };
    assert_eq!(timeouts_on(3), [stages::POINT_TIMEOUT_MS, stages::SHORT_TIMEOUT_MS]);
    assert_eq!(timeouts_on(4), [stages::POINT_TIMEOUT_MS]);
    assert_eq!(leftovers::to_rejoin(&world), [id(3)]);
}

#[test]
fn a_candidate_by_position_is_replaced_only_by_a_replica_that_has_received_as_much() {
    for (others_have, next) in [(900, Some("db3")), (500, None)] {
        let mut world = World::new(RecoveryKind::Failover, None);
        world.state.policy.failover_by_position = true;
        for n in 2..=4 {
            let channel = &mut world.facts.get_mut(&id(n)).unwrap().channels[0];
            let at = ("binlog.000001".to_owned(), if n == 2 { 900 } else { others_have });
            (channel.by_gtid, channel.read_position, channel.executed_position) = (false, at.clone(), at);
        }
        let drain = Action::DrainByPosition { channel: String::new(), until: None }.name();
        fail(&mut world, &[drain], 2);
        let effects = world.feed(Event::Begin { resumed: false });
        world.settle(effects);
        let drained: Vec<&str> =
            world.trace.iter().filter_map(|entry| Some(entry.strip_prefix(drain)?.trim())).collect();
        assert_eq!((drained.first(), drained.get(1).copied()), (Some(&"db2"), next), "{:?}", world.trace);
    }
}

#[test]
fn a_candidate_that_dies_while_it_applies_is_replaced_at_once() {
    for semi_sync in [None, Some((1, vec![id(2), id(3), id(4)]))] {
        let mut world = World::new(RecoveryKind::Failover, semi_sync);
        fail(&mut world, &["drain", "read_facts", "point"], 2);
        let effects = world.feed(Event::Begin { resumed: false });
        world.settle(effects);
        world.wait(1_000);
        assert_eq!(primary(&world), Some(id(3)), "{:?}", world.trace);
    }
}

#[test]
fn only_what_an_acker_has_forbids_a_failover() {
    for (ackers, ending) in [([2, 3], Ending::Succeeded), ([2, 4], Ending::Cancelled)] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, ackers.map(id).into())));
        world.facts.insert(id(4), ServerFacts { log_replica_updates: false, ..up_to(4, 11) });
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(ending), "{}", world.recovery().reason);
    }
}

#[test]
fn a_candidate_whose_format_stops_the_other_replicas_comes_last() {
    let mut world = World::new(RecoveryKind::Failover, None);
    for (n, format) in [(2, "ROW"), (3, "STATEMENT"), (4, "STATEMENT")] {
        world.facts.get_mut(&id(n)).unwrap().binlog_format = Some(format.into());
    }
    assert!(world.run(false));
    assert_eq!(primary(&world), Some(id(3)));
}

#[test]
fn the_successor_of_a_primary_that_is_read_only_by_request_never_opens() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Switchover] {
        let mut world = World::new(kind, None);
        world.applier_runs_at_stop = true;
        cluster(&mut world).desired.read_only_in_epoch = Some(1);
        assert!(world.run(false));
        assert_eq!(primary(&world), Some(id(2)));
        assert!(cluster(&mut world).is_read_only_by_request());
        let opens = |step: &String| step.starts_with("make_writable") || step.starts_with("promote");
        assert!(!world.trace.iter().any(opens), "{:?}", world.trace);
    }
}

/// Returns a rollback that a new leader takes over. The old primary has lost a transaction that only db2 holds.
fn rollback_after_a_history_loss() -> World {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.state.policy.on_too_few_ackers = TooFewAckers::Refuse;
    world.facts.insert(id(2), up_to(2, 11));
    fail(&mut world, &["point"], 3);
    world.dies_before = Some("begin_undo");
    assert!(!world.run(false));

    let (lost, kept) = (set(&format!("{OLD}:11")), set(&format!("{OLD}:1-10")));
    let loss = HistoryLoss { lost, kept, holders: [id(2)].into(), is_accepted: false };
    cluster(&mut world).history_losses.insert(id(1), loss);
    let recovery = world.recovery().id;
    world.commit(Change::BeginUndo { recovery, why: "it is back".into(), fence_unknown: false });
    world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
    (world.dies_before, world.trace) = (None, Vec::new());
    world.ends.clear();
    world
}

#[test]
fn a_primary_with_lost_history_that_becomes_read_only_during_the_rollback_stays_so() {
    let mut world = rollback_after_a_history_loss();
    let writable =
        ServerFacts { read_only: false, super_read_only: Some(false), ..world.facts[&id(1)].clone() };
    let earlier = StepEnd::Done(StepReport { facts: Some(Box::new(writable)), ..StepReport::default() });
    world.ends.insert(("kill_predecessors", id(1)), earlier);
    world.facts.insert(id(2), up_to(2, 10));
    let effects = world.feed(Event::Begin { resumed: true });
    world.settle(effects);
    world.wait(5_000);
    assert!(world.trace.contains(&"unfence db1".to_owned()), "{:?}", world.trace);
    world.ends.clear();
    world.wait(30_000);
    assert!(world.recovery().reason.contains("was left as it is"), "{}", world.recovery().reason);
}

#[test]
fn a_rollback_attaches_no_replica_across_a_history_loss() {
    let mut world = rollback_after_a_history_loss();
    assert!(world.run(true));
    assert!(world.trace.contains(&"point db3".to_owned()), "{:?}", world.trace);
    for step in ["point db2", "start_receiver db2", "unfence db1"] {
        assert!(!world.trace.contains(&step.to_owned()), "{:?}", world.trace);
    }
}

#[test]
fn a_switchover_stops_what_the_co_primary_sends_and_a_rollback_starts_it_again() {
    for (applier_running, is_rolled_back) in [(true, false), (true, true), (false, true)] {
        let mut world = World::new(RecoveryKind::Switchover, None);
        let old = cluster(&mut world).members.get_mut(&id(1)).unwrap();
        (old.source, old.channels) = (Some(id(4)), 1);
        let channel = Channel { applier_running, ..samples::channel(Flavor::MySql, 4) };
        world.facts.get_mut(&id(1)).unwrap().channels = vec![channel];
        if is_rolled_back {
            fail(&mut world, &["make_read_only"], 1);
        }
        assert!(world.run(false));
        let has = |step: &str| world.trace.contains(&step.to_owned());
        assert_eq!((has("stop_receiver db1"), has("drain db1")), (applier_running, applier_running));
        assert!(!applier_running || world.position("drain db1") < world.position("make_read_only db1"));
        assert_eq!(has("start_receiver db1"), applier_running && is_rolled_back, "{:?}", world.trace);
    }
}
