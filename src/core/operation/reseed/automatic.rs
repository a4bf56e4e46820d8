//! Holds an automatic reseed or rewind back, or ends it, in each turn before it changes the data.

use super::{Decision, NextAction, ReseedMachine, Turn, fail, wait};
use crate::{
    plan::reseed::automatic,
    replicated::reseed::{ReseedUpdate, automatic::Hold},
};

impl ReseedMachine {
    pub(super) fn check_automatic(&mut self, turn: &Turn<'_>) -> Decision<()> {
        let Turn { state, cluster, reseed, member, readings, now_ms } = *turn;
        // The stage's own rules wait for a missing reading.
        if let Some(record) = reseed.automatic.as_ref().filter(|_| reseed.attempts.is_empty())
            && let (Ok(facts), Ok((_, primary))) = (&readings.recipient, turn.primary())
            && let Some(doubt) = automatic::doubt(state, (cluster, member), &record.evidence, facts, primary)
        {
            return Err(fail(format!("{} is not erased automatically, because {doubt}", member.address)));
        }
        self.log_time.take_if(|(log_ms, _)| *log_ms != state.log_time_ms);
        let (log_ms, seen_ms) = *self.log_time.get_or_insert((state.log_time_ms, now_ms));
        state.check_automatic_step(cluster, reseed, log_ms + now_ms.saturating_sub(seen_ms)).map_err(|hold| {
            self.progress_ms = now_ms;
            match hold {
                Hold::PolicyOff => NextAction::Commit(ReseedUpdate::Cancel),
                // The record's last event is the announcement.
                Hold::NotDue => wait(reseed.events.last().map_or("", |(_, text)| text.as_str())),
                hold => wait(format!("waiting, because {hold}")),
            }
        })
    }
}
