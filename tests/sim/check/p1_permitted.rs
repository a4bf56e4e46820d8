//! P1, P7: every statement that changes a server is authorized by a committed log entry that the
//! sending node has applied, is sent to the intended server, and is sent before its permit expires.

use std::collections::BTreeSet;

use quorate_core::replicated::Change;
use quorate_core::structure::desired::SemiSyncGoal;

use super::{Check, account::applied_command};
use crate::{
    fleet::{ServerNo, Statement},
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct Permitted {
    /// Indexes of the applied entries that authorize steps.
    allowed: BTreeSet<u64>,
}

impl Check for Permitted {
    fn id(&self) -> &'static str {
        "P1 no statement without a committed permit"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        // The end of a reseed may create an operation or a rejoin task.
        let state = &world.group.state;
        let has_follow_up =
            |index| state.operations.contains_key(&index) || state.rejoin_tasks.contains_key(&index);
        if let Some((index, command, _)) = applied_command(event)
            && (authorizes_steps(&command.change) || has_follow_up(index))
        {
            self.allowed.insert(index);
        }
        if let Event::SentOutsideStep { node, server, statements } = event {
            return check_outside_step(world, *node, *server, statements);
        }
        let Event::Sent { node, server, permit, in_time, target, action, statements, .. } = event else {
            return Ok(());
        };
        let Some(change) = statements.iter().find(|statement| statement.changes_server()) else {
            return Ok(());
        };
        let context = format!("node {node} sends {change:?} ({action}) to server {}", server.0);
        if !in_time {
            return Err(format!("{context} after its permit has expired"));
        }
        let applied = world.applied(*node);
        if permit.log_index == 0 || applied < permit.log_index {
            return Err(format!(
                "{context} under log index {}, but has applied only {applied}",
                permit.log_index
            ));
        }
        let is_desired = |statement| is_desired(world, *server, action, statement);
        if !self.allowed.contains(&permit.log_index) && !statements.iter().all(is_desired) {
            return Err(format!("{context} under log index {}, which authorizes nothing", permit.log_index));
        }
        check_target(world, *server, &target.0).map_err(|why| format!("{context}: {why}"))
    }
}

/// Returns whether the change authorizes steps. A publication, and the end of a recovery whose candidate may
/// be writable, do so because each creates a pending fence. A refused command authorizes nothing (P7).
fn authorizes_steps(change: &Change) -> bool {
    matches!(
        change,
        Change::StartRecovery(_)
            | Change::Publish { .. }
            | Change::FinishRecovery { candidate_open: true, .. }
            | Change::CreateRejoinTask { .. }
            | Change::StartOperation(_)
            | Change::StartReseed(_)
            | Change::StartAutomaticReseed(_)
            | Change::ReplacePrimary { .. }
            | Change::StartCanary(_)
    )
}

/// Checks that the member recorded at the server's address is `target`, the server that the step is for.
fn check_target(world: &World, server: ServerNo, target: &str) -> Result<(), String> {
    let address = &world.fleet.server(server).spec.address;
    let member = world.group.state.member_at(address).map(|(_, member)| member);
    match member {
        Some(member) if member.server.0 == target => Ok(()),
        _ => Err(format!("the step is for {target}")),
    }
}

/// Returns whether the log's record of the cluster allows a statement without an entry of its own.
fn is_desired(world: &World, server: ServerNo, action: &str, statement: &Statement) -> bool {
    let state = &world.group.state;
    let Some((cluster, member)) = state.member_at(&world.fleet.server(server).spec.address) else {
        return false;
    };
    // The sending node may not have applied the latest change of the primary yet.
    let has_been_primary = cluster.primary.as_ref() == Some(&member.server)
        || state.recoveries_of(&cluster.id).any(|recovery| recovery.old_primary.server == member.server);
    let manages_semi_sync = cluster.desired.semi_sync != SemiSyncGoal::Unset;
    match statement {
        _ if action == "restart_receiver" => {
            cluster
                .canary
                .as_ref()
                .is_none_or(|canary| canary.settled || canary.target.server != member.server)
                && member.source.is_some()
        }
        _ if action == "start_replication" => state.replica_record(&member.server).applied_in.is_some(),
        Statement::MaxConnections(_) => state.raised_limit(&member.server).is_some(),
        // The log's record of a demotion allows the end of the clients' sessions.
        Statement::KillConnection(_) if action == "kill_writers" => {
            state.demoted.contains_key(&member.server) && cluster.primary.as_ref() != Some(&member.server)
        }
        Statement::KillConnection(_) => action == "kill_predecessors",
        Statement::WriteProbe(_) => has_been_primary && state.policy.write_probe_interval_ms > 0,
        Statement::WriteMarker(_) => has_been_primary && state.policy.binlog_marks_ms > 0,
        Statement::EmptyCommit | Statement::KillAckWait(_) => has_been_primary && manages_semi_sync,
        Statement::SemiSyncSource(false) | Statement::Persist { .. } => manages_semi_sync,
        other => !other.changes_server(),
    }
}

/// Checks that a node kills only its own earlier session, or works on the recipient of a reseed in the log.
fn check_outside_step(
    world: &World,
    node: u64,
    no: ServerNo,
    statements: &[Statement],
) -> Result<(), String> {
    let server = world.fleet.server(no);
    let is_own =
        |id: &u64| server.sessions.get(id).is_none_or(|session| session.host == format!("node{node}"));
    let is_allowed = |statement: &&Statement| match statement {
        Statement::KillConnection(id) if is_own(id) => true,
        other => {
            !other.changes_server()
                || world.group.state.running_reseeds().any(|reseed| reseed.address == server.spec.address)
        }
    };
    match statements.iter().find(|statement| !is_allowed(statement)) {
        Some(statement) => {
            Err(format!("node {node} sends {statement:?} to server {} outside any step", no.0))
        }
        None => Ok(()),
    }
}
