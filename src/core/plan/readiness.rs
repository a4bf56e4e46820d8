//! Readiness: whether a cluster's primary would be replaced automatically if it died now.
//!
//! Nothing here decides whether a failover is allowed. `aftermath` predicts what the probes would show after the
//! failure. That prediction then goes through the functions of a real failover: the analysis, the checks of
//! `apply`, and the choice of the candidate.

mod aftermath;
pub mod assessment;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
mod obstacle;
pub mod outlook;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use self::{aftermath::Aftermath, voters::Survivors};
pub use self::{
    obstacle::{Cause, Nature, Obstacle},
    voters::{Voter, unread_servers},
};
use super::{
    choose::{DecisionInputs, Setbacks},
    compatibility::lacks_tls_for,
    guard::{self, Chosen, Use},
    obstacles::obstacles,
    opening::{
        self,
        returned::{Opening, Returned},
    },
    preview::{self, PreviewRequest},
    view::ClusterView,
};
use crate::{
    agreement::{AgreedFailure, DatedVerdict},
    analysis::{
        Class, Code, Finding, Severity, Verdict,
        checks::grants,
        observation::Observation,
        position_scope::{self, Unmet},
    },
    refusal::{Considered, Refusal},
    replicated::{Decision, RecoveryKind, State, command::StartRecovery, recovery::Waiver},
    structure::{Cluster, Member, starts::WriteMode},
};
use quorate_model::{
    address::Address,
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// One node's knowledge of a cluster, beyond the replicated state.
#[derive(Debug, Clone, Default)]
pub struct Probes {
    pub observations: BTreeMap<ServerId, Observation>,
    /// The present time on the clock of the observations.
    pub now_ms: u64,
    /// The inputs of a decision that come from earlier probes, such as the GTID watermarks.
    pub known: DecisionInputs,
    /// Whether some observations may predate the last change of the topology.
    pub is_settling: bool,
    /// The datacenter of each node that has one.
    pub node_datacenters: BTreeMap<u64, String>,
    /// Whether the node runs with `--observe-only`.
    pub only_observes: bool,
    /// What the voters can see and do. One without an entry is taken to see what this node sees.
    pub voters: BTreeMap<u64, Voter>,
}

/// The readiness of one cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Readiness {
    /// The answer for the death of the primary.
    pub primary_loss: Answer,
    /// The primary's datacenter and the answer for its loss, if the cluster has servers in another one.
    pub datacenter_loss: Option<(String, Answer)>,
}

/// The answer for one kind of failure.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Answer {
    /// The reasons why the primary would not be replaced, faults first.
    pub obstacles: Vec<Obstacle>,
    /// The replicas without GTIDs that may be left stopped if they are behind the new primary.
    pub unmatchable: Vec<Address>,
    /// What would delay the failover, and each replica whose promotion would leave others without a source.
    pub warnings: Vec<String>,
}

impl Answer {
    /// Returns whether the primary would be replaced.
    pub fn is_ready(&self) -> bool {
        self.obstacles.is_empty()
    }

    /// Returns the severity of one of the obstacles. Only a fault needs an operator, and only while automatic
    /// failovers are wanted.
    pub fn severity(&self, obstacle: &Obstacle) -> Severity {
        let is_disabled = self.obstacles.iter().any(|other| other.cause.nature() == Nature::Disabled);
        match obstacle.cause.nature() {
            Nature::Fault if !is_disabled => Severity::Warning,
            _ => Severity::Info,
        }
    }
}

impl Readiness {
    /// Records that the group has no leader, without which no failover starts.
    pub fn note_no_leader(&mut self) {
        let of_datacenter = self.datacenter_loss.iter_mut().map(|(_, answer)| answer);
        for answer in of_datacenter.chain([&mut self.primary_loss]) {
            answer.obstacles.retain(|obstacle| !matches!(obstacle.cause, Cause::NoQuorum { .. }));
            answer.obstacles.push(Obstacle::no_leader());
        }
    }

    /// Records that the loss of a datacenter may take the quorum, if too many voters do not say where they are.
    pub fn note_unplaced_nodes(&mut self, state: &State, probes: &Probes) {
        let Some((lost, answer)) = self.datacenter_loss.as_mut().filter(|(_, it)| it.is_ready()) else {
            return;
        };
        let datacenter = |node: &u64| probes.node_datacenters.get(node);
        let elsewhere = state.voters.keys().filter_map(datacenter).filter(|own| **own != *lost).count();
        if elsewhere < crate::agreement::majority(state.voters.len()) {
            let nodes = state.voters.keys().copied().filter(|node| datacenter(node).is_none()).collect();
            answer.obstacles.push(Obstacle::unplaced(nodes));
        }
    }

    /// Records the obstacle of [`unresolved_refusal`], if there is one.
    pub fn note_unresolved(&mut self, cluster: &Cluster, is_unresolved: impl Fn(&Address) -> bool) {
        let Some(refusal) = unresolved_refusal(cluster, is_unresolved) else { return };
        let fix = "Repair the name servers, which the replicas need to change their source".into();
        self.note(Obstacle { cause: Cause::Refused(refusal), fix });
    }

    /// Records that a proxy could not verify the commits of a server that may become the primary.
    pub fn note_proxy_fault(&mut self, fault: super::proxies::ProxyFault) {
        self.note(Obstacle { fix: fault.fix().into(), cause: Cause::ProxyCannotVerify(fault) });
    }

    fn note(&mut self, obstacle: Obstacle) {
        let of_datacenter = self.datacenter_loss.iter_mut().map(|(_, answer)| answer);
        for answer in of_datacenter.chain([&mut self.primary_loss]) {
            answer.obstacles.push(obstacle.clone());
            answer.obstacles.sort_by_key(|obstacle| obstacle.cause.nature());
        }
    }
}

/// Returns the readiness of a cluster.
pub fn evaluate(view: ClusterView<'_>) -> Readiness {
    let ClusterView { state, cluster, .. } = view;
    let Some(primary) = cluster.primary_member() else {
        let obstacles = vec![Obstacle::new(Cause::NoPrimary, view, None)];
        return Readiness { primary_loss: Answer { obstacles, ..Answer::default() }, datacenter_loss: None };
    };
    let is_elsewhere = |member: &Member, datacenter: &String| {
        state.datacenter_of_member(member).is_some_and(|other| other != *datacenter)
    };
    let datacenter = state
        .datacenter_of_member(primary)
        .filter(|datacenter| cluster.members.values().any(|member| is_elsewhere(member, datacenter)));
    Readiness {
        primary_loss: answer(view, primary, None),
        datacenter_loss: datacenter.map(|name| {
            let answer = answer(view, primary, Some(&name));
            (name, answer)
        }),
    }
}

/// Returns why a failover that started now would find no replica that it may promote.
pub fn promotion_refusal(view: ClusterView<'_>) -> Option<Refusal> {
    predicted_decision(view)?.err()
}

/// Returns a refusal if no replica's host name resolves any more. The nodes remember the addresses, but the servers do
/// not, so no replica could connect to a new primary.
pub fn unresolved_refusal(cluster: &Cluster, is_unresolved: impl Fn(&Address) -> bool) -> Option<Refusal> {
    let replicas = cluster
        .members
        .values()
        .filter(|member| member.is_in_service() && cluster.primary.as_ref() != Some(&member.server));
    let rule_out = |member: &Member| Considered {
        server: member.server.clone(),
        address: member.address.to_string(),
        chosen: false,
        why: "its host name no longer resolves".into(),
    };
    let considered: Vec<_> =
        replicas.clone().filter(|member| is_unresolved(&member.address)).map(rule_out).collect();
    (!considered.is_empty() && considered.len() == replicas.count())
        .then_some(Refusal::NoSafeCandidate { considered })
}

/// Returns whether a failover would stop a receiver that cannot be started again without deleting its relay log. Even
/// a failover that is refused would then do harm.
pub fn would_strand_a_replica(view: ClusterView<'_>) -> bool {
    let in_service = view.cluster.members.values().filter(|member| member.is_in_service());
    in_service.filter_map(|member| view.facts(member)).any(|facts| {
        let mut receiving = facts.channels.iter().filter(|channel| channel.receiver != Receiver::Stopped);
        receiving.any(|channel| super::applied::stop_would_strand(facts, channel).is_some())
    })
}

/// Returns the decision of a failover that started now, or `None` if the cluster has no primary.
pub(crate) fn predicted_decision(view: ClusterView<'_>) -> Option<Result<Decision, Refusal>> {
    let ClusterView { state, cluster, .. } = view;
    let primary = cluster.primary_member()?;
    let aftermath = Aftermath::predict(view, primary, None);
    let finding = aftermath.finding();
    let start = start_after(state, cluster, primary, |_| Some(finding.clone()));
    Some(decide(state, cluster, start, aftermath, &Setbacks::default()))
}

/// Returns whether a failover that an operator started now with the waiver `loss` would find a candidate.
fn has_candidate_with_waiver(view: ClusterView<'_>) -> bool {
    let ClusterView { state, cluster, .. } = view;
    cluster.primary_member().is_some_and(|primary| {
        let aftermath = Aftermath::predict(view, primary, None);
        let finding = aftermath.finding();
        let start = start_after(state, cluster, primary, |_| Some(finding.clone()));
        let start = StartRecovery { kind: RecoveryKind::Forced, waived: vec![Waiver::Loss], ..start };
        decide(state, cluster, start, aftermath, &Setbacks::default()).is_ok()
    })
}

/// Returns the answer for the death of the primary, or for the loss of `datacenter` with its servers and nodes.
fn answer(view: ClusterView<'_>, primary: &Member, datacenter: Option<&str>) -> Answer {
    let ClusterView { state, cluster, probes } = view;
    let aftermath = Aftermath::predict(view, primary, datacenter).of_a_death();
    let finding = aftermath.finding();
    let survivors = Survivors::new(state, probes, datacenter);
    let start = start_after(state, cluster, primary, |node| {
        let unread = survivors.unread_by(node)?;
        Some(if unread.is_empty() { finding.clone() } else { aftermath.finding_without(unread) })
    });
    let undetected = match finding {
        Finding::Failure { class: Class::Primary, .. } => None,
        Finding::Failure { code: Code::DeadPrimaryWithoutReplicas, .. } => Some(Cause::NoReplica),
        Finding::Failure { code: Code::DeadPrimaryAndReplicas, .. } => Some(Cause::NoReachableReplica),
        Finding::Failure { .. } | Finding::Blind { .. } | Finding::Healthy => Some(Cause::FailureNotProven),
    };
    // If no node would report the failure, the lack of a quorum is only a consequence.
    let is_consequence =
        |refusal: &Refusal| undetected.is_some() && matches!(refusal, Refusal::NoMajority { .. });
    let mut of_start = obstacles(view, RecoveryKind::Failover, &[]);
    if of_start.is_empty() {
        of_start.extend(state.check_start(&start).err().filter(|refusal| !is_consequence(refusal)));
    }
    let setbacks = Setbacks { failed_ackers: aftermath.slow_to_repoint(), ..Setbacks::default() };
    let decision = decide(state, cluster, start, aftermath, &setbacks);
    let unmatchable = unmatchable(state, cluster, decision.as_ref().ok(), probes);
    let backlog = decision.as_ref().ok().and_then(|decision| backlog(cluster, decision, probes));
    let of_promotion = match decision {
        Ok(decision) => missing_grant(&decision, probes).or_else(|| blocked_applier(&decision, probes)),
        Err(refusal) => (!of_start.contains(&refusal)).then_some(Cause::Refused(refusal)),
    };
    let mut causes: Vec<Cause> = undetected.into_iter().chain(of_promotion).collect();
    let is_unprobed = |server: &ServerId| {
        probes.observations.get(server).is_none_or(|seen| seen.last_attempt.is_none() && seen.facts.is_none())
    };
    if matches!(of_start.first(), Some(Refusal::RecoveryLockHeld { .. })) {
        // The running recovery is changing the servers.
        of_start.truncate(1);
        let running = cluster
            .active_recovery
            .and_then(|id| state.recoveries.get(&id))
            .filter(|it| !it.is_rolling_back());
        let decision = running.and_then(|it| it.decision.as_ref()).filter(|it| awaits_applier(it, probes));
        causes = Vec::from_iter(
            decision.map(|it| Cause::AppliersBlocked { candidate: it.candidate.address.clone() }),
        );
    } else if !causes.is_empty() && (probes.is_settling || cluster.members.keys().any(is_unprobed)) {
        causes = vec![Cause::NotProbed];
    }
    causes.extend(of_start.into_iter().map(|refusal| survivors.explain(cluster, refusal)));
    causes.extend(survivors.without_electable());
    causes.extend(stays_read_only(view, primary));
    causes.sort_by_key(Cause::nature);
    let obstacle = |cause| Obstacle::new(cause, view, datacenter);
    Answer {
        obstacles: causes.into_iter().map(obstacle).collect(),
        unmatchable,
        warnings: backlog.into_iter().chain(stranding(view)).collect(),
    }
}

/// Returns the obstacle if the primary is back and read-only, and can be neither made writable nor replaced.
fn stays_read_only(view: ClusterView<'_>, primary: &Member) -> Option<Cause> {
    let why = decide_return(view, primary)?.err()?.to_string();
    Some(Cause::StaysReadOnly { primary: primary.address.clone(), why })
}

/// Returns what a plan says about a primary that is back and read-only.
pub fn describe_return(view: ClusterView<'_>) -> Option<String> {
    let primary = view.cluster.primary_member()?;
    let outcome = match decide_return(view, primary)? {
        Ok(Opening::Reopen) => "can be made writable without a failover".to_owned(),
        Ok(Opening::Replace { .. }) => {
            "must be replaced by a replica, because its restart may have cost it transactions".to_owned()
        }
        Err(obstacle) => format!("stays read-only: {obstacle}"),
    };
    Some(format!("{} is back, and {outcome}", primary.address))
}

fn decide_return(view: ClusterView<'_>, primary: &Member) -> Option<Result<Opening, opening::Obstacle>> {
    let ClusterView { state, cluster, probes } = view;
    cluster
        .primary_run()
        .filter(|run| run.mode == WriteMode::LeftReadOnly && cluster.active_recovery.is_none())?;
    let facts = cluster.members.values().filter_map(|member| Some((&member.server, view.facts(member)?)));
    let returned = Returned {
        state,
        cluster,
        primary: (primary, view.facts(primary).filter(|facts| !facts.writable())?),
        facts: facts.collect(),
        watermarks: &probes.known.marks,
        seen: probes.observations.get(&primary.server),
        down_earlier: &BTreeSet::new(),
    };
    Some(returned.decide())
}

/// Says what a failover would have to wait for, if its candidate is behind.
fn backlog(cluster: &Cluster, decision: &Decision, probes: &Probes) -> Option<String> {
    let candidate = cluster.members.get(&decision.candidate.server)?;
    let channel =
        cluster.channel_of(candidate, probes.observations.get(&candidate.server)?.facts.as_ref()?)?;
    let lag_s = channel.lag_s.filter(|lag_s| *lag_s >= super::applied::LAGGING_S)?;
    Some(format!(
        "a failover would last until {} has applied its backlog, the writes of the last {}",
        candidate.address,
        crate::refusal::format_seconds(lag_s)
    ))
}

/// Describes the replicas that may be promoted although the encrypted channels of the others could not connect to them.
fn stranding(view: ClusterView<'_>) -> Vec<String> {
    let ClusterView { state, cluster, .. } = view;
    let replicas =
        cluster.members.values().filter(|member| member.source.is_some() && member.source == cluster.primary);
    let replicas = replicas.filter_map(|member| Some((member, view.last_facts(member)?)));
    let describe = |(candidate, facts): (&Member, &ServerFacts)| {
        let stranded = replicas
            .clone()
            .filter(|(other, its)| other.server != candidate.server && lacks_tls_for(its, facts));
        let stranded: Vec<String> = stranded.map(|(other, _)| other.address.to_string()).collect();
        let may_be_promoted = || {
            guard::may(state, cluster, (candidate, Some(facts)), Use::Promote, Chosen::Automatically).is_ok()
        };
        (!stranded.is_empty() && may_be_promoted()).then(|| {
            format!(
                "{} offers no TLS, so {} could not replicate from it if it were promoted",
                candidate.address,
                stranded.join(", ")
            )
        })
    };
    replicas.clone().filter_map(describe).collect()
}

/// Returns the replicas that may not be matched when their source dies. Any direct replica may be behind then, and any
/// other may be promoted, so the candidate is included.
fn unmatchable(
    state: &State,
    cluster: &Cluster,
    decision: Option<&Decision>,
    probes: &Probes,
) -> Vec<Address> {
    if !state.policy_of(&cluster.id).failover_by_position {
        return Vec::new();
    }
    let is_direct = |member: &Member| member.source == cluster.primary;
    let replicas = cluster
        .members
        .values()
        .filter(|member| member.is_in_service() && cluster.primary.as_ref() != Some(&member.server));
    let replicas: Vec<_> = replicas
        .filter_map(|member| {
            let seen = probes.observations.get(&member.server)?;
            let facts = seen.facts.as_deref()?;
            Some((member, facts, position_scope::unmet_by(facts, seen.access.as_deref())))
        })
        .collect();
    let needs_no_match =
        decision.is_some_and(|it| it.special.by_position.is_none() || it.siblings.is_empty());
    let may_fail = |(member, facts, unmet): &&(&Member, &ServerFacts, Vec<Unmet>)| {
        let mut candidates =
            replicas.iter().filter(|(other, ..)| is_direct(other) && other.server != member.server);
        let may_get_unordered_source = is_direct(member)
            && facts.channels.iter().any(|channel| !channel.by_gtid)
            && candidates.any(|(.., unmet)| unmet.contains(&Unmet::Reorders));
        (unmet.iter().any(Unmet::strands) || may_get_unordered_source)
            && !(is_direct(member) && needs_no_match)
    };
    replicas.iter().filter(may_fail).map(|(member, ..)| member.address.clone()).collect()
}

/// Returns the command that the leader would propose if each voter reported what `finding_of` returns for it.
fn start_after(
    state: &State,
    cluster: &Cluster,
    primary: &Member,
    finding_of: impl Fn(u64) -> Option<Finding>,
) -> StartRecovery {
    let verdict = |(node, incarnation): (&u64, &String)| {
        Some(Verdict {
            node: *node,
            incarnation: incarnation.clone(),
            sequence: u64::MAX,
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            subject: primary.server.clone(),
            finding: finding_of(*node)?,
        })
    };
    let verdicts = state.voters.iter().filter_map(verdict);
    let evidence = verdicts.map(|verdict| DatedVerdict { verdict, age_ms: 0 }).collect();
    let agreed =
        AgreedFailure { class: Class::Primary, code: Code::DeadPrimary, hard: true, nodes: BTreeSet::new() };
    preview::start_command(cluster, &agreed, RecoveryKind::Failover, evidence)
}

fn decide(
    state: &State,
    cluster: &Cluster,
    start: StartRecovery,
    aftermath: Aftermath<'_>,
    setbacks: &Setbacks,
) -> Result<Decision, Refusal> {
    let StartRecovery { kind, to, shown, waived, kill_writers, mut revoked, semi_sync, .. } = start;
    state.leave_below_relays(cluster, &mut revoked);
    state.add_unfinished(cluster, &mut revoked);
    let inputs = aftermath.into_inputs(&revoked);
    preview::decide_after(
        state,
        cluster,
        &PreviewRequest { kind, to, shown, waived, kill_writers, revoked, semi_sync },
        &inputs,
        setbacks,
    )
}

/// Returns the obstacle if the candidate is not applying its relay log.
pub fn blocked_applier(decision: &Decision, probes: &Probes) -> Option<Cause> {
    let candidate = decision.candidate.address.clone();
    aftermath::paused(probes)
        .contains(&decision.candidate.server)
        .then_some(Cause::AppliersBlocked { candidate })
}

/// Returns whether the candidate of a running recovery lacks transactions that it must apply, and makes no progress. Its
/// IO thread is stopped then, so it may report no lag.
fn awaits_applier(decision: &Decision, probes: &Probes) -> bool {
    probes.observations.get(&decision.candidate.server).is_some_and(|seen| {
        aftermath::is_idle(seen, aftermath::PAUSED_S)
            && seen.facts.as_ref().is_some_and(|facts| !facts.executed.contains(&decision.must_hold))
    })
}

/// Returns whether a start of replication would cost the server its relay log.
fn cannot_start(cluster: &Cluster, probes: &Probes, address: &quorate_model::address::Address) -> bool {
    let seen = cluster.member_at(address).and_then(|member| probes.observations.get(&member.server));
    seen.and_then(|seen| seen.facts.as_deref()).is_some_and(|facts| {
        facts.channels.iter().any(|it| super::applied::start_would_lose(cluster.flavor, facts, it))
    })
}

fn missing_grant(decision: &Decision, probes: &Probes) -> Option<Cause> {
    let access = probes.observations.get(&decision.candidate.server)?.access.as_ref()?;
    let why = grants::fails_promotion(access)?;
    Some(Cause::MissingGrant { candidate: decision.candidate.address.clone(), why })
}
