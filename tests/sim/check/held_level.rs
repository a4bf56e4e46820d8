//! A group that holds the upgrade stays at its feature level until an operator finishes the upgrade, and no group
//! commits a change of a higher level than its own. A node of the previous release would stop at such a change.

use quorate_core::replicated::Change;

use super::Check;
use crate::{raft::EntryPayload, trace::Event, world::World};

pub struct HeldLevel;

impl Check for HeldLevel {
    fn id(&self) -> &'static str {
        "the feature level holds"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let Event::Committed { entry, .. } = event else { return Ok(()) };
        let EntryPayload::Command(command) = &entry.payload else { return Ok(()) };
        let (change, level) = (&command.change, world.group.state.feature_level);
        if change.level() > level {
            return Err(format!("{} is committed at feature level {level}", change.name()));
        }
        let is_raised = matches!(
            change,
            Change::RaiseLevel { level, .. }
                if *level > quorate_core::migrate::OLDEST_LEVEL
        );
        match is_raised && world.holds_upgrade && command.by != "operator" {
            true => Err(format!("node {} has finished an upgrade that is held", command.node)),
            false => Ok(()),
        }
    }
}
