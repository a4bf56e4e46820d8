//! Counts the nodes' verdicts to decide whether a failure has a quorum (P2). The leader runs this before it
//! proposes a recovery, and every node runs it again in `apply`, so the evidence in the log is exactly what
//! was checked.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    analysis::{Class, Code, Finding, PrimaryEvidence, Verdict},
    mutant::{Mutant, is_injected},
    refusal::Refusal,
};
use quorate_model::server::{ClusterId, ServerId};

/// A verdict with its age at the time of the proposal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DatedVerdict {
    pub verdict: Verdict,
    /// The age on the leader, in milliseconds of `CLOCK_BOOTTIME`.
    pub age_ms: u64,
}

/// The context in which verdicts on one primary are counted.
#[derive(Debug, Clone)]
pub struct VoteContext<'a> {
    /// The voters and their incarnations.
    pub voters: &'a BTreeMap<u64, String>,
    pub cluster: &'a ClusterId,
    /// The primary epoch.
    pub epoch: u64,
    /// The primary.
    pub subject: &'a ServerId,
    /// The maximum age of a verdict that counts.
    pub fresh_for_ms: u64,
    /// The newest verdict of each node in the replicated state.
    pub newest: Option<&'a BTreeMap<u64, Verdict>>,
}

/// A failure that a majority of the voters agree on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgreedFailure {
    pub class: Class,
    /// The code that most of the agreeing voters report.
    pub code: Code,
    /// Whether a majority of the voters have hard evidence.
    pub hard: bool,
    /// The agreeing voters.
    pub nodes: BTreeSet<u64>,
}

/// A verdict that counts towards a failure.
#[derive(Clone, Copy)]
struct Vote {
    class: Class,
    code: Code,
    is_hard: bool,
}

/// Why a voter's verdict does not count.
#[derive(Debug, PartialEq, thiserror::Error)]
enum NotCounted<'a> {
    #[error("no verdict")]
    Absent,
    #[error("its data directory was replaced, so it has no vote")]
    OtherIncarnation,
    #[error("its verdict is for another cluster, epoch or server")]
    OtherSubject,
    #[error("its verdict is {age_ms} ms old")]
    Stale { age_ms: u64 },
    #[error("only the leader knows the age of its verdict")]
    Undated,
    #[error("it has sent a newer verdict")]
    Superseded,
    #[error("sees no failure")]
    Healthy,
    #[error("has no usable probe results: {0}")]
    Blind(&'a str),
    #[error("sees {0}, which needs no repair")]
    NoRepairNeeded(Code),
    #[error("saw only timeouts and has not yet re-probed every server")]
    UrgentRoundPending,
    #[error("sees stalled commits")]
    StalledCommits,
    #[error("its verdict is {}", .0.label())]
    NoCanaryRequest(&'a Verdict),
}

impl VoteContext<'_> {
    fn nobody_counted<'a>(&self) -> BTreeMap<u64, NotCounted<'a>> {
        self.voters.keys().map(|node| (*node, NotCounted::Absent)).collect()
    }

    fn no_majority(&self, have: usize, need: usize, missing: BTreeMap<u64, NotCounted<'_>>) -> Refusal {
        Refusal::NoMajority {
            have: have as u32,
            need: need as u32,
            voters: self.voters.len() as u32,
            missing: missing.into_iter().map(|(node, why)| (node, why.to_string())).collect(),
        }
    }
}

/// Returns the number of votes that form a majority of `voters`.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the failure that a majority of the voters agree on. Each voter counts once. Verdicts from learners
/// or unknown nodes, stale verdicts and verdicts without probe results do not count.
pub fn agree(question: &VoteContext<'_>, dated_verdicts: &[DatedVerdict]) -> Result<AgreedFailure, Refusal> {
    let mut counted: BTreeMap<u64, Vote> = BTreeMap::new();
    let mut missing = question.nobody_counted();
    let mut alive: Option<(u64, String)> = None;
    for dated in dated_verdicts {
        let verdict = &dated.verdict;
        match count_verdict(question, dated) {
            Ok(None) => {}
            Ok(Some(vote)) => {
                counted.insert(verdict.node, vote);
                missing.remove(&verdict.node);
            }
            Err(why) => {
                if let Some(seen) = sign_of_life(question, dated) {
                    alive = Some((verdict.node, seen));
                }
                missing.insert(verdict.node, why);
            }
        }
    }
    invariant!(counted.keys().all(|node| question.voters.contains_key(node)), "a non-voter is counted (P2)");
    let need = match is_injected(Mutant::QuorumCountsReporters) {
        true => majority(dated_verdicts.len()),
        false => majority(question.voters.len()),
    };
    invariant!(2 * need > question.voters.len(), "two disjoint sets of {need} voters could agree (P2)");
    let stalled: BTreeSet<u64> = counted
        .iter()
        .filter(|(_, vote)| vote.code == Code::PrimaryCannotCommit)
        .map(|(node, _)| *node)
        .collect();
    if stalled.len() >= need {
        return Ok(AgreedFailure {
            class: Class::Primary,
            code: Code::PrimaryCannotCommit,
            hard: false,
            nodes: stalled,
        });
    }
    // A node that sees stalled commits reaches the primary, so it does not help those that call the primary
    // dead.
    for node in stalled {
        counted.remove(&node);
        missing.insert(node, NotCounted::StalledCommits);
        alive = Some((node, Code::PrimaryCannotCommit.to_string()));
    }
    // Pick the class with the most votes. On a tie the more severe class, which is listed first, wins.
    let mut best: Option<(Class, Vec<u64>)> = None;
    for class in [Class::Primary, Class::Intermediate, Class::Settings] {
        let nodes: Vec<u64> =
            counted.iter().filter(|(_, vote)| vote.class == class).map(|(n, _)| *n).collect();
        if best.as_ref().is_none_or(|(_, leading)| nodes.len() > leading.len()) {
            best = Some((class, nodes));
        }
    }
    let (class, nodes) = best.expect("the list of classes is not empty");
    if nodes.len() < need {
        return Err(question.no_majority(nodes.len(), need, missing));
    }
    let hard = nodes.iter().filter(|node| counted[node].is_hard).count() >= need;
    // Soft evidence is not enough if any voter still reaches the primary.
    if let (false, Some((node, what))) = (hard, alive) {
        return Err(Refusal::StillAnswers { node, what });
    }
    Ok(AgreedFailure {
        class,
        code: most_reported_code(&nodes, &counted),
        hard,
        nodes: nodes.into_iter().collect(),
    })
}

/// Returns whether the agreed failure may start an automatic failover now. Stalled commits may do so only
/// after a majority has seen them for `stalled_for_ms` (policy `failover_stalled_commits_ms`), and never if
/// that is 0.
pub fn is_failover_due(
    agreed: &AgreedFailure,
    voters: usize,
    dated_verdicts: &[DatedVerdict],
    stalled_for_ms: u64,
) -> bool {
    if agreed.code != Code::PrimaryCannotCommit {
        return true;
    }
    let is_due = |verdict: &&Verdict| {
        let sign = verdict.failure().map(|(_, _, evidence)| &evidence.primary);
        agreed.nodes.contains(&verdict.node)
            && matches!(sign, Some(PrimaryEvidence::CannotCommit { for_ms }) if *for_ms >= stalled_for_ms)
    };
    let verdicts = dated_verdicts.iter().map(|dated| &dated.verdict);
    let nodes: BTreeSet<u64> = verdicts.filter(is_due).map(|verdict| verdict.node).collect();
    stalled_for_ms > 0 && nodes.len() >= majority(voters)
}

/// Returns the voters that request a canary check, if they are a majority and no voter reaches the primary.
/// Each needs a fresh verdict and a completed urgent probe round.
pub fn agree_on_canary_check(
    question: &VoteContext<'_>,
    dated_verdicts: &[DatedVerdict],
) -> Result<BTreeSet<u64>, Refusal> {
    let mut nodes = BTreeSet::new();
    let mut missing = question.nobody_counted();
    for dated in dated_verdicts {
        let verdict = &dated.verdict;
        match check_verdict(question, dated) {
            Ok(false) => {}
            Err(why) => {
                missing.insert(verdict.node, why);
            }
            Ok(true) => match &verdict.finding {
                Finding::Failure { evidence, .. } if evidence.needs_canary && evidence.urgent_round_done => {
                    nodes.insert(verdict.node);
                    missing.remove(&verdict.node);
                }
                _ => {
                    if let Some(what) = sign_of_life(question, dated) {
                        return Err(Refusal::StillAnswers { node: verdict.node, what });
                    }
                    missing.insert(verdict.node, NotCounted::NoCanaryRequest(verdict));
                }
            },
        }
    }
    let need = majority(question.voters.len());
    match nodes.len() >= need {
        true => Ok(nodes),
        false => Err(question.no_majority(nodes.len(), need, missing)),
    }
}

/// Returns whether a majority of the voters have a fresh verdict that the primary is healthy again.
pub fn is_healthy_again(question: &VoteContext<'_>, dated_verdicts: &[DatedVerdict]) -> bool {
    let healthy = |dated: &&DatedVerdict| {
        dated.verdict.finding == Finding::Healthy && check_verdict(question, dated) == Ok(true)
    };
    let nodes: BTreeSet<u64> =
        dated_verdicts.iter().filter(healthy).map(|dated| dated.verdict.node).collect();
    nodes.len() >= majority(question.voters.len())
}

/// Returns whether an agreed failure is over, so that the next agreement is about a new one. That holds if the
/// latest verdicts of a majority are healthy, however old. It also holds if one voter reaches the primary now and
/// too few voters still report the failure or are blind, as when a partition hides the primary from the others.
pub fn is_failure_over(question: &VoteContext<'_>, dated_verdicts: &[DatedVerdict]) -> bool {
    let of_any_age = VoteContext { fresh_for_ms: u64::MAX, newest: None, ..*question };
    let is_reached = dated_verdicts
        .iter()
        .any(|dated| dated.verdict.finding == Finding::Healthy && check_verdict(question, dated) == Ok(true));
    let may_still_agree = |dated: &&DatedVerdict| {
        check_verdict(&of_any_age, dated) == Ok(true)
            && matches!(
                dated.verdict.finding,
                Finding::Blind { .. } | Finding::Failure { class: Class::Primary, .. }
            )
    };
    is_healthy_again(&of_any_age, dated_verdicts)
        || is_reached
            && dated_verdicts.iter().filter(may_still_agree).count() < majority(question.voters.len())
}

/// Returns the vote of a verdict that counts. Returns `Ok(None)` for a verdict
/// from a non-voter, and the reason for a voter's verdict that does not count.
fn count_verdict<'a>(
    question: &VoteContext<'_>,
    dated: &'a DatedVerdict,
) -> Result<Option<Vote>, NotCounted<'a>> {
    if !check_verdict(question, dated)? {
        return Ok(None);
    }
    match &dated.verdict.finding {
        Finding::Healthy => Err(NotCounted::Healthy),
        Finding::Blind { why } => Err(NotCounted::Blind(why)),
        Finding::Failure { class: Class::None, code, .. } => Err(NotCounted::NoRepairNeeded(*code)),
        Finding::Failure { class, code: code @ Code::PrimaryCannotCommit, .. } => {
            Ok(Some(Vote { class: *class, code: *code, is_hard: false }))
        }
        Finding::Failure { evidence, .. }
            if !evidence.hard
                && !evidence.urgent_round_done
                && !is_injected(Mutant::UrgentRoundNotAwaited) =>
        {
            Err(NotCounted::UrgentRoundPending)
        }
        Finding::Failure { class, code, evidence } => {
            Ok(Some(Vote { class: *class, code: *code, is_hard: evidence.hard }))
        }
    }
}

/// Returns `Ok(true)` if the verdict is a voter's newest, is fresh and concerns this primary. Returns
/// `Ok(false)` for a non-voter, and otherwise the reason why the verdict does not count.
fn check_verdict(question: &VoteContext<'_>, dated: &DatedVerdict) -> Result<bool, NotCounted<'static>> {
    let verdict = &dated.verdict;
    let Some(incarnation) = question.voters.get(&verdict.node) else {
        return Ok(false);
    };
    if incarnation != &verdict.incarnation {
        return Err(NotCounted::OtherIncarnation);
    }
    if &verdict.cluster != question.cluster
        || verdict.epoch != question.epoch
        || &verdict.subject != question.subject
    {
        return Err(NotCounted::OtherSubject);
    }
    if dated.age_ms > question.fresh_for_ms && !is_injected(Mutant::StaleVerdictAccepted) {
        return Err(match dated.age_ms {
            u64::MAX => NotCounted::Undated,
            age_ms => NotCounted::Stale { age_ms },
        });
    }
    let newest = question.newest.and_then(|all| all.get(&verdict.node));
    if newest.is_some_and(|n| n.incarnation == verdict.incarnation && n.sequence > verdict.sequence) {
        return Err(NotCounted::Superseded);
    }
    Ok(true)
}

/// Returns the finding of a voter's fresh verdict, if that shows that the primary responds.
fn sign_of_life(question: &VoteContext<'_>, dated: &DatedVerdict) -> Option<String> {
    let verdict = &dated.verdict;
    let about_this = &verdict.cluster == question.cluster
        && verdict.epoch == question.epoch
        && &verdict.subject == question.subject
        && question.voters.get(&verdict.node) == Some(&verdict.incarnation)
        && dated.age_ms <= question.fresh_for_ms;
    match (&verdict.finding, about_this) {
        (Finding::Healthy, true) => Some("healthy".into()),
        (Finding::Failure { code: code @ Code::PrimaryCannotCommit, .. }, true) => Some(code.to_string()),
        (Finding::Failure { class: Class::None, code, evidence }, true)
            if !matches!(evidence.primary, PrimaryEvidence::Silent { .. }) || !evidence.urgent_round_done =>
        {
            Some(code.to_string())
        }
        _ => None,
    }
}

fn most_reported_code(nodes: &[u64], counted: &BTreeMap<u64, Vote>) -> Code {
    let mut votes: BTreeMap<Code, usize> = BTreeMap::new();
    for node in nodes {
        *votes.entry(counted[node].code).or_default() += 1;
    }
    let (code, _) = votes
        .into_iter()
        .max_by_key(|(code, count)| (*count, std::cmp::Reverse(*code)))
        .expect("a majority has at least one member");
    code
}

#[cfg(test)]
mod tests;
