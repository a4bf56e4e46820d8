//! The `failover`, `switchover` and `ack` subcommands.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{ask, recovery};
use crate::{
    Printer,
    args::{SwitchoverWaive, Waive},
    connect::Session,
    error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE},
    json, show,
};
use quorate_proto::v1::{self as pb, acknowledge_request::Scope};

/// Timeout of one `WaitRecovery` call.
const WAIT_MS: u32 = 10_000;
/// The client stops waiting if no node responds for this long. The recovery itself continues.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Converts a `--waive` value to the API's enum.
pub fn waiver(waive: Waive) -> pb::Waiver {
    match waive {
        Waive::Block => pb::Waiver::Block,
        Waive::Disabled => pb::Waiver::Disabled,
        Waive::Verdict => pb::Waiver::Verdict,
        Waive::Loss => pb::Waiver::Loss,
    }
}

/// Returns the API's numbers for the waivers of a switchover.
pub(crate) fn switchover_waivers(waive: &[SwitchoverWaive]) -> Vec<i32> {
    let convert = |waive: &SwitchoverWaive| match waive {
        SwitchoverWaive::PreparedXa => pb::Waiver::PreparedXa,
        SwitchoverWaive::OlderReplicas => pb::Waiver::OlderReplicas,
    };
    waive.iter().map(|waive| convert(waive).into()).collect()
}

/// Adds a hint to a refusal that `--waive` can override.
pub(crate) fn with_waiver(error: CliError) -> CliError {
    let rule = match error.reason.as_str() {
        "NO_MAJORITY_VERDICT" | "PRIMARY_STILL_ANSWERS" => "verdict",
        "CLUSTER_BLOCKED" => "block",
        "RECOVERIES_DISABLED" | "DOWNTIME" | "MAINTENANCE" => "disabled",
        "POSSIBLE_DATA_LOSS" | "TOO_FEW_ACKERS" => "loss",
        _ => return error,
    };
    let text = format!(
        "{}\nTo override this check, pass --waive {rule}; `quorate failover --help` explains it.",
        error.text
    );
    CliError { text, ..error }
}

/// Prints the plan of a dry run, or waits for a started recovery and prints its result.
pub async fn finish(
    session: &mut Session,
    out: &Printer,
    response: pb::OperationResponse,
    no_wait: bool,
) -> Result<(), CliError> {
    if let Some(plan) = response.plan {
        return out.print(|| json::derive(&plan), |paint| show::recovery::plan(&plan, paint));
    }
    let Some(started) = response.recovery else {
        return Err(CliError::local("the node's response contains no recovery"));
    };
    let record = if no_wait { started } else { wait(session, out, started).await? };
    out.print(|| json::derive(&record), |paint| show::recovery::details(&record, paint))?;
    match record.state() {
        pb::RecoveryState::Failed | pb::RecoveryState::Cancelled => {
            let text = format!(
                "{} {} {}: {}",
                json::kind_name(record.kind()),
                record.id,
                json::state_name(record.state()),
                record.reason
            );
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
        pb::RecoveryState::Succeeded if record.kind() == pb::Kind::Switchover && !record.lost.is_empty() => {
            let text = format!("switchover {} changed the primary, but lost {}", record.id, record.lost);
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
        pb::RecoveryState::Succeeded if record.kind() == pb::Kind::Switchover => {
            let Some(left) = record.left_behind.iter().find(|left| left.address == record.old_primary) else {
                return Ok(());
            };
            let text = format!(
                "switchover {} changed the primary, but the old one, {}, does not replicate: {}",
                record.id, left.address, left.why
            );
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
        _ => Ok(()),
    }
}

async fn wait(
    session: &mut Session,
    out: &Printer,
    started: pb::RecoveryRecord,
) -> Result<pb::RecoveryRecord, CliError> {
    let id = started.id;
    if !out.json && started.state() == pb::RecoveryState::Running {
        eprintln!("{} {id} is running ...", show::recovery::noun(started.kind()));
    }
    let mut record = started;
    let mut last_response = Instant::now();
    while record.state() == pb::RecoveryState::Running {
        let request = pb::WaitRecoveryRequest { recovery: id, timeout_ms: WAIT_MS };
        match ask!(session, recovery, wait_recovery, request) {
            Ok(newer) => (record, last_response) = (newer, Instant::now()),
            Err(error) => {
                let is_transient = matches!(error.exit, EXIT_UNREACHABLE | EXIT_NO_LEADER);
                if !is_transient || last_response.elapsed() > UNREACHABLE_TIMEOUT {
                    let text = format!(
                        "recovery {id} has started and continues, but waiting for it failed: {}",
                        error.text
                    );
                    return Err(CliError { text, ..error });
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
    Ok(record)
}

/// Acknowledges one recovery, all recoveries of a cluster, or all recoveries.
pub async fn acknowledge(
    session: &mut Session,
    out: &Printer,
    id: Option<u64>,
    cluster: Option<String>,
    comment: String,
) -> Result<(), CliError> {
    let scope = match (id, cluster) {
        (Some(id), _) => Scope::Recovery(id),
        (None, Some(cluster)) => Scope::Cluster(cluster),
        (None, None) => Scope::All(true),
    };
    let request = pb::AcknowledgeRequest {
        scope: Some(scope),
        comment,
        request_id: session.request_id.clone(),
        validate_only: false,
        by: session.by.clone(),
    };
    let done = ask!(session, recovery, acknowledge, request)?;
    let ids = &done.acknowledged;
    out.print(
        || json::derive(&done),
        |_| match ids.is_empty() {
            true => "there are no unacknowledged recoveries\n".into(),
            false => {
                let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
                format!("acknowledged {}\n", ids.join(", "))
            }
        },
    )
}
