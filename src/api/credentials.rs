//! The `Credentials` service: the named accounts with which each cluster is managed.

use tonic::Status;

use super::{
    dispatcher::{Dispatcher, Mutation, or_status},
    forward::service,
    topology,
};
use quorate_core::{replicated::Change, structure::Cluster};
use quorate_model::access::DEFAULT_SET;
use quorate_proto::v1::{self as pb, credentials_client::CredentialsClient, credentials_server};

pub struct Credentials {
    pub dispatcher: Dispatcher,
}

service!(Credentials: credentials_server::Credentials, CredentialsClient<crate::backend::LeaderChannel> {
    discover_with(DiscoverWithRequest) -> DiscoverResponse;
    set_credentials(SetCredentialsRequest) -> Changed;
    list_credentials(ListCredentialsRequest) -> ListCredentialsResponse;
});

async fn discover_with(
    dispatcher: Dispatcher,
    input: pb::DiscoverWithRequest,
) -> Result<pb::DiscoverResponse, Status> {
    let pb::DiscoverWithRequest {
        address,
        alias,
        take_over,
        skip_known,
        credentials,
        request_id,
        validate_only,
        by,
    } = input;
    let request =
        pb::DiscoverRequest { address, alias, take_over, skip_known, request_id, validate_only, by };
    topology::discover_as(dispatcher, request, Some(credentials)).await
}

async fn set_credentials(
    dispatcher: Dispatcher,
    input: pb::SetCredentialsRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetCredentialsRequest { cluster, credentials, request_id, validate_only, by } = input;
    let cluster = dispatcher
        .read_state(|state| or_status(state.find_cluster(&cluster)).map(|found| found.id.clone()))?;
    dispatcher.backend.test_credentials(cluster.clone(), credentials.clone()).await?;
    let credentials = Some(credentials).filter(|name| name != DEFAULT_SET);
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    Ok(dispatcher.mutate(mutation, |_| Ok(Change::SetCredentials { cluster, credentials })).await?.changed())
}

async fn list_credentials(
    dispatcher: Dispatcher,
    input: pb::ListCredentialsRequest,
) -> Result<pb::ListCredentialsResponse, Status> {
    let entry = |cluster: &Cluster| pb::ClusterCredentials {
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        credentials: cluster.credentials.as_deref().unwrap_or(DEFAULT_SET).to_owned(),
    };
    let clusters = dispatcher.read_state(|state| match input.cluster.is_empty() {
        true => Ok(state.clusters.values().map(entry).collect()),
        false => or_status(state.find_cluster(&input.cluster)).map(|cluster| vec![entry(cluster)]),
    })?;
    Ok(pb::ListCredentialsResponse { clusters })
}
