//! Plans commands that act on one server without changing its place in the topology.

use super::{
    Plan, errant, pair, purge,
    topology::{Fleet, Seat},
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job, State, state::DESIRED_STATE_LEVEL},
        step::{Chore, SourceOptions},
    },
    model::{policy::OnWritableReplica, server::ServerId},
};

/// An operator's request for one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Want {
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
    topology: &Fleet<'_>,
    server: &ServerId,
    request: &Want,
) -> Result<(Plan, String), Refusal> {
    if let Want::Pair(on) = request {
        return pair::plan(state, topology, server, *on);
    }
    let entry = topology.seat(server)?;
    let name = &entry.member.address;
    if entry.member.is_binlog_server()
        && !matches!(request, Want::Start | Want::Stop | Want::Restart | Want::PurgeLogs(_))
    {
        let why = format!("{name} is a binlog server, which can only be moved, stopped, started and purged");
        return Err(Refusal::Invalid(why));
    }
    let job =
        |chore: Chore, back: Option<Chore>| Job { server: server.clone(), deed: Deed::Tend { chore, back } };
    let replicate =
        |on: bool| -> Result<Chore, Refusal> { Ok(Chore::Replicate { channel: its_channel(entry)?, on }) };
    let (jobs, description) = match request {
        Want::Start => (vec![job(replicate(true)?, None)], format!("start replication on {name}")),
        Want::Stop => {
            (vec![job(replicate(false)?, Some(replicate(true)?))], format!("stop replication on {name}"))
        }
        Want::Restart => (
            vec![job(replicate(false)?, Some(replicate(true)?)), job(replicate(true)?, None)],
            format!("restart replication on {name}"),
        ),
        Want::ReadOnly(on) => {
            stays_open(state, topology, entry, *on)?;
            let text = if *on { "read-only" } else { "writable" };
            (vec![job(Chore::ReadOnly { on: *on }, None)], format!("make {name} {text}"))
        }
        Want::Delay(seconds) => {
            let channel = its_channel(entry)?;
            let before = entry.receives().map_or(0, |channel| channel.delay_s);
            let back = Chore::Delay { channel: channel.clone(), seconds: before };
            let text = format!("set the replication delay of {name} to {seconds} s");
            (vec![job(Chore::Delay { channel, seconds: *seconds }, Some(back))], text)
        }
        Want::FlushLogs => (vec![job(Chore::FlushLogs, None)], format!("rotate the binlog on {name}")),
        Want::PurgeLogs(until) => {
            let before = purge::first_kept(topology, entry, until)?;
            let text = format!("delete the binlogs of {name} before {before}");
            let is_checked = state.feature_level >= DESIRED_STATE_LEVEL;
            let delayed = if is_checked { purge::delayed_replicas(topology, entry) } else { Vec::new() };
            (vec![job(Chore::PurgeLogs { before, delayed }, None)], text)
        }
        Want::Skip => {
            let channel = its_channel(entry)?;
            stopped_on(entry)?;
            (vec![job(Chore::Skip { channel }, None)], format!("skip a transaction on {name}"))
        }
        Want::ReceiveAnew => {
            let channel = its_channel(entry)?;
            source_has_all(topology, entry)?;
            (vec![job(Chore::ReceiveAnew { channel }, None)], format!("fetch the relay log of {name} again"))
        }
        Want::Pair(_) => unreachable!("planned above"),
        Want::RebuildErrant => (
            errant::rebuilt(topology, entry, its_channel(entry)?)?,
            format!("remove the errant GTIDs from {name}"),
        ),
        Want::RenewAccount => {
            let source = entry.source.ok_or_else(|| {
                Refusal::Invalid(format!("{name} does not replicate from a member of this cluster"))
            })?;
            let options = SourceOptions::of(
                &topology.seat(source)?.member.address,
                state.policy_of(&topology.cluster.id),
            );
            let chore = Chore::RenewAccount { channel: its_channel(entry)?, options };
            (vec![job(chore, None)], format!("update the replication account on {name}"))
        }
        Want::Acknowledge(on) => {
            let jobs = match entry.facts.is_some() && topology.acknowledges(server) == *on {
                true => Vec::new(),
                false => vec![job(Chore::Acknowledge { channel: its_channel(entry)?, on: *on }, None)],
            };
            (jobs, format!("switch semi-sync acknowledgements {} for {name}", if *on { "on" } else { "off" }))
        }
        Want::AdoptErrant => (
            errant::adopted(topology, entry)?,
            format!("commit empty transactions for the errant GTIDs of {name}"),
        ),
    };
    let plan = Plan { stages: jobs.into_iter().map(|job| vec![job]).collect(), ..Plan::default() };
    Ok((plan, description))
}

fn its_channel(entry: &Seat<'_>) -> Result<String, Refusal> {
    let address = &entry.member.address;
    match entry.facts.map(|facts| &facts.channels[..]) {
        None => Err(Refusal::Invalid(format!("{address} is unreachable"))),
        Some([]) => Err(Refusal::Invalid(format!("{address} is not a replica"))),
        Some([channel]) => Ok(channel.name.clone()),
        Some(many) => Err(Refusal::Invalid(format!(
            "{address} has {} sources; Quorate does not change multi-source replicas",
            many.len()
        ))),
    }
}

/// Refuses to make a replica writable if policy would make it read-only again at once. Writes on it would be
/// errant.
fn stays_open(state: &State, topology: &Fleet<'_>, entry: &Seat<'_>, on: bool) -> Result<(), Refusal> {
    let is_primary = topology.cluster.primary.as_ref() == Some(&entry.member.server);
    match on
        || is_primary
        || state.policy_of(&topology.cluster.id).on_writable_replica == OnWritableReplica::Tell
    {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "{} is not the primary and would be made read-only again at once; to allow writable \
             replicas, run `quorate policy set on_writable_replica=tell`",
            entry.member.address
        ))),
    }
}

/// Checks that the applier has stopped on an error, because otherwise there is nothing to skip.
fn stopped_on(entry: &Seat<'_>) -> Result<(), Refusal> {
    let channel = entry.receives();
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
fn source_has_all(topology: &Fleet<'_>, entry: &Seat<'_>) -> Result<(), Refusal> {
    let address = &entry.member.address;
    let source = entry.source.and_then(|source| topology.seat(source).ok());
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
