//! Derives the facts that the primary's problem table uses: whether this node reaches the primary, and what
//! each replica shows about it. It makes no decisions.

use super::{
    Evidence, PrimaryEvidence, ReplicaEvidence,
    commit_stall::{self, CommitStall},
    cut_off,
    observation::{Observation, ProbeResult},
    orchestrator::ReplicaSummary,
    problem::View,
    replica_evidence::{self, ReplicaView},
};
use crate::{
    mutant::{Mutant, is_injected},
    structure::{
        Member, MemberState,
        rejoin_tasks::{RejoinCause, RejoinTaskStage},
    },
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, policy::Policy, server::ServerId};

/// The primary's reachability from this node. Any new response resets it to `Answering`, even after a
/// restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reachability {
    /// The primary responds.
    Answering,
    /// The primary has not responded for two probe intervals, which is not yet long enough for a verdict.
    Pausing,
    /// The primary has not responded for long enough for a verdict.
    Silent {
        /// The error, if the probe did not get as far as the server (routing, DNS, TLS). The fault may then
        /// be on this node.
        trouble: Option<String>,
    },
    /// The primary sends its handshake but has not responded to queries for long enough for a verdict.
    Stalled,
    /// The primary refuses connections or is shutting down.
    Gone {
        /// A description of the failure.
        how: String,
    },
    /// The primary has too many connections.
    Saturated,
    /// The primary rejects the login, or a grant is missing.
    LoginFailed {
        /// The server's error message.
        why: String,
    },
    /// A different server responds at the primary's address.
    WrongIdentity {
        /// The identity of that server.
        seen: String,
    },
    /// This node has no recent probe result.
    Unknown { why: String },
}

/// The input of the primary's problem table.
#[derive(Debug)]
pub struct PrimaryView<'a> {
    pub primary: &'a Member,
    /// Whether this node can reach the primary.
    pub reach: Reachability,
    /// Milliseconds since the primary's last sign of life, or since this node started to watch it.
    pub silent_ms: Option<u64>,
    /// The length of the longest recent period without a response.
    pub recent_pause_ms: u64,
    /// The primary's facts, if it responds.
    pub facts: Option<&'a ServerFacts>,
    /// The primary's stalled commits, if it is alive and has any.
    pub commit_stall: Option<CommitStall>,
    /// For how long the primary's commits have waited for replicas that cannot reach it.
    pub cut_off_ms: Option<u64>,
    /// The direct replicas that count as evidence. Quarantined and replaced members are excluded.
    ///
    /// Replicas in downtime are excluded too, unless the primary does not respond and no other replica has
    /// evidence; one of them is then promoted as a last resort. If no direct replica responds, the
    /// second-tier replicas that have lost their source are added. So is the candidate of a failed recovery.
    pub replicas: Vec<ReplicaView<'a>>,
    /// Whether any direct replica receives from the primary. Replicas that are out of service count too.
    pub heard_by_any: bool,
    /// The members without a recent probe result. A failed probe is a result; a missing one proves nothing.
    pub unseen: Vec<&'a ServerId>,
    /// Whether an urgent probe round has ended without a response since the primary's last sign of life.
    pub urgent_round_done: bool,
    /// Whether a failover or switchover is running, or the probe results are still settling after one. The
    /// changes that it makes are not reported as problems.
    pub recovery_runs: bool,
    pub policy: &'a Policy,
}

/// A probe result is stale after this many probe intervals plus one second.
const FRESH_INTERVALS: u64 = 3;
/// Probes time out much sooner than this, so one that takes longer indicates a fault on this node.
const STUCK_MS: u64 = 10_000;

impl<'a> PrimaryView<'a> {
    /// Derives the facts. Returns `None` if the cluster has no recorded primary.
    pub fn new(view: &View<'a>) -> Option<Self> {
        let primary = view.cluster.primary_member()?;
        let PrimaryProbeState { observation, last_alive_ms, silent_ms, urgent_round_done, reach } =
            PrimaryProbeState::new(view, primary);
        let all: Vec<ReplicaView<'a>> = view
            .cluster
            .replicas_of(&primary.server)
            .map(|member| replica_evidence::evaluate(view, primary, &reach, last_alive_ms, member))
            .collect();
        let heard_by_any = all.iter().any(|r| r.sign == ReplicaEvidence::Connected);
        let commit_stall = observation.and_then(|seen| match reach {
            Reachability::Answering => seen.pending_commits.stall(),
            Reachability::Saturated => commit_stall::while_unread(view.cluster, seen, &all),
            Reachability::Pausing | Reachability::Stalled | Reachability::Silent { .. } if heard_by_any => {
                commit_stall::while_unread(view.cluster, seen, &all)
            }
            _ => None,
        });
        let unseen =
            view.cluster.members.keys().filter(|id| !has_result(view, id, &primary.server)).collect();
        let mut replicas: Vec<ReplicaView<'a>> = all.into_iter().filter(|r| in_service(view, r)).collect();
        let is_in_downtime = |r: &ReplicaView<'_>| view.downtimes.contains_key(&r.member.server);
        let has_evidence =
            |r: &ReplicaView<'_>| !is_in_downtime(r) && (r.receives || r.sign == ReplicaEvidence::Lost);
        if reach == Reachability::Answering || replicas.iter().any(has_evidence) {
            replicas.retain(|r| !is_in_downtime(r));
        }
        if reach != Reachability::Answering && replicas.iter().all(|r| r.sign == ReplicaEvidence::Unreachable)
        {
            replicas.extend(second_tier(view, &reach, last_alive_ms, &replicas));
        }
        if reach != Reachability::Answering {
            let evaluate = |member| replica_evidence::evaluate(view, primary, &reach, last_alive_ms, member);
            replicas
                .extend(failed_candidates(view).map(evaluate).filter(|candidate| candidate.facts.is_some()));
        }
        Some(Self {
            primary,
            silent_ms,
            recent_pause_ms: observation.and_then(|o| o.recent_pause_ms).unwrap_or(0),
            facts: observation.filter(|_| reach == Reachability::Answering).and_then(|o| o.facts.as_deref()),
            commit_stall,
            cut_off_ms: cut_off::for_ms(view.cluster, view.observations)
                .filter(|_| reach == Reachability::Answering),
            replicas,
            reach,
            heard_by_any,
            unseen,
            urgent_round_done,
            recovery_runs: view.recoveries_running,
            policy: view.policy,
        })
    }

    /// Returns for how long the primary has responded without completing its commits.
    pub fn cannot_commit_ms(&self) -> Option<u64> {
        self.commit_stall.map(|stall| stall.for_ms).or(self.cut_off_ms)
    }

    /// Returns the number of replicas with this evidence.
    pub fn count(&self, evidence: ReplicaEvidence) -> usize {
        self.replicas.iter().filter(|r| r.sign == evidence).count()
    }

    /// Returns the number of replicas that this node reaches.
    pub fn reached(&self) -> usize {
        self.replicas.len() - self.count(ReplicaEvidence::Unreachable)
    }

    /// Returns the number of replicas whose IO and SQL threads both run.
    pub fn replicating(&self) -> usize {
        self.replicas.iter().filter(|r| r.receives && r.applies).count()
    }

    /// Returns the counts from which orchestrator's problem name is chosen.
    pub fn replica_summary(&self) -> ReplicaSummary {
        let lags = |replica: &&ReplicaView<'_>| replica.lag_s.is_some_and(|lag| lag > self.policy.lag_s);
        ReplicaSummary {
            all: self.replicas.len(),
            answer: self.reached(),
            replicate: self.replicating(),
            cannot_connect: self.count(ReplicaEvidence::Lost),
            lag: self.replicas.iter().filter(lags).count(),
            ..ReplicaSummary::default()
        }
    }

    /// Returns the running replicas that have applied their relay log and still lack transactions that they
    /// wrote themselves, each with the missing set.
    pub fn replicas_missing_own_writes(&self) -> Vec<(&ReplicaView<'a>, GtidSet)> {
        let Some(primary) = self.facts else { return Vec::new() };
        let following = self.replicas.iter().filter(|replica| replica.receives && replica.applies);
        following
            .filter_map(|replica| {
                let facts = replica.facts.filter(|_| replica.applied)?;
                // A co-primary's latest writes may have reached the primary since the co-primary was read.
                let from_replica = primary.channel_from(&facts.identity, &replica.member.address, "");
                if from_replica.is_some_and(|channel| channel.replicates()) {
                    return None;
                }
                let lost = facts.executed.missing_own_writes(&facts.identity, &primary.executed);
                (!lost.is_empty()).then_some((replica, lost))
            })
            .collect()
    }

    /// Returns whether the primary refuses connections or has not responded for `silence_ms`.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.reach, Reachability::Silent { .. } | Reachability::Gone { .. } | Reachability::Stalled)
    }

    /// Returns whether the primary has been unresponsive for long enough for a verdict on soft evidence.
    pub fn is_silence_confirmed(&self) -> bool {
        let needed = self.policy.silence_ms.saturating_add(self.policy.soft_confirm_for_ms);
        self.silent_ms.is_some_and(|silent| silent >= needed)
    }

    /// Returns whether the evidence is hard: the primary refuses connections or is shutting down, at least
    /// one replica is reachable, and all reachable replicas have lost it.
    pub fn has_hard_evidence(&self) -> bool {
        let lost = self.count(ReplicaEvidence::Lost);
        let confirmed = self.policy.hard_confirm_for_ms == 0
            || self.silent_ms.is_some_and(|silent| silent >= self.policy.hard_confirm_for_ms);
        matches!(self.reach, Reachability::Gone { .. })
            && lost > 0
            && lost == self.reached()
            && !self.heard_by_any
            && confirmed
    }

    /// Returns whether only a canary check (restarting one replica's IO thread) can decide. The primary does
    /// not respond, no replica has lost it, and the replicas that report a connection have a heartbeat period
    /// too long to confirm that.
    pub fn needs_canary(&self) -> bool {
        let mut unproven = self.replicas.iter().filter(|r| r.sign == ReplicaEvidence::Unproven).peekable();
        self.is_unreachable()
            && self.is_silence_confirmed()
            && self.count(ReplicaEvidence::Lost) == 0
            && !self.heard_by_any
            && unproven.peek().is_some()
            && unproven.all(|r| r.long_heartbeat && r.probed_since)
    }

    /// Returns the evidence for a verdict.
    pub fn evidence(&self, text: String) -> Evidence {
        let for_ms = self.silent_ms.unwrap_or(0);
        let primary = match (&self.reach, self.cannot_commit_ms()) {
            (_, Some(for_ms)) => PrimaryEvidence::CannotCommit { for_ms },
            (Reachability::Gone { how }, _) => PrimaryEvidence::Gone { how: how.clone() },
            _ => PrimaryEvidence::Silent { for_ms },
        };
        Evidence {
            primary,
            replicas: self.replicas.iter().map(|r| (r.member.server.clone(), r.sign)).collect(),
            hard: self.has_hard_evidence(),
            urgent_round_done: self.urgent_round_done && self.is_unreachable(),
            needs_canary: self.needs_canary(),
            text,
        }
    }
}

/// Returns the candidates of failed recoveries that are back and fenced. A failover can still promote them.
fn failed_candidates<'a>(view: &View<'a>) -> impl Iterator<Item = &'a Member> + use<'a> {
    let cluster = view.cluster;
    let tasks = view.rejoin_tasks.values().filter(move |task| {
        (&task.cluster, task.epoch) == (&cluster.id, cluster.epoch)
            && (task.cause, &task.stage) == (RejoinCause::Replaced, &RejoinTaskStage::Fenced)
    });
    tasks.filter_map(|task| cluster.members.get(&task.target.server))
}

/// Returns the second-tier replicas that show that the unreachable direct replicas are really down: at least
/// one has just lost its source, and none still receives. This node is then not merely partitioned, and there
/// is a server to promote.
fn second_tier<'a>(
    view: &View<'a>,
    reach: &Reachability,
    last_alive_ms: Option<u64>,
    direct_replicas: &[ReplicaView<'a>],
) -> Vec<ReplicaView<'a>> {
    let mut all = Vec::new();
    for source in direct_replicas.iter().map(|replica| replica.member) {
        let replicas = view
            .cluster
            .replicas_of(&source.server)
            .filter(|m| view.cluster.primary.as_ref() != Some(&m.server));
        all.extend(
            replicas.map(|member| replica_evidence::evaluate(view, source, reach, last_alive_ms, member)),
        );
    }
    let receives = all
        .iter()
        .any(|replica| matches!(replica.sign, ReplicaEvidence::Connected | ReplicaEvidence::Unproven));
    all.retain(|replica| replica.sign == ReplicaEvidence::Lost && in_service(view, replica));
    if receives { Vec::new() } else { all }
}

/// Returns whether the primary responds and its commits are not stalled. In this usual case the replicas need
/// not be analyzed.
pub(super) fn answers_and_commits(view: &View<'_>) -> bool {
    let primary = view.cluster.primary_member();
    primary.is_some_and(|primary| {
        let PrimaryProbeState { observation, reach, .. } = PrimaryProbeState::new(view, primary);
        reach == Reachability::Answering && !observation.is_some_and(Observation::commits_may_hang)
    })
}

/// The primary's state according to this node's own probes, without evidence from replicas.
struct PrimaryProbeState<'a> {
    observation: Option<&'a Observation>,
    last_alive_ms: Option<u64>,
    silent_ms: Option<u64>,
    urgent_round_done: bool,
    reach: Reachability,
}

impl<'a> PrimaryProbeState<'a> {
    fn new(view: &View<'a>, primary: &Member) -> Self {
        let observation = view.observations.get(&primary.server);
        let last_alive_ms = observation.and_then(last_sign_of_life_ms);
        let silent_ms = observation
            .and_then(|o| last_alive_ms.or(o.watched_since_ms))
            .map(|since| view.now_ms.saturating_sub(since));
        let urgent_round_done =
            view.urgent_round_done_ms.is_some_and(|done| last_alive_ms.is_none_or(|l| done > l));
        let reach = match observation {
            Some(o) => reachability(o, view, silent_ms, urgent_round_done),
            None => Reachability::Unknown { why: "this node has not probed the primary yet".into() },
        };
        Self { observation, last_alive_ms, silent_ms, urgent_round_done, reach }
    }
}

/// Returns the time of the server's last sign of life. An error that the server itself sends counts as one.
pub(super) fn last_sign_of_life_ms(observation: &Observation) -> Option<u64> {
    let by_attempt =
        observation.last_attempt.as_ref().filter(|(_, result)| is_sign_of_life(result)).map(|(at, _)| *at);
    observation.answered_ms.max(by_attempt)
}

fn is_sign_of_life(result: &ProbeResult) -> bool {
    matches!(
        result,
        ProbeResult::Answered
            | ProbeResult::TooManyConnections
            | ProbeResult::LoginFailed { .. }
            | ProbeResult::WrongIdentity { .. }
    )
}

fn reachability(
    observation: &Observation,
    view: &View<'_>,
    silent_ms: Option<u64>,
    urgent_round_done: bool,
) -> Reachability {
    if let Some(why) = stale_reason(observation, view.now_ms, view.policy.primary_probe_interval_ms) {
        return Reachability::Unknown { why };
    }
    // Ignore an attempt that ended before the last response.
    let after = |at: u64| observation.answered_ms.is_none_or(|answered| at >= answered);
    let last_result =
        observation.last_attempt.as_ref().filter(|(at, _)| after(*at)).map(|(_, last_result)| last_result);
    let silent_long = silent_ms.is_some_and(|ms| ms >= view.policy.silence_ms)
        && was_probed_in_vain(observation, view, last_result);
    match last_result {
        Some(ProbeResult::Refused) => Reachability::Gone { how: "connection refused".into() },
        Some(ProbeResult::ShuttingDown) => Reachability::Gone { how: "server shutting down".into() },
        Some(ProbeResult::Silent { .. }) if is_injected(Mutant::TimeoutIsDeath) => {
            Reachability::Gone { how: "timed out".into() }
        }
        Some(ProbeResult::TooManyConnections) if is_injected(Mutant::SaturatedIsDead) => {
            Reachability::Gone { how: "too many connections".into() }
        }
        Some(ProbeResult::Failed { why }) if silent_long => {
            Reachability::Silent { trouble: Some(why.clone()) }
        }
        // A persistent connection received its handshake long ago. Only a new connection, which the urgent
        // round opens, distinguishes a stalled server from a silent one.
        Some(ProbeResult::Silent { greeted: true }) if silent_long && !urgent_round_done => {
            Reachability::Stalled
        }
        _ if silent_long => Reachability::Silent { trouble: None },
        Some(ProbeResult::TooManyConnections) => Reachability::Saturated,
        Some(ProbeResult::LoginFailed { why }) => Reachability::LoginFailed { why: why.clone() },
        Some(ProbeResult::WrongIdentity { seen }) => Reachability::WrongIdentity { seen: seen.clone() },
        _ if last_sign_of_life_ms(observation).is_none() => {
            Reachability::Unknown { why: "the primary has not responded to this node yet".into() }
        }
        _ if silent_ms.is_some_and(|ms| ms < 2 * view.policy.primary_probe_interval_ms) => {
            Reachability::Answering
        }
        _ => Reachability::Pausing,
    }
}

/// Returns whether a probe was actually sent and got no response. Otherwise the silence says nothing about
/// the server.
fn was_probed_in_vain(observation: &Observation, view: &View<'_>, last_result: Option<&ProbeResult>) -> bool {
    let unanswered = last_result.is_some_and(|last_result| !is_sign_of_life(last_result));
    let waited = observation.waiting_since_ms.map(|since| view.now_ms.saturating_sub(since));
    unanswered || waited.is_some_and(|ms| ms >= view.policy.silence_ms / 2)
}

/// Returns why this node's probe results for a server are stale, if they are.
fn stale_reason(observation: &Observation, now_ms: u64, interval_ms: u64) -> Option<String> {
    if let Some(since) = observation.waiting_since_ms {
        let waited = now_ms.saturating_sub(since);
        return (waited > STUCK_MS).then(|| format!("the current probe has been stuck for {waited} ms"));
    }
    let Some(last) = observation.answered_ms.max(observation.last_attempt.as_ref().map(|(at, _)| *at)) else {
        return Some("the server has not been probed yet".into());
    };
    let age = now_ms.saturating_sub(last);
    (age > fresh_for_ms(interval_ms)).then(|| format!("the last probe result is {age} ms old"))
}

/// Returns how long a probe result stays valid for a server that is probed at this interval.
pub(super) fn fresh_for_ms(interval_ms: u64) -> u64 {
    FRESH_INTERVALS * interval_ms + 1_000
}

/// Returns whether this node has a recent probe result for the server, successful or not.
fn has_result(view: &View<'_>, server: &ServerId, primary: &ServerId) -> bool {
    let interval = match server == primary {
        true => view.policy.primary_probe_interval_ms,
        false => view.policy.replica_probe_interval_ms,
    };
    let Some(o) = view.observations.get(server) else { return false };
    let ever = o.answered_ms.is_some() || o.last_attempt.is_some();
    ever && stale_reason(o, view.now_ms, interval).is_none()
}

/// Returns whether a replica counts: it is not quarantined or replaced, and has not been unreachable for
/// longer than `member_lost_after_ms`.
fn in_service(view: &View<'_>, replica: &ReplicaView<'_>) -> bool {
    let is_out_of_service =
        matches!(replica.member.state, MemberState::Quarantined { .. } | MemberState::Replaced);
    let limit = view.policy.member_lost_after_ms;
    let vanished = limit > 0
        && replica.sign == ReplicaEvidence::Unreachable
        && replica.unheard_ms.is_some_and(|ms| ms > limit);
    !is_out_of_service && !vanished
}
