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

use super::backend::{Base, Batch, StartQueue, Tree};
use super::high_water::{HighWater, MarkFile};
use super::log_cache::Recent;
use super::{PURGED, log, record};
use crate::raft::types::{LogId, Types, Vote};

/// The sync operation. Tests replace it to observe or delay syncs.
pub trait DurableSync: Send + Sync {
    /// Returns when everything written to `file`, sled's file in `folder`, is on the disk.
    fn sync(&self, folder: &Path, file: &File) -> io::Result<()>;

    /// Test hook, called when a `vote`, an `append` or a reply to a peer that depends on a sync is released.
    fn promised(&self, _what: &'static str) {}
}

/// The real sync, by `fdatasync`.
pub struct Fdatasync;

impl DurableSync for Fdatasync {
    fn sync(&self, _folder: &Path, file: &File) -> io::Result<()> {
        file.sync_data()
    }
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
}

/// A queued write and the waiter to notify when it is durable.
pub struct Job {
    work: Option<Work>,
    wait: Wait,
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

enum Wait {
    /// An append. `truncations` is the number of truncations before it.
    Append {
        last: Option<LogId>,
        cuts: u64,
        done: IOFlushed<Types>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    Plain {
        done: oneshot::Sender<io::Result<()>>,
    },
    Nobody,
}

/// A FIFO queue of jobs. Dropping it completes the queued jobs.
pub trait Queue: Send + Sync {
    /// Adds a job, or returns it if the store is closed.
    fn push(&self, job: Job) -> Result<(), Job>;
}

/// Maximum number of unfinished jobs. Further writers wait for a permit.
const PLACES: usize = 4096;

/// The handle for queueing writes.
pub struct Flusher {
    queue: Box<dyn Queue>,
    counters: Arc<Counters>,
    places: Arc<Semaphore>,
}

impl Flusher {
    /// Starts the worker for the database in `folder`. The worker reports written entries to `cache`.
    pub fn start(
        folder: &Path,
        backend: Arc<dyn Base>,
        mark: MarkFile,
        cache: Arc<Recent>,
        queue: StartQueue,
    ) -> io::Result<Self> {
        let counters = Arc::new(Counters::default());
        let worker = Worker {
            folder: folder.to_owned(),
            base: backend,
            mark,
            recent: cache,
            counters: counters.clone(),
            cuts: 0,
            failed: None,
        };
        Ok(Flusher { queue: queue(worker)?, counters, places: Arc::new(Semaphore::new(PLACES)) })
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
        if let Err(Wait::Append { done, .. }) =
            self.push(work, Wait::Append { last, cuts: truncations, done }).await
        {
            done.io_completed(Err(stopped()));
        }
    }

    /// Writes a vote and waits until it is durable.
    pub async fn vote(&self, record: Batch, vote: Vote) -> io::Result<()> {
        self.wait(Some(Work::Write(Tree::Meta, record)), |done| Wait::Vote { vote, done }).await
    }

    /// Waits until `work` and all earlier writes are durable.
    pub async fn all(&self, work: Option<Work>) -> io::Result<()> {
        self.wait(work, |done| Wait::Plain { done }).await
    }

    /// Queues a change without waiting for it to be written or synced.
    pub async fn write(&self, work: Work) -> io::Result<()> {
        self.push(Some(work), Wait::Nobody).await.map_err(|_| stopped())
    }

    pub fn stats(&self) -> SyncStats {
        SyncStats {
            count: self.counters.count.load(Ordering::Relaxed),
            last_us: self.counters.last_us.load(Ordering::Relaxed),
            max_us: self.counters.max_us.load(Ordering::Relaxed),
        }
    }

    /// Returns the number of completed batches and whether jobs are pending. If jobs are pending and the
    /// number stops growing, the disk has stalled.
    pub fn progress(&self) -> (u64, bool) {
        (self.counters.rounds.load(Ordering::Relaxed), self.places.available_permits() < PLACES)
    }

    async fn wait(
        &self,
        work: Option<Work>,
        wait: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Wait,
    ) -> io::Result<()> {
        let (done, completion) = oneshot::channel();
        if self.push(work, wait(done)).await.is_err() {
            return Err(stopped());
        }
        completion.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Queues a job, or returns its waiter if the store is closed.
    async fn push(&self, work: Option<Work>, wait: Wait) -> Result<(), Wait> {
        let _permit = self.places.clone().acquire_owned().await.expect("the semaphore is never closed");
        self.queue.push(Job { work, wait, _permit }).map_err(|job| job.wait)
    }
}

/// The worker that writes jobs, syncs them and notifies their waiters.
pub struct Worker {
    folder: std::path::PathBuf,
    base: Arc<dyn Base>,
    mark: MarkFile,
    recent: Arc<Recent>,
    counters: Arc<Counters>,
    /// Number of times that the log has been truncated.
    cuts: u64,
    failed: Option<(io::ErrorKind, String)>,
}

impl Worker {
    /// Writes the jobs' changes in order, without a sync. This is the first half of [`Worker::work`].
    pub fn write(&mut self, batch: &mut [Job]) {
        for work in batch.iter_mut().filter_map(|job| job.work.take()) {
            let result = if self.failed.is_none() { self.change(work) } else { Ok(()) };
            self.note(result);
        }
    }

    /// Writes the jobs, syncs once if any has a waiter, and completes them.
    pub fn work(&mut self, mut batch: Vec<Job>) {
        self.write(&mut batch);
        if batch.iter().any(|job| !matches!(job.wait, Wait::Nobody)) {
            self.make_durable(&batch);
        }
        for job in batch {
            self.complete(job.wait);
        }
        self.counters.rounds.fetch_add(1, Ordering::Relaxed);
    }

    fn change(&mut self, work: Work) -> io::Result<()> {
        match work {
            Work::Write(tree, batch) => self.base.write(tree, batch),
            Work::Append(entries, last, truncations) => {
                self.base.write(Tree::Log, entries)?;
                self.recent.written(last.map_or(0, |last| last.index() + 1), truncations);
                Ok(())
            }
            Work::Cut(last) => self.cut(last),
            Work::Purge(upto) => {
                self.base.insert(Tree::Meta, PURGED, record::encode(PURGED, &upto)?)?;
                // The marker and the entries are in different trees, so only this sync guarantees that the
                // marker reaches the disk first.
                self.base.sync()?;
                self.remove(0, Some(upto.index() + 1))
            }
        }
    }

    /// Truncates the log. The high-water mark is lowered durably first, so that it is never ahead of the log.
    fn cut(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.cuts += 1;
        let mut mark = self.mark.get();
        if mark.last > last.as_ref().map(HighWater::of_log) {
            mark.last = last.as_ref().map(HighWater::of_log);
            self.mark.set(mark)?;
            self.mark.sync()?;
        }
        self.remove(last.map_or(0, |last| last.index() + 1), None)
    }

    fn remove(&self, from: u64, to: Option<u64>) -> io::Result<()> {
        let _nobody_reads = self.recent.in_database.write().unwrap_or_else(PoisonError::into_inner);
        log::remove(&*self.base, from, to)
    }

    fn make_durable(&mut self, batch: &[Job]) {
        if self.failed.is_some() {
            return;
        }
        let begun = Instant::now();
        let result = self.base.sync().and_then(|()| self.raise_mark(batch));
        let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.counters.count.fetch_add(1, Ordering::Relaxed);
        self.counters.last_us.store(took, Ordering::Relaxed);
        self.counters.max_us.fetch_max(took, Ordering::Relaxed);
        self.note(result);
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            tracing::error!(folder = %self.folder.display(), %error, "writing to the Raft log failed; this node will stop");
            self.failed = Some((error.kind(), format!("{}: write failed: {error}", self.folder.display())));
        }
    }

    fn raise_mark(&mut self, batch: &[Job]) -> io::Result<()> {
        let mut mark = self.mark.get();
        for job in batch {
            match &job.wait {
                // An append that was followed by a truncation may no longer be in the log, so it does not
                // count.
                Wait::Append { last: Some(last), cuts: truncations, .. } if *truncations == self.cuts => {
                    mark.last = Some(HighWater::of_log(last));
                }
                Wait::Vote { vote, .. } => mark.vote = Some(HighWater::of_vote(vote)),
                Wait::Append { .. } | Wait::Plain { .. } | Wait::Nobody => {}
            }
        }
        if mark != self.mark.get() { self.mark.set(mark) } else { Ok(()) }
    }

    fn complete(&self, wait: Wait) {
        let result = match &self.failed {
            None => Ok(()),
            Some((kind, what)) => Err(io::Error::new(*kind, what.clone())),
        };
        match wait {
            Wait::Append { done, .. } => {
                self.base.promised("append");
                done.io_completed(result);
            }
            Wait::Vote { done, .. } => {
                self.base.promised("vote");
                // The waiter may have been dropped, which does not affect durability.
                let _ = done.send(result);
            }
            Wait::Plain { done } => {
                let _ = done.send(result);
            }
            Wait::Nobody => {}
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the store is closed")
}
