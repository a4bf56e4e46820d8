//! The decisions that only a rewind has: what to save, whether its tail may be undone, and when to give that up.

use super::{
    Decision, NextAction, ReseedMachine, ReseedStep, Turn, ensure_fenced, fail, prepare::ensure_isolated,
    wait,
};
use crate::{
    plan::reseed::{
        Readings,
        rewind::{self, Obstacle},
    },
    replicated::reseed::{Reseed, ReseedEnding, ReseedStage, ReseedUpdate},
    structure::Cluster,
};
use quorate_model::{binlog_export::ExportSelection, facts::ServerFacts, rewind::Tail};

/// The number of failed steps after which a rewind that has undone nothing is given up.
const FAILURES_MAX: u32 = 10;

fn is_current(tail: &Tail, facts: &ServerFacts, selection: &ExportSelection) -> bool {
    tail.executed == facts.executed && tail.errant == selection.wanted
}

/// Returns whether the next turn needs the recipient's tail, because the one on record is outdated.
pub fn needs_tail(cluster: &Cluster, reseed: &Reseed, readings: &Readings) -> bool {
    let (Some(record), Ok(facts)) = (&reseed.rewind, &readings.recipient) else { return false };
    matches!(reseed.stage, ReseedStage::Isolating | ReseedStage::Saving)
        && facts.channels.is_empty()
        && rewind::selection(cluster, &reseed.server, readings)
            .is_some_and(|now| !is_current(&record.tail, facts, &now))
}

/// Returns the recipient's tail as it is now, if that may be undone.
fn checked_tail<'a>(turn: &Turn<'a>, facts: &ServerFacts) -> Decision<&'a Tail> {
    let primary = turn.primary()?.1;
    let check = || {
        let selection = rewind::selection(turn.cluster, &turn.member.server, turn.readings)
            .ok_or(Obstacle::NothingErrant)?;
        let planned =
            turn.reseed.rewind.as_ref().map(|record| &*record.tail).ok_or(Obstacle::NothingErrant)?;
        // Nobody has decided about any others.
        if !planned.errant.contains(&selection.wanted) {
            return Err(Obstacle::WrittenSince);
        }
        let tail =
            if is_current(planned, facts, &selection) { planned } else { rewind::tail_of(turn.readings)? };
        rewind::check(turn.state, (turn.cluster, turn.member), (facts, primary), tail)
    };
    match check() {
        Ok(tail) if tail.executed == facts.executed => Ok(tail),
        Ok(_) => Err(wait(format!("waiting for the commits on {} to end", turn.member.address))),
        Err(Obstacle::NotNow(why)) => Err(wait(why.to_string())),
        Err(Obstacle::WrittenSince) => Err(fail("it has further transactions that the primary lacks")),
        Err(obstacle) => Err(fail(obstacle.to_string())),
    }
}

/// Ends the isolation of a recipient that has applied what it could.
pub(super) fn save(turn: &Turn<'_>, facts: &ServerFacts, selection: ExportSelection) -> Decision {
    let unapplied = selection.wanted.subtract(&facts.executed);
    if !unapplied.is_empty() {
        return Err(fail(format!("it has not applied {unapplied}, which is only in its relay log")));
    }
    if !facts.channels.is_empty() {
        return Ok(NextAction::Change(ReseedStep::RemoveChannels));
    }
    let errant = checked_tail(turn, facts)?.logged_errant.clone();
    Ok(NextAction::Commit(ReseedUpdate::Save { errant, shared: selection.shared }))
}

/// Checks everything once more, after a majority has saved the errant transactions.
pub(super) fn begin(turn: &Turn<'_>) -> Decision {
    turn.check_role()?;
    let facts = turn.recipient()?;
    ensure_isolated(turn, facts)?;
    turn.without_acknowledged_writes()?;
    if !facts.channels.is_empty() {
        return Err(fail("it has been given a source"));
    }
    let tail = checked_tail(turn, facts)?;
    let holders = rewind::holders(turn.cluster, &turn.member.server, tail, turn.readings);
    Ok(NextAction::Commit(ReseedUpdate::BeginRewind { tail: Box::new(tail.clone()), holders }))
}

impl ReseedMachine {
    pub(super) fn rewind(&self, turn: &Turn<'_>) -> Decision {
        let is_cancelled = turn.reseed.cancelled_by.is_some();
        if is_cancelled && (turn.readings.recipient.is_err() || self.failures >= 2 * FAILURES_MAX) {
            return Ok(NextAction::Commit(ReseedUpdate::End {
                ending: ReseedEnding::Cancelled,
                why: String::new(),
            }));
        }
        let facts = turn.recipient()?;
        ensure_fenced(facts)?;
        if !facts.channels.is_empty() {
            return Err(fail("it has been given a source"));
        }
        let failure = self.failure.as_ref().filter(|_| self.failures >= FAILURES_MAX);
        let give_up = failure.map(|why| format!("{FAILURES_MAX} attempts have failed, the last with: {why}"));
        Ok(NextAction::Rewind { give_up: give_up.or_else(|| is_cancelled.then(String::new)) })
    }
}
