//! No automatic failover happens if faults affect only the nodes' view of the primary, and at most one
//! happens if a single link flaps.

use std::collections::BTreeSet;

use quorate_core::replicated::{Change, RecoveryKind as Recovery};

use super::{Check, account::applied_change};
use crate::{scenario::Kind, trace::Event, world::World};

#[derive(Default)]
pub struct FalseFailover {
    /// Ids of the recoveries that published a new primary.
    published: BTreeSet<u64>,
}

impl Check for FalseFailover {
    fn id(&self) -> &'static str {
        "I3/L4 no false failover"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        match (applied_change(event), world.kind) {
            (Some((Change::StartRecovery(start), id)), Kind::Observers)
                if start.kind == Recovery::Failover =>
            {
                Err(format!("recovery {id} started although the primary was healthy throughout"))
            }
            (Some((Change::Publish { recovery }, _)), Kind::Flap) => {
                self.published.insert(*recovery);
                match self.published.len() > 1 {
                    true => Err(format!("one flapping link caused {} promotions", self.published.len())),
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
