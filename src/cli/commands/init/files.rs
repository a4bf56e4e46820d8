//! Writes a set of new files: all of them or none, and never over an existing one.

use std::{
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use crate::error::{CliError, EXIT_FAILED};

struct NewFile {
    /// The path below the directory.
    name: PathBuf,
    content: String,
    mode: u32,
}

/// The files to create in one directory.
pub struct NewFiles {
    dir: PathBuf,
    files: Vec<NewFile>,
}

impl NewFiles {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), files: Vec::new() }
    }

    pub fn public(&mut self, name: impl Into<PathBuf>, content: &str) {
        self.files.push(NewFile { name: name.into(), content: content.to_owned(), mode: 0o644 });
    }

    /// Adds a file that only its owner may read.
    pub fn secret(&mut self, name: impl Into<PathBuf>, content: &str) {
        self.files.push(NewFile { name: name.into(), content: content.to_owned(), mode: 0o600 });
    }

    pub fn names(&self) -> Vec<String> {
        self.files.iter().map(|file| file.name.display().to_string()).collect()
    }

    /// Creates the files and their directories. After an error, it removes the files that it has created.
    pub fn write(&self) -> Result<(), CliError> {
        let paths = || self.files.iter().map(|file| self.dir.join(&file.name));
        // A dangling symbolic link also counts as an existing file.
        if let Some(path) = paths().find(|path| path.symlink_metadata().is_ok()) {
            let text = format!("{} already exists; nothing was written", path.display());
            return Err(CliError::new(EXIT_FAILED, "ALREADY_EXISTS", text));
        }
        let mut created = Vec::new();
        for (path, file) in paths().zip(&self.files) {
            if let Err(error) = create(&path, file, &mut created) {
                created.retain(|path| fs::remove_file(path).is_err());
                let left =
                    if created.is_empty() { "no file was kept" } else { "remove the files written so far" };
                return Err(CliError::local(format!("cannot write {}: {error}; {left}", path.display())));
            }
        }
        Ok(())
    }
}

fn create(path: &Path, file: &NewFile, created: &mut Vec<PathBuf>) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    let mut handle = OpenOptions::new().write(true).create_new(true).mode(file.mode).open(path)?;
    created.push(path.to_owned());
    handle.write_all(file.content.as_bytes())?;
    handle.sync_all()
}
