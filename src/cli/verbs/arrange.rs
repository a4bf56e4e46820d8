//! Verbs that change who replicates from whom: each makes a wish; the rest is the same for all.

mod drain;
mod errant;
mod show;
mod tree;

use std::io::{IsTerminal, Write};

use tokio::time::{Duration, Instant, sleep};
use tonic::transport::Channel;

use super::{ask, topology};
use crate::{
    cli::{
        Printer,
        args::{ArrangeVerb, Switch, Threads, Way},
        connect::Session,
        error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE},
        json,
        show::paint::Paint,
    },
    proto::v1::{
        self as pb,
        arrange_client::ArrangeClient,
        arrange_request::{Below, Replicas, SemiSync, Servers, Tend, Tree, Wish, tend::Want},
    },
};

/// One wait at a node.
const WAIT_MS: u32 = 2_000;
/// How long nobody may answer before the wait is given up; the operation goes on without us.
const SILENCE_MAX: Duration = Duration::from_secs(60);

fn client(channel: Channel) -> ArrangeClient<Channel> {
    ArrangeClient::new(channel).max_decoding_message_size(super::ANSWER_BYTES_MAX)
}

/// Runs one.
pub async fn run(session: &mut Session, out: &Printer, verb: ArrangeVerb) -> Result<(), CliError> {
    let (wish, way) = match verb {
        ArrangeVerb::Move { servers, replicas_of, matching, below, way, .. } => {
            let wish = match (replicas_of, below) {
                (Some(of), target) => Wish::Replicas(Replicas {
                    of,
                    target: target.unwrap_or_default(),
                    matching: matching.unwrap_or_default(),
                }),
                (None, Some(target)) => Wish::Below(Below { servers, target }),
                (None, None) => Wish::Up(Servers { servers }),
            };
            (wish, way)
        }
        ArrangeVerb::Regroup { server, way } => (Wish::Regroup(server), way),
        ArrangeVerb::Swap { server, way } => (Wish::Swap(server), way),
        ArrangeVerb::Pair { server, end, way } => (tend(server, Want::Pair(!end)), way),
        ArrangeVerb::Replica { what, server, way } => {
            let want = match what {
                Threads::Start => Want::Replicate(true),
                Threads::Stop => Want::Replicate(false),
                Threads::Restart => Want::Restart(true),
                Threads::Skip => Want::Skip(true),
                Threads::RenewAccount => Want::RenewAccount(true),
                Threads::Reset => Want::ReceiveAnew(true),
            };
            (tend(server, want), way)
        }
        ArrangeVerb::ReadOnly { switch, server, way } => {
            (tend(server, Want::ReadOnly(switch == Switch::On)), way)
        }
        ArrangeVerb::Delay { server, late, way } => {
            (tend(server, Want::DelayS(late.ms().div_ceil(1_000))), way)
        }
        ArrangeVerb::FlushLogs { server, way } => (tend(server, Want::FlushLogs(true)), way),
        ArrangeVerb::PurgeLogs { server, before, way } => {
            (tend(server, Want::PurgeLogs(before.unwrap_or_default())), way)
        }
        ArrangeVerb::Errant { target, rebuild: true, way, .. } => {
            (tend(target, Want::RebuildErrant(true)), way)
        }
        ArrangeVerb::Errant { target, adopt: false, .. } => return errant::run(session, out, target).await,
        ArrangeVerb::Errant { target, way, .. } => (tend(target, Want::AdoptErrant(true)), way),
        ArrangeVerb::Detach { servers, way } => (Wish::Detach(Servers { servers }), way),
        ArrangeVerb::Attach { servers, way } => (Wish::Attach(Servers { servers }), way),
        ArrangeVerb::SemiSync { switch, cluster, acks, way } => {
            let acks = if switch == Switch::On { acks } else { 0 };
            (Wish::SemiSync(SemiSync { cluster, acks }), way)
        }
        ArrangeVerb::Arrange { cluster, file, yes, way, .. } => {
            let Some(wish) = wished_tree(session, cluster, file.as_deref(), yes || way.dry_run).await? else {
                return Ok(());
            };
            (wish, way)
        }
        ArrangeVerb::Drain { servers, work } => return drain::out(session, out, servers, &work).await,
        ArrangeVerb::Evacuate { datacenter, work } => {
            return drain::evacuate(session, out, &datacenter, &work).await;
        }
        ArrangeVerb::Return { servers, datacenter, dry_run } => {
            return match datacenter {
                Some(datacenter) => drain::refill(session, out, &datacenter, dry_run).await,
                None => drain::back(session, out, servers, dry_run).await,
            };
        }
        ArrangeVerb::Operations { cluster, limit } => return list(session, out, cluster, limit).await,
    };
    fulfil(session, out, wish, way).await
}

fn tend(server: String, want: Want) -> Wish {
    Wish::Tend(Tend { server, want: Some(want) })
}

async fn list(
    session: &mut Session,
    out: &Printer,
    cluster: Option<String>,
    limit: u32,
) -> Result<(), CliError> {
    let (cluster, stale) = (cluster.unwrap_or_default(), session.stale);
    let list = ask!(session, client, list_operations, pb::ListOperationsRequest { cluster, limit, stale })?;
    out.print(|| json::operations(&list.operations), |paint| show::list(&list.operations, paint))
}

fn request(session: &Session, wish: Wish, dry_run: bool) -> pb::ArrangeRequest {
    pb::ArrangeRequest {
        wish: Some(wish),
        request_id: session.request_id.clone(),
        validate_only: dry_run,
        by: session.by.clone(),
    }
}

/// Shows the plan, or has it done and waits for the end.
async fn fulfil(session: &mut Session, out: &Printer, wish: Wish, way: Way) -> Result<(), CliError> {
    let started = ask!(session, client, arrange, request(session, wish, way.dry_run))?;
    let waits = started.id != 0 && !way.no_wait;
    let operation = if waits { wait(session, out, started).await? } else { started };
    out.print(|| json::operation(&operation), |paint| show::whole(&operation, paint))?;
    succeeded(&operation)
}

fn succeeded(operation: &pb::Operation) -> Result<(), CliError> {
    match operation.state.as_str() {
        "undone" | "unfinished" => {
            let text = match operation.state.as_str() {
                "undone" => format!("operation {} was given up, and all is as before", operation.id),
                _ => format!("operation {} was given up, and not all is as before", operation.id),
            };
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
        _ => Ok(()),
    }
}

/// Tells of each job as it ends.
async fn wait(
    session: &mut Session,
    out: &Printer,
    started: pb::Operation,
) -> Result<pb::Operation, CliError> {
    let (mut now, mut told, mut heard) = (started, 0, Instant::now());
    loop {
        if !out.json {
            now.steps.iter().skip(told).for_each(|step| eprintln!("{}: {}", step.server, step.outcome));
        }
        told = now.steps.len();
        if !matches!(now.state.as_str(), "running" | "undoing") {
            return Ok(now);
        }
        let (operation, steps) = (now.id, told as u32);
        let request = pb::WaitOperationRequest { operation, steps, timeout_ms: WAIT_MS };
        match ask!(session, client, wait_operation, request) {
            Ok(newer) => (now, heard) = (newer, Instant::now()),
            Err(error) => {
                let passing = matches!(error.exit, EXIT_UNREACHABLE | EXIT_NO_LEADER);
                if !passing || heard.elapsed() > SILENCE_MAX {
                    let text =
                        format!("operation {operation} goes on; waiting for its end failed: {}", error.text);
                    return Err(CliError { text, ..error });
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

/// The tree that a person wrote, once he has seen what it changes; `None` where he does not want it.
async fn wished_tree(
    session: &mut Session,
    cluster: String,
    file: Option<&str>,
    sure: bool,
) -> Result<Option<Wish>, CliError> {
    let wished = |text: String| {
        let edges = tree::edges(&text).map_err(CliError::usage)?;
        Ok::<_, CliError>(Wish::Tree(Tree { edges, cluster: cluster.clone() }))
    };
    if let Some(file) = file.filter(|_| sure) {
        return wished(tree::read(file)?).map(Some);
    }
    let request = pb::GetClusterRequest { cluster: cluster.clone(), stale: session.stale };
    let before = ask!(session, topology, get_cluster, request)?;
    let wish = wished(file.map_or_else(|| tree::edited(&before), tree::read)?)?;
    if sure {
        return Ok(Some(wish));
    }
    let planned = ask!(session, client, arrange, self::request(session, wish.clone(), true))?;
    if planned.jobs.is_empty() {
        eprint!("{}", show::whole(&planned, Paint(false)));
        return Ok(None);
    }
    eprint!("{}", tree::after(&before, &planned));
    planned.notes.iter().for_each(|note| eprintln!("note: {note}"));
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage("nobody can be asked here; --yes does it, --dry-run only shows it"));
    }
    eprint!("Do it? [y/N] ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    Ok(matches!(answer.trim(), "y" | "Y" | "yes").then_some(wish))
}
