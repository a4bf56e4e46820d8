//! `drain`, `evacuate` and `return`. The leader carries them out; this module sends the request, follows its progress and prints the result.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep};

use super::{UNREACHABLE_TIMEOUT, client, show};
use crate::{
    Printer,
    args::DrainArgs,
    commands::{ask, operate},
    connect::Session,
    duration::format_duration,
    error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE},
    json,
    show::{cluster_name, style::Style},
};
use quorate_proto::v1 as pb;

/// The delay before a request is repeated after a transient error.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a return may run before it says what it waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(6);

/// Drains servers of one cluster.
pub async fn drain_servers(
    session: &mut Session,
    out: &Printer,
    servers: Vec<String>,
    work: &DrainArgs,
) -> Result<(), CliError> {
    let request = pb::DrainServersRequest { servers, ..drain_request(session, work) };
    let cluster = only_cluster(follow(session, out, &Call::Drain(request)).await?)?;
    let footer = match work.dry_run {
        true => dry_run_footer(&cluster, work),
        false => {
            format!("drained; when the work is done, run `quorate return {}`\n", cluster.servers.join(" "))
        }
    };
    out.print(|| drain_json(&cluster), |paint| drain_text(&cluster, paint) + &footer)
}

/// Returns servers of one cluster to service.
pub async fn return_servers(
    session: &mut Session,
    out: &Printer,
    servers: Vec<String>,
    dry_run: bool,
) -> Result<(), CliError> {
    let request = pb::ReturnServersRequest { servers, ..return_request(session, dry_run) };
    let cluster = only_cluster(follow(session, out, &Call::Return(request)).await?)?;
    let footer =
        if dry_run { String::new() } else { format!("{} back in service\n", cluster.servers.join(" ")) };
    out.print(
        || json!({"servers": cluster.servers, "operation": operation_json(&cluster)}),
        |paint| operation_text(&cluster, paint) + &footer,
    )
}

/// Drains all servers of a datacenter.
pub async fn evacuate(
    session: &mut Session,
    out: &Printer,
    datacenter: &str,
    work: &DrainArgs,
) -> Result<(), CliError> {
    let request =
        pb::DrainServersRequest { datacenter: datacenter.to_owned(), ..drain_request(session, work) };
    let clusters = follow(session, out, &Call::Drain(request)).await?;
    print_datacenter(out, datacenter, &clusters, drain_json, |cluster, paint| match work.dry_run {
        true => drain_text(cluster, paint) + &dry_run_footer(cluster, work),
        false => drain_text(cluster, paint),
    })
}

/// Returns all servers of a datacenter to service.
pub(crate) async fn return_datacenter(
    session: &mut Session,
    out: &Printer,
    datacenter: &str,
    dry_run: bool,
) -> Result<(), CliError> {
    let request =
        pb::ReturnServersRequest { datacenter: datacenter.to_owned(), ..return_request(session, dry_run) };
    let clusters = follow(session, out, &Call::Return(request)).await?;
    print_datacenter(out, datacenter, &clusters, operation_json, operation_text)
}

fn drain_request(session: &Session, work: &DrainArgs) -> pb::DrainServersRequest {
    pb::DrainServersRequest {
        for_ms: work.for_.ms(),
        why: work.why.clone(),
        waive: operate::switchover_waivers(&work.waive),
        request_id: session.request_id.clone(),
        validate_only: work.dry_run,
        by: session.by.clone(),
        ..Default::default()
    }
}

fn return_request(session: &Session, dry_run: bool) -> pb::ReturnServersRequest {
    pb::ReturnServersRequest {
        request_id: session.request_id.clone(),
        validate_only: dry_run,
        by: session.by.clone(),
        ..Default::default()
    }
}

enum Call {
    Drain(pb::DrainServersRequest),
    Return(pb::ReturnServersRequest),
}

impl Call {
    async fn send(&self, session: &mut Session) -> Result<pb::DrainStatus, CliError> {
        match self {
            Self::Drain(request) => ask!(session, client, drain_servers, request.clone()),
            Self::Return(request) => ask!(session, client, return_servers, request.clone()),
        }
    }
}

/// Repeats the request until the leader has finished it.
async fn follow(
    session: &mut Session,
    out: &Printer,
    call: &Call,
) -> Result<Vec<pb::ClusterDrain>, CliError> {
    let mut status = call.send(session).await?;
    let (mut printed, mut last_response) = (BTreeSet::new(), Instant::now());
    let mut explain_at = matches!(call, Call::Return(_)).then(|| Instant::now() + EXPLAIN_AFTER);
    loop {
        if !out.json {
            if explain_at
                .take_if(|at| status.running && printed.is_empty() && *at <= Instant::now())
                .is_some()
            {
                eprintln!("waiting: a server is back in service once it has caught up ...");
            }
            status.clusters.iter().for_each(|cluster| print_progress(cluster, &mut printed));
        }
        if !status.running {
            return Ok(status.clusters);
        }
        match call.send(session).await {
            Ok(newer) => (status, last_response) = (newer, Instant::now()),
            Err(error) => {
                let is_transient =
                    matches!(error.exit, EXIT_UNREACHABLE | EXIT_NO_LEADER) || error.reason == "FATE_UNKNOWN";
                if !is_transient || last_response.elapsed() > UNREACHABLE_TIMEOUT {
                    let text = format!(
                        "the command was started, but its result is unknown; repeat it to make sure ({})",
                        error.text
                    );
                    return Err(CliError { text, ..error });
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Prints the progress lines that are new. `printed` identifies each line by its switchover or operation, and
/// its position there.
fn print_progress(cluster: &pb::ClusterDrain, printed: &mut BTreeSet<(u64, usize)>) {
    if let Some(switchover) = &cluster.switchover
        && printed.insert((switchover.id, 0))
    {
        eprintln!("{} is the primary: switchover {} is running ...", cluster.primary, switchover.id);
    }
    let Some(operation) = &cluster.operation else { return };
    for (position, step) in operation.steps.iter().enumerate() {
        if printed.insert((operation.id, position)) {
            eprintln!("{}: {}", step.server, step.outcome);
        }
    }
}

/// Returns the result of a request that named servers, which all belong to one cluster.
fn only_cluster(mut clusters: Vec<pb::ClusterDrain>) -> Result<pb::ClusterDrain, CliError> {
    let mut cluster =
        clusters.pop().ok_or_else(|| CliError::local("the node's response lists no cluster"))?;
    match cluster.error.take() {
        Some(pb::Refusal { reason, text, metadata }) => {
            Err(CliError { exit: EXIT_FAILED, reason, text, metadata: metadata.into_iter().collect() })
        }
        None => Ok(cluster),
    }
}

fn name(cluster: &pb::ClusterDrain) -> &str {
    cluster_name(&cluster.alias, &cluster.cluster)
}

fn drain_json(cluster: &pb::ClusterDrain) -> Value {
    json!({
        "cluster": name(cluster),
        "servers": cluster.servers,
        "primary": Some(&cluster.primary).filter(|primary| !primary.is_empty()),
        "switchover": cluster.switchover.as_ref().map(json::recovery),
        "operation": operation_json(cluster),
        "notes": cluster.operation.iter().map(|it| &it.notes).find(|notes| !notes.is_empty()).unwrap_or(&cluster.notes),
    })
}

fn drain_text(cluster: &pb::ClusterDrain, paint: Style) -> String {
    let mut text = match (cluster.primary.as_str(), &cluster.switchover) {
        ("", _) => String::new(),
        (primary, Some(switchover)) => {
            format!("{} has replaced {primary} as the primary\n", switchover.new_primary)
        }
        (primary, None) => {
            let to = cluster.switchover_plan.iter().map(|plan| &plan.new_primary).find(|to| !to.is_empty());
            let to = to.map(|to| format!(" to {to}")).unwrap_or_default();
            format!("{primary} is the primary and would be switched over{to} first, with its replicas\n")
        }
    };
    let blocked_by = cluster.switchover_plan.iter().flat_map(|plan| &plan.blocked_by);
    for refusal in blocked_by.chain(&cluster.switchover_refusal) {
        text += &format!("{}: the switchover would be refused now: {}\n", paint.warn("note"), refusal.text);
    }
    text + &show::notes(&cluster.notes, paint) + &operation_text(cluster, paint)
}

fn dry_run_footer(cluster: &pb::ClusterDrain, work: &DrainArgs) -> String {
    let (servers, duration) = (cluster.servers.join(", "), format_duration(work.for_.ms()));
    format!("{servers} would be in downtime for {duration}, with the promotion rule must_not\n")
}

fn operation_json(cluster: &pb::ClusterDrain) -> Value {
    cluster.operation.as_ref().map_or(Value::Null, json::operation)
}

fn operation_text(cluster: &pb::ClusterDrain, paint: Style) -> String {
    match &cluster.operation {
        // Downtimes and promotion rules change even then, so "nothing to do" would be untrue.
        Some(operation) if operation.jobs.is_empty() => {
            format!("{}: no replica needs to move\n{}", operation.wish, show::notes(&operation.notes, paint))
        }
        Some(operation) => show::details(operation, paint),
        None => String::new(),
    }
}

/// Prints the result of each cluster in a datacenter, and fails if any cluster has failed.
fn print_datacenter(
    out: &Printer,
    datacenter: &str,
    clusters: &[pb::ClusterDrain],
    to_json: fn(&pb::ClusterDrain) -> Value,
    to_text: impl Fn(&pb::ClusterDrain, Style) -> String,
) -> Result<(), CliError> {
    if clusters.is_empty() {
        return Err(CliError::usage(format!(
            "no known server is in datacenter `{datacenter}`; the policy key `datacenters` assigns servers to datacenters"
        )));
    }
    let entry = |cluster: &pb::ClusterDrain| match &cluster.error {
        None => json!({"cluster": name(cluster), "done": to_json(cluster), "refused": null}),
        Some(error) => json!({"cluster": name(cluster), "done": null, "refused": error.text}),
    };
    let section = |cluster: &pb::ClusterDrain| match &cluster.error {
        None => format!("{}: {}", name(cluster), to_text(cluster, Style(false))),
        Some(error) => format!("{}: {}\n", name(cluster), error.text),
    };
    out.print(|| clusters.iter().map(entry).collect::<Vec<_>>(), |_| clusters.iter().map(section).collect())?;
    let failed: Vec<&str> = clusters.iter().filter(|cluster| cluster.error.is_some()).map(name).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let text = format!("not done for {} of {} clusters: {}", failed.len(), clusters.len(), failed.join(", "));
    Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
}
