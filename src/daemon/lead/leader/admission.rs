//! Starts and resumes the failovers that `core::plan::admission` admits, and reports those that wait.

use super::Leader;
use quorate_core::plan::admission::{self, Demand};
use quorate_model::server::ClusterId;

/// The reason in the event about a failover that waits for a place.
const QUEUED: &str = "QUEUED";

impl Leader {
    pub(super) fn enqueue(&mut self, id: &ClusterId, demand: Demand) {
        let priority = self.context.read(|state| state.policy_of(id).recovery_priority);
        self.admission.enqueue(id, demand, priority, self.context.now_ms());
    }

    /// Starts or resumes waiting failovers while places are free.
    pub(super) fn admit(&mut self) {
        if self.admission.waiting() == 0 {
            return;
        }
        let limit = self.context.read(|state| state.policy.recoveries_at_once);
        let now_ms = self.context.now_ms();
        while let Some((id, demand)) = self.admission.first_admissible(limit as usize, now_ms) {
            if demand == Demand::Start && self.awaits_breaker_count(&id) {
                break;
            }
            self.admission.dequeue(&id, demand);
            match demand {
                Demand::Start => self.start_admitted(&id),
                Demand::Resume => {
                    self.admission.take_place(&id, now_ms);
                    self.reconcile_recovery(&id);
                }
            }
        }
        while let Some(id) = self.admission.next_to_report(now_ms) {
            let text = format!(
                "the failover is waiting for its turn: {} clusters are in the queue, and {limit} fail over at \
                 a time (policy `recoveries_at_once` and `recovery_priority`)",
                self.admission.waiting()
            );
            self.report_delay(&id, QUEUED, &text);
        }
    }

    /// Returns whether the starts that are being committed may fill the circuit breaker before this one.
    fn awaits_breaker_count(&self, id: &ClusterId) -> bool {
        let pending = self.verdicts.starting.len();
        self.context.read(|state| {
            !state.is_breaker_full(0)
                && state.is_breaker_full(pending)
                && state.clusters.get(id).is_some_and(|cluster| !state.is_exempt_from_breaker(cluster))
        })
    }

    /// Frees a cluster's place once its failover has been published, aborted or refused.
    pub(super) fn release_place_if_done(&mut self, id: &ClusterId) {
        let is_in_use = || {
            self.verdicts.starting.contains(id)
                || self.hook_runs.is_running(id)
                || self.with_active_recovery(id, admission::needs_place) == Some(true)
        };
        if self.admission.has_place(id) && !is_in_use() {
            self.admission.release_place(id);
        }
    }
}
