//! P15: a server whose data has diverged from the primary's is never shown as healthy. Transactions are compared by
//! their identity, so a reused GTID hides nothing.

use quorate_core::{
    analysis::{Code, Severity},
    structure::MemberState,
};

use super::{Check, converges::has_unrecorded_history_loss};
use crate::{
    fleet::{
        ServerNo,
        log::{Payload, Txn},
    },
    trace::Event,
    world::World,
};

pub struct Diverged;

impl Check for Diverged {
    fn id(&self) -> &'static str {
        "P15 diverged servers are not shown as healthy"
    }

    fn on_event(&mut self, _: u64, _: &Event, _: &World) -> Result<(), String> {
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        let (Some(cluster), Some(primary)) = (world.group.state.clusters.values().next(), world.primary())
        else {
            return Ok(());
        };
        let problems = world.shown_problems();
        for member in cluster.members.values().filter(|member| member.state == MemberState::Normal) {
            let Some(no) = world.server_at(&member.address).filter(|no| has_diverged(world, *no, primary))
            else {
                continue;
            };
            let mut shown = problems.iter().filter(|problem| problem.severity != Severity::Info);
            // That problem has the primary as its subject, and names the replicas in its text.
            let address = member.address.to_string();
            let is_shown = shown.any(|problem| {
                problem.subject == member.server
                    || problem.code == Code::ReplicaLostItsOwn && problem.text.contains(&address)
            }) || cluster.unresolved_history_loss().is_some()
                || world.group.state.downtimes.contains_key(&member.server)
                || has_only_hidden_local_writes(world, no, primary)
                || has_unrecorded_history_loss(world) && world.shows_critical_problem();
            if !is_shown {
                return Err(format!(
                    "server {} has rows that the primary lacks, and no problem is shown for it",
                    no.0
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether a server by position differs from the primary only by writes that were made on a replica, and that
/// the primary's GTIDs cannot tell from its own.
fn has_only_hidden_local_writes(world: &World, no: ServerNo, primary: ServerNo) -> bool {
    let (server, primary) = (world.fleet.server(no), world.fleet.server(primary));
    let is_hidden =
        |txn: &Txn| !server.spec.has_gtids() || primary.log.executed_as_read().contains(&txn.gtid);
    server.spec.by_position.is_some()
        && server
            .log
            .entries()
            .iter()
            .all(|it| it.txn.is_local && is_hidden(&it.txn) || primary.holds(it.txn.id))
}

/// Returns whether a server has applied rows that the primary lacks.
pub fn has_diverged(world: &World, no: ServerNo, primary: ServerNo) -> bool {
    let of_primary: std::collections::BTreeSet<_> =
        world.fleet.server(primary).log.entries().iter().map(|entry| entry.txn.id).collect();
    let mut entries = world.fleet.server(no).log.entries().iter();
    entries.any(|entry| matches!(entry.txn.payload, Payload::Rows(_)) && !of_primary.contains(&entry.txn.id))
}
