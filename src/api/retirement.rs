//! Retires a silent semi-sync replica at an operator's request.

use tonic::Status;

use super::{
    dispatcher::{Dispatcher, Mutation, or_status},
    status::refused,
};
use quorate_core::{
    analysis::observation::ProbeResult,
    plan::{durability::Progress, retirement},
    refusal::Refusal,
    replicated::Change,
    structure::retirement::RetirementCause,
};
use quorate_proto::v1 as pb;

pub async fn retire_replica(
    dispatcher: Dispatcher,
    input: pb::RetireReplicaRequest,
) -> Result<pb::Changed, Status> {
    let pb::RetireReplicaRequest { server, request_id, validate_only, by } = input;
    // A repeated request gets its first outcome, whatever the change.
    let change = match dispatcher.replayed(&request_id) {
        Some(_) => Change::Tick,
        None => plan(&dispatcher, &server).await?,
    };
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    Ok(dispatcher.mutate(mutation, |_| Ok(change)).await?.changed())
}

/// Retires a silent acker that is about to be forgotten, and returns the events. The primary would otherwise have a
/// semi-sync client that no member explains, which blocks failovers. Does nothing if `retire` would be refused: the
/// replica may then still matter, and counts as an unknown acker.
pub(super) async fn retire_before_forgetting(
    dispatcher: &Dispatcher,
    server: &str,
    Mutation { request_id, validate_only, by }: Mutation<'_>,
) -> Result<Vec<String>, Status> {
    let Ok(change) = plan(dispatcher, server).await else { return Ok(Vec::new()) };
    let request_id = if request_id.is_empty() { String::new() } else { format!("{request_id}/retire") };
    let mutation = Mutation { request_id: &request_id, validate_only, by };
    Ok(dispatcher.mutate(mutation, |_| Ok(change)).await?.texts)
}

async fn plan(dispatcher: &Dispatcher, name: &str) -> Result<Change, Status> {
    let (cluster, member) = dispatcher.read_state(|state| {
        let (cluster, member) = or_status(state.find_server(name))?;
        or_status(state.retirement_refusal(cluster, member).map_or(Ok(()), Err))?;
        Ok::<_, Status>((cluster.clone(), member.clone()))
    })?;
    // The first reading gives the primary's position, and the second shows which ackers have reached it.
    let before = dispatcher.backend.facts(&cluster.id).await;
    let source = cluster.primary_member();
    let facts = source.and_then(|source| before.get(&source.server));
    let binlog_end = match source.filter(|_| facts.is_some_and(|facts| !facts.gtid_on)) {
        Some(source) => dispatcher.backend.binlog_position(&source.address).await,
        None => None,
    };
    let binlog_end = binlog_end.and_then(|text| {
        let (file, offset) = text.rsplit_once(':')?;
        Some((file.to_owned(), offset.parse().ok()?))
    });
    let after = dispatcher.backend.facts(&cluster.id).await;
    let last_attempt =
        dispatcher.backend.live(&cluster.id).remove(&member.server).and_then(|live| live.last_attempt);
    let is_alive = last_attempt.is_some_and(|(result, _)| {
        matches!(
            result,
            ProbeResult::Answered | ProbeResult::TooManyConnections | ProbeResult::LoginFailed { .. }
        )
    });
    if is_alive || before.contains_key(&member.server) {
        let address = &member.address;
        let why = format!("{address} responds. To take it out of service, run `quorate drain {address}`");
        return Err(refused(&Refusal::Invalid(why)));
    }
    let primary = facts.map(|facts| Progress { facts, binlog_end: binlog_end.as_ref() });
    let request = (&member, RetirementCause::Silent);
    or_status(dispatcher.read_state(|state| {
        retirement::plan(state, &cluster, request, primary, |other| after.get(&other.server))
    }))
}
