//! The record of a failover or switchover: its evidence, its decision, its steps and its result.
//!
//! ```text
//!   Started ──► Decided ──► Intent ──► Published ──► ended: succeeded | failed
//!      │           │
//!      └───────────┴──► rolling back ──► ended: cancelled   (the reason lists what was not rolled back)
//! ```
//! The rollback is not a phase. It is recorded separately ([`Undo`]), so that a new leader continues it
//! instead of promoting, and so that a new failover can supersede it. It ends when no fence of the old
//! primary can take effect any more.
//!
//! `Decided` can be entered again: for the next candidate (`passed_over`), after a failed catch-up or acker,
//! and from `Intent` if the candidate could not be made writable and was confirmed read-only with no writes on it.
//!
//! Only these phases are committed. A new leader that resumes a recovery reads the servers to find out how
//! far it got within a phase. Step records are for operators and are never trusted on resumption.

mod special;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::special::{ByPosition, CatchUp, SpecialCases};
use super::{
    loss::{FenceReading, LossVerdict},
    problems::RecordedProblem,
};
use crate::step::StepEnd;
use crate::{
    agreement::DatedVerdict,
    analysis::{Class, Code},
    structure::{Target, rejoin_tasks::count_transactions},
};
use quorate_model::{
    gtid::GtidSet,
    server::{ClusterId, Flavor, ServerId},
};

/// The kind of primary change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryKind {
    /// An automatic failover.
    Failover,
    /// A failover requested by an operator.
    Forced,
    /// A planned change of a healthy primary.
    Switchover,
}

/// The committed phase of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The recovery may stop the replicas' IO threads and fence the old primary.
    Started,
    /// The candidate and the known data loss are recorded.
    Decided,
    /// The point of no return: the candidate may be made writable.
    Intent,
    /// The candidate is recorded as the cluster's primary.
    Published,
    Ended,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Started => "started",
            Self::Decided => "decided",
            Self::Intent => "intent",
            Self::Published => "published",
            Self::Ended => "ended",
        })
    }
}

/// The result of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// A new primary accepts writes.
    Succeeded,
    /// The recovery could not be completed. Its reason describes the state of the servers.
    Failed,
    /// The recovery was aborted before the point of no return and rolled back.
    Cancelled,
}

/// A safety check that an operator explicitly waived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Waiver {
    /// Starts despite a cooldown.
    Block,
    /// Starts although recoveries are disabled, the primary is in downtime or the cluster is in maintenance.
    Disabled,
    /// Starts without a quorum of verdicts. The primary may be alive, so it is fenced first, or else the
    /// recovery stops.
    Verdict,
    /// Accepts known or possible data loss.
    Loss,
    /// Switches over although the primary has a prepared XA transaction.
    PreparedXa,
    /// Switches over to a newer major version than other replicas run.
    OlderReplicas,
}

/// The rollback of a recovery that was aborted before its point of no return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// The reason for the abort.
    pub why: String,
    /// Whether a fence of the old primary succeeded, had an unknown outcome or was still running. If so, it
    /// is unknown whether that server is read-only until the old sessions are confirmed gone and the setting
    /// has been read again.
    pub fence_unknown: bool,
    /// The log time of the abort.
    pub since_ms: u64,
}

/// A replica whose IO thread a recovery stops, so that it acknowledges no more writes of the old primary.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Revoked {
    pub target: Target,
    /// The replica's channel from the old primary.
    pub channel: String,
}

/// A candidate that was chosen and then replaced, because it did not apply its relay log in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassedOver {
    pub server: ServerId,
    /// The reason, with the relevant numbers.
    pub why: String,
}

/// The choice of a candidate, with the transactions that it must have and those that are lost.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    pub candidate: Target,
    /// The candidate's channel from the old primary.
    pub channel: String,
    /// The transactions that the candidate must have applied before it is made writable.
    pub must_hold: GtidSet,
    /// Transactions known to be lost: no reachable server has them, or only a server that was not chosen.
    pub lost: GtidSet,
    /// The number of semi-sync acknowledgements that the new primary waits for; `None` without semi-sync.
    pub semi_sync_acks: Option<u32>,
    /// The reason why the new primary is not protected by semi-sync although the old one was.
    #[serde(default)]
    pub unprotected: Option<String>,
    /// The replicas that are pointed at the candidate before it is writable. With semi-sync there are at
    /// least `semi_sync_acks`.
    pub ackers: Vec<Revoked>,
    /// The replicas that are pointed at the new primary afterwards.
    pub siblings: Vec<Revoked>,
    /// Every member, with the reason why it was or was not chosen.
    pub considered: Vec<Considered>,
    /// Work that is needed in addition to the ordinary steps.
    #[serde(default, skip_serializing_if = "SpecialCases::is_empty")]
    pub special: SpecialCases,
}

/// The result of one step, as shown to operators.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepRecord {
    /// The name of the action.
    pub step: String,
    /// The address of the server.
    pub server: String,
    /// The node that ran the step.
    pub node: u64,
    /// `done`, `refused` or `unknown`, followed by details.
    pub outcome: String,
    /// Milliseconds since the start of the recovery, measured on the node that ran the step.
    pub at_ms: u64,
    pub took_ms: u64,
    /// Absent in the hash, and in old records until [`crate::migrate`] has read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<StepResult>,
}

/// How a recorded step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepResult {
    Done,
    Failed,
    /// The step may have taken effect.
    Unknown,
}

impl From<&StepEnd> for StepResult {
    fn from(end: &StepEnd) -> Self {
        match end {
            StepEnd::Done(_) => Self::Done,
            StepEnd::Refused { .. } => Self::Failed,
            StepEnd::Unknown { .. } => Self::Unknown,
        }
    }
}

impl StepRecord {
    pub fn result(&self) -> StepResult {
        self.result.unwrap_or(StepResult::Unknown)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.result() == StepResult::Done
    }
}

/// What was known before a recovery, and learnt after it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryNotes {
    /// The problems that the cluster had when the recovery started.
    pub problems: Vec<RecordedProblem>,
    pub fence: Option<FenceReading>,
    /// The transactions of the old primary that its comparison has found missing.
    pub missing: Option<GtidSet>,
    /// The wall times at which the leader began to probe the old primary, and last saw it respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watched_wall_ms: Option<[u64; 2]>,
}

/// An operator's acknowledgement of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    pub by: String,
    pub comment: String,
    /// The log time of the acknowledgement.
    pub at_ms: u64,
}

/// The record of a failover or switchover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The index of the log entry that started the recovery.
    pub id: u64,
    pub cluster: ClusterId,
    pub kind: RecoveryKind,
    /// The class of the problem. A cooldown applies to one cluster and class.
    pub class: Class,
    /// The code of the problem; `None` for a switchover.
    pub code: Option<Code>,
    /// The primary epoch at the start.
    pub epoch: u64,
    pub old_primary: Target,
    /// The requester; `None` for an automatic failover.
    pub requested_by: Option<String>,
    pub waived: Vec<Waiver>,
    /// The candidate that the operator requested.
    pub to: Option<ServerId>,
    /// The candidate of the plan that an operator has confirmed. It wins among equals, and overrides nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shown: Option<ServerId>,
    /// Whether a switchover may kill sessions that are writing.
    pub kill_writers: bool,
    /// The verdicts that formed the quorum.
    pub evidence: Vec<DatedVerdict>,
    /// The replicas whose IO threads are stopped.
    pub revoked: Vec<Revoked>,
    /// The semi-sync state at the start: the number of acknowledgements that a commit waits for, and the
    /// semi-sync replicas.
    pub semi_sync: Option<(u32, Vec<ServerId>)>,
    /// The node and term of the leader that started the recovery or last took it over.
    pub owner: (u64, u64),
    /// Whether a side effect is recorded. Until then only the proposer may run the recovery, and only within
    /// the policy's `start_within_ms`.
    pub side_effects: bool,
    pub phase: Phase,
    /// The choice of the candidate; `None` until the phase is `Decided`.
    pub decision: Option<Decision>,
    /// The finished steps, in the order in which they were recorded.
    pub steps: Vec<StepRecord>,
    /// The log time of the start.
    pub started_ms: u64,
    /// The wall time of the start in Unix milliseconds, for display.
    pub started_wall_ms: u64,
    /// `None` while the recovery is running.
    pub ending: Option<Ending>,
    /// A description of the result.
    pub reason: String,
    /// The log time of the end.
    pub ended_ms: Option<u64>,
    /// The wall time of the end in Unix milliseconds, for display.
    pub ended_wall_ms: Option<u64>,
    /// The replicas that were not pointed at the new primary, each with the reason.
    pub left_behind: Vec<(ServerId, String)>,
    pub acknowledged: Option<Acknowledgement>,
    /// Set once the recovery has been aborted.
    #[serde(default)]
    pub undo: Option<Undo>,
    /// The recovery whose unfinished rollback this one took over. A fence sent by that recovery may still
    /// take effect.
    #[serde(default)]
    pub supersedes: Option<u64>,
    /// Earlier candidates of this recovery. None of them is chosen again.
    #[serde(default)]
    pub passed_over: Vec<PassedOver>,
    /// The voters at the time when the evidence was counted. The group may have changed since.
    #[serde(default)]
    pub voters: Vec<u64>,
    /// What the comparison of the old primary with the new one has shown, once it is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_verdict: Option<LossVerdict>,
}

impl Decision {
    /// Returns whether the server's source changes before the new primary is published: it is the candidate or
    /// one of its ackers.
    pub(crate) fn moves_early(&self, server: &ServerId) -> bool {
        self.candidate.server == *server || self.ackers.iter().any(|acker| acker.target.server == *server)
    }

    /// Returns whether commits will need the old primary of a switchover as an acker. The candidate is then published
    /// read-only, and the reconciler makes it writable.
    pub(crate) fn lacks_ackers(&self) -> bool {
        self.semi_sync_acks.is_some_and(|acks| self.ackers.len() < acks as usize)
    }

    /// Returns whether this decision keeps the candidate of `before`, with other ackers or without semi-sync.
    pub(crate) fn changes_ackers_of(&self, before: &Self) -> bool {
        self.candidate == before.candidate && self.ackers != before.ackers
    }

    /// Checks that replacing the decision `before` with this one loses no data. With semi-sync, the new
    /// candidate must have everything that the previous one needed (P6). Without it, the known loss must not
    /// grow.
    pub fn check_no_further_loss(&self, before: &Self, semi_sync: bool) -> Result<(), String> {
        // By position, the GTID sets are not known yet.
        if self.special.by_position.as_ref().is_some_and(|found| found.loses_received) {
            return Err(format!("another replica has received more than {}", self.candidate.address));
        }
        let missing = match semi_sync {
            true => before.must_hold.subtract(&self.must_hold),
            false => self.lost.subtract(&before.lost),
        };
        match missing.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "{} lacks {missing}, which the previous candidate {} was required to have",
                self.candidate.address, before.candidate.address
            )),
        }
    }
}

impl Recovery {
    /// Returns whether the old primary's commits were stalled when the recovery started.
    pub(crate) fn commits_were_stalled(&self) -> bool {
        let mut failures = self.evidence.iter().filter_map(|dated| dated.verdict.failure());
        self.code == Some(Code::PrimaryCannotCommit)
            || self.kind == RecoveryKind::Forced
                && failures.any(|(_, code, _)| code == Code::PrimaryCannotCommit)
    }

    pub fn running(&self) -> bool {
        self.phase != Phase::Ended
    }

    /// Returns whether the recovery is running and `node` owns it in `term`.
    pub fn driven_by(&self, node: u64, term: u64) -> bool {
        self.running() && self.owner == (node, term)
    }

    /// Returns whether a leader has been in charge. The recovery of `set-primary` starts without one, in term 0.
    pub fn has_had_owner(&self) -> bool {
        self.owner.1 > 0 || !self.is_declared()
    }

    /// Returns whether an operator had promoted the candidate by hand. Any other recovery reads its candidate first.
    pub(crate) fn is_declared(&self) -> bool {
        self.kind == RecoveryKind::Forced && self.phase >= Phase::Published && self.revoked.is_empty()
    }

    /// Returns whether the recovery was aborted and its rollback has not finished.
    pub fn is_rolling_back(&self) -> bool {
        self.running() && self.undo.is_some()
    }

    /// Returns whether a rollback is running during which it is unknown whether the old primary is fenced.
    pub fn fence_unknown(&self) -> bool {
        self.running() && self.undo.as_ref().is_some_and(|undo| undo.fence_unknown)
    }

    /// Returns why the promotion may have lost more than its decision lists.
    pub fn loss_doubt(&self) -> Option<&'static str> {
        if self.decision.as_ref()?.special.is_history_rewritten {
            return Some("a primary had lost transactions, and may have reused their GTIDs");
        }
        if self.loss_verdict == Some(LossVerdict::NoneLost) {
            return None;
        }
        match &self.decision.as_ref()?.special.by_position {
            Some(found) if found.loses_received => {
                return Some("a replica had received more than the new primary");
            }
            Some(_) if self.kind != RecoveryKind::Switchover => {
                return Some("binlog positions cannot prove that");
            }
            _ => {}
        }
        if self.awaits_comparison() {
            return Some(super::loss::MAY_HAVE_BEEN_RELEASED);
        } else if self.loss_verdict == Some(LossVerdict::Unknown) {
            return Some("the old primary does not show what its clients saw commit");
        }
        let old = &self.old_primary;
        let is_unread = self.running() || self.left_behind.iter().any(|(server, _)| *server == old.server);
        (self.kind == RecoveryKind::Switchover && old.identity.flavor == Flavor::MariaDb && is_unread)
            .then_some("the old primary has not been compared with the new one")
    }

    /// Returns a short statement of whether the promotion loses data, or `None` before a candidate is chosen.
    pub fn loss_summary(&self) -> Option<String> {
        let Decision { lost, special, must_hold, .. } = self.decision.as_ref()?;
        let is_protected =
            self.relies_on_semi_sync() && special.by_position.is_none() && !special.is_history_rewritten;
        if let Some(doubt) = self.loss_doubt().filter(|_| lost.is_empty()) {
            return Some(format!("no data loss is known, but {doubt}"));
        }
        let unless = match self.loss_verdict {
            None => ", unless the old primary was shut down while commits waited",
            Some(_) => "",
        };
        Some(match (lost.is_empty(), is_protected) {
            (true, _) if self.kind == RecoveryKind::Switchover => "no data was lost".to_owned(),
            (_, true) if !special.unread_retired.is_empty() => {
                let retired: Vec<String> = special.unread_retired.iter().map(ToString::to_string).collect();
                format!(
                    "no data loss is known, but writes that only a retired replica ({}) acknowledged would be \
                     missing",
                    retired.join(", ")
                )
            }
            (false, true) if self.awaits_comparison() => {
                format!("data loss is unknown: {} had no acknowledgement ({lost})", count_transactions(lost))
            }
            (true, true) => format!("no acknowledged writes were lost{unless}"),
            (true, false) => {
                "no data loss is known, but writes that reached no replica would be missing".to_owned()
            }
            (false, true) => format!(
                "no acknowledged writes were lost, only {} that no client saw commit ({lost}){unless}",
                count_transactions(lost)
            ),
            (false, false) if lost.flavor() == Flavor::MariaDb => {
                let after = if must_hold.is_empty() { String::new() } else { format!(" after {must_hold},") };
                format!("data was lost: transactions{after} at least up to {lost}")
            }
            (false, false) => format!("data was lost: at least {} ({lost})", count_transactions(lost)),
        })
    }

    /// Returns `running`, `succeeded`, `failed` or `cancelled`.
    pub fn state_name(&self) -> &'static str {
        match self.ending {
            None => "running",
            Some(Ending::Succeeded) => "succeeded",
            Some(Ending::Failed) => "failed",
            Some(Ending::Cancelled) => "cancelled",
        }
    }
}
pub use crate::refusal::Considered;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn the_loss_summary_claims_no_more_than_is_known() {
        let three = format!("{}:5-7", samples::id(1));
        for (kind, is_semi_sync, waived, lost, expected) in [
            (RecoveryKind::Switchover, false, vec![], "", "no data was lost"),
            (RecoveryKind::Failover, true, vec![], "", "no acknowledged writes were lost, unless"),
            (
                RecoveryKind::Failover,
                true,
                vec![],
                &three,
                "no acknowledged writes were lost, only 3 transactions",
            ),
            (RecoveryKind::Failover, false, vec![], "", "no data loss is known"),
            (RecoveryKind::Failover, false, vec![], &three, "data was lost: at least 3 transactions"),
            (RecoveryKind::Forced, true, vec![Waiver::Loss], "", "no data loss is known"),
            (
                RecoveryKind::Forced,
                true,
                vec![Waiver::Loss],
                &three,
                "data was lost: at least 3 transactions",
            ),
        ] {
            let decision = Decision {
                candidate: samples::member(Flavor::MySql, 2).target(),
                channel: String::new(),
                must_hold: samples::set(""),
                lost: samples::set(lost),
                semi_sync_acks: None,
                unprotected: None,
                ackers: vec![],
                siblings: vec![],
                considered: vec![],
                special: SpecialCases::default(),
            };
            let semi_sync = is_semi_sync.then(|| (1, vec![samples::id(2)]));
            let recovery = Recovery {
                kind,
                semi_sync,
                waived,
                decision: Some(decision),
                ..samples::recovery(Flavor::MySql)
            };
            let summary = recovery.loss_summary().unwrap();
            assert!(summary.starts_with(expected), "{summary}");
        }
    }
}
