//! Fetches the other voters' GTID watermarks for a cluster's members (P6). This node's own may be incomplete,
//! because it has just restarted or could not reach some servers.

use std::time::Duration;

use super::{context::NodeContext, ports::PeerError};
use quorate_core::plan::watermarks::Watermarks;
use quorate_model::server::ClusterId;

/// Timeout of the requests. Callers usually run them concurrently with work that takes as long.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Queries all other voters concurrently. Voters that do not respond in time are left out.
pub(crate) fn fetch_from_peers(
    context: &NodeContext,
    cluster: &ClusterId,
) -> impl Future<Output = Vec<Watermarks>> + Send + use<> {
    let me = context.node_id();
    let others = context.ports.log.membership().voters.into_iter().filter(|node| *node != me);
    let requests: Vec<_> = others
        .map(|node| {
            let (ports, cluster) = (context.ports.clone(), cluster.clone());
            async move {
                let response = ports.within(REQUEST_TIMEOUT, ports.peers.watermarks(node, cluster)).await;
                let watermarks = response.unwrap_or_else(|| Err(PeerError::timed_out()));
                watermarks
                    .map_err(|why| {
                        tracing::info!(
                            node,
                            why = why.to_string(),
                            "could not fetch the node's GTID watermarks; continuing without them"
                        )
                    })
                    .ok()
            }
        })
        .collect();
    async move { futures::future::join_all(requests).await.into_iter().flatten().collect() }
}
