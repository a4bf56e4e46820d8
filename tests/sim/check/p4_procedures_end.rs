//! P4: once the faults are over, every drain, return, drill and reseed ends. An automatic repair only delays a drain.

use super::Check;
use crate::{trace::Event, world::World};
use quorate_core::{
    refusal::Refusal,
    replicated::{
        JobKind,
        drain::{Drain, DrainFailure, DrainGoal, DrainStage},
        reseed::{Reseed, ReseedStage},
    },
    step::ServerCommand,
};
use quorate_model::address::Address;

pub struct ProceduresEnd;

impl Check for ProceduresEnd {
    fn id(&self) -> &'static str {
        "P4 a procedure ends"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let state = &world.group.state;
        let Event::Committed { .. } = event else { return Ok(()) };
        for part in state.drains.values().flat_map(|drain| &drain.parts) {
            let DrainStage::Failed(DrainFailure::Refused(Refusal::Held { by, .. })) = &part.stage else {
                continue;
            };
            if state.operations.values().any(|it| it.each && by.starts_with(&format!("operation {} ", it.id)))
            {
                return Err(format!("a drain has failed instead of waiting for the automatic {by}"));
            }
        }
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        let state = &world.group.state;
        // `converges` judges the recoveries and operations for which a procedure may be waiting.
        if state.operations.values().any(|operation| !operation.status.ended())
            || state.recoveries.values().any(|recovery| recovery.running())
        {
            return Ok(());
        }
        let waits_for_applier = |drain: &Drain| {
            let (part, members) =
                (&drain.parts[drain.current], state.clusters.values().flat_map(|it| it.members.values()));
            (&drain.goal, &part.stage) == (&DrainGoal::Return, &DrainStage::Waiting)
                && members
                    .filter(|it| part.servers.contains(&it.server))
                    .any(|it| is_applying(world, &it.address))
        };
        let drains = state.drains.values().filter(|drain| drain.is_running() && !waits_for_applier(drain));
        let drains = drains.map(|drain| ("drain", drain.id));
        let drills = state.drills.running.values().map(|drill| ("drill", drill.record.id));
        let reseeds = unfinished_reseeds(world).map(|reseed| ("reseed", reseed.id));
        drains
            .chain(drills)
            .chain(reseeds)
            .next()
            .map_or(Ok(()), |(kind, id)| Err(format!("{kind} {id} is still running")))
    }
}

fn is_applying(world: &World, address: &Address) -> bool {
    let channels = world.server_at(address).map_or(&[][..], |no| &world.fleet.server(no).channels);
    channels.iter().any(|channel| channel.applier_running && !channel.relay.is_empty())
}

/// Returns the running reseeds, except those that wait for a slow applier.
fn unfinished_reseeds(world: &World) -> impl Iterator<Item = &Reseed> {
    let is_catching_up =
        |reseed: &&Reseed| reseed.stage == ReseedStage::CatchingUp && is_applying(world, &reseed.address);
    world.group.state.running_reseeds().filter(move |reseed| !is_catching_up(reseed))
}

/// Returns whether work is running whose own time limit outlasts the run. A reseed waits 60 s for a MySQL applier
/// inside an incomplete transaction and 120 s for an operator, and `quorate replica start` waits 45 s for the source.
/// Such an applier also keeps a fence from getting further than `offline_mode`.
pub fn needs_overtime(world: &World) -> bool {
    let running = world.group.state.operations.values().filter(|operation| !operation.status.ended());
    let mut jobs = running.flat_map(|operation| operation.stages.iter().flatten());
    jobs.any(|job| {
        matches!(job.kind, JobKind::Tend { command: ServerCommand::Replicate { on: true, .. }, .. })
    }) || unfinished_reseeds(world).next().is_some()
        || world.fleet.servers().iter().any(|server| {
            server.switches.offline && server.channels.iter().any(|channel| channel.gives_up_ms.is_some())
        })
}
