//! Carries out reseeds. `core::operation::reseed` decides, and these tasks act:
//!
//! - `worker` runs on the leader, one for each reseed, and is aborted at the end of the term.
//! - `save` runs on every node, and writes the recipient's errant transactions to that node's disk.
//! - `attempt` runs one copy on the node that began it. It outlives that node's leadership, because a copy can
//!   take hours.

mod attempt;
pub mod readings;
mod save;
mod worker;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{context::NodeContext, group::SYSTEM_USER, leader::AbortOnDrop, ports::copier::Copier};
use crate::core::replicated::{
    Change, Outcome,
    reseed::{Reseed, ReseedStage, ReseedUpdate},
};

/// How long a report waits for the leader.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(3);
const SUBMIT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// One reseed, with the means to work on it.
#[derive(Clone)]
struct ReseedContext {
    node: NodeContext,
    copier: Arc<Copier>,
    id: u64,
}

/// A task that a node runs for a reseed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Work { term: u64 },
    Save,
}

/// Starts the task that starts and stops this node's work on reseeds.
pub fn start(node: NodeContext) {
    let Some(copier) = node.ports.servers.copier() else { return };
    node.clone().start(supervise(node, copier));
}

async fn supervise(node: NodeContext, copier: Arc<Copier>) {
    let (mut leadership, mut applied) = (node.ports.log.leadership(), node.ports.log.applied());
    let mut tasks: BTreeMap<(u64, Task), AbortOnDrop> = BTreeMap::new();
    loop {
        let now = *leadership.borrow_and_update();
        let works = now.is_leader && !node.ports.servers.only_observed();
        let due: Vec<(u64, Task)> = node.read(|state| {
            let tasks_of = |reseed: &Reseed| {
                let saves = reseed.stage >= ReseedStage::Saving && !reseed.errant.is_empty();
                [
                    works.then_some((reseed.id, Task::Work { term: now.term })),
                    saves.then_some((reseed.id, Task::Save)),
                ]
            };
            state.running_reseeds().flat_map(tasks_of).flatten().collect()
        });
        tasks.retain(|key, _| due.contains(key));
        for (id, task) in due {
            tasks.entry((id, task)).or_insert_with(|| {
                let context = ReseedContext { node: node.clone(), copier: copier.clone(), id };
                let handle = match task {
                    Task::Work { term } => node.start(worker::run(context, term)),
                    Task::Save => node.start(save::run(context)),
                };
                AbortOnDrop(handle.abort_handle())
            });
        }
        tokio::select! {
            biased;
            Ok(()) = leadership.changed() => {}
            Ok(()) = applied.changed() => {}
            else => return,
        }
    }
}

impl ReseedContext {
    /// Returns the record while the reseed is running.
    fn record(&self) -> Option<Reseed> {
        self.node.read(|state| state.reseeds.get(&self.id).filter(|reseed| reseed.is_running()).cloned())
    }

    fn change(&self, update: ReseedUpdate) -> Change {
        Change::UpdateReseed { reseed: self.id, update: Box::new(update) }
    }

    /// Sends an update to whichever node is the leader. Returns `None` if the outcome is unknown, and otherwise
    /// whether the update took effect.
    async fn submit(&self, update: ReseedUpdate) -> Option<bool> {
        let submitted = self.node.group.submit(self.change(update), SYSTEM_USER, None);
        let (_, outcome) = self.node.within(SUBMIT_TIMEOUT, submitted).await?.ok()?;
        Some(!matches!(outcome, Outcome::Refused(_)))
    }

    /// Sends an update until a leader has applied or refused it.
    async fn deliver(&self, update: ReseedUpdate) {
        while self.submit(update.clone()).await.is_none() && self.record().is_some() {
            self.node.sleep(SUBMIT_RETRY_DELAY).await;
        }
    }

    /// Waits until the reseed has ended, or `condition` holds for its record.
    async fn wait_for(&self, condition: impl Fn(&Reseed) -> bool) {
        let mut applied = self.node.ports.log.applied();
        let is_met = || {
            self.node
                .read(|state| state.reseeds.get(&self.id).is_none_or(|r| !r.is_running() || condition(r)))
        };
        while !is_met() && applied.changed().await.is_ok() {}
    }
}
