//! Checks the documentation against the program: it lists all keys, commands, refusals and problem codes,
//! every command in it parses, and every link resolves.
//!
//! The reference is generated from the code, between `<!-- made: NAME -->` and `<!-- end -->`.
//! `QUORATE_DOCS=write cargo test --test logic docs` regenerates it.

mod api;
mod cli;
mod configuration;
mod generated;
mod metrics;
mod pages;
mod problems;
mod refusals;
mod source;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the root of the repository.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Reads a file, given its path from the repository's root.
fn read(file: impl AsRef<Path>) -> String {
    let path = root().join(file);
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Returns the sorted paths, from the repository's root, of the files below `folder` whose names have this
/// ending.
fn files(folder: &str, ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).into_iter().flatten() {
        let entry = entry.unwrap();
        let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
        match entry.path().is_dir() {
            true if path.ends_with("/target") || path.ends_with("/node_modules") => {}
            true => found.extend(files(&path, ending)),
            false if path.ends_with(ending) => found.push(path),
            false => {}
        }
    }
    found.sort();
    found
}
