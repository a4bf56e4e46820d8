//! Clusters and their members as recorded in the log. Membership is committed: a server is not removed just
//! because it is unreachable.

pub mod boot_settings;
pub mod desired;
pub mod duplicates;
pub mod history_losses;
pub mod listing;
pub mod ownership;
pub mod recognise;
pub mod rejoin_tasks;
pub mod retirement;
pub mod starts;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use self::{
    desired::Desired, duplicates::Duplicate, history_losses::HistoryLoss, retirement::RetirementCause,
    starts::Starts,
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
    server::{ClusterId, Flavor, Identity, ServerId, is_binlog_server_version},
    sinks::DeliveryFailure,
};

/// The server that a step runs on: its expected identity and its last known address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub server: ServerId,
    /// The identity that the server must report on the session that runs the step.
    pub identity: Identity,
    pub address: Address,
}

/// The switch for automatic recoveries, with a record of who last set it and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    pub enabled: bool,
    /// The operator who last set the switch.
    pub by: String,
    pub why: String,
    /// The log time of the last change.
    pub at_ms: u64,
    /// Whether observe mode is on: `enabled` is false, and the failovers that would have run are recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub observe: bool,
}

impl Default for Switch {
    fn default() -> Self {
        Self { enabled: true, by: "default".into(), why: String::new(), at_ms: 0, observe: false }
    }
}

/// A downtime, a maintenance window or a lock, with its owner, reason and expiry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Suspension {
    /// The operator who owns the suspension.
    pub by: String,
    pub why: String,
    /// The log time of the expiry.
    pub until_ms: u64,
}

/// The protection that acknowledged writes have in a failover (P6).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "mode")]
pub enum Durability {
    /// No semi-sync. Transactions that the promoted replica has not received are lost; the known loss is
    /// recorded.
    #[default]
    Async,
    /// Lossless semi-sync: a commit waits for `acks` of the `ackers`, without a timeout.
    SemiSync {
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
        /// The replicas that may acknowledge a commit.
        ackers: Vec<ServerId>,
    },
    /// Semi-sync is configured but gives no guarantee: its timeout is finite, it has fallen back, or it has
    /// too few replicas. A failover follows the rules for asynchronous replication.
    Unprotected {
        /// The reason why there is no guarantee.
        why: String,
    },
}

/// The prefix of the placeholder ids for semi-sync replicas that are not members. The ids are stored, so it
/// must not change.
const UNKNOWN_ACKER: &str = "unknown semi-sync replica ";

impl Durability {
    /// Returns the placeholder for the `n`th semi-sync replica that the primary counts and that is not a
    /// known member. A failover treats it like an acker that cannot be reached.
    pub fn unknown_acker(n: usize) -> ServerId {
        ServerId(format!("{UNKNOWN_ACKER}{n}"))
    }

    /// Returns whether `server` is such a placeholder.
    pub fn is_unknown_acker(server: &ServerId) -> bool {
        server.0.starts_with(UNKNOWN_ACKER)
    }

    /// Returns the servers that may have acknowledged a commit.
    pub fn ackers(&self) -> &[ServerId] {
        match self {
            Self::SemiSync { ackers, .. } => ackers,
            Self::Async | Self::Unprotected { .. } => &[],
        }
    }

    /// Adds servers to the semi-sync replicas. It has no effect without semi-sync.
    pub fn with_ackers(self, more: impl IntoIterator<Item = ServerId>) -> Self {
        match self {
            Self::SemiSync { acks, ackers } => {
                let all: BTreeSet<ServerId> = ackers.into_iter().chain(more).collect();
                Self::SemiSync { acks, ackers: all.into_iter().collect() }
            }
            other => other,
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Async => f.write_str("asynchronous"),
            Self::SemiSync { acks, ackers } => {
                write!(f, "semi-sync: a commit waits for {acks} of {} replicas", ackers.len())
            }
            Self::Unprotected { why } => write!(f, "unprotected: {why}"),
        }
    }
}

/// Whether a member is in service, and why not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum MemberState {
    /// The member is in service.
    #[default]
    Normal,
    /// A part of the member's identity changed. It is not a candidate until an operator confirms it.
    Changed {
        /// A description of the recorded and the reported identity.
        what: String,
    },
    /// The member has diverged from the primary, usually as a former primary with errant transactions. It is
    /// read-only and does not replicate.
    Quarantined {
        /// The errant GTID set; empty if the server has instead lost transactions that it wrote.
        errant: String,
        /// Details, such as whether clients may have seen the transactions commit.
        why: String,
    },
    /// The member was replaced as primary and has not rejoined yet.
    Replaced,
}

/// A server of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub server: ServerId,
    /// The identity that the server must report.
    pub identity: Identity,
    pub address: Address,
    /// The last recorded version string.
    pub version: String,
    /// The last recorded source, on the channel that [`Cluster::channel_of`] selects; `None` if the member
    /// does not replicate.
    pub source: Option<ServerId>,
    /// The name of that channel.
    pub channel: String,
    /// The number of replication channels. A multi-source replica is never promoted.
    pub channels: u32,
    /// The datacenter according to policy, if any.
    pub datacenter: Option<String>,
    pub state: MemberState,
}

impl Member {
    /// Returns whether the member belongs to the working topology. Whether it may be used is for `plan::guard` to say.
    pub fn is_in_service(&self) -> bool {
        self.state == MemberState::Normal
    }

    pub fn is_quarantined(&self) -> bool {
        matches!(self.state, MemberState::Quarantined { .. })
    }

    /// Returns whether the member is a former primary that has not rejoined.
    pub fn is_replaced(&self) -> bool {
        self.state == MemberState::Replaced
    }

    /// Returns the member as the target of a step.
    pub fn target(&self) -> Target {
        Target { server: self.server.clone(), identity: self.identity.clone(), address: self.address.clone() }
    }

    /// Returns whether the member only stores and serves binlogs.
    pub fn is_binlog_server(&self) -> bool {
        is_binlog_server_version(&self.version)
    }
}

/// A replication topology that Quorate manages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The id, which stays the same when the primary changes.
    pub id: ClusterId,
    /// A unique name chosen by operators.
    pub alias: Option<String>,
    pub flavor: Flavor,
    /// `None` if discovery found no primary or more than one.
    pub primary: Option<ServerId>,
    /// The primary epoch, which is incremented with every change of the primary.
    pub epoch: u64,
    pub members: BTreeMap<ServerId, Member>,
    /// The structure generation. It is incremented when members, identities, sources, the primary or the
    /// policy change, but never by a probe result.
    pub generation: u64,
    /// The cluster's switch for automatic recoveries.
    pub recoveries: Switch,
    /// The last recorded durability.
    pub durability: Durability,
    /// The recovery lock: the id of the running failover or switchover.
    #[serde(rename = "slot")]
    pub active_recovery: Option<u64>,
    /// The number of unsuccessful failovers since the last successful recovery.
    pub failed_attempts: u32,
    /// The log time at which the backoff after an unsuccessful failover ends.
    pub retry_not_before_ms: u64,
    /// The last canary check under the current primary.
    #[serde(rename = "witness", default)]
    pub canary: Option<CanaryCheck>,
    /// Delivery failures of this cluster's events, by the sink's name in policy.
    #[serde(rename = "untold", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub delivery_failures: BTreeMap<String, DeliveryFailure>,
    /// The state that operators requested.
    #[serde(default, skip_serializing_if = "Desired::is_default")]
    pub desired: Desired,
    /// The recorded starts of the cluster's servers.
    #[serde(default, skip_serializing_if = "Starts::is_empty")]
    pub starts: Starts,
    /// The unreachable replicas that no longer count as ackers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retired: BTreeMap<ServerId, RetirementCause>,
    /// The members whose identity another server uses too, each with that server.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub duplicates: BTreeMap<ServerId, Duplicate>,
    /// The members that have lost transactions while they were the primary.
    #[serde(rename = "rewinds", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub history_losses: BTreeMap<ServerId, HistoryLoss>,
    /// The quarantined members that are to be rewound automatically.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub due_rewinds: BTreeMap<ServerId, rejoin_tasks::DueRewind>,
    /// The name of the accounts in the nodes' configuration files. `None` stands for the default ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
    /// The latest evidence about each member's quarantine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unconfirmed: BTreeMap<ServerId, rejoin_tasks::Unconfirmed>,
}

/// A canary check: one replica's IO thread is restarted to test whether an unresponsive primary still accepts
/// connections (ADR 0005).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CanaryCheck {
    /// The index of the log entry that authorizes the check.
    pub id: u64,
    /// The canary replica.
    pub target: Target,
    /// The replica's channel from the primary.
    pub channel: String,
    /// The node and term that started the check. Only that leader may restart the IO thread.
    pub owner: (u64, u64),
    /// The log time of the start.
    pub at_ms: u64,
    /// Whether the IO thread was seen running again, or a recovery has taken the replica over.
    pub settled: bool,
    /// Whether a node has reached the primary since. The next outage may then have its own canary check.
    pub answered: bool,
}

impl Cluster {
    /// Returns an empty cluster.
    pub fn new(id: ClusterId, flavor: Flavor) -> Self {
        Self {
            id,
            alias: None,
            flavor,
            primary: None,
            epoch: 1,
            members: BTreeMap::new(),
            generation: 1,
            recoveries: Switch::default(),
            durability: Durability::default(),
            active_recovery: None,
            failed_attempts: 0,
            retry_not_before_ms: 0,
            canary: None,
            delivery_failures: BTreeMap::new(),
            desired: Desired::default(),
            starts: Starts::default(),
            retired: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            history_losses: BTreeMap::new(),
            due_rewinds: BTreeMap::new(),
            credentials: None,
            unconfirmed: BTreeMap::new(),
        }
    }

    /// Returns the display name: the alias, or else the id.
    pub fn name(&self) -> &str {
        self.alias.as_deref().unwrap_or(&self.id.0)
    }

    pub fn primary_member(&self) -> Option<&Member> {
        self.primary.as_ref().and_then(|id| self.members.get(id))
    }

    /// Returns the co-primary: a read-only member that replicates from the primary, and from which the
    /// primary replicates.
    pub fn co_primary(&self) -> Option<&Member> {
        let primary = self.primary_member()?;
        let other = self.members.get(primary.source.as_ref()?)?;
        (other.source.as_ref() == Some(&primary.server)).then_some(other)
    }

    /// Returns the recorded direct replicas of `source`.
    pub fn replicas_of<'a>(&'a self, source: &'a ServerId) -> impl Iterator<Item = &'a Member> {
        self.members.values().filter(move |m| m.source.as_ref() == Some(source))
    }

    /// Returns the intermediate source between `primary` and a second-tier member; `None` for any other
    /// member.
    pub fn intermediate_source(&self, primary: &ServerId, member: &Member) -> Option<&Member> {
        let source = self.members.get(member.source.as_ref().filter(|_| member.server != *primary)?)?;
        (source.server != *primary && source.source.as_ref() == Some(primary)).then_some(source)
    }

    /// Returns the channel by which a member is analyzed and displayed. For a multi-source replica the order
    /// of preference is: the channel from the primary, the channel from the recorded source, the recorded
    /// channel name, the first channel.
    pub fn channel_of<'a>(&self, member: &Member, facts: &'a ServerFacts) -> Option<&'a Channel> {
        let on_record = member.source.as_ref().and_then(|source| self.members.get(source));
        let mut sources = self.primary_member().into_iter().chain(on_record);
        sources
            .find_map(|source| facts.channel_from(&source.identity, &source.address, &member.channel))
            .or_else(|| facts.channels.iter().find(|channel| channel.name == member.channel))
            .or_else(|| facts.channels.first())
    }

    /// Returns the member that a channel replicates from, matched by address, then by UUID, then by
    /// `server_id`.
    pub fn source_of(&self, channel: &Channel) -> Option<&Member> {
        let by_uuid = || {
            let uuid = channel.source_uuid.as_ref()?;
            self.members.values().find(|m| m.identity.server_uuid.as_ref() == Some(uuid))
        };
        // A `server_id` is the last resort, because a source in another topology may have the same one.
        let by_server_id = || {
            let id = channel.source_server_id.filter(|id| *id != 0 && channel.source_uuid.is_none())?;
            self.members.values().find(|m| m.identity.server_id == id)
        };
        self.member_at(&channel.source).or_else(by_uuid).or_else(by_server_id)
    }

    pub fn member_at(&self, address: &Address) -> Option<&Member> {
        self.members.values().find(|m| &m.address == address)
    }
}
