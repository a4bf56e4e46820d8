//! Convergence (P4): after all faults have ended, the group has one leader that every voter keeps up with,
//! and no recovery is running. The cluster has exactly one writable server, its primary, and the repointed
//! replicas replicate from it.

use quorate_core::{
    replicated::{Ending, Job, Operation, OperationStatus, Recovery, reseed::ReseedStage},
    structure::{Durability, Member, MemberState},
};
use quorate_model::server::ServerId;

use super::{Check, two_histories::awaits_choice_of_history};
use crate::{
    fleet::{ServerNo, SimServer, channel::Channel},
    trace::Event,
    world::World,
};

/// The final period of a run, in which clients must have committed writes.
const FINAL_WINDOW_MS: u64 = 10_000;

pub struct Converges;

impl Check for Converges {
    fn id(&self) -> &'static str {
        "L1/L2 the cluster converges"
    }

    fn on_event(&mut self, _: u64, _: &Event, _: &World) -> Result<(), String> {
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        check_group_converged(world)?;
        let state = &world.group.state;
        let running = state.recoveries.values().find(|recovery| recovery.running());
        if let Some(recovery) = running.filter(|recovery| !is_rollback_recent(world, recovery)) {
            return Err(format!(
                "recovery {} ({:?}) is still running in phase {:?}{}",
                recovery.id,
                recovery.kind,
                recovery.phase,
                if recovery.is_rolling_back() { ", rolling back" } else { "" }
            ));
        }
        if (needs_operator(world) || awaits_choice_of_history(world)) && world.shows_critical_problem() {
            return Ok(());
        }
        let Some(primary) = world.primary() else { return Err("the cluster has no primary".into()) };
        let server = world.fleet.server(primary);
        if server.runs() && server.switches.read_only && is_kept_read_only_for_ackers(world, primary) {
            return Ok(());
        }
        if !server.runs() || server.switches.read_only {
            return Err(format!("the primary, server {}, is not writable", primary.0));
        }
        others_are_read_only(world, primary)?;
        if awaits_decision_on_history_loss(world) {
            return Ok(());
        }
        // An acknowledgement that was lost on a flapping link at every attempt is retransmitted after up to
        // two minutes.
        let idle = world.clients.last_ack_at(primary).is_none_or(|at| at + FINAL_WINDOW_MS < world.now);
        let since = world.now.saturating_sub(FINAL_WINDOW_MS);
        let ack_delayed = server.semi.source_enabled && world.fleet.was_ack_delayed(primary, since);
        let needs_ackers = (has_too_few_ackers(world, primary, |_| false)
            || has_rejected_its_replicas(world, server))
            && world.shows_critical_problem();
        let are_clients_elsewhere = (0..world.fleet.servers().len()).map(ServerNo).any(|other| {
            was_found_writable(world, other) && world.clients.last_ack_at(other).is_some_and(|at| at >= since)
        });
        if idle && !are_clients_elsewhere && !ack_delayed && !needs_ackers {
            return Err(format!("the primary, server {}, has not acknowledged a write recently", primary.0));
        }
        check_operations_ended(world)?;
        check_repointed_sources(world, primary)
    }
}

/// How long a rollback may take: the 15 s that it waits for its replicas, plus a margin.
const ROLLBACK_LIMIT_MS: u64 = 16_000;

/// Returns whether the recovery's rollback is still within its time limit.
fn is_rollback_recent(world: &World, recovery: &Recovery) -> bool {
    let now_ms = world.group.state.log_time_ms;
    recovery.undo.as_ref().is_some_and(|undo| now_ms < undo.since_ms + ROLLBACK_LIMIT_MS)
}

/// Returns whether a recovery failed after its point of no return, and its candidate may have lost writes or one of
/// its ackers may not be used. In any other case writes must resume, because every server is reachable at the end of a run.
fn needs_operator(world: &World) -> bool {
    let recoveries = world.group.state.recoveries.values().rev();
    let recent = recoveries.take_while(|recovery| recovery.ending != Some(Ending::Succeeded));
    let awaits_confirmation = |server: &ServerId| {
        let member = world.group.state.clusters.values().find_map(|cluster| cluster.members.get(server));
        member.is_some_and(|member| matches!(member.state, MemberState::Changed { .. }))
    };
    recent.filter(|recovery| recovery.ending == Some(Ending::Failed)).any(|failed| {
        let mut ackers = failed.decision.iter().flat_map(|decision| &decision.ackers);
        // Without GTIDs, nothing shows whether a server that does not sync its commits has lost any.
        let candidate = failed.decision.as_ref().and_then(|it| world.server_at(&it.candidate.address));
        let spec = candidate.map(|no| &world.fleet.server(no).spec);
        spec.is_some_and(|spec| !spec.has_gtids() && spec.sync_binlog != 1)
            || ackers.any(|acker| awaits_confirmation(&acker.target.server))
    })
}

/// Returns whether Quorate reports that a primary has lost transactions, and a power failure has really caused that.
/// An operator must then decide which history to keep.
pub fn awaits_decision_on_history_loss(world: &World) -> bool {
    let with_lost_history = world
        .group
        .state
        .clusters
        .values()
        .filter_map(|cluster| cluster.members.get(cluster.unresolved_history_loss()?.0));
    let mut servers = with_lost_history
        .filter_map(|member| world.server_at(&member.address))
        .map(|no| world.fleet.server(no));
    servers.any(|server| server.spec.sync_binlog == 0 && server.power_failed_ms.is_some())
        || has_unrecorded_history_loss(world) && world.shows_critical_problem()
}

/// Returns whether a power failure has cost the primary transactions that a replica has, without GTIDs.
pub fn has_unrecorded_history_loss(world: &World) -> bool {
    let Some(primary) = world.primary().map(|no| world.fleet.server(no)) else { return false };
    let is_ahead = |server: &SimServer| {
        let written = server.log.executed_as_read().written_by(&primary.spec.identity());
        !primary.log.executed_as_read().contains(&written)
    };
    !primary.spec.has_gtids()
        && primary.spec.sync_binlog == 0
        && primary.power_failed_ms.is_some()
        && world.fleet.servers().iter().any(is_ahead)
}

/// Returns whether a semi-sync primary has refused all its replicas after a power failure, without GTIDs.
fn has_rejected_its_replicas(world: &World, primary: &SimServer) -> bool {
    let channels = world.fleet.servers().iter().flat_map(|server| &server.channels);
    let mut own = channels.filter(|channel| channel.options.source == primary.spec.address).peekable();
    !primary.spec.has_gtids()
        && primary.semi.source_enabled
        && primary.spec.sync_binlog == 0
        && primary.power_failed_ms.is_some()
        && own.peek().is_some()
        && own.all(|channel| matches!(channel.receiver_error, Some((1236 | 13_114, _))))
}

/// Returns whether the primary waits for more acknowledgements than its replicas in service can give, which
/// only an operator can fix. Returns `false` if a replica in service replicates from another server and was
/// not set up that way. Replicas for which `is_lost` holds do not count.
fn has_too_few_ackers(world: &World, primary: ServerNo, is_lost: impl Fn(&Member) -> bool) -> bool {
    let (state, server) = (&world.group.state, world.fleet.server(primary));
    let Some(cluster) = state.clusters.values().next() else { return false };
    let unprotected = matches!(cluster.durability, Durability::Unprotected { .. });
    let completed =
        || state.recoveries.values().filter(|recovery| recovery.ending == Some(Ending::Succeeded));
    let is_left_behind =
        |id: &ServerId| completed().any(|r| r.left_behind.iter().any(|(server, _)| server == id));
    let in_service =
        |member: &&Member| member.state == MemberState::Normal && !is_left_behind(&member.server);
    let has_expected_source = |member: &Member| {
        let Some(server_no) = world.fleet.server_at(&member.address) else { return false };
        let channels = &world.fleet.server(server_no).channels;
        // A replica that an operator moved below a server that is now quarantined has that server's
        // transactions too.
        let source = member.source.as_ref().and_then(|source| cluster.members.get(source));
        let is_below_quarantined =
            source.is_some_and(|source| matches!(source.state, MemberState::Quarantined { .. }));
        let moved = is_below_quarantined
            && state
                .operations
                .values()
                .any(|operation| operation.changed_servers().any(|changed| *changed == member.server));
        // Quorate does not undo an operator's move to gain a semi-sync replica.
        let requested = state.operations.values().filter(|op| !op.each && op.status == OperationStatus::Done);
        let last_move = requested
            .flat_map(|operation| operation.stages.iter().flatten())
            .filter(|job| job.server == member.server)
            .filter_map(Job::source)
            .next_back();
        let is_where_requested = last_move
            .and_then(|source| cluster.members.get(source))
            .is_some_and(|source| channels.iter().any(|channel| channel.options.source == source.address));
        let chained =
            (moved || is_where_requested || world.chained.contains(&server_no)) && !channels.is_empty();
        chained || channels.iter().any(|channel| channel.options.source == server.spec.address)
    };
    let is_primary = |member: &Member| cluster.primary.as_ref() == Some(&member.server);
    let mut others = cluster.members.values().filter(in_service);
    // A quarantined server that is still connected stays on record as an acker, although Quorate may not make
    // it acknowledge.
    let is_direct = |member: &&Member| {
        let may_acknowledge = world.server_at(&member.address).is_none_or(|no| world.may_acknowledge(no));
        in_service(member) && member.source == cluster.primary && may_acknowledge && !is_lost(member)
    };
    let direct = cluster.members.values().filter(is_direct).count();
    let too_few = unprotected || direct < server.semi.source.wait_for as usize;
    server.semi.source_enabled
        && too_few
        && others.all(|member| is_primary(member) || is_lost(member) || has_expected_source(member))
}

/// Returns whether a restarted primary lacks ackers because a replica was replaced, or has started writable and diverged.
fn is_kept_read_only_for_ackers(world: &World, primary: ServerNo) -> bool {
    let mut members = world.group.state.clusters.values().flat_map(|cluster| cluster.members.values());
    let is_lost = |member: &Member| {
        let has_failed = |no| world.fleet.server(no).channels.iter().any(|it| it.applier_error.is_some());
        let has_diverged = |no| no != primary && world.clients.last_ack_at(no).is_some() && has_failed(no);
        let is_below_diverged = |no| {
            let mut channels = world.fleet.server(no).channels.iter();
            channels.any(|it| world.server_at(&it.options.source).is_some_and(has_diverged))
        };
        matches!(member.state, MemberState::Changed { .. })
            || world.server_at(&member.address).is_some_and(|no| has_diverged(no) || is_below_diverged(no))
    };
    world.restarted.contains(&primary)
        && world.shows_critical_problem()
        && members.any(is_lost)
        && has_too_few_ackers(world, primary, is_lost)
}

/// Checks convergence and allows no exceptions: the primary has committed a write in the last `served_ms`,
/// and every other server is replicating.
pub fn check_strictly(world: &World, served_ms: u64) -> Result<(), String> {
    Converges.end(world)?;
    let primary = world.primary().ok_or("the cluster has no primary")?;
    let served = world.clients.last_ack_at(primary).is_some_and(|number| number + served_ms >= world.now);
    let servers = world.fleet.servers().iter().enumerate();
    let is_replicating = |channel: &Channel| channel.receiver.stream().is_some() && channel.applier_running;
    let mut others = servers.filter(|(number, _)| ServerNo(*number) != primary).map(|(_, server)| server);
    let all_replicating = others.all(|server| server.runs() && server.channels.iter().all(is_replicating));
    match served && all_replicating && !world.fleet.server(primary).switches.read_only {
        true => others_are_read_only(world, primary),
        false => Err("the primary is not serving writes, or a replica is not replicating".into()),
    }
}

/// Checks that the group has a leader and that no voter is more than five log entries behind it.
fn check_group_converged(world: &World) -> Result<(), String> {
    let leader = world.leader().ok_or("the group has no leader")?;
    let last = world.applied(leader);
    let behind = |id: &&u64| world.applied(**id) + 5 < last;
    match world.group.state.voters.keys().find(behind) {
        Some(node) => Err(format!("node {node} is behind the leader, node {leader}")),
        None => Ok(()),
    }
}

/// Returns whether a replica was recorded as writable before any change of primary, and is reported.
fn was_found_writable(world: &World, no: ServerNo) -> bool {
    world.shows_critical_problem()
        && world.group.state.clusters.values().any(|cluster| {
            let member = cluster.members.values().find(|member| world.server_at(&member.address) == Some(no));
            member
                .and_then(|member| cluster.starts.servers.get(&member.server))
                .is_some_and(|start| start.found_writable)
        })
}

fn others_are_read_only(world: &World, primary: ServerNo) -> Result<(), String> {
    for number in 0..world.fleet.servers().len() {
        let server = world.fleet.server(ServerNo(number));
        if ServerNo(number) != primary
            && server.runs()
            && !server.switches.read_only
            && !was_found_writable(world, ServerNo(number))
        {
            return Err(format!(
                "server {number} is writable in addition to the primary, server {}",
                primary.0
            ));
        }
    }
    Ok(())
}

/// Returns whether an operation waits for a server that applies transactions more slowly than clients write
/// them. A move waits up to a minute for a slow new source, or for a slow MariaDB replica that it moves. Each
/// new leader starts that wait again, so it can outlast the run.
fn waits_for_a_slow_server(world: &World, operation: &Operation) -> bool {
    let is_slow = |member: &&Member| {
        let server = world.server_at(&member.address).map(|no| world.fleet.server(no));
        server.is_some_and(|server| {
            server.channels.iter().any(|c| c.applier_running && c.relay.len() > SLOW_BACKLOG)
        })
    };
    let members = world.group.state.clusters.values().flat_map(|cluster| cluster.members.values());
    members.filter(is_slow).any(|Member { server, .. }| {
        operation.through.contains(server)
            || operation
                .stages
                .iter()
                .flatten()
                .any(|job| job.involves_source(server) || job.server == *server)
    })
}

/// Number of unapplied transactions above which a server counts as slow.
const SLOW_BACKLOG: usize = 20;

/// Checks that every operation has completed or been rolled back.
fn check_operations_ended(world: &World) -> Result<(), String> {
    let mut open = world.group.state.operations.values().filter(|operation| !operation.status.ended());
    let open = open.find(|operation| !waits_for_a_slow_server(world, operation));
    open.map_or(Ok(()), |o| Err(format!("operation {} ({}) is {}", o.id, o.description, o.status.name())))
}

/// Checks the source of each replica that the last successful recovery reports as repointed.
fn check_repointed_sources(world: &World, primary: ServerNo) -> Result<(), String> {
    let state = &world.group.state;
    let Some(cluster) = state.clusters.values().next() else { return Ok(()) };
    let last_success = state.recoveries.values().rev().find(|r| r.ending == Some(Ending::Succeeded));
    let Some(decision) = last_success.and_then(|recovery| recovery.decision.as_ref()) else { return Ok(()) };
    let left_behind: Vec<_> =
        last_success.iter().flat_map(|r| &r.left_behind).map(|(server, _)| server).collect();
    let address = &world.fleet.server(primary).spec.address;
    for replica in decision.siblings.iter().chain(&decision.ackers) {
        let id = &replica.target.server;
        let Some(member) = cluster.members.get(id).filter(|m| m.state == MemberState::Normal) else {
            continue;
        };
        let Some(server_no) = world.server_at(&member.address) else { continue };
        let is_moving = |operation: &Operation| {
            !operation.status.ended() && operation.changed_servers().any(|changed| changed == id)
        };
        if state
            .operations
            .values()
            .any(|operation| is_left_unrestored(&operation.status, id) || is_moving(operation))
        {
            continue;
        }
        let must_wait = |channel: &Channel| channel.positions.is_some() || !channel.relay.is_empty();
        let may_stay = !state.policy_of(&cluster.id).rejoin
            || world.fleet.server(server_no).channels.iter().any(must_wait);
        if may_stay && left_behind.contains(&id)
            || server_no == primary
            || world.errant.contains_key(&server_no)
        {
            continue;
        }
        // An operator may have moved the replica since. A reseed that isolates it puts it below the primary again.
        let reseeds =
            state.reseeds.values().filter(|r| r.server == *id && r.stage > ReseedStage::LeavingSemiSync);
        let (placed_at, reseeded_ms) =
            (last_success.map(|recovery| recovery.id), reseeds.filter_map(|reseed| reseed.ended_ms).max());
        let later_operations = state.operations.values().rev().take_while(|o| Some(o.id) > placed_at);
        let moved = later_operations
            .filter(|o| o.status == OperationStatus::Done && o.ended_ms > reseeded_ms)
            .flat_map(|o| o.stages.iter().flatten());
        let new_source =
            moved.filter(|job| &job.server == id).find_map(|job| cluster.members.get(job.source()?));
        let source = new_source.map_or(address, |member| &member.address);
        let has_source =
            world.fleet.server(server_no).channels.iter().any(|channel| &channel.options.source == source);
        let old_primary = last_success.map(|recovery| &recovery.old_primary.address);
        // A replica by position that could not be matched in time stays below the old primary if that rejoins first.
        let has_stayed = world.fleet.server(server_no).channels.iter().any(|channel| {
            channel.positions.is_some()
                && Some(&channel.options.source) == old_primary
                && channel.receiver.stream().is_some()
        });
        if !has_source && !has_stayed && !was_rolled_back(world, id, server_no) {
            return Err(format!("server {} does not replicate from {source}", server_no.0));
        }
    }
    Ok(())
}

/// Returns whether the server is back on the source it had before an operation that was rolled back, for
/// example by a failover.
fn was_rolled_back(world: &World, server: &ServerId, server_no: ServerNo) -> bool {
    let state = &world.group.state;
    let not_completed =
        state.operations.values().filter(|operation| operation.status != OperationStatus::Done);
    let jobs = not_completed
        .flat_map(|operation| operation.stages.iter().flatten())
        .filter(|job| job.server == *server);
    let mut previous_sources =
        jobs.filter_map(|job| state.find_server(&job.rollback_job()?.source()?.0).ok());
    let channels = &world.fleet.server(server_no).channels;
    previous_sources.any(|(_, previous)| {
        previous.source.is_some() && channels.iter().any(|channel| channel.options.source == previous.address)
    })
}

/// Returns whether an operation ended and listed the server as not rolled back.
fn is_left_unrestored(status: &OperationStatus, server: &ServerId) -> bool {
    matches!(status, OperationStatus::Unfinished { left, .. } if left.iter().any(|(id, _)| id == server))
}
