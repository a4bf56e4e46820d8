//! Handles this node's own stalls: the process was not scheduled, or its machine was suspended.
//!
//! A stall makes observations old, but not wrong. After a short stall, the timestamps of clusters with a
//! healthy primary are shifted by its length. Probing everything again at once would make a node that watches
//! a thousand servers stall again.

use super::{Observer, cluster_watch::ClusterWatch};
use crate::core::analysis::{
    Finding,
    observation::{Observation, ProbeResult},
};

/// Stalls shorter than this are ignored.
const MIN_STALL_MS: u64 = 100;
/// The longest stall after which the observations of a cluster with a healthy primary are kept.
const SHORT_STALL_MS: u64 = 1_000;
/// After discarding its observations, a node that last reported healthy waits this long before it reports
/// having no probe results.
const QUIET_MS: u64 = 1_000;

impl Observer {
    /// Checks for a stall before an event is handled, because this task may run before the stall detector has
    /// reported it.
    pub(super) fn check_for_stall(&mut self) {
        self.event_began_ms = self.context.boottime_ms();
        let before_ms = std::mem::replace(&mut self.suspended_ms, self.context.suspended_ms());
        let total_stall_ms = *self.stalls.borrow() + self.context.ports.host.pausing_ms();
        let stall_ms = total_stall_ms.saturating_sub(self.handled_stall_ms);
        let suspended = self.context.was_suspended_since(before_ms);
        if suspended || stall_ms >= MIN_STALL_MS {
            self.handled_stall_ms = total_stall_ms;
            self.on_stall(if suspended { u64::MAX } else { stall_ms });
        }
    }

    /// Handles a stall. Evidence against a primary is discarded after any stall, and all observations after a
    /// long one.
    fn on_stall(&mut self, stall_ms: u64) {
        let now_ms = self.context.now_ms();
        let mut discarded = Vec::new();
        for (id, cluster_watch) in &mut self.watches {
            match stall_ms <= SHORT_STALL_MS && cluster_watch.is_primary_healthy() {
                true => cluster_watch.shift_timestamps(stall_ms, now_ms),
                false => {
                    cluster_watch.discard(now_ms);
                    discarded.push(id.clone());
                }
            }
        }
        // The stall has invalidated the permits of running steps. After a short one, idle sessions can be
        // kept.
        match stall_ms <= SHORT_STALL_MS {
            true => self.context.ports.servers.drop_busy(),
            false => self.context.ports.servers.drop_all(),
        }
        if !discarded.is_empty() {
            self.discarded_ms = Some(now_ms);
        }
        discarded.iter().for_each(|id| self.report_verdict(id));
    }

    /// Returns whether the finding only reflects that observations were just discarded after a stall.
    pub(super) fn is_refreshing_after_stall(&self, finding: &Finding, now_ms: u64) -> bool {
        let recently = self.discarded_ms.is_some_and(|at| now_ms.saturating_sub(at) < QUIET_MS);
        recently && matches!(finding, Finding::Blind { .. })
    }
}

impl ClusterWatch {
    /// Returns whether no observation suggests a failure of the primary.
    fn is_primary_healthy(&self) -> bool {
        let round = &self.round;
        let suspected = round.running || round.silent_ms.is_some() || round.suspected_since_ms.is_some();
        let responded =
            |observation: &Observation| matches!(observation.last_attempt, Some((_, ProbeResult::Answered)));
        !suspected && (self.primary.is_none() || self.primary_observation().is_some_and(responded))
    }

    /// Shifts the observations' timestamps forward by the length of a short stall.
    fn shift_timestamps(&mut self, by_ms: u64, now_ms: u64) {
        for (server, watched) in &mut self.servers {
            if let Some(observation) = self.observations.get_mut(server) {
                watched.watch.shift_timestamps(observation, by_ms, now_ms);
            }
        }
    }
}
