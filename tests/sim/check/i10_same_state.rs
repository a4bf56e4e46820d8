//! A node that has applied an index has the state that the log produces up to that index, whether it got
//! there entry by entry, after a restart, or from a snapshot.

use super::Check;
use crate::{trace::Event, world::World};

pub struct SameState;

impl Check for SameState {
    fn id(&self) -> &'static str {
        "I10 the same state on every node"
    }

    fn on_event(&mut self, _: u64, event: &Event, _: &World) -> Result<(), String> {
        match event {
            Event::Compared { node, index, equal: false } => Err(format!(
                "node {node}'s state at index {index} differs from the state that the log produces"
            )),
            _ => Ok(()),
        }
    }
}
