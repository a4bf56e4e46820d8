//! A prober's settings and the events that it reports.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use quorate_model::{
    access::Access, address::Address, commits::CommitQueue, facts::ServerFacts, lag::LagReading,
    server::ServerId,
};
use quorate_session::{MissingGrant, ReadError, Resource, SessionError};

/// The server to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The server's id, if it has one. It is copied into each event and is not verified here.
    pub server: Option<ServerId>,
    pub address: Address,
}

/// How aggressively a server is probed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Probe at the configured interval.
    #[default]
    Steady,
    /// For a server that is suspected to have failed, or has a pending fence. While there is no connection,
    /// one attempt runs at a time and waits up to 1 s for the greeting. The next starts 50 ms later for the
    /// first 10 minutes, and 1 s later after that. A returning server is noticed quickly, and attempts do not
    /// pile up on a frozen host. More than 20 such servers share 400 attempts a second.
    Suspected,
}

/// A server's importance when logins, files or CPU time are scarce. The most important comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A member of a cluster whose primary is suspected or is being replaced. It logs in ahead of
    /// replicas, its interval is never stretched, and its executor session is opened at once.
    Suspected,
    /// A primary.
    #[default]
    Primary,
    /// A replica that may be promoted.
    Candidate,
    /// Any other member.
    Replica,
}

/// When and how a server is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeSettings {
    /// The time from the start of one probe to the start of the next. Default 1 s; 250 ms for primaries.
    pub interval: Duration,
    /// The interval between full inventories. Default 60 s.
    pub inventory_interval: Duration,
    pub mode: Mode,
}

impl Default for ProbeSettings {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(1),
            inventory_interval: Duration::from_secs(60),
            mode: Mode::Steady,
        }
    }
}

/// The result of one probe, or a notice that the persistent connection closed.
#[derive(Debug, Clone, PartialEq)]
pub struct ProbeEvent {
    /// The id from the [`ProbeTarget`].
    pub server: Option<ServerId>,
    pub address: Address,
    /// The attempt's sequence number. A late response has the same number as the [`Outcome::Silent`] event
    /// before it.
    pub seq: u64,
    /// When the attempt began.
    pub began: Instant,
    /// When the outcome became known.
    pub ended: Instant,
    /// Whether the attempt used a new connection.
    pub fresh: bool,
    pub outcome: Outcome,
}

impl ProbeEvent {
    /// Returns whether the server's own host has ended the session, or `None` if the event shows neither that nor a live
    /// server.
    pub fn has_hung_up(&self) -> Option<bool> {
        match &self.outcome {
            Outcome::Closed { is_orderly, .. } => (!self.fresh && *is_orderly).then_some(true),
            Outcome::ShuttingDown(_) => Some(true),
            Outcome::Silent(silence) => (self.fresh && silence.greeted).then_some(false),
            Outcome::Answered { .. }
            | Outcome::Tls(_)
            | Outcome::AccessDenied(_)
            | Outcome::TooManyConnections(_)
            | Outcome::OfflineMode(_)
            | Outcome::MissingGrant(_) => Some(false),
            _ => None,
        }
    }
}

/// The details of a probe that timed out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Silence {
    /// Whether the server had already sent data on this connection, so it accepts connections but then hangs.
    pub greeted: bool,
    /// A human-readable description.
    pub why: String,
}

/// The outcome of a probe.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The server responded, possibly late.
    Answered {
        facts: Box<ServerFacts>,
        /// The parts that could not be read because a grant is missing.
        lacking: Vec<MissingGrant>,
        /// The sessions that were committing. Sampled only while a writable server's GTID position is not
        /// advancing.
        commits: Option<CommitQueue>,
    },
    /// The port refused the connection.
    Refused,
    /// The probe timed out. A late response may follow with the same sequence number.
    Silent(Silence),
    /// The persistent connection closed. This is reported at once, whether or not a probe was running.
    Closed {
        why: String,
        /// Whether the server's host is known to have closed it in order.
        is_orderly: bool,
    },
    /// The host name does not resolve, or the network reports the host as unreachable.
    Unreachable(String),
    /// The server is alive but refuses the login.
    AccessDenied(String),
    /// The server is alive but has reached its connection limit.
    TooManyConnections(String),
    /// The server reports that it is shutting down.
    ShuttingDown(String),
    /// The server is in offline mode, which locks this account out.
    OfflineMode(String),
    /// The service on that port is not a MySQL or MariaDB server.
    NotMySql(String),
    /// The TLS handshake failed.
    Tls(String),
    /// The server is alive, but the account may not read the facts that every verdict needs.
    MissingGrant(MissingGrant),
    /// The server sent an error or an unusable response.
    Failed(String),
    /// This node could not connect for lack of its own resources. It is never evidence against the server.
    Exhausted(Resource),
    /// The result of an access check. It does not come from the prober, and does not count when measuring
    /// silence.
    Inspected(Arc<Access>),
    /// The result of the policy's `lag_by` query, or its error. It does not come from the prober either.
    Beats(Result<LagReading, String>),
}

impl Outcome {
    /// Returns whether a running server process sent any response, including an error.
    pub fn server_responded(&self) -> bool {
        !matches!(
            self,
            Self::Refused
                | Self::Silent(_)
                | Self::Closed { .. }
                | Self::Unreachable(_)
                | Self::NotMySql(_)
                | Self::Tls(_)
                | Self::Exhausted(_)
        )
    }

    /// Returns whether this outcome completes an urgent probe. A timeout, a closed connection, an unreachable
    /// host or a shortage on this node does not.
    pub(super) fn is_conclusive(&self) -> bool {
        !matches!(self, Self::Silent(_) | Self::Closed { .. } | Self::Unreachable(_) | Self::Exhausted(_))
    }
}

impl From<ReadError> for Outcome {
    fn from(error: ReadError) -> Self {
        let error = match error {
            ReadError::Grant(missing) => return Self::MissingGrant(missing),
            ReadError::Session(error) => error,
        };
        let text = error.to_string();
        match error {
            SessionError::Refused => Self::Refused,
            SessionError::Silent { awaited, .. } => {
                // The login and the response are awaited only after the greeting has arrived.
                Self::Silent(Silence { greeted: matches!(awaited, "login" | "answer"), why: text })
            }
            SessionError::Closed(_) => Self::Closed { why: text, is_orderly: false },
            SessionError::Unreachable(_) => Self::Unreachable(text),
            SessionError::AccessDenied { .. } => Self::AccessDenied(text),
            SessionError::TooManyConnections { .. } => Self::TooManyConnections(text),
            SessionError::ShuttingDown { .. } => Self::ShuttingDown(text),
            SessionError::OfflineMode { .. } => Self::OfflineMode(text),
            SessionError::NotMySql(_) => Self::NotMySql(text),
            SessionError::Exhausted(resource) => Self::Exhausted(resource),
            SessionError::Tls(_) | SessionError::NoTls | SessionError::Unnamed(_) => Self::Tls(text),
            SessionError::Server { .. } | SessionError::Protocol(_) | SessionError::Unsupported(_) => {
                Self::Failed(text)
            }
        }
    }
}
