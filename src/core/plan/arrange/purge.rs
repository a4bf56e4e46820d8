//! Decides which binlogs may be purged: none that contains a transaction which a replica has not executed
//! yet. A relay log is not a safe copy, because MariaDB deletes it at every restart of replication, and MySQL
//! does with `relay_log_recovery`.

use super::topology::{ClusterTopology, TopologyEntry};
use crate::{plan::applied::is_applied, refusal::Refusal};
use quorate_model::gtid::GtidSet;

/// Returns the server's first binlog to keep: `until`, or if that is empty the oldest one that a replica
/// still needs.
pub(crate) fn first_kept(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
    until: &str,
) -> Result<String, Refusal> {
    let address = &entry.member.address;
    let mut needed = Vec::new();
    for replica in topology.replicas_of(&entry.member.server) {
        let name = &replica.member.address;
        let Some(file) = oldest_needed(replica) else {
            let why = format!("cannot determine which binlogs of {address} its replica {name} still needs");
            return Err(Refusal::Invalid(why));
        };
        needed.push((file, name));
    }
    match (needed.into_iter().min_by_key(|(file, _)| binlog_sort_key(file)), until) {
        (None, "") => {
            Err(Refusal::Invalid(format!("{address} has no replicas; name the binlog with --before")))
        }
        (Some((file, _)), "") => Ok(file.to_owned()),
        (Some((file, replica)), until) if binlog_sort_key(file) < binlog_sort_key(until) => {
            Err(Refusal::Invalid(format!(
                "cannot purge the binlogs before {until}: {replica} still reads {file} of {address}, or \
             has not executed all of it"
            )))
        }
        (_, until) => Ok(until.to_owned()),
    }
}

/// Returns the address and the executed set of every delayed replica other than the purged server, for the
/// executor to compare with the binlogs. File names do not show what such a replica needs: it may have to
/// replicate from the purged server after a failover, and after a move its applier's position refers to the
/// files of its former source.
pub(crate) fn delayed_replicas(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
) -> Vec<(String, GtidSet)> {
    let others = topology.cluster.members.keys().filter(|server| **server != entry.member.server);
    let delayed = others.filter_map(|server| topology.entry(server).ok()).filter(|other| {
        other.cluster_channel().is_some_and(|channel| channel.delay_s > 0 && channel.by_gtid)
    });
    // No replica needs the errant transactions of the server that is purged.
    let errant =
        entry.facts.zip(topology.primary()).map(|(facts, primary)| super::rules::errant(facts, primary));
    let executed = |replica: &TopologyEntry<'_>| {
        let mut executed = replica.facts?.executed.clone();
        if let Some(errant @ GtidSet::MySql(_)) = &errant {
            executed.merge(errant);
        }
        Some((replica.member.address.to_string(), executed))
    };
    delayed.filter_map(executed).collect()
}

/// Returns the oldest binlog file of its source that the replica still needs, if that is known.
fn oldest_needed<'a>(replica: &'a TopologyEntry<'_>) -> Option<&'a str> {
    let (facts, channel) = replica.facts.zip(replica.cluster_channel())?;
    let (read, executed) = (channel.read_position.0.as_str(), channel.executed_position.0.as_str());
    let is_behind = !replica.member.is_binlog_server() && !is_applied(facts, channel);
    let file = if is_behind && binlog_sort_key(executed) < binlog_sort_key(read) { executed } else { read };
    (!file.is_empty()).then_some(file)
}

/// Orders binlog names: `binlog.999999` is followed by `binlog.1000000`.
fn binlog_sort_key(file: &str) -> (usize, &str) {
    (file.len(), file)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    #[test]
    fn binlogs_that_a_delayed_replica_has_not_executed_are_kept() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let mut facts: BTreeMap<_, _> = (1..=3).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
        for n in 2..=3 {
            facts.get_mut(&id(n)).unwrap().channels[0].read_position.0 = "b.7".into();
        }
        let delayed = &mut facts.get_mut(&id(3)).unwrap().channels[0];
        (delayed.delay_s, delayed.executed_position.0) = (3_600, "b.4".into());
        delayed.received = samples::set(&format!("{}:1-9", id(1)));
        let topology = ClusterTopology::new(&cluster, &facts);
        let primary = topology.entry(&id(1)).unwrap();
        assert_eq!(first_kept(&topology, primary, ""), Ok("b.4".into()));
        assert_eq!(first_kept(&topology, primary, "b.2"), Ok("b.2".into()));
        assert!(first_kept(&topology, primary, "b.5").is_err());
        let sibling = topology.entry(&id(2)).unwrap();
        assert_eq!(delayed_replicas(&topology, sibling), [("db3:3306".to_owned(), samples::set(""))]);
    }
}
