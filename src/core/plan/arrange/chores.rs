//! What a server is told to do where it stands, as jobs, or why not.

use super::{
    Plan, errant,
    fleet::{Fleet, Seat},
    pair, purge,
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job, State, state::DESIRED_STATE_LEVEL},
        step::{Chore, SourceOptions},
    },
    model::{policy::OnWritableReplica, server::ServerId},
};

/// What a person asks of one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Want {
    /// Both threads run.
    Start,
    /// Both threads stand.
    Stop,
    /// Both threads begin anew.
    Restart,
    /// Clients' writes are refused, or taken.
    ReadOnly(bool),
    /// What comes is applied so many seconds late.
    Delay(u64),
    /// A new binlog begins.
    FlushLogs,
    /// Binlogs that no replica needs are deleted; up to this one, where it is named.
    PurgeLogs(String),
    /// The transaction on which the applier stopped is left out.
    Skip,
    /// What was received and not applied is received anew.
    ReceiveAnew,
    /// The primary replicates from it, too, or no more.
    Pair(bool),
    /// What it alone holds becomes known to the cluster, as empty transactions.
    AdoptErrant,
    /// It forgets the names of what it alone holds.
    RebuildErrant,
    /// It replicates with the account of the nodes' files.
    RenewAccount,
    /// It acknowledges what it receives, or not.
    Acknowledge(bool),
}

/// The plan, and the wish in words.
pub fn plan(
    state: &State,
    fleet: &Fleet<'_>,
    server: &ServerId,
    want: &Want,
) -> Result<(Plan, String), Refusal> {
    if let Want::Pair(on) = want {
        return pair::plan(state, fleet, server, *on);
    }
    let seat = fleet.seat(server)?;
    let name = &seat.member.address;
    if seat.member.is_binlog_server()
        && !matches!(want, Want::Start | Want::Stop | Want::Restart | Want::PurgeLogs(_))
    {
        let why = format!(
            "{name} is a binlog server: it can be moved, stopped, started and purged, and nothing else"
        );
        return Err(Refusal::Invalid(why));
    }
    let job =
        |chore: Chore, back: Option<Chore>| Job { server: server.clone(), deed: Deed::Tend { chore, back } };
    let replicate =
        |on: bool| -> Result<Chore, Refusal> { Ok(Chore::Replicate { channel: its_channel(seat)?, on }) };
    let (jobs, words) = match want {
        Want::Start => (vec![job(replicate(true)?, None)], format!("start replication on {name}")),
        Want::Stop => {
            (vec![job(replicate(false)?, Some(replicate(true)?))], format!("stop replication on {name}"))
        }
        Want::Restart => (
            vec![job(replicate(false)?, Some(replicate(true)?)), job(replicate(true)?, None)],
            format!("restart replication on {name}"),
        ),
        Want::ReadOnly(on) => {
            stays_open(state, fleet, seat, *on)?;
            let text = if *on { "read-only" } else { "writable" };
            (vec![job(Chore::ReadOnly { on: *on }, None)], format!("make {name} {text}"))
        }
        Want::Delay(seconds) => {
            let channel = its_channel(seat)?;
            let before = seat.receives().map_or(0, |channel| channel.delay_s);
            let back = Chore::Delay { channel: channel.clone(), seconds: before };
            let text = format!("let {name} apply {seconds} s late");
            (vec![job(Chore::Delay { channel, seconds: *seconds }, Some(back))], text)
        }
        Want::FlushLogs => (vec![job(Chore::FlushLogs, None)], format!("begin a new binlog on {name}")),
        Want::PurgeLogs(until) => {
            let before = purge::first_kept(fleet, seat, until)?;
            let text = format!("delete the binlogs of {name} before {before}");
            let is_checked = state.feature_level >= DESIRED_STATE_LEVEL;
            let delayed = if is_checked { purge::delayed_replicas(fleet, seat) } else { Vec::new() };
            (vec![job(Chore::PurgeLogs { before, delayed }, None)], text)
        }
        Want::Skip => {
            let channel = its_channel(seat)?;
            stopped_on(seat)?;
            (vec![job(Chore::Skip { channel }, None)], format!("skip a transaction on {name}"))
        }
        Want::ReceiveAnew => {
            let channel = its_channel(seat)?;
            source_has_all(fleet, seat)?;
            (vec![job(Chore::ReceiveAnew { channel }, None)], format!("let {name} receive anew"))
        }
        Want::Pair(_) => unreachable!("planned above"),
        Want::RebuildErrant => (
            errant::rebuilt(fleet, seat, its_channel(seat)?)?,
            format!("let {name} forget what it alone holds"),
        ),
        Want::RenewAccount => {
            let source = seat.source.ok_or_else(|| {
                Refusal::Invalid(format!("{name} replicates from no member of this cluster"))
            })?;
            let options =
                SourceOptions::of(&fleet.seat(source)?.member.address, state.policy_of(&fleet.cluster.id));
            let chore = Chore::RenewAccount { channel: its_channel(seat)?, options };
            (vec![job(chore, None)], format!("give {name} the replication account anew"))
        }
        Want::Acknowledge(on) => {
            let jobs = match seat.facts.is_some() && fleet.acknowledges(server) == *on {
                true => Vec::new(),
                false => vec![job(Chore::Acknowledge { channel: its_channel(seat)?, on: *on }, None)],
            };
            (jobs, format!("let {name} acknowledge {}", if *on { "what it receives" } else { "nothing" }))
        }
        Want::AdoptErrant => (errant::adopted(fleet, seat)?, format!("make known what {name} alone holds")),
    };
    let plan = Plan { stages: jobs.into_iter().map(|job| vec![job]).collect(), ..Plan::default() };
    Ok((plan, words))
}

fn its_channel(seat: &Seat<'_>) -> Result<String, Refusal> {
    let address = &seat.member.address;
    match seat.facts.map(|facts| &facts.channels[..]) {
        None => Err(Refusal::Invalid(format!("{address} does not answer"))),
        Some([]) => Err(Refusal::Invalid(format!("{address} is no replica"))),
        Some([channel]) => Ok(channel.name.clone()),
        Some(many) => Err(Refusal::Invalid(format!(
            "{address} has {} sources, and several are never changed",
            many.len()
        ))),
    }
}

/// A replica that is opened would be closed again at once, and its writes would make it errant.
fn stays_open(state: &State, fleet: &Fleet<'_>, seat: &Seat<'_>, on: bool) -> Result<(), Refusal> {
    let is_primary = fleet.cluster.primary.as_ref() == Some(&seat.member.server);
    match on
        || is_primary
        || state.policy_of(&fleet.cluster.id).on_writable_replica == OnWritableReplica::Tell
    {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "{} is not the primary and would be closed again at once; `quorate policy set on_writable_replica=tell` leaves such servers \
             to people",
            seat.member.address
        ))),
    }
}

/// Only a broken applier is helped by leaving something out.
fn stopped_on(seat: &Seat<'_>) -> Result<(), Refusal> {
    let channel = seat.receives();
    match channel.is_some_and(|channel| !channel.applier_running && channel.applier_error.is_some()) {
        true => Ok(()),
        false => {
            let why = format!(
                "the applier of {} did not stop on an error: there is nothing to skip",
                seat.member.address
            );
            Err(Refusal::Invalid(why))
        }
    }
}

/// What is thrown away must be there to be sent again.
fn source_has_all(fleet: &Fleet<'_>, seat: &Seat<'_>) -> Result<(), Refusal> {
    let address = &seat.member.address;
    let source = seat.source.and_then(|source| fleet.seat(source).ok());
    let Some((source, above)) = source.and_then(|source| Some((source, source.facts?))) else {
        return Err(Refusal::Invalid(format!(
            "the source of {address} does not answer, and could send nothing again"
        )));
    };
    match seat.facts.and_then(|facts| above.has_purged_for(&facts.executed)) {
        None => Ok(()),
        Some(gone) => {
            let why = format!(
                "{address} has not applied {gone}, which {} has purged from its binlogs",
                source.member.address
            );
            Err(Refusal::Invalid(why))
        }
    }
}
