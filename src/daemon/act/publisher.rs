//! Delivers events to hooks and webhooks while this node is the leader, and keeps this node's stores current in any
//! role. Each sink has its own task, so one that hangs delays no other. Each delivery of an event is committed, so the
//! next leader continues where this one stopped.

mod deliveries;
pub(crate) mod store_health;
mod store_sync;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::task::JoinHandle;

use self::{deliveries::Deliveries, store_sync::StoreWriter};
pub use crate::base::ports::sinks::{SinkEndpoints, SinkTransport};
use crate::base::{context::NodeContext, group::SYSTEM_USER};
use quorate_core::replicated::{Change, command::DeliveryStatus};
use quorate_model::{
    server::ClusterId,
    sinks::{Destination, EventId, Sink},
};

/// Delay before a failed commit or read barrier is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Starts the publisher task. It is idle while the policy has no sinks.
pub fn publish(context: NodeContext, transport: Arc<dyn SinkTransport>) {
    let spawner = context.clone();
    spawner.start(Publisher { context, transport, workers: BTreeMap::new(), started_for: (None, 0) }.run());
}

struct Publisher {
    context: NodeContext,
    transport: Arc<dyn SinkTransport>,
    workers: BTreeMap<String, Worker>,
    /// The term that this node led, if any, and the policy version for which `workers` were started.
    started_for: (Option<u64>, u64),
}

/// The delivery task of one sink, which is aborted when this is dropped.
struct Worker {
    sink: Sink,
    _task: OwnedTask,
}

/// A task that is aborted when this handle is dropped.
struct OwnedTask(JoinHandle<()>);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Publisher {
    async fn run(mut self) {
        let mut leadership = self.context.ports.log.leadership();
        let mut applied = self.context.ports.log.applied();
        loop {
            let now = *leadership.borrow_and_update();
            self.follow_policy(now.is_leader.then_some(now.term));
            let changed = tokio::select! {
                biased;
                changed = leadership.changed() => changed,
                changed = applied.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    fn follow_policy(&mut self, term: Option<u64>) {
        let current = (term, self.context.read(|state| state.policy_version));
        let before = std::mem::replace(&mut self.started_for, current);
        if before == current {
            return;
        }
        // Deliveries of an earlier term can no longer commit.
        if before.0 != term {
            self.workers.retain(|_, worker| is_store(&worker.sink));
        }
        let sinks = self.context.read(|state| state.policy.sinks.clone());
        self.workers.retain(|name, worker| sinks.get(name) == Some(&worker.sink));
        store_health::failures(&self.context).retain(|name, _| self.workers.contains_key(name));
        for (name, sink) in sinks {
            if !self.workers.contains_key(&name)
                && let Some(task) = self.start_task(name.clone(), sink.clone(), term)
            {
                self.workers.insert(name, Worker { sink, _task: OwnedTask(task) });
            }
        }
    }

    /// Starts the task of a sink, unless only the leader has one and this node does not lead.
    fn start_task(&self, name: String, sink: Sink, term: Option<u64>) -> Option<JoinHandle<()>> {
        let (context, transport) = (self.context.clone(), self.transport.clone());
        Some(match is_store(&sink) {
            true => self.context.start(store_sync::run(StoreWriter { context, transport, name, sink })),
            false => self.context.start(SinkSender { context, transport, name, sink, term: term? }.run()),
        })
    }
}

fn is_store(sink: &Sink) -> bool {
    matches!(sink.to, Destination::Store(_))
}

/// Delivers events to one sink during one term.
#[derive(Clone)]
struct SinkSender {
    context: NodeContext,
    transport: Arc<dyn SinkTransport>,
    name: String,
    sink: Sink,
    term: u64,
}

impl SinkSender {
    async fn run(self) {
        // The previous leader's deliveries are known only after all entries of earlier terms are applied.
        while self.context.ports.log.read_barrier().await.is_err() {
            self.context.sleep(RETRY_DELAY).await;
        }
        Deliveries::new(self).run().await;
    }

    /// Commits a delivery status, retrying until it succeeds or the task is aborted at the end of the term.
    async fn record(&self, event: EventId, cluster: Option<ClusterId>, status: DeliveryStatus) {
        let sink = self.name.clone();
        let change = Change::RecordTold { sink, event, cluster, told: status };
        while let Err(error) = self.context.group.propose(self.term, change.clone(), SYSTEM_USER, None).await
        {
            tracing::debug!(sink = self.name, %event, %error, "could not commit the delivery status of an event; will retry");
            self.context.sleep(RETRY_DELAY).await;
        }
    }
}
