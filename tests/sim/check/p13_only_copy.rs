//! P13: no statement of Quorate destroys the only copy of a committed transaction. That is an acknowledged
//! or an errant one. Another server must still hold it, or a reseed or a rewind must have saved it.

use std::collections::BTreeMap;

use super::Check;
use crate::{
    fleet::{ServerNo, Statement, log::Payload},
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct OnlyCopy {
    /// How many of each server's discarded transactions have been checked.
    checked: BTreeMap<usize, usize>,
}

impl Check for OnlyCopy {
    fn id(&self) -> &'static str {
        "P13 the only copy is never destroyed"
    }

    fn on_event(&mut self, _: u64, _: &Event, world: &World) -> Result<(), String> {
        let servers = world.fleet.servers();
        for (no, server) in servers.iter().enumerate().filter(|(_, server)| !server.discarded.is_empty()) {
            let checked = self.checked.insert(no, server.discarded.len()).unwrap_or(0);
            for (statement, txn) in server.discarded.iter().skip(checked) {
                let Payload::Rows(rows) = &txn.payload else { continue };
                let is_committed = matches!(statement, Statement::Clone(_) | Statement::Rewind(_))
                    || rows.iter().any(|row| world.clients.rows.contains_key(row));
                // A server whose address an impostor has taken is outside the fleet, with its data.
                let may_hold = |(other, server): (usize, &crate::fleet::SimServer)| {
                    server.holds(txn.id) || world.impostors.since(ServerNo(other)).is_some()
                };
                if is_committed && !world.saved.contains(&txn.id) && !servers.iter().enumerate().any(may_hold)
                {
                    return Err(format!(
                        "{statement:?} on server {no} destroyed the only copy of {} (rows {rows:?})",
                        txn.gtid
                    ));
                }
            }
        }
        Ok(())
    }
}
