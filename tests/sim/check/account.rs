//! Helpers that extract successfully applied commands from commit events.

use quorate_core::replicated::{Change, Command, Outcome};

use crate::{raft::EntryPayload, trace::Event};

/// Returns the index, the command and the id of the object it created, if the event commits a command that
/// took effect.
pub fn applied_command(event: &Event) -> Option<(u64, &Command, u64)> {
    match event {
        Event::Committed { index, entry, outcome: Some(Outcome::Done { id, .. }) } => match &entry.payload {
            EntryPayload::Command(command) => Some((*index, command, *id)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the change and the id of the object it created, if the event commits a change that took effect.
pub fn applied_change(event: &Event) -> Option<(&Change, u64)> {
    applied_command(event).map(|(_, command, id)| (&command.change, id))
}
