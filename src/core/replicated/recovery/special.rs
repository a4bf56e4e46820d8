//! Work that a promotion needs in addition to its ordinary steps. It is part of the decision, so that the
//! next leader can finish it or roll it back. It is empty in an ordinary failover.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Decision;
use crate::{
    step::{
        Action,
        position::{Follow, Junction},
    },
    structure::Target,
};
use quorate_model::{address::Address, errant::HarmlessRun, gtid::GtidSet, server::ServerId};

/// The special cases of one decision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpecialCases {
    /// Every catch-up that this recovery has decided on, oldest first. Earlier ones stay listed because their
    /// servers may have been changed.
    pub catch_ups: Vec<CatchUp>,
    /// Donors of cancelled recoveries that have not got their delay back, each with that delay in seconds.
    pub suspended_delays: Vec<(ServerId, u64)>,
    /// Replicas that hold transactions which the new primary will lack. They are not re-pointed.
    pub ahead: Vec<ServerId>,
    /// Errant transactions of the candidate that its replicas skip: account statements, and what its binlogs no longer
    /// contain. On MariaDB these are all of them, and a replica skips those that are purged or in `harmless_runs`.
    #[serde(rename = "purged_errant")]
    pub skipped_errant: Option<GtidSet>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub harmless_runs: Vec<HarmlessRun>,
    /// Whether the candidate was in downtime. The promotion ends the downtime, so only this field remembers it.
    pub candidate_in_downtime: bool,
    /// Replicas that are repointed with the replica side of semi-sync off, because the promotion does not record
    /// them as ackers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub non_ackers: Vec<ServerId>,
    /// Replicas that were retired while they were silent, and that the failover could not read. They may hold
    /// the only copy of an acknowledged write.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread_retired: Vec<Address>,
    /// Whether the old primary of a semi-sync cluster was known to start read-only when it was replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub old_primary_starts_read_only: bool,
    /// Replicas that keep their source, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_alone: Vec<(ServerId, String)>,
    /// Whether the cluster had an unresolved history loss, so that its GTID sets could not show a loss.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_history_rewritten: bool,
    /// The binlog that the old primary of a semi-sync cluster was sending to the candidate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_binlog: Option<String>,
    /// Present if the replicas are compared and repointed by binlog file and position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_position: Option<Box<ByPosition>>,
}

/// What a promotion by binlog file and position has chosen and found.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ByPosition {
    /// The replica from which the candidate first fetches what it lacks.
    pub donor: Option<super::Revoked>,
    /// Whether the candidate's own channel uses GTIDs. After `set-primary`, whether the new primary has GTIDs.
    pub by_gtid: bool,
    /// Whether a replica has received more than the new primary will have.
    pub loses_received: bool,
    /// Where the new primary's history continues the old one's. It is committed before any source changes.
    pub junction: Junction,
}

impl ByPosition {
    /// Returns the action that does by position what `action` does by GTID.
    pub(crate) fn translate(&self, action: Action) -> Action {
        let Action::Point { channel, options, semi_sync_replica, wait } = action else { return action };
        let (junction, new_channel_by_gtid) = (self.junction.clone(), self.by_gtid);
        Action::PointByPosition(Box::new(Follow {
            channel,
            options,
            semi_sync_replica,
            wait,
            junction,
            new_channel_by_gtid,
        }))
    }
}

/// A candidate fetches transactions from another replica, the donor, before it is promoted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The replica that holds more than the candidate.
    pub donor: Target,
    /// The donor's replication channel.
    pub donor_channel: String,
    /// The candidate.
    pub recipient: ServerId,
    /// The transactions that the candidate fetches.
    pub missing: GtidSet,
    /// Errant transactions of the donor (MySQL). The candidate commits empty transactions under these GTIDs,
    /// so that the donor does not send them.
    pub skipped: GtidSet,
    /// The delay, in seconds, that the donor's channel gets back after it was changed to apply its relay log.
    /// `None` if the channel need not be changed.
    pub restore_delay_s: Option<u64>,
    /// The reason why the catch-up was abandoned. Its donor is not tried again.
    pub abandoned: Option<String>,
}

impl SpecialCases {
    /// Returns whether there is nothing special.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the delay that `server` must get back, if it was a donor whose channel may have been changed.
    pub fn delay_to_restore(&self, server: &ServerId) -> Option<u64> {
        let as_donor = self.catch_ups.iter().filter(|catch_up| catch_up.donor.server == *server);
        let inherited =
            self.suspended_delays.iter().filter(|(donor, _)| donor == server).map(|(_, seconds)| *seconds);
        as_donor.filter_map(|catch_up| catch_up.restore_delay_s).chain(inherited).max()
    }
}

impl Decision {
    /// Returns the catch-up that the present candidate needs.
    pub fn catch_up(&self) -> Option<&CatchUp> {
        let last = self.special.catch_ups.last();
        last.filter(|catch_up| catch_up.abandoned.is_none() && catch_up.recipient == self.candidate.server)
    }

    /// Returns the setting of the replica side of semi-sync with which `server` is repointed; `None` leaves it
    /// unchanged.
    pub(crate) fn replica_side_of(&self, server: &ServerId) -> Option<bool> {
        self.semi_sync_acks.map(|_| !self.special.non_ackers.contains(server))
    }

    /// Returns the part of `must_hold` that the candidate has without a catch-up.
    pub fn held_without_catch_up(&self) -> GtidSet {
        match self.catch_up() {
            Some(catch_up) => self.must_hold.subtract(&catch_up.missing).subtract(&catch_up.skipped),
            None => self.must_hold.clone(),
        }
    }

    /// Returns the actions that `server` needs before it is pointed at the candidate, in order. Usually there
    /// are none.
    pub fn preparatory_actions(&self, server: &ServerId, channel: &str) -> Vec<Action> {
        let restore = self.special.delay_to_restore(server);
        let restore = restore.map(|seconds| Action::RestoreDelay { channel: channel.to_owned(), seconds });
        let skip = self.special.skipped_errant.clone().map(|errant| Action::SkipPurged {
            channel: channel.to_owned(),
            source: self.candidate.address.clone(),
            errant,
            runs: self.special.harmless_runs.clone(),
        });
        restore.into_iter().chain(skip).collect()
    }

    /// Returns whether this decision replaces `before` because the catch-up of `before` was abandoned.
    pub fn abandons_catch_up_of(&self, before: &Self) -> bool {
        let index = before.special.catch_ups.len().saturating_sub(1);
        let same = self.special.catch_ups.get(index).filter(|_| before.catch_up().is_some());
        same.is_some_and(|catch_up| catch_up.abandoned.is_some())
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it first fetches {} from {}", self.missing, self.donor.address)?;
        if let Some(delay_s) = self.restore_delay_s.filter(|delay_s| *delay_s > 0) {
            write!(
                f,
                ", which first applies its whole relay log (its delay of {delay_s} s is restored \
                 afterwards)"
            )?;
        }
        if !self.skipped.is_empty() {
            write!(
                f,
                "; the errant transactions {} of {} are not copied but committed as empty transactions",
                self.skipped, self.donor.address
            )?;
        }
        Ok(())
    }
}
