//! Why something was not done. A refusal precedes the first statement, changes nothing, and holds its numbers (P7).

use serde::{Deserialize, Serialize};

use crate::model::server::{ClusterId, ServerId};

/// One candidate, and why it was chosen or passed over.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Considered {
    /// Who.
    pub server: ServerId,
    /// Its address, for the reader.
    pub address: String,
    /// Chosen.
    pub chosen: bool,
    /// Why, in one sentence with numbers.
    pub why: String,
}

/// What [`Refusal::Outdated`] calls the record of who replicates from whom.
pub const GENERATION: &str = "structure generation";

/// Typed reasons; `reason()` is the stable name that clients see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Fewer than a majority of the voters hold a fresh verdict that names this failure.
    #[error("{have} of {voters} voters agree, {need} are needed{}", missing_text(.missing))]
    NoMajority {
        /// Voters that agree.
        have: u32,
        /// Voters needed.
        need: u32,
        /// Voters in all.
        voters: u32,
        /// Why each other voter does not count.
        missing: Vec<(u64, String)>,
    },
    /// A voter has an answer from the server.
    #[error("node {node} has an answer from the primary ({what}), so it is not dead")]
    StillAnswers {
        /// Which node.
        node: u64,
        /// What it saw.
        what: String,
    },
    /// The slot of the cluster is held.
    #[error("{what} {id} of this cluster is running; wait for its end")]
    SlotHeld {
        /// `recovery` or `switchover`.
        what: String,
        /// Its id.
        id: u64,
    },
    /// An anti-flapping block stands.
    #[error(
        "a block stands since recovery {recovery}, for another {left_s} s of log time; acknowledge it with `quorate ack {recovery} --comment ...`"
    )]
    ClusterBlocked {
        /// The recovery it came from.
        recovery: u64,
        /// Seconds left.
        left_s: u64,
    },
    /// A recovery did not complete a moment ago.
    #[error("{attempts} attempts did not complete; the next starts in {left_ms} ms at the earliest")]
    BackOff {
        /// Attempts since the last that completed.
        attempts: u32,
        /// Milliseconds left.
        left_ms: u64,
    },
    /// Too many recoveries in the fleet.
    #[error(
        "the fleet-wide breaker stands: {count} recoveries in the last {window_s} s (at most {limit}); look for a common cause, then acknowledge them"
    )]
    Breaker {
        /// How many.
        count: u32,
        /// How many are allowed.
        limit: u32,
        /// In what time, seconds.
        window_s: u64,
    },
    /// Switched off.
    #[error("recoveries are disabled {scope} by {by}: {why}")]
    RecoveriesDisabled {
        /// `globally` or `for this cluster`.
        scope: String,
        /// Who.
        by: String,
        /// Why.
        why: String,
    },
    /// The server is in downtime.
    #[error("the primary is in downtime, owner {by}: {why}; {left_s} s left")]
    Downtime {
        /// Who.
        server: ServerId,
        /// Owner.
        by: String,
        /// Why.
        why: String,
        /// Seconds left.
        left_s: u64,
    },
    /// The cluster is in maintenance.
    #[error("the cluster is in maintenance, owner {by}: {why}; {left_s} s left")]
    Maintenance {
        /// Owner.
        by: String,
        /// Why.
        why: String,
        /// Seconds left.
        left_s: u64,
    },
    /// What it was planned on has changed.
    #[error("the cluster changed meanwhile ({what} {then}, now {now}); look again")]
    Outdated {
        /// What changed.
        what: String,
        /// As planned.
        then: u64,
        /// As it is.
        now: u64,
    },
    /// A replica may not be restarted as a witness.
    #[error("no receiver is restarted as a witness: {why}")]
    NoWitness {
        /// Why not.
        why: String,
    },
    /// A name that nobody knows.
    #[error("no {what} `{name}`{}", suggest(.near))]
    Unknown {
        /// `cluster`, `server`, `recovery`, ...
        what: String,
        /// As given.
        name: String,
        /// Near names.
        near: Vec<String>,
    },
    /// It exists already.
    #[error("{what} `{name}` exists already{}", in_cluster(.cluster))]
    Exists {
        /// What.
        what: String,
        /// Its name.
        name: String,
        /// Where.
        cluster: Option<ClusterId>,
    },
    /// The recovery is not in a phase for this, or not this node's.
    #[error("recovery {recovery} is {is}; this needs {needs}")]
    WrongPhase {
        /// Which.
        recovery: u64,
        /// As it is.
        is: String,
        /// As needed.
        needs: String,
    },
    /// Nobody can be promoted.
    #[error("no server can be promoted: {}", considered_text(.considered))]
    NoSafeCandidate {
        /// Each member with its reason.
        considered: Vec<Considered>,
    },
    /// Acknowledged transactions may be lost.
    #[error("acknowledged transactions may be lost: {why}")]
    PossibleDataLoss {
        /// Why, with the sets or numbers.
        why: String,
    },
    /// Semi-sync could not go on, and policy forbids to go on without.
    #[error(
        "{} would be promoted without semi-sync: a commit waits for {acks} acknowledgements and {left} ackers are left for it; policy key `on_too_few_ackers` is refuse",
        .candidate
    )]
    TooFewAckers {
        /// Address of the candidate.
        candidate: String,
        /// Acknowledgements a commit waits for.
        acks: u32,
        /// Ackers left.
        left: u32,
    },
    /// Taking servers out would leave fewer semi-sync replicas than a commit waits for.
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
    /// Sessions that would stretch the pause of a switchover.
    #[error("{sessions}")]
    LongStatement {
        /// Which sessions, in words.
        sessions: String,
    },
    /// Servers that cannot replicate from whom they were wished to.
    #[error("{}", .each.join("; "))]
    CannotFollow {
        /// Each with its reason, in a sentence with numbers.
        each: Vec<String>,
    },
    /// Something else is at work on the server.
    #[error("{server} is held by {by}; wait for its end")]
    Held {
        /// Its address.
        server: String,
        /// By what.
        by: String,
    },
    /// Somebody who is asked before a failover said no.
    #[error("command `{by}` is asked first, and says no: {why}")]
    Vetoed {
        /// Its name in the nodes' files.
        by: String,
        /// What it said.
        why: String,
    },
    /// This node changes no server.
    #[error("this node was started with --observe-only: it changes no server")]
    OnlyObserves,
    /// An argument that makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// A command of a newer version.
    #[error("this needs feature level {needs}; the group runs {has}: upgrade every voter first")]
    FeatureLevel {
        /// Needed.
        needs: u32,
        /// Replicated level.
        has: u32,
    },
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
    /// Stable upper-case name for clients (`ErrorInfo.reason`).
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoMajority { .. } => "NO_MAJORITY_VERDICT",
            Self::StillAnswers { .. } => "PRIMARY_STILL_ANSWERS",
            Self::SlotHeld { .. } => "SLOT_HELD",
            Self::ClusterBlocked { .. } => "CLUSTER_BLOCKED",
            Self::BackOff { .. } => "BACK_OFF",
            Self::Breaker { .. } => "FLEET_BREAKER",
            Self::RecoveriesDisabled { .. } => "RECOVERIES_DISABLED",
            Self::Downtime { .. } => "DOWNTIME",
            Self::Maintenance { .. } => "MAINTENANCE",
            Self::Outdated { .. } => "OUTDATED",
            Self::NoWitness { .. } => "NO_WITNESS",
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
