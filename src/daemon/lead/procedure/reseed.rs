//! Carries out a reseed. `core::operation::reseed` decides, and these tasks act:
//!
//! - `worker` runs on the leader, one for each reseed, and is aborted at the end of the term.
//! - `save` runs on every node, and writes the recipient's errant transactions to that node's disk.
//! - `attempt` runs one copy on the node that began it. It outlives that node's leadership, because a copy can
//!   take hours.

mod attempt;
pub mod readings;
pub(super) mod save;
mod worker;

use std::{sync::Arc, time::Duration};

pub(super) use self::worker::Worker;
use crate::base::{context::NodeContext, group::SYSTEM_USER, ports::copier::Copier};
use quorate_core::replicated::{
    Change, Outcome,
    reseed::{Reseed, ReseedStage, ReseedUpdate},
};

/// How long a report waits for the leader.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(3);
const SUBMIT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// One reseed, with the means to work on it.
#[derive(Clone)]
pub(crate) struct ReseedContext {
    node: NodeContext,
    copier: Arc<Copier>,
    id: u64,
}

/// Returns whether the nodes are to save the recipient's errant transactions.
pub(super) fn needs_saving(reseed: &Reseed) -> bool {
    reseed.stage >= ReseedStage::Saving && !reseed.errant.is_empty()
}

impl ReseedContext {
    /// Returns `None` if the node's servers cannot be copied.
    pub(super) fn new(node: &NodeContext, id: u64) -> Option<Self> {
        Some(Self { node: node.clone(), copier: node.ports.servers.copier()?, id })
    }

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
        let is_met = |reseed: &Reseed| !reseed.is_running() || condition(reseed);
        self.node.wait_until(|state| state.reseeds.get(&self.id).is_none_or(is_met)).await;
    }
}
