//! The `Reseeds` service: plans, starts, follows and cancels the replacement of a server's data.

use tonic::Status;

use super::{
    convert::reseed::{planned, reseed},
    dispatcher::{Dispatcher, Mutation, or_status},
    forward::service,
    lists,
    status::{bad_field, refused},
};
use quorate_core::{
    plan::reseed::{ReseedPlan, ReseedRequest, check_recipient, plan, rewind},
    refusal::Refusal,
    replicated::{Change, Outcome, State, reseed::ReseedUpdate},
};
use quorate_model::{address::Address, server::ClusterId};
use quorate_proto::v1::{self as pb, reseeds_client::ReseedsClient, reseeds_server};

pub struct Reseeds {
    pub dispatcher: Dispatcher,
}

service!(Reseeds: reseeds_server::Reseeds, ReseedsClient<crate::backend::LeaderChannel> {
    start_reseed(StartReseedRequest) -> Reseed;
    start_rewind(StartRewindRequest) -> Reseed;
    cancel_reseed(CancelReseedRequest) -> Reseed;
    list_reseeds(ListReseedsRequest) -> ListReseedsResponse;
    wait_reseed(WaitReseedRequest) -> Reseed;
});

async fn start_reseed(dispatcher: Dispatcher, input: pb::StartReseedRequest) -> Result<pb::Reseed, Status> {
    if let Some(replayed) = replay(&dispatcher, &input.request_id) {
        return replayed;
    }
    let (cluster, request) = dispatcher.read_state(|state| resolve(state, &input))?;
    dispatcher.read_state(|state| {
        or_status(check_recipient(state, or_status(state.find_cluster(&cluster.0))?, &request.address))
    })?;
    let readings = dispatcher.backend.read_for_reseed(&cluster, &request.address).await?;
    let plan = dispatcher.read_state(|state| {
        or_status(plan(state, or_status(state.find_cluster(&cluster.0))?, &request, &readings))
    })?;
    start(
        &dispatcher,
        plan,
        Mutation { request_id: &input.request_id, validate_only: input.validate_only, by: &input.by },
    )
    .await
}

async fn start_rewind(dispatcher: Dispatcher, input: pb::StartRewindRequest) -> Result<pb::Reseed, Status> {
    if let Some(replayed) = replay(&dispatcher, &input.request_id) {
        return replayed;
    }
    let (cluster, address) = dispatcher.read_state(|state| {
        or_status(state.find_server(&input.server))
            .map(|(cluster, member)| (cluster.id.clone(), member.address.clone()))
    })?;
    let readings = dispatcher.backend.read_for_rewind(&cluster, &address).await?;
    let plan = dispatcher.read_state(|state| {
        let (cluster, member) = or_status(state.find_server(&address.to_string()))?;
        or_status(
            rewind::plan(state, cluster, member, &readings, None)
                .map_err(|obstacle| obstacle.into_refusal(member)),
        )
    })?;
    start(
        &dispatcher,
        plan,
        Mutation { request_id: &input.request_id, validate_only: input.validate_only, by: &input.by },
    )
    .await
}

/// Starts a plan, or returns it for a dry run.
async fn start(
    dispatcher: &Dispatcher,
    plan: ReseedPlan,
    mutation: Mutation<'_>,
) -> Result<pb::Reseed, Status> {
    let mut as_planned = dispatcher.read_state(|state| planned(state, &plan));
    let (cluster, server) = (&plan.start.cluster, &plan.start.member.server);
    as_planned.warnings.extend(super::readiness::warnings_for_reseed(dispatcher, cluster, server));
    let pb::Reseed { address, donor, errant, unsaved, new_server, .. } = &as_planned;
    dispatcher.confirmation.bind((
        super::arrange::epoch_of(dispatcher, cluster),
        address,
        donor,
        errant,
        unsaved,
        new_server,
    ))?;
    let change = Change::StartReseed(Box::new(plan.start));
    match mutation.validate_only {
        true => dispatcher.mutate(mutation, |_| Ok(change)).await.map(|_| as_planned),
        false => find_reseed(dispatcher, lists::start_record(dispatcher, mutation, change).await?),
    }
}

/// Returns the response to a request that the log has already applied.
fn replay(dispatcher: &Dispatcher, request_id: &str) -> Option<Result<pb::Reseed, Status>> {
    match dispatcher.replayed(request_id)? {
        Outcome::Done { id, .. } => Some(find_reseed(dispatcher, id)),
        Outcome::Refused(refusal) => Some(Err(refused(&refusal))),
        Outcome::None => None,
    }
}

/// Resolves the names of a request, and checks that they all belong to one cluster.
fn resolve(state: &State, input: &pb::StartReseedRequest) -> Result<(ClusterId, ReseedRequest), Status> {
    let donor = (!input.donor.is_empty()).then(|| or_status(state.find_server(&input.donor))).transpose()?;
    let named =
        (!input.cluster.is_empty()).then(|| or_status(state.find_cluster(&input.cluster))).transpose()?;
    let others = [("cluster", named), ("donor", donor.map(|(cluster, _)| cluster))];
    let implied = others.iter().find_map(|(_, cluster)| *cluster);
    let (cluster, address) =
        match (state.find_server(&input.server), implied, input.server.parse::<Address>()) {
            (Ok((cluster, member)), ..) => (cluster, member.address.clone()),
            (Err(Refusal::Unknown { .. }), Some(cluster), Ok(address)) => (cluster, address),
            (Err(Refusal::Unknown { .. }), Some(_), Err(error)) => {
                return Err(bad_field("server", error.to_string()));
            }
            (Err(refusal @ Refusal::Unknown { .. }), None, Ok(_)) => {
                let status = refused(&refusal);
                let text = format!("{} (for a new server, name its cluster or its donor)", status.message());
                return Err(Status::with_details(status.code(), text, status.details().to_vec().into()));
            }
            (Err(refusal), ..) => return Err(refused(&refusal)),
        };
    if let Some((field, _)) =
        others.iter().find(|(_, other)| other.is_some_and(|other| other.id != cluster.id))
    {
        return Err(bad_field(
            field,
            format!("does not match the cluster of {address}, which is {}", cluster.name()),
        ));
    }
    let request = ReseedRequest {
        address,
        donor: donor.map(|(_, member)| member.server.clone()),
        discard_unsaved: input.discard_unsaved,
        unique: uuid::Uuid::new_v4().to_string(),
    };
    Ok((cluster.id.clone(), request))
}

async fn cancel_reseed(dispatcher: Dispatcher, input: pb::CancelReseedRequest) -> Result<pb::Reseed, Status> {
    if let Some(replayed) = replay(&dispatcher, &input.request_id) {
        return replayed;
    }
    let id = dispatcher.read_state(|state| {
        let (_, member) = or_status(state.find_server(&input.server))?;
        let running = state.running_reseeds().find(|reseed| reseed.server == member.server);
        let why = match running.map(|reseed| reseed.id) {
            Some(id) if [0, id].contains(&input.reseed) => return Ok(id),
            Some(id) => format!("the running reseed of {} is {id}, not {}", member.address, input.reseed),
            None => format!("{} is not being reseeded", member.address),
        };
        Err(refused(&Refusal::Invalid(why)))
    })?;
    let mutation =
        Mutation { request_id: &input.request_id, validate_only: input.validate_only, by: &input.by };
    dispatcher
        .mutate(mutation, |_| Ok(Change::UpdateReseed { reseed: id, update: Box::new(ReseedUpdate::Cancel) }))
        .await?;
    find_reseed(&dispatcher, id)
}

async fn list_reseeds(
    dispatcher: Dispatcher,
    input: pb::ListReseedsRequest,
) -> Result<pb::ListReseedsResponse, Status> {
    let pb::ListReseedsRequest { cluster, limit, page_token, .. } = &input;
    let page = lists::RecordQuery { list: "reseeds", cluster, limit: *limit, page_token }.run(
        &dispatcher,
        |state| state.reseeds.iter().map(|(id, found)| (*id, &found.cluster)).collect(),
        |state, id, now_ms| Some(reseed(state, state.reseeds.get(&id)?, now_ms)),
    )?;
    Ok(pb::ListReseedsResponse {
        reseeds: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}

async fn wait_reseed(dispatcher: Dispatcher, input: pb::WaitReseedRequest) -> Result<pb::Reseed, Status> {
    // This node may not have applied the start yet. If it has passed that log index, there is no such reseed.
    let applied = dispatcher.backend.applied();
    let is_behind = || *applied.borrow() < input.reseed;
    let has_changed = |state: &State| match state.reseeds.get(&input.reseed) {
        Some(found) => !found.is_running() || found.revision > input.revision,
        None => !is_behind(),
    };
    lists::wait(&dispatcher, input.timeout_ms, has_changed).await?;
    if is_behind() {
        // Only the leader can say that the reseed does not exist.
        dispatcher.backend.barrier().await?;
    }
    find_reseed(&dispatcher, input.reseed)
}

fn find_reseed(dispatcher: &Dispatcher, id: u64) -> Result<pb::Reseed, Status> {
    dispatcher.read_with_time(|state, now_ms| match state.reseeds.get(&id) {
        Some(found) => Ok(reseed(state, found, now_ms)),
        None => {
            let near = state.reseeds.keys().rev().take(3).map(u64::to_string).collect();
            Err(refused(&Refusal::Unknown { what: "reseed".into(), name: id.to_string(), near }))
        }
    })
}
