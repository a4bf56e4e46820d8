//! The dry run of a drain or a return. It takes the real drain's first steps on a copy of the state, and then asks
//! the planners that the real drain asks.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use futures::{StreamExt as _, stream};
use tonic::Status;

use super::{Request, Target, fail, failure_status};
use crate::{
    arrange::{assumed_by, epoch_of, read_servers},
    backend::{PlanView, REHEARSALS_MAX, RoleChange},
    confirmation::of_role_change,
    convert::{arrange::planned, counted_down, plan::plan},
    dispatcher::{Dispatcher, or_status},
    limit::overloaded,
    readiness,
    recovery::confirmed_plan,
    status::{refused, status_as_message},
};
use quorate_core::{
    plan::{
        arrange::change_request,
        drain::{Rehearsal, check_ackers, moves_after_switchover, rehearse},
    },
    replicated::{Change, RecoveryKind, State, drain::DrainGoal},
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1 as pb;

/// How many clusters are planned at a time.
const CLUSTERS_AT_ONCE: usize = 32;

/// Returns the plans, and the primary that each cluster would have.
pub(super) async fn run(
    dispatcher: &Dispatcher,
    request: &Request,
    targets: Vec<Target>,
) -> Result<(pb::DrainStatus, BTreeMap<ClusterId, ServerId>), Status> {
    let turn = dispatcher.requests.rehearsals.try_acquire();
    let _turn = turn.map_err(|_| overloaded(REHEARSALS_MAX, "dry runs of drains", "on this node"))?;
    let mut copy = dispatcher.read_state(State::clone);
    let for_moves = Mutex::new((copy.clone(), u64::MAX / 2));
    let mut rehearsed = Vec::new();
    for target in targets {
        let rehearsal =
            rehearse(&mut copy, request.goal.clone(), (target.cluster.clone(), target.servers.clone()));
        rehearsed.push((rehearsal.map_err(|failure| failure_status(&failure, &target.initial)), target));
    }
    let planner = Planner { dispatcher, request, copy: Arc::new(copy), for_moves };
    let plans: Vec<_> = rehearsed
        .into_iter()
        .enumerate()
        .map(|(nth, (rehearsal, target))| planner.plan(rehearsal, target, nth))
        .collect();
    let (clusters, switchovers): (Vec<_>, Vec<_>) =
        stream::iter(plans).buffered(CLUSTERS_AT_ONCE).unzip().await;
    let (mut assumed, mut positions, mut successors) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (status, switchover) in clusters.iter().zip(switchovers) {
        let id = ClusterId(status.cluster.clone());
        let both = planner.copy.clusters.get(&id).zip(switchover.as_ref());
        let (change, position) =
            both.map(|(cluster, view)| of_role_change(&planner.copy, cluster, view)).unzip();
        let moves = status.operation.as_ref().map(assumed_by);
        assumed.push((&status.servers, &status.state, epoch_of(dispatcher, &id), change, moves));
        positions.push(position.flatten());
        // A cluster that was shown without a switchover keeps its primary.
        let primary = || planner.copy.clusters.get(&id)?.primary.clone();
        let shown = switchover.and_then(|view| view.candidate).or_else(primary);
        successors.extend(shown.map(|server| (id, server)));
    }
    dispatcher.confirmation.bind_with_successors(assumed, &positions)?;
    Ok((pb::DrainStatus { clusters, ..Default::default() }, successors))
}

struct Planner<'a> {
    dispatcher: &'a Dispatcher,
    request: &'a Request,
    /// The state once the servers are in downtime.
    copy: Arc<State>,
    /// The state on which the moves of all clusters are tried, and the last index that was used for that.
    for_moves: Mutex<(State, u64)>,
}

impl Planner<'_> {
    async fn plan(
        &self,
        rehearsal: Result<Rehearsal, Status>,
        target: Target,
        nth: usize,
    ) -> (pb::ClusterDrain, Option<PlanView>) {
        let (mut status, mut switchover) = (target.initial.clone(), None);
        let result = match rehearsal {
            _ if status.error.is_some() => return (status, None),
            Ok(rehearsal) if rehearsal.switches_over => self
                .plan_switchover(&rehearsal, (&target, nth), &mut status)
                .await
                .map(|view| switchover = view),
            Ok(rehearsal) => {
                self.plan_moves(&rehearsal, &target).await.map(|moves| status.operation = Some(moves))
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => status.state = "planned".into(),
            Err(error) => fail(&mut status, &error),
        }
        (status, switchover)
    }

    async fn plan_switchover(
        &self,
        rehearsal: &Rehearsal,
        (Target { cluster, servers, .. }, nth): (&Target, usize),
        status: &mut pb::ClusterDrain,
    ) -> Result<Option<PlanView>, Status> {
        let (Self { dispatcher, copy, .. }, kind) = (self, RecoveryKind::Switchover);
        let record = or_status(copy.find_cluster(&cluster.0))?;
        status.primary =
            record.primary_member().map(|primary| primary.address.to_string()).unwrap_or_default();
        let reading = read_servers(dispatcher, cluster).await?;
        or_status(dispatcher.read_state(|state| check_ackers(state, &reading, &rehearsal.moves)))?;
        status.notes = readiness::warnings_for_drain_of_primary(dispatcher, cluster, servers);
        let DrainGoal::Drain { waived, .. } = self.request.goal.clone() else { return Ok(None) };
        let mut change =
            RoleChange { kind, cluster: cluster.clone(), to: None, shown: None, waived, kill_writers: false };
        let view = confirmed_plan(dispatcher, &mut change, nth, Some(copy)).await;
        let view = view.inspect_err(|error| status.switchover_refusal = Some(status_as_message(error)))?;
        status.switchover_plan = Some(plan(record, kind, &view, *dispatcher.backend.applied().borrow()));
        let moves = view
            .candidate
            .as_ref()
            .map_or(Ok(None), |to| moves_after_switchover((record, servers), &reading, &view.left_alone, to));
        status.operation = moves.iter().flatten().map(|start| planned(copy, start)).next();
        let refusal = view.refused_by.first().cloned().or(moves.err());
        refusal.map_or(Ok(Some(view)), |refusal| Err(refused(&counted_down(refusal, copy, copy.log_time_ms))))
    }

    async fn plan_moves(&self, rehearsal: &Rehearsal, target: &Target) -> Result<pb::Operation, Status> {
        let reading = read_servers(self.dispatcher, &target.cluster).await?;
        let (start, mut notes) = or_status(change_request::start(&self.copy, &reading, &rehearsal.moves))?;
        notes.extend(readiness::warnings_for_operation(self.dispatcher, &start));
        let operation = pb::Operation { notes, ..planned(&self.copy, &start) };
        if !start.stages.is_empty() {
            let (state, index) = &mut *self.for_moves.lock().unwrap_or_else(PoisonError::into_inner);
            *index += 1;
            self.dispatcher.validate(
                state,
                *index,
                Change::StartOperation(Box::new(start)),
                &self.request.by,
            )?;
        }
        Ok(operation)
    }
}
