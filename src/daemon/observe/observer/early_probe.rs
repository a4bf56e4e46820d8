//! Runs the urgent probe of a silent primary during the end of `silence_ms`, so that the two waits overlap.
//!
//! The result is held back until this node's verdict would make the leader ask for such a probe. So it brings a
//! failover forward, and changes no other verdict.

use super::{Observer, cluster_watch::ClusterWatch, suspicion::is_gone};
use quorate_core::analysis::{Finding, Repair, rows};

/// How long after its end the probe counts. The replicas' evidence can take that much longer.
const VALID_FOR_MS: u64 = 600;
/// A replica that responds this long after the suspicion began shows that this node's probes are not just late.
const REPLICA_MARGIN_MS: u64 = 100;

/// The state of the early probe during one suspicion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum EarlyProbe {
    #[default]
    NotStarted,
    Started,
    Unanswered {
        ended_ms: u64,
    },
}

impl EarlyProbe {
    /// Returns when the probe ended without a response, if that is recent enough to count.
    pub(crate) fn unanswered_ms(self, now_ms: u64) -> Option<u64> {
        let Self::Unanswered { ended_ms } = self else { return None };
        (now_ms <= ended_ms + VALID_FOR_MS).then_some(ended_ms)
    }
}

impl Observer {
    /// Starts the probe if it is due. An overloaded node does not, because it suspects many healthy primaries.
    pub(super) fn start_early_probe(&self, watch: &mut ClusterWatch) {
        if watch.is_early_probe_due(self.now_ms)
            && self.context.ports.servers.probe_health().replica_interval_factor <= 1
        {
            let timeout_ms = watch.record.policy.urgent_round_ms;
            watch.round.early = EarlyProbe::Started;
            watch.round.running = Some((self.now_ms, timeout_ms));
            self.probe_urgently(watch, timeout_ms);
        }
    }
}

impl ClusterWatch {
    fn is_early_probe_due(&self, now_ms: u64) -> bool {
        let (Some(suspected_ms), Some(primary)) = (self.round.suspected_since_ms, self.primary_observation())
        else {
            return false;
        };
        let policy = &self.record.policy;
        let after_ms =
            (policy.silence_ms + policy.soft_confirm_for_ms).saturating_sub(policy.urgent_round_ms);
        self.round.early == EarlyProbe::NotStarted
            && self.round.running.is_none()
            // An isolated node needs the time to fence the primary.
            && policy.demote_isolated_ms == 0
            && !is_gone(primary)
            && primary.answered_ms.is_some_and(|at_ms| now_ms >= at_ms + after_ms)
            && self
                .observations
                .values()
                .any(|seen| seen.answered_ms >= Some(suspected_ms + REPLICA_MARGIN_MS))
    }

    /// Counts the early probe as the urgent round that `finding` calls for. Returns whether it did.
    pub(super) fn count_early_probe(&mut self, finding: &Finding, now_ms: u64) -> bool {
        let needs_round = matches!(finding, Finding::Failure { code, evidence, .. }
            if !evidence.urgent_round_done && (rows::repair(*code) != Repair::Nothing || evidence.needs_canary));
        let ended_ms = self.round.early.unanswered_ms(now_ms).filter(|_| needs_round);
        self.round.silent_ms = self.round.silent_ms.max(ended_ms);
        ended_ms.is_some()
    }
}
