//! Records an operator's declaration that a server is already the primary.

use tonic::Status;

use super::{
    dispatcher::{Dispatcher, Mutation, or_status},
    lists,
};
use quorate_core::{
    plan::declared_primary,
    replicated::{Change, State},
};
use quorate_proto::v1 as pb;

/// How long a call waits for the replicas to be repointed.
const REPOINT_WAIT_MS: u32 = 20_000;

pub async fn set_primary(
    dispatcher: Dispatcher,
    input: pb::SetPrimaryRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetPrimaryRequest { server, accept_loss, request_id, validate_only, by } = input;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    // A repeated request gets its first outcome, whatever the change.
    if dispatcher.replayed(&request_id).is_some() {
        return Ok(dispatcher.mutate(mutation, |_| Ok(Change::Tick)).await?.changed());
    }
    let (cluster, member) = dispatcher.read_state(|state| {
        or_status(state.find_server(&server)).map(|(cluster, member)| (cluster.clone(), member.clone()))
    })?;
    let facts = dispatcher.backend.facts(&cluster.id).await;
    let last_seen = dispatcher.backend.last_seen(&cluster.id).await;
    let plan = or_status(dispatcher.read_state(|state| {
        declared_primary::plan_with_history(state, &cluster, &member, (&facts, &last_seen), accept_loss)
    }))?;
    let mut effect = dispatcher.mutate(mutation, |_| Ok(plan.change)).await?;
    effect.warnings.extend(plan.warnings);
    let recovery = |state: &State| state.recoveries.get(&effect.index).cloned();
    lists::wait(&dispatcher, REPOINT_WAIT_MS, |state| !recovery(state).is_some_and(|it| it.running()))
        .await?;
    if let Some(recovery) = dispatcher.read_state(recovery) {
        let outcome = if recovery.running() { "is still repointing the replicas" } else { &recovery.reason };
        effect.texts.push(format!("recovery {}: {outcome}", recovery.id));
    }
    for (change, text) in plan.repoints {
        let is_ordered = validate_only
            || matches!(
                dispatcher.backend.submit(change, &by, None).await,
                Ok((_, quorate_core::replicated::Outcome::Done { .. }))
            );
        match is_ordered {
            true => effect.texts.push(text),
            false => effect.warnings.push(format!("not recorded, so use `quorate move` instead: {text}")),
        }
    }
    Ok(effect.changed())
}
