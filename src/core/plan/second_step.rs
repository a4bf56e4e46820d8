//! A failover promotes the most complete server, so that nothing is lost. Where another one is preferred, that has caught up a moment
//! later: it takes over then, by an ordinary switchover.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    core::{
        replicated::{Ending, Kind, Recovery, State},
        structure::{Cluster, Member, MemberState},
    },
    model::{
        address::Address,
        facts::{Receiver, ServerFacts},
        policy::{PromotionRule, SecondStep},
        server::ServerId,
    },
};

/// Longest time after a failover in which the second step may follow, milliseconds of log time: later nobody expects it.
const WITHIN_MS: u64 = 10 * 60_000;

/// So often it is tried: a node that was held up for a moment undoes an attempt.
const ATTEMPTS: usize = 3;
/// Between two of them, milliseconds of log time.
const APART_MS: u64 = 10_000;

/// How gladly a server is seen as the primary; the least is the best: its rule, then whether it stands where the old primary did.
pub fn rank(state: &State, home: &Address, member: &Member) -> (PromotionRule, bool, bool) {
    let (of_home, of_member) = (state.datacenter_of(home), state.datacenter_of(&member.address));
    let region = |datacenter: &Option<String>| datacenter.as_ref().and_then(|dc| state.region_of(dc));
    let elsewhere = region(&of_home).is_some() && region(&of_home) != region(&of_member);
    (state.rule_of(&member.server), elsewhere, of_home.is_some() && of_home != of_member)
}

/// The direct replica of the primary that is preferred to it, and could take over now. `home`: where the old primary stands;
/// `among`: the servers that the failover could have promoted. Any replica is preferred to a primary that was promoted while in downtime.
pub fn better<'a>(
    state: &State,
    cluster: &'a Cluster,
    home: &Address,
    among: &BTreeSet<&ServerId>,
    facts: &BTreeMap<ServerId, ServerFacts>,
) -> Option<&'a Member> {
    let primary = cluster.primary_member()?;
    let could = |member: &&Member| {
        let is_free = among.contains(&member.server)
            && member.state == MemberState::Normal
            && member.channels == 1
            && state.order_of(&member.server).is_none()
            && state.rule_of(&member.server) != PromotionRule::MustNot
            && !state.downtimes.contains_key(&member.server);
        is_free && facts.get(&member.server).is_some_and(|facts| is_ready(member, facts))
    };
    let replicas = cluster.replicas_of(&primary.server).filter(could);
    let best = replicas.min_by_key(|member| (rank(state, home, member), member.address.clone()))?;
    let is_better = rank(state, home, best) < rank(state, home, primary);
    (is_better || was_promoted_in_downtime(state, cluster)).then_some(best)
}

fn was_promoted_in_downtime(state: &State, cluster: &Cluster) -> bool {
    let mut newest = state.recoveries.values().rev().filter(|recovery| recovery.cluster == cluster.id);
    let promotion = newest.find(|recovery| recovery.ending == Some(Ending::Succeeded));
    promotion.and_then(|recovery| recovery.decision.as_ref()).is_some_and(|decision| {
        decision.special.candidate_in_downtime && cluster.primary.as_ref() == Some(&decision.candidate.server)
    })
}

fn is_ready(member: &Member, facts: &ServerFacts) -> bool {
    let follows = facts.channels.iter().find(|channel| channel.name == member.channel);
    let keeps_up = follows.is_some_and(|channel| {
        channel.receiver == Receiver::Running
            && channel.applier_running
            && !channel.filtered
            && channel.delay_s == 0
            && channel.lag_s == Some(0)
    });
    keeps_up && facts.log_bin && facts.log_replica_updates
}

/// The failover that made the present primary, where a second step may follow it. `own`: who asks for such steps.
pub fn after<'a>(state: &'a State, cluster: &Cluster, own: &str) -> Option<&'a Recovery> {
    if state.policy_of(&cluster.id).second_step == SecondStep::Leave || cluster.slot.is_some() {
        return None;
    }
    let ours = |recovery: &&Recovery| {
        recovery.ending == Some(Ending::Cancelled) && recovery.requested_by.as_deref() == Some(own)
    };
    let of_cluster = || state.recoveries.values().rev().filter(|recovery| recovery.cluster == cluster.id);
    let tried: Vec<&Recovery> = of_cluster().take_while(ours).collect();
    let lately = |recovery: &&Recovery| {
        recovery.ended_ms.is_none_or(|ended_ms| state.log_time_ms.saturating_sub(ended_ms) < APART_MS)
    };
    if tried.len() >= ATTEMPTS || tried.first().is_some_and(lately) {
        return None;
    }
    // Whatever else came after it, a person's switchover above all, was the last word.
    let last = of_cluster().nth(tried.len())?;
    let ended_ms = last.ended_ms.filter(|_| last.ending == Some(Ending::Succeeded))?;
    let recent = state.log_time_ms.saturating_sub(ended_ms) < WITHIN_MS;
    let chosen_freely = last.kind == Kind::Failover && last.to.is_none();
    (recent && chosen_freely && last.epoch + 1 == cluster.epoch).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{core::samples, model::server::Flavor};

    /// Server 1 was replaced by another; since then `ended` switchovers of `by` were cancelled, the last `ago_ms` ago.
    fn state(ended: u64, by: &str, ago_ms: u64) -> State {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        (cluster.primary, cluster.epoch) = (Some(samples::id(2)), 2);
        let mut state = State { log_time_ms: 100_000, ..State::default() };
        let end = |ending| Recovery {
            ending: Some(ending),
            ended_ms: Some(100_000 - ago_ms),
            ..samples::recovery(Flavor::MySql)
        };
        state.recoveries.insert(1, Recovery { id: 1, ..end(Ending::Succeeded) });
        for id in 2..2 + ended {
            let requested_by = Some(by.to_owned());
            let attempt =
                Recovery { id, kind: Kind::Switchover, epoch: 2, requested_by, ..end(Ending::Cancelled) };
            state.recoveries.insert(id, attempt);
        }
        state.clusters.insert(cluster.id.clone(), cluster);
        state
    }

    #[test]
    fn an_attempt_that_was_undone_is_made_again_and_not_for_ever() {
        let follows = |state: &State| {
            let cluster = state.clusters.values().next().expect("one");
            after(state, cluster, "us").is_some()
        };
        for (ended, by, ago_ms, again) in [
            (0, "us", 0, true),
            (1, "us", 9_000, false),
            (2, "us", 11_000, true),
            (3, "us", 11_000, false),
            (1, "anna", 11_000, false),
        ] {
            assert_eq!(follows(&state(ended, by, ago_ms)), again, "{ended} by {by}, {ago_ms} ms ago");
        }
    }
}
