//! The values of the policy keys that choose one of several behaviours.

use serde::{Deserialize, Serialize};

/// An operator's preference for or against promoting a server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionRule {
    /// Preferred over all other servers, if it is sufficiently up to date.
    Must,
    /// Preferred over neutral servers.
    Prefer,
    /// No preference.
    #[default]
    Neutral,
    /// Promoted only if there is no other candidate.
    PreferNot,
    /// Never promoted.
    MustNot,
}

impl PromotionRule {
    /// Every rule, the most preferred first.
    pub const ALL: [Self; 5] = [Self::Must, Self::Prefer, Self::Neutral, Self::PreferNot, Self::MustNot];

    /// Returns the stable name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Must => "must",
            Self::Prefer => "prefer",
            Self::Neutral => "neutral",
            Self::PreferNot => "prefer_not",
            Self::MustNot => "must_not",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| rule.name() == name)
    }
}

impl std::fmt::Display for PromotionRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// What to do when the best candidate has not applied its relay log by the deadline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainPolicy {
    /// Wait up to `drain_max_ms`, then abort. An equal replica that had already applied more is promoted instead.
    #[default]
    Wait,
    /// Promote another replica if that loses no more data (with semi-sync: no acknowledged write), and
    /// otherwise wait.
    NextCandidate,
    /// Abort at once.
    Refuse,
}

/// What to do when the new primary of a semi-sync cluster would have fewer semi-sync replicas than a commit
/// waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TooFewAckers {
    /// Promote without semi-sync, and report that in the plan, an alert and the recovery record
    /// (`unprotected`).
    #[default]
    PromoteUnprotected,
    /// Refuse the failover (`TOO_FEW_ACKERS`), unless `loss` is waived.
    Refuse,
}

/// What to do about a writable server that is not the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnWritableReplica {
    /// Make it read-only at once.
    #[default]
    Close,
    /// Only report it.
    Tell,
}

/// What to do with the replicas of a dead intermediate source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDeadSource {
    /// Move them to another source.
    #[default]
    Move,
    /// Only report the problem.
    Tell,
}

/// How Quorate manages which replicas acknowledge a semi-sync primary's commits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ackers {
    /// Enable semi-sync on more replicas if too few acknowledge, and disable it only on those that a failover cannot use.
    #[default]
    Enough,
    /// Keep exactly as many as a commit waits for, choosing the preferred replicas.
    Exact,
    /// Leave the replicas as they are configured.
    AsTheyAre,
}

/// What to do about a primary that is unexpectedly read-only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnReadOnlyPrimary {
    /// Only report it.
    #[default]
    Tell,
    /// Make it writable, if it has lost nothing and no other server is writable.
    Open,
}

/// What to do when a failover promoted the most up-to-date server and a preferred server has caught up since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondStep {
    /// Switch over to the preferred server.
    #[default]
    SwitchOver,
    /// Keep the promoted server as the primary.
    Leave,
}

/// What to do with scheduled events when the primary changes. Replicas receive them in a disabled state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduledEvents {
    /// Run the old primary's events on the new primary only.
    #[default]
    Follow,
    /// Do not change any event.
    Leave,
}
