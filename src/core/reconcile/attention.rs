//! Decides how often a cluster is reconciled.
//!
//! Most rules depend only on the log and on facts that rarely change. A log entry about the cluster, or a probe
//! for which [`affects_rules`] holds, starts a pass at once. So only the rules that depend on elapsed time, on
//! lag or on positions need frequent passes, and only while they can apply.

use super::{ClusterView, interval_ms};
use crate::{
    analysis::observation::{Observation, ProbeResult},
    plan::second_step,
    replicated::State,
    structure::Member,
};
use quorate_model::facts::{Channel, RESTART_DETECTABLE_UPTIME_S, SemiSync, ServerFacts};

/// The interval for a cluster in which nothing is wrong.
const QUIET_INTERVAL_MS: u64 = 5_000;
/// The interval for a cluster with an unreachable member, an intermediate source, or a replica that may soon
/// acknowledge again.
const WATCHFUL_INTERVAL_MS: u64 = 1_000;
/// A probe that has been waiting for this long may be the first sign of a frozen server.
const SLOW_PROBE_MS: u64 = 200;

/// Returns whether a server's response may change what the rules find. `before` holds the facts of the previous
/// probe, or `None` if that probe failed. Positions and the counters of ordinary work do not count.
pub fn affects_rules(before: Option<&ServerFacts>, now: &Observation) -> bool {
    let (Some(previous), Some(facts)) = (before, now.facts.as_deref()) else { return true };
    probe_affects_rules(before, now)
        || (&previous.replicas, &previous.routine) != (&facts.replicas, &facts.routine)
        || previous.dump_clients != facts.dump_clients
}

/// Returns [`affects_rules`] for a probe that has not read the lists of an inventory.
pub fn probe_affects_rules(before: Option<&ServerFacts>, now: &Observation) -> bool {
    let (Some(before), Some(facts)) = (before, now.facts.as_deref()) else { return true };
    let is_commit_stuck = now.ack_wait_since_ms.is_some_and(|since_ms| Some(since_ms) < now.answered_ms);
    let settings = |facts: &ServerFacts| {
        let semi_sync = SemiSync { source_waiting: None, ..facts.semi_sync.clone() };
        let has_lost_durability = facts.durability != Some((1, 1));
        (
            facts.read_only,
            facts.super_read_only,
            facts.offline_mode,
            facts.gtid_on,
            has_lost_durability,
            semi_sync,
        )
    };
    is_commit_stuck
        || (facts.semi_sync.source_status == Some(true)
            && facts.unacknowledged_commits != before.unacknowledged_commits)
        || !facts.executed.contains(&before.executed)
        || facts.purged != before.purged && facts.purged.is_some() && before.purged.is_some()
        || !facts.channels.is_empty()
            && !before.executed.contains(&facts.executed.written_by(&facts.identity))
        || facts.uptime_s < before.uptime_s
        || facts.replica_connections != before.replica_connections
        || settings(before) != settings(facts)
        || before.channels.len() != facts.channels.len()
        || !before.channels.iter().zip(&facts.channels).all(|(before, now)| is_same_channel(before, now))
        || (&before.identity, &before.claims, &before.replication_group)
            != (&facts.identity, &facts.claims, &facts.replication_group)
}

fn is_same_channel(before: &Channel, now: &Channel) -> bool {
    let state =
        |channel: &Channel| (channel.receiver, channel.applier_running, channel.by_gtid, channel.delay_s);
    (&before.name, &before.source, &before.source_uuid) == (&now.name, &now.source, &now.source_uuid)
        && state(before) == state(now)
}

/// Returns the longest time until a cluster's next pass, if no rule has found anything there.
pub(super) fn idle_interval_ms(state: &State, view: &ClusterView<'_>) -> u64 {
    let cluster = view.cluster;
    let observation = |member: &Member| view.observations.get(&member.server);
    let responds = |member: &Member| {
        observation(member).is_some_and(|observation| {
            matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
                && observation
                    .waiting_since_ms
                    .is_none_or(|at| view.now_ms.saturating_sub(at) < SLOW_PROBE_MS)
        })
    };
    let is_intermediate = |member: &&Member| {
        cluster.primary.as_ref() != Some(&member.server)
            && cluster.replicas_of(&member.server).next().is_some()
    };
    let mut intermediates = cluster.members.values().filter(is_intermediate).peekable();
    let has_intermediates = intermediates.peek().is_some();
    let is_changing = cluster.active_recovery.is_some()
        || view.is_settling
        || state.active_operations(&cluster.id).next().is_some()
        || second_step::preceding_failover(state, cluster, view.own_name).is_some();
    let needs_polling = !intermediates.all(responds)
        || state.recorded_exposure(cluster).is_some()
        || cluster.members.values().any(Member::is_binlog_server)
        || view.observations.values().any(|observation| observation.ack_wait_since_ms.is_some());
    let has_just_started = |observation: &Observation| {
        let uptime_s = observation.facts.as_ref().and_then(|facts| facts.uptime_s);
        uptime_s.is_some_and(|uptime_s| uptime_s <= 2 * RESTART_DETECTABLE_UPTIME_S)
    };
    let awaits_acker =
        cluster.desired.semi_sync.acks().is_some() && view.observations.values().any(has_just_started);
    if is_changing || needs_polling {
        interval_ms(view)
    } else if has_intermediates || awaits_acker || !cluster.members.values().all(responds) {
        WATCHFUL_INTERVAL_MS
    } else {
        QUIET_INTERVAL_MS
    }
}
