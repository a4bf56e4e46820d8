//! P17: an applier that an operator has stopped stays stopped until an operator starts it. The exception is a
//! recovery that needs the server's transactions, and says so in its decision.

use std::collections::BTreeMap;

use quorate_core::{
    replicated::{Change, JobKind, OperationStatus},
    step::ServerCommand,
};
use quorate_model::server::ServerId;

use super::{Check, account::applied_change};
use crate::{
    fleet::{Statement, Thread},
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct Deliberate {
    /// The servers whose applier is stopped, each with the time of the stop.
    stopped: BTreeMap<ServerId, u64>,
}

impl Check for Deliberate {
    fn id(&self) -> &'static str {
        "P17 an operator's stop holds"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        self.stopped.retain(|server, since_ms| !was_started_by_restart(world, server, *since_ms));
        match applied_change(event).map(|(change, _)| change) {
            Some(Change::FinishOperation { operation, .. }) => {
                let operation = world.group.state.operations.get(operation);
                let requested = operation
                    .filter(|operation| !operation.each && operation.status == OperationStatus::Done);
                let jobs = requested.into_iter().flat_map(|operation| operation.stages.iter().flatten());
                let stops = jobs.filter(|job| {
                    matches!(
                        job.kind,
                        JobKind::Tend { command: ServerCommand::Replicate { on: false, .. }, .. }
                    )
                });
                self.stopped.extend(stops.map(|job| (job.server.clone(), world.now)));
            }
            Some(Change::StartOperation(start)) if !start.each => {
                self.stopped
                    .retain(|server, _| start.stages.iter().flatten().all(|job| job.server != *server));
            }
            Some(Change::StartReseed(start) | Change::StartAutomaticReseed(start)) => {
                self.stopped.remove(&start.member.server);
            }
            Some(Change::DecidePromotion { decision, .. } | Change::NextCandidate { decision, .. }) => {
                self.stopped.remove(&decision.candidate.server);
                self.stopped.retain(|server, _| {
                    decision.catch_up().is_none_or(|catch_up| catch_up.donor.server != *server)
                });
            }
            _ => {}
        }
        let Event::Sent { server, target, action, statements, .. } = event else { return Ok(()) };
        let starts_applier =
            |statement: &Statement| matches!(statement, Statement::Start(_, Thread::Applier | Thread::Both));
        let is_stopped =
            || world.fleet.server(*server).channels.iter().all(|channel| !channel.applier_running);
        match self.stopped.contains_key(target) && statements.iter().any(starts_applier) && is_stopped() {
            true => Err(format!(
                "{action} starts the applier of server {}, which an operator has stopped",
                server.0
            )),
            false => Ok(()),
        }
    }
}

/// Returns whether a server has restarted since `since_ms`, and has started its applier automatically.
fn was_started_by_restart(world: &World, server: &ServerId, since_ms: u64) -> bool {
    let member = world.group.state.clusters.values().find_map(|cluster| cluster.members.get(server));
    let server = member.and_then(|member| world.server_at(&member.address)).map(|no| world.fleet.server(no));
    server.is_some_and(|server| {
        server.started_ms >= since_ms && server.channels.iter().any(|channel| channel.applier_running)
    })
}
