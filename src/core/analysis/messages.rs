//! The messages for the primary's problems. Each function is the `says` (message) of one row in `rows`.

use super::{
    ReplicaEvidence,
    derive::{PrimaryView, Reachability},
};

pub(super) fn wrong_identity(d: &PrimaryView<'_>) -> String {
    let seen = match &d.reach {
        Reachability::WrongIdentity { seen } => seen.as_str(),
        _ => "another server",
    };
    format!(
        "a different server ({seen}) responds at the address of primary {} (expected {})",
        d.primary.address, d.primary.identity
    )
}

pub(super) fn login_failed(d: &PrimaryView<'_>) -> String {
    let why = match &d.reach {
        Reachability::LoginFailed { why } => why.as_str(),
        _ => "",
    };
    format!("primary {} is alive, but this node cannot log in or lacks a grant: {why}", d.primary.address)
}

pub(super) fn saturated(d: &PrimaryView<'_>) -> String {
    let connections = d.facts.and_then(|f| f.connections);
    match (&d.reach, connections) {
        (Reachability::Saturated, _) => {
            format!("primary {} is alive but rejects logins with \"too many connections\"", d.primary.address)
        }
        (Reachability::Answering, Some((used, max))) => {
            format!("primary {} uses {used} of {max} connections", d.primary.address)
        }
        _ => format!(
            "primary {} is slow: no response for {} now, and for {} shortly before",
            d.primary.address,
            silence(d),
            duration(d.recent_pause_ms)
        ),
    }
}

pub(super) fn dead_without_replicas(d: &PrimaryView<'_>) -> String {
    format!("{}; it has no replica in service", primary(d))
}

pub(super) fn dead_and_replicas(d: &PrimaryView<'_>) -> String {
    let none = if d.replicas.len() == 1 {
        "its replica does not respond".to_owned()
    } else {
        format!("none of {} responds", replicas(d))
    };
    format!("{}; {none} either", primary(d))
}

pub(super) fn dead_and_some_replicas(d: &PrimaryView<'_>) -> String {
    let behind = d.replicas.iter().filter(|r| r.member.source.as_ref() != Some(&d.primary.server)).count();
    match behind {
        0 => dead(d),
        _ => format!(
            "{}; none of its direct replicas responds either, and {behind} second-tier replica(s) \
             lost their source",
            primary(d)
        ),
    }
}

pub(super) fn dead(d: &PrimaryView<'_>) -> String {
    format!("{}; {}", primary(d), replica_evidence(d))
}

pub(super) fn stalled(d: &PrimaryView<'_>) -> String {
    format!(
        "primary {} accepts connections but has not responded to queries for {}; {}",
        d.primary.address,
        silence(d),
        replica_evidence(d)
    )
}

pub(super) fn unreachable_lagging(d: &PrimaryView<'_>) -> String {
    let least = d.replicas.iter().filter_map(|r| r.lag_s).min().unwrap_or(0);
    format!("{}; every replica lags by {least} s or more", primary(d))
}

pub(super) fn unreachable(d: &PrimaryView<'_>) -> String {
    let advice = match d.needs_canary() {
        true => {
            "; the heartbeat period is too long to confirm that the primary is alive (set \
             SOURCE_HEARTBEAT_PERIOD / MASTER_HEARTBEAT_PERIOD to 0.5 s)"
        }
        false => "",
    };
    format!("{}; {}{advice}", primary(d), replica_evidence(d))
}

pub(super) fn none_replicates(d: &PrimaryView<'_>) -> String {
    let reached = d.reached();
    let receiving = d.replicas.iter().filter(|r| r.receives).count();
    let applying = d.replicas.iter().filter(|r| r.applies).count();
    format!(
        "primary {} responds, but no replica is replicating (of {}: {reached} reachable, {receiving} \
         with a running IO thread, {applying} with a running SQL thread)",
        d.primary.address,
        replicas(d)
    )
}

pub(super) fn paused(d: &PrimaryView<'_>) -> String {
    match &d.reach {
        Reachability::Answering => {
            format!(
                "primary {} recently did not respond for {}",
                d.primary.address,
                duration(d.recent_pause_ms)
            )
        }
        Reachability::Gone { .. } => format!("{}; too early for a verdict", primary(d)),
        _ => format!("primary {} has not responded for {}", d.primary.address, silence(d)),
    }
}

pub(super) fn read_only(d: &PrimaryView<'_>) -> String {
    let name_if_on = |name: &'static str, value: bool| value.then_some(name);
    let variables: Vec<&str> = d
        .facts
        .map(|f| {
            [
                name_if_on("read_only", f.read_only),
                name_if_on("super_read_only", f.super_read_only == Some(true)),
                name_if_on("offline_mode", f.offline_mode == Some(true)),
            ]
        })
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    let verb = if variables.len() > 1 { "are" } else { "is" };
    format!("primary {} rejects writes: {} {verb} ON", d.primary.address, variables.join(" and "))
}

pub(super) fn without_replicas(d: &PrimaryView<'_>) -> String {
    format!("primary {} has no replica in service", d.primary.address)
}

pub(super) fn missing_own_writes(d: &PrimaryView<'_>) -> String {
    let each: Vec<String> = d
        .replicas_missing_own_writes()
        .iter()
        .map(|(replica, lost)| format!("{} lacks {lost}", replica.member.address))
        .collect();
    format!(
        "{}, which it wrote itself and primary {} has; replication will not resend these \
         transactions, so rebuild the replica",
        each.join("; "),
        d.primary.address
    )
}

/// Describes the primary's failure, as the first part of a message.
fn primary(d: &PrimaryView<'_>) -> String {
    let address = &d.primary.address;
    match (&d.reach, d.silent_ms) {
        (Reachability::Gone { how }, Some(ms)) => {
            format!("primary {address} is unreachable ({how}, last response {} ago)", duration(ms))
        }
        (Reachability::Gone { how }, None) => format!("primary {address} is unreachable ({how})"),
        (Reachability::Silent { trouble: Some(why) }, _) => {
            format!("primary {address} has been unreachable for {} ({why})", silence(d))
        }
        _ => format!("primary {address} has not responded for {}", silence(d)),
    }
}

fn silence(d: &PrimaryView<'_>) -> String {
    duration(d.silent_ms.unwrap_or(0))
}

/// Formats a duration. The policy's limits are a few seconds, so up to there every millisecond counts.
fn duration(ms: u64) -> String {
    if ms < 10_000 { format!("{ms} ms") } else { super::members::server::format_duration(ms) }
}

fn replicas(d: &PrimaryView<'_>) -> String {
    match d.replicas.len() {
        1 => "its 1 replica".into(),
        more => format!("its {more} replicas"),
    }
}

/// Summarizes the replicas' evidence, such as `of its 3 replicas, 2 have lost their connection to it, 1 is
/// unreachable`.
fn replica_evidence(d: &PrimaryView<'_>) -> String {
    // Each kind of evidence with its singular and its plural phrase.
    let phrases = [
        (ReplicaEvidence::Lost, "has lost its connection to it", "have lost their connection to it"),
        (ReplicaEvidence::Connected, "still receives from it", "still receive from it"),
        (
            ReplicaEvidence::Unproven,
            "shows as connected but has received nothing recently",
            "show as connected but have received nothing recently",
        ),
        (ReplicaEvidence::Stopped, "was not replicating from it", "were not replicating from it"),
        (ReplicaEvidence::Unreachable, "is unreachable", "are unreachable"),
    ];
    let counted: Vec<(usize, &str)> = phrases
        .into_iter()
        .map(|(evidence, singular, plural)| {
            (d.count(evidence), if d.count(evidence) == 1 { singular } else { plural })
        })
        .filter(|(count, _)| *count > 0)
        .collect();
    let summary = match counted[..] {
        [] => return "no replica is in service".into(),
        [(1, phrase)] => format!("its only replica {phrase}"),
        [(count, phrase)] => format!("all {count} replicas {phrase}"),
        _ => {
            let each: Vec<String> =
                counted.iter().map(|(count, phrase)| format!("{count} {phrase}")).collect();
            format!("of {}, {}", replicas(d), each.join(", "))
        }
    };
    // A replica in downtime is not counted above, but it still proves that the primary is alive.
    match d.heard_by_any && d.count(ReplicaEvidence::Connected) == 0 {
        true => format!("{summary}, but an out-of-service replica still receives from it"),
        false => summary,
    }
}
