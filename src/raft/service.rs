//! The server for peer calls on the node port. It checks each caller with the gate, validates the message,
//! and passes it to openraft.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status, Streaming};

use super::addresses;
use super::catch_up::CatchUp;
use super::election::{LeaderFinding, WATCH_DURATION};
use super::gate::{CallKind, Gate, Peer, RESTORED_TEXT};
use super::machine::{AppliedState, SnapshotImage, StateMachine};
use super::messages::{AppendResponse, VoteMessage};
use super::network::{MESSAGE_BYTES_MAX, last_log_id};
use super::options::Options;
use super::peers::Peers;
use super::read_index::{ReadIndex, Unconfirmed};
use super::release_0_5;
use super::runtime;
use super::store::Store;
use super::store::sync::DurableSync;
use super::types::{Entry, LogId, Snapshot, SnapshotMeta, Types, Vote};
use super::validate::{self, InvalidMessage};
use quorate_proto::raft::v1::raft_server::{self, RaftServer};
use quorate_proto::raft::v1::{
    AppendFlags, AppendRequest, Frame, IdentifyRequest, IdentifyResponse, PollLeaderRequest,
    PollLeaderResponse, ReadIndexRequest, ReadIndexResponse, ShareAddressesRequest, ShareAddressesResponse,
    SnapshotPart, WatchLeaderRequest, WatchLeaderResponse, snapshot_part,
};

/// Largest snapshot that is accepted, in bytes.
const SNAPSHOT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Timeout for the next part of a snapshot.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// The gRPC service for peer calls, to be added to the node port's router.
pub type GrpcService = RaftServer<Service>;

/// The service behind [`GrpcService`].
pub struct Service {
    shared: Arc<Shared>,
}

/// The parts of a node that peer calls need.
pub struct Shared {
    pub gate: Gate,
    pub me: Arc<super::gate::LocalIdentity>,
    pub raft: openraft::Raft<Types, StateMachine>,
    /// The store; `None` after shutdown.
    pub store: Mutex<Option<Arc<Store>>>,
    pub options: Options,
    pub read_index: ReadIndex,
    pub peers: Arc<Peers>,
    pub applied: Arc<AppliedState>,
    /// This node's progress as a follower.
    pub catch_up: Mutex<CatchUp>,
    /// The highest index that this process has acknowledged. Entries are applied before they are on the disk.
    pub acknowledged: AtomicU64,
    pub leader_finding: Arc<LeaderFinding>,
    /// The reason for the last rejected call, kept so that a repeated rejection is logged only once.
    pub refusing: Mutex<Option<String>>,
    /// Held while a snapshot is received, so that only one is in memory at a time.
    pub receiving: tokio::sync::Mutex<()>,
}

impl Service {
    pub fn new(shared: Arc<Shared>) -> Self {
        Service { shared }
    }
}

/// Creates the service with its message size limits.
pub fn grpc(shared: Arc<Shared>) -> GrpcService {
    RaftServer::new(Service::new(shared))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Shared {
    /// Checks the caller's identity. A node that belongs to no group yet adopts the caller's generation.
    async fn admit<T>(&self, call: CallKind, request: &Request<T>) -> Result<Peer, Status> {
        let (peer, generation) =
            self.gate.admit(call, request).map_err(|status| self.log_rejection(status))?;
        if call == CallKind::Voting {
            self.me.check_not_restored()?;
        }
        if generation != 0 && self.me.generation.load(Ordering::Relaxed) == 0 {
            self.adopt_generation(generation).await?;
        }
        Ok(peer)
    }

    /// Logs a rejection unless it repeats the previous one, and returns it.
    fn log_rejection(&self, status: Status) -> Status {
        let mut last = self.refusing.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_deref() != Some(status.message()) {
            tracing::warn!("rejected a call from a peer: {}", status.message());
            *last = Some(status.message().to_owned());
        }
        status
    }

    fn require_valid(&self, peer: &Peer, validation: Result<(), InvalidMessage>) -> Result<(), Status> {
        validation.map_err(|reason| {
            self.log_rejection(Status::invalid_argument(format!(
                "node {} sent an invalid message: {reason}",
                peer.node_id
            )))
        })
    }

    /// Permanently stops this node from voting and replicating if it lacks the entry that it has `acknowledged`. Otherwise it
    /// could form a majority with a lagging node, and elect a leader that erases a committed change.
    async fn check_nothing_lost(&self, acknowledged: Option<u64>) -> Result<(), Status> {
        let last = self.raft.data_metrics().borrow_watched().last_log.map(|id| id.index());
        if acknowledged > last && !self.me.is_restored.swap(true, Ordering::Relaxed) {
            tracing::error!(
                "this node {RESTORED_TEXT}; it no longer votes. See `quorate explain NodeLacksLog`"
            );
            let store = self.store.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let store = store.ok_or_else(|| Status::unavailable("this node is shutting down"))?;
            // A task of its own, because the call may time out first.
            runtime::spawn(async move { store.save_restored().await })
                .await
                .map_err(stopped)?
                .map_err(stopped)?;
        }
        self.me.check_not_restored()
    }

    /// Records that a leader is at work, and how far this node has followed it. A deposed leader does not count.
    fn record_progress(&self, rpc: &AppendEntriesRequest<Types>, has_quorum: bool) {
        if rpc.vote.leader_id.term < self.term() {
            return;
        }
        self.peers.pace.record_message(rpc.vote, has_quorum);
        if let Some(committed) = rpc.leader_commit.filter(|_| has_quorum) {
            let held = self.acknowledged.load(Ordering::Relaxed).min(*self.applied.index().borrow());
            self.catch_up.lock().unwrap_or_else(PoisonError::into_inner).record(committed.index(), held);
        }
    }

    /// Checks that the leader does not send a different entry in place of one that is committed on this node.
    async fn check_committed_entries(&self, rpc: &AppendEntriesRequest<Types>) -> Result<(), InvalidMessage> {
        let Some(committed) = self.raft.metrics().borrow_watched().local_committed else { return Ok(()) };
        let sent = rpc.prev_log_id.into_iter().chain(rpc.entries.iter().map(RaftEntry::log_id));
        for id in sent.filter(|id| id.index() <= committed.index()) {
            let local = match id.index() == committed.index() {
                true => Some(committed),
                false => self.log_id(id.index()).await,
            };
            if local.is_some_and(|local| local != id) {
                return Err(InvalidMessage::InconsistentLog(format!(
                    "log entry {} differs from the entry that is committed on this node",
                    id.index()
                )));
            }
        }
        Ok(())
    }

    /// Waits until the log has reached `previous`, so that a pipelined append does not overtake the one before it.
    /// If that one was lost, openraft reports a conflict after the wait.
    async fn wait_for_log(&self, previous: Option<LogId>) {
        let mut metrics = self.raft.data_metrics();
        let reached = async {
            while metrics.borrow_watched().last_log < previous {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(self.options.profile.election_timeout_max(), reached).await;
    }

    /// Returns the log id of the stored entry at `index`.
    async fn log_id(&self, index: u64) -> Option<LogId> {
        let store = self.store.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        store.log_id(index).await
    }

    /// Returns the latest term that this node has seen.
    fn term(&self) -> u64 {
        self.raft.server_metrics().borrow_watched().vote.leader_id.term
    }

    async fn adopt_generation(&self, generation: u64) -> Result<(), Status> {
        let store = self.store.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let store = store.ok_or_else(|| Status::unavailable("this node is shutting down"))?;
        store
            .save_generation(generation)
            .await
            .map_err(|error| Status::unavailable(format!("the generation cannot be stored: {error}")))?;
        // The first caller wins. Later calls are checked against its generation.
        let _ = self.me.generation.compare_exchange(0, generation, Ordering::Relaxed, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the gate sees the given membership. The gate reads openraft's metrics, which lag slightly
    /// behind its state. An append or a snapshot that carries a membership waits for this before it is
    /// acknowledged, or a wiped node's vote could be accepted in between (P9).
    async fn wait_for_gate_membership(&self, membership: LogId) -> Result<(), Status> {
        let mut metrics = self.raft.server_metrics();
        let limit = self.options.profile.response_timeout();
        let in_effect = async {
            while *metrics.borrow_watched().membership_config.log_id() < Some(membership) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        match tokio::time::timeout(limit, in_effect).await {
            Ok(true) => Ok(()),
            _ => Err(Status::unavailable("the membership is not in effect yet")),
        }
    }

    fn disk(&self) -> &Arc<dyn DurableSync> {
        &self.options.sync
    }
}

#[tonic::async_trait]
impl raft_server::Raft for Service {
    async fn append(&self, request: Request<AppendRequest>) -> Result<Response<Frame>, Status> {
        let peer = self.shared.admit(CallKind::Leading, &request).await?;
        let AppendFlags { is_pipelined, lacks_quorum, lost_index } =
            request.get_ref().flags.unwrap_or_else(|| release_0_5::read_flags(request.metadata()));
        let rpc: AppendEntriesRequest<Types> = decode(&request.into_inner().body)?;
        self.shared.require_valid(&peer, validate::append_request(&rpc, peer.node_id, self.shared.term()))?;
        self.shared.leader_finding.record_message(rpc.vote);
        self.shared.record_progress(&rpc, !lacks_quorum);
        self.shared.check_nothing_lost(lost_index).await?;
        if is_pipelined {
            self.shared.wait_for_log(rpc.prev_log_id).await;
        }
        self.shared.require_valid(&peer, self.shared.check_committed_entries(&rpc).await)?;
        let has_entries = !rpc.entries.is_empty();
        let is_membership = |entry: &&Entry| matches!(entry.payload, openraft::EntryPayload::Membership(_));
        let membership = rpc.entries.iter().filter(is_membership).map(|entry| entry.log_id).next_back();
        let (last, began) = (last_log_id(&rpc), tokio::time::Instant::now());
        let response =
            AppendResponse::new(self.shared.raft.append_entries(rpc).await.map_err(stopped)?, last);
        if let (Some(membership), AppendResponse::Success) = (membership, &response) {
            self.shared.wait_for_gate_membership(membership).await?;
        }
        if let (Some(last), AppendResponse::Success) = (last, &response) {
            self.shared.acknowledged.fetch_max(last.index(), Ordering::Relaxed);
        }
        if has_entries {
            self.shared.peers.pace.record_sync(began.elapsed());
            self.shared.disk().promised("append reply");
        }
        let mut response = encode(&response)?;
        release_0_5::allow_pipelining(response.metadata_mut());
        Ok(response)
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let peer = self.shared.admit(CallKind::Voting, &request).await?;
        let rpc = decode::<VoteMessage>(&request.into_inner().body)?.into_request();
        self.shared.require_valid(&peer, validate::vote_request(&rpc, peer.node_id, self.shared.term()))?;
        let response = self.shared.raft.vote(rpc).await.map_err(stopped)?;
        self.shared.disk().promised("vote reply");
        encode(&response)
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let peer = self.shared.admit(CallKind::Voting, &request).await?;
        let rpc = decode::<VoteMessage>(&request.into_inner().body)?.into_request();
        self.shared.require_valid(&peer, validate::vote_request(&rpc, peer.node_id, self.shared.term()))?;
        encode(&self.shared.raft.pre_vote(rpc).await.map_err(stopped)?)
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotPart>>) -> Result<Response<Frame>, Status> {
        let peer = self.shared.admit(CallKind::Leading, &request).await?;
        self.shared.me.check_not_restored()?;
        let _one_at_a_time = self
            .shared
            .receiving
            .try_lock()
            .map_err(|_| resource_exhausted("another snapshot is being received"))?;
        let (vote, snapshot) = self.shared.receive(&peer, request.into_inner()).await?;
        let membership = *snapshot.meta.last_membership.log_id();
        let response = self.shared.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        // Wait for the gate, as after an append. The snapshot was installed if the response has the sender's
        // vote.
        if let (Some(membership), true) = (membership, response.vote == vote) {
            self.shared.wait_for_gate_membership(membership).await?;
        }
        encode(&response)
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let peer = self.shared.admit(CallKind::Leading, &request).await?;
        let rpc: TransferLeaderRequest<Types> = decode(&request.into_inner().body)?;
        self.shared
            .require_valid(&peer, validate::transfer_request(&rpc, peer.node_id, self.shared.term()))?;
        encode(&self.shared.raft.handle_transfer_leader(rpc).await.map_err(stopped)?)
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexResponse>, Status> {
        self.shared.admit(CallKind::Member, &request).await?;
        let limit = self.shared.peers.pace.response_timeout();
        let result = tokio::time::timeout(limit, self.shared.read_index.get()).await;
        let index = result
            .unwrap_or(Err(Unconfirmed::NoQuorum))
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ReadIndexResponse { index }))
    }

    async fn watch_leader(
        &self,
        request: Request<WatchLeaderRequest>,
    ) -> Result<Response<WatchLeaderResponse>, Status> {
        self.shared.admit(CallKind::Voting, &request).await?;
        if request.into_inner().hold {
            // A leader that shuts down hands over first, which ends this call and lets its port close.
            let mut metrics = self.shared.raft.server_metrics();
            metrics.borrow_and_update();
            if let Ok(Err(_)) = tokio::time::timeout(WATCH_DURATION, metrics.changed()).await {
                return Err(Status::unavailable("raft has stopped"));
            }
        }
        Ok(Response::new(WatchLeaderResponse {}))
    }

    async fn poll_leader(
        &self,
        request: Request<PollLeaderRequest>,
    ) -> Result<Response<PollLeaderResponse>, Status> {
        self.shared.admit(CallKind::Voting, &request).await?;
        let PollLeaderRequest { term, leader } = request.into_inner();
        // The caller may be nearer to the leader, and have been refused a little earlier than this node.
        let refused = self.shared.leader_finding.wait_for_loss(Vote::new_committed(term, leader));
        let standing = tokio::time::timeout(self.shared.options.profile.heartbeat_interval(), refused).await;
        Ok(Response::new(standing.map(|standing| standing.to_response()).unwrap_or_default()))
    }

    async fn share_addresses(
        &self,
        request: Request<ShareAddressesRequest>,
    ) -> Result<Response<ShareAddressesResponse>, Status> {
        self.shared.admit(CallKind::Member, &request).await?;
        let members = self.shared.raft.server_metrics().borrow_watched().membership_config.clone();
        let offered = request.into_inner().nodes.into_iter().map(|node| (node.id, node.address)).collect();
        addresses::look_for(&self.shared.peers, &members, offered).await;
        Ok(Response::new(ShareAddressesResponse {}))
    }

    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let me = &self.shared.me;
        let requested_group = request.into_inner().group;
        if requested_group != me.group {
            let message = format!(
                "this is node {} of group {}, but the call is for group {requested_group}",
                me.node_id, me.group
            );
            return Err(Status::failed_precondition(message));
        }
        let initialised = is_initialized(&self.shared.raft).await.map_err(stopped)?;
        Ok(Response::new(IdentifyResponse {
            node_id: me.node_id,
            group: me.group.clone(),
            incarnation: me.incarnation.clone(),
            node_address: self.shared.options.node_addr.clone(),
            client_address: self.shared.options.client_addr.clone(),
            datacenter: self.shared.options.datacenter.clone().unwrap_or_default(),
            initialised,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wiped_says: me.wiped.get().map_or(0, |wiped| wiped.by),
            peers: self.shared.options.peers.clone(),
        }))
    }
}

impl Shared {
    /// Receives and validates a whole snapshot. A corrupt one is rejected here, because it would make
    /// openraft stop the node. One from a newer version is passed on, so that the node stops with an error
    /// that names the required version.
    async fn receive(
        &self,
        peer: &Peer,
        mut parts: Streaming<SnapshotPart>,
    ) -> Result<(Vote, Snapshot), Status> {
        let header = match next_part(&mut parts).await? {
            Some(snapshot_part::Part::Head(header)) => header,
            _ => return Err(Status::invalid_argument("a snapshot must begin with its header")),
        };
        let (vote, meta): (Vote, SnapshotMeta) = decode(&header)?;
        let committed = self.raft.metrics().borrow_watched().local_committed;
        let header = validate::snapshot_header(&vote, &meta, peer.node_id, self.term(), committed);
        self.require_valid(peer, header)?;
        let mut data = BytesMut::new();
        while let Some(part) = next_part(&mut parts).await? {
            match part {
                snapshot_part::Part::Data(part) if data.len() + part.len() <= SNAPSHOT_BYTES_MAX => {
                    data.extend_from_slice(&part);
                }
                snapshot_part::Part::Data(_) => {
                    return Err(resource_exhausted(&format!(
                        "the snapshot is larger than {SNAPSHOT_BYTES_MAX} bytes"
                    )));
                }
                snapshot_part::Part::Head(_) => {
                    return Err(Status::invalid_argument("the snapshot has more than one header"));
                }
            }
        }
        let data = data.freeze();
        let bytes = data.clone();
        let decoded =
            runtime::run_blocking(move || SnapshotImage::decode(&bytes).map(drop)).await.map_err(stopped)?;
        let corruption = decoded.err().filter(|error| error.kind() == std::io::ErrorKind::InvalidData);
        self.require_valid(
            peer,
            corruption.map_or(Ok(()), |error| {
                Err(InvalidMessage::BadContent(format!("the snapshot is damaged: {error}")))
            }),
        )?;
        Ok((vote, Snapshot { meta, snapshot: data }))
    }
}

async fn next_part(parts: &mut Streaming<SnapshotPart>) -> Result<Option<snapshot_part::Part>, Status> {
    let part = tokio::time::timeout(PART_TIMEOUT, parts.message()).await;
    match part
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the next part of the snapshot"))??
    {
        Some(SnapshotPart { part: Some(part) }) => Ok(Some(part)),
        Some(SnapshotPart { part: None }) => {
            Err(Status::invalid_argument("the snapshot contains an empty part"))
        }
        None => Ok(None),
    }
}

fn resource_exhausted(what: &str) -> Status {
    Status::resource_exhausted(what)
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    rmp_serde::from_slice(body)
        .map_err(|error| Status::invalid_argument(format!("the message cannot be decoded: {error}")))
}

fn encode<T: Serialize>(response: &T) -> Result<Response<Frame>, Status> {
    let body = rmp_serde::to_vec_named(response).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(Frame { body }))
}

/// Asks openraft's core loop whether the node belongs to a group. The call has a task of its own, because openraft logs
/// an error if it is abandoned, and could panic on later calls.
pub(super) async fn is_initialized(raft: &openraft::Raft<Types, StateMachine>) -> Result<bool, String> {
    let raft = raft.clone();
    let task = runtime::spawn(async move { raft.is_initialized().await.map_err(|fatal| fatal.to_string()) });
    task.await.map_err(|error| error.to_string())?
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft has stopped: {error}"))
}
