//! Disaster recovery: taking a backup of the state, and creating a group from a backup or from one surviving
//! node.
//!
//! Both ways create a new group with one voter. It keeps the old name but gets a new generation and a new
//! incarnation, so nodes of the old group can neither call it nor vote in it. Both write a new database and
//! switch to it by replacing `identity.json`. An old database stays on disk under its old name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::OpenError;
use super::machine::{AppliedState, SnapshotImage, StateMachine};
use super::node::Raft;
use super::options::Options;
use super::store::Store;
use super::store::dir::{CreationState, DataDir, Identity};
use super::types::{LogId, NodeInfo, SnapshotMeta, StoredMembership, Vote};
use quorate_core::replicated::State;

/// First bytes of a backup.
const MAGIC: &[u8] = b"quorate-backup-1\n";

/// The body of a backup. It follows [`MAGIC`] and a checksum, as MessagePack with named fields.
#[derive(Serialize, Deserialize)]
struct Backup {
    version: String,
    group: String,
    generation: u64,
    term: u64,
    index: u64,
    image: Bytes,
}

/// Failure to take a backup or to recover a group. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DisasterRecoveryError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The given bytes are not a backup that can be restored here.
    #[error("this is not a usable backup: {what}")]
    Backup { what: String },
    /// The directory already holds a node's state.
    #[error(
        "data directory {path} is already used by node {node_id} of group {group}; restore the \
         backup into an empty directory"
    )]
    InUse { path: PathBuf, node_id: u64, group: String },
    /// The directory has no state to rebuild from.
    #[error("data directory {path} never belonged to an initialised group")]
    Empty { path: PathBuf },
    /// The state cannot be read, encoded or written.
    #[error("the state cannot be used: {what}")]
    State { what: String },
}

/// A one-node group created from a survivor or a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuiltGroup {
    /// The data directory's new incarnation.
    pub incarnation: String,
    /// The group's new generation.
    pub generation: u64,
    /// The last log index that the state includes.
    pub index: u64,
    /// The path of the old database, if there was one.
    pub kept: Option<PathBuf>,
}

/// The final state of the old group, as far as the survivor or the backup has it.
pub(crate) struct RecoveredState {
    pub image: SnapshotImage,
    term: u64,
    index: u64,
    generation: u64,
}

impl Raft {
    /// Encodes the state as applied on this node, for [`restore_into`]. Call [`Raft::read_barrier`] first if
    /// the backup must contain every acknowledged write. This takes time in proportion to the state, so call
    /// it on a blocking thread.
    pub fn backup(&self) -> Result<Bytes, DisasterRecoveryError> {
        let applied = self.pin_applied();
        let last = applied.last;
        let state = |error: std::io::Error| DisasterRecoveryError::State { what: error.to_string() };
        let backup = Backup {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            group: self.group().to_owned(),
            generation: self.generation(),
            term: last.map_or(0, |last| last.committed_leader_id().term),
            index: last.map_or(0, |last| last.index()),
            image: applied.encode().map_err(state)?,
        };
        drop(applied);
        let body = rmp_serde::to_vec_named(&backup)
            .map_err(|error| DisasterRecoveryError::State { what: error.to_string() })?;
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
        bytes.extend_from_slice(&body);
        Ok(Bytes::from(bytes))
    }
}

/// Creates a one-node group in the empty directory `options.data_dir`, from the state in `backup`. `edit`
/// lets the caller disable whatever must not start automatically. The node must not be running.
pub async fn restore_into(
    options: &Options,
    backup: &[u8],
    edit: impl FnOnce(&mut State),
) -> Result<RebuiltGroup, DisasterRecoveryError> {
    options.check()?;
    let backup = decode(backup)?;
    if backup.group != options.group {
        let what = format!(
            "it belongs to group {:?}, but the configured group is {:?}",
            backup.group, options.group
        );
        return Err(DisasterRecoveryError::Backup { what });
    }
    let image = SnapshotImage::decode(&backup.image)
        .map_err(|error| DisasterRecoveryError::Backup { what: error.to_string() })?;
    let dir = DataDir::lock(options)?;
    if let Some(Identity { node_id, group, state: CreationState::Ready, .. }) = dir.identity()? {
        return Err(DisasterRecoveryError::InUse { path: options.data_dir.clone(), node_id, group });
    }
    let recovered =
        RecoveredState { image, term: backup.term, index: backup.index, generation: backup.generation };
    let identity = Identity::fresh(options);
    // The directory stays in state `creating` until it is complete, so an interrupted restore can be
    // repeated.
    dir.commit(&identity)?;
    create_group(dir, options, identity, recovered, edit, None).await
}

/// Turns the surviving node in `options.data_dir` into a one-node group, from all entries in its log,
/// committed or not. `edit` is applied to the resulting state. The node must not be running.
///
/// UNSAFE: entries that only the lost nodes had are gone, and if those nodes are still alive, there will be
/// two groups.
pub async fn rebuild_unsafe(
    options: &Options,
    edit: impl FnOnce(&mut State),
) -> Result<RebuiltGroup, DisasterRecoveryError> {
    options.check()?;
    let empty = || DisasterRecoveryError::Empty { path: options.data_dir.clone() };
    let dir = DataDir::lock(options)?;
    let old =
        dir.checked_identity(options)?.filter(|old| old.state == CreationState::Ready).ok_or_else(empty)?;
    let kept = options.data_dir.join(&old.database);
    let recovered = {
        let (store, _closed) = dir.open_store(&old, options)?;
        replay_store(&store)
            .await
            .map_err(|error| DisasterRecoveryError::State { what: error.to_string() })?
            .ok_or_else(empty)?
    };
    create_group(dir, options, Identity::fresh(options), recovered, edit, Some(kept)).await
}

/// Rebuilds the state from the survivor's snapshot and every entry after it.
pub(crate) async fn replay_store(store: &Arc<Store>) -> std::io::Result<Option<RecoveredState>> {
    let applied = AppliedState::new();
    // Restoring the state machine loads the snapshot into `applied`.
    let _machine = StateMachine::restore(store.clone(), applied.clone())?;
    let begin = applied.last().map_or(0, |last| last.index() + 1);
    for entry in store.entries(begin.., usize::MAX)? {
        applied.apply(&entry).await?;
    }
    // A decoded state has no indexes, so the caller may edit its fields.
    let image = SnapshotImage::decode(&applied.pin().encode()?)?;
    let Some(last) = applied.last() else { return Ok(None) };
    let voted = store.vote()?.map_or(0, |vote| vote.leader_id.term);
    let term = voted.max(last.committed_leader_id().term);
    Ok(Some(RecoveredState { image, term, index: last.index(), generation: store.generation()? }))
}

/// Writes the new group's database and switches the directory to it.
async fn create_group(
    dir: DataDir,
    options: &Options,
    mut identity: Identity,
    recovered: RecoveredState,
    edit: impl FnOnce(&mut State),
    kept: Option<PathBuf>,
) -> Result<RebuiltGroup, DisasterRecoveryError> {
    let RecoveredState { mut image, term, index, generation } = recovered;
    edit(&mut image.state);
    // The new group starts from a snapshot, so no membership entry will set the voters in its state.
    image.state.set_voters(BTreeMap::from([(options.node_id, identity.incarnation.clone())]));
    image.members_ever.insert(options.node_id, identity.incarnation.clone());
    let rebuilt =
        RebuiltGroup { incarnation: identity.incarnation.clone(), generation: generation + 1, index, kept };

    dir.make_database(&identity)?;
    {
        let (store, _closed) = dir.open_store(&identity, options)?;
        let write = write_group(&store, options, &identity, &image, (term + 1, index + 1), generation + 1);
        write.await.map_err(|error| DisasterRecoveryError::State { what: error.to_string() })?;
    }
    identity.state = CreationState::Ready;
    dir.commit(&identity)?;
    Ok(rebuilt)
}

/// Writes the new group's initial state: one snapshot whose membership has this node as the only voter.
async fn write_group(
    store: &Arc<Store>,
    options: &Options,
    identity: &Identity,
    image: &SnapshotImage,
    (term, index): (u64, u64),
    generation: u64,
) -> std::io::Result<()> {
    let node = NodeInfo {
        node_addr: options.node_addr.clone(),
        client_addr: options.client_addr.clone(),
        incarnation: identity.incarnation.clone(),
        datacenter: options.datacenter.clone(),
    };
    let voters = vec![BTreeSet::from([options.node_id])];
    let membership = openraft::Membership::new(voters, BTreeMap::from([(options.node_id, node)]));
    let last = LogId::new_term_index(term, index);
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership.map_err(std::io::Error::other)?),
    };
    store.save_generation(generation).await?;
    store.save_vote(&Vote::new(term, options.node_id)).await?;
    store.save_snapshot(&meta, &image.encode()?).await?;
    store.save_purged(last).await
}

fn decode(bytes: &[u8]) -> Result<Backup, DisasterRecoveryError> {
    let wrong = |what: String| DisasterRecoveryError::Backup { what };
    let body = bytes
        .strip_prefix(MAGIC)
        .ok_or_else(|| wrong("it does not start with the backup header".to_owned()))?;
    let (sum, body) = body.split_first_chunk::<4>().ok_or_else(|| wrong("it is truncated".to_owned()))?;
    if u32::from_le_bytes(*sum) != crc32fast::hash(body) {
        return Err(wrong("its checksum does not match".to_owned()));
    }
    rmp_serde::from_slice(body).map_err(|error| wrong(error.to_string()))
}
