//! Keeps replicas away from a gap in a MariaDB server's binlogs.
//!
//! A server that has replicated without `log_slave_updates` lacks those transactions in its binlogs. MySQL lists them as
//! purged, and rejects a replica that needs them. MariaDB sends what follows, so the replica would silently skip them.

use crate::{
    replicated::{State, channels::BinlogGap},
    structure::Cluster,
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};

/// Returns what the record of a member should be, given its facts and those of all members, if all were read.
pub fn observe(
    state: &State,
    cluster: &Cluster,
    recorded: Option<&BinlogGap>,
    facts: &ServerFacts,
    all: Option<&[&ServerFacts]>,
) -> Option<BinlogGap> {
    let logs = facts.log_bin && facts.log_replica_updates;
    let is_replica = facts.channels.iter().any(|channel| cluster.source_of(channel).is_some());
    match recorded {
        _ if cluster.flavor != Flavor::MariaDb => None,
        _ if is_replica && !logs => Some(BinlogGap::Open),
        Some(BinlogGap::Open) => Some(BinlogGap::Until(end(state, cluster, facts))),
        Some(BinlogGap::Until(end))
            if all.is_some_and(|all| all.iter().all(|it| lacking(end, it).is_none())) =>
        {
            None
        }
        unchanged => unchanged.cloned(),
    }
}

/// Returns the latest possible end of a server's gap: all that it has applied from the other members, or through them
/// from an outside source.
pub fn end(state: &State, cluster: &Cluster, facts: &ServerFacts) -> GtidSet {
    let applied = facts.executed.subtract(&facts.executed.written_by(&facts.identity));
    match state.outside_channel(&cluster.id) {
        Some(_) => applied,
        None => applied.subtract(&cluster.written_elsewhere(&applied)),
    }
}

/// Returns why `replica` must not replicate from a server whose gap ends at `end`, worded to follow that server's name.
pub fn obstacle(end: &GtidSet, replica: &ServerFacts) -> Option<String> {
    lacking(end, replica).map(|needed| {
        format!(
            "has replicated without log_slave_updates, so its binlogs may lack transactions up to {needed}. This replica \
             would skip them, and must first get them from another server"
        )
    })
}

fn lacking(end: &GtidSet, replica: &ServerFacts) -> Option<GtidSet> {
    // A change of source deletes what a delayed replica has not applied.
    let is_delayed = replica.channels.iter().any(|channel| channel.delay_s > 0);
    let held = if is_delayed { replica.executed.clone() } else { replica.executed_or_received() };
    Some(end.subtract(&held).subtract(&end.at_or_before(&held))).filter(|needed| !needed.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn a_gap_is_on_record_until_every_member_has_passed_it() {
        let cluster = samples::cluster(Flavor::MariaDb, 3);
        let writer = samples::facts(Flavor::MariaDb, 1).identity.server_id;
        let at = |number: u32| GtidSet::parse(Flavor::MariaDb, &format!("0-{writer}-{number}")).unwrap();
        let state = samples::state();
        let [mut server, mut delayed] = [2, 3].map(|n| samples::facts(Flavor::MariaDb, n));
        (server.executed, delayed.executed) = (at(20), at(10));
        (delayed.channels[0].received, delayed.channels[0].delay_s) = (at(20), 60);
        assert_eq!(observe(&state, &cluster, None, &server, None), None);

        let unlogged = ServerFacts { log_replica_updates: false, ..server.clone() };
        assert_eq!(observe(&state, &cluster, None, &unlogged, None), Some(BinlogGap::Open));
        let closed = observe(&state, &cluster, Some(&BinlogGap::Open), &server, None);
        assert_eq!(closed, Some(BinlogGap::Until(at(20))));
        assert!(obstacle(&at(20), &delayed).is_some());
        assert_eq!(observe(&state, &cluster, closed.as_ref(), &server, Some(&[&server, &delayed])), closed);

        delayed.executed = at(20);
        assert_eq!(obstacle(&at(20), &delayed), None);
        assert_eq!(observe(&state, &cluster, closed.as_ref(), &server, None), closed);
        assert_eq!(observe(&state, &cluster, closed.as_ref(), &server, Some(&[&server, &delayed])), None);
    }
}
