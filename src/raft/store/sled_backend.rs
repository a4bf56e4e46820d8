//! The sled backend and its writer thread. This is the only module that uses sled.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::backend::{Batch, MarkFile, Pairs, StorageBackend, Tree, UnverifiedDatabase, damaged};
use super::sync::{DurableSync, Job, Queue, Worker};
use super::{StoreError, catch_sled_panic, high_water};

/// Size of sled's page cache. sled fills it with every page that is written, although frequent reads are served by
/// `log_cache`.
const CACHE_BYTES: u64 = 2 * 1024 * 1024;

/// How long to retry while sled's file lock is still held after its owner has closed the database.
const LOCK_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// File name of the high-water mark.
pub(crate) const HIGH_WATER_FILE: &str = "mark";

/// An open database.
struct SledBackend {
    log: sled::Tree,
    meta: sled::Tree,
    snap: sled::Tree,
    db: sled::Db,
    folder: PathBuf,
    /// A second handle to sled's file, for [`DurableSync`].
    file: File,
    disk: Arc<dyn DurableSync>,
}

/// Creates an empty database in `folder`, which must exist and be empty. The database is durable on return.
pub fn create(folder: &Path) -> Result<(), StoreError> {
    let mark = OpenOptions::new().write(true).create_new(true).open(folder.join(HIGH_WATER_FILE))?;
    mark.write_all_at(&high_water::blank(), 0)?;
    let db = open_sled(folder)?;
    for tree in Tree::ALL {
        db.open_tree(tree.name()).map_err(to_io_error)?;
    }
    db.flush().map_err(to_io_error)?;
    drop((db, mark));
    for file in std::fs::read_dir(folder)? {
        File::open(file?.path())?.sync_all()?;
    }
    File::open(folder)?.sync_all()?;
    Ok(())
}

/// Opens a database made by [`create`]. `guard` is kept for as long as the database is open.
pub(crate) fn open_existing(
    folder: &Path,
    disk: Arc<dyn DurableSync>,
    guard: Box<dyn Send + Sync>,
) -> Result<UnverifiedDatabase, StoreError> {
    if !folder.join("db").is_file() {
        return Err(StoreError::Corrupt(format!("{} is missing", folder.join("db").display())));
    }
    let mark = OpenOptions::new().read(true).write(true).open(folder.join(HIGH_WATER_FILE));
    let mark = mark.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => StoreError::Corrupt("its high-water mark is missing".to_owned()),
        _ => error.into(),
    })?;
    let file = File::open(folder.join("db"))?;
    // sled relies on the data and the index that it finds, so what a killed process has left must not vanish afterwards.
    file.sync_data()?;
    remove_unfinished_index(folder)?;
    File::open(folder)?.sync_all()?;
    let db = open_sled(folder)?;
    if !db.was_recovered() {
        return Err(StoreError::Corrupt(
            "the database is empty, though this directory was in use".to_owned(),
        ));
    }
    let open = |tree: Tree| db.open_tree(tree.name()).map_err(to_io_error);
    let (log, meta, snap) =
        catch_sled_panic(|| Ok((open(Tree::Log)?, open(Tree::Meta)?, open(Tree::Snap)?)))?;
    let folder = folder.to_owned();
    Ok(UnverifiedDatabase {
        base: Arc::new(SledBackend { log, meta, snap, db, folder: folder.clone(), file, disk }),
        mark: Box::new(mark),
        queue: Box::new(|worker| Ok(Box::new(WriterThread::start(worker)?))),
        folder,
        guard,
    })
}

/// Removes an index file that sled had not finished writing, which it would read in place of the finished one. The index
/// only shortens the replay of sled's log.
fn remove_unfinished_index(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if quorate_sled_sync::is_unfinished_index(&path) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

impl SledBackend {
    fn tree(&self, tree: Tree) -> &sled::Tree {
        match tree {
            Tree::Log => &self.log,
            Tree::Meta => &self.meta,
            Tree::Snap => &self.snap,
        }
    }
}

impl StorageBackend for SledBackend {
    fn get(&self, tree: Tree, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.tree(tree).get(key).map_err(to_io_error)?.map(|value| value.to_vec()))
    }

    fn write(&self, tree: Tree, batch: Batch) -> io::Result<()> {
        let mut changes = batch.changes();
        // A single change is atomic anyway, so avoid the overhead of a sled batch.
        if let [(key, value)] = &mut changes[..] {
            return match value.take() {
                Some(value) => self.tree(tree).insert(key, value),
                None => self.tree(tree).remove(key),
            }
            .map(drop)
            .map_err(to_io_error);
        }
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        self.tree(tree).apply_batch(batch).map_err(to_io_error)
    }

    fn range(&self, tree: Tree, from: Bound<Vec<u8>>, to: Bound<Vec<u8>>) -> Pairs<'_> {
        let pairs = self.tree(tree).range::<Vec<u8>, _>((from, to));
        Box::new(pairs.map(|pair| {
            let (key, value) = pair.map_err(to_io_error)?;
            Ok((key.to_vec(), value.to_vec()))
        }))
    }

    fn sync(&self) -> io::Result<()> {
        let bytes = self.db.flush().map_err(to_io_error)?;
        if cfg!(target_os = "linux") && bytes > 0 && !quorate_sled_sync::was_called() {
            return Err(io::Error::other("this program was linked without durable syncs"));
        }
        self.disk.sync(&self.folder, &self.file)
    }

    fn bytes(&self) -> io::Result<u64> {
        self.db.size_on_disk().map_err(to_io_error)
    }

    fn promised(&self, what: &'static str) {
        self.disk.promised(what);
    }
}

impl MarkFile for File {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; high_water::BYTES];
        self.read_exact_at(&mut bytes, 0).map_err(|error| damaged(error.to_string()))?;
        Ok(bytes)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The writer thread. It takes all queued jobs and processes them together, so the busier the log is, the
/// more writers share one sync. Dropping it completes the queued jobs and joins the thread. The `Flusher`
/// limits the length of the queue.
struct WriterThread {
    queue: Mutex<Option<Sender<Job>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl WriterThread {
    fn start(worker: Worker) -> io::Result<Self> {
        let (queue, jobs) = channel();
        let thread =
            std::thread::Builder::new().name("quorate-fsync".to_owned()).spawn(move || run(worker, &jobs))?;
        Ok(WriterThread { queue: Mutex::new(Some(queue)), thread: Mutex::new(Some(thread)) })
    }
}

fn run(mut worker: Worker, jobs: &Receiver<Job>) {
    while let Ok(first) = jobs.recv() {
        worker.work(std::iter::once(first).chain(jobs.try_iter()).collect());
    }
}

impl Queue for WriterThread {
    fn push(&self, job: Job) -> Result<(), Job> {
        match &*self.queue.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(queue) => queue.send(job).map_err(|error| error.0),
            None => Err(job),
        }
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // If the thread panicked, the panic has already been reported.
            let _ = thread.join();
        }
    }
}

fn open_sled(folder: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(folder)
        .segment_size(512 * 1024)
        .cache_capacity(CACHE_BYTES)
        // This only drives sled's housekeeping. The flusher syncs whatever must be durable.
        .flush_every_ms(Some(1000));
    let began = Instant::now();
    loop {
        match catch_sled_panic(|| Ok(config.open().map_err(to_io_error)?)) {
            Err(StoreError::Io(error)) if is_locked(&error) && began.elapsed() < LOCK_RETRY_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_TIMEOUT / 100);
            }
            opened => return opened,
        }
    }
}

/// Returns whether sled failed to lock its file, which sled reports only in the error's text. The directory's
/// own lock has already excluded other nodes, but a child process that was forked while the database was open
/// holds sled's lock until it calls exec.
fn is_locked(error: &io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

fn to_io_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } | sled::Error::ReportableBug(_) => damaged(error.to_string()),
        other => other.into(),
    }
}
