//! The write path: how changes reach the database, become durable, and are acknowledged.
//!
//! Each write is a [`Job`] in a [`Queue`], so a stalled disk blocks only the tasks that wait for a job. A
//! [`Worker`] takes all queued jobs, writes them in order, syncs once, and then completes them all. After a
//! failed write or sync, nothing is certainly durable (the kernel drops the dirty pages), so every later job
//! fails too.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use openraft::storage::IOFlushed;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::backend::{Batch, StartQueue, StorageBackend, Tree};
use super::high_water::{HighWater, HighWaterFile};
use super::log_cache::LogCache;
use super::{PURGED, log, record};
use crate::types::{LogId, Types, Vote};

/// The last step of a sync, after sled's flush. Tests replace it to observe or delay syncs.
pub trait DurableSync: Send + Sync {
    /// Returns when everything written to `file`, sled's file in `folder`, is on the disk.
    fn sync(&self, folder: &Path, file: &File) -> io::Result<()>;

    /// Test hook, called when a `vote`, an `append` or a reply to a peer that depends on a sync is released.
    fn promised(&self, what: &'static str);
}

/// The real last step, which has nothing to do: sled's flush has called `fdatasync` (`quorate_sled_sync`).
pub struct SyncedByFlush;

impl DurableSync for SyncedByFlush {
    fn sync(&self, _folder: &Path, _file: &File) -> io::Result<()> {
        Ok(())
    }

    fn promised(&self, _: &'static str) {}
}

/// The number and duration of disk syncs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncStats {
    /// Number of syncs since startup.
    pub count: u64,
    /// Duration of the last sync, in microseconds.
    pub last_us: u64,
    /// Duration of the slowest sync since startup, in microseconds.
    pub max_us: u64,
}

#[derive(Default)]
struct Counters {
    rounds: AtomicU64,
    count: AtomicU64,
    last_us: AtomicU64,
    max_us: AtomicU64,
    /// The durations of the last syncs, as a ring.
    recent_us: [AtomicU64; 9],
}

/// A queued write and the waiter to notify when it is durable.
pub struct Job {
    work: Option<Work>,
    wait: Waiter,
    /// The job's share of the queue's capacity, released when the job is dropped.
    _permit: OwnedSemaphorePermit,
}

/// A change to the database.
pub enum Work {
    /// Applies a batch to a tree.
    Write(Tree, Batch),
    /// Appends log entries. The other fields are the last log id and the number of earlier truncations.
    Append(Batch, Option<LogId>, u64),
    /// Truncates the log after this log id.
    Cut(Option<LogId>),
    /// Purges the log up to and including this log id.
    Purge(LogId),
}

enum Waiter {
    /// An append. `truncations` is the number of truncations before it.
    Append {
        last: Option<LogId>,
        truncations: u64,
        done: IOFlushed<Types>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    Other {
        done: oneshot::Sender<io::Result<()>>,
    },
    Detached,
}

/// A FIFO queue of jobs. Dropping it completes the queued jobs.
pub trait Queue: Send + Sync {
    /// Adds a job, or returns it if the store is closed.
    fn push(&self, job: Job) -> Result<(), Job>;
}

/// Maximum number of unfinished jobs. Further writers wait for a permit.
const JOBS_MAX: usize = 4096;

/// The handle for queueing writes.
pub struct Flusher {
    queue: Box<dyn Queue>,
    counters: Arc<Counters>,
    permits: Arc<Semaphore>,
}

impl Flusher {
    /// Starts the worker for the database in `folder`. The worker reports written entries to `cache`.
    pub fn start(
        folder: &Path,
        backend: Arc<dyn StorageBackend>,
        mark: HighWaterFile,
        cache: Arc<LogCache>,
        queue: StartQueue,
    ) -> io::Result<Self> {
        let counters = Arc::new(Counters::default());
        let worker = Worker {
            folder: folder.to_owned(),
            backend,
            mark,
            cache,
            counters: counters.clone(),
            truncations: 0,
            failed: None,
        };
        Ok(Flusher { queue: queue(worker)?, counters, permits: Arc::new(Semaphore::new(JOBS_MAX)) })
    }

    /// Queues log entries that end with `last`. `done` is completed when they are durable.
    pub async fn append(
        &self,
        entries: Batch,
        last: Option<LogId>,
        truncations: u64,
        done: IOFlushed<Types>,
    ) {
        let work = Some(Work::Append(entries, last, truncations));
        if let Err(Waiter::Append { done, .. }) =
            self.push(work, Waiter::Append { last, truncations, done }).await
        {
            done.io_completed(Err(stopped()));
        }
    }

    /// Writes a vote and waits until it is durable.
    pub async fn vote(&self, record: Batch, vote: Vote) -> io::Result<()> {
        self.wait(Some(Work::Write(Tree::Meta, record)), |done| Waiter::Vote { vote, done }).await
    }

    /// Waits until `work` and all earlier writes are durable.
    pub async fn flush(&self, work: Option<Work>) -> io::Result<()> {
        self.wait(work, |done| Waiter::Other { done }).await
    }

    /// Queues a change without waiting for it to be written or synced.
    pub async fn write(&self, work: Work) -> io::Result<()> {
        self.push(Some(work), Waiter::Detached).await.map_err(|_| stopped())
    }

    pub(crate) fn stats(&self) -> SyncStats {
        SyncStats {
            count: self.counters.count.load(Ordering::Relaxed),
            last_us: self.counters.last_us.load(Ordering::Relaxed),
            max_us: self.counters.max_us.load(Ordering::Relaxed),
        }
    }

    /// Returns the median duration of the last syncs, in microseconds. One slow sync does not change it.
    pub fn typical_us(&self) -> u64 {
        let mut recent_us = self.counters.recent_us.each_ref().map(|us| us.load(Ordering::Relaxed));
        recent_us.sort_unstable();
        recent_us[recent_us.len() / 2]
    }

    /// Returns the number of completed batches and whether jobs are pending. If jobs are pending and the
    /// number stops growing, the disk has stalled.
    pub fn progress(&self) -> (u64, bool) {
        (self.counters.rounds.load(Ordering::Relaxed), self.permits.available_permits() < JOBS_MAX)
    }

    async fn wait(
        &self,
        work: Option<Work>,
        wait: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Waiter,
    ) -> io::Result<()> {
        let (done, completion) = oneshot::channel();
        if self.push(work, wait(done)).await.is_err() {
            return Err(stopped());
        }
        completion.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Queues a job, or returns its waiter if the store is closed.
    async fn push(&self, work: Option<Work>, wait: Waiter) -> Result<(), Waiter> {
        let _permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        self.queue.push(Job { work, wait, _permit }).map_err(|job| job.wait)
    }
}

/// The worker that writes jobs, syncs them and notifies their waiters.
pub struct Worker {
    folder: std::path::PathBuf,
    backend: Arc<dyn StorageBackend>,
    mark: HighWaterFile,
    cache: Arc<LogCache>,
    counters: Arc<Counters>,
    /// Number of times that the log has been truncated.
    truncations: u64,
    failed: Option<(io::ErrorKind, String)>,
}

impl Worker {
    /// Writes the jobs' changes in order, without a sync. This is the first half of [`Worker::work`].
    pub fn write(&mut self, batch: &mut [Job]) {
        for work in batch.iter_mut().filter_map(|job| job.work.take()) {
            let result = if self.failed.is_none() { self.change(work) } else { Ok(()) };
            self.record_failure(result);
        }
    }

    /// Writes the jobs, syncs once if any has a waiter, and completes them.
    pub fn work(&mut self, mut batch: Vec<Job>) {
        self.write(&mut batch);
        if batch.iter().any(|job| !matches!(job.wait, Waiter::Detached)) {
            self.make_durable(&batch);
        }
        for job in batch {
            self.complete(job.wait);
        }
        self.counters.rounds.fetch_add(1, Ordering::Relaxed);
    }

    fn change(&mut self, work: Work) -> io::Result<()> {
        match work {
            Work::Write(tree, batch) => self.backend.write(tree, batch),
            Work::Append(entries, last, truncations) => {
                self.backend.write(Tree::Log, entries)?;
                self.cache.written(last.map_or(0, |last| last.index() + 1), truncations);
                Ok(())
            }
            Work::Cut(last) => self.truncate(last),
            Work::Purge(upto) => {
                self.backend.insert(Tree::Meta, PURGED, record::encode(PURGED, &upto)?)?;
                // The marker and the entries are in different trees, so only this sync guarantees that the
                // marker reaches the disk first.
                self.backend.sync()?;
                self.remove(0, Some(upto.index() + 1))
            }
        }
    }

    /// Truncates the log. The high-water mark is lowered durably first, so that it is never ahead of the log.
    fn truncate(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.truncations += 1;
        let mut mark = self.mark.get();
        if mark.last > last.as_ref().map(HighWater::log_fields) {
            mark.last = last.as_ref().map(HighWater::log_fields);
            self.mark.set(mark)?;
            self.mark.sync()?;
        }
        self.remove(last.map_or(0, |last| last.index() + 1), None)
    }

    fn remove(&self, from: u64, to: Option<u64>) -> io::Result<()> {
        let _nobody_reads = self.cache.in_database.write().unwrap_or_else(PoisonError::into_inner);
        log::remove(&*self.backend, from, to)
    }

    fn make_durable(&mut self, batch: &[Job]) {
        if self.failed.is_some() {
            return;
        }
        let begun = Instant::now();
        let result = self.backend.sync().and_then(|()| self.raise_high_water_mark(batch));
        let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        let (earlier, recent_us) =
            (self.counters.count.fetch_add(1, Ordering::Relaxed), &self.counters.recent_us);
        recent_us[(earlier % recent_us.len() as u64) as usize].store(took, Ordering::Relaxed);
        self.counters.last_us.store(took, Ordering::Relaxed);
        self.counters.max_us.fetch_max(took, Ordering::Relaxed);
        self.record_failure(result);
    }

    fn record_failure(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            tracing::error!(folder = %self.folder.display(), %error, "writing to the Raft log failed; this node will stop");
            self.failed = Some((error.kind(), format!("{}: write failed: {error}", self.folder.display())));
        }
    }

    fn raise_high_water_mark(&mut self, batch: &[Job]) -> io::Result<()> {
        let mut mark = self.mark.get();
        for job in batch {
            match &job.wait {
                // An append that was followed by a truncation may no longer be in the log, so it does not
                // count.
                Waiter::Append { last: Some(last), truncations, .. } if *truncations == self.truncations => {
                    mark.last = Some(HighWater::log_fields(last));
                }
                Waiter::Vote { vote, .. } => mark.vote = Some(HighWater::vote_fields(vote)),
                Waiter::Append { .. } | Waiter::Other { .. } | Waiter::Detached => {}
            }
        }
        if mark != self.mark.get() { self.mark.set(mark) } else { Ok(()) }
    }

    fn complete(&self, wait: Waiter) {
        let result = match &self.failed {
            None => Ok(()),
            Some((kind, what)) => Err(io::Error::new(*kind, what.clone())),
        };
        match wait {
            Waiter::Append { done, .. } => {
                self.backend.promised("append");
                done.io_completed(result);
            }
            Waiter::Vote { done, .. } => {
                self.backend.promised("vote");
                // The waiter may have been dropped, which does not affect durability.
                let _ = done.send(result);
            }
            Waiter::Other { done } => {
                let _ = done.send(result);
            }
            Waiter::Detached => {}
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the store is closed")
}
