//! Determines what one replica shows about the primary. Only the IO thread of the channel from the primary is
//! evidence; a stopped or broken SQL thread says nothing about the source.

use super::{
    ReplicaEvidence,
    derive::{Reachability, fresh_for_ms},
    observation::{Observation, ProbeResult},
    problem::View,
};
use crate::structure::Member;
use quorate_model::facts::{Channel, Receiver, ServerFacts};

/// A direct replica of the primary, as this node sees it.
#[derive(Debug)]
pub struct ReplicaView<'a> {
    pub member: &'a Member,
    /// What the replica's IO thread shows about the primary.
    pub sign: ReplicaEvidence,
    /// Whether the IO thread reports that it is connected.
    pub receives: bool,
    /// Whether the SQL thread runs.
    pub applies: bool,
    /// Whether the replica has applied everything that it received from the primary.
    pub applied: bool,
    /// The replica's facts, if they are recent.
    pub facts: Option<&'a ServerFacts>,
    /// When those facts arrived.
    pub read_ms: Option<u64>,
    /// The lag that the replica reports.
    pub lag_s: Option<u64>,
    /// The configured replication delay.
    pub delay_s: u64,
    /// Whether the heartbeat is off, or its period is unknown or too long to be useful as evidence.
    pub long_heartbeat: bool,
    /// Whether the replica was probed after the primary's last sign of life.
    pub probed_since: bool,
    /// Milliseconds since the replica last responded to this node.
    pub unheard_ms: Option<u64>,
}

/// A heartbeat period up to this length reveals an unresponsive source within seconds.
pub const SHORT_HEARTBEAT_MS: u64 = 1_000;
/// A replica with a short heartbeat has lost its source after receiving nothing for this many periods. At
/// least one whole period must lie between two probes.
const LOST_PERIODS: u64 = 2;
/// The allowance for network delay that is added to those periods.
const LOST_MARGIN_MS: u64 = 250;
/// A source that shuts down may disconnect its replicas this long before its last response. An IO thread that
/// broke earlier did so for another reason, and is not evidence.
const LOST_BEFORE_MS: u64 = 10_000;
/// A live source accepts a replica's connection within this time, even over a WAN with TLS.
const CONNECT_WITHIN_MS: u64 = 1_000;
/// A replica may receive its last event this long, plus one probe interval, after a dying source last
/// responded to this node.
const HEARD_MARGIN_MS: u64 = 100;

/// Returns what `member` shows about `primary`. `last_alive_ms` is the time of the primary's last sign of
/// life.
pub(super) fn evaluate<'a>(
    view: &View<'a>,
    primary: &Member,
    reach: &Reachability,
    last_alive_ms: Option<u64>,
    member: &'a Member,
) -> ReplicaView<'a> {
    let observation = view.observations.get(&member.server);
    let unheard_ms = observation
        .and_then(|probes| probes.answered_ms.or(probes.watched_since_ms))
        .map(|at| view.now_ms.saturating_sub(at));
    let mut replica = ReplicaView {
        member,
        sign: ReplicaEvidence::Unreachable,
        receives: false,
        applies: false,
        applied: false,
        facts: None,
        read_ms: None,
        lag_s: None,
        delay_s: 0,
        long_heartbeat: true,
        probed_since: false,
        unheard_ms,
    };
    let Some((probes, facts, at)) = observation.and_then(|probes| fresh_facts(view, probes)) else {
        return replica;
    };
    (replica.facts, replica.read_ms) = (Some(facts), Some(at));
    replica.probed_since = last_alive_ms.is_none_or(|l| at > l);
    let Some(channel) = facts.channel_from(&primary.identity, &primary.address, &member.channel) else {
        // The replica has another source or none, so it is no evidence about this primary.
        replica.sign = ReplicaEvidence::Stopped;
        return replica;
    };
    replica.receives = channel.receiver == Receiver::Running;
    replica.applies = channel.applier_running;
    replica.applied = channel.by_gtid && facts.executed.contains(&channel.received);
    replica.lag_s = channel.lag_s;
    replica.delay_s = channel.delay_s;
    replica.long_heartbeat = short_heartbeat(channel).is_none();
    replica.sign = match channel.receiver {
        Receiver::Running if *reach == Reachability::Answering => ReplicaEvidence::Connected,
        Receiver::Running => evaluate_connected(view, probes, channel, at, last_alive_ms),
        Receiver::Connecting if is_first_try(probes, channel, at, reach) => ReplicaEvidence::Unproven,
        Receiver::Connecting | Receiver::Stopped => evaluate_disconnected(probes, channel, last_alive_ms),
    };
    replica
}

/// Returns a replica's facts and their time, if they are recent and no later probe has failed.
fn fresh_facts<'a>(
    view: &View<'_>,
    observation: &'a Observation,
) -> Option<(&'a Observation, &'a ServerFacts, u64)> {
    let at = observation.answered_ms?;
    let failed =
        observation.last_attempt.as_ref().is_some_and(|(t, end)| *t > at && *end != ProbeResult::Answered);
    let age = view.now_ms.saturating_sub(at);
    let old = age > fresh_for_ms(view.policy.replica_probe_interval_ms);
    (!failed && !old).then_some((observation, observation.facts.as_deref()?, at))
}

/// Returns the heartbeat period if it is known, enabled and short.
fn short_heartbeat(channel: &Channel) -> Option<u64> {
    channel.heartbeat_period_ms.filter(|period| (1..=SHORT_HEARTBEAT_MS).contains(period))
}

/// Evaluates an IO thread that reports a connection while the primary does not respond to this node. It is
/// evaluated as of `at`, the time of the replica's facts.
fn evaluate_connected(
    view: &View<'_>,
    observation: &Observation,
    channel: &Channel,
    at: u64,
    last_alive_ms: Option<u64>,
) -> ReplicaEvidence {
    let last_heartbeat_ms = channel.heartbeat_age_ms.map(|age| at.saturating_sub(age));
    // A source sends no heartbeats under load, so the later of the last event and the last heartbeat counts.
    let quiet_ms =
        observation.source_heard_ms.max(last_heartbeat_ms).map(|received_ms| at.saturating_sub(received_ms));
    let noticed = observation
        .source_noticed_ms
        .or(observation.source_heard_ms)
        .max(last_heartbeat_ms)
        .or(observation.watched_since_ms);
    let unchanged_ms = noticed.map(|noticed| at.saturating_sub(noticed));
    if let (Some(period), Some(unchanged_ms)) = (short_heartbeat(channel), unchanged_ms) {
        // The probes prove that nothing arrived for more than one heartbeat period, and the estimated time of
        // the last arrival is more than two periods ago.
        let missed_one = unchanged_ms > period + LOST_MARGIN_MS;
        let missed_two = quiet_ms.unwrap_or(unchanged_ms) > LOST_PERIODS * period + LOST_MARGIN_MS;
        if missed_one && missed_two {
            return ReplicaEvidence::Lost;
        }
    }
    let (Some(received_ms), Some(quiet_ms)) = (observation.source_heard_ms.max(last_heartbeat_ms), quiet_ms)
    else {
        return ReplicaEvidence::Unproven;
    };
    let limit = short_heartbeat(channel).map(|period| LOST_PERIODS * period + LOST_MARGIN_MS);
    let margin = view.policy.primary_probe_interval_ms + HEARD_MARGIN_MS;
    let received_since_primary_silent =
        last_alive_ms.is_none_or(|last_alive_ms| received_ms > last_alive_ms.saturating_add(margin));
    // With a long heartbeat period the evidence expires, because the source may have died since.
    let recent = quiet_ms <= limit.unwrap_or_else(|| fresh_for_ms(view.policy.replica_probe_interval_ms));
    if received_since_primary_silent && recent {
        ReplicaEvidence::Connected
    } else {
        ReplicaEvidence::Unproven
    }
}

/// Returns whether the IO thread may still be connecting to a live source: it was just restarted, as a canary
/// or by an operator, and has no error yet. This does not apply if the source refuses this node's
/// connections.
fn is_first_try(observation: &Observation, channel: &Channel, at: u64, reach: &Reachability) -> bool {
    let tried_ms = observation.source_lost_ms.map(|since| at.saturating_sub(since)).unwrap_or(0);
    let gone = matches!(reach, Reachability::Gone { .. });
    !gone && channel.receiver_error.is_none() && tried_ms < CONNECT_WITHIN_MS
}

/// Evaluates an IO thread that is not connected.
fn evaluate_disconnected(
    observation: &Observation,
    channel: &Channel,
    last_alive_ms: Option<u64>,
) -> ReplicaEvidence {
    let lost = match (&channel.receiver_error, channel.receiver) {
        (Some((number, _)), _) => is_connection_error(*number),
        // The first connection attempt has not ended yet. The thread was either connected before or just
        // started.
        (None, Receiver::Connecting) => true,
        (None, _) => false,
    };
    let long_ago = match (observation.source_lost_ms, last_alive_ms) {
        (Some(lost), Some(last_alive_ms)) => lost.saturating_add(LOST_BEFORE_MS) < last_alive_ms,
        _ => false,
    };
    if lost && !long_ago { ReplicaEvidence::Lost } else { ReplicaEvidence::Stopped }
}

/// Returns whether an error means that the source is unreachable: cannot connect, unknown host, gone away,
/// lost connection, interrupted handshake, shutting down, or a network error. Rejected logins (1045, 1130)
/// and too many connections (1040) come from a live source and are excluded, as are errors in the binlog
/// stream (1236, 13114).
pub fn is_connection_error(number: u32) -> bool {
    matches!(number, 2002 | 2003 | 2005 | 2006 | 2012 | 2013 | 2055 | 1053 | 1158..=1161)
}

/// Returns whether a receiver has stopped at the incomplete event that a crash leaves at the end of a MariaDB binlog. By GTID,
/// its next connection begins after that file. Only the server's text tells this error from a missing binlog.
pub(crate) fn is_at_torn_binlog(channel: &Channel) -> bool {
    let is_torn = |(number, text): &(u32, String)| {
        *number == 1236 && text.contains("binlog truncated in the middle of event")
    };
    channel.by_gtid
        && channel.receiver == Receiver::Stopped
        && channel.receiver_error.as_ref().is_some_and(is_torn)
}

/// Returns whether a receiver tries to connect and does not reach its source. An attempt that hangs has no error yet.
pub(crate) fn fails_to_connect(channel: &Channel) -> bool {
    channel.receiver == Receiver::Connecting
        && channel
            .receiver_error
            .as_ref()
            .map_or(channel.is_dialing, |(number, _)| is_connection_error(*number))
}

/// The error of a receiver whose source has no connection left.
pub(crate) const TOO_MANY_CONNECTIONS: u32 = 1040;

/// Returns whether an error means that the source is unreachable or has too many connections. Both can pass.
pub(crate) fn is_source_unavailable(number: u32) -> bool {
    is_connection_error(number) || number == TOO_MANY_CONNECTIONS
}
