//! History losses: a primary has lost transactions that it had, and can give their GTIDs to new ones.
//!
//! Two servers with equal GTID sets may then hold different data, so comparing the sets proves nothing. The
//! record therefore divides the members into two sides: the *holders*, which may have the lost transactions, and
//! the others. A server that has one of the disputed GTIDs is never attached to a source on the other side.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Cluster, MemberState};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::ServerId};

/// The record of one server's history loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLoss {
    /// The transactions that the server lost.
    pub lost: GtidSet,
    /// The transactions that it still had. On MariaDB they mark where the lost ranges begin.
    pub kept: GtidSet,
    /// The other members, except those that have since been seen without any lost transaction.
    pub holders: BTreeSet<ServerId>,
    /// Whether an operator has accepted the loss. The record stays until the holders are rebuilt.
    pub is_accepted: bool,
}

impl HistoryLoss {
    /// Returns the GTIDs of a server that may stand for a lost transaction or for a later one.
    pub fn disputed_on(&self, facts: &ServerFacts) -> GtidSet {
        facts.executed_or_received().subtract(&self.kept).intersection(&self.lost)
    }

    fn separates(&self, one: &ServerId, other: &ServerId) -> bool {
        self.holders.contains(one) != self.holders.contains(other)
    }
}

impl Cluster {
    /// Returns a history loss that no operator has resolved, with the server that lost the transactions.
    pub fn unresolved_history_loss(&self) -> Option<(&ServerId, &HistoryLoss)> {
        self.history_losses.iter().find(|(_, loss)| !loss.is_accepted)
    }

    /// Returns the history losses in which two servers are on different sides.
    pub fn history_losses_between(
        &self,
        one: &ServerId,
        other: &ServerId,
    ) -> impl Iterator<Item = &HistoryLoss> {
        self.history_losses.values().filter(move |loss| loss.separates(one, other))
    }

    /// Returns the GTIDs of `server` that may stand for other transactions on `source`, if there are any.
    pub fn disputed(&self, server: &ServerId, facts: &ServerFacts, source: &ServerId) -> Option<GtidSet> {
        let mut disputed = GtidSet::empty(self.flavor);
        self.history_losses_between(server, source).for_each(|loss| disputed.merge(&loss.disputed_on(facts)));
        (!disputed.is_empty()).then_some(disputed)
    }

    /// Returns why no plan can say whether data is lost, if a history loss is unresolved.
    pub fn history_loss_warning(&self) -> Option<String> {
        let (server, loss) = self.unresolved_history_loss()?;
        let name = self.members.get(server).map_or_else(|| server.to_string(), |m| m.address.to_string());
        Some(format!(
            "{name} has lost {} and may have reused these GTIDs (see the problem HistoryRewritten)",
            loss.lost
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
            self.history_losses.iter().filter(|(of, loss)| *of != server && !loss.holders.contains(server));
        let earlier: Vec<ServerId> = earlier.map(|(of, _)| of.clone()).collect();
        earlier.iter().for_each(|former_primary| self.end_history_loss_of(former_primary));
        let Some(loss) = self.history_losses.get_mut(server).filter(|loss| !loss.is_accepted) else {
            return Vec::new();
        };
        loss.is_accepted = true;
        let mut quarantined = Vec::new();
        for member in self.members.values_mut().filter(|member| loss.holders.contains(&member.server)) {
            if member.is_in_service() {
                let why = "the primary lost them, and this server may hold the only copy".to_owned();
                member.state = MemberState::Quarantined { errant: loss.lost.to_string(), why };
                quarantined.push(member.server.clone());
            }
        }
        self.drop_settled_history_losses();
        quarantined
    }

    /// Records that a server has undone transactions which the `holders` may have too. It issues their GTIDs again if it is
    /// ever promoted.
    pub(crate) fn record_undone(&mut self, server: &ServerId, undone: HistoryLoss) {
        if !undone.holders.is_empty() {
            let loss = self.history_losses.entry(server.clone()).or_insert_with(|| undone.clone());
            loss.lost.merge(&undone.lost);
            loss.kept = loss.kept.intersection(&undone.kept);
            loss.holders.extend(undone.holders);
        }
    }

    /// Records that a server was rebuilt from the primary's data. That ends the server's own history loss.
    pub(crate) fn adopt_primary_history(&mut self, server: &ServerId) {
        self.end_history_loss_of(server);
        self.join_primary_side(server);
    }

    /// Records that a server without any disputed GTID now receives the primary's transactions.
    pub(crate) fn join_primary_side(&mut self, server: &ServerId) {
        for (_, loss) in self.history_losses.iter_mut().filter(|(of, _)| *of != server) {
            match self.primary.as_ref().is_some_and(|primary| loss.holders.contains(primary)) {
                true => loss.holders.insert(server.clone()),
                false => loss.holders.remove(server),
            };
        }
        self.drop_settled_history_losses();
    }

    /// Removes every mention of a server that leaves the cluster.
    pub(crate) fn forget_history_losses_of(&mut self, server: &ServerId) {
        self.end_history_loss_of(server);
        for loss in self.history_losses.values_mut() {
            loss.holders.remove(server);
        }
        self.drop_settled_history_losses();
    }

    /// Removes a server's own history loss. The primary inherits the record while other members are on the other side.
    fn end_history_loss_of(&mut self, server: &ServerId) {
        let Some(mut loss) = self.history_losses.remove(server) else { return };
        let Some(heir) = self.primary.clone().filter(|primary| primary != server) else { return };
        if loss.holders.contains(&heir) {
            // The operator has chosen the lost transactions, so the ones that reused their GTIDs are lost now.
            let others =
                self.members.keys().filter(|other| *other != server && !loss.holders.contains(*other));
            (loss.holders, loss.is_accepted) = (others.cloned().collect(), true);
        }
        if !loss.holders.is_empty() {
            let inherited = self.history_losses.entry(heir).or_insert_with(|| loss.clone());
            inherited.lost.merge(&loss.lost);
            inherited.holders.extend(loss.holders);
            inherited.is_accepted &= loss.is_accepted;
        }
    }

    pub(crate) fn drop_settled_history_losses(&mut self) {
        self.history_losses.retain(|_, loss| !loss.is_accepted || !loss.holders.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    /// Returns a cluster whose primary 1 fell back from 0-1-20 to 0-1-10. Replica 2 holds what it lost.
    fn with_lost_history() -> Cluster {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        let loss = HistoryLoss {
            lost: set("0-1-20"),
            kept: set("0-1-10"),
            holders: [id(2)].into(),
            is_accepted: false,
        };
        Cluster { history_losses: [(id(1), loss)].into(), ..samples::cluster(Flavor::MariaDb, 3) }
    }

    #[test]
    fn only_a_server_with_a_disputed_gtid_is_kept_from_the_other_side() {
        for (server, executed, source, is_disputed) in
            [(2, "0-1-15", 1, true), (2, "0-1-10", 1, false), (3, "0-1-15", 1, false), (3, "0-1-99", 2, true)]
        {
            let mut facts = samples::facts(Flavor::MariaDb, server);
            (facts.executed, facts.channels) = (GtidSet::parse(Flavor::MariaDb, executed).unwrap(), vec![]);
            let disputed = with_lost_history().disputed(&id(server), &facts, &id(source));
            assert_eq!(disputed.is_some(), is_disputed, "{server} at {executed} below {source}");
        }
    }

    #[test]
    fn the_two_sides_outlast_the_server_that_lost_the_transactions() {
        for (primary, other) in [(3, 2), (2, 3)] {
            let mut cluster = Cluster { primary: Some(id(primary)), ..with_lost_history() };
            cluster.forget_history_losses_of(&id(1));
            assert_eq!(cluster.history_losses_between(&id(other), &id(primary)).count(), 1);
            cluster.join_primary_side(&id(other));
            assert_eq!(cluster.history_losses_between(&id(other), &id(primary)).count(), 0);
        }
    }

    #[test]
    fn accepting_the_loss_quarantines_the_holders_until_they_are_rebuilt() {
        let mut cluster = with_lost_history();
        assert_eq!(cluster.confirm_history(&id(3)), []);
        assert!(cluster.unresolved_history_loss().is_some());
        assert_eq!(cluster.confirm_history(&id(1)), [id(2)]);
        assert!(cluster.unresolved_history_loss().is_none() && !cluster.history_losses.is_empty());
        cluster.adopt_primary_history(&id(2));
        assert!(cluster.history_losses.is_empty());
    }
}
