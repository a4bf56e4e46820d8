//! Finds the policy entries that match no server. A mistyped name would otherwise go unnoticed until a failover.

use std::collections::BTreeSet;

use crate::{replicated::State, structure::Cluster};
use quorate_model::{
    filters::{self, Capitals, Filter},
    text::matches_wildcard,
};

/// Returns each such entry with its key. An entry that `cluster` sets itself must match in that cluster, and any other
/// anywhere in the fleet.
pub fn entries(state: &State, cluster: &Cluster) -> Vec<(&'static str, String)> {
    let policy = state.policy_of(&cluster.id);
    let scope = |key: &str| {
        let is_own = state.cluster_policies.get(&cluster.id).is_some_and(|it| it.overrides.contains_key(key));
        state.clusters.values().filter(move |other| !is_own || other.id == cluster.id)
    };
    let servers = |key: &str| scope(key).flat_map(|it| it.members.values()).map(|member| &member.address);
    let mut unused = Vec::new();
    let of_servers = [
        ("never_promote", Vec::from_iter(&policy.never_promote)),
        ("never_recover", Vec::from_iter(&policy.never_recover)),
        ("cluster_aliases", policy.cluster_aliases.iter().map(|(filter, _)| filter).collect()),
    ];
    for (key, filters) in of_servers {
        let is_unused =
            |filter: &&Filter| !servers(key).any(|it| filter.selects_server(it, state.capitals()));
        unused.extend(filters.into_iter().filter(is_unused).map(|filter| (key, filter.text().to_owned())));
    }
    let of_clusters = [
        ("failover_clusters", &policy.failover_clusters),
        ("source_repair_clusters", &policy.source_repair_clusters),
    ];
    for (key, filters) in of_clusters.into_iter().filter(|(_, it)| !filters::is_everything(it)) {
        let selects = |filter: &Filter, cluster: &Cluster| {
            let primary = cluster.primary_member().map(|member| &member.address);
            filter.selects_cluster(primary, cluster.alias.as_deref(), state.capitals())
        };
        let filters = filters.iter().filter(|filter| !scope(key).any(|it| selects(filter, it)));
        unused.extend(filters.map(|filter| (key, filter.text().to_owned())));
    }
    for (key, pattern) in
        [("datacenter_pattern", &policy.datacenter_pattern), ("region_pattern", &policy.region_pattern)]
    {
        let is_unused =
            |it: &&Filter| servers(key).all(|at| it.capture(&at.host, state.capitals()).is_none());
        unused.extend(pattern.iter().filter(is_unused).map(|pattern| (key, pattern.text().to_owned())));
    }
    let mut add =
        |key, names: &mut dyn Iterator<Item = &String>| unused.extend(names.map(|it| (key, it.clone())));
    if !policy.datacenters.is_empty() {
        let names: BTreeSet<String> = servers("").flat_map(|it| [it.host.clone(), it.to_string()]).collect();
        let is_unused = |key: &&String| {
            let key =
                if state.capitals() == Capitals::Ignored { key.to_ascii_lowercase() } else { (*key).clone() };
            !(names.contains(&key)
                || key.contains('*') && names.iter().any(|name| matches_wildcard(name, &key)))
        };
        add("datacenters", &mut policy.datacenters.keys().filter(is_unused));
    }
    if !policy.regions.is_empty() {
        let datacenters: BTreeSet<String> = servers("").filter_map(|it| state.datacenter_of(it)).collect();
        add("regions", &mut policy.regions.keys().filter(|name| !datacenters.contains(*name)));
    }
    let is_unknown = |name: &&String| scope("").all(|it| it.name() != *name && it.id.0 != **name);
    add("replication_tls", &mut policy.replication_tls.keys().filter(is_unknown));
    unused
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::{policy::PromotionRule, server::Flavor};

    #[test]
    fn capitals_match_once_every_node_ignores_them_and_other_entries_are_named() {
        let (mut state, cluster) = (samples::state(), samples::cluster(Flavor::MySql, 3));
        state.clusters.insert(cluster.id.clone(), cluster);
        state.policy.never_promote = vec!["^DB2".into(), "db9".into()];
        state.policy.datacenters = [("DB3", "east"), ("Db*", "west"), ("db8", "north")]
            .map(|(host, name)| (host.to_owned(), name.to_owned()))
            .into();
        state.policy.regions = [("East".to_owned(), "us".to_owned())].into();
        let cluster = state.clusters.values().next().unwrap().clone();
        let unused =
            |state: &State| Vec::from_iter(entries(state, &cluster).into_iter().map(|(_, entry)| entry));

        assert_eq!(state.rule_of(&id(2)), PromotionRule::MustNot);
        let datacenter = |n| state.datacenter_of(&cluster.members[&id(n)].address);
        assert_eq!([datacenter(2), datacenter(3)], [Some("west".into()), Some("east".into())]);
        assert_eq!(unused(&state), ["db9", "db8", "East"]);
    }
}
