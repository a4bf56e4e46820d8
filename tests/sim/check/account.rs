//! Helpers that extract successfully applied commands from commit events.

use quorate::core::replicated::{Change, Command, Outcome};

use crate::{raft::Load, trace::Event};

/// Returns the index, the command and the id of the object it created, if the event commits a command that
/// took effect.
pub fn done(event: &Event) -> Option<(u64, &Command, u64)> {
    match event {
        Event::Committed { index, entry, outcome: Some(Outcome::Done { id, .. }) } => match &entry.load {
            Load::Command(command) => Some((*index, command, *id)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the change and the id of the object it created, if the event commits a change that took effect.
pub fn changed(event: &Event) -> Option<(&Change, u64)> {
    done(event).map(|(_, command, id)| (&command.change, id))
}
