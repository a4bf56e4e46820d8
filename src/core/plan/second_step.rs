//! The optional second step of a failover. A failover promotes the most up-to-date server so that nothing is
//! lost. If another server is preferred, it takes over by an ordinary switchover once it has caught up.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    choose::{DecisionInputs, harmless::is_harmless},
    guard::{self, Chosen, Use},
    preview::{self, PreviewRequest},
};
use crate::{
    replicated::{Ending, Recovery, RecoveryKind, State},
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    facts::{Receiver, ServerFacts},
    policy::{PromotionRule, SecondStep},
    server::ServerId,
};

/// How long after a failover the second step may start, in milliseconds of log time. A later switchover would
/// surprise operators.
const WINDOW_MS: u64 = 10 * 60_000;

/// The maximum number of switchover attempts. A brief stall of a node is enough to roll one back.
const ATTEMPTS: usize = 3;
/// The interval between attempts, in milliseconds of log time.
const RETRY_INTERVAL_MS: u64 = 10_000;

/// Returns a sort key, lowest for the most preferred primary: the promotion rule, then whether the server is
/// outside the old primary's region, then outside its datacenter. `old_primary` is that server's address.
pub fn rank(state: &State, old_primary: &Address, member: &Member) -> (PromotionRule, bool, bool) {
    let (old_datacenter, member_datacenter) =
        (state.datacenter_of(old_primary), state.datacenter_of(&member.address));
    let region = |datacenter: &Option<String>| datacenter.as_ref().and_then(|dc| state.region_of(dc));
    let in_other_region =
        region(&old_datacenter).is_some() && region(&old_datacenter) != region(&member_datacenter);
    (
        state.rule_of(&member.server),
        in_other_region,
        old_datacenter.is_some()
            && state.is_datacenter_avoided(member_datacenter.as_ref(), old_datacenter.as_ref()),
    )
}

/// Returns a direct replica that is preferred to the current primary and could take over now. `candidates`
/// contains the servers that the failover could have promoted. Any replica is preferred to a primary that was
/// promoted while in downtime.
pub fn preferred_replica<'a>(
    state: &State,
    cluster: &'a Cluster,
    old_primary: &Address,
    candidates: &BTreeSet<&ServerId>,
    facts: &BTreeMap<ServerId, ServerFacts>,
) -> Option<&'a Member> {
    let primary = cluster.primary_member()?;
    let can_take_over = |member: &&Member| {
        let is_free = candidates.contains(&member.server)
            && guard::may(
                state,
                cluster,
                (member, facts.get(&member.server)),
                Use::Promote,
                Chosen::Automatically,
            )
            .is_ok()
            && state.rejoin_task_of(&member.server).is_none()
            && !state.downtimes.contains_key(&member.server);
        is_free && facts.get(&member.server).is_some_and(|facts| is_ready(member, facts))
    };
    let replicas = cluster.replicas_of(&primary.server).filter(can_take_over);
    let best = replicas.min_by_key(|member| (rank(state, old_primary, member), member.address.clone()))?;
    let is_better = rank(state, old_primary, best) < rank(state, old_primary, primary);
    (is_better || was_promoted_in_downtime(state, cluster)).then_some(best)
}

/// Keeps the `candidates` to which a switchover does no harm. A named candidate is promoted despite its drawbacks, but
/// here no operator has accepted them.
pub(crate) fn keep_harmless(
    state: &State,
    cluster: &Cluster,
    candidates: &mut BTreeSet<&ServerId>,
    facts: &BTreeMap<ServerId, ServerFacts>,
) {
    let request = PreviewRequest::switchover(cluster);
    let Ok(recovery) = preview::recovery(state, cluster, &request) else { return candidates.clear() };
    let unlogged = facts
        .iter()
        .filter_map(|(server, facts)| Some((server.clone(), facts.routine.as_ref()?.unlogged.clone())));
    // A candidate's own replicas would make its errant transactions look shared.
    let first_tier = cluster.replicas_of(&recovery.old_primary.server).chain(cluster.primary_member());
    let inputs = DecisionInputs {
        facts: first_tier
            .filter_map(|it| Some((it.server.clone(), facts.get(&it.server)?.clone())))
            .collect(),
        old_primary: facts.get(&recovery.old_primary.server).map(|facts| facts.executed.clone()),
        unlogged: unlogged.filter(|(_, what)| !what.is_empty()).collect(),
        ..DecisionInputs::default()
    };
    candidates.retain(|server| {
        cluster
            .members
            .get(*server)
            .is_some_and(|member| is_harmless(state, cluster, &recovery, member, &inputs))
    });
}

fn was_promoted_in_downtime(state: &State, cluster: &Cluster) -> bool {
    let promotion = cluster.primary.as_ref().and_then(|primary| state.promotion_of(&cluster.id, primary));
    promotion.is_some_and(|decision| decision.special.candidate_in_downtime)
}

fn is_ready(member: &Member, facts: &ServerFacts) -> bool {
    let follows = facts.channels.iter().find(|channel| channel.name == member.channel);
    let keeps_up = follows.is_some_and(|channel| {
        channel.receiver == Receiver::Running
            && channel.applier_running
            && channel.delay_s == 0
            && channel.lag_s == Some(0)
    });
    keeps_up && guard::passes_everything_on(facts)
}

/// Returns the failover that promoted the current primary, if a second step may follow it now. `own_name` is
/// the name under which Quorate requests such switchovers.
pub fn preceding_failover<'a>(state: &'a State, cluster: &Cluster, own_name: &str) -> Option<&'a Recovery> {
    if state.policy_of(&cluster.id).second_step == SecondStep::Leave || cluster.active_recovery.is_some() {
        return None;
    }
    // A drain makes and reports its own switchover.
    if state.drains.values().any(|drain| drain.holds(&cluster.id)) {
        return None;
    }
    let is_cancelled_attempt = |recovery: &&Recovery| {
        recovery.ending == Some(Ending::Cancelled) && recovery.requested_by.as_deref() == Some(own_name)
    };
    let of_cluster = || state.recoveries_of(&cluster.id).rev();
    let tried: Vec<&Recovery> = of_cluster().take_while(is_cancelled_attempt).collect();
    let ended_recently = |recovery: &&Recovery| {
        recovery
            .ended_ms
            .is_none_or(|ended_ms| state.log_time_ms.saturating_sub(ended_ms) < RETRY_INTERVAL_MS)
    };
    if tried.len() >= ATTEMPTS || tried.first().is_some_and(ended_recently) {
        return None;
    }
    // Any later recovery, especially an operator's switchover, overrides the second step.
    let last = of_cluster().nth(tried.len())?;
    let ended_ms = last.ended_ms.filter(|_| last.ending == Some(Ending::Succeeded))?;
    let recent = state.log_time_ms.saturating_sub(ended_ms) < WINDOW_MS;
    let chosen_freely = last.kind == RecoveryKind::Failover && last.to.is_none();
    (recent && chosen_freely && last.epoch + 1 == cluster.epoch).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::drain::{Drain, DrainGoal, DrainPart, DrainStage},
        samples,
    };
    use quorate_model::server::Flavor;

    /// Returns a state in which server 1 was replaced, and `ended` switchovers requested by `by` have been
    /// cancelled since, the last one `ago_ms` ago.
    fn state(ended: u64, by: &str, ago_ms: u64) -> State {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        (cluster.primary, cluster.epoch) = (Some(samples::id(2)), 2);
        let mut state = State { log_time_ms: 100_000, ..samples::state() };
        let end = |ending| Recovery {
            ending: Some(ending),
            ended_ms: Some(100_000 - ago_ms),
            ..samples::recovery(Flavor::MySql)
        };
        state.recoveries.insert(1, Recovery { id: 1, ..end(Ending::Succeeded) });
        for id in 2..2 + ended {
            let requested_by = Some(by.to_owned());
            let attempt = Recovery {
                id,
                kind: RecoveryKind::Switchover,
                epoch: 2,
                requested_by,
                ..end(Ending::Cancelled)
            };
            state.recoveries.insert(id, attempt);
        }
        state.clusters.insert(cluster.id.clone(), cluster);
        state
    }

    #[test]
    fn a_running_drain_prevents_the_second_step() {
        let mut state = state(0, "us", 0);
        let cluster = state.clusters.values().next().unwrap().clone();
        let part = DrainPart {
            cluster: cluster.id.clone(),
            servers: vec![samples::id(2)],
            stage: DrainStage::Running { epoch: 2, earlier_downtimes: vec![], new_rules: vec![] },
            moves: None,
            notes: vec![],
            until_ms: None,
            kept_until_ms: vec![],
        };
        let goal = DrainGoal::Drain { for_ms: 1, why: "disks".into(), waived: vec![] };
        let drain = Drain {
            id: 9,
            by: "t".into(),
            term: 1,
            goal,
            parts: vec![part],
            current: 0,
            updated_ms: 0,
            updated_wall_ms: 0,
            is_stale: false,
            is_failure_reported: false,
            successors: [].into(),
            cancelled_by: None,
            started_wall_ms: None,
        };
        state.drains.insert(9, drain);
        assert!(preceding_failover(&state, &cluster, "us").is_none());
    }

    #[test]
    fn a_cancelled_attempt_is_retried_a_limited_number_of_times() {
        let follows = |state: &State| {
            let cluster = state.clusters.values().next().expect("one");
            preceding_failover(state, cluster, "us").is_some()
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
