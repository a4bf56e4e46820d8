//! Holds the clients of a primary before a switchover makes it read-only, and confirms that to the node that
//! asked.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{
    facts::PrimaryEvent, forward::REQUEST_STARTS_WITHIN, node::Node, session::BOUNDARY_DEADLINE,
    state::ProxyState,
};
use quorate_proto::v1 as pb;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long movable sessions have to report back after [`BOUNDARY_DEADLINE`]. The sum must stay well
/// below the 500 ms that a node waits for the confirmation.
const BOUNDARY_MARGIN: Duration = Duration::from_millis(70);
/// How long clients keep waiting for a decided switchover after its hold has expired.
const ABANDON_AFTER: Duration = Duration::from_secs(10);

/// Serves a node's requests to hold clients. Never returns.
pub async fn serve(node: &Node, state: &Arc<ProxyState>) {
    loop {
        let Err(status) = subscribe(node, state).await;
        tracing::debug!(node = node.name, "the stream of holds ended: {}", status.message());
        sleep(RETRY_INTERVAL).await;
    }
}

/// Serves requests. The subscription is renewed when the id of a cluster becomes known, or the faults that it reports
/// change.
async fn subscribe(node: &Node, state: &Arc<ProxyState>) -> Result<Infallible, Status> {
    let current =
        || pb::WatchHoldsRequest { clusters: state.primary_names_and_ids(), faults: state.faults() };
    let mut request = current();
    let mut holds = node.watch_holds(request.clone()).await?;
    loop {
        tokio::select! {
            biased;
            hold = holds.message() => {
                let hold = hold?.ok_or_else(|| Status::unavailable("the node closed the stream"))?;
                // The hold must expire even if this node is lost.
                tokio::spawn(expire(hold.clone(), state.clone()));
                state.apply_event(&hold.cluster, hold.recovery, &PrimaryEvent::Holding);
                tokio::spawn(confirm(hold, node.clone(), state.clone()));
            }
            () = sleep(RETRY_INTERVAL) => {
                if current() != request {
                    // The old subscription ends only now, so that the node never loses sight of a fault.
                    request = current();
                    holds = node.watch_holds(request.clone()).await?;
                }
            }
        }
    }
}

/// Confirms the hold once no request is in flight to the primary, and movable sessions are at a boundary.
async fn confirm(hold: pb::Hold, node: Node, state: Arc<ProxyState>) {
    let start = Instant::now();
    for (sessions_only, limit) in
        [(false, REQUEST_STARTS_WITHIN), (true, BOUNDARY_DEADLINE + BOUNDARY_MARGIN)]
    {
        let deadline = start + limit;
        while !state.is_drained(&hold.cluster, sessions_only) && Instant::now() < deadline {
            sleep_until(deadline.min(Instant::now() + DRAIN_POLL_INTERVAL)).await;
        }
    }
    if let Err(status) = node.confirm_hold(hold.ticket).await {
        tracing::warn!(node = node.name, "the hold could not be confirmed: {}", status.message());
    }
}

/// Releases the clients if the nodes are lost in the middle of the switchover. The fence keeps this safe.
async fn expire(hold: pb::Hold, state: Arc<ProxyState>) {
    sleep(Duration::from_millis(hold.expires_in_ms)).await;
    state.apply_event(&hold.cluster, hold.recovery, &PrimaryEvent::HoldExpired);
    sleep(ABANDON_AFTER).await;
    state.apply_event(&hold.cluster, hold.recovery, &PrimaryEvent::SwitchoverAbandoned);
}
