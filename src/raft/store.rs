//! A node's durable state: the log, the vote, the commit index and the snapshot.
//!
//! The data is in three trees (`backend::Tree`), stored by sled (`sled_backend`). `docs/adr/0002` describes
//! what is synced when.

pub mod backend;
#[cfg(test)]
mod blobs;
#[cfg(test)]
mod crash;
pub mod dir;
pub mod high_water;
pub mod log;
pub mod log_cache;
mod parts;
pub mod record;
pub mod sled_backend;
pub mod snapshot;
#[cfg(test)]
mod suite;
pub mod sync;
mod verify;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::oneshot;

use self::backend::{Batch, StorageBackend, Tree, UnverifiedDatabase};
use self::high_water::HighWaterFile;
use self::log_cache::LogCache;
use self::sync::{DurableSync, Flusher, Work};
use super::types::{LogId, Vote};
use quorate_core::mutant::{Mutant, is_injected};

const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";
const GENERATION: &[u8] = b"generation";
const RESTORED: &[u8] = b"restored";

/// A node's open database. The log, its readers and the state machine share it, and it closes when the last
/// reference is dropped.
pub struct Store {
    // Fields drop in declaration order, so the flusher stops before the database closes.
    flusher: Flusher,
    backend: Arc<dyn StorageBackend>,
    cache: Arc<LogCache>,
    folder: PathBuf,
    saving: tokio::sync::Mutex<()>,
    // The directory's lock, and the sender whose drop signals that the store is closed.
    _guard: Box<dyn Send + Sync>,
    _closed: oneshot::Sender<()>,
}

/// Failure to open a database.
#[derive(Debug)]
pub enum StoreError {
    /// The stored data failed an integrity check.
    Corrupt(String),
    Io(io::Error),
}

impl Store {
    /// Creates an empty database in `folder`, which must exist and be empty. The database is durable on
    /// return.
    pub fn create(folder: &Path) -> Result<(), StoreError> {
        sled_backend::create(folder)
    }

    /// Opens and verifies the database in `folder`. `guard` is kept until the database closes, and the
    /// returned receiver completes at that point.
    pub fn open(
        folder: &Path,
        disk: Arc<dyn DurableSync>,
        guard: Box<dyn Send + Sync>,
    ) -> Result<(Arc<Self>, oneshot::Receiver<()>), StoreError> {
        Store::with_backend(sled_backend::open_existing(folder, disk, guard)?)
    }

    /// Opens a store like [`Store::open`], on any backend.
    pub(crate) fn with_backend(
        found: UnverifiedDatabase,
    ) -> Result<(Arc<Self>, oneshot::Receiver<()>), StoreError> {
        let UnverifiedDatabase { folder, base, mark, queue, guard } = found;
        let mark = HighWaterFile::open(mark)?;
        let (closed, ended) = oneshot::channel();
        let high_water = mark.get();
        let recent = Arc::new(LogCache::default());
        let flusher = Flusher::start(&folder, base.clone(), mark, recent.clone(), queue)?;
        let saving = Default::default();
        let store =
            Store { flusher, backend: base, cache: recent, folder, saving, _guard: guard, _closed: closed };
        catch_sled_panic(|| verify::verify(&store, high_water))?;
        // A killed process may have left entries or a vote that were written but not synced. This process
        // will rely on them without rewriting them, so they must be made durable now.
        store.backend.sync()?;
        Ok((Arc::new(store), ended))
    }

    /// Returns this node's latest vote.
    pub fn vote(&self) -> io::Result<Option<Vote>> {
        self.read_meta(VOTE)
    }

    /// Saves the vote durably.
    pub(crate) async fn save_vote(&self, vote: &Vote) -> io::Result<()> {
        let record = Batch::single(VOTE, record::encode(VOTE, vote)?);
        self.cache.set_vote(*vote);
        if is_injected(Mutant::VoteNotFlushed) {
            return self.flusher.write(Work::Write(Tree::Meta, record)).await;
        }
        self.flusher.vote(record, *vote).await
    }

    /// Returns the group's generation, or 0 if this directory belongs to no group yet.
    pub fn generation(&self) -> io::Result<u64> {
        Ok(self.read_meta(GENERATION)?.unwrap_or(0))
    }

    /// Saves the generation durably.
    pub(crate) async fn save_generation(&self, generation: u64) -> io::Result<()> {
        let record = Batch::single(GENERATION, record::encode(GENERATION, &generation)?);
        self.flusher.flush(Some(Work::Write(Tree::Meta, record))).await
    }

    /// Returns whether this directory was found to be an older copy.
    pub fn is_restored(&self) -> io::Result<bool> {
        Ok(self.read_meta(RESTORED)?.unwrap_or(false))
    }

    /// Durably records that this directory is an older copy.
    pub(crate) async fn save_restored(&self) -> io::Result<()> {
        let record = Batch::single(RESTORED, record::encode(RESTORED, &true)?);
        self.flusher.flush(Some(Work::Write(Tree::Meta, record))).await
    }

    /// Returns the last log id that was purged from the start of the log.
    pub fn purged(&self) -> io::Result<Option<LogId>> {
        self.read_meta(PURGED)
    }

    /// Durably records that the log starts after `upto`, and removes the entries up to there.
    pub(crate) async fn save_purged(&self, upto: LogId) -> io::Result<()> {
        self.flusher.flush(Some(Work::Purge(upto))).await
    }

    pub(crate) fn flusher(&self) -> &Flusher {
        &self.flusher
    }

    pub(crate) fn bytes_on_disk(&self) -> io::Result<u64> {
        self.backend.bytes()
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    fn read_meta<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.backend.get(Tree::Meta, key)?.map(|value| record::decode(key, &value)).transpose()
    }
}

/// Runs `work` and reports a panic as corruption. sled panics on some kinds of damage, when it opens or reads
/// a database.
fn catch_sled_panic<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message =
            message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message");
        Err(StoreError::Corrupt(format!("the database cannot be read: {message}")))
    })
}
