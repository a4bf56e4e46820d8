//! Reports stores that may name a former primary.
//!
//! The log holds only the leader's failures, which are problems of their clusters. Each other node reports its own as
//! a problem of that node, so a success on one node never hides a failure on another.

use std::sync::{MutexGuard, PoisonError};

use super::is_store;
use crate::base::{
    context::{NodeContext, StoreFailures},
    group::SYSTEM_USER,
};
use quorate_api::backend::ProblemView;
use quorate_core::{
    analysis::{Class, Code, Severity},
    replicated::{Change, State, command::DeliveryStatus},
};
use quorate_model::{server::ClusterId, sinks::EventId};

pub(super) fn failures(context: &NodeContext) -> MutexGuard<'_, StoreFailures> {
    context.store_failures.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records that this node's store fails for a cluster, or works again. The leader also commits that, unless the log
/// already says so.
pub(super) async fn record(context: &NodeContext, sink: &str, id: &ClusterId, failure: Option<String>) {
    remember(context, sink, id, failure.clone());
    let leadership = context.leadership();
    if !leadership.is_leader || context.read(|state| is_in_log(state, sink, id, failure.as_deref())) {
        return;
    }
    let change = Change::RecordTold {
        sink: sink.to_owned(),
        event: EventId::after(context.ports.log.applied_now()),
        cluster: Some(id.clone()),
        told: failure.map_or(DeliveryStatus::Taken, |why| DeliveryStatus::Failing { why }),
    };
    if let Err(error) = context.group.propose(leadership.term, change, SYSTEM_USER, None).await {
        tracing::debug!(sink, %error, "could not commit the health of a store; the next sweep will retry");
    }
}

fn remember(context: &NodeContext, sink: &str, id: &ClusterId, failure: Option<String>) {
    let mut all = failures(context);
    let of_sink = all.entry(sink.to_owned()).or_default();
    match failure {
        Some(why) => of_sink.insert(id.clone(), why),
        None => of_sink.remove(id),
    };
}

fn is_in_log(state: &State, sink: &str, id: &ClusterId, failure: Option<&str>) -> bool {
    let Some(cluster) = state.clusters.get(id) else { return true };
    match (cluster.delivery_failures.get(sink), failure) {
        // The log keeps only the start of a long error.
        (Some(known), Some(why)) => why.starts_with(&known.why),
        (known, _) => known.is_none() && failure.is_none(),
    }
}

/// Returns a problem for each store that this node cannot write, and for the stores of the nodes in `cut_off`, which
/// do not learn of a new primary.
pub(crate) fn problems(context: &NodeContext, cut_off: &[u64]) -> Vec<ProblemView> {
    let (me, is_leader) = (context.node_id(), context.leadership().is_leader);
    let failures = failures(context).clone();
    let mut texts = Vec::new();
    context.read(|state| {
        for (sink, _) in state.policy.sinks.iter().filter(|(_, sink)| is_store(sink)) {
            let mut failing = failures
                .get(sink)
                .into_iter()
                .flatten()
                .filter_map(|(id, why)| Some((state.clusters.get(id)?, why)))
                .filter(|(cluster, _)| !is_leader || !cluster.delivery_failures.contains_key(sink));
            if let Some((cluster, why)) = failing.next() {
                let clusters = match failing.count() {
                    0 => cluster.name().to_owned(),
                    more => format!("{} and {more} more", cluster.name()),
                };
                texts.push(format!(
                    "node {me} cannot publish the primary of {clusters} to its store for sink `{sink}`: {why}"
                ));
            }
            texts.extend(cut_off.iter().map(|node| {
                format!(
                    "node {node} is down or cut off from the Raft log, so its store for sink `{sink}` misses each \
                     new primary, unless another node writes to the same store"
                )
            }));
        }
    });
    let view = |text| ProblemView {
        code: Code::FailingSink,
        class: Class::None,
        severity: Severity::Warning,
        repair: "nothing",
        orchestrator: None,
        server: None,
        text,
        nodes: vec![me],
    };
    texts.into_iter().map(view).collect()
}
