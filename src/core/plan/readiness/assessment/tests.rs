//! Tests of the assessment.

use super::*;
use crate::{
    analysis::observation::ProbeResult,
    plan::readiness::{
        Voter,
        fixture::{Fixture, NOW_MS},
    },
    samples::id,
};

const WALL_MS: u64 = 1_000_000;

fn assess(fixture: &Fixture, has_leader: bool) -> Writes {
    let (state, probes) = (&fixture.state, &fixture.probes);
    Assessor { state, cluster: fixture.cluster(), probes, node: 1, has_leader, wall_ms: WALL_MS }.writes()
}

fn outage(fixture: &Fixture) -> Outage {
    match assess(fixture, true) {
        Writes::Down(outage) => outage,
        other => panic!("{other:?}"),
    }
}

fn last_command(outage: &Outage) -> &str {
    outage.ways_out.last().and_then(|way| way.command.as_deref()).unwrap_or_default()
}

fn seen(fixture: &mut Fixture, n: u32) -> &mut Observation {
    fixture.probes.observations.get_mut(&id(n)).unwrap()
}

/// Returns a protected cluster whose primary died five seconds ago.
fn with_dead_primary() -> Fixture {
    let mut fixture = Fixture::semi_sync(3);
    fixture.kill(1);
    seen(&mut fixture, 1).answered_ms = Some(NOW_MS - 5_000);
    for n in 2..=3 {
        seen(&mut fixture, n).source_lost_ms = Some(NOW_MS - 4_000);
        let channel = &mut fixture.facts(n).channels[0];
        (channel.receiver, channel.receiver_error) = (Receiver::Connecting, Some((2003, String::new())));
    }
    fixture
}

#[test]
fn a_healthy_cluster_takes_writes_and_an_unprobed_one_is_unknown() {
    let mut fixture = Fixture::semi_sync(3);
    assert_eq!(assess(&fixture, true), Writes::Working);
    fixture.probes.observations.clear();
    assert_eq!(assess(&fixture, true).name(), "unknown");
}

#[test]
fn a_response_that_a_partition_has_held_back_does_not_show_that_writes_work() {
    let mut fixture = Fixture::semi_sync(3);
    seen(&mut fixture, 1).asked_ms = Some(NOW_MS - 5_000);
    assert_eq!(assess(&fixture, true).name(), "unknown");
}

#[test]
fn a_failover_that_can_proceed_needs_no_operator() {
    let outage = outage(&with_dead_primary());
    assert_eq!((outage.reason, outage.since_wall_ms), (Reason::PrimaryDown, Some(WALL_MS - 5_000)));
    assert!(outage.waiting_for.is_some() && outage.ways_out.is_empty(), "{outage:?}");
}

#[test]
fn a_refused_failover_names_every_waiver_that_it_needs() {
    let mut fixture = with_dead_primary();
    fixture.kill(3);
    let refused = outage(&fixture);
    assert_eq!((refused.reason, &refused.waiting_for), (Reason::FailoverRefused, &None));
    assert!(refused.ways_out[1].action.starts_with("Make db3:3306 reachable"), "{refused:?}");
    assert!(last_command(&refused).ends_with(" --waive loss"), "{refused:?}");
    fixture.state.recoveries_switch.enabled = false;
    assert!(last_command(&outage(&fixture)).ends_with(" --waive disabled --waive loss"));
}

#[test]
fn nothing_ends_by_itself_without_a_leader() {
    let Writes::Down(outage) = assess(&with_dead_primary(), false) else { panic!("writes are down") };
    assert_eq!(outage.waiting_for, None);
    assert_eq!(outage.ways_out[0].command.as_deref(), Some("quorate nodes status"));
}

#[test]
fn a_primary_that_another_node_reads_is_not_called_down() {
    let mut fixture = Fixture::semi_sync(3);
    let primary = seen(&mut fixture, 1);
    primary.answered_ms = Some(NOW_MS - 5_000);
    primary.last_attempt = Some((NOW_MS, ProbeResult::Silent { greeted: false }));
    assert_eq!(assess(&fixture, true).name(), "down");
    fixture.probes.voters.insert(2, Voter::Responding { unread: [].into(), can_lead: true });
    assert_eq!(assess(&fixture, true).name(), "unknown");
}

#[test]
fn a_read_only_primary_is_an_outage_unless_an_operator_asked_for_it() {
    let mut fixture = Fixture::semi_sync(3);
    fixture.facts(1).read_only = true;
    assert_eq!(last_command(&outage(&fixture)), "quorate read-only off db1:3306");
    fixture.cluster_mut().desired.read_only_in_epoch = Some(fixture.cluster().epoch);
    assert_eq!(assess(&fixture, true).name(), "read_only");
}

#[test]
fn commits_without_an_acker_hang_until_an_operator_acts() {
    let mut fixture = Fixture::semi_sync(2);
    fixture.facts(2).channels[0].receiver = Receiver::Stopped;
    seen(&mut fixture, 1).ack_wait_since_ms = Some(NOW_MS - 3_000);
    let outage = outage(&fixture);
    assert_eq!((outage.reason, &outage.waiting_for), (Reason::CommitsHang, &None));
    assert_eq!(outage.ways_out[0].command.as_deref(), Some("quorate replica start db2:3306"));
}

#[test]
fn a_replica_whose_login_is_rejected_is_not_waited_for() {
    let mut fixture = Fixture::semi_sync(2);
    seen(&mut fixture, 1).ack_wait_since_ms = Some(NOW_MS - 3_000);
    for (error, will_connect) in [(2003, true), (1045, false)] {
        let channel = &mut fixture.facts(2).channels[0];
        (channel.receiver, channel.receiver_error) = (Receiver::Connecting, Some((error, String::new())));
        assert_eq!(outage(&fixture).waiting_for.is_some(), will_connect, "{error}");
    }
}

#[test]
fn a_full_primary_is_not_called_working() {
    let mut fixture = Fixture::semi_sync(3);
    fixture.facts(1).connections = Some((151, 151));
    assert_eq!(assess(&fixture, true).name(), "unknown");
}

#[test]
fn only_a_detached_writer_can_be_declared_the_primary_and_that_may_lose_writes() {
    let mut fixture = with_dead_primary();
    let replica = fixture.facts(2);
    (replica.read_only, replica.super_read_only) = (false, Some(false));
    assert!(!last_command(&outage(&fixture)).contains("set-primary"));
    fixture.facts(2).channels.clear();
    let ways = outage(&fixture).ways_out;
    assert_eq!(ways[1].command.as_deref(), Some("quorate set-primary db2:3306"));
    assert!(ways[1].cost.ends_with("are lost"), "{ways:?}");
}

#[test]
fn a_node_without_a_leader_does_not_speak_for_the_group() {
    type Arrange = fn(&mut Fixture);
    let promoted: Arrange = |fixture| {
        let replica = fixture.facts(2);
        (replica.read_only, replica.super_read_only, replica.channels) = (false, Some(false), Vec::new());
    };
    let cut_off: Arrange = |fixture| (2..=3).for_each(|n| fixture.kill(n));
    for arrange in [promoted, cut_off] {
        let mut fixture = with_dead_primary();
        arrange(&mut fixture);
        assert_eq!((assess(&fixture, true).name(), assess(&fixture, false).name()), ("down", "unknown"));
    }
}

#[test]
fn the_start_of_an_outage_is_in_doubt_if_the_primary_was_never_seen() {
    let mut fixture = with_dead_primary();
    assert!(!outage(&fixture).may_be_longer);
    let primary = seen(&mut fixture, 1);
    (primary.facts, primary.answered_ms) = (None, None);
    assert!(outage(&fixture).may_be_longer);
}

#[test]
fn a_wait_is_blamed_on_a_lock_only_if_the_applier_waits_for_one() {
    let explained = |applier_waits| {
        let waits =
            Outage::new(Reason::FailoverWaits, "It waits".into(), Vec::new()).waiting_for("db2".to_owned());
        let mut outage = Outage { locked: Some(crate::samples::address(2)), ..waits };
        outage.explain(Holdup { applier_waits, holders: None });
        (outage.why.contains("lock"), outage.waiting_for.is_some())
    };
    assert_eq!([None, Some(false), Some(true)].map(explained), [(false, true), (false, true), (true, false)]);
}
