//! The reasons why a request is refused. A refusal happens before the first statement is sent, changes
//! nothing, and includes the relevant numbers (P7).

use serde::{Deserialize, Serialize};

use quorate_model::server::{ClusterId, ServerId};

/// One possible candidate, with the reason why it was or was not chosen.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Considered {
    pub server: ServerId,
    pub address: String,
    pub chosen: bool,
    /// The reason, with the relevant numbers.
    pub why: String,
}

/// The value of `what` in [`Refusal::Outdated`] when the recorded topology has changed.
pub const GENERATION: &str = "structure generation";
/// The value of `what` in [`Refusal::Outdated`] when the primary has changed.
pub const EPOCH: &str = "primary epoch";

/// The reason for a refusal. [`Refusal::reason`] returns the stable name that clients see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Fewer than a majority of the voters have a fresh verdict for this failure.
    #[error("no quorum: {have} of {voters} voters agree, {need} are needed{}", missing_text(.missing))]
    NoMajority {
        have: u32,
        need: u32,
        voters: u32,
        /// The other voters, each with the reason why it does not count.
        missing: Vec<(u64, String)>,
    },
    /// A voter can still reach the primary.
    #[error("the primary is not dead: it still responds to node {node} ({what})")]
    StillAnswers {
        node: u64,
        /// The node's finding.
        what: String,
    },
    /// Another recovery holds the cluster's recovery lock.
    #[error("{what} {id} is still running in this cluster; wait until it ends")]
    #[serde(rename = "slot_held")]
    RecoveryLockHeld {
        /// `recovery` or `switchover`.
        what: String,
        id: u64,
    },
    /// The cluster is in the cooldown after a failover.
    #[error(
        "the cluster is in a cooldown after recovery {recovery} (expires in {}); lift it with `quorate ack {recovery} --comment ...`", format_seconds(*.left_s)
    )]
    ClusterBlocked {
        /// The recovery that started the cooldown.
        recovery: u64,
        left_s: u64,
    },
    /// The cluster is in the backoff after an unsuccessful failover.
    #[error(
        "backing off after {attempts} unsuccessful failover attempt(s); the next is due within {left_ms} ms"
    )]
    BackOff {
        /// The number of unsuccessful attempts since the last successful recovery.
        attempts: u32,
        left_ms: u64,
    },
    /// Too many automatic failovers have started recently across all clusters.
    #[error(
        "the circuit breaker has tripped: {count} failovers across all clusters in the last \
         {window_s} s (limit {limit}); look for a common cause, then run \
         `quorate ack --all --comment REASON` to let failovers continue"
    )]
    Breaker { count: u32, limit: u32, window_s: u64 },
    /// Automatic recoveries are disabled, excluded by policy or in observe mode.
    #[error("automatic recoveries are off {scope} (set by {by}): {why}")]
    RecoveriesDisabled {
        /// `globally` or `for this cluster`.
        scope: String,
        /// The operator who set the switch, or `policy`.
        by: String,
        why: String,
    },
    /// The primary is in downtime.
    #[error("the primary is in downtime (set by {by}, expires in {}): {why}", format_seconds(*.left_s))]
    Downtime { server: ServerId, by: String, why: String, left_s: u64 },
    /// The cluster is in maintenance.
    #[error("the cluster is in maintenance (set by {by}, expires in {}): {why}", format_seconds(*.left_s))]
    Maintenance { by: String, why: String, left_s: u64 },
    /// The request was planned on a state that has since changed.
    #[error("the {what} changed from {then} to {now} in the meantime; try again")]
    Outdated {
        /// The name of the counter that changed.
        what: String,
        then: u64,
        now: u64,
    },
    /// A canary check is not allowed.
    #[error("no replica can be restarted as a canary: {why}")]
    #[serde(rename = "no_witness")]
    NoCanary { why: String },
    /// No object has this name.
    #[error("unknown {what} `{name}`{}", suggest(.near))]
    Unknown {
        /// `cluster`, `server`, `recovery`, ...
        what: String,
        name: String,
        /// Similar names to suggest.
        near: Vec<String>,
    },
    /// An object with this name already exists.
    #[error("{what} `{name}` already exists{}", in_cluster(.cluster))]
    Exists {
        /// `cluster`, `alias` or `server`.
        what: String,
        name: String,
        /// The cluster that has the object.
        cluster: Option<ClusterId>,
    },
    /// The recovery is in the wrong phase for the command, or belongs to another leader.
    #[error("recovery {recovery} is {is}, but must be {needs}")]
    WrongPhase {
        recovery: u64,
        /// The current phase and owner.
        is: String,
        /// The required state.
        needs: String,
    },
    /// No server can be promoted.
    #[error("the promotion is not possible: {}", considered_text(.considered))]
    NoSafeCandidate {
        /// Each member, with the reason why it cannot be promoted.
        considered: Vec<Considered>,
    },
    /// Acknowledged transactions may be lost.
    #[error("acknowledged transactions may be lost: {why}")]
    PossibleDataLoss {
        /// The reason, with the GTID sets or numbers.
        why: String,
    },
    /// The new primary would have too few semi-sync replicas, and policy forbids promoting it without
    /// semi-sync.
    #[error(
        "{} would be promoted without semi-sync: a commit waits for {}, but \
         it would have {}, and policy `on_too_few_ackers` is `refuse`",
        .candidate,
        quorate_model::text::count(.acks, "acknowledgement"),
        quorate_model::text::count(.left, "semi-sync replica")
    )]
    TooFewAckers {
        /// The address of the candidate.
        candidate: String,
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
        /// The number of remaining semi-sync replicas.
        left: u32,
    },
    /// A drain would leave fewer semi-sync replicas than a commit waits for.
    #[error("{why}")]
    DrainLeavesTooFewAckers {
        /// The numbers, and what to do instead.
        why: String,
    },
    /// A prepared XA transaction could be committed on the old primary after a switchover.
    #[error(
        "the primary has {transactions}. Commit or roll back first, or switch over with --waive prepared-xa"
    )]
    PreparedXa {
        /// The number and the names of the transactions.
        transactions: String,
    },
    /// Running statements would prolong the write pause of a switchover.
    #[error("{sessions}")]
    LongStatement {
        /// A description of the sessions.
        sessions: String,
    },
    /// Some servers cannot replicate from the requested source.
    #[error("{}", .each.join("; "))]
    CannotFollow {
        /// One sentence for each server.
        each: Vec<String>,
    },
    /// An operation, a rejoin task or a maintenance lock is using the server.
    #[error("{server} is locked by {by}; wait until that ends")]
    Held {
        /// The address of the server, or `cluster`.
        server: String,
        /// A description of the lock's holder.
        by: String,
    },
    /// A pre-failover hook rejected the failover.
    #[error("pre-failover hook `{by}` rejected the request: {why}")]
    Vetoed {
        /// The command's name in the nodes' configuration files.
        by: String,
        /// The hook's message.
        why: String,
    },
    /// The node runs with `--observe-only`.
    #[error("this node was started with --observe-only and does not change servers")]
    OnlyObserves,
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The command is not supported by all voters.
    #[error(
        "this needs feature level {needs}, but the group is at level {has}; upgrade every voter first, and \
         run `quorate nodes finish-upgrade` if the upgrade is held"
    )]
    FeatureLevel { needs: u32, has: u32 },
}

/// Formats a duration in its two largest units, such as `45s`, `29m 59s` or `2h`.
pub fn format_seconds(seconds: u64) -> String {
    let (major, major_unit, minor, minor_unit) = match seconds {
        0..60 => return format!("{seconds}s"),
        60..3_600 => (seconds / 60, 'm', seconds % 60, 's'),
        3_600..86_400 => (seconds / 3_600, 'h', seconds % 3_600 / 60, 'm'),
        _ => (seconds / 86_400, 'd', seconds % 86_400 / 3_600, 'h'),
    };
    match minor {
        0 => format!("{major}{major_unit}"),
        _ => format!("{major}{major_unit} {minor}{minor_unit}"),
    }
}

fn missing_text(nodes: &[(u64, String)]) -> String {
    let each: Vec<String> = nodes.iter().map(|(node, why)| format!("node {node}: {why}")).collect();
    if each.is_empty() { String::new() } else { format!(" ({})", each.join("; ")) }
}

fn suggest(near: &[String]) -> String {
    if near.is_empty() { String::new() } else { format!("; did you mean {}?", near.join(", ")) }
}

fn in_cluster(cluster: &Option<ClusterId>) -> String {
    cluster.as_ref().map(|c| format!(" in cluster {c}")).unwrap_or_default()
}

fn considered_text(considered: &[Considered]) -> String {
    let each: Vec<String> = considered.iter().map(|c| format!("{}: {}", c.address, c.why)).collect();
    if each.is_empty() { "the cluster has no replica".into() } else { each.join("; ") }
}

impl Refusal {
    /// Returns the stable upper-case name that clients see (`ErrorInfo.reason`).
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoMajority { .. } => "NO_MAJORITY_VERDICT",
            Self::StillAnswers { .. } => "PRIMARY_STILL_ANSWERS",
            Self::RecoveryLockHeld { .. } => "SLOT_HELD",
            Self::ClusterBlocked { .. } => "CLUSTER_BLOCKED",
            Self::BackOff { .. } => "BACK_OFF",
            Self::Breaker { .. } => "FLEET_BREAKER",
            Self::RecoveriesDisabled { .. } => "RECOVERIES_DISABLED",
            Self::Downtime { .. } => "DOWNTIME",
            Self::Maintenance { .. } => "MAINTENANCE",
            Self::Outdated { .. } => "OUTDATED",
            Self::NoCanary { .. } => "NO_WITNESS",
            Self::Unknown { .. } => "NOT_FOUND",
            Self::Exists { .. } => "ALREADY_EXISTS",
            Self::WrongPhase { .. } => "WRONG_PHASE",
            Self::NoSafeCandidate { .. } => "NO_SAFE_CANDIDATE",
            Self::PossibleDataLoss { .. } => "POSSIBLE_DATA_LOSS",
            Self::TooFewAckers { .. } | Self::DrainLeavesTooFewAckers { .. } => "TOO_FEW_ACKERS",
            Self::PreparedXa { .. } => "PREPARED_XA",
            Self::LongStatement { .. } => "LONG_STATEMENT",
            Self::CannotFollow { .. } => "CANNOT_FOLLOW",
            Self::Held { .. } => "SERVER_HELD",
            Self::Vetoed { .. } => "FAILOVER_VETOED",
            Self::OnlyObserves => "ONLY_OBSERVES",
            Self::Invalid(_) => "INVALID_ARGUMENT",
            Self::FeatureLevel { .. } => "FEATURE_LEVEL",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn countdowns_use_their_two_largest_units() {
        let formatted = [0, 59, 60, 1_799, 7_500, 86_400, 90_000].map(format_seconds);
        assert_eq!(formatted, ["0s", "59s", "1m", "29m 59s", "2h 5m", "1d", "1d 1h"]);
        let cooldown = Refusal::ClusterBlocked { recovery: 7, left_s: 1_799 };
        assert!(cooldown.to_string().contains("expires in 29m 59s"), "{cooldown}");
    }
}
