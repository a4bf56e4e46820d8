//! orchestrator answers when it is done, and whoever asks next sees it: so here an operation is waited for, and then until the nodes
//! have looked at its servers again.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::sleep;

use super::{
    fleet,
    group::{Failed, Group, ask},
    instance::{Threads, is_fresh},
};
use crate::proto::v1::{self as pb, arrange_request::Wish};

/// One wait at a node.
const WAIT_MS: u32 = 20_000;
/// How long a server may take to be looked at again; one that does not answer is told as it is.
const SEEN_WITHIN: Duration = Duration::from_secs(3);
/// The interval at which a replica's position is checked.
const POSITION_INTERVAL: Duration = Duration::from_millis(250);
const AGAIN: Duration = Duration::from_millis(50);

/// Has a wish fulfilled.
pub async fn fulfil(group: &dyn Group, wish: Wish) -> Result<pb::Operation, Failed> {
    let request = pb::ArrangeRequest { wish: Some(wish), ..Default::default() };
    let mut now = ask(group, request).await?;
    while matches!(now.state.as_str(), "running" | "undoing") {
        let (operation, steps) = (now.id, now.steps.len() as u32);
        now = ask(group, pb::WaitOperationRequest { operation, steps, timeout_ms: WAIT_MS }).await?;
    }
    if now.state != "done" {
        return Err(Failed::new(
            "NOT_SUCCEEDED",
            format!("operation {} is {}: {}", now.id, now.state, now.why),
        ));
    }
    let touched: Vec<&str> = now.jobs.iter().map(|job| job.server.as_str()).collect();
    if !touched.is_empty() {
        seen(group, &now.cluster, &touched).await?;
    }
    Ok(now)
}

/// Waits for the end of a change of roles.
pub async fn changed(
    group: &dyn Group,
    started: pb::OperationResponse,
) -> Result<pb::RecoveryRecord, Failed> {
    let mut now = started.recovery.ok_or_else(|| Failed::new("INTERNAL", "the node told of no record"))?;
    while now.state() == pb::RecoveryState::Running {
        now = ask(group, pb::WaitRecoveryRequest { recovery: now.id, timeout_ms: WAIT_MS }).await?;
    }
    if now.state() != pb::RecoveryState::Succeeded {
        let details = super::history::recovery(&now);
        let text = format!("{} was not promoted: {}", super::roles::or_nobody(&now.new_primary), now.reason);
        return Err(Failed { details, ..Failed::new("NOT_SUCCEEDED", text) });
    }
    seen(group, &now.cluster, &[&now.new_primary]).await?;
    Ok(now)
}

/// Until these servers were looked at after this moment.
pub async fn seen(group: &dyn Group, cluster: &str, servers: &[&str]) -> Result<(), Failed> {
    let since = Instant::now();
    loop {
        let cluster = fleet::cluster(group, cluster).await?;
        let passed = since.elapsed();
        let late = |member: &pb::Member| {
            let age_ms = member.live.as_ref().map_or(u64::MAX, |live| live.age_ms);
            servers.contains(&member.address.as_str())
                && (!is_fresh(member) || u128::from(age_ms) >= passed.as_millis())
        };
        if passed > SEEN_WITHIN || !cluster.members.iter().any(late) {
            return Ok(());
        }
        sleep(AGAIN).await;
    }
}

/// Waits until a replica has applied its source's binlog up to `BINLOG:POSITION`, or stops replicating.
pub async fn until_applied(group: &dyn Group, address: &str, wanted: &str) -> Result<(), Failed> {
    let order = |text: &str| -> Option<(u64, u64)> {
        let (binlog, position) = text.rsplit_once(':')?;
        Some((binlog.rsplit_once('.')?.1.parse().ok()?, position.parse().ok()?))
    };
    let goal = order(wanted).ok_or_else(|| Failed::invalid(format!("`{wanted}`: write BINLOG:POSITION")))?;
    loop {
        let server = fleet::server_at(group, address).await?;
        let member = server.member();
        if member
            .live
            .as_ref()
            .and_then(|live| order(&live.applied_up_to))
            .is_some_and(|applied| applied >= goal)
        {
            return Ok(());
        }
        if !is_fresh(member) || Threads::of(member).sql != 1 {
            return Err(Failed::new(
                "NOT_SUCCEEDED",
                format!("{address} has not reached {wanted} and is not replicating"),
            ));
        }
        sleep(POSITION_INTERVAL).await;
    }
}

/// The details of an answer about a server, as it is now.
pub async fn as_now(group: &dyn Group, address: &str) -> Result<Value, Failed> {
    fleet::server_at(group, address).await.map(|server| super::clusters::one(&server))
}
