//! Tests of when a rule that applies may act.

use super::world::{NOW_MS, World};
use crate::{
    reconcile::{Memory, Outcome, affects_rules, next_pass_ms, reconcile},
    refusal::Refusal,
    samples,
};

/// Runs a reconcile pass every 100 ms for `for_ms` and finishes each intent of `rule` with `outcome`; with
/// `None`, the intent stays running. Returns the times at which the intents were issued, and how many
/// failures were reported.
fn attempts(world: &mut World, rule: &str, for_ms: u64, outcome: Option<Outcome>) -> (Vec<u64>, usize) {
    let (mut memory, mut times, mut reports) = (Memory::default(), Vec::new(), 0);
    for elapsed_ms in (0..for_ms).step_by(100) {
        let now_ms = NOW_MS + elapsed_ms;
        world.observations.values_mut().for_each(|observation| observation.answered_ms = Some(now_ms));
        for intent in reconcile(&world.state, &world.view(now_ms), &mut memory) {
            if intent.key.rule == rule {
                times.push(elapsed_ms);
                reports += outcome
                    .clone()
                    .and_then(|outcome| memory.record_outcome(&intent.key, outcome, now_ms))
                    .iter()
                    .count();
            }
        }
    }
    (times, reports)
}

fn without_semi_sync() -> World {
    let mut world = World::healthy();
    world.set_semi_sync_source(1, false);
    world
}

const RESTORE: &str = "restore semi-sync on the primary";

#[test]
fn a_refused_repair_backs_off_and_is_reported_once() {
    let (times, reports) =
        attempts(&mut without_semi_sync(), RESTORE, 190_000, Some(Refusal::OnlyObserves.into()));
    assert_eq!(times, [0, 2_000, 6_000, 14_000, 30_000, 62_000, 122_000, 182_000]);
    assert_eq!(reports, 1);
}

#[test]
fn another_cause_is_reported_once_the_situation_has_changed() {
    let (mut world, mut memory) = (without_semi_sync(), Memory::default());
    let mut fail = |world: &mut World, now_ms: u64, why: &str| {
        world.observations.values_mut().for_each(|observation| observation.answered_ms = Some(now_ms));
        let intents = reconcile(&world.state, &world.view(now_ms), &mut memory);
        let intent = intents.iter().find(|intent| intent.key.rule == RESTORE).unwrap();
        memory.record_outcome(&intent.key, Outcome::Failed(why.into()), now_ms).is_some()
    };
    assert!(fail(&mut world, NOW_MS, "first"));
    assert!(!fail(&mut world, NOW_MS + 2_000, "second"), "nothing has changed");
    world.restart(2);
    assert!(!fail(&mut world, NOW_MS + 2_100, "first"), "the cause is the same");
    world.restart(3);
    assert!(fail(&mut world, NOW_MS + 2_200, "second"));
}

#[test]
fn a_repair_that_does_not_help_backs_off_too() {
    assert_eq!(
        attempts(&mut without_semi_sync(), RESTORE, 10_000, Some(Outcome::Done)),
        (vec![0, 2_000, 6_000], 0)
    );
}

#[test]
fn a_repair_behind_another_operation_is_retried_soon_and_not_reported() {
    let held = Refusal::Held { server: "db1".into(), by: "operation 1".into() };
    assert_eq!(attempts(&mut without_semi_sync(), RESTORE, 500, Some(held.into())), (vec![0, 200, 400], 0));
}

#[test]
fn nothing_starts_twice_and_nothing_starts_during_a_recovery() {
    let mut world = without_semi_sync();
    assert_eq!(attempts(&mut world, RESTORE, 10_000, None).0, [0]);
    world.cluster().active_recovery = Some(9);
    assert_eq!(reconcile(&world.state, &world.view(NOW_MS), &mut Memory::default()), []);
}

#[test]
fn a_condition_must_last_and_a_periodic_task_keeps_its_interval() {
    let mut world = World::healthy();
    world.add(4);
    assert_eq!(attempts(&mut world, "adopt the observed settings", 1_100, None).0, [1_000]);
    world.state.policy.binlog_marks_ms = 300;
    world.facts(2).channels[0].by_gtid = false;
    assert_eq!(
        attempts(&mut world, "write a Pseudo-GTID marker", 1_000, Some(Outcome::Done)).0,
        [0, 300, 600, 900]
    );
}

#[test]
fn a_cluster_is_reconciled_often_only_while_a_rule_can_need_it() {
    type Row = (&'static str, fn(&mut World), u64);
    let rows: [Row; 5] = [
        ("healthy", |_| {}, 5_000),
        (
            "a replica is down",
            |w| {
                w.kill(3);
                w.replica_record(3).keeps_up = false;
                w.semi_sync_of(1).source_clients = Some(1);
            },
            1_000,
        ),
        ("a finding must last", |w| w.add(4), 200),
        ("a commit waits for an acknowledgement", |w| w.observation(1).ack_wait_since_ms = Some(NOW_MS), 200),
        (
            "an intermediate source is down",
            |w| {
                w.member(3).source = Some(samples::id(2));
                w.kill(2);
            },
            200,
        ),
    ];
    for (title, change, expected_ms) in rows {
        let (mut world, mut memory) = (World::healthy(), Memory::default());
        change(&mut world);
        reconcile(&world.state, &world.view(NOW_MS), &mut memory);
        assert_eq!(next_pass_ms(&world.state, &world.view(NOW_MS), &memory) - NOW_MS, expected_ms, "{title}");
    }
}

#[test]
fn a_probe_starts_a_pass_unless_only_positions_and_counters_have_changed() {
    type Row = (&'static str, fn(&mut World), bool);
    let rows: [Row; 7] = [
        ("it has applied more", |w| w.facts(2).executed = super::world::primary_gtids(20), false),
        ("it has lost transactions", |w| w.facts(2).executed = samples::set(""), true),
        ("a commit is under way", |w| w.semi_sync_of(2).source_waiting = Some(3), false),
        ("a commit is stuck", |w| w.observation(2).ack_wait_since_ms = Some(NOW_MS - 250), true),
        ("it no longer acknowledges", |w| w.semi_sync_of(2).replica_enabled = Some(false), true),
        ("it has another semi-sync client", |w| w.semi_sync_of(2).source_clients = Some(1), true),
        ("its SQL thread has stopped", |w| w.facts(2).channels[0].applier_running = false, true),
    ];
    for (title, change, expected) in rows {
        let mut world = World::healthy();
        let before = world.facts(2).clone();
        change(&mut world);
        assert_eq!(affects_rules(Some(&before), world.observation(2)), expected, "{title}");
    }
}
