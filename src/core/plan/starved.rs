//! Detects replicas that no longer receive transactions from their binlog server, although they are connected
//! and receive its heartbeats.
//!
//! If a binlog server loses its source in the middle of a transaction, it truncates that transaction from its
//! file. A replica that had received part of it then waits beyond the end of the file until it reconnects
//! (MaxScale 21.06).

use std::collections::BTreeMap;

use crate::structure::Cluster;
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::ServerId};

/// How long a replica must receive nothing to count as starved, in milliseconds. This is longer than its
/// probe interval.
const STARVED_MS: u64 = 2_500;

/// The replicas that are behind their binlog server, each with its GTID set and the time since which that set
/// has not changed.
#[derive(Debug, Default)]
pub struct StarvationTracker(BTreeMap<ServerId, (GtidSet, u64)>);

impl StarvationTracker {
    /// Returns the replicas that have received nothing for too long, each with its source, and resets their
    /// timers.
    pub fn starved(
        &mut self,
        cluster: &Cluster,
        facts: &BTreeMap<ServerId, ServerFacts>,
        now_ms: u64,
    ) -> Vec<(ServerId, ServerId)> {
        let (before, mut starved) = (std::mem::take(&mut self.0), Vec::new());
        for source in cluster.members.values().filter(|member| member.is_binlog_server()) {
            let Some(available) = facts.get(&source.server).map(|facts| &facts.executed) else { continue };
            for member in cluster.replicas_of(&source.server) {
                let Some(replica_facts) = facts.get(&member.server) else { continue };
                let is_connected = matches!(&replica_facts.channels[..], [one] if one.replicates() && one.source == source.address);
                let held = replica_facts.executed_or_received();
                if !is_connected || held.contains(available) {
                    continue;
                }
                let unchanged = before.get(&member.server).filter(|(then, _)| *then == held);
                match unchanged.map_or(now_ms, |(_, since_ms)| *since_ms) {
                    since_ms if now_ms.saturating_sub(since_ms) >= STARVED_MS => {
                        starved.push((member.server.clone(), source.server.clone()));
                    }
                    since_ms => drop(self.0.insert(member.server.clone(), (held, since_ms))),
                }
            }
        }
        starved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::{facts::Channel, server::Flavor};

    /// Returns whether `db3` counts as starved after each probe. A probe is its time, the position of `db2`
    /// and the position of `db3`.
    fn starved_after(is_binlog_server: bool, probes: &[(u64, u32, u32)]) -> Vec<bool> {
        let mut cluster = samples::cluster(Flavor::MariaDb, 3);
        cluster.members.get_mut(&id(3)).unwrap().source = Some(id(2));
        cluster.members.get_mut(&id(2)).unwrap().version +=
            if is_binlog_server { "-BinlogRouter" } else { "" };
        let at = |n: u32, to: u32| {
            let executed = GtidSet::parse(Flavor::MariaDb, &format!("0-1-{to}")).unwrap();
            let channel = Channel { received: executed.clone(), ..samples::channel(Flavor::MariaDb, n - 1) };
            (id(n), ServerFacts { executed, channels: vec![channel], ..samples::facts(Flavor::MariaDb, n) })
        };
        let mut tracker = StarvationTracker::default();
        let is_starved = |&(ms, source_position, replica_position)| {
            !tracker
                .starved(&cluster, &[at(2, source_position), at(3, replica_position)].into(), ms)
                .is_empty()
        };
        probes.iter().map(is_starved).collect()
    }

    #[test]
    fn only_a_stalled_replica_of_a_binlog_server_is_starved() {
        let stalled = [(0, 9, 5), (2_000, 12, 5), (3_000, 12, 5), (3_200, 12, 5)];
        assert_eq!(starved_after(true, &stalled), [false, false, true, false]);
        assert_eq!(starved_after(false, &stalled), [false; 4]);
        assert_eq!(
            starved_after(true, &[(0, 9, 5), (2_000, 12, 6), (4_000, 15, 7)]),
            [false; 3],
            "it is slow"
        );
        assert_eq!(
            starved_after(true, &[(0, 5, 5), (9_000, 5, 5), (9_200, 6, 5)]),
            [false; 3],
            "nothing was written"
        );
    }
}
