//! What the observer is asked, what it tells, and what it shows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    core::{
        analysis::{Verdict, ailing::Ailing, observation::Observation, problem::Problem},
        plan::choose::Sets,
        replicated::State,
        structure::Cluster,
    },
    model::{
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
    server::tools::Tools,
};

/// What is asked of the observer.
pub enum Input {
    /// The leader's urgent round on the primary of a cluster.
    Urgent {
        /// Which.
        cluster: ClusterId,
        /// Bound, milliseconds.
        bound_ms: u64,
        /// This node's verdict at its end.
        reply: oneshot::Sender<Option<Verdict>>,
    },
    /// All that is seen of a cluster.
    Look {
        /// Which.
        cluster: ClusterId,
        /// The answer.
        reply: oneshot::Sender<Option<Seen>>,
    },
    /// What is mended by itself, besides a dead primary.
    Ailing {
        /// In which cluster.
        cluster: ClusterId,
        /// The answer.
        reply: oneshot::Sender<Option<Ailing>>,
    },
    /// Probe all servers of this cluster now.
    Reprobe(ClusterId),
    /// What servers answered that were asked since then.
    Answers {
        /// Of which cluster.
        cluster: ClusterId,
        /// This node's milliseconds.
        since_ms: u64,
        /// The answer.
        reply: oneshot::Sender<Answers>,
    },
    /// Read a full inventory of these servers now.
    Inventory(Vec<ServerId>),
    /// An urgent attempt of ours ended.
    UrgentEnded {
        /// Which cluster.
        cluster: ClusterId,
        /// Who was its primary then.
        of: ServerId,
        /// When it began, this node's milliseconds.
        began_ms: u64,
        /// It was the whole bound without an answer.
        silent: bool,
    },
}

/// What servers have said since some moment.
#[derive(Default)]
pub struct Answers {
    /// Of those that answered.
    pub facts: BTreeMap<ServerId, Arc<ServerFacts>>,
    /// Each has answered, or failed to.
    pub is_whole: bool,
}

/// First pause between two looks at them, milliseconds; it grows by as much each time.
const ANSWERS_AFTER_MS: u64 = 1;

/// For so long after a change of roles a server may be shown as it stood before, milliseconds: one that answers says otherwise by
/// then.
pub const SETTLED_MS: u64 = 3_000;

/// A cluster as this node sees it.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// Observations by server.
    pub observations: BTreeMap<ServerId, Observation>,
    /// This node's monotonic milliseconds of it all.
    pub now_ms: u64,
    /// Since when, in the same milliseconds, the cluster has its present primary and nothing changes its structure:
    /// what was read before says nothing about who follows whom.
    pub shape_since_ms: u64,
    /// Some of it is from before that.
    pub settles: bool,
    /// The primary epoch that the observer has followed the log up to.
    pub epoch: u64,
    /// Whether a recovery was running, as far as the observer has followed the log.
    pub is_recovering: bool,
    /// Members that an operation is moving or tending.
    pub moving: BTreeSet<ServerId>,
    /// High-water marks and the primary's last set, for a decision.
    pub sets: Sets,
}

impl Seen {
    /// Returns whether a recovery or an operation has ended in the log that the observer had not noticed yet. `shape_since_ms` is
    /// then too early, and facts from before that end would pass for current.
    pub fn is_behind(&self, state: &State, cluster: &Cluster) -> bool {
        let is_held =
            |server| state.open_operations(&cluster.id).any(|open| open.holds().any(|held| held == server));
        self.epoch != cluster.epoch
            || self.is_recovering && cluster.slot.is_none()
            || !self.moving.iter().all(is_held)
    }
}

/// What the observer tells the rest of the node.
#[derive(Debug, Clone)]
pub enum Sighting {
    /// A verdict that is new, or still holds and is worth repeating.
    Verdict {
        /// It.
        verdict: Verdict,
        /// When it was reached, milliseconds of this node's CLOCK_BOOTTIME.
        judged_ms: u64,
    },
    /// A server answered that a standing order is about, or that takes writes and is not the primary.
    Answered {
        /// Who.
        server: ServerId,
        /// What it said.
        facts: Arc<ServerFacts>,
    },
}

/// What is seen of a cluster, and what is wrong with it, for people.
#[derive(Debug, Default)]
pub struct Shown {
    /// What is seen.
    pub seen: Seen,
    /// What is wrong with the primary. The servers are judged when somebody asks.
    pub problems: Vec<Problem>,
}

/// What is seen of each cluster, as last published: for readers who must not wait.
#[derive(Clone, Default)]
pub struct Views(Arc<Published>);

#[derive(Default)]
struct Published {
    wanted: AtomicBool,
    clusters: Mutex<BTreeMap<ClusterId, Arc<Shown>>>,
}

impl Views {
    /// A cluster as last published.
    pub fn of(&self, cluster: &ClusterId) -> Option<Arc<Shown>> {
        self.lock().get(cluster).cloned()
    }

    /// Whether anybody reads them.
    pub(super) fn wanted(&self) -> bool {
        self.0.wanted.load(Ordering::Relaxed)
    }

    pub(super) fn show(&self, cluster: ClusterId, shown: Shown) {
        self.lock().insert(cluster, Arc::new(shown));
    }

    pub(super) fn forget(&self, cluster: &ClusterId) {
        self.lock().remove(cluster);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClusterId, Arc<Shown>>> {
        self.0.clusters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The observer's mailbox.
#[derive(Clone)]
pub struct ObserverHandle {
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) views: Views,
}

impl ObserverHandle {
    /// This node's part of an urgent round.
    pub async fn urgent(&self, cluster: ClusterId, bound_ms: u64) -> Option<Verdict> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Urgent { cluster, bound_ms, reply }).await.ok()?;
        answer.await.ok().flatten()
    }

    /// All that is seen of a cluster.
    pub async fn look(&self, cluster: ClusterId) -> Option<Seen> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Look { cluster, reply }).await.ok()?;
        answer.await.ok().flatten()
    }

    /// What is mended by itself, besides a dead primary; `None` for a cluster that this node does not watch.
    pub async fn ailing(&self, cluster: ClusterId) -> Option<Ailing> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Ailing { cluster, reply }).await.ok()?;
        answer.await.ok().flatten()
    }

    /// What is seen, as last published. Nothing is published before the first call.
    pub fn views(&self) -> Views {
        self.views.0.wanted.store(true, Ordering::Relaxed);
        self.views.clone()
    }

    /// What the servers of a cluster say now, those that do so `within`. Over the probes' connections: a login on each would take longer
    /// than most operations.
    pub async fn ask_all(
        &self,
        tools: &Tools,
        cluster: &ClusterId,
        within: Duration,
    ) -> BTreeMap<ServerId, Arc<ServerFacts>> {
        let (since_ms, mut pause_ms) = (tools.now_ms(), 0);
        self.reprobe(cluster.clone()).await;
        loop {
            pause_ms += ANSWERS_AFTER_MS;
            tools.sleep(Duration::from_millis(pause_ms)).await;
            let (reply, answer) = oneshot::channel();
            let _ = self.inputs.send(Input::Answers { cluster: cluster.clone(), since_ms, reply }).await;
            let said = answer.await.unwrap_or_default();
            if said.is_whole || Duration::from_millis(tools.now_ms() - since_ms) >= within {
                return said.facts;
            }
        }
    }

    /// Probes all servers of a cluster now.
    pub async fn reprobe(&self, cluster: ClusterId) {
        let _ = self.inputs.send(Input::Reprobe(cluster)).await;
    }

    /// Asks for a full inventory soon.
    pub async fn inventory(&self, servers: Vec<ServerId>) {
        let _ = self.inputs.send(Input::Inventory(servers)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{core::samples, model::server::Flavor};

    #[test]
    fn a_view_is_behind_until_the_observer_has_noticed_the_end_of_a_change() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let current = Seen { epoch: cluster.epoch, ..Seen::default() };
        let is_behind = |seen: Seen| seen.is_behind(&State::default(), &cluster);
        assert!(is_behind(Seen { epoch: cluster.epoch - 1, ..current.clone() }));
        assert!(is_behind(Seen { is_recovering: true, ..current.clone() }));
        assert!(is_behind(Seen { moving: [samples::id(2)].into(), ..current.clone() }));
        assert!(!is_behind(current));
    }
}
