//! A node's view of itself and its peers, for operators and metrics. It may be stale, so decisions must not
//! rely on it.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::{Leadership, Membership, Raft};
use crate::{runtime, service::is_initialized, store::sync::SyncStats};

/// A node's view of its own Raft state. Entries are given by log index, and are `None` if there is no such
/// entry yet.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    pub node_id: u64,
    /// The random id of the data directory.
    pub incarnation: String,
    /// The group's generation, which each disaster recovery increments; 0 until this node joins a group.
    pub generation: u64,
    pub leadership: Leadership,
    pub membership: Membership,
    /// The last entry in the log.
    pub last_log: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<u64>,
    /// The last applied entry.
    pub applied: Option<u64>,
    /// The last entry that was purged from the log and exists only in the snapshot.
    pub purged: Option<u64>,
    /// The last entry in the snapshot.
    pub snapshot: Option<u64>,
    /// The other members.
    pub peers: BTreeMap<u64, PeerStatus>,
    /// The reason for the most recent rejection of a peer's call.
    pub refused: Option<String>,
    /// Disk sync statistics; `None` after shutdown.
    pub sync: Option<SyncStats>,
    /// The reason why Raft has stopped, if it has.
    pub stopped: Option<String>,
}

/// This node's view of a peer.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PeerStatus {
    /// The last entry known to be in the peer's log; only the leader knows it.
    pub matched: Option<u64>,
    /// Time since the peer's last response.
    pub answered: Option<Duration>,
    /// The error of the last call, if that call failed.
    pub error: Option<String>,
    /// The evidence that the peer does not hold the log; only the leader has any.
    pub lacks_log: Option<String>,
}

impl PeerStatus {
    /// Returns whether the last call failed or the peer does not hold the log.
    pub fn is_failing(&self) -> bool {
        self.error.is_some() || self.lacks_log.is_some()
    }
}

impl Raft {
    pub fn status(&self) -> Status {
        let metrics = self.openraft().metrics();
        let current = metrics.borrow_watched().clone();
        let me = self.node_id();
        let (membership, without_log) = (self.membership(), self.followers_without_log());
        let matched =
            |id: &u64| current.replication.as_ref()?.get(id).copied().flatten().map(|log| log.index());
        let peers = membership.nodes.keys().filter(|id| **id != me).map(|id| {
            let contact = self.inner.peers.contact(*id);
            let answered = contact.answered.map(|at| at.elapsed());
            let lacks_log = without_log.get(id).cloned();
            (*id, PeerStatus { matched: matched(id), answered, error: contact.error, lacks_log })
        });
        let peers = peers.collect();
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Status {
            node_id: me,
            incarnation: self.incarnation().to_owned(),
            generation: self.generation(),
            leadership: *self.leadership().borrow(),
            membership,
            last_log: current.last_log_index,
            committed: current.local_committed.map(|id| id.index()),
            applied: current.last_applied.map(|id| id.index()),
            purged: current.purged.map(|id| id.index()),
            snapshot: current.snapshot.map(|id| id.index()),
            peers,
            refused: self.inner.shared.refusing.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            sync: store.as_ref().map(|store| store.flusher().stats()),
            stopped: self.inner.stopped.borrow().clone(),
        }
    }

    /// Measures the database's size on disk. Returns `None` after shutdown.
    pub async fn disk_bytes(&self) -> Option<u64> {
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        runtime::run_blocking(move || store.bytes_on_disk()).await.ok()?.ok()
    }

    /// Returns the last applied index and the hash of the state at that index, or `None` if nothing has been
    /// applied. The hash is computed on a blocking thread, for one caller at a time.
    pub async fn state_hash(&self) -> Option<(u64, String)> {
        let mut known = self.inner.state_hash.clone().lock_owned().await;
        let applied = self.pin_applied();
        let index = applied.last?.index();
        if known.as_ref().is_some_and(|(hashed_at, _)| *hashed_at == index) {
            return known.clone();
        }
        // The task keeps the lock if the caller leaves. It fails only if it panics, and then there is no hash to report.
        runtime::run_blocking(move || known.insert((index, applied.state.hash())).clone()).await.ok()
    }

    /// Waits for a response from openraft's core loop. Returns `false` if the loop has stopped.
    pub async fn is_responsive(&self) -> bool {
        is_initialized(self.openraft()).await.is_ok()
    }

    /// Waits until Raft stops and returns the reason: [`Raft::shutdown`], a disk failure, or an entry that
    /// needs a newer version. After that the node can only exit.
    pub async fn stopped(&self) -> String {
        let mut stopped = self.inner.stopped.subscribe();
        match stopped.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "shut down".to_owned(),
        }
    }
}
