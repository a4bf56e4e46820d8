//! The product's disk ports over a simulated disk: the key-value store, the high-water mark file, and the
//! sync thread. Syncs take simulated time.

use std::{
    io,
    ops::Bound,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use quorate_raft::{
    OpenError, Options,
    ports::{
        Batch, Directory, Disk, Job, MarkFile, Pairs, Queue, StorageBackend, Tree, UnverifiedDatabase, Worker,
    },
};

use super::sim_disk::{DiskFault, SimulatedDisk};
use crate::world::{POISON, Sim, World};

/// Free bytes on a healthy disk.
const FREE_BYTES: u64 = 1 << 40;

/// The `Disk` port of one process.
pub struct SimDisk {
    pub sim: Sim,
    pub node: u64,
    pub boot: u64,
    /// Identifies the data directory.
    pub incarnation: String,
    pub disk: Arc<SimulatedDisk>,
}

impl Disk for SimDisk {
    fn open(&self, options: &Options) -> Result<Directory, OpenError> {
        let path = options.data_dir.clone();
        let (free, needed) = (self.free_bytes().unwrap_or(0), options.free_bytes_min);
        if free < needed {
            return Err(OpenError::DiskFull { path, free, needed });
        }
        let (sim, node, boot, disk) = (self.sim.clone(), self.node, self.boot, self.disk.clone());
        let queue = move |worker| -> io::Result<Box<dyn Queue>> {
            let flush = Flush { worker: Some(worker), waiting: Vec::new(), busy: false };
            Ok(Box::new(SimQueue {
                sim,
                node,
                boot,
                shared: Arc::new(Shared { flush: Mutex::new(flush), disk }),
            }))
        };
        let found = UnverifiedDatabase {
            folder: PathBuf::from(format!("/node{}/{}", self.node, self.incarnation)),
            base: Arc::new(SimBase(self.disk.clone())),
            mark: Box::new(SimMarkFile(self.disk.clone())),
            queue: Box::new(queue),
            guard: Box::new(()),
        };
        Ok(Directory { incarnation: self.incarnation.clone(), found })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(match self.disk.query_free_space() {
            Some(DiskFault::Full) => 0,
            // Not full, but less than a leader needs.
            Some(DiskFault::Low) => 1 << 20,
            _ => FREE_BYTES,
        })
    }
}

struct SimBase(Arc<SimulatedDisk>);

impl StorageBackend for SimBase {
    fn get(&self, tree: Tree, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(tree, key))
    }

    fn write(&self, tree: Tree, batch: Batch) -> io::Result<()> {
        self.0.write(tree, batch)
    }

    fn range(&self, tree: Tree, from: Bound<Vec<u8>>, to: Bound<Vec<u8>>) -> Pairs<'_> {
        Box::new(self.0.range(tree, from, to).into_iter().map(Ok))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.end_sync()
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.0.bytes())
    }

    fn promised(&self, _: &'static str) {}
}

struct SimMarkFile(Arc<SimulatedDisk>);

impl MarkFile for SimMarkFile {
    fn read(&self) -> io::Result<Vec<u8>> {
        Ok(self.0.mark())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_mark(bytes, offset as usize);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_mark()
    }
}

/// The sync thread of one process: the waiting jobs, and whether a sync is running.
struct Flush {
    worker: Option<Worker>,
    waiting: Vec<Job>,
    busy: bool,
}

struct Shared {
    flush: Mutex<Flush>,
    disk: Arc<SimulatedDisk>,
}

struct SimQueue {
    sim: Sim,
    node: u64,
    boot: u64,
    shared: Arc<Shared>,
}

impl Queue for SimQueue {
    /// Writes the job immediately, even during another sync. A crash keeps only a prefix of unsynced writes,
    /// which also models jobs that the daemon's thread has not reached yet.
    fn push(&self, mut job: Job) -> Result<(), Job> {
        let idle = {
            let mut flush = self.shared.flush.lock().expect(POISON);
            let worker = flush.worker.as_mut().expect("the worker is absent only while it completes jobs");
            worker.write(std::slice::from_mut(&mut job));
            flush.waiting.push(job);
            !std::mem::replace(&mut flush.busy, true)
        };
        if idle {
            let (node, boot, shared) = (self.node, self.boot, self.shared.clone());
            self.sim.try_with(|world| world.begin_sync(node, boot, shared));
        }
        Ok(())
    }
}

impl World {
    /// Starts a sync for all waiting jobs, and completes them when it ends.
    fn begin_sync(&mut self, node: u64, boot: u64, shared: Arc<Shared>) {
        let jobs = std::mem::take(&mut shared.flush.lock().expect(POISON).waiting);
        shared.disk.begin_sync();
        let (max_ms, extra_ms) =
            self.nodes.get(&node).map_or((0, 0), |entry| (entry.sync_ms, entry.extra_sync_ms));
        let took = extra_ms + if max_ms == 0 { 0 } else { self.rng.range(0, max_ms + 1) };
        self.sync_began(node, boot, shared.disk.writes_vote(), took);
        self.process_after(node, boot, took, move |world| {
            let worker = shared.flush.lock().expect(POISON).worker.take();
            let mut worker = worker.expect("one sync at a time");
            worker.work(jobs);
            let more = {
                let mut flush = shared.flush.lock().expect(POISON);
                flush.worker = Some(worker);
                flush.busy = !flush.waiting.is_empty();
                flush.busy
            };
            if more {
                world.begin_sync(node, boot, shared);
            }
        });
    }
}
