//! openraft's calls to other nodes, over gRPC.

mod heartbeat;
mod pipeline;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use super::gate;
use super::messages::{AppendResponse, VoteMessage};
use super::pace::Call;
use super::peers::{PeerChannel, Peers, TrafficClass};
use super::types::{LogId, NodeInfo, Snapshot, Types, Vote};
use super::validate::{self, InvalidMessage};
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{Frame, SnapshotPart, snapshot_part};

/// Largest message that a node accepts. A replication batch is cut off once it reaches 1 MiB, and one command
/// is at most 1 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Size of one part of a streamed snapshot.
const PART_BYTES: usize = 256 * 1024;

/// Factory of the peer clients that openraft requests.
#[derive(Clone)]
pub struct Factory {
    peers: Arc<Peers>,
    /// Timeout of an append other than a heartbeat. It allows for the follower's disk sync before the response.
    append_timeout: Duration,
}

/// openraft's client for one peer and one kind of traffic.
#[derive(Clone)]
pub struct Client {
    target: u64,
    node: NodeInfo,
    lane: TrafficClass,
    peers: Arc<Peers>,
    append_timeout: Duration,
}

impl Factory {
    pub fn new(peers: Arc<Peers>, append_timeout: Duration) -> Self {
        Factory { peers, append_timeout }
    }

    pub fn client(&self, target: u64, node: &NodeInfo, lane: TrafficClass) -> Client {
        let (peers, append_timeout) = (self.peers.clone(), self.append_timeout);
        Client { target, node: node.clone(), lane, peers, append_timeout }
    }
}

impl RaftNetworkFactory<Types> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &NodeInfo) -> Client {
        self.client(target, node, TrafficClass::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeInfo) -> Client {
        self.client(target, node, TrafficClass::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeInfo) -> Client {
        self.client(target, node, TrafficClass::Snapshot)
    }
}

impl Client {
    fn connect(&self) -> Result<RaftClient<PeerChannel>, RPCError<Types>> {
        let channel = self
            .peers
            .channel(self.target, &self.peers.current(self.target, &self.node), self.lane)
            .map_err(|error| {
                self.peers.record_failure(self.target, error.to_string());
                RPCError::Unreachable(Unreachable::new(&error))
            })?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn timeout_of_append(&self, option: &RPCOption) -> Duration {
        if self.lane == TrafficClass::Heartbeat { option.soft_ttl() } else { self.append_timeout }
    }

    /// Makes one call with a timeout that both ends enforce, and records its result in the peer's status. `usual` is the
    /// timeout in a healthy group.
    async fn call<Q, A, F>(
        &self,
        action: RPCTypes,
        message: &Q,
        usual: Duration,
        send: impl FnOnce(RaftClient<PeerChannel>, Request<Frame>) -> F,
    ) -> Result<A, RPCError<Types>>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<tonic::Response<Frame>, Status>>,
    {
        let body = rmp_serde::to_vec_named(message).map_err(|error| NetworkError::new(&error))?;
        let kind = match action {
            RPCTypes::Vote => Call::Vote,
            RPCTypes::AppendEntries if self.lane != TrafficClass::Heartbeat => Call::Append,
            _ => Call::Heartbeat,
        };
        let (pace, began) = (&self.peers.pace, Instant::now());
        let limit = pace.call_timeout(self.target, kind, usual);
        let mut request = Request::new(Frame { body });
        request.set_timeout(limit);
        let response = tokio::time::timeout(limit, send(self.connect()?, request)).await;
        let response = response
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no response within the timeout")))
            .map_err(|status| self.rpc_error(action, limit, &status));
        if let Ok(_) | Err(RPCError::Timeout(_)) = response {
            pace.record_call(self.target, kind, response.is_ok().then(|| began.elapsed()));
        }
        let response = response?.into_inner();
        self.decode_response(&response)
    }

    /// Sends a vote or pre-vote request and validates the response.
    async fn request_vote<F>(
        &self,
        rpc: &VoteRequest<Types>,
        limit: Duration,
        send: impl FnOnce(RaftClient<PeerChannel>, Request<Frame>) -> F,
    ) -> Result<VoteResponse<Types>, RPCError<Types>>
    where
        F: Future<Output = Result<tonic::Response<Frame>, Status>>,
    {
        let may_campaign = self.peers.me().check_not_restored();
        may_campaign.map_err(|status| RPCError::Unreachable(Unreachable::from_string(status.message())))?;
        let response = self.call(RPCTypes::Vote, &VoteMessage::new(rpc), limit, send).await?;
        self.require_valid(validate::vote_response(rpc, &response))?;
        Ok(response)
    }

    /// Records that the peer responded, and decodes the response.
    fn decode_response<A: DeserializeOwned>(&self, response: &Frame) -> Result<A, RPCError<Types>> {
        self.peers.record_response(self.target);
        rmp_serde::from_slice(&response.body).map_err(|error| self.invalid_response(&error.to_string()))
    }

    /// Turns a failed validation into an RPC error, so that openraft never sees the response.
    fn require_valid(&self, validation: Result<(), InvalidMessage>) -> Result<(), RPCError<Types>> {
        validation.map_err(|reason| self.invalid_response(&reason.to_string()))
    }

    /// Records an invalid response. The error is `Unreachable` so that openraft backs off before it retries.
    fn invalid_response(&self, reason: &str) -> RPCError<Types> {
        let reason = format!("the peer sent an invalid response: {reason}");
        self.peers.record_failure(self.target, reason.clone());
        RPCError::Unreachable(Unreachable::from_string(reason))
    }

    /// Records a failed call and converts its status to openraft's error.
    fn rpc_error(&self, action: RPCTypes, timeout: Duration, status: &Status) -> RPCError<Types> {
        self.peers.record_failure(self.target, format_status(status));
        self.peers.update_contact(self.target, |contact| contact.is_restored |= gate::says_restored(status));
        match status.code() {
            Code::DeadlineExceeded | Code::Cancelled => RPCError::Timeout(Timeout {
                action,
                id: self.peers.me().node_id,
                target: self.target,
                timeout,
            }),
            Code::Unavailable => RPCError::Unreachable(Unreachable::from_string(format_status(status))),
            // A rejection by the gate lasts until an operator acts, so openraft should back off.
            _ if gate::is_refusal(status) => {
                RPCError::Unreachable(Unreachable::from_string(format_status(status)))
            }
            _ => RPCError::Network(NetworkError::from_string(format_status(status))),
        }
    }
}

impl Client {
    /// Records what a follower acknowledges, and rejects the response if the follower has lost an entry that
    /// it acknowledged in this term. That happens when its data directory is restored from an older copy.
    /// openraft would keep counting the lost entries as replicated, and panics if its debug assertions are
    /// on.
    fn check_log_not_reverted(
        &self,
        rpc: &AppendEntriesRequest<Types>,
        response: &AppendResponse,
    ) -> Result<(), RPCError<Types>> {
        let term = rpc.vote.leader_id.term;
        let upto = match response {
            AppendResponse::Success => last_log_id(rpc),
            AppendResponse::PartialSuccess(upto) => *upto,
            AppendResponse::HigherVote(_) => None,
            AppendResponse::Conflict => {
                let lost = rpc.prev_log_id.filter(|at| self.peers.has_acknowledged(self.target, term, at));
                let Some(lost) = lost else { return Ok(()) };
                let message =
                    format!("the peer no longer has log entry {}, which it acknowledged", lost.index());
                if self
                    .peers
                    .update_contact(self.target, |contact| contact.lost.replace((term, lost)))
                    .is_none()
                {
                    tracing::error!(node = self.target, "{message}; see `quorate explain NodeLacksLog`");
                }
                return Err(RPCError::Unreachable(Unreachable::from_string(message)));
            }
        };
        if let Some(upto) = upto {
            self.peers.record_acknowledged(self.target, term, upto);
        }
        Ok(())
    }
}

/// Returns the entry at which the follower's log ends once it has accepted the request.
pub(super) fn last_log_id(rpc: &AppendEntriesRequest<Types>) -> Option<LogId> {
    rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)
}

/// Returns the entry up to which a granted vote proves that the voter's durable log equals the candidate's. That is
/// the voter's last entry, if both logs end in the same term: then both are prefixes of the log of that term's leader.
fn shared_log(rpc: &VoteRequest<Types>, response: &VoteResponse<Types>) -> Option<LogId> {
    let (own, theirs) = (rpc.last_log_id?, response.last_log_id?);
    let is_prefix = theirs.committed_leader_id() == own.committed_leader_id() && theirs <= own;
    (response.vote_granted && response.vote == rpc.vote && is_prefix).then_some(theirs)
}

/// Formats a status as its code, its message and the chain of underlying transport errors.
pub(crate) fn format_status(status: &Status) -> String {
    let mut text = format!("{:?}: {}", status.code(), status.message());
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        // Several layers of tonic and hyper repeat the text of their cause.
        let cause_text = error.to_string();
        if !text.contains(&cause_text) {
            text.push_str(&format!(": {cause_text}"));
        }
        cause = error.source();
    }
    text
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> pipeline::Outcome {
        let (previous, last) = (rpc.prev_log_id, last_log_id(&rpc));
        Ok(self.append(rpc, self.timeout_of_append(&option), false).await?.into_result(previous, last))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, pipeline::Outcome>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let timeout = self.timeout_of_append(&option);
        let outcomes = match self.lane {
            TrafficClass::Heartbeat => heartbeat::run(self, requests, timeout),
            _ => pipeline::run(self, requests, timeout),
        };
        ready(Ok(outcomes)).boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        // openraft counts a vote until the next election starts, however late it is.
        let limit = self.peers.pace.profile().response_timeout().max(option.soft_ttl());
        let response = self
            .request_vote(&rpc, limit, |mut client, request| async move { client.vote(request).await })
            .await?;
        if let Some(shared) = shared_log(&rpc, &response) {
            self.peers.record_shared_log(self.target, rpc.vote.leader_id.term, shared);
        }
        Ok(response)
    }

    // This override is required: openraft's default always grants, which would make pre-vote ineffective.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let limit = self.append_timeout.max(option.soft_ttl());
        self.request_vote(&rpc, limit, |mut client, request| async move { client.pre_vote(request).await })
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let header =
            rmp_serde::to_vec_named(&(vote, &snapshot.meta)).map_err(|error| NetworkError::new(&error))?;
        let data = snapshot.snapshot;
        let parts = (0..data.len().div_ceil(PART_BYTES))
            .map(move |index| data.slice(index * PART_BYTES..data.len().min((index + 1) * PART_BYTES)))
            .map(|part| snapshot_part::Part::Data(part.to_vec()));
        let parts = std::iter::once(snapshot_part::Part::Head(header)).chain(parts);
        let stream = tokio_stream::iter(parts.map(|part| SnapshotPart { part: Some(part) }));

        let limit = option.soft_ttl();
        let mut client = self.connect().map_err(StreamingError::from)?;
        let sending = tokio::time::timeout(limit, client.snapshot(stream));
        let response = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = sending => response,
        };
        let response = match response {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(self.rpc_error(RPCTypes::InstallSnapshot, limit, &status).into()),
            Err(_) => {
                let status = Status::deadline_exceeded("the snapshot was not installed in time");
                return Err(self.rpc_error(RPCTypes::InstallSnapshot, limit, &status).into());
            }
        };
        let response = self.decode_response(&response).map_err(StreamingError::from)?;
        self.require_valid(validate::snapshot_response(&vote, &response)).map_err(StreamingError::from)?;
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call(RPCTypes::TransferLeader, &rpc, option.soft_ttl(), |mut client, request| async move {
            client.transfer_leader(request).await
        })
        .await
    }
}
