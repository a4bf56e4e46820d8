//! A received file that only its owner may read, and that appears under its name only when it is complete.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// A file that is being written under a temporary name. Dropping it deletes the unfinished file.
pub struct PrivateFile {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl PrivateFile {
    /// Starts a file that will be named `path`.
    pub fn create(path: &Path) -> io::Result<Self> {
        let temporary = path.with_file_name(format!(".quorate-{:016x}.partial", rand::random::<u64>()));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        Ok(Self { file, temporary, path: path.to_owned() })
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Makes the file durable under its name, and replaces any file of that name.
    pub fn replace(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.path)?;
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }

    /// Makes the file durable under its name. Fails if a file of that name exists.
    pub fn finish_new(self) -> io::Result<()> {
        self.file.sync_all()?;
        // Creating the name first is atomic on every file system, unlike a check before the rename.
        File::options().write(true).create_new(true).mode(0o600).open(&self.path)?;
        self.replace()
    }
}

impl Drop for PrivateFile {
    fn drop(&mut self) {
        let _absent_once_renamed = fs::remove_file(&self.temporary);
    }
}
