//! P6: while semi-sync is in force, the published primary has every write that was acknowledged to
//! a client, unless an operator explicitly accepted the loss. A switchover loses nothing that the old primary
//! has, whatever the durability. If an old primary lost acknowledged writes in a power failure, a recovery
//! that saw them on a replica does not make it writable again. Quorate is not responsible if such a server
//! resumes by itself and reuses the lost GTIDs. A quarantine says that no confirmed write was lost only if that is
//! true.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_core::{
    replicated::{Change, Recovery, RecoveryKind, recovery::Waiver},
    step::StepEnd,
    structure::rejoin_tasks::RejoinTaskStage,
};

use super::{Check, account::applied_change};
use crate::{
    fleet::{
        ServerNo, Statement,
        log::{Log, Payload, Txn},
    },
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct Acknowledged {
    /// Rows acknowledged by each server, in order.
    rows: BTreeMap<ServerNo, Vec<u64>>,
    /// The transaction of each acknowledged row. Its GTID is needed if the server loses the transaction and
    /// reuses the GTID.
    written: BTreeMap<u64, Arc<Txn>>,
    /// Rows that were acknowledged while semi-sync was off.
    asynchronous: BTreeSet<u64>,
    /// A fault made the semi-sync timeout finite. Later writes are unprotected, possibly before the product
    /// can notice.
    timeout_made_finite: bool,
    /// A power failure may have truncated a binlog, so one GTID can mean different transactions on different
    /// servers.
    gtids_may_be_reused: bool,
    /// Servers that have acknowledged a write since the last power failure.
    resumed: BTreeSet<ServerNo>,
    /// Replicas that were read when their receivers were stopped, by recovery.
    read: BTreeSet<(u64, ServerNo)>,
    /// When each candidate was last verified to have the required transactions.
    verified_at: BTreeMap<ServerNo, u64>,
}

impl Check for Acknowledged {
    fn id(&self) -> &'static str {
        "P6 no acknowledged write is lost under semi-sync"
    }

    fn on_event(&mut self, now: u64, event: &Event, world: &World) -> Result<(), String> {
        match event {
            Event::Acknowledged { server, row, .. } if !world.lost_semi_sync_at_restart(*server) => {
                self.record_ack(*server, *row, world);
            }
            Event::Fault { what, .. } => {
                self.timeout_made_finite |= what.starts_with("SemiSyncTimeout");
                if what.contains("Power") {
                    self.gtids_may_be_reused = true;
                    self.resumed.clear();
                }
            }
            Event::StepEnded { step, permit, end: StepEnd::Done(_), .. }
                if step.action.name() == "stop_receiver" =>
            {
                let server = world.server_at(&step.target.address);
                self.read.extend(permit.recovery.parse().ok().zip(server));
            }
            // The product cannot notice data that the machine loses after this point.
            Event::StepBegan { step, .. }
                if ["make_writable", "verify_write", "promote"].contains(&step.action.name()) =>
            {
                self.verified_at.extend(world.server_at(&step.target.address).map(|server| (server, now)));
            }
            Event::Sent { server, permit, action: "unfence", statements, .. }
                if statements.iter().any(|statement| matches!(statement, Statement::ReadOnly(false))) =>
            {
                let recovery = permit.recovery.parse().ok();
                let recovery = recovery.and_then(|id| world.group.state.recoveries.get(&id));
                return recovery.map_or(Ok(()), |recovery| self.check_unfenced(*server, recovery, world));
            }
            _ => {}
        }
        if let Some((
            Change::AdvanceRejoinTask { task: order, stage: RejoinTaskStage::Quarantined { why, .. } },
            _,
        )) = applied_change(event)
            && why.starts_with("no confirmed write was lost")
        {
            return self.check_nothing_stranded(*order, world);
        }
        let Some((Change::Publish { recovery }, _)) = applied_change(event) else { return Ok(()) };
        match world.group.state.recoveries.get(recovery) {
            Some(recovery) => self.check_published(recovery, world),
            None => Ok(()),
        }
    }
}

impl Acknowledged {
    /// Records an acknowledged row. Forgets rows that the server lost in a power failure, because it now
    /// reuses their GTIDs.
    fn record_ack(&mut self, server: ServerNo, row: u64, world: &World) {
        let log = &world.fleet.server(server).log;
        if let Some(txn) = written_in(row, log) {
            self.written.insert(row, txn.clone());
        }
        if !world.fleet.server(server).semi.source_enabled {
            self.asynchronous.insert(row);
        }
        let rows = self.rows.entry(server).or_default();
        if self.resumed.insert(server) && self.gtids_may_be_reused {
            rows.retain(|row| log.holds(*row));
        }
        rows.push(row);
    }

    fn is_protected(&self, recovery: &Recovery) -> bool {
        recovery.semi_sync.is_some() && !self.timeout_made_finite && !recovery.waived.contains(&Waiver::Loss)
    }

    /// Checks that an unfenced old primary lacks no acknowledged row that this recovery could have seen on a
    /// replica.
    fn check_unfenced(&self, old: ServerNo, recovery: &Recovery, world: &World) -> Result<(), String> {
        let log = &world.fleet.server(old).log;
        if !self.is_protected(recovery) || !world.fleet.server(old).switches.read_only {
            return Ok(());
        }
        let holders = self.read.iter().filter(|(id, _)| *id == recovery.id);
        let holders: Vec<&Log> = holders.map(|(_, no)| &world.fleet.server(*no).log).collect();
        // If the server came back writable and reused the GTID, the loss is not visible in GTID sets.
        let is_visible_loss =
            |row: u64, holder: &&Log| holder.holds(row) && !is_gtid_reused(row, holder, log);
        let lost =
            |row: &&u64| !log.holds(**row) && holders.iter().any(|holder| is_visible_loss(**row, holder));
        let describe = || format!("server {} was made writable by recovery {}", old.0, recovery.id);
        self.check_none_lost(old, lost, describe)
    }

    /// Checks that the primary has every row which the server of a rejoin task has acknowledged and still holds.
    fn check_nothing_stranded(&self, task: u64, world: &World) -> Result<(), String> {
        let target =
            world.group.state.rejoin_tasks.get(&task).and_then(|task| world.server_at(&task.target.address));
        let (Some(old), Some(new)) = (target, world.primary()) else { return Ok(()) };
        if self.timeout_made_finite || may_have_reused_gtids(world) || world.impostors.since(new).is_some() {
            return Ok(());
        }
        let (old_log, new_log) = (&world.fleet.server(old).log, &world.fleet.server(new).log);
        let mut rows = world.clients.rows.iter().filter(|(_, row)| row.server == old).map(|(row, _)| *row);
        match rows.find(|row| old_log.holds(*row) && !new_log.holds(*row)) {
            Some(row) => {
                Err(format!("the quarantine of server {} hides the loss of acknowledged row {row}", old.0))
            }
            None => Ok(()),
        }
    }

    /// Fails if any row that `old` acknowledged is `lost`.
    fn check_none_lost(
        &self,
        old: ServerNo,
        lost: impl Fn(&&u64) -> bool,
        describe: impl FnOnce() -> String,
    ) -> Result<(), String> {
        let lost: Vec<u64> = self.rows.get(&old).into_iter().flatten().filter(lost).copied().collect();
        let (number, first) = (lost.len(), &lost[..lost.len().min(5)]);
        match number {
            0 => Ok(()),
            _ => Err(format!(
                "{} without {number} acknowledged rows of server {}: {first:?}",
                describe(),
                old.0
            )),
        }
    }

    /// Checks that the published primary has the rows that the old primary acknowledged.
    fn check_published(&self, recovery: &Recovery, world: &World) -> Result<(), String> {
        let Some(decision) = &recovery.decision else { return Ok(()) };
        let switchover = recovery.kind == RecoveryKind::Switchover;
        if !switchover && !self.is_protected(recovery) {
            return Ok(());
        }
        let (Some(old), Some(new)) =
            (world.server_at(&recovery.old_primary.address), world.server_at(&decision.candidate.address))
        else {
            return Ok(());
        };
        if [old, new].iter().any(|server| world.impostors.since(*server).is_some()) {
            // An impostor has taken over the address since it was read (P11).
            return Ok(());
        }
        let failed = self.verified_at.get(&new).zip(world.fleet.server(new).power_failed_ms);
        if world.fleet.server(new).may_have_lost_writes()
            && failed.is_some_and(|(proven, failed)| failed >= *proven)
        {
            // The power failed between the verification and the publication, a limit that docs/reference/setups.md
            // describes.
            return Ok(());
        }
        let (old_log, new_log) = (&world.fleet.server(old).log, &world.fleet.server(new).log);
        let is_gtid_taken = |row: u64| {
            self.written.get(&row).is_some_and(|txn| new_log.executed_as_read().contains(&txn.gtid))
        };
        let excused = |row| may_have_reused_gtids(world) && is_gtid_taken(row);
        let is_gone = |row| {
            self.asynchronous.contains(&row)
                && world.fleet.servers().iter().all(|server| !server.log.holds(row))
        };
        let is_required = |row| old_log.holds(row) || !switchover && !is_gone(row);
        let lost = |row: &&u64| !new_log.holds(**row) && is_required(**row) && !excused(**row);
        self.check_none_lost(old, lost, || format!("server {} is published", new.0))
    }
}

/// Returns whether the GTID that the row has in `origin` is already used in `other`, by a transaction that is
/// committed or waits for its acknowledgement.
fn is_gtid_reused(row: u64, origin: &Log, other: &Log) -> bool {
    written_in(row, origin).is_some_and(|txn| {
        let in_binlog = other.entries().iter().rev().any(|entry| entry.txn.gtid == txn.gtid);
        in_binlog || other.executed_as_read().contains(&txn.gtid)
    })
}

/// Returns the transaction in this log that wrote the row.
fn written_in(row: u64, log: &Log) -> Option<&Arc<Txn>> {
    let has_row = |payload: &Payload| matches!(payload, Payload::Rows(rows) if rows.contains(&row));
    log.entries().iter().rev().map(|entry| &entry.txn).find(|txn| has_row(&txn.payload))
}

/// Returns whether a power failure has hit a server that does not sync its binlog.
fn may_have_reused_gtids(world: &World) -> bool {
    world.fleet.servers().iter().any(|server| server.may_have_lost_writes())
}
