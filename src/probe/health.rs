//! How well this node keeps up with probing.

use std::fmt;

use quorate_session::{FileUsage, Resource};

/// The state of a node's probers as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeHealth {
    /// The factor by which the probe intervals of replicas in unsuspected clusters are stretched, because the
    /// probers run late. It is 1 normally, and at most 3.
    pub replica_interval_factor: u32,
    /// The shortage that has prevented a connection within the last 10 seconds.
    pub exhausted: Option<Exhaustion>,
}

impl Default for ProbeHealth {
    fn default() -> Self {
        Self { replica_interval_factor: 1, exhausted: None }
    }
}

/// A shortage of one of this node's resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exhaustion {
    pub resource: Resource,
    /// The number of files that connections to servers hold.
    pub session_files: usize,
    /// The process's limit on open files.
    pub file_limit: usize,
}

impl Exhaustion {
    /// Returns the shortage that has prevented a connection within the last 10 seconds, if any.
    pub(crate) fn current() -> Option<Self> {
        let resource = Resource::recently_exhausted()?;
        let files = FileUsage::now();
        Some(Self { resource, session_files: files.used, file_limit: files.limit })
    }
}

impl fmt::Display for Exhaustion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, session_files, file_limit } = self;
        write!(f, "out of {resource} (connections to servers hold {session_files} of {file_limit} files)")
    }
}
