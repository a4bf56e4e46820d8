//! Decides whether a receiver may continue after the incomplete event that a crash leaves at the end of a MariaDB binlog.
//!
//! Its next connection begins in the next file. If the source did not sync every commit, its tables may have transactions
//! from beyond the tear, which the replica would skip without an error.

use super::applied::{is_applied, restart_may_repeat};
use crate::{analysis::replica_evidence::is_at_torn_binlog, replicated::State, structure::Cluster};
use quorate_model::facts::{Channel, ServerFacts};

/// Returns whether a receiver has stopped at a tear in the primary's binlog, behind which nothing can have committed. The
/// server may have written that file long ago, with other settings or as a replica.
pub(crate) fn may_pass(state: &State, cluster: &Cluster, channel: &Channel, primary: &ServerFacts) -> bool {
    is_at_torn_binlog(channel)
        && cluster.primary_member().is_some_and(|it| {
            channel.is_from(&it.identity, &it.address)
                && state.has_synced_since(&it.server, &channel.read_position.0)
        })
        && primary.syncs_every_commit()
        && !restart_may_repeat(channel)
}

/// Returns whether a replica is still applying what it received before a tear. It can only be pointed after that.
pub(crate) fn has_backlog(facts: &ServerFacts) -> bool {
    facts.channels.iter().any(|it| is_at_torn_binlog(it) && it.applier_running && !is_applied(facts, it))
}

/// Returns whether a replica that could not be pointed at the primary should be tried again because of a tear. A second stop
/// at the same place shows a damaged binlog, and not a crash.
pub(crate) fn may_retry(
    state: &State,
    cluster: &Cluster,
    (before, after): (&ServerFacts, &ServerFacts),
    primary: &ServerFacts,
) -> bool {
    let is_repeated = |channel: &Channel| {
        !has_backlog(before)
            && before
                .channels
                .iter()
                .any(|it| is_at_torn_binlog(it) && it.read_position == channel.read_position)
    };
    after.channels.iter().any(|channel| may_pass(state, cluster, channel, primary) && !is_repeated(channel))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plan::reseed::tests::{Fixture, written},
        replicated::returns::SyncedBinlogs,
        samples::id,
    };
    use quorate_model::{facts::Receiver, server::Flavor};

    #[test]
    fn a_rejoin_passes_a_tear_once_and_only_if_the_primary_has_synced() {
        let mut fixture = Fixture::new(Flavor::MariaDb);
        let (mut primary, healthy) = (fixture.facts(1).clone(), fixture.facts(4).clone());
        let mut torn = healthy.clone();
        torn.channels[0].receiver = Receiver::Stopped;
        torn.channels[0].receiver_error = Some((1236, "binlog truncated in the middle of event".into()));
        torn.channels[0].read_position.0 = "binlog.000001".into();
        let mut behind = torn.clone();
        behind.channels[0].received = written(Flavor::MariaDb, 1, 99);
        primary.durability = Some((1, 1));
        fixture.state.replica_record_mut(&id(1)).synced_binlogs = SyncedBinlogs::From(1);
        let cluster = &fixture.cluster().clone();
        let state = &fixture.state;
        assert!(may_retry(state, cluster, (&healthy, &torn), &primary));
        assert!(may_retry(state, cluster, (&behind, &torn), &primary));
        assert!(!may_retry(state, cluster, (&torn, &torn), &primary));
        primary.durability = Some((0, 1));
        assert!(!may_retry(state, cluster, (&healthy, &torn), &primary));
    }
}
