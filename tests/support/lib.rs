//! Code that several test programs share.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

pub mod certificates;
pub mod commands;
pub mod corrupt;
pub mod fleet;
pub mod node;
pub mod states;

use std::path::PathBuf;

/// Returns the path of the program `quorate`. Cargo builds it in a directory above the test programs.
pub fn program() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.ancestors().map(|directory| directory.join("quorate")).find(|path| path.is_file()).unwrap()
}

pub use server_setup::ports;
