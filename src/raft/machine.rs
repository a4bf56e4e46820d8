//! The state machine: the replicated state in memory, rebuilt at startup from the snapshot and the log after
//! it.
//!
//! The state exists twice (`copies`), so that a snapshot, a backup, a hash or a reader of the whole fleet can take its
//! time on one copy while `apply` continues on the other.

mod copies;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::watch;

pub use self::copies::Pinned;
use self::copies::{Copies, Pair, Replay};
use super::runtime;
use super::store::Store;
use super::types::{Entry, LogId, Reply, Snapshot, SnapshotMeta, StoredMembership, Types, sanitize_version};
use quorate_core::mutant::{Mutant, is_injected};
use quorate_core::{
    migrate::{self, StateIn},
    replicated::{Command, Outcome, State, state::SNAPSHOT_FORMAT},
};

/// The applied state, shared by the state machine and its readers.
pub struct AppliedState {
    copies: Copies<Applied>,
    index: watch::Sender<u64>,
}

/// The result of applying the log up to `last`.
#[derive(Clone, Default)]
pub struct Applied {
    pub state: State,
    pub last: Option<LogId>,
    membership: StoredMembership,
    members_ever: BTreeMap<u64, String>,
}

/// The decoded content of a log entry.
pub enum Payload {
    Blank,
    Command(Command),
    Membership(StoredMembership),
}

/// The content of a snapshot.
pub struct SnapshotImage {
    /// The format that a reader must support, at most the writer's `SNAPSHOT_FORMAT`.
    pub format: u32,
    /// The writer's Quorate version.
    pub version: String,
    /// The incarnation of every node that was ever a member, kept so that ids are never reused.
    pub members_ever: BTreeMap<u64, String>,
    pub state: State,
}

impl AppliedState {
    pub fn new() -> Arc<Self> {
        let mut empty = Applied::default();
        empty.state.enable_indexes(0);
        Arc::new(AppliedState { copies: Copies::new(empty), index: watch::channel(0).0 })
    }

    /// Runs `reader` on the state.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        reader(&self.pin().state)
    }

    /// Returns the state as it is now, without copying it.
    pub fn pin(&self) -> Pinned<Applied> {
        self.copies.pin()
    }

    /// Returns a watch of the last applied index.
    pub fn index(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// Returns the last applied log id.
    pub fn last(&self) -> Option<LogId> {
        self.pin().last
    }

    /// Returns the last applied membership.
    pub fn membership(&self) -> StoredMembership {
        self.pin().membership.clone()
    }

    /// Returns the incarnation with which `node` is or was a member.
    pub(crate) fn recorded_incarnation(&self, node: u64) -> Option<String> {
        self.pin().members_ever.get(&node).cloned()
    }

    pub async fn apply(&self, entry: &Entry) -> io::Result<Option<Outcome>> {
        let index = entry.log_id.index();
        if is_injected(Mutant::AppliedIndexAheadOfState) {
            self.index.send_replace(index);
        }
        let payload = match &entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(proposal) => Payload::Command(proposal.decode().map_err(|reason| {
                tracing::error!(index, "{reason}");
                io::Error::new(io::ErrorKind::Unsupported, format!("log index {index}: {reason}"))
            })?),
            EntryPayload::Membership(membership) => {
                Payload::Membership(StoredMembership::new(Some(entry.log_id), membership.clone()))
            }
        };
        let outcome = self.copies.apply((entry.log_id, payload)).await;
        self.index.send_replace(index);
        Ok(outcome)
    }

    /// Enlarges the state by about 100 bytes for each fictitious member id from 1,000 to `count`.
    #[cfg(test)]
    pub(crate) fn pad_for_test(&self, count: u64) {
        self.copies.edit_for_test(|applied| {
            applied.members_ever.extend((1_000..=count).map(|id| (id, format!("{id:-<90}"))));
        });
    }

    /// Replaces the state, and returns the old one.
    fn install(&self, new: Pair<Applied>) -> Pair<Applied> {
        let old = self.copies.replace(new);
        self.index.send_replace(self.last().map_or(0, |id| id.index()));
        old
    }
}

impl Replay for Applied {
    type Change = (LogId, Payload);
    type Output = Option<Outcome>;

    fn apply(&mut self, (log_id, payload): &Self::Change) -> Option<Outcome> {
        let outcome = match payload {
            Payload::Blank => None,
            Payload::Command(command) => Some(self.state.apply_entry(log_id.index(), command)),
            Payload::Membership(stored) => {
                for (id, node) in stored.nodes() {
                    self.members_ever.insert(*id, node.incarnation.clone());
                }
                self.membership = stored.clone();
                // The majority for failure verdicts is counted over the voters that this same log names (P2).
                let incarnation = |id: u64| stored.get_node(&id).map(|node| (id, node.incarnation.clone()));
                self.state.set_voters(stored.voter_ids().filter_map(incarnation).collect());
                self.state.enable_indexes(log_id.index());
                None
            }
        };
        self.last = Some(*log_id);
        outcome
    }
}

impl Applied {
    /// Decodes a snapshot into both copies of the state.
    fn decode(meta: &SnapshotMeta, bytes: &[u8]) -> io::Result<Pair<Self>> {
        let SnapshotImage { mut state, members_ever, .. } = SnapshotImage::decode(bytes)?;
        state.enable_indexes(meta.last_log_id.map_or(0, |id| id.index()));
        let membership = meta.last_membership.clone();
        Ok(Pair::new(Applied { state, last: meta.last_log_id, membership, members_ever }))
    }

    /// Returns a copy of the state as the content of a snapshot.
    #[cfg(test)]
    pub fn image(&self) -> SnapshotImage {
        SnapshotImage::from_state(self.state.clone(), self.members_ever.clone())
    }

    /// Encodes the state like [`SnapshotImage::encode`], without copying it first.
    pub fn encode(&self) -> io::Result<Bytes> {
        let state = with_injected_bugs(Cow::Borrowed(&self.state));
        encode(env!("CARGO_PKG_VERSION"), &self.members_ever, StateIn::format_of_level(&state))
    }
}

/// Encodes a snapshot as MessagePack with named fields.
fn encode(version: &str, members_ever: &BTreeMap<u64, String>, state: StateIn<'_>) -> io::Result<Bytes> {
    #[derive(Serialize)]
    struct Image<'a> {
        format: u32,
        version: &'a str,
        members_ever: &'a BTreeMap<u64, String>,
        state: StateIn<'a>,
    }
    let image = Image { format: state.format, version, members_ever, state };
    Ok(Bytes::from(rmp_serde::to_vec_named(&image).map_err(io::Error::other)?))
}

/// Decodes the members and the state of a snapshot.
fn decode<S: DeserializeOwned + Into<State>>(
    bytes: &[u8],
) -> Result<(BTreeMap<u64, String>, State), rmp_serde::decode::Error> {
    #[derive(Deserialize)]
    struct Image<S> {
        members_ever: BTreeMap<u64, String>,
        state: S,
    }
    rmp_serde::from_slice(bytes).map(|image: Image<S>| (image.members_ever, image.state.into()))
}

/// Returns the state unchanged, unless a mutant drops a part of it from snapshots.
fn with_injected_bugs(mut state: Cow<'_, State>) -> Cow<'_, State> {
    if is_injected(Mutant::BlockForgottenInSnapshot) {
        state.to_mut().cooldowns.clear();
    }
    if is_injected(Mutant::DowntimeIgnoredAfterRestart) {
        state.to_mut().downtimes.clear();
    }
    state
}

impl SnapshotImage {
    /// Wraps a state with the format of its feature level and this Quorate version.
    pub fn from_state(state: State, members_ever: BTreeMap<u64, String>) -> Self {
        let state = with_injected_bugs(Cow::Owned(state)).into_owned();
        let format = StateIn::format_of_level(&state).format;
        Self { format, version: env!("CARGO_PKG_VERSION").to_owned(), members_ever, state }
    }

    pub fn encode(&self) -> io::Result<Bytes> {
        encode(&self.version, &self.members_ever, StateIn { format: self.format, state: &self.state })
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
        let decoded = match label.format {
            ..SNAPSHOT_FORMAT => decode::<migrate::Format5>(bytes),
            SNAPSHOT_FORMAT => decode::<State>(bytes),
            format => return Err(unsupported(format!("format {format}"))),
        };
        let (members_ever, state) =
            decoded.map_err(|error| match label.version == env!("CARGO_PKG_VERSION") {
                // This version can read whatever it wrote, so the bytes must be corrupt.
                true => damaged(error),
                false => unsupported(truncated_error(&error)),
            })?;
        Ok(Self { format: label.format, version: label.version, members_ever, state })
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
            applied.install(Applied::decode(&meta, &data)?);
        }
        Ok(StateMachine { store, applied })
    }
}

/// Builder of one snapshot, from the state as it was when the builder was requested.
pub struct SnapshotBuilder {
    store: Arc<Store>,
    /// The state, until it has been encoded.
    applied: Option<Pinned<Applied>>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let applied =
            self.applied.take().ok_or_else(|| io::Error::other("the snapshot was already built"))?;
        let data = runtime::run_blocking(move || applied.encode()).await??;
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
            let outcome = self.applied.apply(&entry).await?;
            if let Some(responder) = responder {
                responder.send(Reply(outcome));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let applied = self.applied.pin();
        let meta = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership.clone() };
        SnapshotBuilder { store: self.store.clone(), applied: Some(applied), meta }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        // Decode before saving, so that an unreadable snapshot never replaces a readable one.
        let (snapshot_meta, bytes) = (meta.clone(), data.clone());
        let new = runtime::run_blocking(move || Applied::decode(&snapshot_meta, &bytes)).await??;
        self.store.save_snapshot(meta, &data).await?;
        let old = self.applied.install(new);
        runtime::run_blocking(move || drop(old)).await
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
    fn the_borrowed_state_is_encoded_like_a_copy() {
        let applied = Applied { members_ever: BTreeMap::from([(1, "one".to_owned())]), ..Applied::default() };
        assert_eq!(applied.encode().unwrap(), applied.image().encode().unwrap());
    }

    #[test]
    fn earlier_releases_can_read_a_snapshot_only_below_level_8() {
        for (feature_level, format) in [(12, 5), (13, 5), (14, 6)] {
            let image =
                SnapshotImage::from_state(State { feature_level, ..State::default() }, BTreeMap::new());
            assert_eq!(SnapshotImage::decode(&image.encode().unwrap()).unwrap().format, format);
        }
    }
}
