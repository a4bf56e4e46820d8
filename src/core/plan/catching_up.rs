//! "Back in service" means caught up. A failover waits until its candidate has applied everything, so a replica with a backlog
//! cannot stand in for a current one.

use super::arrange::{ClusterTopology, TopologyEntry, change_request::ClusterReading};
use crate::{
    refusal::{Refusal, format_seconds},
    replicated::State,
    structure::Member,
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

/// A return gives up when a replica has applied nothing for this long.
const NO_PROGRESS_MS: u64 = 30_000;
/// The longest wait of a return.
const WAIT_MAX_MS: u64 = 300_000;

/// Returns the lag that a delay does not explain.
fn backlog_s(channel: &Channel) -> Option<u64> {
    Some(channel.lag_s?.saturating_sub(channel.delay_s))
}

/// Refuses to drain the last current replica while the others are behind.
pub(super) fn check_drain(
    state: &State,
    topology: &ClusterTopology<'_>,
    drained: &[ServerId],
) -> Result<(), Refusal> {
    let limit_s = state.policy_of(&topology.cluster.id).lag_s;
    let backlog =
        |replica: &TopologyEntry<'_>| backlog_s(replica.cluster_channel().filter(|it| it.delay_s == 0)?);
    let is_current =
        |replica: &&TopologyEntry<'_>| backlog(replica).is_some_and(|behind_s| behind_s <= limit_s);
    let direct = topology.cluster.primary.iter().flat_map(|primary| topology.replicas_of(primary));
    let (leaving, mut staying): (Vec<_>, Vec<_>) =
        direct.filter(|it| it.member.is_in_service()).partition(|it| drained.contains(&it.member.server));
    staying.retain(|it| {
        !state.downtimes.contains_key(&it.member.server)
            && it.cluster_channel().is_some_and(|it| it.delay_s == 0)
    });
    let next = staying.into_iter().min_by_key(|replica| backlog(replica).unwrap_or(u64::MAX));
    let Some((current, next)) = leaving.into_iter().find(is_current).zip(next.filter(|it| !is_current(it)))
    else {
        return Ok(());
    };
    let lag = backlog(next)
        .map_or("does not replicate".into(), |behind_s| format!("is {} behind", format_seconds(behind_s)));
    Err(Refusal::Invalid(format!(
        "{} is the only current replica. A failover would need {}, which {lag}. Wait until that is within policy `lag_s` ({}), or \
         set a downtime on it",
        current.member.address,
        next.member.address,
        format_seconds(limit_s)
    )))
}

/// The wait of a return for its servers. A new leader begins it again.
#[derive(Debug)]
pub struct CatchUp {
    began_ms: u64,
    /// What the primary had at the first reading.
    goal: Option<GtidSet>,
    /// The coordinates of the servers that are behind, and since when they have been there.
    progress: (Vec<(String, u64)>, u64),
}

impl CatchUp {
    pub fn new(now_ms: u64) -> Self {
        Self { began_ms: now_ms, goal: None, progress: (Vec::new(), now_ms) }
    }

    /// Returns whether the servers have caught up, or why the wait ends. A server whose replication is stopped or broken is not
    /// waited for, and [`check_drain`] does not count on it.
    pub fn is_over(
        &mut self,
        state: &State,
        reading: &ClusterReading,
        servers: &[ServerId],
        now_ms: u64,
    ) -> Result<bool, Refusal> {
        let cluster = state.find_cluster(&reading.cluster.0)?;
        let Some(primary) = cluster.primary.as_ref().and_then(|primary| reading.facts.get(primary)) else {
            return Ok(true);
        };
        let goal = self.goal.get_or_insert_with(|| primary.executed.written_by(&primary.identity).position());
        let limit_s = state.policy_of(&cluster.id).lag_s;
        let is_behind = |(member, facts, channel): &(&Member, &ServerFacts, &Channel)| {
            let is_coming = channel.applier_running
                && channel.receiver != Receiver::Stopped
                && channel.receiver_error.is_none()
                || state.starts_after_restart(&member.server, facts) && !state.is_left_alone(&member.server);
            // Only GTIDs that arrive without a delay or a filter show more than the lag does.
            let lacks_goal = channel.by_gtid
                && channel.delay_s == 0
                && !channel.filtered
                && member.source == cluster.primary
                && !facts.executed.contains(goal);
            is_coming && (lacks_goal || backlog_s(channel).is_none_or(|behind_s| behind_s > limit_s))
        };
        let replica = |server: &ServerId| {
            let (member, facts) = cluster.members.get(server).zip(reading.facts.get(server))?;
            Some((
                member,
                facts,
                cluster.channel_of(member, facts).filter(|_| cluster.primary.as_ref() != Some(server))?,
            ))
        };
        let behind: Vec<_> = servers.iter().filter_map(replica).filter(is_behind).collect();
        let Some((member, _, channel)) = behind.first() else { return Ok(true) };
        let positions = behind.iter().map(|(.., channel)| channel.executed_position.clone()).collect();
        if positions != self.progress.0 {
            self.progress = (positions, now_ms);
        }
        let how = match (now_ms - self.progress.1, now_ms - self.began_ms) {
            (NO_PROGRESS_MS.., _) if !channel.applier_running => {
                format!(
                    "has not replicated since its restart (see `quorate replica start {}`)",
                    member.address
                )
            }
            (NO_PROGRESS_MS.., _) => {
                format!("has applied nothing for {}", format_seconds(NO_PROGRESS_MS / 1_000))
            }
            (_, WAIT_MAX_MS..) => format!("has not caught up in {}", format_seconds(WAIT_MAX_MS / 1_000)),
            _ => return Ok(false),
        };
        let lag = backlog_s(channel).map(|behind_s| format!(", and is {} behind", format_seconds(behind_s)));
        Err(Refusal::Invalid(format!(
            "{} {how}{}. It was not returned; run the command again",
            member.address,
            lag.unwrap_or_default()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::readiness::fixture::Fixture, samples::id};
    use quorate_model::server::Flavor;

    fn reading(fixture: &mut Fixture, lags_s: [u64; 2]) -> ClusterReading {
        let mut reading = ClusterReading::begin(fixture.cluster());
        [2, 3]
            .into_iter()
            .zip(lags_s)
            .for_each(|(n, lag_s)| fixture.facts(n).channels[0].lag_s = Some(lag_s));
        reading.facts = (1..=3).map(|n| (id(n), fixture.facts(n).clone())).collect();
        reading
    }

    #[test]
    fn the_only_current_replica_is_not_drained() {
        for (lags_s, is_refused) in [([0, 70], true), ([0, 5], false), ([70, 0], false), ([70, 70], false)] {
            let mut fixture = Fixture::new(Flavor::MySql, 3);
            let facts = reading(&mut fixture, lags_s).facts;
            let topology = ClusterTopology::new(fixture.cluster(), &facts);
            assert_eq!(check_drain(&fixture.state, &topology, &[id(2)]).is_err(), is_refused, "{lags_s:?}");
        }
    }

    #[test]
    fn a_broken_replica_is_not_current() {
        let mut fixture = Fixture::new(Flavor::MySql, 3);
        let mut facts = reading(&mut fixture, [0, 0]).facts;
        facts.get_mut(&id(3)).unwrap().channels[0].lag_s = None;
        assert!(
            check_drain(&fixture.state, &ClusterTopology::new(fixture.cluster(), &facts), &[id(2)]).is_err()
        );
    }

    #[test]
    fn a_return_waits_while_its_server_makes_progress() {
        let (mut fixture, mut wait) = (Fixture::new(Flavor::MySql, 3), CatchUp::new(0));
        let mut at = |now_ms, lag_s, offset| {
            fixture.facts(3).channels[0].executed_position.1 = offset;
            let reading = reading(&mut fixture, [0, lag_s]);
            wait.is_over(&fixture.state, &reading, &[id(3)], now_ms).ok()
        };
        assert_eq!([at(0, 70, 1), at(29_000, 90, 2), at(58_000, 90, 2)], [Some(false); 3]);
        assert_eq!([at(59_000, 90, 2), at(300_000, 90, 3), at(300_000, 1, 4)], [None, None, Some(true)]);
    }
}
