//! Once all faults are over, the reconciler has undone what restarts did to semi-sync: the primary waits for
//! as many acknowledgements as before and without a time limit, and no replica waits for acknowledgements
//! that never come.

use quorate_core::structure::{Member, MemberState};

use super::Check;
use crate::{
    config_files::TIMEOUT_MAX_MS,
    fleet::{ServerNo, SimServer},
    trace::Event,
    world::World,
};

pub struct DesiredState;

impl Check for DesiredState {
    fn id(&self) -> &'static str {
        "semi-sync survives restarts"
    }

    fn on_event(&mut self, _: u64, _: &Event, _: &World) -> Result<(), String> {
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        check_semi_sync_restored(world)
    }
}

/// Checks that semi-sync is as it was when the cluster was adopted, wherever enough replicas are left for that.
pub fn check_semi_sync_restored(world: &World) -> Result<(), String> {
    let state = &world.group.state;
    let (Some(acks), Some(primary)) = (world.semi_sync_acks, world.primary()) else { return Ok(()) };
    let Some(cluster) = state.clusters.values().next().filter(|cluster| cluster.active_recovery.is_none())
    else {
        return Ok(());
    };
    let source = world.fleet.server(primary);
    let is_busy = state.operations.values().any(|operation| !operation.status.ended());
    // The convergence checker verifies that the primary is writable and that operations end.
    if is_busy || !source.runs() || source.switches.read_only {
        return Ok(());
    }
    let in_service = |member: &&Member| member.state == MemberState::Normal;
    let members =
        cluster.members.values().filter(in_service).filter_map(|member| world.server_at(&member.address));
    let replicas: Vec<ServerNo> = members.filter(|no| *no != primary).collect();
    // A former primary without a channel is left alone on purpose: an operator may be making it a primary by
    // hand. A replica does not hang, and keeps its setting, if its own replicas acknowledge or its timeout
    // has expired.
    let would_hang = |server: &SimServer| {
        server.semi.source_enabled
            && server.semi.source_on
            && !server.channels.is_empty()
            && server.semi_sync_clients() < server.semi.source.wait_for.max(1)
    };
    if let Some(no) = replicas.iter().find(|no| would_hang(world.fleet.server(**no))) {
        return Err(format!("replica {} has the source side enabled", no.0));
    }
    let is_connected = |no: &&ServerNo| {
        let identity = world.fleet.server(**no).spec.identity();
        source.dumps.iter().any(|dump| dump.replica == identity && dump.began_ms + REPAIR_MS <= world.now)
    };
    let (allowed, too_close): (Vec<ServerNo>, Vec<ServerNo>) =
        replicas.iter().filter(is_connected).partition(|no| world.may_acknowledge(**no));
    let can_apply =
        |no: &&ServerNo| world.fleet.server(**no).channels.iter().all(|c| c.applier_error.is_none());
    let is_drained = |no: &&ServerNo| {
        let (server, downtimes) = (world.fleet.server(**no), &state.downtimes);
        let member = cluster.member_at(&server.spec.address);
        !server.semi.replica_on && member.is_some_and(|member| downtimes.contains_key(&member.server))
    };
    if allowed.iter().filter(can_apply).filter(|no| !is_drained(no)).count() < acks as usize {
        return Ok(());
    }
    if let Some(no) = too_close.iter().find(|no| world.fleet.server(**no).semi.replica_on) {
        return Err(format!("replica {} acknowledges from the primary's datacenter", no.0));
    }
    let semi = &source.semi;
    if !semi.source_enabled || semi.source.timeout_ms != TIMEOUT_MAX_MS || semi.source.wait_for != acks {
        return Err(format!(
            "the primary, server {}, should wait for {acks} replicas, and has {semi:?}",
            primary.0
        ));
    }
    match source.semi_sync_clients() {
        ackers if ackers < acks => Err(format!("{ackers} replicas acknowledge, and commits wait for {acks}")),
        _ => Ok(()),
    }
}

/// How long the reconciler may take to use a replica that has connected, in milliseconds.
const REPAIR_MS: u64 = 10_000;
