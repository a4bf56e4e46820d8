//! The setups that are supported with limits. docs/reference/setups.md has a section for each.

use crate::{
    analysis::problem::View,
    structure::{Durability, Member},
};

/// A way in which a cluster differs from the recommended setup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitedSetup {
    Asynchronous,
    ByPosition,
    TwoServers,
    CoPrimaries,
    OutsideSource,
    BinlogServers,
    InitRplRole,
    UnsyncedCommits,
    LoggedStatements,
}

impl LimitedSetup {
    pub const ALL: [Self; 9] = [
        Self::Asynchronous,
        Self::ByPosition,
        Self::TwoServers,
        Self::CoPrimaries,
        Self::OutsideSource,
        Self::BinlogServers,
        Self::InitRplRole,
        Self::UnsyncedCommits,
        Self::LoggedStatements,
    ];

    /// Returns the heading of its section in the manual.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Asynchronous => "Asynchronous replication",
            Self::ByPosition => "Replication by position",
            Self::TwoServers => "Two servers",
            Self::CoPrimaries => "Co-primaries",
            Self::OutsideSource => "Outside sources",
            Self::BinlogServers => "Binlog servers",
            Self::InitRplRole => "init_rpl_role",
            Self::UnsyncedCommits => "Unsynced commits",
            Self::LoggedStatements => "Logged statements",
        }
    }

    fn is_used(self, view: &View<'_>, has_outside_source: bool) -> bool {
        let cluster = view.cluster;
        let is_binlog_server = |member: &Member| member.is_binlog_server();
        let databases = cluster.members.values().filter(|member| !is_binlog_server(member));
        let seen =
            databases.clone().filter_map(|member| Some((member, view.observations.get(&member.server)?)));
        let mut read = seen.clone().filter_map(|(member, seen)| Some((member, seen.facts.as_deref()?)));
        match self {
            Self::Asynchronous => !matches!(cluster.durability, Durability::SemiSync { .. }),
            Self::ByPosition => read.any(|(member, facts)| {
                !facts.gtid_on || cluster.channel_of(member, facts).is_some_and(|channel| !channel.by_gtid)
            }),
            Self::TwoServers => databases.count() < 3,
            Self::CoPrimaries => cluster.co_primary().is_some(),
            Self::OutsideSource => has_outside_source,
            Self::BinlogServers => cluster.members.values().any(is_binlog_server),
            Self::InitRplRole => {
                seen.filter_map(|(_, seen)| seen.access.as_ref()).any(|it| it.trims_binlog())
            }
            Self::UnsyncedCommits => {
                read.any(|(_, facts)| facts.durability.is_some() && !facts.syncs_every_commit())
            }
            Self::LoggedStatements => read.any(|(_, facts)| {
                facts.log_bin
                    && facts
                        .binlog_format
                        .as_deref()
                        .is_some_and(|format| !format.eq_ignore_ascii_case("ROW"))
            }),
        }
    }
}

/// Returns the line that names the limited setups of a cluster, and where their limits are. `None` if it is not known
/// to use any.
pub fn warning(view: &View<'_>, has_outside_source: bool) -> Option<(String, String)> {
    let used = LimitedSetup::ALL.into_iter().filter(|setup| setup.is_used(view, has_outside_source));
    let names: Vec<String> = used.map(|setup| setup.heading().to_lowercase()).collect();
    let anchor = match &names[..] {
        [] => return None,
        [only] => format!("#{}", only.replace(' ', "-")),
        _ => String::new(),
    };
    Some((
        format!("supported with limits: {}", names.join(", ")),
        format!("read the limits in docs/reference/setups.md{anchor}"),
    ))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use super::*;
    use crate::{
        analysis::observation::Observation,
        samples::{self, id},
        structure::Cluster,
    };
    use quorate_model::{facts::ServerFacts, policy::Policy, server::Flavor};

    /// Returns the warning about three servers in the recommended setup, after a change to the cluster and a replica.
    fn warning_after(change: fn(&mut Cluster, &mut ServerFacts)) -> Option<(String, String)> {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        let mut facts = ServerFacts { durability: Some((1, 1)), ..samples::facts(Flavor::MySql, 2) };
        change(&mut cluster, &mut facts);
        let observation = Observation { facts: Some(Arc::new(facts)), ..Observation::default() };
        let view = View {
            cluster: &cluster,
            observations: &BTreeMap::from([(id(2), observation)]),
            policy: &Policy::default(),
            downtimes: &Default::default(),
            rejoin_tasks: &Default::default(),
            now_ms: 0,
            urgent_round_done_ms: None,
            recoveries_running: false,
            moving: &Default::default(),
        };
        warning(&view, false)
    }

    #[test]
    fn only_a_departure_from_the_recommended_setup_is_named() {
        assert_eq!(warning_after(|_, _| {}), None);
        let (text, link) = warning_after(|_, facts| facts.channels[0].by_gtid = false).unwrap();
        assert_eq!(text, "supported with limits: replication by position");
        assert!(link.ends_with("setups.md#replication-by-position"), "{link}");
        let mixed = warning_after(|_, facts| facts.binlog_format = Some("MIXED".into()));
        assert_eq!(mixed.unwrap().0, "supported with limits: logged statements");
        let several = warning_after(|cluster, facts| {
            cluster.members.remove(&id(3));
            (cluster.durability, facts.durability) = (Durability::Async, Some((0, 2)));
        });
        assert_eq!(
            several.unwrap().0,
            "supported with limits: asynchronous replication, two servers, unsynced commits"
        );
    }
}
