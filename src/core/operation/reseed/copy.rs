//! Starts, follows and repeats the copy. A CLONE runs on the recipient and outlives the node that sent it, so
//! the leader asks the recipient about it. A copy command runs on one node, which reports to the log.

use super::{Decision, NextAction, ReseedMachine, ReseedStep, Turn, fail, prepare::ensure_isolated, wait};
use crate::{
    mutant::{Mutant, is_injected},
    plan::{
        arrange::rules,
        reseed::{
            donor::{self, DonorRequest},
            foreign_data, holds_only_copy,
        },
    },
    replicated::reseed::{CopyAttempt, CopyStart, ReseedUpdate},
};
use quorate_model::{
    copy::{CloneState, CloneStatus},
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, Version},
};

/// The number of attempts after which a reseed fails.
pub(super) const ATTEMPTS_MAX: usize = 5;
/// The delay before the second attempt. It doubles for each further one.
pub(super) const RETRY_DELAY_MS: u64 = 1_000;
/// How long a command's node may be silent, or a CLONE may stand still while its donor is unreachable.
pub(super) const SILENCE_MS: u64 = 10_000;
/// How long after the start of an attempt its CLONE must be running.
const CLONE_START_MS: u64 = 5_000;
/// How long a recipient may take to shut down after its CLONE statement has returned.
const CLONE_SHUTDOWN_MS: u64 = 60_000;
/// The minimum interval between two commits of a CLONE's progress.
const REPORT_INTERVAL_MS: u64 = 1_000;
/// Before this release, a donor holds a backup lock during the whole CLONE, which would block its promotion.
const FIRST_NON_BLOCKING_DONOR: (u16, u16, u16) = (8, 0, 27);

impl<'a> Turn<'a> {
    /// Returns the recipient's facts, or `None` if it does not respond after a copy command has worked on it.
    /// Only another run of the command can start such a server.
    pub(super) fn recipient_unless_stopped_by_command(&self) -> Decision<Option<&'a ServerFacts>> {
        let may_be_stopped = self.cluster.flavor == Flavor::MariaDb && self.reseed.is_incomplete;
        match self.readings.recipient.is_err() && may_be_stopped {
            true => Ok(None),
            false => self.recipient().map(Some),
        }
    }
}

impl ReseedMachine {
    /// Checks once more that the recipient's data may be overwritten, chooses a donor and starts an attempt.
    pub(super) fn begin_copy(&self, turn: &Turn<'_>) -> Decision {
        let (reseed, address) = (turn.reseed, &turn.member.address);
        turn.check_role()?;
        let clone = turn.readings.clone.as_ref();
        if clone.is_some_and(|status| status.has_session) {
            return Ok(NextAction::Change(ReseedStep::StopClone));
        }
        let facts = turn.recipient_unless_stopped_by_command()?;
        facts.map_or(Ok(()), |facts| ensure_isolated(turn, facts))?;
        let primary = turn.primary()?.1;
        turn.without_acknowledged_writes()?;
        if let Some(facts) = facts.filter(|_| !reseed.is_incomplete) {
            // Another server may have taken the address since the reseed was planned.
            let foreign = foreign_data(turn.cluster, turn.member, facts, turn.readings);
            let was_member = !reseed.is_new_server && turn.cluster.flavor == Flavor::MySql;
            let is_known = was_member || !reseed.shared.is_empty() && facts.executed.contains(&reseed.shared);
            foreign.filter(|_| !is_known).map_or(Ok(()), |why| Err(fail(why)))?;
            holds_only_copy(turn.cluster, turn.member, facts, primary)
                .map_or(Ok(()), |why| Err(fail(why)))?;
        }
        let compared = facts.filter(|_| !is_injected(Mutant::ErrantErasedUnsaved));
        let more = compared.map(|facts| rules::errant(facts, primary).subtract(&reseed.errant));
        if let Some(more) = more.filter(|more| !more.is_empty()) {
            return Err(fail(format!("{address} now has errant transactions that were not saved ({more})")));
        }
        let request = DonorRequest {
            recipient: turn.member,
            only: reseed.options.is_donor_fixed.then_some(&reseed.donor.server),
            failed: reseed.attempts.iter().map(|attempt| &attempt.start.donor.server).collect(),
        };
        let choose = if reseed.automatic.is_some() { donor::choose_sparing_primary } else { donor::choose };
        let choice = choose(turn.state, turn.cluster, &request, turn.readings);
        let donor = choice.map_err(|why| wait(format!("waiting for a donor: {why}")))?.donor;
        let previous_clone = match (turn.cluster.flavor, clone) {
            (Flavor::MariaDb, _) if !turn.readings.has_command => {
                return Err(fail("the leader's configuration file has no `command` in `[reseed]`"));
            }
            (Flavor::MariaDb, _) => String::new(),
            (Flavor::MySql, Some(status)) => status.began.clone(),
            (Flavor::MySql, None) => return Err(wait(format!("waiting for the CLONE status of {address}"))),
        };
        // A channel would start again if the recipient restarted on partial data.
        if facts.is_some_and(|facts| !facts.channels.is_empty()) {
            return Ok(NextAction::Change(ReseedStep::RemoveChannels));
        }
        let executed_by = |facts: Option<&ServerFacts>| {
            facts.map_or(GtidSet::empty(turn.cluster.flavor), |facts| facts.executed.clone())
        };
        let donor_position = executed_by(turn.readings.members.get(&donor.server)).position();
        let access = turn.readings.access.get(address);
        if access.is_none() && turn.cluster.flavor == Flavor::MySql {
            return Err(wait(format!("waiting for the settings of {address}")));
        }
        let settings = access.and_then(|access| access.settings.clone());
        let start = CopyStart { donor: donor.target(), donor_position, previous_clone, settings };
        Ok(NextAction::Copy { start, executed: executed_by(facts) })
    }

    pub(super) fn follow_copy(&mut self, turn: &Turn<'_>) -> Decision {
        let attempts = &turn.reseed.attempts;
        self.record_if_untouched(turn)?;
        match (turn.reseed.current_attempt(), turn.cluster.flavor) {
            (Some(attempt), Flavor::MySql) => self.follow_clone(turn, attempt),
            (Some(attempt), Flavor::MariaDb) => Ok(self.follow_command(turn, attempt)),
            (None, _) if attempts.len() >= ATTEMPTS_MAX => {
                let why = attempts.last().and_then(|last| last.failure.as_deref()).unwrap_or_default();
                Err(fail(format!("the copy failed {ATTEMPTS_MAX} times, last with: {why}")))
            }
            (None, _) => {
                let delay_ms = RETRY_DELAY_MS << attempts.len().saturating_sub(1);
                match turn.now_ms.saturating_sub(self.progress_ms) < delay_ms {
                    true => Err(wait("")),
                    false => self.begin_copy(turn),
                }
            }
        }
    }

    fn follow_command(&mut self, turn: &Turn<'_>, attempt: &CopyAttempt) -> NextAction {
        self.note_progress(attempt.last_report.into(), turn.now_ms);
        match turn.now_ms.saturating_sub(self.progress_ms) < SILENCE_MS {
            true => wait(""),
            false => copy_failed(attempt, format!("node {}, which ran the command, is silent", attempt.node)),
        }
    }

    fn follow_clone(&mut self, turn: &Turn<'_>, attempt: &CopyAttempt) -> Decision {
        let (address, now_ms) = (&turn.member.address, turn.now_ms);
        let Some(status) = &turn.readings.clone else {
            self.alive_ms = now_ms;
            return Err(wait(format!("waiting for {address} to restart; start it if no supervisor does")));
        };
        // The record of a trial is lost in a restart, after which the server reports an older CLONE.
        let (began, previous) = (&status.began, &attempt.start.previous_clone);
        let is_ours = (began.len(), began) > (previous.len(), previous);
        let idle_ms = now_ms.saturating_sub(self.alive_ms);
        Ok(match &status.state {
            CloneState::Completed if is_ours => {
                NextAction::Commit(ReseedUpdate::Copied { token: attempt.token })
            }
            CloneState::Failed(why) if is_ours => copy_failed(attempt, why.clone()),
            _ if status.is_running => self.follow_running_clone(turn, attempt, is_ours.then_some(status)),
            CloneState::InProgress if is_ours && idle_ms < CLONE_SHUTDOWN_MS => wait(""),
            _ if idle_ms < CLONE_START_MS => wait(""),
            _ => copy_failed(attempt, format!("CLONE is not running on {address}")),
        })
    }

    fn follow_running_clone(
        &mut self,
        turn: &Turn<'_>,
        attempt: &CopyAttempt,
        status: Option<&CloneStatus>,
    ) -> NextAction {
        let (donor, now_ms) = (&attempt.start.donor, turn.now_ms);
        let progress = status.map(|status| status.progress).unwrap_or_default();
        self.alive_ms = now_ms;
        self.note_progress(progress.bytes_copied, now_ms);
        let needs_donor = progress.bytes_total == 0 || progress.bytes_copied < progress.bytes_total;
        // The recipient would wait five minutes for its donor to return.
        let is_stuck = needs_donor && now_ms.saturating_sub(self.progress_ms) >= SILENCE_MS;
        if is_stuck && !turn.readings.members.contains_key(&donor.server) {
            return copy_failed(attempt, "the donor does not respond".into());
        }
        // CLONE can deadlock with the donor's applier during DDL, and no operator watches an automatic reseed.
        let lag_s = turn.readings.members.get(&donor.server).and_then(|facts| facts.channels.first()?.lag_s);
        if is_stuck && turn.reseed.automatic.is_some() && lag_s >= Some(SILENCE_MS / 1_000) {
            return copy_failed(attempt, "it stood still while the donor's replication fell behind".into());
        }
        let version = turn.cluster.members.get(&donor.server).and_then(|m| m.version.parse::<Version>().ok());
        if turn.cluster.active_recovery.is_some()
            && version.is_some_and(|v| !v.at_least(FIRST_NON_BLOCKING_DONOR))
        {
            return copy_failed(
                attempt,
                "it was stopped, because the donor's lock would delay a recovery".into(),
            );
        }
        if progress == turn.reseed.progress || now_ms.saturating_sub(self.reported_ms) < REPORT_INTERVAL_MS {
            return wait("");
        }
        self.reported_ms = now_ms;
        let message = format!("copying the data of {}", donor.address);
        NextAction::Commit(ReseedUpdate::Progress { token: attempt.token, progress, message })
    }
}

pub(super) fn copy_failed(attempt: &CopyAttempt, why: String) -> NextAction {
    NextAction::Commit(ReseedUpdate::CopyFailed { token: attempt.token, why, is_permanent: false })
}
