//! Decides when a cluster is evaluated again, and how often its replicas are probed while its primary is
//! suspected. The replicas' receivers show whether the primary is alive.

use super::{
    cluster_watch::{ClusterWatch, VerdictKey},
    early_probe::EarlyProbe,
};
use quorate_core::analysis::{
    Finding,
    observation::{Observation, ProbeResult},
    problem,
};
use quorate_model::server::ServerId;
use quorate_probe::Priority;

/// Interval at which a cluster with a suspected primary is evaluated.
const TICK_MS: u64 = 50;
/// The shortest probe interval for a replica that still reports a connection to a primary which refuses or
/// closes connections. The interval grows with the age of the suspicion, up to [`TICK_MS`].
const FAST_PROBE_INTERVAL_MS: u64 = 3;
/// How long such replicas are probed faster than the others.
const FAST_PROBE_DURATION_MS: u64 = 3_000;
/// Probe interval for the replicas of a suspected primary.
const MEDIUM_PROBE_INTERVAL_MS: u64 = 150;
/// Probe interval for the replicas of a primary that refuses connections, once they have proven its failure.
const SLOW_PROBE_INTERVAL_MS: u64 = 500;

impl ClusterWatch {
    /// Returns whether the last verdict was healthy and the primary still responds and commits.
    pub(crate) fn is_calm(&self, now_ms: u64) -> bool {
        let healthy = VerdictKey::new(self.record.cluster.epoch, &Finding::Healthy);
        self.round.suspected_since_ms.is_none()
            && self.last_report.is_some_and(|(key, _)| key == healthy)
            && self.primary_observation().is_some_and(|primary| {
                has_answered(primary)
                    && !primary.commits_may_hang()
                    && problem::suspected_from_ms(primary, &self.record.policy) > Some(now_ms + 1)
            })
            && !self.is_withheld
    }

    /// Returns whether the primary has no probe result yet, because its first login is still queued.
    pub(crate) fn awaits_first_probe(&self) -> bool {
        self.primary_observation()
            .is_some_and(|primary| primary.last_attempt.is_none() && primary.answered_ms.is_none())
    }

    /// Returns the earliest time at which the verdict can change without a probe result.
    pub(crate) fn next_tick_ms(&self, now_ms: u64) -> Option<u64> {
        if self.awaits_first_probe() {
            return self.is_withheld.then_some(now_ms + SLOW_PROBE_INTERVAL_MS);
        }
        let at_ms = match self.round.suspected_since_ms {
            Some(_) => now_ms + self.fast_interval_ms(now_ms).unwrap_or(TICK_MS),
            None => problem::suspected_from_ms(self.primary_observation()?, &self.record.policy)?,
        };
        Some(at_ms.max(now_ms + 1))
    }

    /// Notes whether the primary is suspected, and probes the replicas that are due because of that.
    pub(crate) fn follow_suspicion(&mut self, now_ms: u64) {
        if self.awaits_first_probe() || !problem::suspected(&self.view(now_ms)) {
            self.round.suspected_since_ms = None;
            self.round.early = EarlyProbe::NotStarted;
            return;
        }
        self.round.suspected_since_ms.get_or_insert(now_ms);
        let is_proven = self.record.cluster.active_recovery.is_some()
            || self.last_report.is_some_and(|(key, _)| key.is_hard());
        let interval_ms = if is_proven && self.primary_gone() {
            SLOW_PROBE_INTERVAL_MS
        } else if !is_proven && self.round.early.unanswered_ms(now_ms).is_some() {
            // Only the replicas' evidence is missing.
            TICK_MS
        } else {
            MEDIUM_PROBE_INTERVAL_MS
        };
        if now_ms.saturating_sub(self.round.reprobed_ms) >= interval_ms {
            (self.round.reprobed_ms, self.round.hurried_ms) = (now_ms, now_ms);
            return self.reprobe_replicas();
        }
        let since_ms = now_ms.saturating_sub(self.round.hurried_ms);
        if self.fast_interval_ms(now_ms).is_some_and(|interval_ms| 2 * since_ms >= interval_ms) {
            self.round.hurried_ms = now_ms;
            // A probe that is still under way will usually show the lost connection.
            let answered =
                self.observations.iter().filter(|(_, seen)| seen.answered_ms >= Some(self.round.reprobed_ms));
            for (server, _) in answered.filter(|(server, seen)| self.still_receives(server, seen)) {
                self.servers.get(server).into_iter().for_each(|watched| watched.probe.reprobe());
            }
        }
    }

    /// Returns the probe interval for the replicas that have not yet noticed that the primary is gone, or
    /// `None` if there are none.
    fn fast_interval_ms(&self, now_ms: u64) -> Option<u64> {
        let age_ms = now_ms.saturating_sub(self.round.suspected_since_ms?);
        let is_awaited = age_ms < FAST_PROBE_DURATION_MS
            && self.primary_gone()
            && self.observations.iter().any(|(server, seen)| self.still_receives(server, seen));
        is_awaited.then(|| (age_ms / 3).clamp(FAST_PROBE_INTERVAL_MS, TICK_MS))
    }

    /// Returns whether a server is a direct replica of the primary and last reported a running receiver.
    fn still_receives(&self, server: &ServerId, observation: &Observation) -> bool {
        has_answered(observation)
            && observation.receiver_idle.is_some()
            && self.record.cluster.members.get(server).is_some_and(|member| member.source == self.primary)
    }

    /// Returns whether the primary refused or closed the last probe's connection, or is shutting down.
    fn primary_gone(&self) -> bool {
        self.primary_observation().is_some_and(is_gone)
    }

    /// Tells the probers how important their servers are. All members come first while a recovery runs, or
    /// while the primary or another source fails its probes.
    pub(crate) fn update_priorities(&mut self) {
        let cluster = &self.record.cluster;
        let mut failing = self.observations.iter().filter(|(_, observation)| {
            is_gone(observation) || matches!(observation.last_attempt, Some((_, ProbeResult::Silent { .. })))
        });
        self.is_alert = cluster.active_recovery.is_some()
            || failing.any(|(server, _)| {
                self.primary.as_ref() == Some(server) || cluster.replicas_of(server).next().is_some()
            });
        for watched in self.servers.values() {
            watched.probe.set_priority(if self.is_alert { Priority::Suspected } else { watched.priority });
        }
    }
}

/// Returns whether the server responded to its last probe.
pub(super) fn has_answered(observation: &Observation) -> bool {
    matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
}

/// Returns whether the server refused or closed the last probe's connection, or is shutting down.
pub(super) fn is_gone(observation: &Observation) -> bool {
    matches!(
        observation.last_attempt,
        Some((_, ProbeResult::Refused | ProbeResult::ShuttingDown | ProbeResult::Closed))
    )
}
