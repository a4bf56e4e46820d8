//! An in-memory cache of the newest log entries and the vote, so that frequent reads never wait for the disk.
//!
//! An entry stays cached until it is in the database, and after that for as long as there is room. Older
//! entries are read from the database on a blocking thread.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use openraft::entry::RaftEntry;

use super::Store;
use crate::runtime;
use crate::types::{Entry, LogId, Vote};

/// Size limit of the cache. Entries that are not in the database yet are kept even above it.
const KEPT_BYTES: usize = if cfg!(test) { 100 * 1024 } else { 4 * 1024 * 1024 };

#[derive(Default)]
pub struct LogCache {
    inner: Mutex<Inner>,
    /// Locked for writing while entries are removed from the database, and for reading while they are read
    /// from it, so that a read sees a consistent log.
    pub in_database: RwLock<()>,
}

#[derive(Default)]
struct Inner {
    /// Index of the first cached entry, or of the next entry if the cache is empty.
    first: u64,
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
    /// All entries before this index are in the database.
    written: u64,
    /// All entries before this index were purged.
    log_start: u64,
    /// Number of times that the log has been truncated.
    truncations: u64,
    vote: Option<Vote>,
}

/// The result of looking up a range of the log in the cache.
enum Lookup {
    /// The log was truncated since the read began.
    Truncated,
    /// The cached entries of the range.
    Cached(Vec<Entry>),
    /// The range from the first index up to the second must be read from the database before the rest is
    /// looked up.
    Database(u64, u64),
}

impl LogCache {
    /// Resets the cache for a log whose next entry will have index `next`.
    pub fn reset(&self, next: u64, vote: Option<Vote>) {
        *self.lock() = Inner { first: next, written: next, vote, ..Inner::default() };
    }

    /// Returns the latest vote, which may not be durable yet.
    pub fn vote(&self) -> Option<Vote> {
        self.lock().vote
    }

    /// Caches a vote that is about to be written.
    pub(crate) fn set_vote(&self, vote: Vote) {
        self.lock().vote = Some(vote);
    }

    /// Caches entries, given with their encoded sizes, at the end of the log. Returns the truncation count to
    /// pass to [`LogCache::written`].
    pub fn append(&self, entries: Vec<(Entry, usize)>) -> u64 {
        let mut inner = self.lock();
        for (entry, bytes) in entries {
            if inner.entries.is_empty() {
                inner.first = entry.index();
            }
            inner.bytes += bytes;
            inner.entries.push_back((entry, bytes));
        }
        inner.truncations
    }

    /// Records that all entries before `next` are in the database. Does nothing if the log has been truncated
    /// since they were appended.
    pub fn written(&self, next: u64, truncations: u64) {
        let mut inner = self.lock();
        if truncations == inner.truncations {
            inner.written = inner.written.max(next);
            inner.evict();
        }
    }

    /// Removes the entries from index `from` on.
    pub fn truncate(&self, from: u64) {
        let mut inner = self.lock();
        while inner.entries.back().is_some_and(|(entry, _)| entry.index() >= from) {
            inner.bytes -= inner.entries.pop_back().map_or(0, |(_, bytes)| bytes);
        }
        inner.first = inner.first.min(from);
        inner.written = inner.written.min(from);
        inner.truncations += 1;
    }

    /// Removes the entries before index `next`.
    pub fn purge(&self, next: u64) {
        let mut inner = self.lock();
        while inner.entries.front().is_some_and(|(entry, _)| entry.index() < next) {
            inner.drop_first();
        }
        inner.first = inner.first.max(next);
        inner.log_start = inner.log_start.max(next);
    }

    fn lookup(&self, truncations: u64, from: u64, to: u64, bytes_max: usize) -> Lookup {
        let inner = self.lock();
        let from = from.max(inner.log_start);
        if truncations != inner.truncations {
            return Lookup::Truncated;
        }
        if from < to && from < inner.first {
            return Lookup::Database(from, to.min(inner.first));
        }
        let skipped = usize::try_from(from - inner.first.min(from)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let wanted = inner.entries.iter().skip(skipped).take_while(|(entry, size)| {
            let more = bytes < bytes_max && entry.index() < to;
            bytes += size;
            more
        });
        Lookup::Cached(wanted.map(|(entry, _)| entry.clone()).collect())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn evict(&mut self) {
        while self.bytes > KEPT_BYTES && self.first < self.written && !self.entries.is_empty() {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some((entry, bytes)) = self.entries.pop_front() {
            self.first = entry.index() + 1;
            self.bytes -= bytes;
        }
    }
}

impl Store {
    /// Reads the existing entries from index `from` up to but excluding `to`, all from one consistent state
    /// of the log. May stop early after about `bytes_max` bytes.
    pub async fn read(self: &Arc<Self>, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        'retry: loop {
            let truncations = self.cache.lock().truncations;
            let (mut read, mut next): (Vec<Entry>, u64) = (Vec::new(), from);
            loop {
                let (begin, end) = match self.cache.lookup(truncations, next, to, bytes_max) {
                    Lookup::Truncated => continue 'retry,
                    Lookup::Cached(rest) => {
                        if follows(&read, &rest) {
                            read.extend(rest);
                            return Ok(read);
                        }
                        continue 'retry;
                    }
                    Lookup::Database(begin, end) => (begin, end),
                };
                let store = self.clone();
                let older = runtime::run_blocking(move || {
                    let _no_removal = store.cache.in_database.read().unwrap_or_else(PoisonError::into_inner);
                    store.entries(begin..end, bytes_max)
                });
                let older = older.await??;
                if !follows(&read, &older) {
                    // Entries were purged between the two reads.
                    continue 'retry;
                }
                let has_enough = older.last().is_some_and(|last| last.index() + 1 < end);
                read.extend(older);
                if has_enough {
                    match self.cache.lock().truncations == truncations {
                        true => return Ok(read),
                        false => continue 'retry,
                    }
                }
                next = end;
            }
        }
    }

    /// Returns the log id of the stored entry at `index`.
    pub async fn log_id(self: &Arc<Self>, index: u64) -> Option<LogId> {
        self.read(index, index + 1, usize::MAX).await.ok()?.first().map(RaftEntry::log_id)
    }
}

fn follows(before: &[Entry], then: &[Entry]) -> bool {
    before.last().zip(then.first()).is_none_or(|(last, first)| last.index() + 1 == first.index())
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

    use super::*;
    use crate::store::log::LogStore;
    use crate::store::sync::SyncedByFlush;
    use crate::types::Proposal;

    /// Number of entries that survive each truncation. The entries are large, so some are read from the
    /// database.
    const KEPT: u64 = 10;
    const END: u64 = 40;

    fn entry(term: u64, index: u64) -> Entry {
        let content = vec![(term * 7 + index) as u8; 20_000];
        Entry::new(LogId::new_term_index(term, index), EntryPayload::Normal(Proposal::raw("0", &content)))
    }

    fn term(entry: &Entry) -> u64 {
        entry.log_id().committed_leader_id().term
    }

    /// Reads the log, as a replication stream of an earlier term would, while its tail is repeatedly
    /// replaced.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn reads_are_consistent_during_truncation() {
        let folder = tempfile::tempdir().expect("tempdir");
        Store::create(folder.path()).expect("create");
        let store = Store::open(folder.path(), Arc::new(SyncedByFlush), Box::new(())).expect("open").0;
        let mut log = LogStore::new(store.clone()).expect("log");
        log.blocking_append((0..END).map(|index| entry(1, index))).await.expect("append");
        let reader = store.clone();
        let reading = tokio::spawn(async move {
            let (mut newest, mut whole) = (0, 0);
            while newest < 30 {
                let read = reader.read(0, u64::MAX, usize::MAX).await.expect("no corruption and no gap");
                for (found, index) in read.iter().zip(0..) {
                    assert!(*found == entry(term(found), index), "index {index} is what was written");
                }
                let (kept, rest) = read.split_at(KEPT as usize);
                assert!(kept.iter().all(|entry| term(entry) == 1));
                newest = rest.first().map_or(newest, term);
                assert!(
                    rest.iter().all(|entry| term(entry) == newest),
                    "one read mixed entries from two states of the log"
                );
                whole += usize::from(read.len() as u64 == END);
            }
            whole
        });
        for term in 2..=30 {
            log.truncate_after(Some(LogId::new_term_index(1, KEPT - 1))).await.expect("cut");
            log.blocking_append((KEPT..END).map(|index| entry(term, index))).await.expect("append");
        }
        assert!(reading.await.expect("all reads were consistent") > 0);
    }
}
