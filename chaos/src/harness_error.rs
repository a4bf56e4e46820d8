//! Failures of the harness itself. They say nothing about Quorate: exit code 2, outcome `rig-failed` or
//! `skipped`.

use std::fmt;

/// Why the harness could not run a test.
#[derive(Debug)]
pub enum RigError {
    /// Something that the harness needs is broken: a server cannot be installed, or a fault did not take
    /// effect.
    Failed(String),
    /// This machine lacks something that the scenario needs.
    Skipped(String),
}

impl fmt::Display for RigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RigError::Failed(why) => write!(f, "rig failure: {why}"),
            RigError::Skipped(why) => write!(f, "skipped: {why}"),
        }
    }
}

impl std::error::Error for RigError {}

/// Returns a harness failure as an `anyhow` error.
pub fn rig_failure(why: impl Into<String>) -> anyhow::Error {
    RigError::Failed(why.into()).into()
}
