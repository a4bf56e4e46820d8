//! Converts clusters and members to protobuf messages.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Addresses, alias_of,
    conditions::{condition, unmet_conditions},
    counted_down,
    health::MemberHealth,
    live::live,
    severity_name,
};
use crate::{
    backend::{LiveServer, ProblemView},
    status::as_message,
};
use quorate_core::{
    analysis::{Class, binlog_clients, heartbeats, observation::ProbeResult},
    plan::proxies::Verification,
    replicated::{State, state::Cooldown},
    structure::{
        Cluster, Durability, Member, MemberState, Suspension, Switch,
        rejoin_tasks::{RejoinTaskStage, quarantine_text},
    },
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{PRIMARY_IN_DOUBT, ServerId},
};
use quorate_proto::v1 as pb;

/// Converts the setting for automatic recoveries, with its author and reason.
pub fn switch(switch: &Switch) -> pb::Switch {
    pb::Switch {
        enabled: switch.enabled,
        by: switch.by.clone(),
        why: switch.why.clone(),
        observe: switch.observe,
    }
}

/// Converts a downtime or maintenance window, with its remaining time.
pub fn pause(pause: &Suspension, now_ms: u64) -> pb::Pause {
    pb::Pause { by: pause.by.clone(), why: pause.why.clone(), left_ms: pause.until_ms.saturating_sub(now_ms) }
}

/// Converts a recovery cooldown, with its remaining time.
pub fn block(state: &State, block: &Cooldown, now_ms: u64) -> pb::Block {
    let (lifted_by, lifted_why) = match &block.lifted {
        Some((by, why, _)) => (by.clone(), why.clone()),
        None => Default::default(),
    };
    pb::Block {
        recovery: block.recovery,
        cluster: block.cluster.0.clone(),
        alias: alias_of(state, &block.cluster),
        class: block.class.name().to_owned(),
        left_ms: if block.lifted.is_some() { 0 } else { block.until_ms.saturating_sub(now_ms) },
        lifted: block.lifted.is_some(),
        lifted_by,
        lifted_why,
    }
}

/// Returns the active recovery cooldowns of a cluster.
pub(crate) fn active_blocks(state: &State, cluster: &Cluster, now_ms: u64) -> Vec<pb::Block> {
    let is_active = |b: &&Cooldown| b.cluster == cluster.id && b.lifted.is_none() && b.until_ms > now_ms;
    state.cooldowns.values().filter(is_active).map(|b| block(state, b, now_ms)).collect()
}

/// Returns the suspensions and rate limits that currently prevent an automatic failover.
pub(crate) fn failover_obstacles(state: &State, cluster: &Cluster, now_ms: u64) -> Vec<pb::Refusal> {
    let paused = state.suspension_refusal(cluster);
    let rated = state.automatic_rate_refusal(cluster, Class::Primary);
    let refusals = paused.into_iter().chain(rated);
    let refusals = refusals.map(|refusal| as_message(&counted_down(refusal, state, now_ms)));
    refusals.chain(doubt_for_0_5(state, cluster)).collect()
}

/// For 0.5.0, whose proxies learn only from this refusal that the primary is in doubt.
fn doubt_for_0_5(state: &State, cluster: &Cluster) -> Option<pb::Refusal> {
    let text = state.primary_in_doubt(cluster)?;
    Some(pb::Refusal { reason: PRIMARY_IN_DOUBT.into(), text, ..Default::default() })
}

fn durability_mode(durability: &Durability) -> &'static str {
    match durability {
        Durability::Async => "async",
        Durability::SemiSync { .. } => "semi_sync",
        Durability::Unprotected { .. } => "unprotected",
    }
}

/// Returns the protection that clients can rely on.
pub(super) fn shown_durability(state: &State, cluster: &Cluster) -> Durability {
    match cluster.durability {
        Durability::SemiSync { .. } if state.policy_of(&cluster.id).failover_by_position => Durability::Unprotected {
            why: "semi-sync is on, but a failover by binlog position cannot prove that it keeps every write".into(),
        },
        _ => cluster.durability.clone(),
    }
}

fn durability(
    state: &State,
    cluster: &Cluster,
    live: &BTreeMap<ServerId, LiveServer>,
    addresses: &Addresses,
) -> pb::Durability {
    let durability = &shown_durability(state, cluster);
    let mode = durability_mode(durability).to_owned();
    let verification = Verification::of(cluster).name().to_owned();
    let common = pb::Durability {
        mode,
        verification,
        across_datacenters: cluster.desired.across_datacenters,
        ..Default::default()
    };
    match durability {
        Durability::Async => common,
        Durability::SemiSync { acks, ackers } => pb::Durability {
            acks: *acks,
            ackers: ackers.iter().map(|server| addresses.name(server)).collect(),
            may_start_writable: cluster
                .may_start_writable()
                .map(|member| member.address.to_string())
                .collect(),
            conditions: unmet_conditions(state, cluster, live)
                .into_iter()
                .map(|it| condition(cluster, it))
                .collect(),
            retired: cluster.silent_retired().map(|member| member.address.to_string()).collect(),
            ..common
        },
        Durability::Unprotected { why } => pb::Durability { why: why.clone(), ..common },
    }
}

/// Converts a problem of a cluster.
pub fn problem(cluster: &Cluster, problem: &ProblemView) -> pb::Problem {
    let address = |server: &ServerId| {
        cluster.members.get(server).map_or_else(|| server.0.clone(), |member| member.address.to_string())
    };
    pb::Problem {
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        server: problem.server.as_ref().map(address).unwrap_or_default(),
        ..node_problem(problem)
    }
}

/// Converts a problem that concerns neither a cluster nor a server.
pub(crate) fn node_problem(problem: &ProblemView) -> pb::Problem {
    pb::Problem {
        code: problem.code.to_string(),
        class: problem.class.name().to_owned(),
        severity: severity_name(problem.severity).to_owned(),
        text: problem.text.clone(),
        nodes: problem.nodes.clone(),
        repair: problem.repair.to_owned(),
        orchestrator: problem.orchestrator.unwrap_or_default().to_owned(),
        ..Default::default()
    }
}

/// Returns a cluster's entry in the cluster list, except for its readiness. `problems` are the codes of its problems.
pub fn summary(state: &State, cluster: &Cluster, problems: Vec<String>) -> pb::ClusterSummary {
    pb::ClusterSummary {
        inherits_policy: !state.cluster_policies.contains_key(&cluster.id),
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        flavor: cluster.flavor.to_string(),
        primary: cluster.primary_member().map(|m| m.address.to_string()).unwrap_or_default(),
        primary_epoch: cluster.epoch,
        members: cluster.members.len() as u32,
        problems,
        blocked: state.blocked(&cluster.id),
        recovery: cluster.active_recovery,
        recoveries_enabled: state.recovers_primary(cluster),
        durability: durability_mode(&shown_durability(state, cluster)).to_owned(),
        servers: Vec::new(),
        readiness: None,
        datacenter_readiness: None,
    }
}

/// Returns the full description of a cluster, except for its problems and its readiness.
pub(crate) fn cluster_details(
    state: &State,
    cluster: &Cluster,
    live: &BTreeMap<ServerId, LiveServer>,
    log_index: u64,
    now_ms: u64,
) -> pb::Cluster {
    let addresses = Addresses::from_cluster(Some(cluster));
    let observed = with_observed_sources(state, cluster, live);
    let view = MemberView { state: Some(state), cluster: &observed, addresses: &addresses, live, now_ms };
    pb::Cluster {
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        flavor: cluster.flavor.to_string(),
        primary: cluster.primary_member().map(|m| m.address.to_string()).unwrap_or_default(),
        primary_server: cluster.primary.as_ref().map(|p| p.0.clone()).unwrap_or_default(),
        primary_epoch: cluster.epoch,
        primary_doubt: state.primary_in_doubt(cluster),
        generation: cluster.generation,
        durability: Some(durability(state, cluster, live, &addresses)),
        members: view.all(),
        problems: Vec::new(),
        blocks: active_blocks(state, cluster, now_ms),
        recovery: cluster.active_recovery,
        recoveries: Some(switch(&cluster.recoveries)),
        maintenance: state.maintenance.get(&cluster.id).map(|p| pause(p, now_ms)),
        paused: failover_obstacles(state, cluster, now_ms),
        log_index,
        tags: state.cluster_tags.get(&cluster.id).cloned().unwrap_or_default().into_iter().collect(),
        readiness: None,
        datacenter_readiness: None,
    }
}

/// Returns the cluster with the sources that fresh probes show, if a recovery runs. That moves replicas, but the record
/// follows only when it ends.
fn with_observed_sources<'a>(
    state: &State,
    cluster: &'a Cluster,
    live: &BTreeMap<ServerId, LiveServer>,
) -> Cow<'a, Cluster> {
    if cluster.active_recovery.is_none() {
        return Cow::Borrowed(cluster);
    }
    let source_of = |member: &Member| {
        let health =
            MemberHealth::new(state.policy_of(&cluster.id), cluster, member, live.get(&member.server)?)?;
        let source = cluster.source_of(health.channel.filter(|_| health.is_fresh)?)?;
        (cluster.primary.as_ref() != Some(&member.server)).then(|| source.server.clone())
    };
    let mut observed = cluster.clone();
    for member in observed.members.values_mut() {
        member.source = source_of(member).or(member.source.take());
    }
    Cow::Owned(observed)
}

/// Returns the members of a cluster that may not have been adopted yet, in tree order and without probe
/// results.
pub(crate) fn discovered_members(cluster: &Cluster) -> Vec<pb::Member> {
    let addresses = Addresses::from_cluster(Some(cluster));
    MemberView { state: None, cluster, addresses: &addresses, live: &BTreeMap::new(), now_ms: 0 }.all()
}

/// Returns the members with their depth: the primary first, and each member followed by its replicas. Members
/// in a replication loop have no root and come last.
fn in_tree_order(cluster: &Cluster) -> Vec<(&Member, u32)> {
    let mut roots: Vec<&Member> = cluster
        .members
        .values()
        // The primary is a root even if it replicates from its co-primary.
        .filter(|m| {
            cluster.primary.as_ref() == Some(&m.server)
                || m.source.as_ref().is_none_or(|source| !cluster.members.contains_key(source))
        })
        .collect();
    roots.sort_by_key(|m| (cluster.primary.as_ref() != Some(&m.server), m.address.to_string()));
    let mut seen = BTreeSet::new();
    let mut ordered = Vec::new();
    let mut stack: Vec<(&Member, u32)> = roots.into_iter().rev().map(|m| (m, 0)).collect();
    loop {
        while let Some((member, depth)) = stack.pop() {
            if !seen.insert(&member.server) {
                continue;
            }
            ordered.push((member, depth));
            let mut below: Vec<&Member> = cluster.replicas_of(&member.server).collect();
            below.sort_by_key(|m| std::cmp::Reverse(m.address.to_string()));
            stack.extend(below.into_iter().map(|m| (m, depth + 1)));
        }
        let Some(left) = cluster.members.values().find(|m| !seen.contains(&m.server)) else { break };
        stack.push((left, 0));
    }
    ordered
}

struct MemberView<'a> {
    state: Option<&'a State>,
    cluster: &'a Cluster,
    addresses: &'a Addresses,
    live: &'a BTreeMap<ServerId, LiveServer>,
    now_ms: u64,
}

impl MemberView<'_> {
    fn all(&self) -> Vec<pb::Member> {
        in_tree_order(self.cluster).into_iter().map(|(member, depth)| self.member(member, depth)).collect()
    }

    fn member(&self, member: &Member, depth: u32) -> pb::Member {
        let (state, state_text) = member_state(&member.state);
        let is_rewinding = || self.state.is_some_and(|state| state.is_rewinding(&member.server));
        let state = if state == pb::MemberState::Quarantined && is_rewinding() {
            pb::MemberState::Rewinding
        } else {
            state
        };
        let observed = self.live.get(&member.server);
        let attempt = observed.and_then(|o| o.last_attempt.as_ref());
        let downtime =
            self.state.and_then(|s| s.downtimes.get(&member.server).map(|p| pause(p, self.now_ms)));
        let task = self.state.and_then(|s| s.rejoin_task_of(&member.server));
        let tags = self.state.and_then(|s| s.tags.get(&member.server));
        let policy = self.state.map(|state| state.policy_of(&self.cluster.id));
        let health = policy
            .zip(observed)
            .and_then(|(policy, probed)| MemberHealth::new(policy, self.cluster, member, probed));
        let probed = observed.and_then(|o| o.facts.as_ref()).zip(health.as_ref());
        let live = probed.map(|((facts, age_ms), health)| self.facts(member, facts, *age_ms, health));
        let datacenter = self.datacenter(member);
        let region = self.state.and_then(|state| state.region_of(&datacenter)).unwrap_or_default().to_owned();
        pb::Member {
            status: health.map_or("unchecked", |health| health.status).to_owned(),
            server: member.server.0.clone(),
            address: member.address.to_string(),
            version: member.version.clone(),
            role: self.role(member).into(),
            source_server: member.source.as_ref().map(|s| s.0.clone()).unwrap_or_default(),
            source: member.source.as_ref().map(|s| self.addresses.name(s)).unwrap_or_default(),
            depth,
            state: state.into(),
            state_text,
            datacenter,
            region,
            promotion_rule: self
                .state
                .map(|s| s.rule_of(&member.server))
                .unwrap_or_default()
                .name()
                .to_owned(),
            downtime,
            tags: tags.cloned().unwrap_or_default().into_iter().collect(),
            channels: member.channels,
            server_id: member.identity.server_id,
            live,
            last_attempt: attempt.map(|(end, _)| attempt_text(end)).unwrap_or_default(),
            last_attempt_age_ms: attempt.map(|(_, age)| *age),
            fence_unknown: self.fence_unknown(member),
            health: None,
            promotion_rule_left_ms: self.state.and_then(|state| {
                Some(state.rules.get(&member.server)?.until_ms?.saturating_sub(self.now_ms))
            }),
            drained: self.state.is_some_and(|state| state.is_drained(&member.server)),
            standing_order: task.map_or("", |task| self.task_stage(member, &task.stage)).to_owned(),
        }
    }

    /// Returns the stable name of the stage of a member's rejoin task. A reseed refines the stage `quarantined`.
    fn task_stage(&self, member: &Member, stage: &RejoinTaskStage) -> &'static str {
        match self.state.and_then(|state| state.reseed_holding(&member.server)) {
            Some(reseed) if reseed.is_running() => "reseeding",
            Some(_) => "half_copied",
            None => stage_name(stage),
        }
    }

    fn fence_unknown(&self, member: &Member) -> bool {
        let running = self.cluster.active_recovery.and_then(|id| self.state?.recoveries.get(&id));
        running.is_some_and(|r| r.fence_unknown() && r.old_primary.server == member.server)
    }

    fn role(&self, member: &Member) -> pb::Role {
        let has_replicas = || self.cluster.replicas_of(&member.server).next().is_some();
        match &member.source {
            _ if self.cluster.primary.as_ref() == Some(&member.server) => pb::Role::Primary,
            None => pb::Role::Detached,
            Some(_) if has_replicas() => pb::Role::Intermediate,
            Some(_) => pb::Role::Replica,
        }
    }

    fn datacenter(&self, member: &Member) -> String {
        let by_policy = || self.state.and_then(|s| s.datacenter_of(&member.address));
        member.datacenter.clone().or_else(by_policy).unwrap_or_default()
    }

    fn facts(
        &self,
        member: &Member,
        facts: &ServerFacts,
        age_ms: u64,
        health: &MemberHealth<'_>,
    ) -> pb::Live {
        let primary = self.cluster.primary.as_ref();
        let is_primary = primary == Some(&member.server);
        let fresh = health.is_fresh;
        let primary_facts = primary.and_then(|p| self.live.get(p)).and_then(|o| o.facts.as_ref());
        // A server without a source can only have gained its own transactions since it was read.
        let is_settled = |primary: &ServerFacts| primary.channels.is_empty();
        let ahead = match primary_facts {
            Some((primary_facts, primary_age_ms))
                if !is_primary && fresh && (*primary_age_ms <= age_ms || is_settled(primary_facts)) =>
            {
                let inspected = self.cluster.members.values().filter_map(|member| {
                    Some((&member.identity, self.live.get(&member.server)?.access.as_deref()?))
                });
                let is_fed = |ahead: &GtidSet| {
                    self.state.is_some_and(|it| it.from_outside(self.cluster, primary_facts, ahead) == *ahead)
                };
                // Heartbeats too can be the reason for a quarantine.
                let is_in_service = member.is_in_service();
                ahead_of(facts, primary_facts)
                    .filter(|ahead| !is_fed(ahead))
                    .filter(|ahead| !(is_in_service && heartbeats::explain(ahead, primary_facts, inspected)))
            }
            _ => None,
        };
        // After a history loss, the primary may have given the same GTIDs to other transactions.
        let disputed = primary.and_then(|primary| self.cluster.disputed(&member.server, facts, primary));
        let ahead = ahead.into_iter().chain(disputed).reduce(|mut all, more| {
            all.merge(&more);
            all
        });
        let ahead = ahead.map(|ahead| ahead.to_string()).unwrap_or_default();
        let members = self.live.values().filter_map(|other| Some(&*other.facts.as_ref()?.0));
        let has_clients = facts.dump_clients.as_ref().is_some_and(|clients| !clients.is_empty());
        let strangers = has_clients.then(|| binlog_clients::strangers(facts, &Vec::from_iter(members)));
        pb::Live {
            dump_clients: strangers.into_iter().flatten().collect(),
            ..live(facts, health.channel, age_ms, fresh, ahead)
        }
    }
}

/// Returns the transactions that a replica has executed and the primary lacks.
///
/// The primary's facts must not be older than the replica's: just after a promotion, the new primary's last
/// probe may lack what the old primary wrote. Transactions that the primary itself wrote never count. A
/// multi-source replica has no result, because transactions from its other sources cannot be told apart from
/// errant ones.
fn ahead_of(replica: &ServerFacts, primary: &ServerFacts) -> Option<GtidSet> {
    let ahead = replica.executed.subtract(&primary.executed_or_received());
    let ahead = ahead.subtract(&ahead.written_by(&primary.identity));
    (replica.channels.len() <= 1 && !ahead.is_empty()).then_some(ahead)
}

fn member_state(state: &MemberState) -> (pb::MemberState, String) {
    match state {
        MemberState::Normal => (pb::MemberState::Normal, String::new()),
        MemberState::Changed { what } => (pb::MemberState::Changed, what.clone()),
        MemberState::Quarantined { errant, why } => {
            (pb::MemberState::Quarantined, quarantine_text(errant, why))
        }
        MemberState::Replaced => {
            (pb::MemberState::Replaced, "former primary; not reachable since it was replaced".into())
        }
    }
}

/// Returns the stable name of a rejoin task's stage.
pub fn stage_name(stage: &RejoinTaskStage) -> &'static str {
    match stage {
        RejoinTaskStage::Waiting => "waiting",
        RejoinTaskStage::Fenced => "fenced",
        RejoinTaskStage::Rejoining => "rejoining",
        RejoinTaskStage::Quarantined { .. } => "quarantined",
        RejoinTaskStage::Rejoined => "rejoined",
    }
}

/// Describes the result of a probe. Clients compare the text with `answered`.
fn attempt_text(end: &ProbeResult) -> String {
    match end {
        ProbeResult::Answered => "answered".into(),
        ProbeResult::Refused => "connection refused".into(),
        ProbeResult::ShuttingDown => "shutting down".into(),
        ProbeResult::TooManyConnections => "too many connections".into(),
        ProbeResult::Silent { greeted: true } => "greeted, then silent".into(),
        ProbeResult::Silent { greeted: false } => "silent".into(),
        ProbeResult::Closed => "connection closed".into(),
        ProbeResult::LoginFailed { why } => format!("login failed: {why}"),
        ProbeResult::WrongIdentity { seen } => format!("another server answers: {seen}"),
        ProbeResult::Failed { why } => why.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;
    use quorate_model::server::Flavor;

    fn probed(facts: ServerFacts, age_ms: u64, last_attempt: Option<(ProbeResult, u64)>) -> LiveServer {
        LiveServer {
            facts: Some((facts.into(), age_ms)),
            last_attempt,
            replica_interval_factor: 1,
            access: None,
        }
    }

    #[test]
    fn errant_transactions_show_regardless_of_probe_order() {
        let own = samples::set(&format!("{}:1", samples::id(2)));
        let replica = ServerFacts { executed: own.clone(), ..samples::facts(Flavor::MySql, 2) };
        for (age_ms, read_only) in [(10, false), (10, true), (200, false)] {
            let read = |facts, age_ms| probed(facts, age_ms, Some((ProbeResult::Answered, age_ms)));
            let primary = read(ServerFacts { read_only, ..samples::facts(Flavor::MySql, 1) }, 100);
            let live =
                BTreeMap::from([(samples::id(1), primary), (samples::id(2), read(replica.clone(), age_ms))]);
            let shown = cluster_details(&samples::state(), &samples::cluster(Flavor::MySql, 2), &live, 1, 0);
            assert_eq!(shown.members[1].live.as_ref().unwrap().gtid_ahead, own.to_string(), "{age_ms}");
        }
    }

    #[test]
    fn during_a_recovery_a_replica_is_shown_below_its_current_source() {
        let mut facts = samples::facts(Flavor::MySql, 3);
        facts.channels = vec![samples::channel(Flavor::MySql, 2)];
        let cluster = Cluster { active_recovery: Some(7), ..samples::cluster(Flavor::MySql, 3) };
        for (age_ms, source, depth) in [(10, 2, 2), (60_000, 1, 1)] {
            let live = BTreeMap::from([(samples::id(3), probed(facts.clone(), age_ms, None))]);
            let shown = &cluster_details(&samples::state(), &cluster, &live, 1, 0).members[2];
            assert_eq!((&shown.source_server, shown.depth), (&samples::id(source).0, depth));
        }
    }

    #[test]
    fn a_downtime_counts_down_between_log_entries() {
        let mut state = State { log_time_ms: 10_000, ..samples::state() };
        state
            .downtimes
            .insert(samples::id(1), Suspension { by: "anna".into(), why: "disk".into(), until_ms: 70_000 });
        let shown = cluster_details(&state, &samples::cluster(Flavor::MySql, 2), &BTreeMap::new(), 1, 25_000);
        assert_eq!(shown.members[0].downtime.as_ref().unwrap().left_ms, 45_000);
        assert_eq!(shown.paused[0].metadata["left_s"], "45");
    }

    #[test]
    fn a_refused_connection_invalidates_recent_facts() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let status = |end: ProbeResult| {
            let facts = samples::facts(Flavor::MySql, 1);
            let live = BTreeMap::from([(samples::id(1), probed(facts, 120, Some((end, 20))))]);
            let shown = cluster_details(&samples::state(), &cluster, &live, 1, 0);
            shown.members[0].status.clone()
        };
        assert_eq!(status(ProbeResult::Answered), "ok");
        assert_eq!(status(ProbeResult::Refused), "invalid");
    }
}
