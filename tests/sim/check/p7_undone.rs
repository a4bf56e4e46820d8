//! P7: the receivers that an unsuccessful recovery has stopped are restarted.

use quorate_core::{
    replicated::{Ending, JobKind, OperationStatus, Recovery},
    step::ServerCommand,
    structure::{Cluster, MemberState},
};
use quorate_model::server::{Flavor, ServerId};

use super::{Check, converges::awaits_decision_on_history_loss};
use crate::{
    fleet::{
        ServerNo,
        channel::{Channel, Receiver},
    },
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct Undone {
    /// Whether an injected fault stops a receiver in this run, as an operator might.
    receiver_stopped_by_fault: bool,
}

impl Check for Undone {
    fn id(&self) -> &'static str {
        "P7 a rollback restarts stopped receivers"
    }

    fn on_event(&mut self, _: u64, event: &Event, _: &World) -> Result<(), String> {
        self.receiver_stopped_by_fault |=
            matches!(event, Event::Fault { what, .. } if what.starts_with("StopReceiver"));
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        let state = &world.group.state;
        let Some(cluster) = state.clusters.values().next().filter(|_| !self.receiver_stopped_by_fault) else {
            return Ok(());
        };
        // Consider only recoveries after the last successful one, which repointed every replica.
        let ended = state.recoveries.values().rev();
        let later_recoveries: Vec<&Recovery> =
            ended.take_while(|recovery| recovery.ending != Some(Ending::Succeeded)).collect();
        let has_failed = later_recoveries.iter().any(|recovery| recovery.ending == Some(Ending::Failed));
        if has_failed && world.primary().is_none_or(|no| world.fleet.server(no).switches.read_only) {
            // The receivers wait until it is clear which server stays the primary. `converges` checks that.
            return Ok(());
        }
        let revoked = later_recoveries.iter().flat_map(|recovery| &recovery.revoked);
        for target in revoked.map(|revoked| &revoked.target) {
            let Some(server_no) = world.server_at(&target.address) else { continue };
            // `converges` checks that operations end.
            let mut open = state.operations.values().filter(|operation| !operation.status.ended());
            let is_moving =
                open.any(|operation| operation.changed_servers().any(|changed| *changed == target.server));
            let holds_lost_transactions = awaits_decision_on_history_loss(world)
                && cluster
                    .unresolved_history_loss()
                    .is_some_and(|(_, loss)| loss.holders.contains(&target.server));
            let must_be_running =
                is_direct_replica(cluster, &target.server) && !holds_lost_transactions && !is_moving;
            if must_be_running
                && !is_stopped_on_request(world, &target.server)
                && is_receiver_stopped(world, server_no)
            {
                return Err(format!(
                    "the receiver of server {} was stopped by a recovery and never restarted",
                    server_no.0
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether the server is recorded as a direct replica of the primary and is in service.
fn is_direct_replica(cluster: &Cluster, server: &ServerId) -> bool {
    let member = cluster.members.get(server).filter(|member| member.state == MemberState::Normal);
    cluster.primary.is_some() && member.is_some_and(|member| member.source == cluster.primary)
}

/// Returns whether the server's receiver was stopped deliberately. One that failed has an error. MariaDB's must stay
/// stopped behind a failed applier, because its start would delete the relay log.
fn is_receiver_stopped(world: &World, no: ServerNo) -> bool {
    let server = world.fleet.server(no);
    let would_lose =
        |c: &Channel| server.flavor() == Flavor::MariaDb && c.applier_error.is_some() && !c.relay.is_empty();
    server
        .channels
        .iter()
        .any(|c| c.receiver == Receiver::Stopped && c.receiver_error.is_none() && !would_lose(c))
}

/// Returns whether the last completed request to stop or start the server's replication was a stop.
fn is_stopped_on_request(world: &World, server: &ServerId) -> bool {
    let done =
        world.group.state.operations.values().filter(|op| !op.each && op.status == OperationStatus::Done);
    let jobs =
        done.flat_map(|operation| operation.stages.iter().flatten()).filter(|job| job.server == *server);
    let last = jobs.rev().find_map(|job| match job.kind {
        JobKind::Tend { command: ServerCommand::Replicate { on, .. }, .. } => Some(on),
        _ => None,
    });
    last == Some(false)
}
