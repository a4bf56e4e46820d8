//! Rewinds: a primary has lost transactions that it had, and can give their GTIDs to new ones.
//!
//! Two servers with equal GTID sets may then hold different data, so comparing the sets proves nothing. The
//! record therefore divides the members into two sides: the *holders*, which may have the lost transactions, and
//! the others. A server that has one of the disputed GTIDs is never attached to a source on the other side.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Cluster, MemberState};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::ServerId};

/// The record of one server's rewind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    /// The transactions that the server lost.
    pub lost: GtidSet,
    /// The transactions that it still had. On MariaDB they mark where the lost ranges begin.
    pub kept: GtidSet,
    /// The other members, except those that have since been seen without any lost transaction.
    pub holders: BTreeSet<ServerId>,
    /// Whether an operator has accepted the loss. The record stays until the holders are rebuilt.
    pub is_accepted: bool,
}

impl Rewind {
    /// Returns the GTIDs of a server that may stand for a lost transaction or for a later one.
    pub fn disputed_on(&self, facts: &ServerFacts) -> GtidSet {
        facts.executed_or_received().subtract(&self.kept).intersection(&self.lost)
    }

    fn separates(&self, one: &ServerId, other: &ServerId) -> bool {
        self.holders.contains(one) != self.holders.contains(other)
    }
}

impl Cluster {
    /// Returns a rewind that no operator has resolved, with the server that lost the transactions.
    pub fn unresolved_rewind(&self) -> Option<(&ServerId, &Rewind)> {
        self.rewinds.iter().find(|(_, rewind)| !rewind.is_accepted)
    }

    /// Returns the rewinds in which two servers are on different sides.
    pub fn rewinds_between(&self, one: &ServerId, other: &ServerId) -> impl Iterator<Item = &Rewind> {
        self.rewinds.values().filter(move |rewind| rewind.separates(one, other))
    }

    /// Returns the GTIDs of `server` that may stand for other transactions on `source`, if there are any.
    pub fn disputed(&self, server: &ServerId, facts: &ServerFacts, source: &ServerId) -> Option<GtidSet> {
        let mut disputed = GtidSet::empty(self.flavor);
        self.rewinds_between(server, source).for_each(|rewind| disputed.merge(&rewind.disputed_on(facts)));
        (!disputed.is_empty()).then_some(disputed)
    }

    /// Returns why no plan can say whether data is lost, if a rewind is unresolved.
    pub fn rewind_warning(&self) -> Option<String> {
        let (server, rewind) = self.unresolved_rewind()?;
        let name = self.members.get(server).map_or_else(|| server.to_string(), |m| m.address.to_string());
        Some(format!(
            "{name} has lost {} and may have reused these GTIDs (see the problem HistoryRewritten)",
            rewind.lost
        ))
    }

    /// Handles an operator's `confirm` of a server. For a primary that has lost transactions, that accepts the
    /// loss and quarantines the holders, which are returned. For any other server, it says that the server now has
    /// the primary's data.
    pub(crate) fn confirm_history(&mut self, server: &ServerId) -> Vec<ServerId> {
        if self.primary.as_ref() != Some(server) {
            self.adopt_primary_history(server);
            return Vec::new();
        }
        let earlier =
            self.rewinds.iter().filter(|(of, rewind)| *of != server && !rewind.holders.contains(server));
        let earlier: Vec<ServerId> = earlier.map(|(of, _)| of.clone()).collect();
        earlier.iter().for_each(|former_primary| self.end_rewind_of(former_primary));
        let Some(rewind) = self.rewinds.get_mut(server).filter(|rewind| !rewind.is_accepted) else {
            return Vec::new();
        };
        rewind.is_accepted = true;
        let mut quarantined = Vec::new();
        for member in self.members.values_mut().filter(|member| rewind.holders.contains(&member.server)) {
            if member.is_in_service() {
                let why = "the primary lost them, and this server may hold the only copy".to_owned();
                member.state = MemberState::Quarantined { errant: rewind.lost.to_string(), why };
                quarantined.push(member.server.clone());
            }
        }
        self.drop_settled_rewinds();
        quarantined
    }

    /// Records that a server was rebuilt from the primary's data. That ends the server's own rewind.
    pub(crate) fn adopt_primary_history(&mut self, server: &ServerId) {
        self.end_rewind_of(server);
        self.join_primary_side(server);
    }

    /// Records that a server without any disputed GTID now receives the primary's transactions.
    pub(crate) fn join_primary_side(&mut self, server: &ServerId) {
        for (_, rewind) in self.rewinds.iter_mut().filter(|(of, _)| *of != server) {
            match self.primary.as_ref().is_some_and(|primary| rewind.holders.contains(primary)) {
                true => rewind.holders.insert(server.clone()),
                false => rewind.holders.remove(server),
            };
        }
        self.drop_settled_rewinds();
    }

    /// Removes every mention of a server that leaves the cluster.
    pub(crate) fn forget_rewinds_of(&mut self, server: &ServerId) {
        self.end_rewind_of(server);
        for rewind in self.rewinds.values_mut() {
            rewind.holders.remove(server);
        }
        self.drop_settled_rewinds();
    }

    /// Removes a server's own rewind. The primary inherits the record while other members are on the other side.
    fn end_rewind_of(&mut self, server: &ServerId) {
        let Some(mut rewind) = self.rewinds.remove(server) else { return };
        let Some(heir) = self.primary.clone().filter(|primary| primary != server) else { return };
        if rewind.holders.contains(&heir) {
            // The operator has chosen the lost transactions, so the ones that reused their GTIDs are lost now.
            let others =
                self.members.keys().filter(|other| *other != server && !rewind.holders.contains(*other));
            (rewind.holders, rewind.is_accepted) = (others.cloned().collect(), true);
        }
        if !rewind.holders.is_empty() {
            let inherited = self.rewinds.entry(heir).or_insert_with(|| rewind.clone());
            inherited.lost.merge(&rewind.lost);
            inherited.holders.extend(rewind.holders);
            inherited.is_accepted &= rewind.is_accepted;
        }
    }

    fn drop_settled_rewinds(&mut self) {
        self.rewinds.retain(|_, rewind| !rewind.is_accepted || !rewind.holders.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    /// Returns a cluster whose primary 1 fell back from 0-1-20 to 0-1-10. Replica 2 holds what it lost.
    fn rewound() -> Cluster {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        let rewind =
            Rewind { lost: set("0-1-20"), kept: set("0-1-10"), holders: [id(2)].into(), is_accepted: false };
        Cluster { rewinds: [(id(1), rewind)].into(), ..samples::cluster(Flavor::MariaDb, 3) }
    }

    #[test]
    fn only_a_server_with_a_disputed_gtid_is_kept_from_the_other_side() {
        for (server, executed, source, is_disputed) in
            [(2, "0-1-15", 1, true), (2, "0-1-10", 1, false), (3, "0-1-15", 1, false), (3, "0-1-99", 2, true)]
        {
            let mut facts = samples::facts(Flavor::MariaDb, server);
            (facts.executed, facts.channels) = (GtidSet::parse(Flavor::MariaDb, executed).unwrap(), vec![]);
            let disputed = rewound().disputed(&id(server), &facts, &id(source));
            assert_eq!(disputed.is_some(), is_disputed, "{server} at {executed} below {source}");
        }
    }

    #[test]
    fn the_two_sides_outlast_the_server_that_lost_the_transactions() {
        for (primary, other) in [(3, 2), (2, 3)] {
            let mut cluster = Cluster { primary: Some(id(primary)), ..rewound() };
            cluster.forget_rewinds_of(&id(1));
            assert_eq!(cluster.rewinds_between(&id(other), &id(primary)).count(), 1);
            cluster.join_primary_side(&id(other));
            assert_eq!(cluster.rewinds_between(&id(other), &id(primary)).count(), 0);
        }
    }

    #[test]
    fn accepting_the_loss_quarantines_the_holders_until_they_are_rebuilt() {
        let mut cluster = rewound();
        assert_eq!(cluster.confirm_history(&id(3)), []);
        assert!(cluster.unresolved_rewind().is_some());
        assert_eq!(cluster.confirm_history(&id(1)), [id(2)]);
        assert!(cluster.unresolved_rewind().is_none() && !cluster.rewinds.is_empty());
        cluster.adopt_primary_history(&id(2));
        assert!(cluster.rewinds.is_empty());
    }
}
