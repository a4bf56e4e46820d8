//! The process's limit on open files, which also limits its connections.

use rustix::process::{Resource, getrlimit, setrlimit};

/// The limit that is assumed if the system reports none.
const ASSUMED_LIMIT: u64 = 1 << 20;

/// Raises the soft limit to the hard limit if possible, and returns the limit in effect.
pub fn raise_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    if limit.current != limit.maximum && setrlimit(Resource::Nofile, raised).is_ok() {
        limit = raised;
    }
    usize::try_from(limit.current.unwrap_or(ASSUMED_LIMIT)).unwrap_or(usize::MAX)
}
