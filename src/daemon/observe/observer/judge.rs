//! Forms this node's verdicts: after probe results, when a primary's response is overdue, and for the leader's
//! urgent probe rounds.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{
    Input, Observer, ObserverEvent,
    cluster_watch::{ClusterWatch, VerdictKey},
    early_probe::EarlyProbe,
};
use quorate_core::analysis::{Finding, Verdict, problem};
use quorate_model::server::ServerId;
use quorate_probe::Outcome;

/// Interval at which an unchanged failure verdict is repeated, so that it stays fresh at the leader.
const FAILURE_REPEAT_INTERVAL_MS: u64 = 200;
/// Interval at which any other unchanged verdict is repeated, unless renewals cover it.
const REPEAT_INTERVAL_MS: u64 = 2_000;
/// Interval at which all healthy verdicts are renewed.
const RENEWAL_INTERVAL_MS: u64 = 1_000;
/// The minimum timeout of an urgent probe that continues one which a stall interrupted.
const MIN_URGENT_MS: u64 = 25;

impl Observer {
    /// Evaluates a cluster, and reports the verdict if it has changed or must be repeated. A cluster that was
    /// and is healthy needs no analysis.
    pub(super) fn evaluate(&mut self, watch: &mut ClusterWatch) {
        if watch.is_calm(self.now_ms) && !self.is_repeat_due(watch, &Finding::Healthy) {
            return;
        }
        watch.follow_suspicion(self.now_ms);
        self.start_early_probe(watch);
        let Some(mut finding) = self.finding(watch) else {
            return self.stop_withholding(watch);
        };
        if watch.count_early_probe(&finding, self.now_ms) {
            finding = self.finding(watch).unwrap_or(finding);
        }
        if self.withholds(watch, &finding) {
            return;
        }
        let key = VerdictKey::new(watch.record.cluster.epoch, &finding);
        if watch.last_report.is_none_or(|(last, _)| last != key) || self.is_repeat_due(watch, &finding) {
            self.report(watch, finding);
        }
    }

    fn is_repeat_due(&self, watch: &ClusterWatch, finding: &Finding) -> bool {
        let interval_ms = match finding {
            Finding::Failure { .. } => FAILURE_REPEAT_INTERVAL_MS,
            Finding::Healthy if !watch.record.is_contested => return false,
            _ => REPEAT_INTERVAL_MS,
        };
        watch.last_report.is_none_or(|(_, at_ms)| self.now_ms.saturating_sub(at_ms) >= interval_ms)
    }

    /// Returns this node's finding on a cluster's primary, or `None` if the cluster has no primary.
    fn finding(&self, watch: &ClusterWatch) -> Option<Finding> {
        watch.record.cluster.primary.as_ref()?;
        Some(problem::finding(&watch.view(self.now_ms)))
    }

    /// Sends a new verdict to the reporter and returns it.
    fn report(&mut self, watch: &mut ClusterWatch, finding: Finding) -> Option<Verdict> {
        let cluster = &watch.record.cluster;
        // Evidence of a failure is kept across a stall, but the stall counts towards its age (P2).
        let stalled_ms = match finding {
            Finding::Failure { .. } => self.stalls.since(watch.primary_probed_ms),
            _ => 0,
        };
        let key = VerdictKey::new(cluster.epoch, &finding);
        self.sequence += 1;
        let verdict = Verdict {
            node: self.context.node_id(),
            incarnation: self.context.ports.log.incarnation().to_owned(),
            sequence: self.sequence,
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            subject: cluster.primary.clone()?,
            finding,
        };
        watch.last_report = Some((key, self.now_ms));
        self.stop_withholding(watch);
        let judged_ms = self.boottime_ms.saturating_sub(stalled_ms);
        self.send(ObserverEvent::Verdict { verdict: verdict.clone(), judged_ms });
        Some(verdict)
    }

    /// Renews the healthy verdicts if that is due. Every cluster that is due must have been evaluated first.
    pub(super) fn renew_healthy_verdicts(&mut self) {
        if self.now_ms < self.renew_at_ms {
            return;
        }
        self.renew_at_ms = self.now_ms + RENEWAL_INTERVAL_MS;
        if self.withheld.is_empty() && !self.watches.is_empty() {
            let sequences = self.first_sequence..=self.sequence;
            self.send(ObserverEvent::StillHealthy { sequences, judged_ms: self.boottime_ms });
        }
    }

    /// Starts an urgent probe of a cluster's primary, or joins the one that is running.
    pub(super) fn start_urgent(
        &mut self,
        watch: &mut ClusterWatch,
        timeout_ms: u64,
        reply: oneshot::Sender<Option<Verdict>>,
    ) {
        if watch.primary_probe().is_none() {
            let _ = reply.send(None);
            return;
        }
        watch.round.waiting.push(reply);
        if watch.round.running.is_none() {
            watch.round.running = Some((self.now_ms, timeout_ms));
            self.probe_urgently(watch, timeout_ms);
            watch.reprobe_replicas();
        }
    }

    pub(super) fn probe_urgently(&self, watch: &ClusterWatch, timeout_ms: u64) {
        let (Some(of), Some(probe)) = (watch.primary.clone(), watch.primary_probe()) else { return };
        let attempt = probe.urgent(Duration::from_millis(timeout_ms));
        let (inputs, cluster, began_ms) = (self.inputs.clone(), watch.record.cluster.id.clone(), self.now_ms);
        self.context.start(async move {
            // A refused, unreachable or closed connection also counts as silent: the server sent nothing
            // before the timeout. A probe that this node could not send does not.
            let silent = attempt.await.is_ok_and(|event| {
                !event.outcome.server_responded() && !matches!(event.outcome, Outcome::Exhausted(_))
            });
            let _ = inputs.send(Input::UrgentEnded { cluster, of, began_ms, silent }).await;
        });
    }

    /// Handles the end of an urgent probe. The result is ignored if the probed server is no longer the
    /// primary, or if the observations were discarded after the probe began. If a stall of this node used up
    /// part of the timeout, the primary is given that time again.
    pub(super) fn urgent_ended(
        &mut self,
        watch: &mut ClusterWatch,
        of: &ServerId,
        began_ms: u64,
        silent: bool,
    ) {
        let is_current = watch.primary.as_ref() == Some(of)
            && watch.servers.get(of).is_some_and(|watched| began_ms >= watched.valid_from_ms);
        let Some((since_ms, timeout_ms)) = watch.round.running.filter(|_| is_current) else { return };
        let answered_ms = watch.primary_observation().and_then(|observation| observation.answered_ms);
        let silent = silent && answered_ms.is_none_or(|at_ms| at_ms < since_ms);
        let remaining_ms = timeout_ms.saturating_sub(self.now_ms.saturating_sub(since_ms));
        if silent && remaining_ms > 0 && self.stalls.since(began_ms) > 0 {
            return self.probe_urgently(watch, remaining_ms.max(MIN_URGENT_MS));
        }
        watch.round.running = None;
        if watch.round.waiting.is_empty() {
            if silent {
                watch.round.early = EarlyProbe::Unanswered { ended_ms: self.now_ms };
            }
            return self.evaluate(watch);
        }
        watch.round.silent_ms = silent.then_some(self.now_ms);
        watch.follow_suspicion(self.now_ms);
        // The reporter gets the verdict too, so that it always holds the newest one.
        let verdict = self.finding(watch).and_then(|finding| self.report(watch, finding));
        for reply in std::mem::take(&mut watch.round.waiting) {
            let _ = reply.send(verdict.clone());
        }
    }
}
