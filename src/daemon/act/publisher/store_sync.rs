//! Keeps the primaries in a store current. Every node does so, because each may name the store of its own datacenter.
//!
//! Each change is written by a task of its own, so it waits neither for another cluster nor for the periodic
//! sweep that corrects what other programs changed. A node writes only what a quorum has just confirmed, and the
//! store's epoch key keeps a late write from undoing a newer one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, stream};

use super::{OwnedTask, SinkTransport, store_health};
use crate::base::context::NodeContext;
use quorate_core::{
    publish::{
        self,
        retry::{self, PROBLEM_MS, RetryDecision},
    },
    replicated::State,
};
use quorate_model::{
    server::ClusterId,
    sinks::{Primary, Sink},
};
use quorate_publish::store::Confirm;

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// A follower waits at least this long for each cluster between two sweeps, which limits the load on a store that the
/// nodes share.
const FOLLOWER_SWEEP_MS_PER_CLUSTER: u64 = 20;
/// The number of clusters that a sweep checks at the same time.
const SWEEP_CONCURRENCY: usize = 8;
/// A node that starts writes the clusters with events up to this age in log time at once, before the sweep reaches
/// them.
const RECENT_MS: u64 = 60_000;

/// Writes primaries to the store that this node's file defines for one sink.
#[derive(Clone)]
pub(super) struct StoreWriter {
    pub context: NodeContext,
    pub transport: Arc<dyn SinkTransport>,
    pub name: String,
    pub sink: Sink,
}

pub(super) async fn run(writer: StoreWriter) {
    let _sweep = OwnedTask(writer.context.start(sweep(writer.clone())));
    let mut applied = writer.context.ports.log.applied();
    let (mut known, mut last_scanned) = writer.context.read(|state| {
        let known: BTreeMap<ClusterId, Primary> =
            state.clusters.keys().filter_map(|id| Some((id.clone(), writer.primary(state, id)?))).collect();
        let old = state.audit.iter().rev().find(|entry| entry.at_ms + RECENT_MS < state.log_time_ms);
        (known, old.map(|entry| entry.id()).unwrap_or_default())
    });
    let mut writes: BTreeMap<ClusterId, OwnedTask> = BTreeMap::new();
    loop {
        applied.mark_unchanged();
        let mut changed = BTreeSet::new();
        writer.context.read(|state| {
            for entry in state.audit.iter().rev().take_while(|entry| entry.id() > last_scanned) {
                let Some(id) = &entry.cluster else { continue };
                let Some(primary) = writer.primary(state, id) else {
                    known.remove(id);
                    continue;
                };
                let before = known.insert(id.clone(), primary.clone());
                if before != Some(primary) || state.sink_selects(&writer.sink, entry) {
                    changed.insert(id.clone());
                }
            }
            last_scanned = state.audit.back().map_or(last_scanned, |last| last.id());
        });
        writes.retain(|_, task| !task.0.is_finished());
        for id in changed {
            // This cancels the write of the cluster's previous primary.
            writes.insert(id.clone(), OwnedTask(writer.context.start(write(writer.clone(), id))));
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Publishes the primary of one cluster, with retries. After `give_up_after_ms`, only the sweep keeps trying.
async fn write(writer: StoreWriter, id: ClusterId) {
    let began_ms = writer.context.now_ms();
    for attempts in 1.. {
        let Err(why) = writer.publish(&id).await else { return };
        let RetryDecision::Again { pause_ms, problem } =
            retry::after_failure(&writer.sink, attempts, writer.context.now_ms() - began_ms)
        else {
            return writer.record_health(&id, Some(why)).await;
        };
        if problem {
            writer.record_health(&id, Some(why)).await;
        }
        writer.context.sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Checks every cluster periodically. A failure is a problem if it is the second in a row, or if the attempt
/// took long.
async fn sweep(writer: StoreWriter) {
    let mut failed: BTreeSet<ClusterId> = BTreeSet::new();
    loop {
        let clusters: Vec<ClusterId> = writer.context.read(|state| state.clusters.keys().cloned().collect());
        let follower_pause_ms = FOLLOWER_SWEEP_MS_PER_CLUSTER * clusters.len() as u64;
        let checks = clusters.into_iter().map(|id| {
            let failed_before = failed.contains(&id);
            check(writer.clone(), id, failed_before)
        });
        let results: Vec<Option<ClusterId>> =
            stream::iter(checks.collect::<Vec<_>>()).buffer_unordered(SWEEP_CONCURRENCY).collect().await;
        failed = results.into_iter().flatten().collect();
        if !failed.is_empty() {
            writer.context.sleep(Duration::from_millis(PROBLEM_MS)).await;
            continue;
        }
        let due_ms = writer.context.now_ms() + follower_pause_ms;
        writer.context.sleep(SWEEP_INTERVAL).await;
        while !writer.context.leadership().is_leader && writer.context.now_ms() < due_ms {
            writer.context.sleep(SWEEP_INTERVAL).await;
        }
    }
}

/// Corrects the keys of one cluster, and returns the cluster if that fails.
async fn check(writer: StoreWriter, id: ClusterId, failed_before: bool) -> Option<ClusterId> {
    let began_ms = writer.context.now_ms();
    let why = writer.publish(&id).await.err()?;
    if failed_before || writer.context.now_ms() - began_ms >= PROBLEM_MS {
        writer.record_health(&id, Some(why)).await;
    }
    Some(id)
}

impl StoreWriter {
    /// Returns the primary of a cluster, if this store holds that cluster.
    fn primary(&self, state: &State, id: &ClusterId) -> Option<Primary> {
        let cluster = state.clusters.get(id).filter(|_| state.sink_covers_cluster(&self.sink, Some(id)))?;
        publish::primary(cluster).filter(|_| state.primary_in_doubt(cluster).is_none())
    }

    /// Makes one attempt to write the current primary of a cluster. A success clears the cluster's problem.
    async fn publish(&self, id: &ClusterId) -> Result<(), String> {
        if let Some(primary) = self.context.read(|state| self.primary(state, id)) {
            let (writer, expected) = (self.clone(), primary.clone());
            let confirm: Confirm = Box::new(move || writer.clone().confirm(expected.clone()).boxed());
            let write = self.transport.keep(&self.sink, primary, confirm);
            let timeout_ms = self.sink.timeout_ms;
            let attempt = self.context.within(Duration::from_millis(timeout_ms), write);
            attempt.await.unwrap_or_else(|| Err(format!("no response within {timeout_ms} ms"))).inspect_err(|why| {
                tracing::info!(sink = self.name, cluster = %id, why, "could not write the cluster's primary to the store");
            })?;
        }
        self.record_health(id, None).await;
        Ok(())
    }

    /// Checks with a quorum that `expected` is still its cluster's primary.
    async fn confirm(self, expected: Primary) -> Result<(), String> {
        if self.context.ports.log.read_barrier().await.is_err() {
            return Err(
                "the store differs, but this node cannot confirm the primary with a quorum".to_owned()
            );
        }
        let id = ClusterId(expected.id.clone());
        match self.context.read(|state| self.primary(state, &id)) == Some(expected) {
            true => Ok(()),
            false => Err("the primary changed during the attempt".to_owned()),
        }
    }

    async fn record_health(&self, id: &ClusterId, failure: Option<String>) {
        store_health::record(&self.context, &self.name, id, failure).await;
    }
}
