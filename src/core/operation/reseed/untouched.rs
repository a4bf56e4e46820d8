//! Finds out whether a failed or cancelled attempt has left the recipient's data untouched. A MySQL recipient shows
//! that itself, and a copy command reports it to the log. Without such evidence the data stays incomplete.

use super::{
    Decision, NextAction, ReseedMachine, ReseedStep, Turn,
    copy::{RETRY_DELAY_MS, SILENCE_MS, copy_failed},
    ensure_fenced, wait,
};
use crate::replicated::reseed::{CopyAttempt, ReseedEnding, ReseedUpdate};
use quorate_model::{copy::CloneState, server::Flavor};

/// How long the leader tries to stop a CLONE and to restore the settings that it needed.
const RESTORE_TIMEOUT_MS: u64 = 60_000;

impl ReseedMachine {
    /// Ends a cancelled reseed. An attempt that may not have touched the data yet is stopped and examined first.
    pub(super) fn cancel(&mut self, turn: &Turn<'_>) -> Decision {
        if let Some(attempt) = turn.state.attempt_in_doubt(turn.reseed).filter(|last| last.failure.is_none())
        {
            return Ok(copy_failed(attempt, "it was cancelled".into()));
        }
        self.record_if_untouched(turn)?;
        Ok(NextAction::Commit(ReseedUpdate::End { ending: ReseedEnding::Cancelled, why: String::new() }))
    }

    /// Holds the reseed back for a limited time after a failed attempt, until the record shows what it has done.
    pub(super) fn record_if_untouched(&mut self, turn: &Turn<'_>) -> Decision<()> {
        let failed = turn.state.attempt_in_doubt(turn.reseed).filter(|last| last.failure.is_some());
        let Some(attempt) = failed else { return Ok(()) };
        let (action, limit_ms) = match turn.cluster.flavor {
            // A cancelled command has yet to exit, whereas a failed one is reporting already.
            Flavor::MariaDb if turn.reseed.cancelled_by.is_some() => (wait(""), SILENCE_MS),
            Flavor::MariaDb => (wait(""), RETRY_DELAY_MS),
            Flavor::MySql => match self.examine_clone(turn, attempt) {
                Ok(()) => return Ok(()),
                Err(action @ NextAction::Wait(_)) => (action, SILENCE_MS),
                Err(action) => (action, RESTORE_TIMEOUT_MS),
            },
        };
        if turn.now_ms.saturating_sub(self.progress_ms) < limit_ms { Err(action) } else { Ok(()) }
    }

    /// Restores the recipient's settings and records the attempt as untouched, if its CLONE has dropped nothing.
    fn examine_clone(&mut self, turn: &Turn<'_>, attempt: &CopyAttempt) -> Decision<()> {
        let status = turn.readings.clone.as_ref().ok_or_else(|| wait(""))?;
        // As long as the attempt's session exists, its statement may still arrive.
        if status.has_session {
            return Err(NextAction::Change(ReseedStep::StopClone));
        }
        let facts = turn.recipient()?;
        let has_dropped_nothing = match status.state {
            CloneState::NotStarted => true,
            CloneState::InProgress => false,
            _ => status.began == attempt.start.previous_clone,
        };
        // CLONE does not sync its status, so a server that has restarted may have forgotten the attempt.
        let has_kept_running =
            facts.started_at_s.is_some_and(|at_s| at_s.saturating_mul(1_000) <= turn.reseed.started_wall_ms);
        if !has_dropped_nothing || !has_kept_running || !facts.executed.contains(&turn.reseed.shared) {
            return Ok(());
        }
        ensure_fenced(facts)?;
        self.once(NextAction::Change(ReseedStep::ResetPersisted))?;
        let why = attempt.failure.clone().unwrap_or_default();
        Err(NextAction::Commit(ReseedUpdate::CopyRefused { token: attempt.token, why }))
    }
}
