//! P19: an automatic reseed erases no server that holds a confirmed write which the primary lacks.

use quorate_core::replicated::reseed::Reseed;

use super::Check;
use crate::{fleet::log::Payload, trace::Event, world::World};

/// The first row number of the writes that `Fault::WriteErrant` makes. Their client always sees them commit.
const ERRANT_ROWS: u64 = 1_000_000;

#[derive(Default)]
pub struct AutomaticReseed {
    checked: Vec<u64>,
}

impl Check for AutomaticReseed {
    fn id(&self) -> &'static str {
        "P19 an automatic reseed erases no confirmed write"
    }

    fn on_event(&mut self, _: u64, _: &Event, world: &World) -> Result<(), String> {
        let state = &world.group.state;
        let begins =
            |r: &&Reseed| r.automatic.is_some() && !r.attempts.is_empty() && !self.checked.contains(&r.id);
        let Some(reseed) = state.running_reseeds().find(begins) else { return Ok(()) };
        self.checked.push(reseed.id);
        let primary = state.clusters[&reseed.cluster].primary_member().expect("a copy needs a primary");
        let [recipient, primary] = [&reseed.address, &primary.address]
            .map(|address| world.fleet.server(world.server_at(address).expect("it is a member")));
        for entry in recipient.log.entries() {
            let Payload::Rows(rows) = &entry.txn.payload else { continue };
            // An errant write after the save makes the copy refuse to start. P13 checks that it is not erased.
            let is_saved = reseed.errant.contains(&entry.txn.gtid);
            let is_confirmed = rows
                .iter()
                .any(|row| *row >= ERRANT_ROWS && is_saved || world.clients.rows.contains_key(row));
            if is_confirmed && !primary.holds(entry.txn.id) {
                return Err(format!("reseed {} erases {} (rows {rows:?})", reseed.id, entry.txn.gtid));
            }
        }
        Ok(())
    }
}
