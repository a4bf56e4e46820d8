//! Derives the status of members, and the figures of a cluster, from this node's probe results.

use std::collections::{BTreeMap, BTreeSet};

use crate::{backend::LiveServer, topology::stalled::is_stalled};
use quorate_core::{
    analysis::{Code, observation::ProbeResult},
    replicated::State,
    report::{
        Level,
        member::{self, Reading},
    },
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, Receiver},
    policy::Policy,
    server::ServerId,
};
use quorate_proto::v1 as pb;

/// A probe result is fresh for this many probe intervals.
const FRESH_INTERVALS: u64 = 3;

/// What the last probes say about a member.
pub struct MemberHealth<'a> {
    /// The value of `Member.status`.
    pub status: &'static str,
    /// Whether the last successful probe is recent, and no later probe has failed.
    pub is_fresh: bool,
    /// The channel through which the member replicates within its cluster.
    pub channel: Option<&'a Channel>,
}

impl<'a> MemberHealth<'a> {
    /// Returns `None` for a member that has never responded.
    pub fn new(policy: &Policy, cluster: &Cluster, member: &Member, probed: &'a LiveServer) -> Option<Self> {
        let (facts, age_ms) = probed.facts.as_ref()?;
        let interval_ms = probed.interval_ms(policy, cluster.primary.as_ref() == Some(&member.server));
        let responds =
            probed.last_attempt.as_ref().is_none_or(|(result, _)| *result == ProbeResult::Answered);
        let is_fresh = responds && *age_ms <= interval_ms.saturating_mul(FRESH_INTERVALS);
        let channel = cluster.channel_of(member, facts);
        let status = match channel {
            _ if !is_fresh => "invalid",
            Some(channel) if channel.receiver != Receiver::Running || !channel.applier_running => {
                "nonreplicating"
            }
            Some(channel) if channel.lag_s.is_some_and(|lag_s| lag_s > policy.lag_s) => "lag",
            _ => "ok",
        };
        Some(Self { status, is_fresh, channel })
    }
}

/// Returns the level and the text of a member's health.
pub(crate) fn health(
    state: &State,
    (cluster, member): (&Cluster, &Member),
    live: &BTreeMap<ServerId, LiveServer>,
    problems: &[pb::Problem],
) -> (Level, String) {
    let has = |server: &Member, is_meant: fn(Code) -> bool| {
        let mut meant = problems.iter().filter(|it| Code::from_name(&it.code).is_some_and(is_meant));
        meant.any(|problem| problem.server == server.address.to_string())
    };
    let is_dead = |code| matches!(code, Code::DeadPrimary | Code::DeadPrimaryAndSomeReplicas);
    let source = member.source.as_ref().and_then(|source| cluster.members.get(source));
    let probed = live.get(&member.server);
    let is_fresh = probed
        .and_then(|it| MemberHealth::new(state.policy_of(&cluster.id), cluster, member, it))
        .is_some_and(|it| it.is_fresh);
    let reading = match probed.and_then(|it| it.facts.as_ref()) {
        None => Reading::Never,
        Some(_) if !is_fresh => Reading::Outdated,
        Some((facts, _)) => Reading::Fresh {
            facts,
            receives_nothing: is_stalled(cluster, member, problems)
                || source.is_some_and(|source| has(source, is_dead)),
            is_errant: has(member, |code| code == Code::ErrantReplica),
        },
    };
    member::health(state, cluster, member, reading)
}

/// Returns the figures that an overview shows.
pub(crate) fn cluster_figures(
    state: &State,
    cluster: &Cluster,
    live: &BTreeMap<ServerId, LiveServer>,
    problems: &[pb::Problem],
) -> pb::ClusterFigures {
    let policy = state.policy_of(&cluster.id);
    let (mut worst_lag_s, mut unhealthy_members, mut datacenters) = (None, 0, BTreeSet::new());
    for member in cluster.members.values() {
        let is_replica = cluster.primary.as_ref() != Some(&member.server);
        let health =
            live.get(&member.server).and_then(|live| MemberHealth::new(policy, cluster, member, live));
        let health =
            health.filter(|health| health.is_fresh && !(is_replica && is_stalled(cluster, member, problems)));
        unhealthy_members +=
            u32::from(self::health(state, (cluster, member), live, problems).0 < Level::Note);
        let channel = health.filter(|_| is_replica).and_then(|health| health.channel);
        let lag_s = channel.and_then(|channel| Some(channel.lag_s?.saturating_sub(channel.delay_s)));
        worst_lag_s = worst_lag_s.max(lag_s);
        datacenters.extend(member.datacenter.clone().or_else(|| state.datacenter_of(&member.address)));
    }
    pb::ClusterFigures {
        cluster: cluster.id.0.clone(),
        worst_lag_s,
        datacenters: datacenters.into_iter().filter(|name| !name.is_empty()).collect(),
        unhealthy_members,
        conditionally_protected: !super::conditions::unmet_conditions(state, cluster, live).is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;
    use quorate_model::server::Flavor;

    fn replica(number: u32, age_ms: u64, lag_s: u64, delay_s: u64) -> (ServerId, LiveServer) {
        let mut facts = samples::facts(Flavor::MySql, number);
        (facts.channels[0].lag_s, facts.channels[0].delay_s) = (Some(lag_s), delay_s);
        let facts = Some((facts.into(), age_ms));
        (
            samples::id(number),
            LiveServer { facts, last_attempt: None, replica_interval_factor: 1, access: None },
        )
    }

    #[test]
    fn the_worst_lag_ignores_old_probes_configured_delays_and_stalled_replicas() {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        for (member, name) in cluster.members.values_mut().zip(["west", "east", "west"]) {
            member.datacenter = Some(name.into());
        }
        let live = [replica(2, 0, 3, 0), replica(3, 0, 3_601, 3_600), replica(4, 60_000, 90, 0)].into();
        let found = cluster_figures(&samples::state(), &cluster, &live, &[]);
        assert_eq!(found.worst_lag_s, Some(3));
        assert_eq!(found.datacenters, ["east", "west"]);
        assert_eq!(found.unhealthy_members, 2, "one was never probed, and one is out of date");
        let silent = |n| pb::Problem {
            code: Code::StalledReplica.to_string(),
            server: samples::address(n).to_string(),
            ..Default::default()
        };
        let stalled = cluster_figures(&samples::state(), &cluster, &live, &[2, 3, 4].map(silent));
        assert_eq!((stalled.worst_lag_s, stalled.unhealthy_members), (None, 4));
    }

    #[test]
    fn a_replica_that_an_overloaded_node_probes_less_often_stays_fresh() {
        let (policy, cluster) = (Policy::default(), samples::cluster(Flavor::MySql, 2));
        let (id, mut probed) = replica(2, policy.replica_probe_interval_ms * 4, 0, 0);
        for (factor, status) in [(1, "invalid"), (2, "ok")] {
            probed.replica_interval_factor = factor;
            let health = MemberHealth::new(&policy, &cluster, &cluster.members[&id], &probed).unwrap();
            assert_eq!(health.status, status);
        }
    }
}
