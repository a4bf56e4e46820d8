//! P8: the recorded primary is fenced only on behalf of a recovery, never by a node that comes back or by a
//! pending fence from another epoch. That recovery must be running, have failed after its point of no return,
//! or have been superseded by a recovery that is running.

use quorate_core::replicated::{Ending, Recovery};

use super::Check;
use crate::{fleet::Statement, trace::Event, world::World};

#[derive(Default)]
pub struct FailStatic;

impl Check for FailStatic {
    fn id(&self) -> &'static str {
        "P8 only a running recovery fences the primary"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let Event::Sent { node, server, permit, action, statements, .. } = event else { return Ok(()) };
        let fences = |statement: &Statement| {
            matches!(
                statement,
                Statement::ReadOnly(true) | Statement::SuperReadOnly(true) | Statement::OfflineMode(true)
            )
        };
        if *action != "fence" || !statements.iter().any(fences) || world.primary() != Some(*server) {
            return Ok(());
        }
        let recovery = permit.recovery.parse().ok().and_then(|id| world.group.state.recoveries.get(&id));
        // A recovery that failed after its point of no return reports that a fence already under way may
        // still take effect. If a fence had an unknown outcome, a failover may supersede its recovery.
        // Statements sent to a frozen server then continue when it thaws, while the failover replaces that
        // server.
        let is_superseded = |recovery: &Recovery| {
            let mut running = world.group.state.recoveries.values().filter(|other| other.running());
            running.any(|other| other.supersedes == Some(recovery.id))
        };
        let may_fence = |recovery: &Recovery| {
            recovery.running() || recovery.ending == Some(Ending::Failed) || is_superseded(recovery)
        };
        match recovery.is_some_and(may_fence) {
            true => Ok(()),
            false => Err(format!(
                "node {node} fenced the primary, server {}, for {}, which is not a running recovery",
                server.0, permit.recovery
            )),
        }
    }
}
