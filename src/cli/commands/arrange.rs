//! The subcommands that change the replication topology or a single server. Each builds a request; sending
//! it, waiting and printing the result are shared.

mod drain;
mod errant;
mod export;
mod retire;
mod set_primary;
mod show;
mod tree;

use tokio::time::{Duration, Instant, sleep};
use tonic::transport::Channel;

use super::{ask, pages::Listing, topology};
use crate::{
    Printer,
    args::{ArrangeCommand, PageArgs, ReplicaAction, RunFlags, Switch},
    confirm::confirm,
    connect::Session,
    error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE},
    json,
    show::style::Style,
};
use quorate_proto::v1::{
    self as pb,
    arrange_client::ArrangeClient,
    arrange_request::{Below, Replicas, SemiSync, Servers, Tend, Tree, Wish, tend::Want},
};

/// The timeout of one long poll.
const WAIT_MS: u32 = 2_000;
/// How long the CLI keeps waiting while no node responds. The operation continues without it.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn client(channel: Channel) -> ArrangeClient<Channel> {
    ArrangeClient::new(channel).max_decoding_message_size(super::RESPONSE_BYTES_MAX)
}

/// Runs one of these subcommands.
pub async fn run(session: &mut Session, out: &Printer, verb: ArrangeCommand) -> Result<(), CliError> {
    let (change, flags) = match verb {
        ArrangeCommand::Move { servers, replicas_of, matching, below, way: flags, .. } => {
            let change = match (replicas_of, below) {
                (Some(of), target) => Wish::Replicas(Replicas {
                    of,
                    target: target.unwrap_or_default(),
                    matching: matching.unwrap_or_default(),
                }),
                (None, Some(target)) => Wish::Below(Below { servers, target }),
                (None, None) => Wish::Up(Servers { servers }),
            };
            (change, flags)
        }
        ArrangeCommand::Regroup { server, way: flags } => (Wish::Regroup(server), flags),
        ArrangeCommand::Swap { server, way: flags } => (Wish::Swap(server), flags),
        ArrangeCommand::Pair { server, end, way: flags } => (server_command(server, Want::Pair(!end)), flags),
        ArrangeCommand::Replica { what, server, way: flags } => {
            let want = match what {
                ReplicaAction::Start => Want::Replicate(true),
                ReplicaAction::Stop => Want::Replicate(false),
                ReplicaAction::Restart => Want::Restart(true),
                ReplicaAction::Skip => Want::Skip(true),
                ReplicaAction::RenewAccount => Want::RenewAccount(true),
                ReplicaAction::Reset => Want::ReceiveAnew(true),
            };
            (server_command(server, want), flags)
        }
        ArrangeCommand::ReadOnly { switch, server, way: flags } => {
            (server_command(server, Want::ReadOnly(switch == Switch::On)), flags)
        }
        ArrangeCommand::Delay { server, late, way: flags } => {
            (server_command(server, Want::DelayS(late.ms().div_ceil(1_000))), flags)
        }
        ArrangeCommand::FlushLogs { server, way: flags } => {
            (server_command(server, Want::FlushLogs(true)), flags)
        }
        ArrangeCommand::PurgeLogs { server, before, way: flags } => {
            (server_command(server, Want::PurgeLogs(before.unwrap_or_default())), flags)
        }
        ArrangeCommand::Errant { target, export: Some(file), allow_partial, .. } => {
            return export::run(session, out, target, &file, allow_partial).await;
        }
        ArrangeCommand::Errant { target, rebuild: true, way: flags, .. } => {
            (server_command(target, Want::RebuildErrant(true)), flags)
        }
        ArrangeCommand::Errant { target, adopt: false, .. } => {
            return errant::run(session, out, target).await;
        }
        ArrangeCommand::Errant { target, way: flags, .. } => {
            (server_command(target, Want::AdoptErrant(true)), flags)
        }
        ArrangeCommand::Detach { servers, way: flags } => (Wish::Detach(Servers { servers }), flags),
        ArrangeCommand::Attach { servers, way: flags } => (Wish::Attach(Servers { servers }), flags),
        ArrangeCommand::SemiSync { switch, cluster, acks, across_datacenters, way: flags } => {
            let acks = if switch == Switch::On { acks } else { 0 };
            let change = if across_datacenters { Wish::SemiSyncAcrossDatacenters } else { Wish::SemiSync };
            (change(SemiSync { cluster, acks }), flags)
        }
        ArrangeCommand::SetPrimary { server, accept_loss, yes, dry_run: validate_only } => {
            let request = pb::SetPrimaryRequest { server, accept_loss, validate_only, ..Default::default() };
            return set_primary::run(session, out, request, yes).await;
        }
        ArrangeCommand::Retire { server, yes, dry_run } => {
            return retire::run(session, out, server, yes, dry_run).await;
        }
        ArrangeCommand::Arrange { cluster, file, yes, way: flags, .. } => {
            return rearrange(session, out, (cluster, file.as_deref()), yes, flags).await;
        }
        ArrangeCommand::Drain { servers, work } => {
            return drain::drain_servers(session, out, servers, &work).await;
        }
        ArrangeCommand::Evacuate { datacenter, work } => {
            return drain::evacuate(session, out, &datacenter, &work).await;
        }
        ArrangeCommand::Return { servers, datacenter, dry_run } => {
            return match datacenter {
                Some(datacenter) => drain::return_datacenter(session, out, &datacenter, dry_run).await,
                None => drain::return_servers(session, out, servers, dry_run).await,
            };
        }
        ArrangeCommand::Operations { cancel: Some(id), .. } => return cancel(session, out, id).await,
        ArrangeCommand::Operations { cancel: None, cluster, limit, page } => {
            return list(session, out, cluster, limit, &page).await;
        }
    };
    execute(session, out, change, flags).await
}

fn server_command(server: String, want: Want) -> Wish {
    Wish::Tend(Tend { server, want: Some(want) })
}

async fn list(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    limit: u32,
    page: &PageArgs,
) -> Result<(), CliError> {
    let (cluster, stale) = (cluster.unwrap_or_default(), session.stale);
    let (limit, page_token) = (page.page_size.unwrap_or(limit), page.token());
    let list = ask!(
        session,
        client,
        list_operations,
        pb::ListOperationsRequest { cluster, limit, stale, page_token }
    )?;
    let listing = Listing {
        name: "operations",
        entries: &list.operations,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    listing.print(out, page, json::operations, show::list)
}

/// Cancels an operation. That has succeeded if it is rolled back.
async fn cancel(session: &mut Session, out: &Printer, operation: u64) -> Result<(), CliError> {
    let (request_id, by) = (session.request_id.clone(), session.by.clone());
    let request = pb::CancelOperationRequest { operation, request_id, validate_only: false, by };
    let cancelled = ask!(session, client, cancel_operation, request.clone())?;
    let ended = wait(session, out, cancelled).await?;
    out.print(|| json::operation(&ended), |paint| show::details(&ended, paint))?;
    if ended.state == "undone" { Ok(()) } else { succeeded(&ended) }
}

fn request(session: &Session, wish: Wish, dry_run: bool) -> pb::ArrangeRequest {
    pb::ArrangeRequest {
        wish: Some(wish),
        request_id: session.request_id.clone(),
        validate_only: dry_run,
        by: session.by.clone(),
    }
}

/// Prints the plan, or starts the operation and waits until it ends.
async fn execute(
    session: &mut Session,
    out: &Printer,
    change: Wish,
    flags: RunFlags,
) -> Result<(), CliError> {
    let started = ask!(session, client, arrange, request(session, change, flags.dry_run))?;
    finish(session, out, started, flags).await
}

async fn finish(
    session: &mut Session,
    out: &Printer,
    started: pb::Operation,
    flags: RunFlags,
) -> Result<(), CliError> {
    let waits = started.id != 0 && !flags.no_wait;
    let notes = started.notes.clone();
    let operation =
        if waits { pb::Operation { notes, ..wait(session, out, started).await? } } else { started };
    out.print(|| json::operation(&operation), |paint| show::details(&operation, paint))?;
    succeeded(&operation)
}

fn succeeded(operation: &pb::Operation) -> Result<(), CliError> {
    match operation.state.as_str() {
        "undone" | "unfinished" => {
            let text = match operation.state.as_str() {
                "undone" => format!("operation {} was aborted and rolled back", operation.id),
                _ => format!("operation {} was aborted and could not be fully rolled back", operation.id),
            };
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
        _ => Ok(()),
    }
}

/// Waits until an operation ends, and prints the result of each job as it ends.
async fn wait(
    session: &mut Session,
    out: &Printer,
    started: pb::Operation,
) -> Result<pb::Operation, CliError> {
    let (mut current, mut printed, mut last_response) = (started, 0, Instant::now());
    loop {
        if !out.json {
            current
                .steps
                .iter()
                .skip(printed)
                .for_each(|step| eprintln!("{}: {}", step.server, step.outcome));
        }
        printed = current.steps.len();
        if !matches!(current.state.as_str(), "running" | "undoing") {
            return Ok(current);
        }
        let (operation, steps) = (current.id, printed as u32);
        let request = pb::WaitOperationRequest { operation, steps, timeout_ms: WAIT_MS };
        match ask!(session, client, wait_operation, request) {
            Ok(newer) => (current, last_response) = (newer, Instant::now()),
            Err(error) => {
                let is_transient = matches!(error.exit, EXIT_UNREACHABLE | EXIT_NO_LEADER);
                if !is_transient || last_response.elapsed() > UNREACHABLE_TIMEOUT {
                    let text = format!(
                        "operation {operation} is still running, but waiting for it failed: {}",
                        error.text
                    );
                    return Err(CliError { text, ..error });
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

/// Reads the desired topology from a file or an editor, and applies it once the user has confirmed the changes.
async fn rearrange(
    session: &mut Session,
    out: &Printer,
    (cluster, file): (String, Option<&str>),
    yes: bool,
    flags: RunFlags,
) -> Result<(), CliError> {
    let parse = |text: String| {
        let edges = tree::edges(&text).map_err(CliError::usage)?;
        Ok::<_, CliError>(Wish::Tree(Tree { edges, cluster: cluster.clone() }))
    };
    let is_confirmed = yes || flags.dry_run;
    if let Some(file) = file.filter(|_| is_confirmed) {
        return execute(session, out, parse(tree::read(file)?)?, flags).await;
    }
    let before = ask!(
        session,
        topology,
        get_cluster,
        pb::GetClusterRequest { cluster: cluster.clone(), stale: session.stale }
    )?;
    let change = parse(file.map_or_else(|| tree::edited(&before), tree::read)?)?;
    if is_confirmed {
        return execute(session, out, change, flags).await;
    }
    let agrees = |planned: &pb::Operation| {
        if planned.jobs.is_empty() {
            eprint!("{}", show::details(planned, Style(false)));
            return Ok(false);
        }
        eprint!("{}", tree::planned_tree(&before, planned));
        planned.notes.iter().for_each(|note| eprintln!("note: {note}"));
        confirm("Apply these changes?")
    };
    let request = request(session, change, false);
    match ask!(session, client, arrange, request, agrees)? {
        started if started.id != 0 => finish(session, out, started, flags).await,
        _ => Ok(()),
    }
}
