//! The Raft log: the implementation of openraft's storage and reader traits.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use super::backend::{Batch, StorageBackend, Tree};
use super::sync::Work;
use super::{COMMITTED, Store, parts, record};
use crate::pace::Pace;
use crate::types::{Entry, LogId, Types, Vote};

/// Approximate limit of the entries in one message to a follower, in bytes.
const REPLICATION_BYTES: usize = 1024 * 1024;

/// Number of keys removed in one batch.
const REMOVE_BATCH: usize = 1000;

/// The log's only writer, owned by openraft. It tracks the log ids that it has queued for the writer thread,
/// so it never reads them back.
pub struct LogStore {
    store: Arc<Store>,
    last: Option<LogId>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    pace: Option<Arc<Pace>>,
}

/// A reader of the log. Each replication stream has one, and so does `apply`.
#[derive(Clone)]
pub struct LogReader {
    store: Arc<Store>,
}

impl LogStore {
    pub fn new(store: Arc<Store>) -> io::Result<Self> {
        let (last, purged) = (store.last_log_id()?, store.purged()?);
        let committed: Option<Option<LogId>> = store.read_meta(COMMITTED)?;
        store.cache.reset(last.map_or(0, |id| id.index() + 1), store.vote()?);
        Ok(LogStore { store, last, purged, committed: committed.flatten(), pace: None })
    }

    /// Reports the saving of votes to `pace`.
    pub(crate) fn reporting_to(self, pace: Arc<Pace>) -> Self {
        Self { pace: Some(pace), ..self }
    }
}

impl Store {
    /// Returns the log id of the last entry, or the last purged log id if the log is empty.
    pub fn last_log_id(&self) -> io::Result<Option<LogId>> {
        let purged = self.purged()?;
        let mut newest_first = self.backend.all(Tree::Log).rev();
        let newest = newest_first.find(|pair| pair.as_ref().map_or(true, |(key, _)| parts::is_entry(key)));
        let last = newest.transpose()?.map(|(key, value)| self.decode_entry(&key, &value)).transpose()?;
        Ok(last.map(|entry| entry.log_id()).max(purged))
    }

    /// Reads the stored entries of a range in order, and stops once they reach `bytes_max`. A gap or a
    /// corrupt entry is an error.
    pub fn entries(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let key = |bound: Bound<&u64>| match bound {
            Bound::Included(index) => Bound::Included(index.to_be_bytes().to_vec()),
            Bound::Excluded(index) => Bound::Excluded(index.to_be_bytes().to_vec()),
            Bound::Unbounded => Bound::Unbounded,
        };
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for pair in self.backend.range(Tree::Log, key(range.start_bound()), key(range.end_bound())) {
            let (key, value) = pair?;
            if !parts::is_entry(&key) {
                continue;
            }
            let content = self.entry_content(&key, &value)?;
            let entry = decode(&key, &content)?;
            if let Some(before) = entries.last()
                && before.index() + 1 != entry.index()
            {
                return Err(gap_error(before.index() + 1, entry.index()));
            }
            bytes += content.len();
            entries.push(entry);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Decodes the entry stored under `key`, and checks that its index matches the key.
    pub(super) fn decode_entry(&self, key: &[u8], value: &[u8]) -> io::Result<Entry> {
        decode(key, &self.entry_content(key, value)?)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState { last_purged_log_id: self.purged, last_log_id: self.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { store: self.store.clone() }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let save = self.store.save_vote(vote);
        match &self.pace {
            Some(pace) => pace.save_vote(vote, save).await,
            None => save.await,
        }
    }

    /// Saves the commit index without a sync. If it is lost, some entries are merely applied later after a
    /// restart.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.committed = committed;
        let value = record::encode(COMMITTED, &committed)?;
        self.store.flusher.write(Work::Write(Tree::Meta, Batch::single(COMMITTED, value))).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut batch = Batch::default();
        let mut appended = Vec::new();
        for entry in entries {
            let id = entry.log_id();
            if let Some(last) = self.last.filter(|last| last.index() + 1 != id.index()) {
                return Err(gap_error(last.index() + 1, id.index()));
            }
            let content = rmp_serde::to_vec_named(&entry).map_err(io::Error::other)?;
            parts::insert(&mut batch, id.index(), &content)?;
            self.last = Some(id);
            appended.push((entry, content.len()));
        }
        let truncations = self.store.cache.append(appended);
        self.store.flusher.append(batch, self.last, truncations, callback).await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        if self.last <= last {
            return Ok(());
        }
        self.last = last;
        self.store.cache.truncate(last.map_or(0, |id| id.index() + 1));
        self.store.flusher.write(Work::Cut(last)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        (self.last, self.purged) = (self.last.max(Some(upto)), self.purged.max(Some(upto)));
        self.store.cache.purge(upto.index() + 1);
        self.store.flusher.write(Work::Purge(upto)).await
    }
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.store.read(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.store.cache.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.store.read(start, end, REPLICATION_BYTES).await
    }
}

/// Removes the entries from index `from` up to but excluding `to`. Without `to`, removes the rest of the log,
/// newest first.
pub(super) fn remove(base: &dyn StorageBackend, from: u64, to: Option<u64>) -> io::Result<()> {
    // The range extends to the next entry's key, so that it includes the parts of the last entry.
    let end = to.map_or(Bound::Unbounded, |to| Bound::Excluded(to.to_be_bytes().to_vec()));
    let pairs = base.range(Tree::Log, Bound::Included(from.to_be_bytes().to_vec()), end);
    let mut keys = pairs.map(|pair| pair.map(|(key, _)| key)).collect::<Result<Vec<_>, _>>()?;
    if to.is_none() {
        // Remove the newest entry first, and each entry before its parts: an entry without its parts would be
        // corrupt.
        keys.sort_by(|a, b| b[..8].cmp(&a[..8]).then(a.len().cmp(&b.len())));
    }
    for chunk in keys.chunks(REMOVE_BATCH) {
        let mut batch = Batch::default();
        chunk.iter().for_each(|key| batch.remove(key));
        base.write(Tree::Log, batch)?;
    }
    Ok(())
}

fn decode(key: &[u8], content: &[u8]) -> io::Result<Entry> {
    let damaged = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let index = parts::index_of(key)?;
    let entry: Entry = rmp_serde::from_slice(content)
        .map_err(|error| damaged(format!("the entry at log index {index} cannot be decoded ({error})")))?;
    if entry.index() != index {
        return Err(damaged(format!("the entry stored at log index {index} has index {}", entry.index())));
    }
    Ok(entry)
}

fn gap_error(expected: u64, found: u64) -> io::Error {
    let what = format!("the log has a gap: expected index {expected}, found {found}");
    io::Error::new(io::ErrorKind::InvalidData, what)
}
