//! The node's own resources that sessions need: open files, local ports and socket memory. Running out of
//! one of them says nothing about any server.

use std::{
    fmt, io,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rustix::{io::Errno, process};
use tokio::time::Instant;

use super::SessionError;

/// How long a shortage is reported after the last connection that it prevented.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// The limit that is assumed if the system reports none.
const ASSUMED_FILE_LIMIT: usize = 1 << 20;

/// The number of files that sessions hold in this process.
static SESSION_FILES: AtomicUsize = AtomicUsize::new(0);
static LAST_SHORTAGE: Mutex<Option<(Resource, Instant)>> = Mutex::new(None);

/// A resource of this node without which it cannot connect to servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Open files, by the limit of the process or of the system.
    Files,
    /// Local TCP ports.
    Ports,
    /// The kernel's memory for sockets.
    SocketMemory,
}

impl Resource {
    /// Returns the resource whose lack caused `error`, if any.
    pub(super) fn lacking_in(error: &io::Error) -> Option<Self> {
        match Errno::from_io_error(error)? {
            Errno::MFILE | Errno::NFILE => Some(Self::Files),
            Errno::ADDRNOTAVAIL | Errno::ADDRINUSE => Some(Self::Ports),
            // epoll reports that it has no room for another socket as ENOSPC.
            Errno::NOBUFS | Errno::NOMEM | Errno::NOSPC => Some(Self::SocketMemory),
            _ => None,
        }
    }

    /// Records that this resource has run out, and returns the error that says so.
    pub fn ran_out(self) -> SessionError {
        *LAST_SHORTAGE.lock().unwrap_or_else(PoisonError::into_inner) = Some((self, Instant::now()));
        SessionError::Exhausted(self)
    }

    /// Returns the resource that ran out within the last seconds, if any.
    pub fn recently_exhausted() -> Option<Self> {
        let (resource, at) = (*LAST_SHORTAGE.lock().unwrap_or_else(PoisonError::into_inner))?;
        (at.elapsed() < REPORTED_FOR).then_some(resource)
    }

    /// Returns advice for the operator.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Files => "raise this node's limit on open files (LimitNOFILE, ulimit -n)",
            Self::Ports => "widen net.ipv4.ip_local_port_range on this node's machine",
            Self::SocketMemory => "free memory on this node's machine, or raise net.ipv4.tcp_mem",
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Files => "open files",
            Self::Ports => "local ports",
            Self::SocketMemory => "socket memory",
        })
    }
}

/// The use of files by sessions, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileUsage {
    /// The files that sessions hold.
    pub used: usize,
    /// The process's limit on open files.
    pub limit: usize,
}

impl FileUsage {
    pub fn now() -> Self {
        let limit = process::getrlimit(process::Resource::Nofile).current;
        Self {
            used: SESSION_FILES.load(Ordering::Relaxed),
            limit: limit.and_then(|limit| limit.try_into().ok()).unwrap_or(ASSUMED_FILE_LIMIT),
        }
    }

    /// Returns the number of files that background work leaves to Raft, clients and recoveries.
    pub fn reserve(self) -> usize {
        (self.limit / 8).clamp(96, 4_096).min(self.limit / 2)
    }

    /// Returns whether background work may open another session.
    pub fn has_room(self) -> bool {
        self.used + self.reserve() < self.limit
    }

    /// Returns whether sessions that are no longer needed can stay open for a while.
    pub fn is_ample(self) -> bool {
        self.used + self.reserve() * 2 < self.limit
    }

    /// Returns whether a probe on which a failover may depend can open another session. Such probes may use a
    /// quarter of the reserve.
    pub fn has_room_for_failover(self) -> bool {
        self.used + self.reserve() * 3 / 4 < self.limit
    }
}

/// Files that count as held by sessions until this value is dropped.
#[derive(Debug)]
pub(super) struct CountedFiles(usize);

impl CountedFiles {
    pub(super) fn new(count: usize) -> Self {
        SESSION_FILES.fetch_add(count, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for CountedFiles {
    fn drop(&mut self) {
        SESSION_FILES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_shortages_are_told_apart_from_network_errors() {
        for (errno, expected) in [
            (Errno::MFILE, Some(Resource::Files)),
            (Errno::NFILE, Some(Resource::Files)),
            (Errno::ADDRNOTAVAIL, Some(Resource::Ports)),
            (Errno::NOBUFS, Some(Resource::SocketMemory)),
            (Errno::CONNREFUSED, None),
            (Errno::HOSTUNREACH, None),
            (Errno::TIMEDOUT, None),
        ] {
            assert_eq!(Resource::lacking_in(&errno.into()), expected, "{errno}");
        }
    }

    #[test]
    fn background_work_stops_before_probes_of_primaries_and_both_before_the_limit() {
        let room = |used| {
            let usage = FileUsage { used, limit: 20_000 };
            (usage.has_room(), usage.has_room_for_failover())
        };
        assert_eq!([17_499, 17_500, 18_125].map(room), [(true, true), (false, true), (false, false)]);
    }
}
