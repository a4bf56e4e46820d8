//! The records of replication channels: each member's own options, what it has applied without logging, and the channel
//! through which a primary is fed from outside its cluster.
//!
//! The *outside channel* is removed from every reading of a server, so that all other rules see an ordinary primary.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::State;
use crate::structure::Cluster;
use quorate_model::{
    address::Address,
    channel_setup::ChannelSetup,
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};

/// The part of the cluster's history that a member has applied without logging it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BinlogGap {
    /// The member was last seen replicating without logging.
    Open,
    /// The gap ends at this position, or before it.
    Until(GtidSet),
}

/// The record of a cluster's outside channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutsideChannel {
    pub setup: ChannelSetup,
    pub by_gtid: bool,
    /// The primary that has the channel. `None` while it is being moved.
    pub holder: Option<ServerId>,
    /// The former primaries that may still have it.
    pub former: BTreeSet<ServerId>,
    /// The cluster's last recovery when the channel was last seen as it should be. A later one may have stopped it.
    pub checked_after: Option<u64>,
    /// Whether an operator has stopped it.
    pub is_stopped: bool,
    /// Why nothing arrives through it, and what to do.
    pub trouble: Option<String>,
    /// MariaDB: how far it has been applied. `None` until that is read.
    pub progress: Option<OutsideProgress>,
    /// MariaDB: whether its source writes in the cluster's own GTID domain.
    pub shares_domain: bool,
    /// Whether its holder has the replica side of semi-sync on.
    #[serde(default)]
    pub acknowledges: bool,
    /// Whether an operator has removed it from the primary. The record stays until the former primaries have lost it too.
    #[serde(default)]
    pub is_ended: bool,
}

/// The outside source's transactions on a MariaDB primary. Its replicas know nothing of those that came with a dump, or that
/// it has filtered or skipped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutsideProgress {
    /// The outside transactions that are in the primary's binlog.
    pub logged: GtidSet,
    /// The primary's `gtid_slave_pos`, which also counts the transactions that it has not logged.
    pub applied: GtidSet,
}

impl OutsideProgress {
    /// Returns the position from which a server that has executed `own` continues the channel, or `None` if that is unknown.
    pub fn position_for(&self, own: &GtidSet) -> Option<GtidSet> {
        if own.contains(&self.logged) {
            let mut all = own.clone();
            all.merge(&self.applied);
            return Some(all.position());
        }
        // It continues after its own last transaction, but without one it would fetch the dump's transactions again.
        (self.applied.of_origins_in(own) == self.applied).then(|| own.position())
    }
}

impl OutsideChannel {
    /// Returns the record of a channel that has been found on the primary.
    pub fn new(primary: ServerId, checked_after: Option<u64>, setup: ChannelSetup, by_gtid: bool) -> Self {
        Self {
            setup,
            by_gtid,
            holder: Some(primary),
            former: BTreeSet::new(),
            checked_after,
            is_stopped: false,
            trouble: None,
            progress: None,
            shares_domain: false,
            acknowledges: false,
            is_ended: false,
        }
    }

    /// The query for [`Self::note_positions`].
    pub const POSITIONS: &str = "SELECT @@gtid_binlog_state, @@gtid_slave_pos, @@gtid_domain_id";

    /// Takes a MariaDB holder's positions. While it logs all that it applies, the replicas know enough, and an older record
    /// stays right.
    pub fn note_positions(
        &mut self,
        cluster: &Cluster,
        channel: &Channel,
        row: &[Option<String>],
    ) -> Option<()> {
        let [Some(logged), Some(applied), Some(domain)] = row else { return None };
        let in_own_domain = format!("{domain}-{}-", channel.source_server_id.unwrap_or(0));
        self.shares_domain =
            logged.split(',').chain(applied.split(',')).any(|gtid| gtid.trim().starts_with(&in_own_domain));
        let foreign =
            |text: &str| GtidSet::parse(cluster.flavor, text).ok().map(|set| cluster.written_elsewhere(&set));
        let now = OutsideProgress { logged: foreign(logged)?, applied: foreign(applied)? };
        let is_unlogged = |progress: &OutsideProgress| !progress.logged.contains(&progress.applied);
        if is_unlogged(&now) || self.progress.as_ref().is_none_or(is_unlogged) {
            self.progress = Some(now);
        }
        Some(())
    }

    /// Returns whether a server may have the channel. On any other, a channel from the same source is the operator's.
    pub fn concerns(&self, cluster: &Cluster, server: &ServerId) -> bool {
        !self.is_ended && [&cluster.primary, &self.holder].iter().any(|it| it.as_ref() == Some(server))
            || self.former.contains(server)
    }

    /// Removes the channel from a server's facts, and returns it.
    pub fn take_from(
        &self,
        cluster: &Cluster,
        server: &ServerId,
        facts: &mut ServerFacts,
    ) -> Option<Channel> {
        let found = self.find(cluster, server, facts)?.clone();
        facts.channels.retain(|channel| channel.name != found.name);
        Some(found)
    }

    /// Returns the channel among a server's. It is recognised by its name if an operator has changed its source.
    pub fn find<'a>(
        &self,
        cluster: &Cluster,
        server: &ServerId,
        facts: &'a ServerFacts,
    ) -> Option<&'a Channel> {
        let has_had_it = self.holder.as_ref() == Some(server) || self.former.contains(server);
        let is_repointed = |channel: &Channel| {
            has_had_it && channel.name == self.setup.name && cluster.source_of(channel).is_none()
        };
        let channels = facts.channels.iter().filter(|_| self.concerns(cluster, server));
        channels.into_iter().find(|channel| channel.source == self.setup.source || is_repointed(channel))
    }
}

impl State {
    /// Returns the options of the last channel that a member had within its cluster.
    pub fn channel_setup(&self, server: &ServerId) -> Option<&ChannelSetup> {
        self.channel_setups.get(server)
    }

    pub fn binlog_gap(&self, server: &ServerId) -> Option<&BinlogGap> {
        self.binlog_gaps.get(server)
    }

    /// Returns the channel that feeds a cluster.
    pub fn outside_channel(&self, cluster: &ClusterId) -> Option<&OutsideChannel> {
        self.outside_record(cluster).filter(|record| !record.is_ended)
    }

    /// Returns the record of an outside channel, even if only former primaries still have it.
    pub fn outside_record(&self, cluster: &ClusterId) -> Option<&OutsideChannel> {
        self.outside_channels.get(cluster)
    }

    /// Returns the clusters that have an outside channel.
    pub fn fed_clusters(&self) -> impl Iterator<Item = &ClusterId> {
        self.outside_channels.keys()
    }

    pub fn last_recovery_id(&self, cluster: &ClusterId) -> Option<u64> {
        self.recoveries_of(cluster).next_back().map(|recovery| recovery.id)
    }

    /// Removes the outside channel from the facts of the server at `address`, and returns it.
    pub fn take_outside_channel(&self, address: &Address, facts: &mut ServerFacts) -> Option<Channel> {
        self.fed_clusters().next()?;
        let (cluster, member) = self.member_at(address)?;
        self.outside_record(&cluster.id)?.take_from(cluster, &member.server, facts)
    }

    /// Returns those of the transactions that have come through the outside channel. Like the primary's own, they may be
    /// on a replica and missing from an older reading of the primary.
    pub fn from_outside(&self, cluster: &Cluster, primary: &ServerFacts, set: &GtidSet) -> GtidSet {
        match self.outside_channel(&cluster.id) {
            Some(_) => cluster.written_elsewhere(set).of_origins_in(&primary.executed),
            None => GtidSet::empty(cluster.flavor),
        }
    }
}

impl Cluster {
    /// Returns those of the transactions that no member has written.
    pub(crate) fn written_elsewhere(&self, set: &GtidSet) -> GtidSet {
        self.members
            .values()
            .fold(set.clone(), |rest, member| rest.subtract(&rest.written_by(&member.identity)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::server::Flavor;

    #[test]
    fn a_new_primary_neither_repeats_nor_skips_outside_transactions() {
        let set = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        for (logged, applied, own, expected) in [
            ("", "7-9-3", "0-1-5", Some("0-1-5,7-9-3")),
            ("7-9-4", "7-9-6", "0-1-5,7-9-4", Some("0-1-5,7-9-6")),
            ("7-9-4", "7-9-6", "0-1-5,7-9-8", Some("0-1-5,7-9-8")),
            ("7-9-5", "7-9-6", "0-1-5,7-9-4", Some("0-1-5,7-9-4")),
            ("7-9-5", "7-9-6", "0-1-5", None),
        ] {
            let progress = OutsideProgress { logged: set(logged), applied: set(applied) };
            assert_eq!(progress.position_for(&set(own)), expected.map(set), "{logged} {applied} {own}");
        }
    }
}
