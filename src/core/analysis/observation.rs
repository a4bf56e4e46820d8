//! One node's probe results for one server: the last facts, their time, and the result of the last probe.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{commit_stall::PendingCommits, receiver::ReceiverIdle};
use crate::model::{access::Access, boot::BootObservation, facts::ServerFacts, gtid::GtidSet};

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeResult {
    /// The server responded.
    Answered,
    /// The connection was refused.
    Refused,
    /// The server reported that it is shutting down.
    ShuttingDown,
    /// The server has too many connections.
    TooManyConnections,
    /// The probe timed out.
    Silent {
        /// Whether the server had sent its handshake, or had responded earlier on the same connection.
        greeted: bool,
    },
    /// The persistent connection was closed and a new probe is running. This raises suspicion but is not
    /// evidence of a failure.
    Closed,
    /// The server is alive but rejects the login, or a grant is missing.
    LoginFailed {
        /// The server's error message, or the missing grant.
        why: String,
    },
    /// A server with a different identity responded.
    WrongIdentity {
        /// The identity of that server.
        seen: String,
    },
    /// A routing, DNS or TLS error, or the port does not speak the MySQL protocol. The fault may be on this
    /// node, so it counts as a failure only if a replica has lost the server too.
    Failed {
        /// The error message.
        why: String,
    },
}

/// The probe results for one server. All times are this node's monotonic milliseconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observation {
    /// When this node started to watch the server. For a server that never responded, the silence is measured
    /// from here.
    pub watched_since_ms: Option<u64>,
    /// When the last response arrived.
    pub answered_ms: Option<u64>,
    /// When the probe that got this response started. The facts may be that old.
    pub asked_ms: Option<u64>,
    /// The facts from the last response.
    pub facts: Option<Arc<ServerFacts>>,
    /// The end time and the result of the last finished probe.
    pub last_attempt: Option<(u64, ProbeResult)>,
    /// When the running probe started.
    pub waiting_since_ms: Option<u64>,
    /// The latest time at which the replica's source is known to have been alive. It comes from the age of
    /// the last heartbeat, or is the earlier of two probes between which the position or the heartbeat count
    /// advanced.
    pub source_heard_ms: Option<u64>,
    /// The time of the probe that first showed the current position and heartbeat count. If it is `None`,
    /// `source_heard_ms` is used.
    pub source_noticed_ms: Option<u64>,
    /// When the IO thread was first seen with a connection error since it was last connected.
    pub source_lost_ms: Option<u64>,
    /// The length of the longest period without a response that ended in the last 10 s.
    pub recent_pause_ms: Option<u64>,
    /// The server's grants, accounts and settings, which are read before any failure.
    pub access: Option<Arc<Access>>,
    /// The first reading of the server's current run.
    pub boot: Option<BootObservation>,
    /// The last change of the server's GTID position that this node saw.
    pub last_advance: Option<Advance>,
    /// The commits that were under way at the last probe.
    pub pending_commits: PendingCommits,
    /// Since when every probe has found a commit waiting for a semi-sync acknowledgement, at the same GTID
    /// position.
    pub ack_wait_since_ms: Option<u64>,
    /// The period in which the running IO thread has received nothing.
    pub receiver_idle: Option<ReceiverIdle>,
}

/// A change of a server's GTID position between two probes.
#[derive(Debug, Clone, PartialEq)]
pub struct Advance {
    /// When the second probe ended.
    pub at_ms: u64,
    /// The transactions that were added. On MariaDB, the last one of each domain.
    pub added: GtidSet,
}

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::ProbeResult as AttemptEnd;
