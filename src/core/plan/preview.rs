//! Dry runs of a failover or switchover: the same decision as in a real one, made from the current
//! observations, and the steps that would follow. The real decision may differ, because it reads the replicas
//! after their receivers have stopped.

use super::{
    choose::{self, DecisionInputs},
    proof, revoked,
};
use crate::{
    agreement::{AgreedFailure, DatedVerdict},
    analysis::Class,
    refusal::Refusal,
    replicated::{
        Decision, Phase, Recovery, RecoveryKind, State,
        command::StartRecovery,
        recovery::{Revoked, Waiver},
    },
    step::{Action, ServerCommand, SourceOptions, Step},
    structure::{Cluster, Durability, Member, Target},
};
use quorate_model::server::{Flavor, ServerId};
use quorate_model::{gtid::GtidSet, policy::Policy};

/// The failover or switchover to preview.
#[derive(Debug, Clone)]
pub struct PreviewRequest {
    pub kind: RecoveryKind,
    /// The requested candidate.
    pub to: Option<ServerId>,
    /// The safety checks that the operator waives.
    pub waived: Vec<Waiver>,
    /// Whether client sessions that block the fence may be killed.
    pub kill_writers: bool,
    /// The candidate of the plan that an operator has confirmed. It wins among equals, and overrides nothing.
    pub shown: Option<ServerId>,
    /// The replicas that would be read, and whose receivers a failover would stop.
    pub revoked: Vec<Revoked>,
    /// The required number of acknowledgements and the ackers, if semi-sync protects the cluster.
    pub semi_sync: Option<(u32, Vec<ServerId>)>,
}

impl PreviewRequest {
    /// Returns the request for a switchover to the best candidate, without waivers.
    pub(super) fn switchover(cluster: &Cluster) -> Self {
        Self {
            kind: RecoveryKind::Switchover,
            to: None,
            waived: Vec::new(),
            shown: None,
            kill_writers: false,
            revoked: revoked::select(cluster, |_| false),
            semi_sync: semi_sync(cluster),
        }
    }
}

/// Builds the command that starts a recovery for an agreed failure, including the replicas to stop and the
/// semi-sync configuration.
pub fn start_command(
    cluster: &Cluster,
    agreed: &AgreedFailure,
    kind: RecoveryKind,
    evidence: Vec<DatedVerdict>,
) -> StartRecovery {
    StartRecovery {
        kind,
        cluster: cluster.id.clone(),
        class: agreed.class,
        code: Some(agreed.code),
        epoch: cluster.epoch,
        generation: cluster.generation,
        subject: cluster.primary.clone().expect("agreement is about a primary"),
        revoked: revoked::by_verdicts(cluster, &evidence),
        evidence,
        semi_sync: semi_sync(cluster),
        waived: Vec::new(),
        to: None,
        shown: None,
        kill_writers: false,
    }
}

/// Returns the required number of acknowledgements and the semi-sync replicas, if semi-sync protects the
/// cluster.
pub fn semi_sync(cluster: &Cluster) -> Option<(u32, Vec<ServerId>)> {
    match &cluster.durability {
        Durability::SemiSync { acks, ackers } => Some((*acks, ackers.clone())),
        _ => None,
    }
}

/// The risks that an operator accepts by confirming a plan. They are part of its hash, so ordinary writes must not change them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Risks {
    pub is_unprotected: bool,
    pub candidate_in_downtime: bool,
    /// What a failover loses, once the primary takes no writes.
    pub lost: Option<GtidSet>,
    /// The candidate's own transactions, which the waiver `loss` lets it spread.
    pub errant: Option<GtidSet>,
}

impl Risks {
    pub fn of(
        cluster: &Cluster,
        request: &PreviewRequest,
        (inputs, is_primary_writable): (&DecisionInputs, bool),
        decision: &Decision,
    ) -> Self {
        let candidate = &decision.candidate;
        let may_be_errant = request.waived.contains(&Waiver::Loss)
            && cluster.co_primary().is_none_or(|other| other.server != candidate.server);
        let own = inputs.facts.get(&candidate.server).map(|it| it.executed.written_by(&candidate.identity));
        Self {
            is_unprotected: decision.unprotected.is_some(),
            candidate_in_downtime: decision.special.candidate_in_downtime,
            lost: (request.kind != RecoveryKind::Switchover && !is_primary_writable)
                .then(|| decision.lost.clone()),
            errant: own.filter(|_| may_be_errant),
        }
    }
}

/// Returns the decision that would be made from these inputs.
pub fn decide(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    inputs: &DecisionInputs,
) -> Result<Decision, Refusal> {
    decide_after(state, cluster, request, inputs, &choose::Setbacks::default())
}

/// Like [`decide`], for a plan that an operator reads. A failover that the cluster's mode rules out still shows what the
/// waiver would do, and that refusal is returned beside it.
pub fn decide_for_plan(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    inputs: &DecisionInputs,
) -> (Result<Decision, Refusal>, Option<Refusal>) {
    // A plan has read every member, but a recovery reads only some.
    let inputs = &mut inputs.clone();
    if let Ok(Recovery { revoked, .. }) = recovery(state, cluster, request) {
        inputs.facts.retain(|server, _| revoked.iter().any(|read| read.target.server == *server));
    }
    match decide(state, cluster, request, inputs) {
        Err(refusal) if proof::refusal(state, cluster).as_ref() == Some(&refusal) => {
            let mut request = request.clone();
            request.waived.push(Waiver::Loss);
            (decide(state, cluster, &request, inputs), Some(refusal))
        }
        decision => (decision, None),
    }
}

/// Like [`decide`], if steps are expected to fail.
pub(super) fn decide_after(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    inputs: &DecisionInputs,
    setbacks: &choose::Setbacks,
) -> Result<Decision, Refusal> {
    choose::decide_after(state, &recovery(state, cluster, request)?, inputs, setbacks)
}

/// Returns the record of the recovery that `request` would start.
pub(super) fn recovery(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
) -> Result<Recovery, Refusal> {
    let primary = cluster.primary_member().ok_or_else(|| Refusal::Unknown {
        what: "primary of cluster".into(),
        name: cluster.name().into(),
        near: vec![],
    })?;
    let mut revoked = request.revoked.clone();
    state.leave_below_relays(cluster, &mut revoked);
    state.add_unfinished(cluster, &mut revoked);
    Ok(Recovery {
        id: 0,
        cluster: cluster.id.clone(),
        kind: request.kind,
        class: Class::Primary,
        code: None,
        epoch: cluster.epoch,
        old_primary: primary.target(),
        requested_by: None,
        waived: request.waived.clone(),
        to: request.to.clone(),
        shown: request.shown.clone(),
        kill_writers: request.kill_writers,
        evidence: vec![],
        revoked,
        semi_sync: request.semi_sync.clone(),
        owner: (0, 0),
        side_effects: false,
        phase: Phase::Started,
        decision: None,
        steps: vec![],
        started_ms: state.log_time_ms,
        started_wall_ms: 0,
        ending: None,
        reason: String::new(),
        ended_ms: None,
        ended_wall_ms: None,
        left_behind: vec![],
        acknowledged: None,
        undo: None,
        supersedes: None,
        loss_verdict: None,
        passed_over: vec![],
        voters: vec![],
    })
}

/// Returns the named stages that would follow the decision, in order. The steps of one stage run in parallel.
pub fn stages(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    decision: &Decision,
) -> Vec<(String, Vec<Step>)> {
    let Some(old) = cluster.primary_member().map(|m| m.target()) else { return Vec::new() };
    let candidate = &decision.candidate;
    let policy = state.policy_of(&cluster.id);
    let mut stages = fence_stages(cluster, request, policy, &old);
    stages.extend(fetch_stages(request, decision, policy, &old));
    let (channel, until) = (decision.channel.clone(), decision.must_hold.clone());
    stages.push((
        "drain".into(),
        vec![step(candidate, Action::Drain { channel: channel.clone(), until: until.clone() })],
    ));
    // `acker` switches the replica side of semi-sync; `None` leaves it unchanged.
    let point = |acker: Option<bool>, replica: &Revoked| {
        let is_old_primary = replica.target.server == old.server;
        Action::Point {
            channel: replica.channel.clone(),
            options: SourceOptions {
                source: candidate.address.clone(),
                heartbeat_ms: policy.heartbeat_ms,
                connect_retry_s: policy.connect_retry_s,
                gtid_slave_pos: is_old_primary.then(|| decision.must_hold.position().to_string()),
            },
            semi_sync_replica: acker,
            wait: true,
        }
    };
    let follow = |acker: Option<bool>, replica: &Revoked| {
        let actions = decision.preparatory_actions(&replica.target.server, &replica.channel).into_iter();
        actions.chain([point(acker, replica)]).map(|action| step(&replica.target, action)).collect::<Vec<_>>()
    };
    if let Some(acks) = decision.semi_sync_acks {
        let mut steps = vec![step(candidate, Action::EnableSemiSyncSource { acks })];
        steps.extend(decision.ackers.iter().flat_map(|acker| follow(Some(true), acker)));
        stages.push(("ackers".into(), steps));
    }
    let opens = !cluster.is_read_only_by_request();
    let detach = Action::Detach { channel: channel.clone(), until };
    let (before, after) = match removes_channel_late(request.kind, candidate)
        && opens
        && decision.special.by_position.is_none()
    {
        true => (Action::StopReceiver { channel }, Some(detach)),
        false => (detach, None),
    };
    stages.push(("detach".into(), vec![step(candidate, before)]));
    let must_hold = decision.must_hold.clone();
    stages.extend(
        opens.then(|| ("writable".into(), vec![step(candidate, Action::MakeWritable { must_hold })])),
    );
    stages.extend(after.map(|detach| ("detach".into(), vec![step(candidate, detach)])));
    if policy.verify_by_write && opens {
        let verify = Action::VerifyWrite { recovery: "new".into(), epoch: cluster.epoch + 1 };
        stages.push(("verify".into(), vec![step(candidate, verify)]));
    }
    let steps = |sibling: &Revoked| {
        // If the old primary kept the source side of semi-sync on, its applier would hang waiting for
        // acknowledgements.
        let needs_disable = request.semi_sync.is_some() && sibling.target.server == old.server;
        let disable = needs_disable.then(|| step(&sibling.target, Action::DisableSemiSyncSource));
        let acker = decision.replica_side_of(&sibling.target.server);
        disable.into_iter().chain(follow(acker, sibling)).collect::<Vec<_>>()
    };
    let following = decision.siblings.iter().filter(|s| !decision.special.ahead.contains(&s.target.server));
    let repoint: Vec<Step> = following.flat_map(steps).collect();
    if !repoint.is_empty() {
        stages.push(("re-point".into(), repoint));
    }
    stages
}

fn step(target: &Target, action: Action) -> Step {
    Step::new(target.clone(), action)
}

/// Returns the stages that stop the writes and the receivers.
fn fence_stages(
    cluster: &Cluster,
    request: &PreviewRequest,
    policy: &Policy,
    old: &Target,
) -> Vec<(String, Vec<Step>)> {
    let mut stages = Vec::new();
    if request.kind == RecoveryKind::Switchover {
        let lock_wait_s = policy.read_only_wait_ms(request.kill_writers).div_ceil(1_000).max(1);
        let mut steps =
            request.revoked.iter().map(|r| step(&r.target, Action::ReadFacts)).collect::<Vec<_>>();
        if let Some(channel) = channel_from_co_primary(cluster, request.to.as_ref()) {
            let until = GtidSet::empty(old.identity.flavor);
            let actions =
                [Action::StopReceiver { channel: channel.clone() }, Action::Drain { channel, until }];
            steps.extend(actions.map(|action| step(old, action)));
        }
        steps.push(step(old, Action::MakeReadOnly { lock_wait_s }));
        stages.push(("fence".into(), steps));
        if request.kill_writers {
            stages.push(("only if clients block the fence".into(), vec![step(old, Action::KillWriters)]));
        }
    } else {
        let mut steps = vec![step(old, Action::Fence)];
        steps.extend(request.revoked.iter().map(|r| {
            let source = cluster
                .members
                .get(&r.target.server)
                .and_then(|m| cluster.intermediate_source(&old.server, m));
            match source.is_some_and(Member::is_binlog_server) {
                true => step(&r.target, Action::ReadFacts),
                false => step(&r.target, Action::StopReceiver { channel: r.channel.clone() }),
            }
        }));
        stages.push(("revoke and fence".into(), steps));
    }
    stages
}

/// Returns the stages in which the candidate finds its position, and fetches what a donor has.
fn fetch_stages(
    request: &PreviewRequest,
    decision: &Decision,
    policy: &Policy,
    old: &Target,
) -> Vec<(String, Vec<Step>)> {
    let (candidate, channel, mut stages) = (&decision.candidate, decision.channel.clone(), Vec::new());
    if let Some(found) = &decision.special.by_position {
        let drain = |target, channel: &str| {
            step(target, Action::DrainByPosition { channel: channel.to_owned(), until: None })
        };
        let mut steps = Vec::from_iter(
            (request.kind == RecoveryKind::Switchover).then(|| step(old, Action::ReadPosition)),
        );
        if let Some(donor) = &found.donor {
            let options = SourceOptions::for_address(&donor.target.address, policy);
            let point =
                Action::Point { channel: channel.clone(), options, semi_sync_replica: None, wait: true };
            steps.extend([drain(&donor.target, &donor.channel), step(candidate, point)]);
        }
        steps.push(drain(candidate, &channel));
        stages.extend(steps.into_iter().map(|step| ("find positions".into(), vec![step])));
    }
    if let Some(catch_up) = decision.catch_up() {
        let (donor, missing) = (&catch_up.donor, &catch_up.missing);
        let apply =
            |channel: &str| Action::ApplyRelayLog { channel: channel.to_owned(), until: missing.clone() };
        let restore = |seconds| Action::RestoreDelay { channel: catch_up.donor_channel.clone(), seconds };
        let skip = Action::Tend(ServerCommand::CommitEmpty { set: catch_up.skipped.clone() });
        let options = SourceOptions::for_address(&donor.address, policy);
        let point = Action::Point { channel: channel.clone(), options, semi_sync_replica: None, wait: true };
        let apply_own_relay_log =
            Action::Drain { channel: channel.clone(), until: decision.held_without_catch_up() };
        let steps = [
            Some(step(candidate, apply_own_relay_log)),
            Some(step(donor, apply(&catch_up.donor_channel))),
            catch_up.restore_delay_s.map(|seconds| step(donor, restore(seconds))),
            (!catch_up.skipped.is_empty()).then(|| step(candidate, skip)),
            Some(step(candidate, point)),
            Some(step(candidate, apply(&channel))),
            Some(step(candidate, Action::StopReceiver { channel: channel.clone() })),
        ];
        stages.extend(steps.into_iter().flatten().map(|step| ("catch up".into(), vec![step])));
    }
    stages
}

/// Returns the primary's channel from its co-primary, which a switchover stops first. The channel can keep running if the
/// co-primary is the `requested` candidate, which has everything that it sends.
pub(crate) fn channel_from_co_primary(cluster: &Cluster, requested: Option<&ServerId>) -> Option<String> {
    cluster.co_primary().filter(|other| Some(&other.server) != requested)?;
    Some(cluster.primary_member()?.channel.clone())
}

/// Returns whether the candidate's channel is removed only after it is writable, to shorten the write pause.
pub(crate) fn removes_channel_late(kind: RecoveryKind, candidate: &Target) -> bool {
    kind == RecoveryKind::Switchover && candidate.identity.flavor == Flavor::MySql
}
