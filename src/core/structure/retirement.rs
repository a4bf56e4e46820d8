//! Unreachable replicas that were taken out of the record of ackers, so that they no longer block a failover.

use serde::{Deserialize, Serialize};

use super::{Cluster, Member};
use quorate_model::server::ServerId;

/// The reason why an unreachable replica left the record of ackers. It is retired until it responds again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetirementCause {
    /// Its process has ended, and it starts with the replica side of semi-sync off. It cannot acknowledge.
    Stopped,
    /// An operator or the policy retired it while it was silent. It may be alive behind a partition, and may
    /// still acknowledge.
    Silent,
}

impl Cluster {
    /// Returns the retired replicas that may still acknowledge commits of the primary.
    pub fn silent_retired(&self) -> impl Iterator<Item = &Member> {
        let silent = self.retired.iter().filter(|(_, cause)| **cause == RetirementCause::Silent);
        silent
            .filter_map(|(server, _)| self.members.get(server))
            .filter(|member| member.source.is_some() && member.source == self.primary)
    }

    /// Returns the silent replicas that were retired and then forgotten, while the primary may still count them.
    pub(crate) fn forgotten_retired(&self) -> impl Iterator<Item = &ServerId> {
        self.retired.keys().filter(|server| !self.members.contains_key(*server))
    }
}
