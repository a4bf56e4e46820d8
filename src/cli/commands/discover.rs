//! `quorate discover` and `quorate take-over`, for one server or for a file of servers.

mod file;
mod report;

use std::{io::IsTerminal as _, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use self::{file::ListedServer, report::Report};
use super::{ask, topology};
use crate::{
    Printer,
    connect::Session,
    error::{CliError, EXIT_FAILED},
    json, show,
};
use quorate_model::text::count;
use quorate_proto::v1 as pb;

/// The interval between two progress lines on a terminal, where each replaces the last, and elsewhere.
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const PIPE_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Moves the cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";
/// The wait before the second attempt. Each further attempt waits this much longer.
const BACKOFF_STEP: Duration = Duration::from_millis(250);
/// The errors that would recur for every other server, apart from those with an exit code of their own.
const FATAL_REASONS: [&str; 3] = ["NAME_NEEDED", "OUT_OF_RESOURCES", "PERMISSION_DENIED"];

/// The options that apply to every server.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    pub credentials: Option<&'a str>,
    pub dry_run: bool,
}

/// Sends a request. Named credentials have a method of their own.
async fn send(
    session: &mut Session,
    request: pb::DiscoverRequest,
    options: Options<'_>,
) -> Result<pb::DiscoverResponse, CliError> {
    let Some(credentials) = options.credentials.map(str::to_owned) else {
        return ask!(session, topology, discover, request);
    };
    let pb::DiscoverRequest { address, alias, take_over, skip_known, request_id, validate_only, by } =
        request;
    let request = pb::DiscoverWithRequest {
        address,
        alias,
        take_over,
        skip_known,
        credentials,
        request_id,
        validate_only,
        by,
    };
    ask!(session, super::credentials::client, discover_with, request)
}

/// Discovers the cluster of one server.
pub async fn one(
    session: &mut Session,
    out: &Printer,
    (address, alias): (String, Option<String>),
    options: Options<'_>,
    take_over: bool,
) -> Result<(), CliError> {
    let request = pb::DiscoverRequest {
        address,
        alias: alias.unwrap_or_default(),
        take_over,
        skip_known: false,
        request_id: session.request_id.clone(),
        validate_only: options.dry_run,
        by: session.by.clone(),
    };
    let found = send(session, request, options).await?;
    out.print(|| json::derive(&found), |paint| show::lists::discovered(&found, options.dry_run, paint))
}

/// Discovers the clusters of all servers in a file, `parallel` at a time.
pub async fn from_file(
    session: &mut Session,
    out: &Printer,
    path: &str,
    parallel: usize,
    options: Options<'_>,
) -> Result<(), CliError> {
    let servers = file::read(path)?;
    let (began, mut report) = (Instant::now(), Report::new(servers.len(), options.dry_run));
    let fatal = discover_all(session, servers, parallel, options, &mut report, out.json).await;
    if report.has_results() {
        let took = began.elapsed();
        out.print(|| report.json(took), |paint| report.text(took, paint))?;
    }
    match (fatal, report.failed()) {
        (Some(error), _) => Err(error),
        (None, 0) => Ok(()),
        (None, failed) => {
            let text =
                format!("{} not added; fix the causes and run the command again", count(failed, "server"));
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
    }
}

/// Records the result of every server in `report`. Returns the error that made it stop early, if any.
async fn discover_all(
    session: &mut Session,
    mut servers: Vec<ListedServer>,
    parallel: usize,
    options: Options<'_>,
    report: &mut Report,
    as_json: bool,
) -> Option<CliError> {
    // Servers with an alias go first, so that their clusters get it. Neighbours in a file often belong to one
    // cluster, which would be crawled several times at once, so the order is otherwise scrambled.
    servers.sort_by_cached_key(|server| (server.alias.is_none(), server.address.scrambled()));
    let mut waiting = servers.into_iter().peekable();
    let (mut running, mut aliases_running, mut fatal) = (FuturesUnordered::new(), 0, None);
    let is_terminal = !as_json && std::io::stderr().is_terminal();
    let period = if is_terminal { TERMINAL_PROGRESS_INTERVAL } else { PIPE_PROGRESS_INTERVAL };
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        while fatal.is_none()
            && running.len() < parallel
            && let Some(server) = waiting.next_if(|server| server.alias.is_some() || aliases_running == 0)
        {
            if !report.record_if_named(&server) {
                aliases_running += usize::from(server.alias.is_some());
                running.push(discover_listed(session.clone(), server, options));
            }
        }
        tokio::select! {
            finished = running.next() => {
                let Some((used, server, result)) = finished else { break };
                // Later calls start with the node that has responded.
                *session = used;
                aliases_running -= usize::from(server.alias.is_some());
                match result {
                    Ok(found) => report.record(&server, found),
                    Err(error) if is_fatal(&error) => fatal = Some(error),
                    Err(error) => report.record_failure(server, error),
                }
            }
            _ = ticks.tick() => match is_terminal {
                true => eprint!("{ERASE_LINE}{}", report.progress(false)),
                false => eprintln!("{}", report.progress(as_json)),
            },
        }
    }
    if is_terminal {
        eprint!("{ERASE_LINE}");
    }
    fatal
}

fn is_fatal(error: &CliError) -> bool {
    error.exit != EXIT_FAILED || FATAL_REASONS.contains(&error.reason.as_str())
}

/// Discovers the cluster of one listed server, and retries the failures that may pass.
async fn discover_listed(
    mut session: Session,
    server: ListedServer,
    options: Options<'_>,
) -> (Session, ListedServer, Result<pb::DiscoverResponse, CliError>) {
    let mut attempts = 0;
    loop {
        session.request_id = uuid::Uuid::new_v4().to_string();
        let request = pb::DiscoverRequest {
            address: server.address.to_string(),
            alias: server.alias.clone().unwrap_or_default(),
            take_over: false,
            skip_known: true,
            request_id: session.request_id.clone(),
            validate_only: options.dry_run,
            by: session.by.clone(),
        };
        attempts += 1;
        match send(&mut session, request, options).await {
            Err(error) if attempts < attempts_max(&error) => sleep(BACKOFF_STEP * attempts).await,
            Err(error) if error.reason == "FATE_UNKNOWN" => {
                let text = "the discovery timed out; the cluster may or may not have been added";
                return (session, server, Err(CliError { text: text.into(), ..error }));
            }
            result => return (session, server, result),
        }
    }
}

/// Returns how often a discovery that fails with this error is attempted.
fn attempts_max(error: &CliError) -> u32 {
    match error.reason.as_str() {
        "OVERLOADED" | "NO_LEADER" | "NOT_LEADER" | "NO_QUORUM" => 6,
        // A concurrent or an earlier attempt may have adopted the cluster, or have used the node's last files.
        "ALREADY_EXISTS" | "FATE_UNKNOWN" | "OUT_OF_RESOURCES" => 2,
        _ => 1,
    }
}
