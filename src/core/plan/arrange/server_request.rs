//! Plans commands that act on one server without changing its place in the topology.

use super::{
    Plan, errant, pair, purge, rules,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    plan::{
        applied::{self, is_applied, is_closed},
        opening::{self, Obstacle, returned::Returned},
        placement,
        watermarks::Watermarks,
    },
    refusal::Refusal,
    replicated::{Job, JobKind, State},
    step::{ServerCommand, SourceOptions},
};
use quorate_model::{facts::Receiver, policy::OnWritableReplica, server::ServerId};

/// The lag from which an acker cannot be expected to catch up while a reset waits for it.
const RESET_LAG_MAX_S: u64 = 5;

/// An operator's request for one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerRequest {
    /// Starts the receiver and the applier.
    Start,
    /// Stops the receiver and the applier.
    Stop,
    /// Stops and then starts both replication threads.
    Restart,
    /// Makes the server read-only (`true`) or writable (`false`).
    ReadOnly(bool),
    /// Sets the replication delay, in seconds.
    Delay(u64),
    /// Rotates the binlog.
    FlushLogs,
    /// Purges the binlogs before the named file or, if the name is empty, all that no replica needs.
    PurgeLogs(String),
    /// Skips the transaction on which the applier failed.
    Skip,
    /// Discards the unapplied relay log and fetches it again from the source.
    ReceiveAnew,
    /// Makes the primary also replicate from this server (co-primaries), or ends that.
    Pair(bool),
    /// Commits an empty transaction on the primary for each of the server's errant GTIDs.
    AdoptErrant,
    /// Removes the errant GTIDs from the server's executed set.
    RebuildErrant,
    /// Makes the server replicate with the account that the nodes' configuration files specify.
    RenewAccount,
    /// Switches the replica side of semi-sync on or off.
    Acknowledge(bool),
}

/// Returns the plan and a human-readable description of the request.
pub fn plan(
    state: &State,
    topology: &ClusterTopology<'_>,
    server: &ServerId,
    request: &ServerRequest,
) -> Result<(Plan, String), Refusal> {
    if let ServerRequest::Pair(on) = request {
        return pair::plan(state, topology, server, *on);
    }
    let entry = topology.entry(server)?;
    let name = &entry.member.address;
    if entry.member.is_binlog_server()
        && !matches!(
            request,
            ServerRequest::Start | ServerRequest::Stop | ServerRequest::Restart | ServerRequest::PurgeLogs(_)
        )
    {
        let why = format!("{name} is a binlog server, which can only be moved, stopped, started and purged");
        return Err(Refusal::Invalid(why));
    }
    if entry.facts.is_none() && matches!(request, ServerRequest::ReadOnly(_) | ServerRequest::FlushLogs) {
        return Err(Refusal::Invalid(format!("{name} is unreachable")));
    }
    let reattaches = matches!(
        request,
        ServerRequest::Start
            | ServerRequest::Restart
            | ServerRequest::Skip
            | ServerRequest::ReceiveAnew
            | ServerRequest::RebuildErrant
            | ServerRequest::RenewAccount
            | ServerRequest::Delay(_)
    );
    let source = entry.source.filter(|_| reattaches);
    if let Some(why) = source.and_then(|source| rules::history_loss_obstacle(topology.cluster, entry, source))
    {
        return Err(Refusal::Invalid(format!("{name} must not reconnect: {why}")));
    }
    if !(*request == ServerRequest::Start && awaits_new_source(state, topology, entry)) {
        check_keeps_relay_log(topology, entry, request)?;
    }
    let job = |command: ServerCommand, back: Option<ServerCommand>| Job {
        server: server.clone(),
        kind: JobKind::Tend { command, back },
    };
    let replicate = |on: bool| -> Result<ServerCommand, Refusal> {
        Ok(ServerCommand::Replicate { channel: only_channel(entry)?, on })
    };
    // A rollback starts both threads, so there is none if an operator had stopped either.
    let stop = || -> Result<Job, Refusal> {
        let mut channels = entry.facts.iter().flat_map(|facts| &facts.channels);
        let was_started = channels.any(|it| it.receiver != Receiver::Stopped && it.applier_running);
        Ok(job(replicate(false)?, was_started.then_some(replicate(true)?)))
    };
    let (jobs, description) = match request {
        ServerRequest::Start if awaits_new_source(state, topology, entry) => {
            let start = ServerCommand::StartApplier { channel: only_channel(entry)? };
            (
                vec![job(start, None)],
                format!("start replication on {name}, which will be pointed at the primary"),
            )
        }
        ServerRequest::Start => (vec![job(replicate(true)?, None)], format!("start replication on {name}")),
        ServerRequest::Stop => (vec![stop()?], format!("stop replication on {name}")),
        ServerRequest::Restart => {
            (vec![stop()?, job(replicate(true)?, None)], format!("restart replication on {name}"))
        }
        ServerRequest::ReadOnly(on) => {
            check_may_be_writable(state, topology, entry, *on)?;
            let text = if *on { "read-only" } else { "writable" };
            (vec![job(ServerCommand::ReadOnly { on: *on }, None)], format!("make {name} {text}"))
        }
        ServerRequest::Delay(seconds) => {
            let channel = only_channel(entry)?;
            let flavor = topology.cluster.flavor;
            if let Some(why) = entry.cluster_channel().and_then(|it| applied::delay_obstacle(flavor, it)) {
                return Err(Refusal::Invalid(format!("the delay of {name} cannot be changed: {why}")));
            }
            let before = entry.cluster_channel().map_or(0, |channel| channel.delay_s);
            let back = ServerCommand::Delay { channel: channel.clone(), seconds: before };
            let text = format!("set the replication delay of {name} to {seconds} s");
            (vec![job(ServerCommand::Delay { channel, seconds: *seconds }, Some(back))], text)
        }
        ServerRequest::FlushLogs => {
            (vec![job(ServerCommand::FlushLogs, None)], format!("rotate the binlog on {name}"))
        }
        ServerRequest::PurgeLogs(until) => {
            let before = purge::first_kept(topology, entry, until)?;
            let text = format!("delete the binlogs of {name} before {before}");
            let delayed = purge::delayed_replicas(topology, entry);
            (vec![job(ServerCommand::PurgeLogs { before, delayed }, None)], text)
        }
        ServerRequest::Skip => {
            let channel = only_channel(entry)?;
            check_applier_failed(entry)?;
            (vec![job(ServerCommand::Skip { channel }, None)], format!("skip a transaction on {name}"))
        }
        ServerRequest::ReceiveAnew => {
            let channel = only_channel(entry)?;
            check_source_can_resend(topology, entry)?;
            (
                vec![job(ServerCommand::ReceiveAnew { channel }, None)],
                format!("fetch the relay log of {name} again"),
            )
        }
        ServerRequest::Pair(_) => unreachable!("planned above"),
        ServerRequest::RebuildErrant => (
            errant::plan_rebuild(topology, entry, only_channel(entry)?)?,
            format!("remove the errant GTIDs from {name}"),
        ),
        ServerRequest::RenewAccount => {
            let source = entry.source.ok_or_else(|| {
                Refusal::Invalid(format!("{name} does not replicate from a member of this cluster"))
            })?;
            let options = SourceOptions::for_address(
                &topology.entry(source)?.member.address,
                state.policy_of(&topology.cluster.id),
            );
            let command = ServerCommand::RenewAccount { channel: only_channel(entry)?, options };
            (vec![job(command, None)], format!("update the replication account on {name}"))
        }
        ServerRequest::Acknowledge(on) => {
            let jobs = match entry.facts.is_some() && topology.acknowledges(server) == *on {
                true => Vec::new(),
                false => {
                    vec![job(ServerCommand::Acknowledge { channel: only_channel(entry)?, on: *on }, None)]
                }
            };
            (jobs, format!("switch semi-sync acknowledgements {} for {name}", if *on { "on" } else { "off" }))
        }
        ServerRequest::AdoptErrant => (
            errant::plan_adopt(topology, entry)?,
            format!("commit empty transactions for the errant GTIDs of {name}"),
        ),
    };
    let plan = Plan { stages: jobs.into_iter().map(|job| vec![job]).collect(), ..Plan::default() };
    Ok((plan, description))
}

/// Returns whether a recovery left a stopped replica with its old source, and the primary has everything in its
/// relay log. Once its applier runs, it gets a rejoin task.
fn awaits_new_source(state: &State, topology: &ClusterTopology<'_>, entry: &TopologyEntry<'_>) -> bool {
    let (cluster, server) = (topology.cluster, &entry.member.server);
    let channel_and_primary = entry.cluster_channel().zip(topology.primary());
    cluster.desired.stopped.contains_key(server)
        && entry.source != cluster.primary.as_ref()
        && placement::why_left_behind(state, cluster, entry.member).is_some()
        && channel_and_primary.is_some_and(|(channel, primary)| primary.executed.contains(&channel.received))
}

/// Refuses a request that would cost a MariaDB replica relay log which its source cannot send again.
fn check_keeps_relay_log(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
    request: &ServerRequest,
) -> Result<(), Refusal> {
    let source = entry.source.and_then(|source| topology.entry(source).ok()).filter(|it| it.facts.is_none());
    let (Some(source), Some(facts), Some(channel)) = (source, entry.facts, entry.cluster_channel()) else {
        return Ok(());
    };
    let (name, source) = (&entry.member.address, &source.member.address);
    let (flavor, is_receiving) = (facts.identity.flavor, channel.receiver != Receiver::Stopped);
    let is_stranded = applied::needs_receiver(flavor, facts, channel);
    let would_delete = match request {
        ServerRequest::Stop => is_stranded && is_receiving,
        ServerRequest::Start => {
            is_stranded && !is_receiving || applied::has_unlisted_relay_log(flavor, channel)
        }
        ServerRequest::Restart => {
            is_stranded
                || applied::has_unlisted_relay_log(flavor, channel)
                || applied::has_delayed_relay_log(facts, channel)
        }
        ServerRequest::Delay(_) => {
            applied::restart_would_lose(flavor, facts, channel)
                || applied::has_unlisted_relay_log(flavor, channel)
        }
        ServerRequest::Skip => is_stranded && facts.executed.count_missing(&channel.received) > 1,
        _ => false,
    };
    if !would_delete {
        return Ok(());
    }
    let advice = match (channel.applier_running, is_receiving) {
        (true, _) => "Wait until it has applied them".to_owned(),
        (false, true) if channel.applier_error.is_some() => {
            format!("Fix the error of its SQL thread, and let it apply them: `quorate replica start {name}`")
        }
        (false, true) => format!("Let it apply them first: `quorate replica start {name}`"),
        // After a crash, the reported position in the relay log may be out of date.
        (false, false) if !is_stranded => {
            format!("Bring {source} back, or copy the relay logs of {name} and give them up with START SLAVE")
        }
        (false, false) => format!(
            "Bring {source} back, or apply them by hand. {} ({}). A plain START SLAVE gives them up",
            applied::how_to_keep_relay_log(name),
            applied::KEEPING_RISK
        ),
    };
    Err(Refusal::Invalid(format!(
        "MariaDB would delete the transactions that {name} has received and not applied, and its source {source} is \
         unreachable. {advice}"
    )))
}

fn only_channel(entry: &TopologyEntry<'_>) -> Result<String, Refusal> {
    let address = &entry.member.address;
    match entry.facts.map(|facts| &facts.channels[..]) {
        None => Err(Refusal::Invalid(format!("{address} is unreachable"))),
        Some([]) => Err(Refusal::Invalid(format!("{address} is not a replica"))),
        Some([channel]) if is_closed(channel) => {
            Err(Refusal::Invalid(format!("{address} is not a replica: a promotion has closed its channel")))
        }
        Some([channel]) => Ok(channel.name.clone()),
        Some(many) => Err(Refusal::Invalid(format!(
            "{address} has {} sources; Quorate does not change multi-source replicas",
            many.len()
        ))),
    }
}

/// Refuses to make a replica writable if policy would make it read-only again at once. Writes on it would be
/// errant. `on` is the requested value of `read_only`.
fn check_may_be_writable(
    state: &State,
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
    on: bool,
) -> Result<(), Refusal> {
    let is_primary = topology.cluster.primary.as_ref() == Some(&entry.member.server);
    if is_primary && !on {
        check_has_candidates_writes(state, topology, entry)?;
        return check_may_reopen(state, topology, entry);
    }
    match on || state.policy_of(&topology.cluster.id).on_writable_replica == OnWritableReplica::Tell {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "{} is not the primary and would be made read-only again at once; to allow writable \
             replicas, run `quorate policy set on_writable_replica=tell`",
            entry.member.address
        ))),
    }
}

/// Refuses to reopen a primary that would reuse GTIDs, or whose commits would hang or go unprotected.
fn check_may_reopen(
    state: &State,
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
) -> Result<(), Refusal> {
    let Some(facts) = entry.facts.filter(|facts| !facts.writable()) else { return Ok(()) };
    let cluster = topology.cluster;
    let read =
        cluster.members.keys().filter_map(|server| Some((server, topology.entry(server).ok()?.facts?)));
    let returned = Returned {
        state,
        cluster,
        primary: (entry.member, facts),
        facts: read.collect(),
        watermarks: &Watermarks::new(),
        seen: None,
        down_earlier: &Default::default(),
    };
    returned
        .check_request()
        .map_err(|obstacle| Refusal::Invalid(format!("{} stays read-only: {obstacle}", entry.member.address)))
}

/// Refuses to reopen a primary that lacks the writes of a failed recovery's candidate.
fn check_has_candidates_writes(
    state: &State,
    topology: &ClusterTopology<'_>,
    primary: &TopologyEntry<'_>,
) -> Result<(), Refusal> {
    let cluster = topology.cluster;
    let candidate = cluster.members.values().find(|member| {
        let is_quarantined = member.is_quarantined()
            && state.failed_promotions(cluster).any(|(_, failed)| failed.candidate.server == member.server);
        (is_quarantined || state.unfinished_promotion(cluster, member).is_some())
            && !state.has_reopened_after(cluster, member)
    });
    let (Some(candidate), Some(facts)) = (candidate, primary.facts) else { return Ok(()) };
    let read = |server: &ServerId| topology.entry(server).ok()?.facts;
    match opening::check_candidates_writes(state, cluster, (primary.member, facts), read, &Watermarks::new())
    {
        Err(obstacle @ Obstacle::LacksCandidatesWrites { .. }) => Err(Refusal::Invalid(format!(
            "{} lacks writes: {obstacle}. To keep them, run `quorate switchover {} --to {}`. If that is \
             refused, or to give them up, see `quorate explain ReadOnlyPrimary`",
            primary.member.address,
            cluster.name(),
            candidate.address
        ))),
        // The operator may know more than the evidence that is missing.
        _ => Ok(()),
    }
}

/// Checks that the applier has stopped on an error, because otherwise there is nothing to skip.
fn check_applier_failed(entry: &TopologyEntry<'_>) -> Result<(), Refusal> {
    let channel = entry.cluster_channel();
    match channel.is_some_and(|channel| !channel.applier_running && channel.applier_error.is_some()) {
        true => Ok(()),
        false => {
            let why = format!(
                "the SQL thread of {} did not stop on an error: there is nothing to skip",
                entry.member.address
            );
            Err(Refusal::Invalid(why))
        }
    }
}

/// Checks that the source can resend the relay log that is about to be discarded.
fn check_source_can_resend(topology: &ClusterTopology<'_>, entry: &TopologyEntry<'_>) -> Result<(), Refusal> {
    let address = &entry.member.address;
    if entry.cluster_channel().is_some_and(|channel| !channel.by_gtid) {
        return Err(Refusal::Invalid(format!(
            "{address} replicates by file and position, which a reset would erase, so it would apply old \
             transactions again; switch it to GTID first"
        )));
    }
    let keeps_acknowledged = entry.facts.zip(entry.cluster_channel()).is_some_and(|(facts, channel)| {
        facts.semi_sync.replica_enabled == Some(true)
            && (!channel.applier_running || channel.delay_s > 0 || channel.lag_s >= Some(RESET_LAG_MAX_S))
            && !is_applied(facts, channel)
    });
    if keeps_acknowledged {
        return Err(Refusal::Invalid(format!(
            "the relay log of {address} contains unapplied commits that it acknowledged (semi-sync), and they may \
             exist nowhere else"
        )));
    }
    let source = entry.source.and_then(|source| topology.entry(source).ok());
    let Some((source, source_facts)) = source.and_then(|source| Some((source, source.facts?))) else {
        return Err(Refusal::Invalid(format!(
            "the source of {address} is unreachable, so the relay log could not be fetched again"
        )));
    };
    match entry.facts.and_then(|facts| source_facts.has_purged_for(&facts.executed)) {
        None => Ok(()),
        Some(purged) => {
            let why = format!(
                "{address} has not applied {purged}, which {} has purged from its binlogs",
                source.member.address
            );
            Err(Refusal::Invalid(why))
        }
    }
}
