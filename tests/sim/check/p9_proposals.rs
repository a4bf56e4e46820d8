//! P9: an acknowledged proposal is in the log at the reported index and term, and stays there. The
//! simulator's model of Raft guarantees this by construction, so the check matters for runs with the real
//! Raft implementation.

use std::{collections::BTreeMap, sync::Arc};

use quorate_core::replicated::Command;

use super::Check;
use crate::{raft::EntryPayload, trace::Event, world::World};

#[derive(Default)]
pub struct Proposals {
    /// The term and command of each acknowledged proposal, by log index.
    acknowledged: BTreeMap<u64, (u64, Arc<Command>)>,
}

impl Check for Proposals {
    fn id(&self) -> &'static str {
        "P9 acknowledged proposals are in the log"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let Event::Proposed { index, term, command, .. } = event else { return Ok(()) };
        self.acknowledged.insert(*index, (*term, command.clone()));
        check_in_log(world, *index, *term, command)
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        self.acknowledged
            .iter()
            .try_for_each(|(index, (term, command))| check_in_log(world, *index, *term, command))
    }
}

fn check_in_log(world: &World, index: u64, term: u64, command: &Command) -> Result<(), String> {
    let name = command.change.name();
    match world.group.entry(index) {
        None => Err(format!("{name} was acknowledged at log index {index}, which no node has applied")),
        Some(entry) if entry.term == term && entry.payload == EntryPayload::Command(command.clone()) => {
            Ok(())
        }
        Some(entry) => Err(format!(
            "{name} was acknowledged at log index {index} of term {term}; there is another entry, of term {}",
            entry.term
        )),
    }
}
