//! While semi-sync is in force, the old primary acknowledges no write that it accepted after its
//! replicas were stopped and another server was chosen.

use quorate_core::{
    replicated::{Phase, Recovery, RecoveryKind, recovery::Waiver},
    structure::MemberState,
};

use super::{Check, i16_relay_log::executed_or_received};
use crate::{
    fleet::{
        ServerNo,
        log::{Entry, Payload},
    },
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct OneWritable {
    /// A fault made the semi-sync timeout finite, so a primary may acknowledge commits without any replica.
    timeout_made_finite: bool,
}

impl Check for OneWritable {
    fn id(&self) -> &'static str {
        "I11 one server acknowledges"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        if let Event::Fault { what, .. } = event {
            self.timeout_made_finite |= what.starts_with("SemiSyncTimeout");
        }
        let Event::Acknowledged { server, row, .. } = event else { return Ok(()) };
        let (Some(primary), Some(state)) = (world.primary(), Some(&world.group.state)) else { return Ok(()) };
        // Exempt: the primary, a candidate that is about to be published, and a server without semi-sync.
        if primary == *server || is_promoted(world, *server) || world.lost_semi_sync_at_restart(*server) {
            return Ok(());
        }
        if self.timeout_made_finite || has_restarted_writable_as_replica(world, *server, primary) {
            return Ok(());
        }
        let last = state.recoveries.values().rev().find(|recovery| {
            recovery.phase == Phase::Published || (recovery.decision.is_some() && recovery.ending.is_some())
        });
        let Some(recovery) = last.filter(|r| r.kind != RecoveryKind::Switchover && r.semi_sync.is_some())
        else {
            return Ok(());
        };
        let is_old_primary = world.server_at(&recovery.old_primary.address) == Some(*server);
        if !is_old_primary || recovery.waived.contains(&Waiver::Loss) || recovery.undo.is_some() {
            return Ok(());
        }
        let Some(published) = world.published_at(recovery.id) else { return Ok(()) };
        let written = find_recent_entry(world, *server, *row).filter(|entry| entry.txn.at_ms > published);
        match written {
            Some(entry) if !is_acked_by_left_behind(world, recovery, *server, entry) => Err(format!(
                "server {} acknowledges row {row}, written {} ms after server {} was published",
                server.0,
                entry.txn.at_ms - published,
                primary.0
            )),
            _ => Ok(()),
        }
    }
}

/// Returns whether a server that had rejoined has restarted writable, and the primary is down or read-only.
fn has_restarted_writable_as_replica(world: &World, server: ServerNo, primary: ServerNo) -> bool {
    let (own, primary) = (world.fleet.server(server), world.fleet.server(primary));
    let state = &world.group.state;
    let has_rejoined = state.member_at(&own.spec.address).is_some_and(|(cluster, member)| {
        member.state == MemberState::Normal
            && cluster.starts.servers.get(&member.server).is_some_and(|start| start.read_only == Some(false))
    });
    has_rejoined && (!primary.runs() || primary.switches.read_only)
}

/// Returns whether the acknowledgement came from replicas that the recovery left behind and that have
/// restarted since. Such a server automatically reconnects to its old source (docs/reference/limits.md).
fn is_acked_by_left_behind(world: &World, recovery: &Recovery, old_primary: ServerNo, entry: &Entry) -> bool {
    let Some(cluster) = world.group.state.clusters.get(&recovery.cluster) else { return false };
    let restarted_left_behind: Vec<ServerNo> = recovery
        .left_behind
        .iter()
        .filter_map(|(server, _)| world.server_at(&cluster.members.get(server)?.address))
        .filter(|no| world.restarted.contains(no) && world.fleet.server(*no).semi.replica_enabled)
        .collect();
    let others = (0..world.fleet.servers().len()).map(ServerNo).filter(|no| *no != old_primary);
    let received = others.filter(|no| executed_or_received(world, *no).contains(&entry.txn.gtid));
    let (left_behind_ackers, others): (Vec<_>, Vec<_>) =
        received.partition(|no| restarted_left_behind.contains(no));
    let waits_for = world.fleet.server(old_primary).semi.source.wait_for.max(1) as usize;
    !left_behind_ackers.is_empty() && others.len() < waits_for
}

/// Returns the binlog entry that wrote `row`, if it is among the server's last 64 entries.
fn find_recent_entry(world: &World, server: ServerNo, row: u64) -> Option<&Entry> {
    let entries = world.fleet.server(server).log.entries().iter().rev();
    let holds = |payload: &Payload| matches!(payload, Payload::Rows(rows) if rows.contains(&row));
    entries.take(64).find(|entry| holds(&entry.txn.payload))
}

/// Returns whether a server is being promoted and is past the point of no return. A restarted candidate that
/// its configuration file makes writable may accept writes earlier. That is safe: after the decision the old
/// primary acknowledges nothing, because it is read-only (in a switchover) or has no semi-sync replicas left.
fn is_promoted(world: &World, server: ServerNo) -> bool {
    world.group.state.recoveries.values().any(|recovery| {
        let candidate = recovery.decision.as_ref().map(|decision| &decision.candidate.address);
        let early = world.restarted.contains(&server);
        recovery.running()
            && (recovery.phase == Phase::Intent || early)
            && candidate.and_then(|address| world.server_at(address)) == Some(server)
    })
}
