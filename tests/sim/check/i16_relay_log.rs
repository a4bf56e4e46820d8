//! A step never discards a transaction that the server had received or executed, except those that the
//! decision lists as lost.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::structure::MemberState;
use quorate_model::{gtid::GtidSet, server::Flavor};

use super::Check;
use crate::{
    fleet::{ServerNo, server::Process},
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct RelayLog {
    /// By node, server and action: the executed or received GTID set before a step's first change, and the server's
    /// start time.
    before: BTreeMap<(u64, ServerNo, &'static str), (GtidSet, u64)>,
    /// Whether an injected fault has stopped a receiver in this run. On MariaDB, restarting the receiver
    /// deletes the relay log if the applier is stopped too.
    receiver_stopped_by_fault: bool,
    /// The reseeds that have been seen to start.
    reseeds: BTreeSet<u64>,
}

impl Check for RelayLog {
    fn id(&self) -> &'static str {
        "I16 no relay log is discarded"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        // A paused node's step can end long after its statements. What a later reseed erases is for P13 to check.
        for reseed in world.group.state.running_reseeds().filter(|reseed| self.reseeds.insert(reseed.id)) {
            self.before.retain(|(_, server, _), _| world.server_at(&reseed.address) != Some(*server));
        }
        match event {
            Event::Fault { what, .. } if what.starts_with("StopReceiver") => {
                self.receiver_stopped_by_fault = true;
                self.before.clear();
            }
            Event::FaultOver { .. } if self.receiver_stopped_by_fault => self.before.clear(),
            Event::Sent { node, server, action, statements, .. }
                if matches!(
                    *action,
                    "stop_receiver"
                        | "detach"
                        | "promote"
                        | "point"
                        | "restart_receiver"
                        | "drain"
                        | "apply_relay_log"
                ) && statements.iter().any(crate::fleet::Statement::changes_server) =>
            {
                let started = world.fleet.server(*server).started_ms;
                self.before
                    .entry((*node, *server, action))
                    .or_insert_with(|| (executed_or_received(world, *server), started));
            }
            // An earlier step that was cancelled has no end.
            Event::StepBegan { node, step, .. } => {
                let Some(server) = world.server_at(&step.target.address) else { return Ok(()) };
                self.before.remove(&(*node, server, step.action.name()));
            }
            Event::StepEnded { node, step, permit, .. } => {
                let Some(server) = world.server_at(&step.target.address) else { return Ok(()) };
                let Some((before, started)) = self.before.remove(&(*node, server, step.action.name())) else {
                    return Ok(());
                };
                // The machine may have crashed since, even in this millisecond, and lost what was not on
                // disk.
                let current = world.fleet.server(server);
                if current.started_ms != started
                    || matches!(current.process, Process::Down | Process::Starting(_))
                {
                    return Ok(());
                }
                let mut discarded = before.subtract(&executed_or_received(world, server));
                let recovery =
                    permit.recovery.parse().ok().and_then(|id| world.group.state.recoveries.get(&id));
                if let Some(decision) = recovery.and_then(|recovery| recovery.decision.as_ref()) {
                    discarded = discarded.subtract(&decision.lost);
                }
                // A move by position continues from what was applied, and fetches the rest again.
                let is_by_position = current.channels.iter().any(|channel| channel.positions.is_some());
                let is_move = permit.recovery.starts_with("operation ") && step.action.name() == "point";
                if let Some(primary) = world.primary().filter(|_| is_move && is_by_position) {
                    let members = world.group.state.clusters.values().flat_map(|it| it.members.values());
                    let quarantined =
                        members.filter(|it| matches!(it.state, MemberState::Quarantined { .. }));
                    for holder in quarantined.filter_map(|it| world.server_at(&it.address)).chain([primary]) {
                        discarded = discarded.subtract(&world.fleet.server(holder).log.executed_as_read());
                    }
                }
                if !discarded.is_empty() && !is_covered_by_position(world, server, &discarded) {
                    return Err(format!(
                        "{step} by node {node} discarded {discarded} on server {}",
                        server.0
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns whether MariaDB's received position covers `discarded`. The position names only the last GTID of
/// each domain, and implies all earlier ones.
fn is_covered_by_position(world: &World, server: ServerNo, discarded: &GtidSet) -> bool {
    world.fleet.server(server).channels.iter().any(|channel| {
        let mut merged = discarded.clone();
        merged.merge(&channel.received);
        discarded.flavor() == Flavor::MariaDb && merged.position() == channel.received.position()
    })
}

/// Returns the GTID set that a server has executed or received.
pub fn executed_or_received(world: &World, server: ServerNo) -> GtidSet {
    let server = world.fleet.server(server);
    let mut all = server.log.executed_as_read();
    for channel in &server.channels {
        all.merge(&channel.received);
        // MariaDB's position names only the newest GTID of each domain, so add those in the relay log.
        channel.relay.iter().for_each(|(_, txn)| all.merge(&txn.gtid));
    }
    all
}
