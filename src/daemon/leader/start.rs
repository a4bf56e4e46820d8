//! Evaluates the nodes' verdicts and proposes the start of a recovery.

use std::time::Duration;

use super::{Leader, Message, ProposalTime, StartError, StartReply};
use crate::{
    core::{
        agreement::{self, AgreedFailure, DatedVerdict, VoteContext},
        analysis::{Code, Finding, Repair, Verdict, rows},
        plan::revoked,
        refusal::Refusal,
        replicated::{Change, Outcome, RecoveryKind, State, command::StartRecovery},
        structure::{Cluster, Durability},
    },
    daemon::{context::NodeContext, group::SYSTEM_USER, observer::ObserverHandle, pause_point},
    model::server::ClusterId,
    raft::{Committed, ProposeError},
};

/// Minimum delay between two urgent probe rounds on the same cluster.
const ROUND_INTERVAL_MS: u64 = 150;

impl Leader {
    /// Handles a node's verdict. A verdict of unknown age is not counted, but can still trigger an urgent
    /// probe round.
    pub(super) fn on_verdict(&mut self, verdict: Verdict, judged_ms: Option<u64>) {
        if !self.leadership.is_leader {
            return;
        }
        let cluster = verdict.cluster.clone();
        self.log_verdict(&verdict);
        if verdict.finding == Finding::Healthy {
            self.on_primary_reachable(&cluster, &format!("node {}", verdict.node));
        }
        // An urgent round only tests whether the primary responds, which a primary with stalled commits does.
        let failing = verdict.failure().is_some_and(|(_, code, _)| {
            rows::repair(code) != Repair::Nothing && code != Code::PrimaryCannotCommit
        });
        let needs_canary = verdict.failure().is_some_and(|(_, _, evidence)| evidence.needs_witness);
        self.verdicts.insert(verdict, judged_ms);
        self.start_if_agreed(&cluster);
        self.abort_if_primary_recovered(&cluster);
        self.start_canary_if_agreed(&cluster);
        if (failing || needs_canary) && !self.verdicts.starting.contains(&cluster) {
            self.start_urgent_round(&cluster);
        }
    }

    /// Logs a changed verdict in the background, for operators and to record each node's latest sequence
    /// number.
    fn log_verdict(&mut self, verdict: &Verdict) {
        let key = (verdict.cluster.clone(), verdict.node);
        let label = verdict.label();
        let logged_label = self.context.read(|state| {
            state
                .verdicts
                .get(&verdict.cluster)
                .and_then(|by_node| by_node.get(&verdict.node))
                .map(Verdict::label)
        });
        let now = self.context.now_ms();
        // The same verdict is not proposed again while an earlier proposal may still be committed.
        let pending =
            self.logged.get(&key).is_some_and(|(l, at)| *l == label && now.saturating_sub(*at) < 5_000);
        let has_changed = logged_label.as_ref() != Some(&label) && !pending;
        if has_changed || self.log_is_behind(verdict) {
            self.logged_sequences.note_logged(verdict.node, verdict.sequence);
            self.logged.insert(key, (label, now));
            self.commit_in_background(Change::ReportVerdict { verdict: verdict.clone() });
        }
    }

    /// Returns whether the log is so far behind that a restarted node could reuse sequence numbers.
    fn log_is_behind(&mut self, verdict: &Verdict) -> bool {
        let (context, node) = (&self.context, verdict.node);
        let newest = |state: &State| {
            state
                .verdicts
                .values()
                .filter_map(|by_node| by_node.get(&node))
                .map(|v| v.sequence)
                .max()
                .unwrap_or(0)
        };
        self.logged_sequences.is_behind(node, verdict.sequence, || context.read(newest))
    }

    /// Proposes a failover if the current verdicts justify one and nothing refuses it.
    pub(super) fn start_if_agreed(&mut self, id: &ClusterId) {
        if self.verdicts.starting.contains(id) {
            return;
        }
        let proposed = ProposalTime::now(&self.context);
        let dated_verdicts = self.verdicts.dated_verdicts(id, proposed.boottime_ms);
        let Some((cluster, agreed, blocking_refusal)) = self.agreed(id, &dated_verdicts) else {
            if self.primary_is_back(id, &dated_verdicts) {
                self.refusals.forget(id);
                self.on_failure_over(id);
            }
            return;
        };
        let is_locked =
            |state: &State| state.recovery_lock_refusal(&cluster, RecoveryKind::Failover).is_some();
        if rows::repair(agreed.code) == Repair::Nothing || self.context.read(is_locked) {
            return;
        }
        self.on_failure_agreed(&cluster, agreed.code, blocking_refusal.as_ref());
        if let Some(refusal) = blocking_refusal {
            self.report_refusal(id, &refusal);
            return;
        }
        if !self.pre_hooks_passed(&cluster, agreed.code) {
            return;
        }
        let start = start_command(&cluster, &agreed, RecoveryKind::Failover, dated_verdicts);
        self.propose_start((start, proposed), SYSTEM_USER.into(), None, None);
    }

    /// Returns whether the latest verdicts of a majority call the primary healthy. Their age is ignored,
    /// because healthy verdicts are repeated too rarely to be fresh at the same time under every policy.
    fn primary_is_back(&self, id: &ClusterId, dated_verdicts: &[DatedVerdict]) -> bool {
        self.context.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return false };
            cluster.primary.as_ref().is_some_and(|primary| {
                let vote_context = state.vote_context(id, cluster.epoch, primary);
                agreement::is_healthy_again(
                    &VoteContext { fresh_for_ms: u64::MAX, newest: None, ..vote_context },
                    dated_verdicts,
                )
            })
        })
    }

    /// Returns the cluster, the failure on which a majority agrees if a failover is due for it, and the
    /// suspension or rate limit that refuses the failover, if any.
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
            let refusal = state
                .suspension_refusal(cluster)
                .or_else(|| state.automatic_rate_refusal(cluster, agreed.class));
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
        let response = match result {
            Ok(Committed { outcome: Outcome::Done { id: recovery, .. }, term, .. }) => {
                self.refusals.forget(id);
                self.begin_recovery(recovery, term, proposed);
                Ok(recovery)
            }
            Ok(Committed { outcome: Outcome::Refused(refusal), .. }) => {
                if reply.is_none() {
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
            self.log_verdict(&verdict);
            self.verdicts.insert(verdict, Some(called_ms));
        }
        self.start_if_agreed(id);
        self.start_canary_if_agreed(id);
        self.check_awaiting_recoveries();
    }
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
        .map_err(|why| tracing::debug!(node, why, "the node returned no verdict for the urgent probe round"))
        .ok()?;
    // Accept only the node's own verdict on the requested cluster, so that each voter is counted once.
    if verdict.node != node || &verdict.cluster != cluster {
        let (verdict_node, verdict_cluster) = (verdict.node, &verdict.cluster);
        tracing::warn!(node, verdict_node, %verdict_cluster, %cluster, "ignoring an urgent verdict that names another node or cluster");
        return None;
    }
    Some(verdict)
}

/// Builds the command that starts a recovery for an agreed failure, including the replicas to stop and the
/// semi-sync configuration.
pub fn start_command(
    cluster: &Cluster,
    agreed: &AgreedFailure,
    kind: RecoveryKind,
    evidence: Vec<DatedVerdict>,
) -> StartRecovery {
    StartRecovery {
        kind,
        cluster: cluster.id.clone(),
        class: agreed.class,
        code: Some(agreed.code),
        epoch: cluster.epoch,
        generation: cluster.generation,
        subject: cluster.primary.clone().expect("agreement is about a primary"),
        revoked: revoked::by_verdicts(cluster, &evidence),
        evidence,
        semi_sync: semi_sync(cluster),
        waived: Vec::new(),
        to: None,
        kill_writers: false,
    }
}

/// Returns the required number of acknowledgements and the semi-sync replicas, if semi-sync protects the
/// cluster.
pub fn semi_sync(cluster: &Cluster) -> Option<(u32, Vec<crate::model::server::ServerId>)> {
    match &cluster.durability {
        Durability::SemiSync { acks, ackers } => Some((*acks, ackers.clone())),
        _ => None,
    }
}

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::start_command as start_of;
