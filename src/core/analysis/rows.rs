//! The problem table for the primary, with one row per code. The first row of `ROWS` that applies is the
//! failure, and every row of `STRUCTURE_ROWS` that applies is added to it. In a row, `applies` is the
//! condition and `says` builds the message; neither has side effects. The parameter `d` is the derived
//! [`PrimaryView`].

use super::{
    Class, Code, Repair, ReplicaEvidence, Severity, commit_stall,
    derive::{PrimaryView, Reachability},
    members, messages, node,
};
use crate::mutant::{Mutant, is_injected};

/// The definition of one problem code.
#[derive(Debug)]
pub struct Row {
    pub code: Code,
    pub class: Class,
    pub severity: Severity,
    pub repair: Repair,
    /// A general description, for lists of codes.
    pub describes: &'static str,
    /// Returns whether the primary has the problem.
    pub applies: fn(&PrimaryView<'_>) -> bool,
    /// Returns the message for a primary that has the problem.
    pub says: fn(&PrimaryView<'_>) -> String,
}

/// The failures. Comments explain the order wherever two rows can apply at once.
pub const ROWS: &[Row] = &[
    // Before `SaturatedPrimary`: clients that wait for their commits soon use up the connections.
    Row {
        code: Code::PrimaryCannotCommit,
        class: Class::Primary,
        severity: Severity::Critical,
        repair: Repair::ReplacePrimary,
        describes: "the primary responds to queries, but its commits do not complete",
        applies: |d| d.cannot_commit_ms().is_some(),
        says: commit_stall::describe,
    },
    // In the next three rows a server responds with an error, so it is never considered dead. They are
    // mutually exclusive.
    Row {
        code: Code::PrimaryIdentityChanged,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "a different server responds at the primary's address",
        applies: |d| matches!(d.reach, Reachability::WrongIdentity { .. }),
        says: messages::wrong_identity,
    },
    Row {
        code: Code::LoginFailed,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "the primary is alive, but this node cannot log in or lacks a grant",
        applies: |d| matches!(d.reach, Reachability::LoginFailed { .. }),
        says: messages::login_failed,
    },
    Row {
        code: Code::SaturatedPrimary,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "the primary has too many connections, or repeatedly responds slowly",
        applies: saturated,
        says: messages::saturated,
    },
    // The rows for a dead primary. Those without a reachable replica come first, so that the two rows that
    // start a failover can assume a candidate.
    Row {
        code: Code::DeadPrimaryWithoutReplicas,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "the primary is dead, and no replica is in service",
        applies: |d| is_dead(d) && d.replicas.is_empty(),
        says: messages::dead_without_replicas,
    },
    // The class is `None` although a new primary is needed. A node that reaches no member at all is probably
    // partitioned itself, so its verdict must not count towards a quorum.
    Row {
        code: Code::DeadPrimaryAndReplicas,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "neither the primary nor any replica responds to this node",
        applies: |d| is_dead(d) && d.reached() == 0,
        says: messages::dead_and_replicas,
    },
    Row {
        code: Code::DeadPrimaryAndSomeReplicas,
        class: Class::Primary,
        severity: Severity::Critical,
        repair: Repair::ReplacePrimary,
        describes: "the primary is dead; some replicas are unreachable, and the others have lost their \
             connection to it",
        applies: |d| is_dead(d) && replicas_support_failure(d) && d.count(ReplicaEvidence::Unreachable) > 0,
        says: messages::dead_and_some_replicas,
    },
    Row {
        code: Code::DeadPrimary,
        class: Class::Primary,
        severity: Severity::Critical,
        repair: Repair::ReplacePrimary,
        describes: "the primary is dead; all replicas respond, and none receives from it",
        applies: |d| is_dead(d) && replicas_support_failure(d),
        says: messages::dead,
    },
    // In the next rows the primary is not proven dead. `StalledPrimary` is first, because a server that sends
    // its handshake is not unreachable.
    Row {
        code: Code::StalledPrimary,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "the primary accepts connections but does not respond to queries",
        applies: |d| d.reach == Reachability::Stalled,
        says: messages::stalled,
    },
    // This row is a special case of the next one, so it comes first.
    Row {
        code: Code::UnreachablePrimaryWithLaggingReplicas,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "this node cannot reach the primary; its replicas report a connection, but all of them lag",
        applies: |d| unreachable(d) && all_lag(d),
        says: messages::unreachable_lagging,
    },
    Row {
        code: Code::UnreachablePrimary,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "this node cannot reach the primary, but there is no proof that it is dead",
        applies: unreachable,
        says: messages::unreachable,
    },
    // The primary is alive. Having no working replica is worse than a brief stall, so that row comes first.
    Row {
        code: Code::AllPrimaryReplicasNotReplicating,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "the primary responds, but no replica replicates from it",
        applies: |d| {
            d.reach == Reachability::Answering
                && !d.recovery_runs
                && !d.replicas.is_empty()
                && d.replicating() == 0
                && d.replicas.iter().all(|replica| !d.unseen.contains(&&replica.member.server))
        },
        says: messages::none_replicates,
    },
    Row {
        code: Code::PausedPrimary,
        class: Class::None,
        severity: Severity::Info,
        repair: Repair::Nothing,
        describes: "the primary has only just stopped responding, or responds again after a pause",
        applies: paused,
        says: messages::paused,
    },
];

/// Problems that are reported in addition to a failure, or without one.
pub const STRUCTURE_ROWS: &[Row] = &[
    Row {
        code: Code::ReadOnlyPrimary,
        class: Class::Settings,
        severity: Severity::Critical,
        repair: Repair::OpenPrimary,
        describes: "the primary is unexpectedly read-only",
        applies: |d| !d.recovery_runs && d.facts.is_some_and(|f| !f.writable()),
        says: messages::read_only,
    },
    Row {
        code: Code::PrimaryWithoutReplicas,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "the primary has no replica in service",
        applies: |d| d.reach == Reachability::Answering && d.replicas.is_empty() && !d.recovery_runs,
        says: messages::without_replicas,
    },
    Row {
        code: Code::ReplicaLostItsOwn,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "a replica lacks transactions that it wrote as the primary; replication will never resend them",
        applies: |d| !d.recovery_runs && !d.replicas_missing_own_writes().is_empty(),
        says: messages::missing_own_writes,
    },
];

/// The properties of a problem code, from either table.
#[derive(Debug, Clone, Copy)]
pub struct CodeInfo {
    pub code: Code,
    pub class: Class,
    pub severity: Severity,
    pub repair: Repair,
    /// A general description.
    pub describes: &'static str,
}

/// The code that reports a cluster's readiness. It has no row, because it needs the plan of a failover.
const CANNOT_FAIL_OVER: CodeInfo = CodeInfo {
    code: Code::CannotFailOver,
    class: Class::None,
    severity: Severity::Warning,
    repair: Repair::Nothing,
    describes: "the primary would not be replaced automatically if it failed now",
};

/// Returns the properties of every code.
pub fn all_code_info() -> impl Iterator<Item = CodeInfo> {
    macro_rules! meaning {
        () => {
            |row| CodeInfo {
                code: row.code,
                class: row.class,
                severity: row.severity,
                repair: row.repair,
                describes: row.describes,
            }
        };
    }
    ROWS.iter()
        .chain(STRUCTURE_ROWS)
        .map(meaning!())
        .chain(members::rows().map(meaning!()))
        .chain([CANNOT_FAIL_OVER])
        .chain(node::CODES)
        .chain(node::LISTED)
}

/// Returns the properties of a code.
pub fn code_info(code: Code) -> CodeInfo {
    all_code_info().find(|row| row.code == code).expect("every code has a row")
}

/// Returns the automatic action for a code.
pub fn repair(code: Code) -> Repair {
    code_info(code).repair
}

/// Returns whether the primary has been unresponsive for as long as the kind of evidence requires, and no
/// replica receives from it. A primary that still sends its handshake is dead only if a replica has lost it.
fn is_dead(d: &PrimaryView<'_>) -> bool {
    let quiet = match d.reach {
        Reachability::Gone { .. } => d.has_hard_evidence() || d.is_silence_confirmed(),
        Reachability::Silent { .. } => d.is_silence_confirmed(),
        Reachability::Stalled => d.is_silence_confirmed() && d.count(ReplicaEvidence::Lost) > 0,
        _ => false,
    };
    quiet && (!d.heard_by_any || is_injected(Mutant::ReplicasNotHeard))
}

/// Returns whether the replicas support the failure: one has lost the primary, or none has any evidence.
/// Unless one has lost it, an unconfirmed connection or a network error on this node speaks against the
/// failure.
fn replicas_support_failure(d: &PrimaryView<'_>) -> bool {
    let may_be_local_fault = matches!(d.reach, Reachability::Silent { trouble: Some(_) });
    let nothing_contradicts = d.count(ReplicaEvidence::Unproven) == 0 && !may_be_local_fault;
    d.count(ReplicaEvidence::Lost) > 0 || nothing_contradicts
}

fn unreachable(d: &PrimaryView<'_>) -> bool {
    d.is_unreachable() && (d.is_silence_confirmed() || d.heard_by_any)
}

/// Returns whether every replica lags. A configured delay looks like lag, so at least one replica must have
/// no delay.
fn all_lag(d: &PrimaryView<'_>) -> bool {
    let lags = d.replicas.iter().all(|r| r.lag_s.is_some_and(|lag| lag > d.policy.lag_s));
    let undelayed = d.replicas.iter().any(|r| r.delay_s == 0);
    lags && undelayed && d.replicating() > 0
}

fn saturated(d: &PrimaryView<'_>) -> bool {
    let full = d.facts.and_then(|f| f.connections).is_some_and(|(used, max)| max > 0 && used >= max);
    let late = d.reach == Reachability::Pausing && was_paused(d);
    d.reach == Reachability::Saturated || full || late
}

/// Returns whether the primary was recently unresponsive for two probe intervals or more.
fn was_paused(d: &PrimaryView<'_>) -> bool {
    d.recent_pause_ms >= 2 * d.policy.primary_probe_interval_ms
}

/// Returns whether the primary is or recently was unresponsive. Longer failures have matched an earlier row.
fn paused(d: &PrimaryView<'_>) -> bool {
    let short_silence = d.reach == Reachability::Pausing || d.is_unreachable();
    short_silence || (d.reach == Reachability::Answering && was_paused(d))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_exactly_one_row_with_a_description() {
        let all: Vec<CodeInfo> = all_code_info().collect();
        assert_eq!(all.len(), Code::ALL.len());
        for code in Code::ALL {
            assert_eq!(all.iter().filter(|row| row.code == *code).count(), 1, "{code}");
            assert!(!code_info(*code).describes.is_empty());
        }
    }

    #[test]
    fn only_the_primary_class_causes_a_failover() {
        for code in Code::ALL {
            let replaced = repair(*code) == Repair::ReplacePrimary;
            assert_eq!(replaced, code_info(*code).class == Class::Primary, "{code}");
        }
    }
}
