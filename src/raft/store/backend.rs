//! The storage backend's interface: ordered key-value trees written in batches, a sync, and a small separate
//! file for the high-water mark. The daemon uses sled and a file (`sled_backend`). The simulation has its own
//! disk.

use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use super::StoreError;
use super::sync::{Queue, Worker};

/// The trees of a node's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tree {
    /// Log entries by big-endian index. The parts of a large entry follow it directly.
    Log,
    /// The vote, the commit index, the last purged log id and the generation.
    Meta,
    /// The header and the chunks of one snapshot.
    Snap,
}

/// Changes to one tree that are applied atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The pairs of a key range in key order, iterable from either end.
pub type Pairs<'a> = Box<dyn DoubleEndedIterator<Item = io::Result<Pair>> + Send + 'a>;

/// A key-value database.
///
/// A write is visible to reads at once, and durable after the next [`StorageBackend::sync`]. A crash keeps
/// everything durable plus a prefix of the later batches, in the order in which they were written across all
/// trees. No batch is partly kept.
pub trait StorageBackend: Send + Sync {
    fn get(&self, tree: Tree, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// Applies a batch atomically.
    fn write(&self, tree: Tree, batch: Batch) -> io::Result<()>;
    /// Returns the pairs between two keys.
    fn range(&self, tree: Tree, from: Bound<Vec<u8>>, to: Bound<Vec<u8>>) -> Pairs<'_>;
    /// Returns when everything written is durable. After an error, any unsynced write may be lost.
    fn sync(&self) -> io::Result<()>;
    /// Returns the size on disk, in bytes.
    fn bytes(&self) -> io::Result<u64>;
    /// Test hook, called when a `vote` or an `append` is reported as durable.
    fn promised(&self, what: &'static str);
}

/// A small fixed-size file that holds the two copies of the high-water mark.
pub trait MarkFile: Send {
    /// Reads the whole file.
    fn read(&self) -> io::Result<Vec<u8>>;
    /// Overwrites bytes at an offset. They are durable after the next [`MarkFile::sync`] at the latest.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns when everything written is durable.
    fn sync(&self) -> io::Result<()>;
}

/// A function that starts running a [`Worker`] and returns its job queue.
pub type StartQueue = Box<dyn FnOnce(Worker) -> io::Result<Box<dyn Queue>> + Send>;

/// A database that has been opened but not yet verified.
pub struct UnverifiedDatabase {
    /// The database's directory, for error messages.
    pub folder: PathBuf,
    pub base: Arc<dyn StorageBackend>,
    /// The file of the high-water mark.
    pub mark: Box<dyn MarkFile>,
    /// Starts the worker that writes and syncs.
    pub queue: StartQueue,
    /// The directory's lock, kept for as long as the database is open.
    pub guard: Box<dyn Send + Sync>,
}

impl Batch {
    /// Creates a batch that sets one key.
    pub fn single(key: &[u8], value: Vec<u8>) -> Self {
        Batch { changes: vec![(key.to_vec(), Some(value))] }
    }

    /// Adds or replaces a value.
    pub fn insert(&mut self, key: &[u8], value: Vec<u8>) {
        self.changes.push((key.to_vec(), Some(value)));
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        self.changes.push((key.to_vec(), None));
    }

    /// Returns the changes in order. A value of `None` removes the key.
    pub fn changes(self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        self.changes
    }
}

impl Tree {
    pub const ALL: [Tree; 3] = [Tree::Log, Tree::Meta, Tree::Snap];

    /// Returns the tree's name in the database.
    pub fn name(self) -> &'static str {
        match self {
            Tree::Log => "log",
            Tree::Meta => "meta",
            Tree::Snap => "snap",
        }
    }
}

/// Convenience methods for any backend.
impl dyn StorageBackend {
    /// Adds or replaces one value.
    pub(super) fn insert(&self, tree: Tree, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        self.write(tree, Batch::single(key, value))
    }

    /// Removes one key.
    pub(super) fn remove(&self, tree: Tree, key: &[u8]) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.remove(key);
        self.write(tree, batch)
    }

    /// Returns all pairs of a tree.
    pub(super) fn all(&self, tree: Tree) -> Pairs<'_> {
        self.range(tree, Bound::Unbounded, Bound::Unbounded)
    }
}

/// Creates a corruption error. Its kind, `InvalidData`, identifies it after it has passed through
/// `io::Result`.
pub(super) fn damaged(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => StoreError::Corrupt(error.to_string()),
            _ => StoreError::Io(error),
        }
    }
}
