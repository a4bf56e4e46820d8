//! The data directory: its owner, its lock and its integrity checks.
//!
//! ```text
//! DIR/LOCK            held by the process that uses it
//! DIR/identity.json   format, group, node id, incarnation, and which sub-directory holds the database
//! DIR/raft-XXXXXXXX/  sled's database and the high-water mark
//! ```
//!
//! `identity.json` is replaced atomically, and a database is valid only if that file names it. A crash during
//! creation (state `creating`) leaves a database that was never used, so it is simply created again.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock, statvfs};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Store, StoreError, sled_backend};
use crate::error::OpenError;
use crate::options::Options;
use crate::ports::{Directory, Disk};

/// Newest format of a data directory that this program reads and writes.
pub const FORMAT: u32 = 1;

pub(crate) const IDENTITY: &str = "identity.json";
const LOCK: &str = "LOCK";
/// The mode of the directories.
const PRIVATE: u32 = 0o700;

/// The content of `identity.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The format of everything in the directory.
    pub format: u32,
    /// The Quorate version that wrote this file.
    pub version: String,
    pub group: String,
    pub node_id: u64,
    /// A random id, chosen when the directory was created (P9).
    pub incarnation: String,
    /// The name of the database's subdirectory.
    pub database: String,
    /// Whether the database has been completely created.
    pub state: CreationState,
}

/// The progress of creating a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CreationState {
    /// The directory has never been used and may be created again.
    Creating,
    /// In use.
    Ready,
}

/// A data directory that this process has locked.
pub struct DataDir {
    path: PathBuf,
    lock: File,
}

impl Identity {
    /// Returns the identity for a new directory, with a new incarnation.
    pub fn fresh(options: &Options) -> Self {
        let incarnation = uuid::Uuid::new_v4().simple().to_string();
        Identity {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            group: options.group.clone(),
            node_id: options.node_id,
            database: format!("raft-{}", &incarnation[..8]),
            incarnation,
            state: CreationState::Creating,
        }
    }
}

impl DataDir {
    /// Locks the directory, creating it if it does not exist.
    pub fn lock(options: &Options) -> Result<Self, OpenError> {
        let path = options.data_dir.clone();
        let parents = path.parent().map_or(Ok(()), fs::create_dir_all);
        let created = parents.and_then(|()| DirBuilder::new().recursive(true).mode(PRIVATE).create(&path));
        created.map_err(|source| unwritable(&path, "create the directory", source))?;
        let is_new = !path.join(IDENTITY).exists();
        check_free_space(&path, if is_new { options.free_bytes_min } else { options.reserve_bytes() })?;
        let name = path.join(LOCK);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&name);
        let mut lock = file.map_err(|source| unwritable(&name, "create the lock file", source))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let mut holder = String::new();
            let _ = lock.read_to_string(&mut holder);
            let holder = if holder.trim().is_empty() { "?".to_owned() } else { holder.trim().to_owned() };
            return Err(OpenError::Locked { path, holder });
        }
        let pid = std::process::id().to_string();
        lock.set_len(0)
            .and_then(|()| lock.write_all(pid.as_bytes()))
            .map_err(|source| unwritable(&name, "write the lock file", source))?;
        Ok(DataDir { path, lock })
    }

    /// Reads the identity. Returns `None` if the directory is unused.
    pub fn identity(&self) -> Result<Option<Identity>, OpenError> {
        let name = self.path.join(IDENTITY);
        let text = match fs::read(&name) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.must_be_empty()?;
                return Ok(None);
            }
            Err(source) => return Err(unwritable(&name, "read the identity file", source)),
        };
        let corrupt = |what: String| OpenError::Corrupt { path: name.clone(), what };
        let json: serde_json::Value = serde_json::from_slice(&text)
            .map_err(|error| corrupt(format!("the file is not valid JSON ({error})")))?;
        let found = json
            .get("format")
            .and_then(serde_json::Value::as_u64)
            .and_then(|found| u32::try_from(found).ok());
        let found = found.ok_or_else(|| corrupt("the file has no valid `format` field".to_owned()))?;
        if found > FORMAT {
            let version = json.get("version").and_then(|version| version.as_str()).unwrap_or("?").to_owned();
            return Err(OpenError::NewerFormat {
                path: self.path.clone(),
                found,
                supported: FORMAT,
                version,
            });
        }
        let identity = serde_json::from_value(json).map_err(|error| corrupt(error.to_string()))?;
        Ok(Some(identity))
    }

    /// Reads the identity and checks that it matches the configured node and group. Returns `None` if the
    /// directory is unused.
    pub(crate) fn checked_identity(&self, options: &Options) -> Result<Option<Identity>, OpenError> {
        let Some(identity) = self.identity()? else { return Ok(None) };
        let path = self.path.clone();
        if identity.group != options.group {
            let (found, configured) = (identity.group, options.group.clone());
            return Err(OpenError::OtherGroup { path, found, configured });
        }
        if identity.node_id != options.node_id {
            let (found, configured) = (identity.node_id, options.node_id);
            return Err(OpenError::OtherNode { path, found, configured });
        }
        Ok(Some(identity))
    }

    /// Creates an empty database for `identity`. It becomes valid with [`DataDir::commit`].
    pub(crate) fn make_database(&self, identity: &Identity) -> Result<PathBuf, OpenError> {
        let folder = self.path.join(&identity.database);
        if folder.exists() {
            fs::remove_dir_all(&folder)
                .map_err(|source| unwritable(&folder, "remove an unused database", source))?;
        }
        DirBuilder::new()
            .mode(PRIVATE)
            .create(&folder)
            .map_err(|source| unwritable(&folder, "create the database", source))?;
        Store::create(&folder).map_err(|error| self.open_error(&folder, error))?;
        Ok(folder)
    }

    /// Writes the identity durably, which makes the database that it names the valid one.
    pub fn commit(&self, identity: &Identity) -> Result<(), OpenError> {
        let name = self.path.join(IDENTITY);
        let draft = self.path.join(format!("{IDENTITY}.new"));
        let write = || -> io::Result<()> {
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec_pretty(identity)?)?;
            file.sync_all()?;
            fs::rename(&draft, &name)?;
            File::open(&self.path)?.sync_all()?;
            match self.path.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
                _ => Ok(()),
            }
        };
        write().map_err(|source| unwritable(&name, "write the identity file", source))
    }

    /// Opens the database that `identity` names. The caller must keep this directory locked while the store
    /// is open.
    pub(crate) fn open_store(
        &self,
        identity: &Identity,
        options: &Options,
    ) -> Result<(Arc<Store>, oneshot::Receiver<()>), OpenError> {
        let folder = self.path.join(&identity.database);
        // Earlier releases left it open, and the directory above may be a volume that this user cannot change.
        let _only_its_owner_can = fs::set_permissions(&folder, fs::Permissions::from_mode(PRIVATE));
        Store::open(&folder, options.sync.clone(), Box::new(()))
            .map_err(|error| self.open_error(&folder, error))
    }

    fn make(&self, mut identity: Identity) -> Result<Identity, OpenError> {
        self.commit(&identity)?;
        self.make_database(&identity)?;
        identity.state = CreationState::Ready;
        self.commit(&identity)?;
        Ok(identity)
    }

    fn must_be_empty(&self) -> Result<(), OpenError> {
        let list = fs::read_dir(&self.path)
            .map_err(|source| unwritable(&self.path, "list the directory", source))?;
        for entry in list {
            let entry = entry.map_err(|source| unwritable(&self.path, "list the directory", source))?;
            let found = entry.file_name().to_string_lossy().into_owned();
            let draft = format!("{IDENTITY}.new");
            if found.starts_with("raft-") {
                let what = format!("{IDENTITY} is missing, but the database {found} exists");
                return Err(OpenError::Corrupt { path: self.path.clone(), what });
            }
            if found != LOCK && found != draft && found != "lost+found" {
                return Err(OpenError::Foreign { path: self.path.clone(), found });
            }
        }
        Ok(())
    }

    fn open_error(&self, folder: &Path, error: StoreError) -> OpenError {
        classify_store_error(&self.path, folder, error, free_bytes(&self.path).unwrap_or(0))
    }
}

/// The real disk of this machine.
pub struct LocalDisk {
    /// The directory whose free space is reported.
    pub folder: PathBuf,
}

impl Disk for LocalDisk {
    fn open(&self, options: &Options) -> Result<Directory, OpenError> {
        let dir = DataDir::lock(options)?;
        let identity = match dir.checked_identity(options)? {
            Some(identity) if identity.state == CreationState::Ready => identity,
            Some(identity) => dir.make(identity)?,
            None => dir.make(Identity::fresh(options))?,
        };
        let folder = dir.path.join(&identity.database);
        // The directory stays locked as long as the database is open.
        let DataDir { path, lock } = dir;
        let found = sled_backend::open_existing(&folder, options.sync.clone(), Box::new(lock));
        let found = found
            .map_err(|error| classify_store_error(&path, &folder, error, free_bytes(&path).unwrap_or(0)))?;
        Ok(Directory { incarnation: identity.incarnation, found })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        free_bytes(&self.folder)
    }
}

/// Converts a failure to open the database in `folder` to an [`OpenError`].
pub(crate) fn to_open_error(
    disk: &dyn Disk,
    options: &Options,
    folder: &Path,
    error: StoreError,
) -> OpenError {
    classify_store_error(&options.data_dir, folder, error, disk.free_bytes().unwrap_or(0))
}

fn classify_store_error(path: &Path, folder: &Path, error: StoreError, free: u64) -> OpenError {
    match error {
        StoreError::Corrupt(what) => OpenError::Corrupt { path: folder.to_owned(), what },
        StoreError::Io(source) if source.kind() == io::ErrorKind::StorageFull => disk_full(path, free),
        StoreError::Io(source) => unwritable(folder, "use the database", source),
    }
}

fn check_free_space(path: &Path, needed: u64) -> Result<(), OpenError> {
    let free = free_bytes(path).map_err(|source| unwritable(path, "determine the free space", source))?;
    if free < needed {
        return Err(OpenError::DiskFull { path: path.to_owned(), free, needed });
    }
    Ok(())
}

/// Returns the free space at `path` that is available to unprivileged users.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stats = statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

fn disk_full(path: &Path, free: u64) -> OpenError {
    OpenError::DiskFull { path: path.to_owned(), free, needed: 1 }
}

fn unwritable(path: &Path, attempt: &'static str, source: io::Error) -> OpenError {
    if source.kind() == io::ErrorKind::StorageFull {
        return disk_full(path, free_bytes(path).unwrap_or(0));
    }
    OpenError::Unwritable { path: path.to_owned(), attempt, source }
}
