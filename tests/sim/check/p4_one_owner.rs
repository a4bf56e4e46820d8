//! P4, P5: a new leader starts no step of a recovery before taking it over. Nothing sent in an older term
//! reaches a server on which a later owner has verified that the other nodes' sessions are gone. Sending over
//! a session that the server has closed is harmless: the sender has not noticed yet, and its older permit is
//! still valid.

use std::collections::BTreeMap;

use quorate_core::step::Action;
use quorate_model::server::ServerId;

use super::Check;
use crate::{
    trace::{Event, PermitInfo},
    world::World,
};

#[derive(Default)]
pub struct OneOwner {
    /// By server: the node that last verified that all other nodes' sessions were gone, and its term.
    cleared: BTreeMap<ServerId, (u64, u64)>,
}

impl Check for OneOwner {
    fn id(&self) -> &'static str {
        "P4 one owner"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        match event {
            Event::StepBegan { node, permit, .. } => check_taken_over(world, *node, permit),
            Event::StepEnded { node, step, permit, end }
                if step.action == Action::KillPredecessors && end.is_done() && recovery(permit).is_some() =>
            {
                self.cleared.insert(step.target.server.clone(), (*node, permit.term));
                Ok(())
            }
            Event::Sent { node, session, permit, target, statements, action, .. }
                if recovery(permit).is_some()
                    && statements.iter().any(crate::fleet::Statement::changes_server)
                    && session.is_some_and(|session| world.fleet.accepts_statements(session)) =>
            {
                match self.cleared.get(target) {
                    Some((by, term)) if by != node && permit.term < *term => Err(format!(
                        "node {node} sent {action} in term {} over a live session, although node \
                         {by} verified in term {term} that the session was gone",
                        permit.term
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// Returns the recovery that a permit is for. Permits for rejoin tasks and canary restarts have non-numeric
/// names.
fn recovery(permit: &PermitInfo) -> Option<u64> {
    permit.recovery.parse().ok()
}

/// Checks that the node has taken over the permit's recovery from any owner of an older term.
fn check_taken_over(world: &World, node: u64, permit: &PermitInfo) -> Result<(), String> {
    let Some(id) = recovery(permit) else { return Ok(()) };
    let owner = world.read_state(node, |state| state.recoveries.get(&id).map(|recovery| recovery.owner));
    match owner.flatten() {
        // If the owner's term is the newer one, the node has just learned of a new leader and is about to
        // stop.
        Some((_, term)) if term < permit.term => Err(format!(
            "node {node} begins a step of recovery {id} in term {} and has not taken it over from term {term}",
            permit.term
        )),
        _ => Ok(()),
    }
}
