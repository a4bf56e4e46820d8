//! The entry point of the analysis: one node's problems and verdict for one cluster, from its own probe
//! results.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Class, Code, Evidence, Finding, Repair, Severity,
    derive::{self, PrimaryView, Reachability},
    members,
    observation::{Observation, ProbeResult},
    orchestrator,
    rows::{ROWS, Row, STRUCTURE_ROWS},
};
use crate::{
    refusal::Refusal,
    structure::{Cluster, Suspension, rejoin_tasks::RejoinTask},
};
use quorate_model::{address::Address, policy::Policy, server::ServerId};

/// The input of the analysis: the recorded cluster, this node's probe results, the policy and the time.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    pub cluster: &'a Cluster,
    /// This node's probe results for each member.
    pub observations: &'a BTreeMap<ServerId, Observation>,
    pub policy: &'a Policy,
    /// The downtimes (`State::downtimes`). A replica in downtime normally does not count as evidence.
    pub downtimes: &'a BTreeMap<ServerId, Suspension>,
    /// The rejoin tasks (`State::rejoin_tasks`).
    pub rejoin_tasks: &'a BTreeMap<u64, RejoinTask>,
    /// This node's monotonic milliseconds, the clock of the observations.
    pub now_ms: u64,
    /// When this node's last urgent probe round (a probe of all members at once, when the primary is
    /// suspected) ended without a response from the primary. A handshake counts as a response.
    pub urgent_round_done_ms: Option<u64>,
    /// Whether a failover or switchover is running in this cluster, or the probe results are still settling
    /// after one.
    pub recoveries_running: bool,
    /// The members that an operation is changing. Their stopped replication is not reported as a problem.
    pub moving: &'a BTreeSet<ServerId>,
}

/// The value of [`View::moving`] when no operation is running.
pub static NO_SERVERS: BTreeSet<ServerId> = BTreeSet::new();

/// A problem of one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub code: Code,
    /// orchestrator's name for the problem, if it has one.
    pub orchestrator: Option<&'static str>,
    pub class: Class,
    pub severity: Severity,
    pub repair: Repair,
    /// The affected server.
    pub subject: ServerId,
    pub address: Address,
    /// A human-readable message.
    pub text: String,
    /// The evidence, if the problem concerns a primary that does not respond normally.
    pub evidence: Option<Evidence>,
    /// Whether only a canary check (restarting one replica's IO thread) can show if the primary is dead.
    pub needs_canary: bool,
}

/// Returns the primary's problems, followed by those of every server. `promotion_refusal` is the reason why a
/// failover would be refused now, if that was evaluated.
pub fn problems(view: &View<'_>, promotion_refusal: Option<&Refusal>) -> Vec<Problem> {
    let mut problems = primary_problems(view);
    problems.extend(members::problems(view, promotion_refusal));
    problems
}

/// Returns the first matching failure row and all matching structure rows. Returns nothing if the cluster has
/// no recorded primary.
pub fn primary_problems(view: &View<'_>) -> Vec<Problem> {
    let Some(derived) = PrimaryView::new(view) else { return Vec::new() };
    let failure = first_failure(&derived).into_iter();
    let structure = STRUCTURE_ROWS.iter().filter(|row| (row.applies)(&derived));
    failure.chain(structure).map(|row| problem(row, &derived)).collect()
}

/// Returns this node's finding on the primary. It reports a failure that needs a repair only if the node has
/// a recent probe result for every member; a failed probe counts as a result. Otherwise the finding is
/// `Blind`: this node has no verdict.
pub fn finding(view: &View<'_>) -> Finding {
    if derive::answers_and_commits(view) {
        return Finding::Healthy;
    }
    let Some(derived) = PrimaryView::new(view) else {
        return Finding::Blind { why: "the cluster has no known primary".into() };
    };
    if let Reachability::Unknown { why } = &derived.reach {
        return Finding::Blind { why: why.clone() };
    }
    match first_failure(&derived).filter(|row| row.code != Code::PausedPrimary) {
        Some(row) if row.class != Class::None && !derived.unseen.is_empty() => {
            Finding::Blind { why: unprobed_members_text(view, &derived) }
        }
        Some(row) => {
            let evidence = derived.evidence((row.says)(&derived));
            Finding::Failure { class: row.class, code: row.code, evidence }
        }
        // The evidence is incomplete: the silence is too short, the probe started too late, or the replicas
        // have not been probed since. But after a refused connection or an unanswered urgent round, this node
        // can no longer call the primary healthy.
        None if derived.urgent_round_done || derived.is_unreachable() || derived.is_silence_confirmed() => {
            let silent = derived.silent_ms.unwrap_or(0);
            Finding::Blind {
                why: format!("the primary last responded {silent} ms ago, which is too recent for a verdict"),
            }
        }
        None => Finding::Healthy,
    }
}

/// Returns whether the primary is suspected to have failed. The node then probes the replicas faster and
/// notifies the leader.
pub fn suspected(view: &View<'_>) -> bool {
    let Some(primary) = view.cluster.primary.as_ref() else { return false };
    let Some(observation) = view.observations.get(primary) else { return false };
    let ended = observation
        .last_attempt
        .as_ref()
        .filter(|(at, _)| observation.answered_ms.is_none_or(|answered| *at >= answered));
    let unanswered = ended.is_some_and(|(_, end)| {
        matches!(
            end,
            ProbeResult::Refused
                | ProbeResult::ShuttingDown
                | ProbeResult::Silent { .. }
                | ProbeResult::Closed
                | ProbeResult::Failed { .. }
        )
    });
    unanswered || suspected_from_ms(observation, view.policy).is_some_and(|from| view.now_ms >= from)
}

/// Returns the time at which the primary becomes suspected unless it responds again.
pub fn suspected_from_ms(primary: &Observation, policy: &Policy) -> Option<u64> {
    let since = derive::last_sign_of_life_ms(primary).or(primary.watched_since_ms)?;
    Some(since.saturating_add(2 * policy.primary_probe_interval_ms + 1))
}

fn first_failure(derived: &PrimaryView<'_>) -> Option<&'static Row> {
    ROWS.iter().find(|row| (row.applies)(derived))
}

fn problem(row: &Row, derived: &PrimaryView<'_>) -> Problem {
    let text = (row.says)(derived);
    let evidence = (derived.reach != Reachability::Answering).then(|| derived.evidence(text.clone()));
    let is_only_reported =
        row.code == Code::PrimaryCannotCommit && derived.policy.failover_stalled_commits_ms == 0;
    Problem {
        code: row.code,
        orchestrator: orchestrator::name(row.code, &derived.replica_summary()),
        class: row.class,
        severity: row.severity,
        repair: if is_only_reported { Repair::Nothing } else { row.repair },
        subject: derived.primary.server.clone(),
        address: derived.primary.address.clone(),
        needs_canary: derived.needs_canary(),
        text,
        evidence,
    }
}

fn unprobed_members_text(view: &View<'_>, derived: &PrimaryView<'_>) -> String {
    let names: Vec<String> = derived
        .unseen
        .iter()
        .filter_map(|id| view.cluster.members.get(*id))
        .map(|member| member.address.to_string())
        .collect();
    format!("no recent probe result for {}", names.join(", "))
}
