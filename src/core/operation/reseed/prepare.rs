//! The stages of a reseed in which the recipient still has its data: it leaves semi-sync, is isolated, and its
//! errant transactions are saved.

use super::{Decision, NextAction, ReseedMachine, ReseedStep, Turn, ensure_fenced, fail, wait};
use crate::{
    agreement::majority,
    plan::{
        arrange::rules,
        durability,
        reseed::{holds_only_copy, listed_replicas, unsaved_text},
    },
    replicated::reseed::ReseedUpdate,
    step::{Action, ServerCommand},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::Flavor,
};

/// How long a recipient with writes of its own must take no further one. Heartbeats usually come every second.
const WITHOUT_WRITES_MS: u64 = 2_000;

/// Makes sure that the recipient has no replicas, and gains no transactions from clients or from a source.
pub(super) fn ensure_isolated(turn: &Turn<'_>, facts: &ServerFacts) -> Decision<()> {
    listed_replicas(&turn.member.address, facts).map_or(Ok(()), |why| Err(fail(why)))?;
    ensure_fenced(facts)?;
    let receives = facts.channels.iter().any(|channel| channel.receiver != Receiver::Stopped);
    match receives || durability::has_replica_side(facts) {
        true => Err(NextAction::Change(ReseedStep::StopReceiving)),
        false => Ok(()),
    }
}

impl ReseedMachine {
    pub(super) fn leave_semi_sync(&mut self, turn: &Turn<'_>) -> Decision {
        turn.check_role()?;
        turn.without_recovery()?;
        let facts = turn.recipient()?;
        self.ensure_no_writer(turn, facts)?;
        let is_acker = turn.cluster.durability.ackers().contains(&turn.member.server);
        if durability::has_replica_side(facts) && is_acker {
            let channel = turn.member.channel.clone();
            return Ok(NextAction::Run(Action::Tend(ServerCommand::Acknowledge { channel, on: false })));
        }
        turn.without_acknowledged_writes()?;
        Ok(NextAction::Commit(ReseedUpdate::Isolate))
    }

    /// Makes sure that no privileged account keeps writing to a read-only MariaDB server. It would also write to the
    /// copy as soon as that starts, so the data would be erased for a reseed that cannot finish.
    fn ensure_no_writer(&mut self, turn: &Turn<'_>, facts: &ServerFacts) -> Decision<()> {
        let (address, has_written) =
            (&turn.member.address, !turn.reseed.errant.written_by(&facts.identity).is_empty());
        // An automatic reseed has watched the server throughout its notice, and an automatic rewind since its fence.
        let is_watched =
            turn.reseed.automatic.is_some() || turn.reseed.rewind.as_ref().is_some_and(|it| it.is_automatic);
        if turn.cluster.flavor != Flavor::MariaDb || !facts.read_only || !has_written || is_watched {
            return Ok(());
        }
        let own = facts.executed.written_by(&facts.identity);
        let (before, since_ms) = self.own_writes.get_or_insert_with(|| (own.clone(), turn.now_ms));
        if !before.contains(&own) {
            return Err(fail(format!(
                "{address} keeps taking writes despite read_only ({own}); stop what writes to it, such as a heartbeat"
            )));
        }
        match turn.now_ms < *since_ms + WITHOUT_WRITES_MS {
            true => Err(wait(format!("checking that nothing writes to {address}"))),
            false => Ok(()),
        }
    }

    pub(super) fn isolate(&mut self, turn: &Turn<'_>) -> Decision {
        turn.check_role()?;
        let Some(facts) = turn.recipient_unless_stopped_by_command()? else {
            let (errant, shared) = (turn.reseed.errant.clone(), turn.reseed.shared.clone());
            return Ok(NextAction::Commit(ReseedUpdate::Save { errant, shared }));
        };
        ensure_isolated(turn, facts)?;
        self.ensure_no_writer(turn, facts)?;
        let primary = turn.primary()?.1;
        let only_copy = holds_only_copy(turn.cluster, turn.member, facts, primary);
        // The primary may still be committing what the recipient received last.
        only_copy.map_or(Ok(()), |why| Err(wait(why)))?;
        let selection = rules::unshared_selection(turn.cluster, &turn.member.server, facts, primary);
        // Transactions in the relay log reach the binlog, from which they are saved, only when they are applied.
        let unapplied = selection.wanted.subtract(&facts.executed);
        match facts.channels.first().filter(|_| !unapplied.is_empty()) {
            Some(channel) if channel.applier_error.is_none() && self.failure.is_none() => {
                Ok(NextAction::Run(Action::ApplyRelayLog { channel: channel.name.clone(), until: unapplied }))
            }
            _ if turn.reseed.rewind.is_some() => super::rewind::save(turn, facts, selection),
            _ => Ok(NextAction::Commit(ReseedUpdate::Save {
                errant: selection.wanted,
                shared: selection.shared,
            })),
        }
    }
}

/// Waits until a majority of the nodes has saved the errant transactions, and fails if that cannot happen.
pub(super) fn wait_for_files(turn: &Turn<'_>) -> Decision<()> {
    let (reseed, voters) = (turn.reseed, turn.state.voters.len());
    if turn.state.has_saved_errant(reseed) {
        return Ok(());
    }
    let missing = reseed.files().map(|(_, file)| &file.missing).find(|missing| !missing.is_empty());
    if let Some(missing) = missing.filter(|_| !reseed.options.discard_unsaved) {
        return Err(fail(unsaved_text(&reseed.address, missing)));
    }
    let errors: Vec<&String> = reseed.saved.values().filter_map(|result| result.as_ref().err()).collect();
    Err(match errors.first() {
        Some(why) if errors.len() + majority(voters) > voters => {
            fail(format!("the errant transactions could not be saved on a majority of the nodes: {why}"))
        }
        _ => wait(format!(
            "waiting for a majority of the nodes to read and save the errant transactions of {}",
            reseed.address
        )),
    })
}
