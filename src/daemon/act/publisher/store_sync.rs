//! Keeps the primaries in a store current.
//!
//! Each change is written by a task of its own, so it waits neither for another cluster nor for the periodic
//! sweep that corrects what other programs changed. The store's epoch key keeps a late write from undoing a
//! newer one.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt as _, stream};

use super::{OwnedTask, SinkSender};
use crate::{
    core::{
        publish::{
            self,
            retry::{self, PROBLEM_MS, RetryDecision},
        },
        replicated::{State, command::DeliveryStatus},
    },
    model::{
        server::ClusterId,
        sinks::{EventId, Primary},
    },
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The number of clusters that a sweep checks at the same time.
const SWEEP_CONCURRENCY: usize = 8;
/// A new leader republishes events up to this age in log time, because its predecessor may not have published
/// them.
const RECENT_MS: u64 = 60_000;

pub(super) async fn run(sender: SinkSender) {
    let _sweep = OwnedTask(sender.context.start(sweep(sender.clone())));
    let mut applied = sender.context.ports.log.applied();
    let (mut known, mut last_scanned) = sender.context.read(|state| {
        let known: BTreeMap<ClusterId, Primary> =
            state.clusters.keys().filter_map(|id| Some((id.clone(), sender.primary(state, id)?))).collect();
        let old = state.audit.iter().rev().find(|entry| entry.at_ms + RECENT_MS < state.log_time_ms);
        (known, old.map(|entry| entry.id()).unwrap_or_default())
    });
    let mut writers: BTreeMap<ClusterId, OwnedTask> = BTreeMap::new();
    loop {
        applied.mark_unchanged();
        let mut changed = BTreeSet::new();
        sender.context.read(|state| {
            for entry in state.audit.iter().rev().take_while(|entry| entry.id() > last_scanned) {
                let Some(id) = &entry.cluster else { continue };
                let Some(primary) = sender.primary(state, id) else {
                    known.remove(id);
                    continue;
                };
                let before = known.insert(id.clone(), primary.clone());
                if before != Some(primary) || state.sink_selects(&sender.sink, entry) {
                    changed.insert(id.clone());
                }
            }
            last_scanned = state.audit.back().map_or(last_scanned, |last| last.id());
        });
        writers.retain(|_, writer| !writer.0.is_finished());
        for id in changed {
            // This cancels the writer of the cluster's previous primary.
            writers.insert(id.clone(), OwnedTask(sender.context.start(write(sender.clone(), id))));
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Publishes the primary of one cluster, with retries. After `give_up_after_ms`, only the sweep keeps trying.
async fn write(sender: SinkSender, id: ClusterId) {
    let began_ms = sender.context.now_ms();
    for attempts in 1.. {
        let Err(why) = sender.publish(&id).await else { return };
        let RetryDecision::Again { pause_ms, problem } =
            retry::after_failure(&sender.sink, attempts, sender.context.now_ms() - began_ms)
        else {
            return sender.record_health(&id, Some(why)).await;
        };
        if problem {
            sender.record_health(&id, Some(why)).await;
        }
        sender.context.sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Checks every cluster periodically. A failure is a problem if it is the second in a row, or if the attempt
/// took long.
async fn sweep(sender: SinkSender) {
    let mut failed: BTreeSet<ClusterId> = BTreeSet::new();
    loop {
        let clusters: Vec<ClusterId> = sender.context.read(|state| state.clusters.keys().cloned().collect());
        let checks = clusters.into_iter().map(|id| {
            let failed_before = failed.contains(&id);
            check(sender.clone(), id, failed_before)
        });
        let results: Vec<Option<ClusterId>> =
            stream::iter(checks.collect::<Vec<_>>()).buffer_unordered(SWEEP_CONCURRENCY).collect().await;
        failed = results.into_iter().flatten().collect();
        let interval = if failed.is_empty() { SWEEP_INTERVAL } else { Duration::from_millis(PROBLEM_MS) };
        sender.context.sleep(interval).await;
    }
}

/// Corrects the keys of one cluster, and returns the cluster if that fails.
async fn check(sender: SinkSender, id: ClusterId, failed_before: bool) -> Option<ClusterId> {
    let began_ms = sender.context.now_ms();
    let why = sender.publish(&id).await.err()?;
    if failed_before || sender.context.now_ms() - began_ms >= PROBLEM_MS {
        sender.record_health(&id, Some(why)).await;
    }
    Some(id)
}

impl SinkSender {
    /// Returns the primary of a cluster, if this store holds that cluster.
    fn primary(&self, state: &State, id: &ClusterId) -> Option<Primary> {
        let cluster = state.clusters.get(id).filter(|_| state.sink_covers_cluster(&self.sink, Some(id)))?;
        publish::primary(cluster).filter(|_| state.primary_in_doubt(cluster).is_none())
    }

    /// Makes one attempt to write the current primary of a cluster. A success clears the cluster's problem.
    async fn publish(&self, id: &ClusterId) -> Result<(), String> {
        if let Some(primary) = self.context.read(|state| self.primary(state, id)) {
            let timeout_ms = self.sink.timeout_ms;
            let attempt = self
                .context
                .within(Duration::from_millis(timeout_ms), self.transport.keep(&self.sink, vec![primary]));
            attempt.await.unwrap_or_else(|| Err(format!("no response within {timeout_ms} ms"))).inspect_err(|why| {
                tracing::info!(sink = self.name, cluster = %id, why, "could not write the cluster's primary to the store");
            })?;
        }
        self.record_health(id, None).await;
        Ok(())
    }

    /// Records that the store fails for a cluster, or works again, unless the log already says so.
    async fn record_health(&self, id: &ClusterId, failure: Option<String>) {
        let is_recorded = self.context.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return true };
            match (cluster.untold.get(&self.name), &failure) {
                // The log keeps only the start of a long error.
                (Some(known), Some(why)) => why.starts_with(&known.why),
                (known, _) => known.is_none() && failure.is_none(),
            }
        });
        if !is_recorded {
            let event = EventId::after(self.context.ports.log.applied_now());
            self.record(
                event,
                Some(id.clone()),
                failure.map_or(DeliveryStatus::Taken, |why| DeliveryStatus::Failing { why }),
            )
            .await;
        }
    }
}
