//! Ends the backoff after a refused failover as soon as the reason for the refusal is gone.
//!
//! A failover that ends without a candidate was either refused or has failed. To tell the two apart, the leader
//! makes the failover's own decision from its probes (`readiness::promotion_refusal`), which changes no server and
//! runs no hook. A refused failover is taken out of the circuit breaker's count, and its backoff is lifted when
//! that decision finds a candidate. Until then a real attempt is made only every few minutes, in case it finds a
//! candidate that the probes do not show.

use std::collections::BTreeMap;

use super::Leader;
use crate::{
    base::group::SYSTEM_USER,
    observe::observer::readiness::{PeerWatermarks, probes},
};
use quorate_core::mutant::{Mutant, is_injected};
use quorate_core::{
    plan::readiness,
    replicated::{Change, State},
    structure::Cluster,
};
use quorate_model::server::ClusterId;

/// The minimum time between two decisions on one cluster. A running failover gets the same time to choose its
/// candidate undisturbed.
const CHECK_INTERVAL_MS: u64 = 100;
/// The time after which a proposal that has not taken effect is made again.
const PROPOSAL_RETRY_MS: u64 = 500;
/// The number of times that the backoff is lifted at once during one failure. If the attempts are still refused
/// then, the probes and the real decision disagree, and `retry_backoff_ms` must pass between two lifts.
const PROMPT_LIFTS: u32 = 5;
/// The time after which a refused failover is tried again although the probes show no change.
const REPEAT_AFTER_MS: u64 = 300_000;

/// The clusters whose latest failover has not chosen a candidate.
#[derive(Debug, Default)]
pub(super) struct UndecidedFailovers(BTreeMap<ClusterId, UndecidedFailover>);

#[derive(Debug, Default)]
struct UndecidedFailover {
    recovery: u64,
    next_check_ms: u64,
    next_proposal_ms: u64,
    /// Whether a decision from the probes was a refusal since the recovery started.
    was_refused: bool,
    /// Whether the end of this recovery's backoff was proposed.
    is_lifting: bool,
    /// The number of backoffs that were lifted during this failure, and the time of the last one.
    lifts: (u32, u64),
    peer_watermarks: PeerWatermarks,
}

/// The state of a failover without a candidate in the log.
#[derive(Clone, Copy)]
struct Logged {
    recovery: u64,
    is_aborted: bool,
    /// Whether some leader has recorded that the failover was refused.
    is_refusal_recorded: bool,
    is_backing_off: bool,
    retry_backoff_ms: u64,
}

impl Logged {
    fn read(state: &State, id: &ClusterId) -> Option<Self> {
        let cluster = state.clusters.get(id)?;
        let recovery = state.undecided_failover(cluster)?;
        Some(Self {
            recovery: recovery.id,
            is_aborted: recovery.undo.is_some(),
            is_refusal_recorded: state.requests.contains_key(&refusal_request_id(recovery.id)),
            is_backing_off: cluster.retry_not_before_ms > state.log_time_ms,
            retry_backoff_ms: state.policy_of(id).retry_backoff_ms,
        })
    }
}

/// Returns the request id that makes the record of a refusal take effect once, whichever leader proposes it.
fn refusal_request_id(recovery: u64) -> String {
    format!("refused-failover-{recovery}")
}

impl Leader {
    /// Returns whether the cluster's latest recovery is a failover that was refused a short while ago.
    pub(super) fn was_just_refused(&self, cluster: &Cluster) -> bool {
        let wall_ms = self.context.ports.host.wall_ms();
        self.context.read(|state| {
            state.undecided_failover(cluster).is_some_and(|recovery| {
                state.requests.contains_key(&refusal_request_id(recovery.id))
                    && wall_ms.abs_diff(recovery.started_wall_ms) < REPEAT_AFTER_MS
            })
        })
    }

    /// Follows a cluster's latest failover if it has no candidate. Call it whenever a node reports a failure of
    /// the primary or the log changes the cluster.
    pub(super) fn follow_undecided_failover(&mut self, id: &ClusterId) {
        let Some(logged) = self.context.read(|state| Logged::read(state, id)) else {
            self.undecided.0.remove(id);
            return;
        };
        let now_ms = self.context.now_ms();
        let failover = self.undecided.0.entry(id.clone()).or_default();
        if failover.recovery != logged.recovery {
            *failover = UndecidedFailover {
                recovery: logged.recovery,
                next_check_ms: if logged.is_aborted { now_ms } else { now_ms + CHECK_INTERVAL_MS },
                lifts: failover.lifts,
                peer_watermarks: failover.peer_watermarks.clone(),
                ..UndecidedFailover::default()
            };
        }
        if logged.is_aborted && !logged.is_backing_off {
            if std::mem::take(&mut failover.is_lifting) {
                self.queue_if_agreed(id);
            }
            return;
        }
        if now_ms < failover.next_check_ms {
            return;
        }
        // Without the other voters' watermarks, the decision could differ from the real one.
        let Some(watermarks) = failover.peer_watermarks.latest(&self.context, id) else { return };
        let Some(mut probes) = self.observer.latest(id).map(probes) else { return };
        watermarks.into_iter().for_each(|watermarks| probes.known.merge_watermarks(watermarks));
        let is_refused = self.context.read(|state| {
            let servers = &self.context.ports.servers;
            state.clusters.get(id).is_some_and(|cluster| {
                readiness::promotion_refusal(quorate_core::plan::view::ClusterView {
                    state,
                    cluster,
                    probes: &probes,
                })
                .is_some()
                    || readiness::unresolved_refusal(cluster, |at| servers.has_stopped_resolving(at))
                        .is_some()
            })
        });
        failover.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        failover.was_refused |= is_refused;
        self.settle_refusal(id, logged, !is_refused);
    }

    /// Lifts the backoff of a refused failover whose primary has come back, so that it does not delay the failover
    /// after another failure.
    pub(super) fn on_refused_failure_over(&mut self, id: &ClusterId) {
        if let Some(logged) = self.context.read(|state| Logged::read(state, id)) {
            self.settle_refusal(id, logged, true);
        }
        if self
            .context
            .read(|state| state.clusters.get(id).is_none_or(|cluster| cluster.active_recovery.is_none()))
        {
            self.undecided.0.remove(id);
        }
    }

    /// Records that an aborted failover was refused, and lifts its backoff if the refusal `is_over`.
    fn settle_refusal(&mut self, id: &ClusterId, logged: Logged, is_over: bool) {
        let (recovery, now_ms) = (logged.recovery, self.context.now_ms());
        let Some(failover) = self.undecided.0.get_mut(id).filter(|failover| failover.recovery == recovery)
        else {
            return;
        };
        let was_refused = logged.is_aborted && (failover.was_refused || logged.is_refusal_recorded);
        if !was_refused || now_ms < failover.next_proposal_ms && (failover.is_lifting || !is_over) {
            return;
        }
        let (count, last_ms) = failover.lifts;
        let may_lift = failover.is_lifting
            || count < PROMPT_LIFTS
            || now_ms.saturating_sub(last_ms) >= logged.retry_backoff_ms;
        let lifts =
            is_over && logged.is_backing_off && may_lift && !is_injected(Mutant::BackoffOutlastsCause);
        if lifts && !std::mem::replace(&mut failover.is_lifting, true) {
            tracing::info!(cluster = %id, recovery, "the failover is no longer refused: ending its backoff");
            failover.lifts = (count + 1, now_ms);
        }
        if !lifts && logged.is_refusal_recorded {
            return;
        }
        failover.next_proposal_ms = now_ms + PROPOSAL_RETRY_MS;
        let record = (Change::RecordRefusal { recovery }, Some(refusal_request_id(recovery)));
        let changes = [
            (!logged.is_refusal_recorded).then_some(record),
            lifts.then_some((Change::LiftBackoff { recovery }, None)),
        ];
        let (group, term) = (self.context.group.clone(), self.leadership.term);
        self.work.spawn(self.context.task(async move {
            for (change, request_id) in changes.into_iter().flatten() {
                let command = change.name();
                if let Err(error) = group.propose(term, change, SYSTEM_USER, request_id).await {
                    return tracing::info!(command, recovery, %error, "could not record a refused failover; will retry");
                }
            }
        }));
    }
}
