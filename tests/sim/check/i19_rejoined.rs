//! A former primary is rejoined only if the cluster has all its transactions, and it still has
//! every transaction that it originated. Otherwise it is quarantined with its data intact. A replica that was
//! left behind may rejoin with errant transactions of its own, which `problems` reports.

use std::collections::BTreeMap;

use quorate_core::{
    replicated::Change,
    structure::rejoin_tasks::{RejoinCause, RejoinTaskStage},
};
use quorate_model::{address::Address, gtid::GtidSet};

use super::{Check, account::applied_command, p20_exact::local_by_position};
use crate::{
    fleet::{
        SimServer,
        log::{Entry, Payload},
    },
    trace::Event,
    world::World,
};

/// Maximum time for comparing two servers and acting on the result.
const COMPARISON_WINDOW_MS: u64 = 5_000;
/// Maximum time from the comparison to the end of a rejoin, which waits for the server to connect.
const REJOIN_WINDOW_MS: u64 = 20_000;

#[derive(Default)]
pub struct Rejoined {
    /// The target and the cause of each rejoin task.
    targets: BTreeMap<u64, (Address, RejoinCause)>,
    /// When each writable replica was fenced, and what it had. It keeps its source, which may send more at any time.
    at_fence: BTreeMap<u64, (u64, GtidSet)>,
}

impl Check for Rejoined {
    fn id(&self) -> &'static str {
        "I19 a rejoin loses no transactions"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        let Some((_, command, _)) = applied_command(event) else { return Ok(()) };
        let Change::AdvanceRejoinTask { task: order, stage } = &command.change else { return Ok(()) };
        // The servers were compared before the proposal, however late it is committed.
        let proposed = world.proposed.get(&(command.node, command.term, command.at_ms));
        let proposed = proposed.copied().unwrap_or(at);
        if let Some(order) = world.group.state.rejoin_tasks.get(order) {
            self.targets.insert(order.id, (order.target.address.clone(), order.cause));
        }
        let (id, order) = (*order, self.targets.get(order));
        let keeps_source = order.is_some_and(|(_, cause)| *cause == RejoinCause::Writable);
        let was_replica = order.is_some_and(|(_, cause)| *cause == RejoinCause::LeftBehind);
        let target = order.and_then(|(address, _)| world.server_at(address));
        // The product cannot see a write that arrives after it has read the server.
        let target = target.filter(|server_no| {
            world
                .errant
                .get(server_no)
                .is_none_or(|first| !was_replica && first + REJOIN_WINDOW_MS < proposed)
        });
        // Skip an address that a different server has just taken over.
        let since = |server_no| world.impostors.since(server_no);
        let target = target.filter(|server_no| {
            since(*server_no).is_none_or(|since| since + COMPARISON_WINDOW_MS < proposed)
        });
        // A different server may be at the primary's address (P11).
        let primary = world.primary().filter(|primary| world.impostors.since(*primary).is_none());
        let (Some(target), Some(primary)) = (target, primary) else { return Ok(()) };
        let server = world.fleet.server(target);
        let executed = server.log.executed_as_read();
        if keeps_source && *stage == RejoinTaskStage::Fenced {
            self.at_fence.insert(id, (at, executed.clone()));
        }
        let primary = world.fleet.server(primary);
        if primary.may_have_lost_writes()
            && primary.power_failed_ms.is_some_and(|failed| failed + COMPARISON_WINDOW_MS >= proposed)
        {
            // The primary may have lost transactions since the comparison.
            return Ok(());
        }
        // Include transactions that are in the binlog and still wait for an acknowledgement.
        let mut written = executed.clone();
        server.log.entries().iter().for_each(|entry| written.merge(&entry.txn.gtid));
        let lost = primary.log.executed_as_read().written_by(&server.spec.identity()).subtract(&written);
        // Errors 1236 and 13114 mean that the source cannot send the binlog that the replica asks for.
        let is_refused =
            server.channels.iter().any(|channel| matches!(channel.receiver_error, Some((1236 | 13_114, _))));
        // A primary that was reseeded has no binlogs from before its copy.
        let is_refused = is_refused || !executed.contains(primary.log.purged());
        // By position, a quarantine cannot name the transactions that were in the relay log or that have no GTIDs.
        let has_more = server.spec.by_position.is_some()
            && server
                .log
                .entries()
                .iter()
                .rev()
                .any(|entry| !entry.txn.is_local && !primary.holds(entry.txn.id));
        // A write that was made on a replica by position may stand between the server's last transactions.
        let has_local_write = !local_by_position(world)
            .intersection(&primary.log.executed_as_read())
            .subtract(&executed)
            .is_empty();
        // A failover that has compared the binlogs of an intermediate source knows no position of the old primary.
        let state = &world.group.state;
        let recovery = state.rejoin_tasks.get(&id).and_then(|task| state.recoveries.get(&task.recovery));
        let has_no_position = !server.spec.has_gtids()
            && recovery.is_some_and(|recovery| {
                let found = recovery.decision.as_ref().and_then(|made| made.special.by_position.as_ref());
                world.server_at(&recovery.old_primary.address) == Some(target)
                    && found.is_some_and(|found| found.junction.on(&recovery.old_primary.address).is_none())
            });
        // An aborted recovery has detached its candidate, and has not reached it since.
        let is_detached = was_replica && !server.spec.has_gtids() && server.channels.is_empty();
        // A binlog that was not closed looks the same after a crash as after a power failure.
        let has_unproven_binlog = server.spec.by_position.is_some()
            && server.spec.flavor == quorate_model::server::Flavor::MySql
            && server.spec.sync_binlog != 1
            && world.restarted.contains(&target)
            && server.channels.iter().any(|channel| channel.source_binlog.is_none());
        match stage {
            RejoinTaskStage::Quarantined { errant, .. }
                if errant.is_empty()
                    && !has_unproven_binlog
                    && lost.is_empty()
                    && !is_refused
                    && !has_more
                    && !has_local_write
                    && !has_inherited_local_write(server, primary)
                    && !has_no_position
                    && !is_detached
                    && !(was_replica
                        && server.spec.by_position.is_some()
                        && server.may_have_lost_writes())
                    && !is_out_of_reach(server, primary) =>
            {
                return Err(format!(
                    "server {} was quarantined although its transactions match the primary's",
                    target.0
                ));
            }
            RejoinTaskStage::Rejoined if !lost.is_empty() && can_detect_own_loss(server, &lost) => {
                return Err(format!(
                    "server {} was rejoined but can never receive its own transactions {lost}",
                    target.0
                ));
            }
            RejoinTaskStage::Rejoined => {}
            _ => return Ok(()),
        }
        // This task only makes the server read-only. Without GTIDs, it is compared when it is moved to the primary.
        if keeps_source
            && !server.spec.has_gtids()
            && matches!(&server.channels[..], [only] if only.options.source != primary.spec.address)
        {
            return Ok(());
        }
        let mut compared = match self.at_fence.remove(&id) {
            // A power failure may have erased a part of what it had.
            Some((fenced_ms, had)) if server.power_failed_ms >= Some(fenced_ms) => {
                had.intersection(&executed)
            }
            Some((_, had)) => had,
            None => executed.clone(),
        };
        compared.merge(&executed.written_by(&server.spec.identity()));
        let alone = compared.subtract(&primary.log.executed_as_read());
        // Transactions that the primary has sent but not yet committed are not errant.
        let alone = alone.subtract(&alone.written_by(&primary.spec.identity()));
        let own = alone.written_by(&server.spec.identity());
        let alone = if was_replica { alone.subtract(&own) } else { alone };
        // By position, what was written on a replica does not reach every server. Only GTIDs show a server's own writes.
        let local = local_by_position(world);
        let is_visible = server.spec.has_gtids() && !was_replica;
        let alone = alone.subtract(&if is_visible { local.subtract(&own) } else { local });
        match alone.is_empty() {
            true => Ok(()),
            false => Err(format!("server {} was rejoined with errant transactions {alone}", target.0)),
        }
    }
}

/// Returns whether the server can detect that it lost its own transactions. A MariaDB server cannot if its
/// history has none of its own and its position is already past the lost ones.
fn can_detect_own_loss(server: &SimServer, lost: &GtidSet) -> bool {
    let executed = server.log.executed_as_read();
    let is_past_lost = executed.is_empty() || lost.at_or_before(&executed).contains(lost);
    !executed.written_by(&server.spec.identity()).is_empty() || !is_past_lost
}

/// Returns whether a server by position has a write that the primary lacks, and that a former primary made while it
/// was a replica.
fn has_inherited_local_write(server: &SimServer, primary: &SimServer) -> bool {
    let transactions = || server.log.entries().iter().map(|entry| &entry.txn);
    let was_primary = |writer| transactions().any(|txn| txn.server_id == writer && !txn.is_local);
    server.spec.by_position.is_some()
        && transactions().any(|txn| {
            txn.is_local
                && txn.server_id != server.spec.identity().server_id
                && was_primary(txn.server_id)
                && !primary.holds(txn.id)
        })
}

/// Returns whether a server by position has no marker within the primary's last ten binlogs, which is as far as a match goes.
fn is_out_of_reach(server: &SimServer, primary: &SimServer) -> bool {
    let (Some(files), entries) = (primary.log.binlogs(), primary.log.entries()) else { return false };
    let is_marker = |entry: &&Entry| matches!(entry.txn.payload, Payload::Marker(_));
    let Some(marker) = server.log.entries().iter().rfind(is_marker) else { return true };
    let index = entries.iter().rposition(|entry| entry.txn.id == marker.txn.id);
    index.is_some_and(|index| files.start_of(index).0 + 10 <= files.start_of(entries.len()).0)
}
