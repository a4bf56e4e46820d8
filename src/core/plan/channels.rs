//! Which options a server's channel gets when it becomes a replica, and whether the replicas can apply Quorate's own writes.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    replicated::{Decision, RecoveryKind, State},
    structure::{Cluster, Member},
};
use quorate_model::{
    access::{Access, Login},
    channel_setup::{
        ApplierRights, BIND, ChannelSetup, GET_PUBLIC_KEY, PRIVILEGE_CHECKS_USER, REQUIRE_ROW_FORMAT, Reach,
    },
    server::Flavor,
};

/// The heartbeat period with which the servers create a channel.
const STOCK_HEARTBEAT_MS: u64 = 30_000;

/// What is known about the channels of one cluster, from the log and from this node's inspections.
pub struct Channels<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub inspected: &'a dyn Fn(&Member) -> Option<Arc<Access>>,
}

/// A reason for which Quorate writes nothing to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteObstacle {
    #[error("the replication options of {0} have not been read yet")]
    Unknown(String),
    /// The text says which replica might fail, and what to do.
    #[error("{0}")]
    Replica(String),
}

impl Channels<'_> {
    /// Returns the channel that this node last saw on a member in service. A copy has its donor's channel for a while.
    pub fn seen(&self, member: &Member) -> Option<ChannelSetup> {
        let outside = self.state.outside_record(&self.cluster.id).map(|it| &it.setup.source);
        let access = (self.inspected)(member)?;
        let mut setups = access.channel_setups().iter();
        let setup = setups.find(|setup| setup.name == member.channel && Some(&setup.source) != outside)?;
        let is_primary = self.cluster.primary.as_ref() == Some(&member.server);
        let setup =
            Some(setup).filter(|setup| !is_primary || self.cluster.member_at(&setup.source).is_some())?;
        let is_known = self.state.channel_setup(&member.server).is_some();
        (member.is_in_service() || !is_known && member.is_replaced()).then(|| setup.clone())
    }

    /// Returns the options of the member's own channel, or of the last one that it had.
    pub fn own(&self, member: &Member) -> Option<ChannelSetup> {
        self.seen(member).or_else(|| self.state.channel_setup(&member.server).cloned())
    }

    fn of_siblings(&self, member: &Member) -> Vec<(&Member, ChannelSetup)> {
        let siblings =
            self.cluster.members.values().filter(|it| it.server != member.server && !it.is_binlog_server());
        siblings.filter_map(|sibling| Some((sibling, self.own(sibling)?))).collect()
    }

    /// Returns the options for a new channel: the member's own, or else those on which its siblings agree.
    pub fn for_new_channel(&self, member: &Member) -> Option<ChannelSetup> {
        if let Some(mut own) = self.own(member) {
            let dropped: Vec<_> = own.set_options().map(|(option, _)| option).collect();
            let dropped = dropped.into_iter().filter(|option| matches!(option.reach, Reach::Nowhere(_)));
            dropped.for_each(|option| drop(own.options.remove(option.keyword)));
            // A server with filters is not promoted, so unless a reseed has removed its channel, those on record are out of date.
            if !self.state.reseeds.values().any(|reseed| reseed.server == member.server) {
                own.filters.clear();
            }
            return Some(own);
        }
        let siblings = self.of_siblings(member);
        let first = &siblings.first()?.1;
        let mut shared = ChannelSetup::new(&member.channel, first.source.clone(), &first.user);
        shared.by_gtid = first.by_gtid.filter(|_| siblings.iter().all(|(_, it)| it.by_gtid == first.by_gtid));
        shared.tls = siblings.iter().find_map(|(_, setup)| setup.tls.clone());
        for (option, value) in first.set_options().filter(|(option, _)| option.reach == Reach::Siblings) {
            if siblings.iter().all(|(_, setup)| setup.option(option.keyword) == Some(value)) {
                shared.options.insert(option.keyword.to_owned(), value.to_owned());
            }
        }
        Some(shared)
    }

    /// Returns the `SOURCE_BIND` of a sibling on the same host, for a member that never had a channel.
    pub fn bind_on_same_host(&self, member: &Member) -> Option<String> {
        let siblings = self.of_siblings(member).into_iter().filter(|_| self.own(member).is_none());
        let mut on_host = siblings.filter(|(sibling, _)| sibling.address.host == member.address.host);
        on_host.find_map(|(_, setup)| setup.option(BIND).map(str::to_owned))
    }

    /// Returns why Quorate must not write to the primary: a replica's applier might fail on it.
    pub fn write_obstacle(&self, primary: &Member) -> Option<WriteObstacle> {
        if let Some(outside) = self.state.outside_channel(&self.cluster.id).filter(|it| it.shares_domain) {
            return Some(WriteObstacle::Replica(format!(
                "the outside source {} writes in the primary's GTID domain, so a write here would stop its channel. Give \
                 the cluster's servers another gtid_domain_id",
                outside.setup.source
            )));
        }
        let format = (self.inspected)(primary).and_then(|it| it.setting("binlog_format").map(str::to_owned));
        let replicas =
            self.cluster.members.values().filter(|it| it.server != primary.server && !it.is_binlog_server());
        let obstacles = replicas.filter_map(|replica| match self.own(replica) {
            Some(setup) => applier_obstacle(replica, &setup, (self.inspected)(replica), format.as_deref())
                .map(WriteObstacle::Replica),
            None => (replica.channels > 0 && replica.is_in_service() && (self.inspected)(replica).is_none())
                .then(|| WriteObstacle::Unknown(replica.address.to_string())),
        });
        obstacles.min_by_key(|obstacle| matches!(obstacle, WriteObstacle::Unknown(_)))
    }

    /// Names the options that a promotion cannot keep. `heartbeat_ms` returns the period of a member's channel.
    pub fn changes(
        &self,
        (kind, decision): (RecoveryKind, &Decision),
        heartbeat_ms: impl Fn(&Member) -> Option<u64>,
    ) -> Vec<String> {
        let member = |server| self.cluster.members.get(server);
        let mut notes = Vec::new();
        if let Some(candidate) = member(&decision.candidate.server) {
            let lost = self.own(candidate).map(|own| self.lost_options(candidate, &own)).unwrap_or_default();
            notes.extend(
                lost.iter().map(|lost| format!("when {} replicates again, {lost}", candidate.address)),
            );
        }
        if let Some(old) = self.cluster.primary_member().filter(|old| self.own(old).is_none()) {
            notes.extend(self.options_not_inherited(old));
            notes.extend(self.for_new_channel(old).and_then(|setup| {
                let account = setup.option(PRIVILEGE_CHECKS_USER)?;
                Some(format!("{} will apply as {account}, like its siblings, and cannot replicate unless it has that account", old.address))
            }));
        }
        let by_position = |it: &&Member| self.own(it).is_some_and(|own| own.by_gtid == Some(false));
        let pointed =
            decision.siblings.iter().chain(&decision.ackers).filter_map(|it| member(&it.target.server));
        if decision.special.by_position.is_none() {
            let keeps_positions = self.state.policy_of(&self.cluster.id).failover_by_position;
            let replicas = pointed.clone().filter(|it| !decision.special.ahead.contains(&it.server));
            let switched: BTreeSet<String> = replicas
                .chain(self.cluster.primary_member().filter(|_| !keeps_positions))
                .filter(by_position)
                .map(|it| it.address.to_string())
                .collect();
            notes.extend(switched.iter().map(|address| {
                format!("{address} will replicate by GTID like the others, and not by position as before")
            }));
        }
        let paired = member(&decision.candidate.server)
            .filter(|it| self.cluster.desired.partner_of(&it.server).is_some());
        if let Some(candidate) = paired.filter(by_position) {
            notes.push(format!(
                "{} will replicate by GTID from now on, because a co-primary's channel needs that",
                candidate.address
            ));
        }
        let period_ms = self.state.policy_of(&self.cluster.id).heartbeat_ms;
        let mut chosen: Vec<String> = (pointed.chain(member(&decision.candidate.server)))
            .filter(|it| heartbeat_ms(it).is_some_and(|ms| ms != period_ms && ms != STOCK_HEARTBEAT_MS))
            .map(|it| it.address.to_string())
            .collect();
        chosen.sort();
        chosen.dedup();
        if !chosen.is_empty() {
            let servers = chosen.join(", ");
            notes.push(format!(
                "the heartbeat period of {servers} becomes {period_ms} ms (policy key `heartbeat_ms`)"
            ));
        }
        if let Some(outside) = self.state.outside_channel(&self.cluster.id) {
            let (source, to) = (&outside.setup.source, &decision.candidate.address);
            notes.push(match (outside.by_gtid, kind) {
                (true, RecoveryKind::Switchover) => format!("the channel from {source} moves to {to}, if the nodes have its password"),
                (true, _) => format!("the channel from {source} moves to {to}, if the nodes have its password and the old primary is fenced or has stopped"),
                (false, _) => format!("the channel from {source} uses no GTIDs, so you must set it up again on {to}"),
            });
        }
        notes
    }

    fn lost_options(&self, member: &Member, own: &ChannelSetup) -> Vec<String> {
        let unkept = own.set_options().filter_map(|(option, value)| match option.reach {
            Reach::Nowhere(why) => {
                Some(format!("it does so without {}={value}, because {why}", self.keyword(option.keyword)))
            }
            _ => None,
        });
        let mut lost: Vec<String> = unkept.collect();
        let access = (self.inspected)(member);
        if let Some(Login::Works { account, .. }) = access.as_ref().map(|access| &access.replication)
            && !account.starts_with(&format!("'{}'@", own.user))
        {
            lost.push(format!(
                "it uses the configured account instead of `{}`, whose password cannot be read",
                own.user
            ));
        }
        if own.applier == ApplierRights::Unread {
            lost.push("it lacks PRIVILEGE_CHECKS_USER, compression and the other options that Quorate cannot read without SELECT on performance_schema".into());
        }
        lost
    }

    fn options_not_inherited(&self, member: &Member) -> Option<String> {
        let (taken, siblings) = (self.for_new_channel(member)?, self.of_siblings(member));
        let options = siblings.iter().flat_map(|(_, setup)| setup.set_options()).map(|(option, _)| option);
        let mut keywords: Vec<String> = options
            .filter(|it| {
                matches!(it.reach, Reach::Siblings | Reach::Host) && taken.option(it.keyword).is_none()
            })
            .filter(|it| it.keyword != GET_PUBLIC_KEY && !it.keyword.contains("RETRY"))
            .map(|it| self.keyword(it.keyword))
            .collect();
        keywords.sort();
        keywords.dedup();
        (!keywords.is_empty()).then(|| {
            format!(
                "{} has never been a replica, and does not get {} from its siblings, which differ in it or have it for \
                 their own hosts",
                member.address,
                keywords.join(", ")
            )
        })
    }

    fn keyword(&self, keyword: &str) -> String {
        keyword.replace("SOURCE", if self.cluster.flavor == Flavor::MariaDb { "MASTER" } else { "SOURCE" })
    }
}

fn applier_obstacle(
    replica: &Member,
    setup: &ChannelSetup,
    access: Option<Arc<Access>>,
    binlog_format: Option<&str>,
) -> Option<String> {
    let (address, applier) = (&replica.address, setup.option(PRIVILEGE_CHECKS_USER).unwrap_or_default());
    let own_account = access.as_ref().map_or("Quorate's account", |access| &access.account);
    let names_schema = |filter: &str| {
        let list = setup.filters.get(filter).map_or("", String::as_str);
        list.split([',', '(', ')', '-', '>']).any(|name| name == "quorate")
    };
    Some(match setup.applier {
        ApplierRights::Lacking => {
            format!("{address} applies as {applier}. Run on it: GRANT ALL ON quorate.* TO {applier}")
        }
        ApplierRights::Hidden => format!(
            "{address} applies as {applier}, whose privileges cannot be read. Run on it: GRANT ALL ON quorate.* TO \
             {applier}; GRANT SELECT ON mysql.db TO {own_account}"
        ),
        ApplierRights::Unread => format!(
            "the account with which {address} applies cannot be read. Run on it: GRANT SELECT ON performance_schema.* TO \
             {own_account}"
        ),
        _ if setup.option(REQUIRE_ROW_FORMAT).is_some()
            && binlog_format.is_some_and(|format| format != "ROW") =>
        {
            format!("{address} has REQUIRE_ROW_FORMAT=1. Set binlog_format=ROW on the primary")
        }
        // The replica would skip CREATE DATABASE, and fail on the first table.
        _ if names_schema("replicate_ignore_db") => {
            format!(
                "{address} has replicate_ignore_db=quorate. Use replicate_wild_ignore_table=quorate.% instead"
            )
        }
        _ => return None,
    })
}

/// Returns the name that all replicas of a cluster give their channel, for a member that never had one.
pub fn shared_name<'a>(members: impl Iterator<Item = &'a Member>) -> Option<String> {
    let mut names = members.filter(|member| member.source.is_some()).map(|member| &member.channel);
    names.next().filter(|first| names.all(|name| name == *first)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plan::choose::{DecisionInputs, decide},
        replicated::{Change, Command},
        samples::{self, id},
    };
    use quorate_model::server::Flavor;

    #[test]
    fn a_plan_names_the_replicas_by_position_that_it_will_switch_to_gtids() {
        let cluster = samples::cluster(Flavor::MySql, 4);
        let mut state =
            State { clusters: [(cluster.id.clone(), cluster.clone())].into(), ..samples::state() };
        let setup = |by_gtid| {
            let mut setup = ChannelSetup::new("", samples::address(1), "repl");
            setup.by_gtid = Some(by_gtid);
            setup
        };
        let setups = [(id(2), setup(true)), (id(3), setup(true)), (id(4), setup(false))].into();
        let change = Change::RecordChannels { cluster: cluster.id.clone(), setups };
        let by = "test".into();
        state.apply_entry(
            1,
            &Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
        );
        let facts = (2..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
        let inputs = DecisionInputs { facts, ..DecisionInputs::default() };
        let mut decision = decide(&state, &samples::recovery(Flavor::MySql), &inputs).unwrap();
        let switches = |decision: &Decision| {
            let channels = Channels { state: &state, cluster: &cluster, inspected: &|_| None };
            let mut notes = channels.changes((RecoveryKind::Failover, decision), |_| None);
            notes.retain(|note| note.contains("by GTID"));
            notes
        };
        assert_eq!(
            switches(&decision),
            ["db4:3306 will replicate by GTID like the others, and not by position as before"]
        );
        decision.special.ahead.push(id(4));
        assert!(switches(&decision).is_empty(), "a replica that is left behind keeps its channel");
    }
}
