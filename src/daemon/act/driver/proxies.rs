//! Asks `quorate proxy` processes to hold their clients before a switchover makes the primary read-only.
//!
//! The hold only spares clients the read-only error. The fence remains the guarantee, so a switchover
//! continues without a proxy or node that stays silent, and a failover does not ask at all.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures::{
    FutureExt as _,
    future::{join, join_all},
};

use crate::base::context::NodeContext;
pub use crate::base::proxies::{Hold, Proxies};
use quorate_core::replicated::{Recovery, RecoveryKind, recovery::Phase};
use quorate_model::server::ClusterId;

/// The longest time that a switchover waits for proxies.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How much longer than `switchover_pause_ms` a hold lasts. It covers the wait for proxies and an undo.
const HOLD_MARGIN_MS: u64 = 2_000;

/// Asks the proxies of all nodes to hold their clients, if the recovery is a switchover that is about to fence.
pub(super) async fn hold_before_fence(context: &NodeContext, recovery: &Recovery, write_pause_ms: u64) {
    if recovery.kind != RecoveryKind::Switchover || recovery.phase >= Phase::Intent || recovery.undo.is_some()
    {
        return;
    }
    let expires_in_ms = write_pause_ms.saturating_add(HOLD_MARGIN_MS);
    let hold = Hold { cluster: recovery.cluster.clone(), recovery: recovery.id, expires_in_ms };
    let others = context.ports.log.membership().nodes.into_keys().filter(|node| *node != context.node_id());
    let others = others.map(|node| {
        context.ports.peers.hold_clients(node, hold.cluster.clone(), hold.recovery, expires_in_ms)
    });
    let mut all = pin!(join(hold_local_proxies(context, &hold), join_all(others)));
    let responses = match all.as_mut().now_or_never() {
        Some(responses) => Some(responses),
        None => context.within(CONFIRM_TIMEOUT, all).await,
    };
    // A node that is down has no proxies to wait for.
    if !responses.is_some_and(|(local_confirmed, others)| local_confirmed && !others.contains(&Ok(false))) {
        tracing::warn!(
            recovery = recovery.id,
            "a proxy or node did not confirm the hold in time: the switchover continues, and clients \
             may see error 1290 (read-only)"
        );
    }
}

/// Asks the proxies that are connected to this node, and returns whether all of them confirmed in time.
pub async fn hold_local_proxies(context: &NodeContext, hold: &Hold) -> bool {
    let names = names_of(context, &hold.cluster);
    let confirmations = context.proxies.request(hold, &names, || context.ports.host.unique());
    confirmations.is_empty() || context.within(CONFIRM_TIMEOUT, join_all(confirmations)).await.is_some()
}

/// Returns the names by which a proxy may know a cluster.
pub(super) fn names_of(context: &NodeContext, cluster: &ClusterId) -> BTreeSet<String> {
    context.read(|state| {
        let Some(cluster) = state.clusters.get(cluster) else { return BTreeSet::new() };
        let addresses = cluster.members.values().map(|member| member.address.to_string());
        addresses.chain(cluster.alias.clone()).chain([cluster.id.0.clone()]).collect()
    })
}
