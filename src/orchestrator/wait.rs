//! Waits for operations to finish. orchestrator responds only when a change is complete and visible to the
//! next request, so these functions also wait until the affected servers have been probed again.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::sleep;

use super::{
    group::{ApiError, Group, rpc},
    instance::{Threads, is_fresh},
    lookup,
};
use quorate_proto::v1::{self as pb, arrange_request::Wish};

/// The timeout of one long poll.
const WAIT_MS: u32 = 20_000;
/// How long to wait for a new probe. After that, the server's last known state is returned.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which a replica's position is checked.
const POSITION_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a topology operation and waits for its result.
pub(crate) async fn run_operation(group: &dyn Group, wish: Wish) -> Result<pb::Operation, ApiError> {
    let request = pb::ArrangeRequest { wish: Some(wish), ..Default::default() };
    let mut current = rpc(group, request).await?;
    while matches!(current.state.as_str(), "running" | "undoing") {
        let (operation, steps) = (current.id, current.steps.len() as u32);
        current = rpc(group, pb::WaitOperationRequest { operation, steps, timeout_ms: WAIT_MS }).await?;
    }
    if current.state != "done" {
        return Err(ApiError::new(
            "NOT_SUCCEEDED",
            format!("operation {} is {}: {}", current.id, current.state, current.why),
        ));
    }
    let touched: Vec<&str> = current.jobs.iter().map(|job| job.server.as_str()).collect();
    if !touched.is_empty() {
        until_probed(group, &current.cluster, &touched).await?;
    }
    Ok(current)
}

/// Waits for a failover or switchover to finish.
pub(crate) async fn wait_for_recovery(
    group: &dyn Group,
    started: pb::OperationResponse,
) -> Result<pb::RecoveryRecord, ApiError> {
    let mut record = started
        .recovery
        .ok_or_else(|| ApiError::new("INTERNAL", "the node's response has no recovery record"))?;
    while record.state() == pb::RecoveryState::Running {
        record = rpc(group, pb::WaitRecoveryRequest { recovery: record.id, timeout_ms: WAIT_MS }).await?;
    }
    if record.state() != pb::RecoveryState::Succeeded {
        let details = super::history::recovery(&record);
        let text = format!(
            "{} was not promoted: {}",
            super::failover::candidate_name(&record.new_primary),
            record.reason
        );
        return Err(ApiError { details, ..ApiError::new("NOT_SUCCEEDED", text) });
    }
    until_probed(group, &record.cluster, &[&record.new_primary]).await?;
    Ok(record)
}

/// Waits until these servers have been probed again, or until the timeout.
pub(crate) async fn until_probed(group: &dyn Group, cluster: &str, servers: &[&str]) -> Result<(), ApiError> {
    let since = Instant::now();
    loop {
        let cluster = lookup::cluster(group, cluster).await?;
        let elapsed = since.elapsed();
        let is_stale = |member: &pb::Member| {
            let age_ms = member.live.as_ref().map_or(u64::MAX, |live| live.age_ms);
            servers.contains(&member.address.as_str())
                && (!is_fresh(member) || u128::from(age_ms) >= elapsed.as_millis())
        };
        if elapsed > PROBE_TIMEOUT || !cluster.members.iter().any(is_stale) {
            return Ok(());
        }
        sleep(PROBE_POLL_INTERVAL).await;
    }
}

/// Waits until a replica has applied its source's binlog up to `BINLOG:POSITION`, or stops replicating.
pub(crate) async fn until_applied(group: &dyn Group, address: &str, wanted: &str) -> Result<(), ApiError> {
    let order = |text: &str| -> Option<(u64, u64)> {
        let (binlog, position) = text.rsplit_once(':')?;
        Some((binlog.rsplit_once('.')?.1.parse().ok()?, position.parse().ok()?))
    };
    let goal = order(wanted)
        .ok_or_else(|| ApiError::invalid(format!("invalid position `{wanted}`; expected BINLOG:POSITION")))?;
    loop {
        let server = lookup::server_at(group, address).await?;
        let member = server.member();
        if member
            .live
            .as_ref()
            .and_then(|live| order(&live.applied_up_to))
            .is_some_and(|applied| applied >= goal)
        {
            return Ok(());
        }
        if !is_fresh(member) || Threads::from_member(member).sql != 1 {
            return Err(ApiError::new(
                "NOT_SUCCEEDED",
                format!("{address} has not reached {wanted} and is not replicating"),
            ));
        }
        sleep(POSITION_INTERVAL).await;
    }
}

/// Returns a server's current instance object, for the details of a response.
pub(crate) async fn current_instance(group: &dyn Group, address: &str) -> Result<Value, ApiError> {
    lookup::server_at(group, address).await.map(|server| super::clusters::server_json(&server))
}
