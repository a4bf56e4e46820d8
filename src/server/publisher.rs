//! The node that leads tells the sinks what happened: one task for each, so that one that hangs keeps nobody waiting. What
//! each has taken is committed; whoever leads next goes on from there.

mod deliveries;
mod outlets;
mod store_sync;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{self, BoxFuture, FutureExt as _};
use tokio::task::JoinHandle;

use self::deliveries::Deliveries;
pub use self::outlets::Outlets;
use super::{group::SELF, tools::Tools};
use crate::{
    core::{
        publish::Next,
        replicated::{Change, command::Told},
    },
    model::{
        server::ClusterId,
        sinks::{Destination, EventId, Primary, Sink},
    },
    publish::DeliveryError,
};

/// Pause before a commit is tried again that nobody knows of.
const AGAIN: Duration = Duration::from_millis(500);

/// Where events go. Dropping what `tell` returns ends it.
pub trait Tell: Send + Sync + 'static {
    /// Tells a sink of an event, once; an error is one sentence.
    fn tell(&self, sink: &Sink, next: Next) -> BoxFuture<'static, Result<(), String>>;
    /// Delivers an event once, like `tell`. An error also says whether and when a retry can succeed.
    fn deliver(&self, sink: &Sink, next: Next) -> BoxFuture<'static, Result<(), DeliveryError>> {
        self.tell(sink, next).map(|result| result.map_err(DeliveryError::from)).boxed()
    }
    /// Makes right what a store shows of these primaries, whoever changed it.
    fn keep(&self, _sink: &Sink, _primaries: Vec<Primary>) -> BoxFuture<'static, Result<(), String>> {
        future::ready(Ok(())).boxed()
    }
}

/// Begins. While another node leads, or policy names no sink, it only waits.
pub fn publish(tools: Tools, outlets: Arc<dyn Tell>) {
    let spawner = tools.clone();
    spawner.start(Publisher { tools, outlets, at_work: BTreeMap::new(), of: (0, 0) }.run());
}

struct Publisher {
    tools: Tools,
    outlets: Arc<dyn Tell>,
    at_work: BTreeMap<String, Worker>,
    /// The term and the version of the policy that `at_work` is right for.
    of: (u64, u64),
}

/// Somebody who tells one sink; gone with this.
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
        let mut leadership = self.tools.ports.log.leadership();
        let mut applied = self.tools.ports.log.applied();
        loop {
            let now = *leadership.borrow_and_update();
            match now.is_leader {
                true => self.follow_policy(now.term),
                false => self.at_work.clear(),
            }
            let changed = tokio::select! {
                biased;
                changed = leadership.changed() => changed,
                changed = applied.changed(), if now.is_leader => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    fn follow_policy(&mut self, term: u64) {
        let of = (term, self.tools.read(|state| state.policy_version));
        let before = std::mem::replace(&mut self.of, of);
        if before == of {
            return;
        }
        // What was begun in another term commits nothing any more.
        if before.0 != term {
            self.at_work.clear();
        }
        let sinks = self.tools.read(|state| state.policy.sinks.clone());
        self.at_work.retain(|name, worker| sinks.get(name) == Some(&worker.sink));
        for (name, sink) in sinks {
            if !self.at_work.contains_key(&name) {
                let teller = Teller {
                    tools: self.tools.clone(),
                    outlets: self.outlets.clone(),
                    name: name.clone(),
                    sink: sink.clone(),
                    term,
                };
                let task = OwnedTask(self.tools.start(teller.run()));
                self.at_work.insert(name, Worker { sink, _task: task });
            }
        }
    }
}

/// Tells one sink, in one term.
#[derive(Clone)]
struct Teller {
    tools: Tools,
    outlets: Arc<dyn Tell>,
    name: String,
    sink: Sink,
    term: u64,
}

impl Teller {
    async fn run(self) {
        // What the last leader had told is known here once everything before this term is applied.
        while self.tools.ports.log.read_barrier().await.is_err() {
            self.tools.sleep(AGAIN).await;
        }
        match self.sink.to {
            Destination::Store(_) => store_sync::run(self).await,
            _ => Deliveries::new(self).run().await,
        }
    }

    /// Until it is committed: in another term another node does this.
    async fn record(&self, event: EventId, cluster: Option<ClusterId>, told: Told) {
        let sink = self.name.clone();
        let change = Change::RecordTold { sink, event, cluster, told };
        while let Err(error) = self.tools.group.propose(self.term, change.clone(), SELF, None).await {
            tracing::debug!(sink = self.name, %event, %error, "what a sink was told is not committed yet");
            self.tools.sleep(AGAIN).await;
        }
    }
}
