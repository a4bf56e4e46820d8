//! What the nodes expect of `quorate proxy`, which hides from its clients every commit that no replica has acknowledged.

use crate::structure::{Cluster, Durability, desired::SemiSyncGoal};
use quorate_model::address::Address;

/// Whether proxies must verify the commits of a cluster's primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    Required,
    /// The primary is unprotected for the moment, and the nodes may switch semi-sync on at any time.
    Suspended,
    /// The cluster is asynchronous, or its semi-sync can time out.
    NotNeeded,
}

impl Verification {
    pub fn of(cluster: &Cluster) -> Self {
        match (&cluster.durability, cluster.desired.semi_sync) {
            (Durability::SemiSync { .. }, _) => Self::Required,
            (_, SemiSyncGoal::On { .. }) => Self::Suspended,
            _ => Self::NotNeeded,
        }
    }

    /// Returns the name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Required => "required",
            Self::Suspended => "suspended",
            Self::NotNeeded => "not_needed",
        }
    }
}

/// A connected proxy's report that it could not verify commits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProxyFault {
    /// The host name of the proxy.
    pub proxy: String,
    /// The cluster's id or alias.
    pub cluster: String,
    /// The server that denies the proxy's account. `None` if the proxy has no account.
    pub server: Option<Address>,
    pub why: String,
}

impl ProxyFault {
    pub fn concerns(&self, cluster: &Cluster) -> bool {
        (self.cluster == cluster.id.0 || cluster.alias.as_ref() == Some(&self.cluster))
            && self
                .server
                .as_ref()
                .is_none_or(|server| cluster.members.values().any(|it| it.address == *server))
    }

    /// Returns whether the proxy would refuse its clients if the primary were protected.
    pub fn is_on_primary(&self, cluster: &Cluster) -> bool {
        self.server
            .as_ref()
            .is_none_or(|server| cluster.primary_member().is_some_and(|it| it.address == *server))
    }

    pub fn text(&self) -> String {
        let place = self.server.as_ref().map(|server| format!(" on {server}")).unwrap_or_default();
        format!("the proxy on {} could not verify commits{place}: {}", self.proxy, self.why)
    }

    pub fn fix(&self) -> &'static str {
        match self.server {
            Some(_) => "Create the proxy's account on that server, or correct the proxy's password file",
            None => "Restart that proxy with --password-file, or add verify=off to its listener",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn only_the_record_exempts_a_primary_and_only_the_goal_does_so_for_good() {
        let mut cluster = samples::cluster(Flavor::MySql, 2);
        let protected = Durability::SemiSync { acks: 1, ackers: vec![samples::id(2)] };
        let unprotected = Durability::Unprotected { why: String::new() };
        for (durability, goal, expected) in [
            (&protected, SemiSyncGoal::Off, Verification::Required),
            (&unprotected, SemiSyncGoal::On { acks: 1 }, Verification::Suspended),
            (&unprotected, SemiSyncGoal::BestEffort { acks: 1, timeout_ms: 500 }, Verification::NotNeeded),
            (&Durability::Async, SemiSyncGoal::Unset, Verification::NotNeeded),
        ] {
            (cluster.durability, cluster.desired.semi_sync) = (durability.clone(), goal);
            assert_eq!(Verification::of(&cluster), expected);
        }
    }
}
