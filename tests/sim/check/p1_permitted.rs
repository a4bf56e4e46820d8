//! P1, P7: every statement that changes a server is authorized by a committed log entry that the
//! sending node has applied, is sent to the intended server, and is sent before its permit expires.

use std::collections::BTreeSet;

use quorate::core::replicated::Change;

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
        if let Some((index, command, _)) = applied_command(event)
            && authorizes_steps(&command.change)
        {
            self.allowed.insert(index);
        }
        let Event::Sent { node, server, permit, in_time, target, action, statements, .. } = event else {
            return Ok(());
        };
        let Some(change) = statements.iter().find(|statement| changes_server(statement)) else {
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
        // A leader whose term a read barrier has confirmed may kill its predecessors' sessions.
        let ends_sessions = |statement: &&Statement| matches!(statement, Statement::KillConnection(_));
        let is_killing_predecessors = *action == "kill_predecessors"
            && statements
                .iter()
                .filter(|statement| changes_server(statement))
                .all(|statement| ends_sessions(&statement));
        // The name of a reconciler's permit starts with `care of`.
        let is_reconciler_step = permit.recovery.starts_with("care of ") && is_reconciling(statements);
        if !is_killing_predecessors && !is_reconciler_step && !self.allowed.contains(&permit.log_index) {
            return Err(format!("{context} under log index {}, which authorizes nothing", permit.log_index));
        }
        check_target(world, *server, &target.0).map_err(|why| format!("{context}: {why}"))
    }
}

/// Returns whether the statements are among the few that the reconciler may send under the cluster's record
/// alone: they release waiting commits, or disable the source side of semi-sync on a server that is seen to
/// be read-only.
fn is_reconciling(statements: &[Statement]) -> bool {
    statements.iter().filter(|statement| changes_server(statement)).all(|statement| match statement {
        Statement::EmptyCommit | Statement::KillAckWait(..) => true,
        Statement::SemiSyncSource(false) => statements.contains(&Statement::GuardReadOnly),
        _ => false,
    })
}

/// Returns whether the statement changes a server. Session settings, queries and session locks do not.
pub fn changes_server(statement: &Statement) -> bool {
    !matches!(
        statement,
        Statement::Ping
            | Statement::Sleep(_)
            | Statement::LockWaitTimeout(_)
            | Statement::MaxStatementTime(_)
            | Statement::CheckIdentity(_)
            | Statement::GuardNoWaiting
            | Statement::GuardReadOnly
            | Statement::ListAckWaiters
            | Statement::AskProfile
            | Statement::ReadFacts(_)
            | Statement::AskOpening
            | Statement::TakeSessionLock(_)
            | Statement::MarkHolders(_)
            | Statement::ListClients
            | Statement::ListTableLocks
            | Statement::WaitForGtids(..)
    )
}

/// Returns whether the change authorizes steps. A publication, and the end of a recovery whose candidate may
/// be writable, do so because each creates a pending fence. A refused command authorizes nothing (P7).
fn authorizes_steps(change: &Change) -> bool {
    matches!(
        change,
        Change::StartRecovery(_)
            | Change::Publish { .. }
            | Change::FinishRecovery { candidate_open: true, .. }
            | Change::IssueOrder { .. }
            | Change::StartOperation(_)
            | Change::CallWitness(_)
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
