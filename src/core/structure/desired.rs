//! The desired state of a cluster: what operators asked for, or what the cluster was adopted with.
//!
//! Commands change it. A restart of a server changes nothing in it; the reconciler (`core::reconcile`)
//! repairs the difference.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::Durability;
use quorate_model::{
    facts::{Receiver, SemiSync, ServerFacts},
    policy::Ackers,
    server::ServerId,
};

pub use quorate_model::facts::SEMI_SYNC_FOREVER_MS as FOREVER_MS;

/// The desired state of one cluster. That its primary is writable and every other member read-only is implied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Desired {
    /// The source side of semi-sync on the primary.
    pub semi_sync: SemiSyncGoal,
    /// Whether a member acknowledges while it replicates directly from the primary. `false` means that an
    /// operator switched it off. A member that is not listed is switched on only when there are too few
    /// others.
    pub ackers: BTreeMap<ServerId, bool>,
    /// The primary epoch in which an operator ran `quorate read-only on` for the primary.
    pub read_only_in_epoch: Option<u64>,
    /// Two members that replicate from each other while one of them is the primary.
    pub pair: Option<[ServerId; 2]>,
    /// Whether only replicas outside the primary's datacenter acknowledge.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub across_datacenters: bool,
    /// The replicas whose replication an operator has stopped, by a command or by hand during a downtime.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stopped: BTreeMap<ServerId, StoppedThreads>,
}

/// The replication threads of a replica that are stopped without an error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedThreads {
    pub receiver: bool,
    /// An applier that will stop at an `UNTIL` condition counts as stopped.
    pub applier: bool,
}

impl StoppedThreads {
    pub fn observed(facts: &ServerFacts) -> Self {
        let channels = || facts.channels.iter();
        Self {
            receiver: channels().any(|c| c.receiver == Receiver::Stopped && c.receiver_error.is_none()),
            applier: channels()
                .any(|c| c.applier_error.is_none() && (!c.applier_running || c.has_until_condition)),
        }
    }
}

/// How commits on the primary wait for replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SemiSyncGoal {
    /// Semi-sync was never requested or seen. If it is switched on by hand, it becomes the desired state.
    #[default]
    Unset,
    /// An operator switched semi-sync off.
    Off,
    /// Commits wait without a time limit. Only this mode protects acknowledged writes.
    On {
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
    },
    /// Commits wait, but the primary may fall back to asynchronous replication. The cluster was adopted with
    /// these settings.
    BestEffort {
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
        /// How long a commit waits before the primary falls back.
        timeout_ms: u64,
    },
}

impl SemiSyncGoal {
    /// Returns the goal that describes a server's current settings.
    pub fn observed(semi: &SemiSync) -> Self {
        if semi.source_enabled != Some(true) {
            return Self::Off;
        }
        let acks = semi.source_wait_for.unwrap_or(1);
        match semi.source_timeout_ms.unwrap_or(0) {
            FOREVER_MS.. if semi.source_wait_no_replica != Some(false) => Self::On { acks },
            timeout_ms => Self::BestEffort { acks, timeout_ms },
        }
    }

    /// Returns the number of acknowledgements that a commit should wait for, or `None` if semi-sync is not
    /// wanted.
    pub fn acks(self) -> Option<u32> {
        match self {
            Self::Unset | Self::Off => None,
            Self::On { acks } | Self::BestEffort { acks, .. } => Some(acks),
        }
    }

    /// Returns whether a primary with these settings meets the goal. The tuning of a best-effort cluster is
    /// left to operators.
    pub fn is_met_by(self, semi: &SemiSync) -> bool {
        match self {
            Self::Unset => true,
            Self::BestEffort { .. } => semi.source_enabled == Some(true),
            Self::Off | Self::On { .. } => Self::observed(semi) == self,
        }
    }
}

impl fmt::Display for SemiSyncGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replicas =
            |acks: u32| if acks == 1 { "1 replica".to_owned() } else { format!("{acks} replicas") };
        match *self {
            Self::Unset | Self::Off => f.write_str("off"),
            Self::On { acks } => write!(f, "on (commits wait for {})", replicas(acks)),
            Self::BestEffort { acks, timeout_ms } => {
                write!(f, "best effort (commits wait for {} for at most {timeout_ms} ms)", replicas(acks))
            }
        }
    }
}

/// Returns whether a server's commits wait for more acknowledgements than its connected replicas can give.
pub fn waits_without_ackers(semi: &SemiSync) -> bool {
    semi.source_enabled == Some(true)
        && semi.source_status == Some(true)
        && semi.source_clients.is_some_and(|clients| clients < semi.source_wait_for.unwrap_or(1))
}

impl Desired {
    /// Returns the desired state of a cluster whose durability was recorded before it had one.
    pub fn from_recorded(durability: &Durability) -> Self {
        match durability {
            Durability::SemiSync { acks, ackers } => Self {
                semi_sync: SemiSyncGoal::On { acks: *acks },
                ackers: ackers.iter().map(|server| (server.clone(), true)).collect(),
                ..Self::default()
            },
            Durability::Async | Durability::Unprotected { .. } => Self::default(),
        }
    }

    /// Returns whether nothing was ever requested.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a primary is to acknowledge once it has become a replica.
    pub fn lists_primaries(&self, policy: Ackers) -> bool {
        policy == Ackers::Enough || self.across_datacenters
    }

    /// Returns the other member of the pair that `server` belongs to.
    pub fn partner_of(&self, server: &ServerId) -> Option<&ServerId> {
        match self.pair.as_ref()? {
            [one, other] | [other, one] if one == server => Some(other),
            _ => None,
        }
    }

    /// Removes every mention of a server that leaves the cluster.
    pub fn forget(&mut self, server: &ServerId) {
        self.ackers.remove(server);
        self.stopped.remove(server);
        self.pair.take_if(|pair| pair.contains(server));
    }
}
