//! How a series of probes changes one server's observation and watermark.

use super::*;
use quorate_core::{plan::watermarks, samples};
use quorate_model::{gtid::GtidSet, server::Flavor};

/// A stall of this node does not count as silence of the server.
#[test]
fn an_own_pause_is_no_silence_of_the_server() {
    let (mut watch, mut observation) = Watch::begun(0);
    let respond = |watch: &mut Watch, observation: &mut Observation, at_ms| {
        let facts = Some(Arc::new(samples::facts(Flavor::MySql, 1)));
        watch.attempt(observation, at_ms, ProbeResult::Answered, facts, None, None);
    };
    respond(&mut watch, &mut observation, 1_000);
    watch.shift_timestamps(&mut observation, 900, 2_000);
    assert_eq!((observation.answered_ms, observation.facts.is_some()), (Some(1_900), true));
    assert!(watch.overlaps_stall(1_990) && !watch.overlaps_stall(2_000));
    respond(&mut watch, &mut observation, 2_010);
    assert_eq!(observation.recent_pause_ms, None);
    // Timestamps are never shifted into the future.
    watch.shift_timestamps(&mut observation, 900, 2_100);
    assert_eq!(observation.answered_ms, Some(2_100));
}

#[test]
fn moving_the_last_inventory_gives_the_same_facts_as_copying_it() {
    let probed =
        ServerFacts { replicas: None, dump_clients: None, routine: None, ..samples::facts(Flavor::MySql, 1) };
    let inventory = ServerFacts {
        replicas: Some(vec![]),
        dump_clients: Some(vec![]),
        routine: Some(FiltersAndEvents::default()),
        ..probed.clone()
    };
    let mut observation = Observation { facts: Some(Arc::new(inventory.clone())), ..Observation::default() };
    let (mut facts, reader) = (probed.clone(), observation.clone());
    assert!(!move_last_inventory(&mut observation, &mut facts), "a reader still needs them");
    assert_eq!(fill_from_last_inventory(&observation, probed), inventory);
    drop(reader);
    assert!(!move_last_inventory(&mut observation, &mut inventory.clone()), "a new inventory wins");
    assert!(move_last_inventory(&mut observation, &mut facts));
    assert_eq!(fill_from_last_inventory(&observation, facts), inventory);
}

/// A primary that looks idle gets a probe write, which needs a new login.
#[test]
fn a_stall_does_not_make_a_busy_primary_look_idle() {
    let (mut watch, mut observation) = Watch::begun(0);
    observation.last_advance = Some(Advance { at_ms: 1_000, added: GtidSet::empty(Flavor::MySql) });
    watch.shift_timestamps(&mut observation, 300, 1_500);
    assert_eq!(observation.last_advance.map(|advance| advance.at_ms), Some(1_300));
}

#[test]
fn a_lagging_replicas_own_heartbeats_are_no_advance() {
    let (mut watch, mut observation) = Watch::begun(0);
    for (at_ms, executed, advanced_ms) in [
        (100, "0-1-5,2-2-1", None),
        (200, "0-1-5,2-2-2", None),
        (300, "0-1-6,2-2-3", Some(300)),
        (400, "0-1-6,2-2-4", Some(300)),
    ] {
        let mut facts = samples::facts(Flavor::MariaDb, 2);
        (facts.executed, facts.read_only) = (GtidSet::parse(Flavor::MariaDb, executed).unwrap(), true);
        facts.channels[0].lag_s = Some(3);
        let channel = facts.channels[0].clone();
        watch.on_response(&mut observation, at_ms, Arc::new(facts), Some(&channel));
        assert_eq!(observation.last_advance.as_ref().map(|advance| advance.at_ms), advanced_ms);
    }
}

#[test]
fn the_first_reading_of_a_run_is_kept_until_the_server_restarts() {
    let (mut watch, mut observation) = Watch::begun(0);
    let mut reads = |started_at_s, uptime_s, read_only| {
        let facts = ServerFacts {
            started_at_s: Some(started_at_s),
            uptime_s: Some(uptime_s),
            read_only,
            ..samples::facts(Flavor::MySql, 1)
        };
        watch.discard(&mut observation, 0);
        watch.attempt(&mut observation, 100, ProbeResult::Answered, Some(Arc::new(facts)), None, None);
        observation.boot.map(|boot| (boot.uptime_s, boot.read_only))
    };
    assert_eq!(reads(1_000, 1, true), Some((1, true)));
    assert_eq!(reads(1_001, 2, false), Some((1, true)));
    assert_eq!(reads(1_002, 0, false), Some((0, false)), "the uptime fell");
    assert_eq!(reads(1_050, 3, true), Some((3, true)), "another start time");
}

#[test]
fn an_overstated_position_enters_the_watermark_only_once_it_is_applied() {
    let maria = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    for (logs, executed, received, held) in
        [(true, "0-1-4", "0-1-12", "0-1-4"), (false, "0-1-12", "", "0-1-2")]
    {
        let (mut watch, mut observation) = Watch::begun(0);
        let mut reads = |executed, received, backlog: u64| {
            let mut channel = samples::channel(Flavor::MariaDb, 1);
            (channel.by_gtid, channel.received) = (false, maria(received));
            channel.executed_position = channel.read_position.clone();
            channel.read_position.1 += backlog;
            let mut facts = samples::facts(Flavor::MariaDb, 3);
            (facts.executed, facts.log_replica_updates, facts.channels) =
                (maria(executed), logs, vec![channel]);
            watch.attempt(&mut observation, 100, ProbeResult::Answered, Some(Arc::new(facts)), None, None);
            watch.watermark().unwrap().held
        };
        reads("0-1-2", "", 0);
        assert_eq!(reads(executed, received, 9), maria(held));
        assert_eq!(reads("0-1-12", "", 0), maria("0-1-12"));
    }
}

#[test]
fn a_replica_by_position_must_catch_up_again_after_discarding_its_relay_log() {
    let (mut watch, mut observation) = Watch::begun(0);
    let facts = samples::facts(Flavor::MariaDb, 3);
    let facts = ServerFacts { started_at_s: Some(1), uptime_s: Some(99), ..facts };
    watch.update_run(&facts, Role::Primary, 0);
    observation.answered_ms = Some(50);
    for (file, offset, quiet_since_ms, is_trusted) in [
        ("b.1", 900, Some(0), true),
        ("b.2", 500, Some(0), true),
        ("b.2", 400, None, true),
        ("b.2", 300, Some(70), true),
        ("b.2", 4, Some(0), false),
    ] {
        let mut channel = facts.channels[0].clone();
        (channel.by_gtid, channel.read_position) = (false, (file.into(), offset));
        watch.track_source(&mut observation, 100, Some(&channel));
        watch.distrust_after_discard(quiet_since_ms);
        assert_eq!(!watch.watermark().unwrap().caught_up.is_empty(), is_trusted);
    }
}

/// A MariaDB replica has not yet applied up to a switchover, and then loses its relay log. The watermark
/// keeps what it had received, although no reading contains the one before.
#[test]
fn the_watermark_keeps_received_but_unapplied_transactions() {
    let maria = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let (mut watch, mut observation) = Watch::begun(0);
    let mut reads = |executed, received| {
        let channel = Channel { received: maria(received), ..samples::channel(Flavor::MariaDb, 1) };
        let executed = maria(executed);
        let facts = ServerFacts { executed, channels: vec![channel], ..samples::facts(Flavor::MariaDb, 3) };
        watch.attempt(
            &mut observation,
            100,
            ProbeResult::Answered,
            Some(Arc::new(facts.clone())),
            None,
            None,
        );
        (watch.watermark(), facts)
    };
    reads("0-2-100", "0-2-114");
    reads("0-2-100", "0-1-150");
    let (mark, now) = reads("0-2-114,0-1-116", "0-1-116");
    let shrunk = watermarks::lost_transactions(mark.as_ref(), &now, &GtidSet::empty(Flavor::MariaDb));
    assert_eq!(shrunk.unwrap().to_string(), "0-1-150");
}
