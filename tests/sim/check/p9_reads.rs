//! P9: after a read barrier, the reader sees everything that had been acknowledged when the barrier
//! began.

use super::Check;
use crate::{trace::Event, world::World};

pub struct Reads;

impl Check for Reads {
    fn id(&self) -> &'static str {
        "P9 no stale read"
    }

    fn on_event(&mut self, _: u64, event: &Event, _: &World) -> Result<(), String> {
        match event {
            Event::Barrier { node, acknowledged, index, applied }
                if index < acknowledged || applied < index =>
            {
                Err(format!(
                    "node {node} passes a barrier at {index} with {applied} applied, when {acknowledged} was acknowledged"
                ))
            }
            _ => Ok(()),
        }
    }
}
