//! Detects an IO thread (receiver) that reports a working connection and receives nothing.
//!
//! Either of two things proves it: heartbeats that are overdue, or transactions upstream that do not arrive.
//! The second does not depend on the channel's heartbeat period.

use std::{collections::BTreeMap, iter};

use super::observation::{Observation, ProbeResult};
use crate::structure::{Cluster, Member};
use quorate_model::{
    facts::{Channel, Receiver},
    server::ServerId,
};

/// Heartbeats are overdue after this many periods, plus [`HEARTBEAT_MARGIN_MS`].
const HEARTBEAT_PERIODS: u64 = 2;
const HEARTBEAT_MARGIN_MS: u64 = 250;
/// How long a transaction may be missing while nothing arrives, milliseconds.
const MISSING_FOR_MS: u64 = 3_000;
/// How long the IO thread must have received nothing to count as stalled. A shorter silence can be caused by a busy
/// source or network.
pub(super) const STALLED_AFTER_MS: u64 = 5_000;

/// A period in which a running IO thread got neither an event nor a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceiverIdle {
    /// The first probe that showed the current position and heartbeat count.
    pub since_ms: u64,
    /// The first probe since then at which the replica lacked a transaction that it should have received.
    pub missing_since_ms: Option<u64>,
}

/// Returns the time within which a connected IO thread gets an event or a heartbeat, if its heartbeats can be seen.
pub fn heartbeat_due_ms(channel: &Channel) -> Option<u64> {
    let is_counted = channel.receiver == Receiver::Running && channel.heartbeats.is_some();
    let period_ms = channel.heartbeat_period_ms.filter(|period| *period > 0 && is_counted)?;
    Some(period_ms.saturating_mul(HEARTBEAT_PERIODS).saturating_add(HEARTBEAT_MARGIN_MS))
}

/// Returns how long the IO thread had received nothing at the replica's last probe, if something should have
/// arrived by then.
pub fn silent_for_ms(replica: &Observation, channel: &Channel) -> Option<u64> {
    let idle = replica.receiver_idle.filter(|_| channel.receiver == Receiver::Running)?;
    let at_ms = replica.answered_ms?;
    let idle_ms = at_ms.saturating_sub(idle.since_ms);
    let is_overdue = heartbeat_due_ms(channel).is_some_and(|due_ms| idle_ms > due_ms);
    let is_missing = idle.missing_since_ms.is_some_and(|since| at_ms.saturating_sub(since) >= MISSING_FOR_MS);
    (is_overdue || is_missing).then_some(idle_ms)
}

/// Returns whether a running IO thread has been silent for longer than a busy source or network explains.
pub(crate) fn is_stalled(replica: &Observation, channel: &Channel) -> bool {
    silent_for_ms(replica, channel) >= Some(STALLED_AFTER_MS)
}

/// Returns whether there is a first sign of a stall: a heartbeat is overdue, or a transaction has not begun to arrive.
pub(crate) fn may_be_stalled(replica: &Observation) -> bool {
    let mut channels = replica.facts.iter().flat_map(|facts| &facts.channels);
    replica.receiver_idle.is_some_and(|idle| idle.missing_since_ms.is_some())
        || channels.any(|channel| silent_for_ms(replica, channel).is_some())
}

/// Returns whether a silent IO thread has got nothing from the present run of its source. A source that loses power, or
/// restarts behind a partition, does not close its connections, and the replica then waits for `replica_net_timeout`.
pub(crate) fn has_missed_restart(replica: &Observation, source: &Observation) -> bool {
    // The uptime is in whole seconds, so this is the latest time at which the source can have started.
    let uptime_ms = source.facts.as_ref().and_then(|facts| facts.uptime_s).map(|s| s.saturating_mul(1_000));
    let started_ms =
        source.answered_ms.zip(uptime_ms).and_then(|(at_ms, up_ms)| (at_ms + 1_000).checked_sub(up_ms));
    let heard_ms = replica.source_heard_ms.or(replica.watched_since_ms);
    heard_ms.zip(started_ms).is_some_and(|(heard_ms, started_ms)| heard_ms < started_ms)
}

/// Returns whether `replica` lacks the newest transactions of the nearest upstream server that responds.
/// Returns `false` if a server in between filters or delays transactions, because these may then be missing
/// on purpose.
pub fn misses_transactions(
    cluster: &Cluster,
    observations: &BTreeMap<ServerId, Observation>,
    replica: &Member,
) -> bool {
    let Some(replica_facts) =
        observations.get(&replica.server).and_then(|observation| observation.facts.as_deref())
    else {
        return false;
    };
    if cluster.channel_of(replica, replica_facts).is_none_or(|channel| !channel.by_gtid || channel.filtered) {
        return false;
    }
    let source_of = |member: &&Member| cluster.members.get(member.source.as_ref()?);
    for source in iter::successors(source_of(&replica), source_of).take(cluster.members.len()) {
        let Some(observation) = observations.get(&source.server) else { return false };
        let Some(facts) = &observation.facts else { return false };
        let is_primary = cluster.primary.as_ref() == Some(&source.server);
        let passes_all_on = facts.log_replica_updates
            && facts.channels.iter().all(|channel| !channel.filtered && channel.delay_s == 0);
        if !is_primary && !passes_all_on {
            return false;
        }
        if matches!(observation.last_attempt, Some((_, ProbeResult::Answered))) {
            return observation
                .last_advance
                .as_ref()
                .is_some_and(|advance| !replica_facts.executed_or_received().contains(&advance.added));
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        analysis::observation::Advance,
        samples::{self, id},
    };
    use quorate_model::{facts::ServerFacts, server::Flavor};

    /// Server 3 replicates from server 2, which is silent. The primary's newest transaction is number 5.
    fn misses(executed: &str, change_source: fn(&mut ServerFacts)) -> bool {
        let of_primary = |range: &str| samples::set(&format!("{}:{range}", id(1)));
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.members.get_mut(&id(3)).unwrap().source = Some(id(2));
        let [primary, mut source, mut replica] = [1, 2, 3].map(|n| samples::facts(Flavor::MySql, n));
        change_source(&mut source);
        (replica.executed, replica.channels) =
            (of_primary(executed), vec![samples::channel(Flavor::MySql, 2)]);
        let seen = |facts, end| Observation {
            facts: Some(Arc::new(facts)),
            last_attempt: Some((0, end)),
            last_advance: Some(Advance { at_ms: 0, added: of_primary("5") }),
            ..Observation::default()
        };
        let observations = BTreeMap::from([
            (id(1), seen(primary, ProbeResult::Answered)),
            (id(2), seen(source, ProbeResult::Silent { greeted: false })),
            (id(3), seen(replica, ProbeResult::Answered)),
        ]);
        misses_transactions(&cluster, &observations, &cluster.members[&id(3)])
    }

    #[test]
    fn a_replica_of_a_silent_source_is_compared_with_the_server_above_it() {
        assert!(misses("1-4", |_| {}));
        assert!(!misses("1-5", |_| {}));
        assert!(!misses("1-4", |source| source.channels[0].delay_s = 3_600));
        assert!(!misses("1-4", |source| source.channels[0].filtered = true));
    }
}
