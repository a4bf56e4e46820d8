//! Failures of the harness itself. They say nothing about Quorate: exit code 2, outcome `rig-failed` or
//! `skipped`.

use std::fmt;

/// Why the harness could not run a test.
#[derive(Debug)]
pub enum HarnessError {
    /// Something that the harness needs is broken: a server cannot be installed, or a fault did not take
    /// effect.
    Failed(String),
    /// This machine lacks something that the scenario needs.
    Skipped(String),
}

impl fmt::Display for HarnessError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HarnessError::Failed(why) => write!(f, "rig failure: {why}"),
            HarnessError::Skipped(why) => write!(f, "skipped: {why}"),
        }
    }
}

impl std::error::Error for HarnessError {}

/// Returns a harness failure as an `anyhow` error.
pub fn harness_failure(why: impl Into<String>) -> anyhow::Error {
    HarnessError::Failed(why.into()).into()
}
