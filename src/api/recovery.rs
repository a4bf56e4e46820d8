//! The `Recovery` service: recovery records, failovers, switchovers, plans and explanations.

use std::sync::Arc;

use tonic::Status;

use super::{
    backend::{Failure, PlanView, RoleChange},
    confirmation::{of_role_change, plan_changed},
    convert::{
        alias_of,
        cluster::{active_blocks, cluster_details, failover_obstacles, stage_name},
        counted_down,
        explain::{agreement, missing_agreement},
        plan::plan,
        reach::reach,
        recovery::{observation, record, waiver_from},
    },
    dispatcher::{Dispatcher, Mutation, or_status},
    drill::{list_drills, start_drill, wait_drill},
    forward::service,
    lists,
    status::{as_message, bad_field, check_free_text, refused, status_as_message},
};
use quorate_core::{
    plan::readiness::Cause,
    refusal::Refusal,
    replicated::{Change, Outcome, RecoveryKind, State, command::AckScope, recovery::Waiver},
    structure::rejoin_tasks::{RejoinCause, RejoinTaskStage, quarantine_text},
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1::{
    self as pb, acknowledge_request::Scope, recovery_client::RecoveryClient, recovery_server,
};

/// The maximum number of waivers in one call. It exceeds the number of rules.
const WAIVERS_MAX: usize = 16;

pub struct Recovery {
    pub dispatcher: Dispatcher,
}

service!(Recovery: recovery_server::Recovery, RecoveryClient<crate::backend::LeaderChannel> {
    list_recoveries(ListRecoveriesRequest) -> ListRecoveriesResponse;
    list_observations(ListObservationsRequest) -> ListObservationsResponse;
    get_recovery(GetRecoveryRequest) -> RecoveryRecord;
    get_recovery_context(GetRecoveryContextRequest) -> RecoveryContext;
    wait_recovery(WaitRecoveryRequest) -> RecoveryRecord;
    acknowledge(AcknowledgeRequest) -> AcknowledgeResponse;
    failover(FailoverRequest) -> OperationResponse;
    switchover(SwitchoverRequest) -> OperationResponse;
    get_plan(GetPlanRequest) -> Plan;
    explain(ExplainRequest) -> ExplainResponse;
    start_drill(StartDrillRequest) -> StartDrillResponse;
    wait_drill(WaitDrillRequest) -> Drill;
    list_drills(ListDrillsRequest) -> ListDrillsResponse;
});

async fn list_recoveries(
    dispatcher: Dispatcher,
    input: pb::ListRecoveriesRequest,
) -> Result<pb::ListRecoveriesResponse, Status> {
    let pb::ListRecoveriesRequest { cluster, limit, before, page_token, .. } = &input;
    let before = if *before == 0 { u64::MAX } else { *before };
    let page = lists::RecordQuery { list: "recoveries", cluster, limit: *limit, page_token }.run(
        &dispatcher,
        |state| state.recoveries.range(..before).map(|(id, recovery)| (*id, &recovery.cluster)).collect(),
        |state, id, now_ms| Some(record(state, state.recoveries.get(&id)?, now_ms)),
    )?;
    Ok(pb::ListRecoveriesResponse {
        recoveries: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}

async fn list_observations(
    dispatcher: Dispatcher,
    input: pb::ListObservationsRequest,
) -> Result<pb::ListObservationsResponse, Status> {
    let pb::ListObservationsRequest { cluster, limit, page_token, .. } = &input;
    let page = lists::RecordQuery { list: "observations", cluster, limit: *limit, page_token }.run(
        &dispatcher,
        |state| state.observations.iter().map(|(id, known)| (*id, &known.seen.cluster)).collect(),
        |state, id, _| Some(observation(state, state.observations.get(&id)?)),
    )?;
    Ok(pb::ListObservationsResponse {
        observations: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}

async fn get_recovery(
    dispatcher: Dispatcher,
    input: pb::GetRecoveryRequest,
) -> Result<pb::RecoveryRecord, Status> {
    find_record(&dispatcher, input.recovery)
}

async fn get_recovery_context(
    dispatcher: Dispatcher,
    input: pb::GetRecoveryContextRequest,
) -> Result<pb::RecoveryContext, Status> {
    let id = input.recovery;
    let cluster = dispatcher.read_state(|state| {
        let cluster = state.recoveries.get(&id).map(|recovery| recovery.cluster.clone());
        cluster.ok_or_else(|| refused(&unknown_recovery(state, id)))
    })?;
    let shown = dispatcher.backend.problems(&cluster);
    Ok(dispatcher.read_with_time(|state, now_ms| {
        state
            .recoveries
            .get(&id)
            .map(|recovery| super::convert::recovery::context(state, recovery, &shown, now_ms))
            .unwrap_or_default()
    }))
}

pub(crate) fn find_record(dispatcher: &Dispatcher, id: u64) -> Result<pb::RecoveryRecord, Status> {
    dispatcher.read_with_time(|state, now_ms| match state.recoveries.get(&id) {
        Some(recovery) => Ok(record(state, recovery, now_ms)),
        None => Err(refused(&unknown_recovery(state, id))),
    })
}

fn unknown_recovery(state: &State, id: u64) -> Refusal {
    let newest = state.recoveries.keys().rev().take(3).map(u64::to_string).collect();
    Refusal::Unknown { what: "recovery".into(), name: id.to_string(), near: newest }
}

pub async fn wait_recovery(
    dispatcher: Dispatcher,
    input: pb::WaitRecoveryRequest,
) -> Result<pb::RecoveryRecord, Status> {
    let ended = |state: &State| state.recoveries.get(&input.recovery).is_some_and(|r| !r.running());
    lists::wait(&dispatcher, input.timeout_ms, ended).await?;
    find_record(&dispatcher, input.recovery)
}

async fn acknowledge(
    dispatcher: Dispatcher,
    input: pb::AcknowledgeRequest,
) -> Result<pb::AcknowledgeResponse, Status> {
    let pb::AcknowledgeRequest { scope, comment, request_id, validate_only, by } = input;
    check_free_text("comment", &comment, "describe what you found; it is kept in the audit log")?;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let scope = match scope {
            Some(Scope::Recovery(id)) if state.recoveries.contains_key(&id) => AckScope::Recovery(id),
            Some(Scope::Recovery(id)) => return Err(refused(&unknown_recovery(state, id))),
            Some(Scope::Cluster(name)) => AckScope::Cluster(or_status(state.find_cluster(&name))?.id.clone()),
            Some(Scope::All(true)) => AckScope::All,
            Some(Scope::All(false)) => return Err(bad_field("all", "must be true where it is given")),
            None => return Err(bad_field("scope", "give a recovery, a cluster, or `all`")),
        };
        Ok(Change::Acknowledge { scope, comment })
    });
    let effect = effect.await?;
    Ok(pb::AcknowledgeResponse { acknowledged: effect.acknowledged, log_index: effect.index })
}

async fn failover(
    dispatcher: Dispatcher,
    input: pb::FailoverRequest,
) -> Result<pb::OperationResponse, Status> {
    let pb::FailoverRequest { cluster, to, waive, request_id, validate_only, by } = input;
    let waived = waivers(RecoveryKind::Forced, &waive)?;
    let request = UnresolvedRoleChange {
        kind: RecoveryKind::Forced,
        waived,
        kill_writers: false,
        cluster: &cluster,
        to: &to,
    };
    start_or_plan(dispatcher, request, Mutation { request_id: &request_id, validate_only, by: &by }).await
}

pub async fn switchover(
    dispatcher: Dispatcher,
    input: pb::SwitchoverRequest,
) -> Result<pb::OperationResponse, Status> {
    let pb::SwitchoverRequest { cluster, to, kill_writers, waive, request_id, validate_only, by } = input;
    let waived = waivers(RecoveryKind::Switchover, &waive)?;
    let request = UnresolvedRoleChange {
        kind: RecoveryKind::Switchover,
        waived,
        kill_writers,
        cluster: &cluster,
        to: &to,
    };
    start_or_plan(dispatcher, request, Mutation { request_id: &request_id, validate_only, by: &by }).await
}

/// Converts the waivers of a request. A switchover takes those for prepared XA and older replicas, and a
/// failover all others.
pub fn waivers(kind: RecoveryKind, numbers: &[i32]) -> Result<Vec<Waiver>, Status> {
    if numbers.len() > WAIVERS_MAX {
        return Err(bad_field("waive", format!("at most {WAIVERS_MAX} rules")));
    }
    let convert = |number: &i32| match (waiver_from(*number), kind == RecoveryKind::Switchover) {
        (None, _) => Err(bad_field("waive", "unknown rule")),
        (Some(Waiver::PreparedXa), false) => {
            Err(bad_field("waive", "only a switchover checks for prepared XA transactions"))
        }
        (Some(Waiver::OlderReplicas), false) => {
            Err(bad_field("waive", "only a switchover is refused for older replicas"))
        }
        (Some(waiver), true) if !matches!(waiver, Waiver::PreparedXa | Waiver::OlderReplicas) => {
            Err(bad_field(
                "waive",
                "a switchover can only waive the check for prepared XA transactions or older replicas",
            ))
        }
        (Some(waiver), _) => Ok(waiver),
    };
    numbers.iter().map(convert).collect()
}

/// A failover or switchover request whose names have not been resolved yet.
struct UnresolvedRoleChange<'a> {
    kind: RecoveryKind,
    waived: Vec<Waiver>,
    kill_writers: bool,
    cluster: &'a str,
    to: &'a str,
}

async fn start_or_plan(
    dispatcher: Dispatcher,
    ask: UnresolvedRoleChange<'_>,
    mutation: Mutation<'_>,
) -> Result<pb::OperationResponse, Status> {
    match dispatcher.replayed(mutation.request_id) {
        Some(Outcome::Done { id, .. }) => return Ok(started(find_record(&dispatcher, id)?)),
        Some(Outcome::Refused(refusal)) => return Err(refused(&refusal)),
        _ => {}
    }
    let resolved = dispatcher.read_state(|state| resolve_role_change(state, ask));
    // The requested candidate may have become the primary.
    let (mut change, mut epoch) =
        resolved.map_err(|error| if dispatcher.confirmation.is_due() { plan_changed() } else { error })?;
    if mutation.validate_only || dispatcher.confirmation.is_due() {
        let view = confirmed_plan(&dispatcher, &mut change, 0, None).await?;
        dispatcher.read_state(|state| {
            let (assumed, candidate) =
                of_role_change(state, or_status(state.find_cluster(&change.cluster.0))?, &view);
            dispatcher.confirmation.bind_with_successors(assumed, &[candidate])
        })?;
        epoch = view.epoch;
        if mutation.validate_only {
            let mut plan = converted(&dispatcher, &change, view)?;
            plan.blocked_by.extend(verdict_refusal(&dispatcher, &change).await?);
            return Ok(pb::OperationResponse { recovery: None, plan: Some(plan) });
        }
    }
    match dispatcher.backend.start(&change, epoch, mutation.by, Some(mutation.request_id)).await {
        Ok(id) => Ok(started(find_record(&dispatcher, id)?)),
        Err(Failure::Refused(refusal)) => {
            Err(refused(&dispatcher.read_with_time(|state, now_ms| counted_down(refusal, state, now_ms))))
        }
        Err(failure) => Err(failure.into()),
    }
}

/// Plans the change for the `nth` cluster of a request, in the state `assumed` if that is given. If the caller has confirmed
/// a candidate, `change` names it.
pub(crate) async fn confirmed_plan(
    dispatcher: &Dispatcher,
    change: &mut RoleChange,
    nth: usize,
    assumed: Option<&Arc<State>>,
) -> Result<PlanView, Status> {
    change.shown = dispatcher
        .read_state(|state| dispatcher.confirmation.successor(nth, state.clusters.get(&change.cluster)?));
    Ok(match assumed {
        Some(state) => dispatcher.backend.plan_in(state.clone(), change).await?,
        None => dispatcher.backend.plan(change).await?,
    })
}

/// Returns the refusal of a forced failover that lacks a majority's verdicts, unless that rule is waived.
async fn verdict_refusal(
    dispatcher: &Dispatcher,
    change: &RoleChange,
) -> Result<Option<pb::Refusal>, Status> {
    if change.kind != RecoveryKind::Forced || change.waived.contains(&Waiver::Verdict) {
        return Ok(None);
    }
    let dated_verdicts = dispatcher.backend.dated_verdicts(&change.cluster).await;
    dispatcher.read_state(|state| {
        let cluster = or_status(state.find_cluster(&change.cluster.0))?;
        Ok(missing_agreement(state, cluster, &dated_verdicts).as_ref().map(as_message))
    })
}

fn started(recovery: pb::RecoveryRecord) -> pb::OperationResponse {
    pb::OperationResponse { recovery: Some(recovery), plan: None }
}

/// Resolves the names of a request. The requested candidate must be a member of the same cluster, and not its
/// primary. Also returns the primary epoch.
fn resolve_role_change(state: &State, ask: UnresolvedRoleChange<'_>) -> Result<(RoleChange, u64), Status> {
    let cluster = or_status(state.find_cluster(ask.cluster))?;
    let mut to: Option<ServerId> = None;
    if !ask.to.is_empty() {
        let (of, member) = or_status(state.find_server(ask.to))?;
        if of.id != cluster.id {
            let why =
                format!("{} belongs to cluster {}, not to {}", member.address, of.name(), cluster.name());
            return Err(bad_field("to", why));
        }
        if cluster.primary.as_ref() == Some(&member.server) {
            return Err(bad_field("to", format!("{} is already the primary", member.address)));
        }
        to = Some(member.server.clone());
    }
    let (kind, waived, kill_writers) = (ask.kind, ask.waived, ask.kill_writers);
    Ok((
        RoleChange { kind, cluster: cluster.id.clone(), to, shown: None, waived, kill_writers },
        cluster.epoch,
    ))
}

fn converted(dispatcher: &Dispatcher, change: &RoleChange, mut view: PlanView) -> Result<pb::Plan, Status> {
    let index = *dispatcher.backend.applied().borrow();
    dispatcher.read_with_time(|state, now_ms| {
        view.refused_by =
            view.refused_by.into_iter().map(|refusal| counted_down(refusal, state, now_ms)).collect();
        let cluster = or_status(state.find_cluster(&change.cluster.0))?;
        let mut plan = plan(cluster, change.kind, &view, index);
        let waives_loss = change.kind != RecoveryKind::Switchover && change.waived.contains(&Waiver::Loss);
        if waives_loss && plan.lost.is_empty() && plan.loss_doubt.is_empty() {
            plan.loss_doubt = "`loss` is waived, so unreachable servers may have more".to_owned();
        }
        Ok(plan)
    })
}

/// Plans the failover that the death of the primary would start, with every obstacle that readiness shows.
async fn failover_plan(dispatcher: &Dispatcher, id: &ClusterId) -> Result<pb::Plan, Status> {
    let change = RoleChange {
        kind: RecoveryKind::Failover,
        cluster: id.clone(),
        to: None,
        waived: vec![],
        shown: None,
        kill_writers: false,
    };
    let mut plan = converted(dispatcher, &change, dispatcher.backend.plan(&change).await?)?;
    // The plan has read the servers, and warns of a blocked candidate and of a primary that stays read-only.
    let is_covered = |cause: &Cause| {
        use Refusal::{NoSafeCandidate, PossibleDataLoss, TooFewAckers};
        matches!(
            cause,
            Cause::Refused(NoSafeCandidate { .. } | PossibleDataLoss { .. } | TooFewAckers { .. })
                | Cause::MissingGrant { .. }
                | Cause::AppliersBlocked { .. }
                | Cause::StaysReadOnly { .. }
        )
    };
    add_obstacles(dispatcher, id, &mut plan.blocked_by, is_covered);
    Ok(plan)
}

/// Adds the obstacles of readiness whose reasons are not listed yet.
fn add_obstacles(
    dispatcher: &Dispatcher,
    id: &ClusterId,
    listed: &mut Vec<pb::Refusal>,
    is_covered: fn(&Cause) -> bool,
) {
    for obstacle in dispatcher.backend.readiness(id).into_iter().flat_map(|it| it.primary_loss.obstacles) {
        let reason = obstacle.cause.reason();
        // A running recovery has a field of its own.
        let is_open = matches!(
            obstacle.cause,
            Cause::NotProbed | Cause::VotersNotAsked | Cause::Refused(Refusal::RecoveryLockHeld { .. })
        );
        if !is_open && !is_covered(&obstacle.cause) && listed.iter().all(|known| known.reason != reason) {
            listed.push(pb::Refusal {
                reason: reason.to_owned(),
                text: obstacle.text(),
                ..Default::default()
            });
        }
    }
}

async fn get_plan(dispatcher: Dispatcher, input: pb::GetPlanRequest) -> Result<pb::Plan, Status> {
    let id =
        dispatcher.read_state(|state| or_status(state.find_cluster(&input.cluster)).map(|c| c.id.clone()))?;
    failover_plan(&dispatcher, &id).await
}

async fn explain(dispatcher: Dispatcher, input: pb::ExplainRequest) -> Result<pb::ExplainResponse, Status> {
    let id =
        dispatcher.read_state(|state| or_status(state.find_cluster(&input.cluster)).map(|c| c.id.clone()))?;
    let dated_verdicts = dispatcher.backend.dated_verdicts(&id).await;
    let (plan, plan_refusal) = match failover_plan(&dispatcher, &id).await {
        Ok(plan) => (Some(plan), None),
        Err(why) => (None, Some(status_as_message(&why))),
    };
    let log_index = *dispatcher.backend.applied().borrow();
    let elsewhere = dispatcher.backend.members_elsewhere(&id).await;
    let live = dispatcher.backend.live(&id);
    let me = dispatcher.backend.node_id();
    let mut last_refusal = None;
    let mut response = dispatcher.read_with_time(|state, now_ms| {
        let cluster = or_status(state.find_cluster(&id.0))?;
        let members = cluster_details(state, cluster, &live, log_index, now_ms).members;
        let (verdicts, agreement) = agreement(state, cluster, &dated_verdicts);
        let against = failover_obstacles(state, cluster, now_ms);
        // If a majority agrees on a failure and no recovery is running, the leader's last refusal explains why.
        last_refusal =
            state.last_refusal(&id).filter(|_| agreement.agreed && cluster.active_recovery.is_none());
        Ok::<_, Status>(pb::ExplainResponse {
            cluster: id.0.clone(),
            alias: alias_of(state, &id),
            primary: cluster.primary_member().map(|m| m.address.to_string()).unwrap_or_default(),
            primary_epoch: cluster.epoch,
            witnesses: verdicts,
            agreement: Some(agreement),
            blocks: active_blocks(state, cluster, now_ms),
            against,
            recovery: cluster.active_recovery,
            orders: rejoin_tasks(state, &id),
            plan,
            plan_refusal,
            log_index,
            reach: reach((me, members), elsewhere),
        })
    })?;
    add_obstacles(&dispatcher, &id, &mut response.against, |_| false);
    let unlisted =
        last_refusal.filter(|(_, reason, _)| response.against.iter().all(|it| it.reason != *reason));
    response.against.extend(unlisted.map(|(_, reason, text)| pb::Refusal {
        reason,
        text,
        ..Default::default()
    }));
    Ok(response)
}

fn rejoin_tasks(state: &State, cluster: &ClusterId) -> Vec<pb::StandingOrder> {
    let of_cluster = state.rejoin_tasks.values().filter(|task| &task.cluster == cluster);
    of_cluster
        .map(|task| pb::StandingOrder {
            id: task.id,
            server: task.target.address.to_string(),
            stage: stage_name(&task.stage).to_owned(),
            recovery: task.recovery,
            text: match &task.stage {
                RejoinTaskStage::Waiting if task.cause == RejoinCause::LeftBehind => {
                    "was not repointed at the last change of primary, and has not responded since".into()
                }
                RejoinTaskStage::Fenced if task.cause == RejoinCause::LeftBehind => {
                    "was not repointed at the last change of primary; it will be once it can replicate".into()
                }
                RejoinTaskStage::Waiting => "will be fenced by the first node that reaches it".into(),
                RejoinTaskStage::Fenced => {
                    "is read-only; its transactions are being compared with the primary's".into()
                }
                RejoinTaskStage::Rejoining => "is being repointed to the primary".into(),
                RejoinTaskStage::Quarantined { errant, why } => quarantine_text(errant, why),
                RejoinTaskStage::Rejoined => "is replicating again".into(),
            },
        })
        .collect()
}
