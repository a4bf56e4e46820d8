//! The calls that the proxy makes to one node, with the login and the timeout of the command line.

use std::time::Duration;

use tokio::time::timeout;
use tonic::{
    Request, Response, Status, Streaming,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use quorate_proto::v1::{self as pb, events_client::EventsClient, topology_client::TopologyClient};

/// A client of one node.
#[derive(Clone)]
pub struct Node {
    /// The endpoint as it was given.
    pub name: String,
    pub channel: Channel,
    /// The value of the `authorization` header.
    pub login: Option<MetadataValue<Ascii>>,
    /// The longest wait for one response.
    pub timeout: Duration,
}

impl Node {
    pub async fn get_cluster(&self, cluster: String, stale: bool) -> Result<pb::Cluster, Status> {
        let request = self.request(pb::GetClusterRequest { cluster, stale });
        self.response(TopologyClient::new(self.channel.clone()).get_cluster(request)).await
    }

    /// Subscribes to the new events of these kinds.
    pub async fn watch_events(&self, kinds: Vec<String>) -> Result<Streaming<pb::EventBatch>, Status> {
        let filter = Some(pb::EventFilter { cluster: String::new(), kinds });
        let request = self.request(pb::WatchEventsRequest { from_index: 0, only_new: true, filter });
        self.response(EventsClient::new(self.channel.clone()).watch_events(request)).await
    }

    pub async fn watch_holds(&self, request: pb::WatchHoldsRequest) -> Result<Streaming<pb::Hold>, Status> {
        let request = self.request(request);
        self.response(EventsClient::new(self.channel.clone()).watch_holds(request)).await
    }

    pub async fn confirm_hold(&self, ticket: u64) -> Result<(), Status> {
        let request = self.request(pb::ConfirmHoldRequest { ticket });
        self.response(EventsClient::new(self.channel.clone()).confirm_hold(request)).await.map(drop)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(login) = &self.login {
            request.metadata_mut().insert("authorization", login.clone());
        }
        request
    }

    async fn response<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let timed_out = |_| Status::deadline_exceeded(format!("no response within {:?}", self.timeout));
        timeout(self.timeout, call).await.map_err(timed_out)?.map(Response::into_inner)
    }
}
