//! The audit log, which is also the event stream. Policy limits its length.

use serde::{Deserialize, Serialize};

use quorate_model::server::ClusterId;

/// The kind of an event. Clients rely on the names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A cluster was adopted or its members changed.
    Discovered,
    /// A server or cluster was forgotten.
    Forgotten,
    /// A node's verdict changed.
    Verdict,
    /// A canary check started or ended.
    #[serde(rename = "witness")]
    Canary,
    /// A failover or switchover started.
    RecoveryStarted,
    /// A recovery was refused.
    RecoveryRefused,
    /// A new leader took over a recovery.
    TakenOver,
    /// A candidate was chosen, passed over or given up.
    Decided,
    /// The candidate may be made writable.
    Intent,
    /// The new primary is the cluster's primary and accepts writes.
    Published,
    /// A recovery was aborted before its point of no return and is being rolled back.
    Undoing,
    /// A failover or switchover ended.
    RecoveryEnded,
    /// A cooldown started.
    Blocked,
    /// A cooldown expired or was lifted.
    Unblocked,
    /// An operator acknowledged a recovery.
    Acknowledged,
    /// An operation that does not change the primary started.
    OperationStarted,
    /// An operation was aborted and is being rolled back.
    OperationUndoing,
    /// An operation ended.
    OperationEnded,
    /// A rejoin task was created.
    Ordered,
    /// A server was fenced, or its rejoin started or was reset.
    Fenced,
    /// A server rejoined the cluster.
    Rejoined,
    /// A server was quarantined because it has diverged from the primary.
    Quarantined,
    /// Automatic recoveries were enabled, disabled or set to observe mode.
    Switched,
    /// A downtime, maintenance window or lock started or ended.
    Maintenance,
    /// The policy, a promotion rule, an alias, a tag or a server's location changed.
    Policy,
    /// The durability of a cluster changed.
    Durability,
    /// The membership of the group changed.
    Group,
    /// Something needs an operator's attention.
    Alert,
    /// A majority of the nodes agrees that a server has failed. It is recorded only if a sink selects it.
    FailureDetected,
}

impl EventKind {
    pub const ALL: [Self; 29] = [
        Self::Discovered,
        Self::Forgotten,
        Self::Verdict,
        Self::Canary,
        Self::RecoveryStarted,
        Self::RecoveryRefused,
        Self::TakenOver,
        Self::Decided,
        Self::Intent,
        Self::Published,
        Self::Undoing,
        Self::RecoveryEnded,
        Self::Blocked,
        Self::Unblocked,
        Self::Acknowledged,
        Self::Ordered,
        Self::Fenced,
        Self::Rejoined,
        Self::Quarantined,
        Self::Switched,
        Self::Maintenance,
        Self::Policy,
        Self::Durability,
        Self::Group,
        Self::Alert,
        Self::OperationStarted,
        Self::OperationUndoing,
        Self::OperationEnded,
        Self::FailureDetected,
    ];

    /// Returns the name under which the kind is stored and documented.
    pub fn name(self) -> String {
        match serde_json::to_value(self) {
            Ok(serde_json::Value::String(name)) => name,
            other => unreachable!("a kind is stored as its name: {other:?}"),
        }
    }
}

/// One event in the audit log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The index of the log entry that recorded the event. Watchers resume from it.
    pub index: u64,
    /// The position among the events of the same log entry.
    pub part: u32,
    /// The log time.
    pub at_ms: u64,
    /// The wall time in Unix milliseconds, for display.
    pub wall_ms: u64,
    pub kind: EventKind,
    /// `None` for an event about the whole group.
    pub cluster: Option<ClusterId>,
    /// The address of the affected server.
    pub server: Option<String>,
    /// The id of the recovery that the event belongs to.
    pub recovery: Option<u64>,
    /// The operator who caused the event, or `quorate`.
    pub by: String,
    /// A human-readable description.
    pub text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<EventSubject>,
}

/// What an event is about, where a later decision needs to know that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventSubject {
    Operation(u64),
    HealthyVerdict,
    DatacenterLost(String),
    DatacenterBack(String),
    /// A server could not run the policy's `datacenter_query`.
    DatacenterQueryFailed,
    /// An automatic recovery was refused, with the stable reason and its explanation.
    Refusal {
        reason: String,
        why: String,
    },
}

impl AuditEntry {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_keeps_its_documented_name() {
        assert_eq!([EventKind::Canary.name(), EventKind::TakenOver.name()], ["witness", "taken_over"]);
    }
}
