//! Detects a primary whose commits wait for replicas that cannot reach it, although this node reaches both sides.
//!
//! A receiver that only looks connected is no evidence, because its own disk may hang. The reconciler restarts it
//! (`reconcile::dead_connections`), and it then either acknowledges or fails to connect.

use std::collections::BTreeMap;

use super::{
    observation::{Observation, ProbeResult},
    replica_evidence::fails_to_connect,
};
use crate::structure::{Cluster, Durability, Member};
use quorate_model::{facts::Receiver, server::ServerId};

/// A receiver that can reach its source has connected within this time.
const CUT_OFF_AFTER_MS: u64 = 2_000;

/// Returns for how long this node has seen the primary cut off. Time in which it did not reach the servers does not count, so
/// that the replicas can reconnect after an outage of the whole network.
pub(crate) fn for_ms(cluster: &Cluster, observations: &BTreeMap<ServerId, Observation>) -> Option<u64> {
    let responding = |server: &ServerId| {
        observations.get(server).filter(|seen| matches!(seen.last_attempt, Some((_, ProbeResult::Answered))))
    };
    let primary = cluster.primary_member()?;
    let seen = responding(&primary.server)?;
    let (waiting_since_ms, facts) = (seen.ack_wait_since_ms?, seen.facts.as_ref()?);
    if !matches!(cluster.durability, Durability::SemiSync { .. }) || !facts.writable() {
        return None;
    }
    let replica = |member: &Member| {
        let seen = responding(&member.server).filter(|_| member.is_in_service())?;
        Some((seen, seen.facts.as_ref()?.channel_from(&primary.identity, &primary.address, &member.channel)?))
    };
    let replicas: Vec<_> = cluster.replicas_of(&primary.server).filter_map(replica).collect();
    let connected = replicas.iter().filter(|(_, channel)| channel.receiver == Receiver::Running).count();
    let failing = replicas.iter().filter(|(_, channel)| fails_to_connect(channel));
    let failing_since_ms =
        failing.filter_map(|(seen, _)| Some(seen.source_lost_ms?.max(seen.responsive_since_ms?))).min()?;
    let for_ms = seen
        .answered_ms?
        .saturating_sub(waiting_since_ms.max(failing_since_ms).max(seen.responsive_since_ms?));
    (connected < facts.semi_sync.source_wait_for.unwrap_or(1) as usize && for_ms >= CUT_OFF_AFTER_MS)
        .then_some(for_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::readiness::fixture::Fixture, samples::id};

    /// Both replicas have been dialing for 20 s, while commits have waited.
    fn seen_for_ms(change: fn(&mut Fixture)) -> Option<u64> {
        let mut fixture = Fixture::semi_sync(3);
        for seen in fixture.probes.observations.values_mut() {
            (seen.responsive_since_ms, seen.answered_ms) = (Some(0), Some(30_000));
            (seen.source_lost_ms, seen.ack_wait_since_ms) = (Some(10_000), Some(8_000));
        }
        for n in [2, 3] {
            let channel = &mut fixture.facts(n).channels[0];
            (channel.receiver, channel.is_dialing) = (Receiver::Connecting, true);
        }
        change(&mut fixture);
        for_ms(fixture.cluster(), &fixture.probes.observations)
    }

    fn seen(fixture: &mut Fixture, n: u32) -> &mut Observation {
        fixture.probes.observations.get_mut(&id(n)).unwrap()
    }

    #[test]
    fn a_primary_is_cut_off_while_commits_wait_and_no_replica_can_connect() {
        assert_eq!(seen_for_ms(|_| {}), Some(20_000));
        assert_eq!(seen_for_ms(|f| f.facts(2).channels[0].receiver = Receiver::Stopped), Some(20_000));
        assert_eq!(seen_for_ms(|f| seen(f, 1).responsive_since_ms = Some(25_000)), Some(5_000));
        assert_eq!(seen_for_ms(|f| seen(f, 1).ack_wait_since_ms = None), None);
        assert_eq!(seen_for_ms(|f| f.facts(2).channels[0].receiver = Receiver::Running), None);
        let are_turned_away = |f: &mut Fixture| {
            [2, 3]
                .into_iter()
                .for_each(|n| f.facts(n).channels[0].receiver_error = Some((1040, String::new())));
        };
        assert_eq!(seen_for_ms(are_turned_away), None);
        let were_unreachable =
            |f: &mut Fixture| [2, 3].into_iter().for_each(|n| seen(f, n).responsive_since_ms = Some(29_000));
        assert_eq!(seen_for_ms(were_unreachable), None);
    }
}
