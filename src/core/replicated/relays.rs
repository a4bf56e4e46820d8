//! What an intermediate source does for the replicas below it: it may withhold data from them, or delay it. That must be
//! on record, because it matters most once the source is dead.

use serde::{Deserialize, Serialize};

use super::{State, recovery::Revoked};
use crate::structure::{Cluster, Member};
use quorate_model::{
    channel_setup::ChannelSetup,
    facts::{Channel, ServerFacts},
    server::ServerId,
};

/// What a replica does to the transactions that it passes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Relay {
    pub has_replication_filters: bool,
    /// Whether its binlog leaves out something that the primary's has.
    pub has_binlog_filters: bool,
    pub delay_s: u64,
}

impl Relay {
    /// Returns the record as updated by a member's facts and the primary's. What they do not show stays as it was.
    pub(crate) fn observed(self, facts: &ServerFacts, primary: Option<&ServerFacts>) -> Self {
        if facts.channels.is_empty() {
            return self;
        }
        let unlogged = |facts: &ServerFacts| facts.routine.as_ref().map(|it| it.unlogged.clone());
        Self {
            has_replication_filters: facts.channels.iter().any(|channel| channel.filtered),
            has_binlog_filters: match (unlogged(facts), primary.and_then(unlogged)) {
                (Some(own), _) if own.is_empty() => false,
                (Some(own), Some(of_primary)) => own != of_primary,
                _ => self.has_binlog_filters,
            },
            delay_s: facts.channels.iter().map(|channel| self.delay_of(channel)).max().unwrap_or(0),
        }
    }

    /// Returns a channel's delay. MariaDB keeps it in one file with the applier's position, and a crash can empty that.
    pub fn delay_of(self, channel: &Channel) -> u64 {
        match !channel.applier_running && channel.executed_position.0.is_empty() {
            true => channel.delay_s.max(self.delay_s),
            false => channel.delay_s,
        }
    }
}

/// The options of a channel that are filters too.
const FILTER_OPTIONS: [&str; 3] = ["IGNORE_SERVER_IDS", "DO_DOMAIN_IDS", "IGNORE_DOMAIN_IDS"];

fn has_filters(setup: &ChannelSetup) -> bool {
    !setup.filters.is_empty() || FILTER_OPTIONS.iter().any(|option| setup.options.contains_key(*option))
}

impl State {
    /// Returns what a member does to the transactions that it passes on, or `None` if it has never been read.
    pub(crate) fn relay(&self, server: &ServerId, facts: Option<&ServerFacts>) -> Option<Relay> {
        // A group whose upgrade is held records only the options of the channel.
        let by_options = || {
            let has_replication_filters = has_filters(self.channel_setup(server)?);
            Some(Relay { has_replication_filters, ..Relay::default() })
        };
        let recorded = self.replica_record(server).relay.or_else(by_options);
        facts.map(|facts| recorded.unwrap_or_default().observed(facts, None)).or(recorded)
    }

    /// Returns whether `source` keeps data from `replica` which the replica's own filters would let through.
    pub(crate) fn withholds(&self, (source, relay): (&ServerId, Relay), replica: &ServerId) -> bool {
        let are_same =
            self.channel_setup(source).zip(self.channel_setup(replica)).is_some_and(|(one, other)| {
                has_filters(one)
                    && one.filters == other.filters
                    && FILTER_OPTIONS
                        .iter()
                        .all(|option| one.options.get(*option) == other.options.get(*option))
            });
        relay.has_binlog_filters || relay.has_replication_filters && !are_same
    }

    /// Returns the filtering or delayed source of a replica that a failover must leave where it is.
    pub(crate) fn relay_above<'a>(&self, cluster: &'a Cluster, member: &Member) -> Option<&'a Member> {
        let source = cluster.intermediate_source(cluster.primary.as_ref()?, member)?;
        let relay = self.replica_record(&source.server).relay?;
        let is_acker = cluster.durability.ackers().contains(&member.server);
        let must_stay = relay.delay_s > 0 || self.withholds((&source.server, relay), &member.server);
        (must_stay && !is_acker).then_some(source)
    }

    /// Takes such replicas out of a failover, which would point them at the new primary.
    pub(crate) fn leave_below_relays(&self, cluster: &Cluster, revoked: &mut Vec<Revoked>) {
        revoked.retain(|it| {
            cluster
                .members
                .get(&it.target.server)
                .is_none_or(|member| self.relay_above(cluster, member).is_none())
        });
    }
}
