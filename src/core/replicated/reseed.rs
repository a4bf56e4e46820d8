//! The record of a reseed, which replaces the data of one server (the *recipient*) by a copy from another
//! member (the *donor*), and the commands that change the record.
//!
//! ```text
//! LeavingSemiSync ──► Isolating ──► Saving ──► Copying ──► Checking ──► CatchingUp ──► done
//! ```
//! Every stage can also end as failed or cancelled. From `Isolating` on the recipient is quarantined, so
//! every rule that protects the cluster from a diverged server applies to it. From `Copying` on its data is
//! *incomplete*, and only a successful reseed returns it to service, unless every attempt is shown to have left
//! the data *untouched*.
//!
//! A *rewind* is a reseed with the stage `Rewinding` in the place of `Copying`. It has no donor, and names the primary there.

pub mod automatic;
pub mod rewind;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::rewind::Rewind;
use super::State;
use crate::{
    agreement::majority,
    migrate::ApplyRule,
    refusal::Refusal,
    structure::{Cluster, Member, Target},
};
use quorate_model::{
    address::Address,
    copy::{CloneSettings, CopyProgress},
    gtid::GtidSet,
    rewind::Tail,
    server::{ClusterId, ServerId},
};

/// The stages of a reseed, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReseedStage {
    /// The recipient is still in service. The copy tool makes its checks, and the recipient stops acknowledging
    /// commits. The stage lasts until other replicas have everything that the recipient acknowledged (P6).
    LeavingSemiSync,
    /// The recipient is fenced and stops receiving.
    Isolating,
    /// Every node saves the recipient's errant transactions to a file.
    Saving,
    Copying,
    /// The recipient undoes the tail of its binlogs.
    Rewinding,
    /// The copy is verified before it replicates.
    Checking,
    /// The recipient replicates from the primary and is verified again.
    CatchingUp,
}

impl ReseedStage {
    /// Returns the stable name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::LeavingSemiSync => "leaving_semi_sync",
            Self::Isolating => "isolating",
            Self::Saving => "saving",
            Self::Copying => "copying",
            Self::Rewinding => "rewinding",
            Self::Checking => "checking",
            Self::CatchingUp => "catching_up",
        }
    }
}

/// The way in which a reseed ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReseedEnding {
    Done,
    Failed,
    Cancelled,
}

impl ReseedEnding {
    /// Returns the stable name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The command that starts a reseed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartReseed {
    pub cluster: ClusterId,
    /// The structure generation that the reseed was planned on.
    pub generation: u64,
    /// The recipient, with the identity that it reports now. It is added if it is not a member.
    pub member: Member,
    /// The planned donor.
    pub donor: ServerId,
    pub options: ReseedOptions,
    /// The recipient's errant transactions when the reseed was planned.
    pub errant: GtidSet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind: Option<Rewind>,
}

/// What the operator allowed, and the recipient's settings that must survive the copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReseedOptions {
    /// Whether the operator named the donor, so that no other may be used.
    pub is_donor_fixed: bool,
    /// Whether errant transactions that cannot be saved may be destroyed.
    pub discard_unsaved: bool,
    /// The replication delay.
    pub delay_s: u64,
    /// Whether the recipient is a semi-sync replica while it is in service.
    pub acknowledges: bool,
}

/// A file of errant transactions on the machine of one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedFile {
    /// The file does not exist if `transactions` is 0.
    pub path: String,
    pub transactions: u64,
    pub bytes: u64,
    /// The errant transactions that the recipient's binlogs did not contain.
    pub missing: GtidSet,
}

/// The parameters of one attempt to copy the data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CopyStart {
    pub donor: Target,
    /// The donor's position before the copy. A complete copy has reached it.
    pub donor_position: GtidSet,
    /// The start time of the recipient's previous CLONE, whose result must not be taken for this one's.
    pub previous_clone: String,
    /// The recipient's settings before this attempt changes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "crate::migrate::clone_settings")]
    pub settings: Option<CloneSettings>,
}

/// One attempt to copy the data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CopyAttempt {
    /// The index of the log entry that began the attempt. The copy command uses it as a fencing token.
    pub token: u64,
    /// The node that sent the CLONE statement or runs the command.
    pub node: u64,
    pub start: CopyStart,
    #[serde(rename = "reported_index")]
    pub last_report: CopyReport,
    pub failure: Option<String>,
}

/// What was last reported about an attempt to copy. It is stored as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub enum CopyReport {
    /// The attempt began or made progress at this log index.
    Progress(u64),
    /// The attempt has left the recipient's data untouched.
    Untouched,
}

impl From<u64> for CopyReport {
    fn from(stored: u64) -> Self {
        if stored == 0 { Self::Untouched } else { Self::Progress(stored) }
    }
}

impl From<CopyReport> for u64 {
    fn from(report: CopyReport) -> Self {
        match report {
            CopyReport::Progress(index) => index,
            CopyReport::Untouched => 0,
        }
    }
}

impl CopyAttempt {
    pub(crate) fn is_untouched(&self) -> bool {
        self.last_report == CopyReport::Untouched
    }

    pub(super) fn set_untouched(&mut self) {
        self.last_report = CopyReport::Untouched;
    }
}

/// A change of a running reseed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReseedUpdate {
    /// Quarantines the recipient, which is no longer a semi-sync replica.
    Isolate,
    /// Asks every node to save the transactions that are in `errant` and not in `shared`.
    Save { errant: GtidSet, shared: GtidSet },
    /// Records a node's file, or why the node could not write it.
    Saved { node: u64, result: Result<SavedFile, String> },
    /// Allows the proposing node to overwrite the recipient's data.
    BeginCopy(CopyStart),
    /// Reports on the attempt with this token.
    Progress { token: u64, progress: CopyProgress, message: String },
    /// Ends the attempt with this token without success. A permanent failure ends the reseed too.
    CopyFailed { token: u64, why: String, is_permanent: bool },
    /// Records that the attempt with this token has left the recipient's data untouched. Ends the reseed too, unless
    /// the attempt has failed already.
    CopyRefused { token: u64, why: String },
    /// Records that the attempt with this token has copied all data.
    Copied { token: u64 },
    /// Allows the leader to undo this tail. The `holders` may have its errant transactions too.
    BeginRewind { tail: Box<Tail>, holders: BTreeSet<ServerId> },
    /// Ends a rewind that has left the recipient's data untouched.
    RewindRefused { why: String },
    /// Records that the recipient has only the transactions that it was to keep.
    Rewound,
    /// Records that the copy is verified and may replicate.
    CatchUp,
    /// Replaces the description of what the reseed is doing.
    Status { message: String },
    /// Asks the leader to stop the reseed.
    Cancel,
    /// Ends the reseed. `why` is empty unless it failed.
    End { ending: ReseedEnding, why: String },
}

/// What a recipient with complete data was before its reseed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PriorRole {
    /// A replica in service, without a delay and without a state that an operator has set.
    PlainReplica,
    Other,
}

/// The record of a reseed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reseed {
    /// The index of the log entry that started the reseed.
    pub id: u64,
    pub cluster: ClusterId,
    /// The recipient.
    pub server: ServerId,
    pub address: Address,
    /// Whether the reseed added the recipient to the cluster.
    pub is_new_server: bool,
    /// The planned donor, or the donor of the latest attempt.
    pub donor: Target,
    pub options: ReseedOptions,
    pub stage: ReseedStage,
    /// The recipient's errant transactions. The set is final from [`ReseedStage::Saving`] on.
    pub errant: GtidSet,
    /// The recipient's transactions that the primary had too.
    pub shared: GtidSet,
    /// The result of saving the errant transactions, by node.
    pub saved: BTreeMap<u64, Result<SavedFile, String>>,
    pub attempts: Vec<CopyAttempt>,
    pub progress: CopyProgress,
    /// Whether the recipient's data is incomplete or unverified. The flag passes to the server's next reseed.
    pub is_incomplete: bool,
    /// The recipient's role at the start, unless its data was incomplete already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prior_role: Option<PriorRole>,
    /// Present if the policy started the reseed, and no operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic: Option<automatic::Automatic>,
    /// Present if the recipient is rewound instead of copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind: Option<Rewind>,
    /// The operator who asked to cancel the reseed.
    pub cancelled_by: Option<String>,
    pub ending: Option<ReseedEnding>,
    /// What the reseed is doing, or its result.
    pub message: String,
    /// The history, each entry with its log time.
    pub events: Vec<(u64, String)>,
    /// The index of the last log entry that changed the record.
    pub revision: u64,
    /// The operator who started the reseed.
    pub by: String,
    /// The log time of the start.
    pub started_ms: u64,
    /// The wall time of the start, for display.
    pub started_wall_ms: u64,
    /// The log time of the end.
    pub ended_ms: Option<u64>,
}

/// How long after the operator's request the first copy may begin. The limits of the stages restart with each
/// leader, so only this one holds while all nodes are down.
const FIRST_COPY_WITHIN_MS: u64 = 1_800_000;

impl Reseed {
    /// Checks that a copy may still begin at the Unix time `wall_ms`.
    pub fn check_not_expired(&self, wall_ms: u64) -> Result<(), Refusal> {
        // The policy is a standing request, and is checked again before the copy.
        if self.attempts.is_empty()
            && self.automatic.is_none()
            && !self.is_automatic_rewind()
            && wall_ms.saturating_sub(self.started_wall_ms) > FIRST_COPY_WITHIN_MS
        {
            return Err(Refusal::Invalid(format!(
                "{} {} was requested more than {} minutes ago, and erases nothing now; start it again",
                self.noun(),
                self.id,
                FIRST_COPY_WITHIN_MS / 60_000
            )));
        }
        Ok(())
    }

    /// Returns what users call it.
    pub fn noun(&self) -> &'static str {
        if self.rewind.is_some() { "rewind" } else { "reseed" }
    }

    pub fn is_running(&self) -> bool {
        self.ending.is_none()
    }

    /// Returns the attempt that may be copying data now.
    pub fn current_attempt(&self) -> Option<&CopyAttempt> {
        let is_copying = self.is_running() && self.stage == ReseedStage::Copying;
        self.attempts.last().filter(|attempt| is_copying && attempt.failure.is_none())
    }

    /// Returns the files that the nodes have written, each with its node.
    pub fn files(&self) -> impl Iterator<Item = (u64, &SavedFile)> {
        self.saved.iter().filter_map(|(node, result)| Some((*node, result.as_ref().ok()?)))
    }

    /// Returns the errant transactions that are in no file, once the nodes have reported.
    pub fn unsaved(&self) -> GtidSet {
        match self.files().map(|(_, file)| file.missing.clone()).reduce(|all, more| all.intersection(&more)) {
            Some(missing) => missing,
            None if self.saved.is_empty() => GtidSet::empty(self.errant.flavor()),
            None => self.errant.clone(),
        }
    }
}

impl State {
    /// Returns the reseed that is running on a server, or that has left its data incomplete.
    pub fn reseed_holding(&self, server: &ServerId) -> Option<&Reseed> {
        let holds = |reseed: &&Reseed| reseed.is_running() || reseed.is_incomplete;
        self.reseeds.values().filter(holds).find(|reseed| reseed.server == *server)
    }

    /// Returns a server's settings from before the first CLONE since a reseed last restored them.
    pub fn settings_before_clone(&self, server: &ServerId) -> Option<&CloneSettings> {
        let of_server =
            self.reseeds.values().rev().filter(|reseed| reseed.server == *server && reseed.rewind.is_none());
        let has_restored = |reseed: &Reseed| {
            let is_untouched = reseed.attempts.last().is_some_and(CopyAttempt::is_untouched);
            reseed.ending.is_some_and(|ending| ending == ReseedEnding::Done || is_untouched)
        };
        let unfinished = of_server.take_while(|reseed| !has_restored(reseed));
        unfinished.filter_map(|reseed| reseed.attempts.first()?.start.settings.as_ref()).last()
    }

    /// Returns the last attempt of a reseed if nothing else makes the recipient's data incomplete.
    pub(crate) fn attempt_in_doubt<'a>(&self, reseed: &'a Reseed) -> Option<&'a CopyAttempt> {
        let (last, earlier) = reseed.attempts.split_last()?;
        let was_complete = reseed.prior_role.is_some() && earlier.iter().all(CopyAttempt::is_untouched);
        let is_copying = ApplyRule::RecipientStaysInService.holds_at(self.feature_level)
            && reseed.stage == ReseedStage::Copying;
        (is_copying && was_complete && !last.is_untouched()).then_some(last)
    }

    /// Returns whether a server's last confirmation is that of a reseed or a rewind which has changed its data.
    pub fn is_confirmed_by_reseed(&self, server: &ServerId) -> bool {
        self.confirmed.get(server).is_some_and(|index| {
            let mut of_server = self.reseeds.values().filter(|reseed| reseed.server == *server);
            of_server.any(|reseed| {
                reseed.stage >= ReseedStage::Checking && (reseed.id..=reseed.revision).contains(index)
            })
        })
    }

    pub fn running_reseeds(&self) -> impl Iterator<Item = &Reseed> {
        self.reseeds.values().filter(|reseed| reseed.is_running())
    }

    /// Returns whether a majority of the voters has saved all errant transactions, or all that the operator
    /// requires. Only then may the recipient's data be overwritten.
    pub fn has_saved_errant(&self, reseed: &Reseed) -> bool {
        let majority = majority(self.voters.len());
        let results =
            || reseed.saved.iter().filter(|(node, _)| self.voters.contains_key(*node)).map(|(_, file)| file);
        let discards = reseed.options.discard_unsaved;
        let complete = results().flatten().filter(|file| discards || file.missing.is_empty()).count();
        let is_unreadable = results().count() >= majority && results().all(Result::is_err);
        reseed.errant.is_empty() || complete >= majority || discards && is_unreadable
    }

    /// Returns why a server's place in the recorded topology forbids overwriting its data. The replicas that a former
    /// primary still has on record are absent, and a rewind records them as holders.
    pub fn reseed_role_refusal(
        &self,
        cluster: &Cluster,
        member: &Member,
        is_rewind: bool,
    ) -> Option<Refusal> {
        let (server, address) = (&member.server, &member.address);
        if cluster.primary.as_ref() == Some(server) {
            let name = cluster.name();
            return Some(Refusal::Invalid(format!(
                "{address} is the primary of {name}, and a primary is never reseeded; switch over first"
            )));
        }
        let replicas: Vec<String> = cluster.replicas_of(server).map(|m| m.address.to_string()).collect();
        (!replicas.is_empty() && (member.is_in_service() || !is_rewind)).then(|| {
            Refusal::Invalid(format!(
                "{address} has replicas ({}); move them to another source, or forget them, before you \
                 reseed it",
                replicas.join(", ")
            ))
        })
    }

    /// Returns why a reseed of this member cannot start now, as far as the log shows.
    pub fn reseed_refusal(&self, cluster: &Cluster, member: &Member, is_rewind: bool) -> Option<Refusal> {
        let server = &member.server;
        let held = |by: String| Refusal::Held { server: member.address.to_string(), by };
        let reseed = self.running_reseeds().find_map(|other| {
            let is_donor = other.donor.server == *server
                && other.stage <= ReseedStage::Copying
                && other.rewind.is_none();
            let role = if is_donor { " (as its donor)" } else { "" };
            (other.server == *server || is_donor)
                .then(|| held(format!("{} {}{role}", other.noun(), other.id)))
        });
        reseed
            .or_else(|| self.reseed_role_refusal(cluster, member, is_rewind))
            .or_else(|| self.busy_refusal(cluster, member))
            .or_else(|| self.lock_refusal(cluster, server))
    }

    /// Returns a refusal if a recovery, an operation or a canary check may be changing the member.
    pub(super) fn busy_refusal(&self, cluster: &Cluster, member: &Member) -> Option<Refusal> {
        if let Some(id) = cluster.active_recovery {
            return Some(Refusal::RecoveryLockHeld { what: "recovery".into(), id });
        }
        let server = &member.server;
        let operation = self.active_operations(&cluster.id).find(|operation| {
            let mut jobs = operation.stages.iter().flatten();
            operation.through.contains(server)
                || jobs.any(|job| job.server == *server || job.involves_source(server))
        });
        let canary = cluster.canary.as_ref().filter(|check| !check.settled && check.target.server == *server);
        let by = operation.map(|operation| format!("operation {} ({})", operation.id, operation.description));
        let by = by.or_else(|| canary.map(|check| format!("canary check {}", check.id)))?;
        Some(Refusal::Held { server: member.address.to_string(), by })
    }

    /// Returns why an operator may not declare a server to be in service.
    pub fn confirm_refusal(&self, server: &ServerId) -> Option<Refusal> {
        let reseed = self.reseed_holding(server)?;
        let (id, address) = (reseed.id, &reseed.address);
        Some(match reseed.is_running() {
            true => Refusal::Held { server: address.to_string(), by: format!("{} {id}", reseed.noun()) },
            false => Refusal::Invalid(format!(
                "{address} has incomplete data, because reseed {id} did not finish. Run `quorate reseed \
                 {address}` again. If you have restored it yourself, forget it and discover it again"
            )),
        })
    }
}
