//! Evaluates the nodes' verdicts and proposes the start of a recovery.

use std::time::Duration;

use super::{Leader, Message, ProposalTime, StartError, StartReply};
use crate::{
    base::{context::NodeContext, group::SYSTEM_USER, pause_point},
    observe::observer::{ObserverHandle, readiness},
};
pub use quorate_core::plan::preview::{semi_sync, start_command};
use quorate_core::{
    agreement::{self, AgreedFailure, DatedVerdict},
    analysis::{Code, Finding, PrimaryEvidence, Repair, Verdict, rows},
    plan::{
        admission::Demand,
        live_primary, obstacles,
        proof::{self, PrimaryState},
        readiness::{Probes, promotion_refusal, would_strand_a_replica},
        view::ClusterView,
    },
    refusal::Refusal,
    replicated::{Change, Outcome, Recovery, RecoveryKind, State, command::StartRecovery},
    structure::Cluster,
};
use quorate_model::server::ClusterId;
use quorate_raft::{Committed, ProposeError};

/// How long after its timeout an urgent round still shows that a voter does not respond.
const ROUND_IS_CURRENT_MS: u64 = 100;
/// How long after a probe of the replicas an isolated node has noticed their silence and fenced the primary.
const ISOLATED_FENCE_MS: u64 = 1_500;
/// Minimum delay between two urgent probe rounds on the same cluster.
const ROUND_INTERVAL_MS: u64 = 150;

/// A failover that a majority's verdicts justify and that nothing refuses.
struct DueFailover {
    cluster: Cluster,
    agreed: AgreedFailure,
    evidence: Vec<DatedVerdict>,
    /// When the ages in `evidence` were computed.
    proposed: ProposalTime,
}

impl Leader {
    /// Handles a node's verdict. A verdict of unknown age is not counted, but can still trigger an urgent
    /// probe round.
    pub(super) fn on_verdict(&mut self, verdict: Verdict, judged_ms: Option<u64>) {
        if !self.leadership.is_leader {
            return;
        }
        let cluster = verdict.cluster.clone();
        let is_healthy = verdict.finding == Finding::Healthy;
        if is_healthy && self.running_recoveries.contains_key(&cluster) {
            self.on_primary_reachable(&cluster, &format!("node {}", verdict.node));
        }
        // An urgent round only tests whether the primary responds, which a primary with stalled commits does.
        let failing = verdict.failure().is_some_and(|(_, code, _)| {
            rows::repair(code) != Repair::Nothing && code != Code::PrimaryCannotCommit
        });
        let needs_canary = verdict.failure().is_some_and(|(_, _, evidence)| evidence.needs_canary);
        self.store_verdict(verdict, judged_ms);
        let had_failure = self.admission.is_waiting(&cluster)
            || self.refusals.has_refusal(&cluster)
            || self.hook_runs.has_failure(&cluster);
        if is_healthy && !had_failure {
            return;
        }
        self.queue_if_agreed(&cluster);
        if !is_healthy {
            self.follow_undecided_failover(&cluster);
        }
        self.start_canary_if_agreed(&cluster);
        if needs_canary {
            self.check_for_outage(&cluster);
        }
        if (failing || needs_canary) && !self.is_failure_handled(&cluster) {
            self.start_urgent_round(&cluster);
        }
    }

    fn store_verdict(&mut self, verdict: Verdict, judged_ms: Option<u64>) {
        let now_ms = self.context.now_ms();
        let is_starting = self.verdicts.starting.contains(&verdict.cluster);
        self.context.read(|state| self.verdict_log.note(state, &verdict, is_starting, now_ms));
        if self.active.contains(&verdict.cluster) {
            self.concerned.insert(verdict.cluster.clone());
        }
        self.verdicts.insert(verdict, judged_ms);
    }

    /// Returns whether a failover of the cluster is waiting, starting or running, so that more evidence of the
    /// failure would change nothing.
    fn is_failure_handled(&self, id: &ClusterId) -> bool {
        let is_failover =
            |recovery: &Recovery| recovery.kind != RecoveryKind::Switchover && !recovery.is_rolling_back();
        self.admission.is_waiting(id)
            || self.verdicts.starting.contains(id)
            || self.with_active_recovery(id, is_failover) == Some(true)
    }

    /// Queues a failover if the current verdicts justify one and nothing refuses it.
    pub(super) fn queue_if_agreed(&mut self, id: &ClusterId) {
        if self.due_failover(id).is_some() && !self.hook_runs.is_running(id) {
            self.enqueue(id, Demand::Start);
            self.check_for_outage(id);
        } else {
            self.admission.dequeue(id, Demand::Start);
        }
    }

    /// Runs the next pre-hook of an admitted failover or proposes its start, if the failover is still due.
    pub(super) fn start_admitted(&mut self, id: &ClusterId) {
        let Some(DueFailover { cluster, agreed, evidence, proposed }) = self.due_failover(id) else { return };
        if self.pre_hooks_passed(&cluster, agreed.code) {
            let start = start_command(&cluster, &agreed, RecoveryKind::Failover, evidence);
            self.propose_start((start, proposed), SYSTEM_USER.into(), None, None);
        } else if !self.hook_runs.is_running(id) {
            return;
        }
        self.admission.take_place(id, self.context.now_ms());
    }

    /// Returns the failover that the current verdicts justify, unless something refuses it. Reports the failure
    /// and the refusal.
    fn due_failover(&mut self, id: &ClusterId) -> Option<DueFailover> {
        let is_locked = |state: &State| {
            let cluster = state.clusters.get(id);
            cluster
                .is_some_and(|cluster| state.recovery_lock_refusal(cluster, RecoveryKind::Failover).is_some())
        };
        if self.verdicts.starting.contains(id) {
            return None;
        }
        let proposed = ProposalTime::current(&self.context);
        let evidence = self.verdicts.dated_verdicts(id, proposed.boottime_ms);
        let Some((cluster, agreed, blocking_refusal)) = self.agreed(id, &evidence) else {
            self.verdicts.veto_deadlines.remove(id);
            if self.primary_is_back(id, &evidence) {
                self.on_primary_back(id);
            }
            return None;
        };
        if rows::repair(agreed.code) == Repair::Nothing
            || self.context.read(is_locked)
            || !agreed.hard && self.context.read(|state| awaits_isolated_fence(state, id, &evidence))
            || self.awaits_veto(id, &agreed, &evidence)
        {
            return None;
        }
        let blocking_refusal = match blocking_refusal {
            None => self.refusal_from_probes(&cluster, agreed.code)?,
            refusal => refusal,
        };
        self.on_failure_agreed(&cluster, agreed.code, blocking_refusal.as_ref());
        let Some(refusal) = blocking_refusal else {
            return Some(DueFailover { cluster, agreed, evidence, proposed });
        };
        if !(matches!(refusal, Refusal::Breaker { .. }) && self.check_for_outage(id)) {
            self.report_refusal(id, &refusal);
        }
        None
    }

    /// Returns whether a voter without a fresh verdict may yet report that it reaches the primary, which would
    /// outweigh soft evidence. It gets the time of one urgent round.
    fn awaits_veto(&mut self, id: &ClusterId, agreed: &AgreedFailure, evidence: &[DatedVerdict]) -> bool {
        let has_heard_all = self.context.read(|state| {
            let fresh_for_ms = state.policy_of(id).verdict_fresh_for_ms;
            let fresh = || evidence.iter().filter(|dated| dated.age_ms < fresh_for_ms);
            state.voters.keys().all(|node| fresh().any(|dated| dated.verdict.node == *node))
        });
        if agreed.hard || agreed.code == Code::PrimaryCannotCommit || has_heard_all {
            self.verdicts.veto_deadlines.remove(id);
            return false;
        }
        let now_ms = self.context.now_ms();
        if !self.verdicts.veto_deadlines.contains_key(id) {
            if self.verdicts.rounds.get(id).is_none_or(|end_ms| now_ms > end_ms + ROUND_IS_CURRENT_MS) {
                self.verdicts.rounds.remove(id);
                self.start_urgent_round(id);
            }
            self.verdicts.veto_deadlines.insert(id.clone(), self.verdicts.rounds[id]);
        }
        now_ms < self.verdicts.veto_deadlines[id]
    }

    /// Returns why this node's probes show that the failover would make things worse, or would be refused again. The outer `None` means that
    /// this cannot be decided yet.
    fn refusal_from_probes(&mut self, cluster: &Cluster, code: Code) -> Option<Option<Refusal>> {
        let is_alive = code == Code::PrimaryCannotCommit;
        let mut probes = self.observer.latest(&cluster.id).map(readiness::probes);
        if let Some(probes) = probes.as_mut().filter(|_| !is_alive) {
            probes.known.primary = PrimaryState::Unreachable;
        }
        let observed = |probes| {
            self.context.read(|state| {
                obstacles::observed(ClusterView { state, cluster, probes }, RecoveryKind::Failover)
            })
        };
        if let Some(refusal) = probes.iter().flat_map(observed).next() {
            return Some(Some(refusal));
        }
        let is_repetition = self.was_just_refused(cluster);
        let is_futile = |probes: &Probes| {
            self.context.read(|state| {
                let view = ClusterView { state, cluster, probes };
                (is_repetition
                    || proof::is_in_doubt(state, cluster, &probes.known)
                    || would_strand_a_replica(view))
                    && promotion_refusal(view).is_some()
            })
        };
        if !is_alive && !probes.as_ref().is_some_and(is_futile) {
            return Some(None);
        }
        let (mut probes, peers) = (probes?, self.peer_watermarks.entry(cluster.id.clone()).or_default());
        peers
            .latest(&self.context, &cluster.id)?
            .into_iter()
            .for_each(|more| probes.known.merge_watermarks(more));
        let refusal = if is_alive { live_primary::refusal } else { promotion_refusal };
        Some(self.context.read(|state| refusal(ClusterView { state, cluster, probes: &probes })))
    }

    /// Forgets a failure that is over, so that the next one is reported again.
    pub(super) fn on_primary_back(&mut self, id: &ClusterId) {
        self.refusals.forget(id);
        self.peer_watermarks.remove(id);
        self.on_failure_over(id);
        self.on_refused_failure_over(id);
    }

    /// Returns whether the verdicts show that the primary's last failure is over.
    fn primary_is_back(&self, id: &ClusterId, dated_verdicts: &[DatedVerdict]) -> bool {
        self.context.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return false };
            cluster.primary.as_ref().is_some_and(|primary| {
                agreement::is_failure_over(&state.vote_context(id, cluster.epoch, primary), dated_verdicts)
            })
        })
    }

    /// Returns the cluster, the failure on which a majority agrees if a failover is due for it, and what
    /// in the log refuses the failover, if any.
    fn agreed(
        &self,
        id: &ClusterId,
        dated_verdicts: &[DatedVerdict],
    ) -> Option<(Cluster, AgreedFailure, Option<Refusal>)> {
        self.context.read(|state| {
            let cluster = state.clusters.get(id)?;
            let vote_context = state.vote_context(id, cluster.epoch, cluster.primary.as_ref()?);
            let agreed = agreement::agree(&vote_context, dated_verdicts).ok()?;
            let stalled_for_ms = state.policy_of(id).failover_stalled_commits_ms;
            if !agreement::is_failover_due(&agreed, state.voters.len(), dated_verdicts, stalled_for_ms) {
                return None;
            }
            let refusal = obstacles::recorded(state, cluster, RecoveryKind::Failover, &[]).into_iter().next();
            Some((cluster.clone(), agreed, refusal))
        })
    }

    pub(super) fn propose_start(
        &mut self,
        (start, proposed): (StartRecovery, ProposalTime),
        by: String,
        request_id: Option<String>,
        reply: Option<StartReply>,
    ) {
        let cluster = start.cluster.clone();
        self.verdicts.starting.insert(cluster.clone());
        let (group, term, inbox) = (self.context.group.clone(), self.leadership.term, self.inbox.clone());
        let node = self.context.node_id();
        self.work.spawn(self.context.task(async move {
            pause_point::hold(node, "start", "before").await;
            let result = group.propose(term, Change::StartRecovery(Box::new(start)), &by, request_id).await;
            let _ = inbox.send(Message::Started { cluster, proposed, result, reply }).await;
        }));
    }

    pub(super) fn on_start_committed(
        &mut self,
        id: &ClusterId,
        proposed: ProposalTime,
        result: Result<Committed, ProposeError>,
        reply: Option<StartReply>,
    ) {
        self.verdicts.starting.remove(id);
        self.concerned.insert(id.clone());
        let response = match result {
            Ok(Committed { outcome: Outcome::Done { id: recovery, .. }, term, .. }) => {
                self.refusals.forget(id);
                self.verdict_log.forget_proposals(id);
                self.verdict_log.expedite(id, self.context.now_ms());
                self.begin_recovery(recovery, term, proposed);
                self.record_watch(id, recovery);
                Ok(recovery)
            }
            Ok(Committed { outcome: Outcome::Refused(refusal), .. }) => {
                let may_be_exempt = matches!(refusal, Refusal::Breaker { .. }) && self.check_for_outage(id);
                if reply.is_none() && !may_be_exempt {
                    self.report_refusal(id, &refusal);
                }
                Err(StartError::Refused(refusal))
            }
            Ok(_) => {
                let what = "the start of the recovery returned no outcome".into();
                Err(StartError::NotCommitted(ProposeError::Unknown { what }))
            }
            Err(error) => {
                tracing::warn!(cluster = %id, %error, "could not commit the start of a recovery");
                Err(StartError::NotCommitted(error))
            }
        };
        if let Some(reply) = reply {
            let _ = reply.send(response);
        }
    }

    /// Records this node's readings of the old primary once a failover has ended, which date its outage.
    fn record_watch(&mut self, id: &ClusterId, recovery: u64) {
        let old_primary = self.context.read(|state| {
            let record = state.recoveries.get(&recovery).filter(|it| it.kind != RecoveryKind::Switchover)?;
            (state.feature_level > quorate_core::migrate::OLDEST_LEVEL)
                .then(|| record.old_primary.server.clone())
        });
        let watch = self.observer.views().with_observations(id, |all| {
            let seen = all.get(old_primary.as_ref()?)?;
            seen.watched_since_ms.zip(seen.answered_ms)
        });
        let Some((began_ms, answered_ms)) = watch.flatten() else { return };
        let (node, term) = (self.context.clone(), self.leadership.term);
        self.work.spawn(self.context.task(async move {
            node.wait_until(|state| state.recoveries.get(&recovery).is_none_or(|it| !it.running())).await;
            let [began_ms_ago, answered_ms_ago] =
                [began_ms, answered_ms].map(|at_ms| node.now_ms().saturating_sub(at_ms));
            if node.read(|state| state.recoveries.get(&recovery).is_some_and(|it| it.undo.is_none())) {
                // Without it, the outage is only known to have lasted at least as long as recorded.
                let _ = node
                    .group
                    .propose(
                        term,
                        Change::RecordWatch { recovery, began_ms_ago, answered_ms_ago },
                        SYSTEM_USER,
                        None,
                    )
                    .await;
            }
        }));
    }

    /// Asks every voter, including this node, to probe the cluster's primary at once.
    pub(super) fn start_urgent_round(&mut self, id: &ClusterId) {
        let (now, called_ms) = (self.context.now_ms(), self.context.boottime_ms());
        if self.verdicts.rounds.get(id).is_some_and(|since| now.saturating_sub(*since) < ROUND_INTERVAL_MS) {
            return;
        }
        let timeout_ms = self.context.read(|state| state.policy_of(id).urgent_round_ms);
        let busy_until = now + timeout_ms;
        self.verdicts.rounds.insert(id.clone(), busy_until);
        for node in self.context.ports.log.membership().voters {
            let (context, observer, inbox, cluster) =
                (self.context.clone(), self.observer.clone(), self.inbox.clone(), id.clone());
            self.work.spawn(self.context.task(async move {
                let verdict = request_urgent_verdict(&context, &observer, node, &cluster, timeout_ms).await;
                let _ = inbox.send(Message::RoundEnded { cluster, called_ms, verdict }).await;
            }));
        }
    }

    pub(super) fn round_ended(&mut self, id: &ClusterId, called_ms: u64, verdict: Option<Verdict>) {
        if !self.leadership.is_leader {
            return;
        }
        if let Some(verdict) = verdict {
            self.store_verdict(verdict, Some(called_ms));
        }
        self.queue_if_agreed(id);
        self.start_canary_if_agreed(id);
    }
}

/// Returns whether a node that is cut off with the primary may not have fenced it yet, although the policy asks for that.
fn awaits_isolated_fence(state: &State, id: &ClusterId, evidence: &[DatedVerdict]) -> bool {
    let policy = state.policy_of(id);
    let silences = evidence.iter().filter_map(|dated| match dated.verdict.failure()?.2.primary {
        PrimaryEvidence::Silent { for_ms } if dated.age_ms < policy.verdict_fresh_for_ms => Some(for_ms),
        _ => None,
    });
    let needed_ms = policy.replica_probe_interval_ms + ISOLATED_FENCE_MS;
    policy.demote_isolated_ms > 0 && silences.max().is_some_and(|for_ms| for_ms < needed_ms)
}

async fn request_urgent_verdict(
    context: &NodeContext,
    observer: &ObserverHandle,
    node: u64,
    cluster: &ClusterId,
    timeout_ms: u64,
) -> Option<Verdict> {
    if node == context.node_id() {
        return observer.urgent(cluster.clone(), timeout_ms).await;
    }
    // Allow 500 ms beyond the probe's timeout for the round trip.
    let limit = Duration::from_millis(timeout_ms + 500);
    let response =
        context.within(limit, context.ports.peers.urgent(node, cluster.clone(), timeout_ms)).await?;
    let verdict = response
        .map_err(|why| {
            tracing::debug!(
                node,
                why = why.to_string(),
                "the node returned no verdict for the urgent probe round"
            )
        })
        .ok()?;
    // Accept only the node's own verdict on the requested cluster, so that each voter is counted once.
    if verdict.node != node || &verdict.cluster != cluster {
        let (verdict_node, verdict_cluster) = (verdict.node, &verdict.cluster);
        tracing::warn!(node, verdict_node, %verdict_cluster, %cluster, "ignoring an urgent verdict that names another node or cluster");
        return None;
    }
    Some(verdict)
}
