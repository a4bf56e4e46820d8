//! The state machine: the replicated state in memory, rebuilt at startup from the snapshot and the log after
//! it.
//!
//! Readers and `apply` share one lock. The state is cloned only for a snapshot, a backup or a hash.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::runtime;
use super::store::Store;
use super::types::{LogId, Reply, Snapshot, SnapshotMeta, StoredMembership, Types, sanitize_version};
use crate::core::replicated::{Outcome, State, state::DESIRED_STATE_LEVEL};
use crate::mutant::{Mutant, is_injected};

/// Newest format of snapshots and backups. A newer format is rejected. When this number is raised, older formats
/// must be converted on reading.
pub const SNAPSHOT_FORMAT: u32 = 2;

/// The format that is written below feature level 8, so that nodes can be rolled back. Format 2 is encoded
/// alike. Its number makes releases before 0.2.0 refuse a state of which they would silently drop fields.
const FIRST_SNAPSHOT_FORMAT: u32 = 1;

/// The applied state, shared by the state machine and its readers.
pub struct AppliedState {
    inner: RwLock<Inner>,
    index: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    members_ever: BTreeMap<u64, String>,
}

/// The content of a snapshot.
#[derive(Serialize, Deserialize)]
pub struct SnapshotImage {
    /// The format that a reader must support, at most the writer's [`SNAPSHOT_FORMAT`].
    pub format: u32,
    /// The writer's Quorate version.
    pub version: String,
    /// The incarnation of every node that was ever a member, kept so that ids are never reused.
    pub members_ever: BTreeMap<u64, String>,
    pub state: State,
}

impl AppliedState {
    pub fn new() -> Arc<Self> {
        Arc::new(AppliedState { inner: RwLock::default(), index: watch::channel(0).0 })
    }

    /// Runs `reader` on the state. It must be quick, because it blocks `apply`.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        reader(&self.lock().state)
    }

    /// Returns a watch of the last applied index.
    pub fn index(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// Returns the last applied log id.
    pub fn last(&self) -> Option<LogId> {
        self.lock().last
    }

    /// Returns the last applied membership.
    pub fn membership(&self) -> StoredMembership {
        self.lock().membership.clone()
    }

    /// Returns the incarnation with which `node` is or was a member.
    pub fn recorded_incarnation(&self, node: u64) -> Option<String> {
        self.lock().members_ever.get(&node).cloned()
    }

    /// Returns a copy of the state, with its log id and membership.
    pub fn image(&self) -> (SnapshotImage, Option<LogId>, StoredMembership) {
        let inner = self.lock();
        let image = SnapshotImage::from_state(inner.state.clone(), inner.members_ever.clone());
        (image, inner.last, inner.membership.clone())
    }

    pub fn apply(&self, entry: &openraft::alias::EntryOf<Types>) -> io::Result<Option<Outcome>> {
        let index = entry.log_id.index();
        let mut inner = self.inner.write().unwrap_or_else(PoisonError::into_inner);
        if is_injected(Mutant::AppliedIndexAheadOfState) {
            self.index.send_replace(index);
        }
        let outcome = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => {
                let command = proposal.decode().map_err(|reason| {
                    tracing::error!(index, "{reason}");
                    io::Error::new(io::ErrorKind::Unsupported, format!("log index {index}: {reason}"))
                })?;
                Some(inner.state.apply(index, &command))
            }
            EntryPayload::Membership(membership) => {
                for (id, node) in membership.nodes() {
                    inner.members_ever.insert(*id, node.incarnation.clone());
                }
                inner.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                // The majority for failure verdicts is counted over the voters that this same log names (P2).
                let incarnation = |id: u64| membership.get_node(&id).map(|node| node.incarnation.clone());
                let voters =
                    membership.voter_ids().filter_map(|id| incarnation(id).map(|i| (id, i))).collect();
                inner.state.set_voters(voters);
                None
            }
        };
        inner.last = Some(entry.log_id);
        drop(inner);
        self.index.send_replace(index);
        Ok(outcome)
    }

    /// Enlarges the state by about 100 bytes for each fictitious member id from 1,000 to `count`.
    #[cfg(test)]
    pub fn pad_for_test(&self, count: u64) {
        let mut inner = self.inner.write().unwrap_or_else(PoisonError::into_inner);
        inner.members_ever.extend((1_000..=count).map(|id| (id, format!("{id:-<90}"))));
    }

    fn install(&self, meta: &SnapshotMeta, image: SnapshotImage) {
        let mut inner = self.inner.write().unwrap_or_else(PoisonError::into_inner);
        *inner = Inner {
            state: image.state,
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            members_ever: image.members_ever,
        };
        drop(inner);
        self.index.send_replace(meta.last_log_id.map_or(0, |id| id.index()));
    }

    fn lock(&self) -> std::sync::RwLockReadGuard<'_, Inner> {
        // A panic in `apply` stops Raft and then the node. Until then, readers see the state as it was left.
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SnapshotImage {
    /// Wraps a state with the format of its feature level and this Quorate version.
    pub fn from_state(mut state: State, members_ever: BTreeMap<u64, String>) -> Self {
        if is_injected(Mutant::BlockForgottenInSnapshot) {
            state.blocks.clear();
        }
        if is_injected(Mutant::DowntimeIgnoredAfterRestart) {
            state.downtimes.clear();
        }
        let format = match state.feature_level >= DESIRED_STATE_LEVEL {
            true => SNAPSHOT_FORMAT,
            false => FIRST_SNAPSHOT_FORMAT,
        };
        Self { format, version: env!("CARGO_PKG_VERSION").to_owned(), members_ever, state }
    }

    /// Encodes the snapshot as MessagePack with named fields.
    pub fn encode(&self) -> io::Result<Bytes> {
        Ok(Bytes::from(rmp_serde::to_vec_named(self).map_err(io::Error::other)?))
    }

    /// Decodes a snapshot. The error kind is `Unsupported` if another Quorate version is needed (the message
    /// names it), and `InvalidData` if the bytes are corrupt.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        #[derive(Deserialize)]
        struct Label {
            format: u32,
            version: String,
        }
        let damaged = |error: rmp_serde::decode::Error| {
            io::Error::new(io::ErrorKind::InvalidData, truncated_error(&error))
        };
        let label: Label = rmp_serde::from_slice(bytes).map_err(damaged)?;
        let unsupported = |reason: String| {
            let writer = sanitize_version(&label.version);
            let message = format!(
                "quorate {} cannot read a snapshot written by quorate {writer} ({reason}); run {writer} or \
                 newer on this node",
                env!("CARGO_PKG_VERSION"),
            );
            io::Error::new(io::ErrorKind::Unsupported, message)
        };
        if label.format > SNAPSHOT_FORMAT {
            return Err(unsupported(format!("format {}", label.format)));
        }
        rmp_serde::from_slice(bytes).map_err(|error| match label.version == env!("CARGO_PKG_VERSION") {
            // This version can read whatever it wrote, so the bytes must be corrupt.
            true => damaged(error),
            false => unsupported(truncated_error(&error)),
        })
    }
}

/// openraft's interface to the applied state.
pub struct StateMachine {
    store: Arc<Store>,
    applied: Arc<AppliedState>,
}

impl StateMachine {
    /// Starts from the snapshot in `store`, if there is one.
    pub fn restore(store: Arc<Store>, applied: Arc<AppliedState>) -> io::Result<Self> {
        if let Some((meta, data)) = store.snapshot()? {
            applied.install(&meta, SnapshotImage::decode(&data)?);
        }
        Ok(StateMachine { store, applied })
    }
}

/// Builder of one snapshot, from a copy of the state taken when the builder was requested.
pub struct SnapshotBuilder {
    store: Arc<Store>,
    image: Arc<SnapshotImage>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let image = self.image.clone();
        let data = runtime::run_blocking(move || image.encode()).await??;
        self.store.save_snapshot(&self.meta, &data).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: data })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.last(), self.applied.membership()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let outcome = self.applied.apply(&entry)?;
            if let Some(responder) = responder {
                responder.send(Reply(outcome));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (image, last_log_id, last_membership) = self.applied.image();
        SnapshotBuilder {
            store: self.store.clone(),
            image: Arc::new(image),
            meta: SnapshotMeta { last_log_id, last_membership },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        // Decode before saving, so that an unreadable snapshot never replaces a readable one.
        let image = SnapshotImage::decode(&data)?;
        self.store.save_snapshot(meta, &data).await?;
        self.applied.install(meta, image);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let store = self.store.clone();
        let found = runtime::run_blocking(move || store.snapshot()).await??;
        Ok(found.map(|(meta, data)| Snapshot { meta, snapshot: data }))
    }
}

/// Returns the start of a decoding error. The full text may list every known field name.
fn truncated_error(error: &rmp_serde::decode::Error) -> String {
    const BYTES_MAX: usize = 300;
    let mut text = error.to_string();
    text.truncate(text.floor_char_boundary(BYTES_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_releases_can_read_a_snapshot_only_below_level_8() {
        for (feature_level, format) in [(1, 1), (7, 1), (8, 2)] {
            let image =
                SnapshotImage::from_state(State { feature_level, ..State::default() }, BTreeMap::new());
            assert_eq!(SnapshotImage::decode(&image.encode().unwrap()).unwrap().format, format);
        }
    }
}
