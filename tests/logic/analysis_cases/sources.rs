//! For a multi-source replica, evidence about the primary comes from the channel that replicates from the
//! primary, whatever its position in the list of channels.

use std::sync::Arc;

use quorate_core::analysis::{
    ReplicaEvidence,
    observation::{Observation, ProbeResult},
};
use quorate_daemon::observe::observer::watch::Watch;
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    server::ServerId,
};

use crate::analysis_cases::fixture::{Fixture, NOW_MS, ago};

/// Builds a primary that refuses connections, and a replica whose first channel replicates from another
/// topology.
fn fleet() -> Fixture {
    let mut fleet = Fixture::new("primary");
    fleet.add("primary", Address::new("db1", 3306), None);
    fleet.add("r1", Address::new("db2", 3306), Some("primary"));
    fleet.observation("primary").last_attempt = Some((ago(50), ProbeResult::Refused));
    let other = Channel {
        name: "a".into(),
        source: Address::new("elsewhere", 3306),
        source_uuid: Some("other".into()),
        source_server_id: Some(99),
        ..fleet.channel("r1").clone()
    };
    fleet.channel("r1").name = "b".into();
    fleet.facts("r1").channels.insert(0, other);
    fleet
}

/// Feeds timestamped probe results of the replica to a new `Watch`, and returns it with the resulting
/// observation.
fn watched(fleet: &Fixture, probes: &[(u64, ServerFacts)]) -> (Watch, Observation) {
    let member = &fleet.cluster.members[&ServerId("r1".into())];
    let (mut watch, mut observation) = Watch::begun(0);
    for (at_ms, facts) in probes {
        let channel = fleet.cluster.channel_of(member, facts);
        let facts = Some(Arc::new(facts.clone()));
        watch.attempt(&mut observation, *at_ms, ProbeResult::Answered, facts, None, channel);
    }
    (watch, observation)
}

#[test]
fn the_channel_from_the_primary_is_used_or_else_the_recorded_one() {
    let mut fleet = fleet();
    let facts = fleet.facts("r1").clone();
    let member = fleet.cluster.members[&ServerId("r1".into())].clone();
    let judged = |fleet: &Fixture, facts: &ServerFacts| {
        fleet.cluster.channel_of(&member, facts).map(|channel| channel.name.clone())
    };
    assert_eq!(judged(&fleet, &facts).as_deref(), Some("b"));
    fleet.cluster.primary = None;
    assert_eq!(judged(&fleet, &facts).as_deref(), Some("b"), "the channel from the recorded source");
    let without = ServerFacts { channels: facts.channels[..1].to_vec(), ..facts };
    assert_eq!(judged(&fleet, &without).as_deref(), Some("a"), "the only channel");
}

#[test]
fn traffic_from_another_source_does_not_prove_the_primary_alive() {
    let mut fleet = fleet();
    let before = fleet.facts("r1").clone();
    let mut after = before.clone();
    after.channels[0].read_position.1 += 1_000;
    after.channels[0].heartbeats = Some(77);
    let (_, observation) = watched(&fleet, &[(ago(400), before.clone()), (ago(200), after.clone())]);
    assert_eq!(observation.source_noticed_ms, None);
    after.channels[1].read_position.1 += 1_000;
    let (_, observation) = watched(&fleet, &[(ago(400), before), (ago(200), after)]);
    assert_eq!(observation.source_noticed_ms, Some(ago(200)));
}

#[test]
fn losing_the_primary_is_detected_while_the_first_channel_runs() {
    let mut fleet = fleet();
    let running = fleet.facts("r1").clone();
    let mut broken = running.clone();
    broken.channels[1].receiver = Receiver::Connecting;
    let (_, observation) = watched(&fleet, &[(ago(300), running), (ago(20), broken)]);
    assert_eq!(observation.source_lost_ms, Some(ago(20)));
    *fleet.observation("r1") = observation;
    let problems = fleet.problems();
    let evidence = problems[0].evidence.as_ref().expect("a problem with evidence about the primary");
    assert_eq!(evidence.replicas, [(ServerId("r1".into()), ReplicaEvidence::Lost)]);
}

#[test]
fn changing_the_source_resets_the_traffic_history() {
    let mut fleet = fleet();
    let before = fleet.facts("r1").clone();
    let mut after = before.clone();
    after.channels[1].source = Address::new("db9", 3306);
    after.channels[1].read_position = ("b.9".into(), 4);
    let (mut watch, mut observation) = watched(&fleet, &[(ago(400), before)]);
    observation.source_heard_ms = Some(ago(500));
    let facts = Some(Arc::new(after.clone()));
    watch.attempt(&mut observation, NOW_MS, ProbeResult::Answered, facts, None, after.channels.get(1));
    assert_eq!((observation.source_heard_ms, observation.source_noticed_ms), (None, None));
}
