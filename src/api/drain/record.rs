//! Commits the record of a drain or a return, and reports its progress.

use tonic::Status;

use super::{Request, Selection, fail, failure_status};
use crate::{
    convert::{alias_of, arrange::operation, recovery::record},
    dispatcher::{Dispatcher, Mutation, request_id::fingerprint},
    lists,
    status::refused,
};
use quorate_core::{
    migrate::OLDEST_LEVEL,
    plan::drain::DrainView,
    refusal::Refusal,
    replicated::{
        Change, Outcome, State,
        drain::{Drain, DrainStage, DrainUpdate, StartDrain},
    },
};
use quorate_proto::v1 as pb;

/// How long a call waits for the drain to end before it returns the progress so far.
const POLL_WAIT_MS: u32 = 200;

fn first_key(key: &str) -> String {
    format!("drain-{}", fingerprint(key.as_bytes()))
}

/// Returns the request id under which the request's current drain is committed. A request that is repeated after its
/// client has learned of a failure starts another drain.
fn current_key(state: &State, key: &str) -> String {
    let mut key = first_key(key);
    loop {
        key = match state.requests.get(&key) {
            Some(Outcome::Done { id, .. })
                if state.drains.get(id).is_some_and(|drain| drain.is_failure_reported) =>
            {
                format!("drain-after-{id}")
            }
            Some(Outcome::Refused(_)) => first_key(&key),
            _ => return key,
        };
    }
}

pub(crate) async fn start_or_follow(
    dispatcher: &Dispatcher,
    request: &Request,
    selection: &Selection,
) -> Result<pb::DrainStatus, Status> {
    let mutation = |request_id| Mutation { request_id, validate_only: false, by: &request.by };
    let key = dispatcher.read_state(|state| current_key(state, &request.key));
    let id = match dispatcher.replayed(&key) {
        Some(Outcome::Done { id, .. }) => id,
        _ => {
            let mut start = dispatcher.read_state(|state| command(state, request, selection))?;
            if dispatcher.confirmation.is_due() {
                let targets = dispatcher.read_state(|state| selection.resolve(state))?;
                start.successors = Box::pin(super::dry_run::run(dispatcher, request, targets)).await?.1;
                // Release 0.5.0 cannot record them, and its drain chooses again.
                start
                    .successors
                    .retain(|_, _| dispatcher.read_state(|state| state.feature_level > OLDEST_LEVEL));
            }
            if start.targets.is_empty() {
                return Ok(pb::DrainStatus::default());
            }
            lists::start_record(dispatcher, mutation(&key), Change::StartDrain(Box::new(start))).await?
        }
    };
    // Stores the client's request id, so that it cannot be reused for a different request.
    dispatcher.mutate(mutation(&request.key), |_| Ok(Change::Tick)).await?;
    lists::wait(dispatcher, POLL_WAIT_MS, |state| !state.drains.get(&id).is_some_and(Drain::is_running))
        .await?;
    let unknown = || refused(&Refusal::Unknown { what: "drain".into(), name: id.to_string(), near: vec![] });
    let (status, has_failed) = dispatcher.read_with_time(|state, now_ms| {
        let drain = state.drains.get(&id).ok_or_else(unknown)?;
        Ok::<_, Status>((status(state, drain, now_ms), !drain.is_running() && drain.has_failure()))
    })?;
    if has_failed {
        let change = Change::UpdateDrain { drain: id, update: Box::new(DrainUpdate::FailureReported) };
        // If this is not committed, a repeated request gets the same failure again.
        drop(dispatcher.backend.submit(change, &request.by, None).await);
    }
    Ok(status)
}

fn command(state: &State, request: &Request, selection: &Selection) -> Result<StartDrain, Status> {
    let targets = selection.resolve(state)?;
    let denied = targets
        .iter()
        .filter(|target| target.initial.error.is_some())
        .map(|target| target.cluster.clone())
        .collect();
    Ok(StartDrain {
        goal: request.goal.clone(),
        denied,
        successors: Default::default(),
        targets: targets.into_iter().map(|target| (target.cluster, target.servers)).collect(),
    })
}

fn status(state: &State, drain: &Drain, now_ms: u64) -> pb::DrainStatus {
    let parts = drain.parts.iter().enumerate();
    let clusters =
        parts.map(|(index, part)| cluster_status(&DrainView { state, drain, index, part }, now_ms));
    pb::DrainStatus { running: drain.is_running(), clusters: clusters.collect(), id: drain.id }
}

fn cluster_status(view: &DrainView<'_>, now_ms: u64) -> pb::ClusterDrain {
    let DrainView { state, part, .. } = *view;
    let (cluster, alias) = (part.cluster.0.clone(), alias_of(state, &part.cluster));
    let switchover = view.switchover().map(|recovery| record(state, recovery, now_ms));
    // Either nothing had to move, or the operation is too old to be kept.
    let without_record = || {
        let (cluster, alias, wish) = (cluster.clone(), alias.clone(), part.moves.clone()?);
        let id = view.operation_id().unwrap_or_default();
        Some(pb::Operation { id, cluster, alias, wish, state: "done".into(), ..Default::default() })
    };
    let moves = view.operation().map(|started| operation(state, started, now_ms)).or_else(without_record);
    let notes = part.notes.clone();
    let mut status = pb::ClusterDrain {
        servers: state.drained_addresses(part),
        primary: switchover.as_ref().map(|record| record.old_primary.clone()).unwrap_or_default(),
        switchover,
        operation: moves.map(|moves| pb::Operation { notes, ..moves }),
        cluster,
        alias,
        ..Default::default()
    };
    match &part.stage {
        DrainStage::Waiting => status.state = "waiting".into(),
        DrainStage::Running { .. } => status.state = "running".into(),
        DrainStage::Done => status.state = "done".into(),
        DrainStage::Failed(failure) => {
            let error = failure_status(failure, &status);
            // Without an operation, nothing else shows the notes.
            let notes = if status.operation.is_none() { &part.notes[..] } else { &[] };
            let text = [&[error.message().to_owned()], notes].concat().join("; ");
            fail(&mut status, &Status::with_details(error.code(), text, error.details().to_vec().into()));
        }
    }
    status
}
