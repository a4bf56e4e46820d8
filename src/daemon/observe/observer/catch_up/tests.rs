//! Tests of the catch-up tracking across server restarts.

use super::*;
use quorate_core::samples::{self, set};
use quorate_model::server::Flavor;

const PRIMARY: &str = "00000000-0000-0000-0000-000000000001";

fn upto(to: u32) -> GtidSet {
    set(&format!("{PRIMARY}:1-{to}"))
}

/// Returns the facts of a replica that started at `started_at_s` and has received transactions 1 to `to`.
fn replica(started_at_s: u64, to: u32) -> ServerFacts {
    let mut facts = samples::facts(Flavor::MySql, 2);
    facts.started_at_s = Some(started_at_s);
    facts.executed = upto(1);
    facts.channels[0].received = upto(to);
    facts
}

#[derive(Default)]
struct Tracker(Option<ServerRun>);

impl Tracker {
    fn read(&mut self, facts: &ServerFacts, at_ms: u64) -> Option<u64> {
        ServerRun::update(&mut self.0, facts, Role::Receiving, at_ms);
        self.0.as_ref()?.caught_up_since()
    }

    fn read_primary(&mut self, to: u32, began_ms: u64) {
        let _ = self.0.as_mut().unwrap().set_goal(&upto(to), began_ms);
    }
}

#[test]
fn a_restarted_server_is_caught_up_once_it_has_what_the_primary_had_at_the_restart() {
    let mut tracker = Tracker::default();
    assert_eq!(tracker.read(&replica(100, 10), 1_000), None);
    tracker.read_primary(10, 999);
    assert_eq!(
        tracker.read(&replica(100, 10), 1_100),
        None,
        "the primary was read before the restart was observed"
    );
    let run = tracker.0.as_mut().unwrap();
    assert!(run.set_goal(&upto(12), 1_200), "the first reading sets a goal");
    assert!(!run.set_goal(&upto(900), 1_300), "a later reading keeps the goal");
    assert_eq!(tracker.read(&replica(100, 11), 1_400), None);
    assert_eq!(tracker.read(&replica(101, 12), 1_500), Some(100), "the goal stays");
    // The server lost power, so transactions that it acknowledged may be gone.
    assert_eq!(tracker.read(&replica(500, 12), 9_000), None);
    tracker.read_primary(13, 9_100);
    assert_eq!(tracker.read(&replica(500, 12), 9_200), None);
    assert_eq!(tracker.read(&replica(500, 13), 9_300), Some(500));
    assert_eq!(tracker.read(&replica(500, 13), 9_400), Some(500), "it stays caught up until it restarts");
}

/// Regression test for simulation seed 2164100. A semi-sync replica that had caught up acknowledged two rows,
/// lost power, and was back two seconds after its first start. The new run was mistaken for the one that had
/// caught up.
#[test]
fn a_restart_with_the_same_start_time_is_not_mistaken_for_the_caught_up_run() {
    let up =
        |started_at_s, to, uptime_s| ServerFacts { uptime_s: Some(uptime_s), ..replica(started_at_s, to) };
    let mut tracker = Tracker::default();
    assert_eq!(tracker.read(&up(100, 10, 0), 1_000), None);
    tracker.read_primary(10, 1_100);
    assert_eq!(tracker.read(&up(100, 10, 1), 1_300), None, "another run could have the same start time");
    assert_eq!(tracker.read(&up(102, 10, 0), 3_400), None);
    assert_eq!(tracker.read(&up(102, 10, 5), 8_400), None);
    tracker.read_primary(12, 8_500);
    assert_eq!(tracker.read(&up(102, 10, 5), 8_600), None);
    assert_eq!(tracker.read(&up(102, 12, 5), 8_700), Some(100));
}

#[test]
fn a_replica_that_caught_up_just_after_its_start_counts_unless_its_connection_broke() {
    let up = |uptime_s| ServerFacts { uptime_s: Some(uptime_s), ..replica(100, 10) };
    for (is_interrupted, expected) in [(false, Some(100)), (true, None)] {
        let mut tracker = Tracker::default();
        tracker.read(&up(1), 1_000);
        tracker.read_primary(10, 1_100);
        assert_eq!(tracker.read(&up(1), 1_200), None, "its start time is still ambiguous");
        if is_interrupted {
            tracker.0.as_mut().unwrap().interrupt();
        }
        // The primary has died, so nothing more can be measured and the receiver no longer runs.
        ServerRun::update(&mut tracker.0, &up(5), Role::Other, 5_000);
        assert_eq!(tracker.0.unwrap().caught_up_since(), expected);
    }
}

#[test]
fn only_the_primary_and_receiving_replicas_can_be_caught_up() {
    for (role, caught_up) in [(Role::Other, None), (Role::Receiving, Some(100)), (Role::Primary, Some(100))] {
        let mut run = None;
        ServerRun::update(&mut run, &replica(100, 10), Role::Other, 1_000);
        assert!(run.as_mut().unwrap().set_goal(&upto(10), 1_100));
        ServerRun::update(&mut run, &replica(100, 10), role, 1_200);
        assert_eq!(run.unwrap().caught_up_since(), caught_up, "{role:?}");
    }
}

#[test]
fn an_unreachable_goal_is_dropped() {
    let mut tracker = Tracker::default();
    tracker.read(&replica(100, 10), 1_000);
    tracker.read_primary(20, 1_100);
    tracker.read_primary(15, 1_200);
    assert_eq!(tracker.read(&replica(100, 15), 1_300), Some(100), "the primary lost the rest itself");
    let mut tracker = Tracker::default();
    tracker.read(&replica(100, 10), 1_000);
    tracker.read_primary(20, 1_100);
    tracker.0.as_mut().unwrap().forget_goal();
    assert_eq!(tracker.read(&replica(100, 20), 1_200), None, "the new primary has not set a goal yet");
    tracker.read_primary(18, 1_300);
    assert_eq!(tracker.read(&replica(100, 20), 1_400), Some(100));
}

#[test]
fn on_mariadb_the_goal_is_the_primarys_gtid_position() {
    let maria = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let mut facts = samples::facts(Flavor::MariaDb, 2);
    // Restored from a backup without binlogs: it has all of server 1's transactions, but its GTID state does
    // not list them.
    facts.executed = maria("0-2-100");
    facts.channels[0].received = maria("0-2-100");
    let mut run = None;
    ServerRun::update(&mut run, &facts, Role::Receiving, 1_000);
    assert!(run.as_mut().unwrap().set_goal(&maria("0-1-50,0-2-100"), 1_100));
    ServerRun::update(&mut run, &facts, Role::Receiving, 1_200);
    assert!(run.unwrap().caught_up_since().is_some());
}

#[test]
fn a_server_without_a_start_time_is_never_caught_up() {
    let mut tracker = Tracker::default();
    tracker.read(&replica(100, 10), 1_000);
    tracker.read_primary(10, 1_100);
    assert_eq!(tracker.read(&ServerFacts { started_at_s: None, ..replica(100, 10) }, 1_200), None);
}
