//! A node's simulated disk: what is written, what is durable, and what survives a crash.
//!
//! Batches form one sequence across all trees. A process crash keeps a prefix of the unsynced batches, each
//! whole (sled holds the rest in its own memory). A power loss may keep a shorter prefix. Independently, it
//! keeps a prefix of the writes to the high-water mark file, and may tear the next one. The seed decides the
//! lengths. Data that survived a process crash unsynced is still not durable, and a later power loss may
//! discard it.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Bound,
    sync::{Mutex, MutexGuard},
};

use quorate_raft::ports::{Batch, Pair, Tree, blank_mark};

use crate::{rng::Rng, world::POISON};

/// A disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Syncs fail, leaving it unknown what was written.
    Errors,
    /// Nothing more can be written.
    Full,
    /// The disk is nearly full.
    Low,
}

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// SIGKILL: the kernel keeps the writes that it has received.
    Process,
    /// The machine loses its power.
    Power,
}

/// What a crash discarded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lost {
    /// Batches that were written and not synced.
    pub batches: usize,
    /// Whether one of those batches had a vote.
    pub vote: bool,
    /// Number of log entries in those batches.
    pub entries: usize,
    /// Whether the high-water mark file has a half-written copy.
    pub torn: bool,
}

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

/// An unsynced batch, with the previous values needed to revert it.
struct UnsyncedBatch {
    tree: Tree,
    before: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

struct Inner {
    trees: BTreeMap<Tree, Content>,
    unsynced: VecDeque<UnsyncedBatch>,
    /// Number of unsynced batches that a killed process left in the kernel's cache.
    with_kernel: usize,
    /// Number of unsynced batches that the running sync covers.
    syncing: Option<usize>,
    /// The high-water mark file: its current contents, its unsynced writes by offset, and its durable
    /// contents.
    mark: Vec<u8>,
    mark_unsynced: Vec<(usize, Vec<u8>)>,
    mark_durable: Vec<u8>,
    fault: Option<DiskFault>,
    /// Whether an operation has run into the fault.
    fault_hit: bool,
}

/// A simulated disk, shared by the node and the process that has it open.
pub struct SimulatedDisk {
    inner: Mutex<Inner>,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        let inner = Inner {
            trees: Tree::ALL.into_iter().map(|tree| (tree, Content::new())).collect(),
            unsynced: VecDeque::new(),
            with_kernel: 0,
            syncing: None,
            mark: blank_mark().to_vec(),
            mark_unsynced: Vec::new(),
            mark_durable: blank_mark().to_vec(),
            fault: None,
            fault_hit: false,
        };
        Self { inner: Mutex::new(inner) }
    }
}

impl SimulatedDisk {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect(POISON)
    }

    /// Sets or clears the disk fault. Returns whether an operation ran into the previous one.
    pub fn set_fault(&self, fault: Option<DiskFault>) -> bool {
        let mut inner = self.lock();
        inner.fault = fault;
        std::mem::take(&mut inner.fault_hit)
    }

    /// Returns the current disk fault.
    pub fn fault(&self) -> Option<DiskFault> {
        self.lock().fault
    }

    /// Returns the current disk fault for a free-space query, which counts as running into a full or nearly
    /// full disk.
    pub fn query_free_space(&self) -> Option<DiskFault> {
        let mut inner = self.lock();
        inner.fault_hit |= matches!(inner.fault, Some(DiskFault::Full | DiskFault::Low));
        inner.fault
    }

    /// Returns a value, synced or not.
    pub fn get(&self, tree: Tree, key: &[u8]) -> Option<Vec<u8>> {
        self.lock().trees[&tree].get(key).cloned()
    }

    /// Returns the key-value pairs in a range, synced or not.
    pub fn range(&self, tree: Tree, from: Bound<Vec<u8>>, to: Bound<Vec<u8>>) -> Vec<Pair> {
        let inner = self.lock();
        inner.trees[&tree].range((from, to)).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Writes a batch atomically.
    pub fn write(&self, tree: Tree, batch: Batch) -> io::Result<()> {
        let mut inner = self.lock();
        if inner.fault == Some(DiskFault::Full) {
            inner.fault_hit = true;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the simulated disk"));
        }
        let content = inner.trees.get_mut(&tree).expect("every tree exists");
        let mut before = Vec::new();
        for (key, value) in batch.changes() {
            let old = match value {
                Some(value) => content.insert(key.clone(), value),
                None => content.remove(&key),
            };
            before.push((key, old));
        }
        inner.unsynced.push_back(UnsyncedBatch { tree, before });
        Ok(())
    }

    /// Returns the total size of all keys and values.
    pub fn bytes(&self) -> u64 {
        let inner = self.lock();
        let pairs = inner.trees.values().flatten();
        pairs.map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    /// Returns the last synced value of a key.
    pub fn durable(&self, tree: Tree, key: &[u8]) -> Option<Vec<u8>> {
        let inner = self.lock();
        let of_tree = inner.unsynced.iter().filter(|written| written.tree == tree);
        let mut changes = of_tree.flat_map(|written| &written.before);
        match changes.find(|(changed, _)| changed == key) {
            Some((_, before)) => before.clone(),
            None => inner.trees[&tree].get(key).cloned(),
        }
    }

    /// Returns whether a vote is among the unsynced writes.
    pub fn writes_vote(&self) -> bool {
        let changes = |written: &UnsyncedBatch| {
            written.tree == Tree::Meta && written.before.iter().any(|(key, _)| key == b"vote")
        };
        self.lock().unsynced.iter().any(changes)
    }

    /// Begins a sync that covers everything written so far.
    pub fn begin_sync(&self) {
        let mut inner = self.lock();
        inner.syncing = Some(inner.unsynced.len());
    }

    /// Completes a sync. Without a preceding `begin_sync`, it covers all writes.
    pub fn end_sync(&self) -> io::Result<()> {
        let mut inner = self.lock();
        let covered = inner.syncing.take().unwrap_or(inner.unsynced.len());
        match inner.fault {
            Some(DiskFault::Errors) => {
                inner.fault_hit = true;
                Err(io::Error::other("the simulated disk fails (EIO)"))
            }
            _ => {
                inner.unsynced.drain(..covered);
                inner.with_kernel = inner.with_kernel.saturating_sub(covered);
                Ok(())
            }
        }
    }

    /// Returns the contents of the high-water mark file, synced or not.
    pub fn mark(&self) -> Vec<u8> {
        self.lock().mark.clone()
    }

    /// Writes into the high-water mark file.
    pub fn write_mark(&self, bytes: &[u8], offset: usize) {
        let mut inner = self.lock();
        inner.mark[offset..offset + bytes.len()].copy_from_slice(bytes);
        inner.mark_unsynced.push((offset, bytes.to_vec()));
    }

    /// Makes the high-water mark file durable.
    pub fn sync_mark(&self) -> io::Result<()> {
        let mut inner = self.lock();
        if inner.fault == Some(DiskFault::Errors) {
            return Err(io::Error::other("the simulated disk fails (EIO)"));
        }
        inner.mark_durable = inner.mark.clone();
        inner.mark_unsynced.clear();
        Ok(())
    }

    /// Simulates a crash of the process that has the disk open.
    pub fn crash(&self, crash: Crash, rng: &mut Rng) -> Lost {
        let mut inner = self.lock();
        inner.syncing = None;
        let mut lost = Lost::default();
        let min_kept = if crash == Crash::Process { inner.with_kernel } else { 0 };
        let kept = rng.range(min_kept as u64, inner.unsynced.len() as u64 + 1) as usize;
        while inner.unsynced.len() > kept {
            let written = inner.unsynced.pop_back().expect("more than are kept");
            lost.note(&written);
            inner.undo(written);
        }
        inner.with_kernel = kept;
        if crash == Crash::Power {
            // Whatever survived the power loss is durable.
            inner.unsynced.clear();
            inner.with_kernel = 0;
            lost.torn = inner.tear_mark(rng);
        }
        lost
    }
}

impl Inner {
    fn undo(&mut self, written: UnsyncedBatch) {
        let content = self.trees.get_mut(&written.tree).expect("every tree exists");
        for (key, before) in written.before.into_iter().rev() {
            match before {
                Some(value) => content.insert(key, value),
                None => content.remove(&key),
            };
        }
    }

    /// Keeps a random prefix of the unsynced high-water mark writes. Returns whether the next write was torn.
    fn tear_mark(&mut self, rng: &mut Rng) -> bool {
        let writes = std::mem::take(&mut self.mark_unsynced);
        let kept = rng.range(0, writes.len() as u64 + 1) as usize;
        let mut content = self.mark_durable.clone();
        for (offset, bytes) in &writes[..kept] {
            content[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        let torn = writes.get(kept).filter(|_| rng.chance(30));
        if let Some((offset, bytes)) = torn {
            let half = rng.range(1, bytes.len() as u64) as usize;
            content[*offset..offset + half].copy_from_slice(&bytes[..half]);
        }
        let torn = torn.is_some();
        self.mark = content.clone();
        self.mark_durable = content;
        torn
    }
}

impl Lost {
    fn note(&mut self, written: &UnsyncedBatch) {
        self.batches += 1;
        let added = written.before.iter().filter(|(_, before)| before.is_none()).count();
        match written.tree {
            Tree::Log => self.entries += added,
            Tree::Meta => self.vote |= written.before.iter().any(|(key, _)| key == b"vote"),
            Tree::Snap => {}
        }
    }
}
