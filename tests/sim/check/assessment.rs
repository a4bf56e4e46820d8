//! Once the primary has been dead or read-only for five seconds, the leader does not say that writes work.

use quorate_core::plan::readiness::{
    Probes,
    assessment::{Assessor, Writes},
};

use super::Check;
use crate::{fleet::ServerNo, trace::Event, world::World};

const NOTICED_WITHIN_MS: u64 = 5_000;

#[derive(Default)]
pub struct Assessment {
    /// The leader and the primary that takes no writes, and since when by the clock of that leader's probes.
    down: Option<((u64, ServerNo), u64)>,
}

impl Check for Assessment {
    fn id(&self) -> &'static str {
        "an outage is reported"
    }

    fn on_event(&mut self, _: u64, _: &Event, world: &World) -> Result<(), String> {
        let is_down =
            |no: &ServerNo| !world.fleet.server(*no).runs() || world.fleet.server(*no).switches.read_only;
        let (state, before) = (&world.group.state, self.down.take());
        let Some((node, primary)) = world.leader().zip(world.primary().filter(is_down)) else {
            return Ok(());
        };
        let actors = world.nodes.get(&node).and_then(|it| it.process.as_ref()?.actors.as_ref());
        let Some((actors, cluster)) = actors.zip(state.clusters.values().next()) else { return Ok(()) };
        let Some(snapshot) = actors.observer.views().probes(&cluster.id) else { return Ok(()) };
        let since_ms =
            before.filter(|(key, _)| *key == (node, primary)).map_or(snapshot.now_ms, |(_, since)| since);
        if snapshot.now_ms.saturating_sub(since_ms) < NOTICED_WITHIN_MS {
            self.down = Some(((node, primary), since_ms));
            return Ok(());
        }
        let mut probes = Probes::default();
        (probes.observations, probes.now_ms, probes.known) =
            (snapshot.observations, snapshot.now_ms, snapshot.sets);
        let wall_ms = actors.context.ports.host.wall_ms();
        match (Assessor { state, cluster, probes: &probes, node, has_leader: true, wall_ms }).writes() {
            Writes::Working => {
                Err(format!("server {} takes no writes, but node {node} says that they work", primary.0))
            }
            Writes::Down(outage) if outage.waiting_for.is_none() && outage.ways_out.is_empty() => {
                Err(format!("node {node} shows no way out: {}", outage.why))
            }
            _ => Ok(()),
        }
    }
}
