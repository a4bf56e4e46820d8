//! P20: a replica without GTIDs neither repeats nor skips a transaction, and a donor passes on no write of its own.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::replicated::Change;
use quorate_model::gtid::GtidSet;

use super::{Check, account::applied_change};
use crate::{fleet::SimServer, trace::Event, world::World};

#[derive(Default)]
pub struct Exact {
    /// When each recovery started.
    started: BTreeMap<u64, u64>,
}

impl Check for Exact {
    fn id(&self) -> &'static str {
        "P20 a position is exact"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        match applied_change(event) {
            Some((Change::StartRecovery(_), id)) => drop(self.started.entry(id).or_insert(at)),
            Some((Change::Publish { recovery }, _)) => return self.check_donor(*recovery, world),
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        let servers = world.fleet.servers().iter().enumerate();
        servers
            .filter(|(_, server)| server.spec.by_position.is_some())
            .try_for_each(|(no, server)| check_history(server).map_err(|what| format!("server {no} {what}")))
    }
}

impl Exact {
    fn check_donor(&self, recovery: u64, world: &World) -> Result<(), String> {
        let decision = world.group.state.recoveries.get(&recovery).and_then(|it| it.decision.as_ref());
        let donor = decision.and_then(|decision| decision.special.by_position.as_ref()?.donor.as_ref());
        let (Some(donor), Some(primary), Some(started)) =
            (donor, world.primary(), self.started.get(&recovery))
        else {
            return Ok(());
        };
        let mut entries = world.fleet.server(primary).log.entries().iter();
        let copied = entries.find(|entry| {
            entry.txn.is_local
                && entry.txn.server_id == donor.target.identity.server_id
                && entry.written_ms > *started
        });
        copied.map_or(Ok(()), |entry| {
            Err(format!("server {} has fetched {}, which its donor wrote itself", primary.0, entry.txn.gtid))
        })
    }
}

/// Checks what a server has applied, and what it would apply next.
fn check_history(server: &SimServer) -> Result<(), String> {
    let applied = server.log.entries().iter().map(|entry| &entry.txn);
    let received = server.channels.iter().flat_map(|channel| &channel.relay).map(|(_, txn)| txn);
    let mut held = BTreeSet::new();
    for txn in applied.chain(received) {
        if !held.insert(txn.id) {
            return Err(format!("repeats {} ({:?})", txn.gtid, txn.payload));
        }
        if txn.previous.is_some_and(|previous| !held.contains(&previous)) {
            return Err(format!("has skipped {:?}, the transaction before {}", txn.previous, txn.gtid));
        }
    }
    Ok(())
}

/// Returns what was written on replicas that replicate by position. Unlike with GTIDs, such a write does not reach the
/// others when its server is promoted.
pub fn local_by_position(world: &World) -> GtidSet {
    let servers = world.fleet.servers();
    let mut all = GtidSet::empty(servers[0].flavor());
    let logs = servers.iter().filter(|server| server.spec.by_position.is_some()).map(|server| &server.log);
    logs.flat_map(|log| log.entries()).filter(|it| it.txn.is_local).for_each(|it| all.merge(&it.txn.gtid));
    all
}
