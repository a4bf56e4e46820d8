//! P22: unless an operator has accepted a loss, no failover publishes a primary that lacks a write which a client of the
//! proxy has seen succeed. That holds in every setup and mode.
//!
//! The simulated clients connect directly. A write counts as one of the proxy if the proxy would have passed its answer
//! on: a replica has acknowledged it, or the log says that the primary is not protected.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::{
    migrate::OLDEST_LEVEL,
    replicated::{Change, Recovery, RecoveryKind, State, recovery::Waiver},
    structure::{Cluster, Durability, desired::SemiSyncGoal},
};

use super::{Check, account::applied_change};
use crate::{fleet::ServerNo, trace::Event, world::World};

/// Returns whether operators want a cluster to be failed over without semi-sync.
pub fn accepts_loss(state: &State, cluster: &Cluster) -> bool {
    let is_chosen =
        state.policy_of(&cluster.id).failover_without_semi_sync || state.feature_level <= OLDEST_LEVEL;
    is_chosen && !matches!(cluster.desired.semi_sync, SemiSyncGoal::On { .. })
}

#[derive(Default)]
pub struct Proof {
    /// The rows that each primary has confirmed since it was published.
    rows: BTreeMap<ServerNo, Vec<u64>>,
    /// The primaries whose loss an operator has accepted.
    given_up: BTreeSet<ServerNo>,
}

impl Check for Proof {
    fn id(&self) -> &'static str {
        "P22 no proof, no failover"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let state = &world.group.state;
        if let Event::Acknowledged { server, row, .. } = event {
            self.rows.entry(*server).or_default().extend(is_passed_on(*server, world).then_some(*row));
        }
        match applied_change(event) {
            Some((Change::StartRecovery(start), _)) if start.kind != RecoveryKind::Switchover => {
                let Some(cluster) = state.clusters.get(&start.cluster) else { return Ok(()) };
                let primary = cluster.primary_member().and_then(|it| world.server_at(&it.address));
                let is_accepted = start.waived.contains(&Waiver::Loss) || accepts_loss(state, cluster);
                self.given_up.extend(primary.filter(|_| is_accepted));
                Ok(())
            }
            Some((Change::Publish { recovery }, _)) => {
                state.recoveries.get(recovery).map_or(Ok(()), |it| self.check_published(it, world))
            }
            _ => Ok(()),
        }
    }
}

fn is_passed_on(server: ServerNo, world: &World) -> bool {
    let (address, semi) = (&world.fleet.server(server).spec.address, &world.fleet.server(server).semi);
    let mut clusters = world.group.state.clusters.values();
    clusters.find(|it| it.primary_member().is_some_and(|primary| primary.address == *address)).is_some_and(
        |cluster| {
            semi.source_enabled && semi.source_on
                || !matches!(cluster.durability, Durability::SemiSync { .. })
        },
    )
}

impl Proof {
    fn check_published(&mut self, recovery: &Recovery, world: &World) -> Result<(), String> {
        let candidate = recovery.decision.as_ref().and_then(|it| world.server_at(&it.candidate.address));
        let (Some(old), Some(new)) = (world.server_at(&recovery.old_primary.address), candidate) else {
            return Ok(());
        };
        let rows = self.rows.remove(&old).unwrap_or_default();
        // P6 judges a switchover, a server that has been exchanged, and what an unsynced disk has lost.
        let is_exchanged = [old, new].iter().any(|server| world.impostors.since(*server).is_some());
        let has_lost_data = world.fleet.servers().iter().any(|server| server.may_have_lost_writes());
        if self.given_up.remove(&old)
            || recovery.kind == RecoveryKind::Switchover
            || is_exchanged
            || has_lost_data
        {
            return Ok(());
        }
        match rows.iter().find(|row| !world.fleet.server(new).log.holds(**row)) {
            Some(row) => Err(format!("server {} is published without row {row} of server {}", new.0, old.0)),
            None => Ok(()),
        }
    }
}
