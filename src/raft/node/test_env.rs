//! Test environment: one real node, and a scripted peer whose calls the test makes one by one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::messages::VoteMessage;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::Serialize;
use tonic::service::Interceptor;
use tonic::{Request, Response, Status};

use super::Raft;
use crate::gate::{IdentityInterceptor, LocalIdentity};
use crate::options::Options;
use crate::service::Service;
use crate::types::{Entry, LogId, NodeInfo, Proposal, Types, Vote};
use quorate_proto::raft::v1::raft_server::Raft as _;
use quorate_proto::raft::v1::{AppendFlags, AppendRequest, Frame};

/// Timeout after which any wait in these tests fails.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A real node 1 and a scripted node 2.
pub struct TestEnv {
    /// Node 1.
    pub raft: Raft,
    /// The options with which node 1 was opened.
    pub options: Options,
    /// Node 1's service for peer calls.
    pub service: Arc<Service>,
    stamp: IdentityInterceptor,
    _folder: tempfile::TempDir,
}

impl TestEnv {
    /// Opens node 1, which belongs to no group yet.
    pub async fn start(tune: impl FnOnce(&mut Options)) -> TestEnv {
        let folder = tempfile::tempdir().expect("tempdir");
        let mut options = Options::new(1, "test", folder.path().join("node1"));
        options.free_bytes_min = 0;
        tune(&mut options);
        let raft = Raft::open(options.clone()).await.expect("open");
        let stamp =
            IdentityInterceptor::new(Arc::new(node_two()), 1, raft.incarnation()).expect("ASCII names");
        let service = Arc::new(Service::new(raft.inner.shared.clone()));
        TestEnv { raft, options, service, stamp, _folder: folder }
    }

    /// Sets the identities of caller and receiver for later calls.
    pub(crate) fn set_identities(&mut self, caller: LocalIdentity, callee: u64, incarnation: &str) {
        self.stamp = IdentityInterceptor::new(Arc::new(caller), callee, incarnation).expect("ASCII names");
    }

    /// Encodes a message as a request from node 2.
    pub fn request<T: Serialize>(&self, message: &T) -> Request<Frame> {
        self.frame(rmp_serde::to_vec_named(message).expect("encode"))
    }

    /// Encodes an append from node 2, without flags.
    pub fn append_request(&self, rpc: &AppendEntriesRequest<Types>) -> Request<AppendRequest> {
        self.request(rpc).map(|Frame { body }| AppendRequest { body, flags: Some(AppendFlags::default()) })
    }

    /// Wraps raw bytes as a request from node 2.
    pub fn frame(&self, body: Vec<u8>) -> Request<Frame> {
        self.with_identity(Frame { body })
    }

    /// Wraps any message in a request that carries node 2's identity.
    pub fn with_identity<T>(&self, message: T) -> Request<T> {
        let stamped = self.stamp.clone().call(Request::new(())).expect("stamp");
        stamped.map(|()| message)
    }

    /// Sends one entry and a commit index from node 2 as the leader.
    pub fn append(
        &self,
        vote: Vote,
        prev_log_id: Option<LogId>,
        entry: Entry,
        leader_commit: Option<LogId>,
    ) -> impl Future<Output = Result<Response<Frame>, Status>> + Send + use<> {
        let rpc = AppendEntriesRequest::<Types> { vote, prev_log_id, entries: vec![entry], leader_commit };
        let (service, request) = (self.service.clone(), self.append_request(&rpc));
        async move { service.append(request).await }
    }

    /// Requests a vote for node 2. The request is marked as a leadership transfer, because node 1 would
    /// otherwise refuse until the leader's lease expires.
    pub fn vote(
        &self,
        vote: Vote,
        last: LogId,
    ) -> impl Future<Output = Result<Response<Frame>, Status>> + Send + use<> {
        let leadership_transfer_from = Some(self.raft.openraft().server_metrics().borrow_watched().vote);
        let rpc = VoteMessage::new(&VoteRequest { vote, last_log_id: Some(last), leadership_transfer_from });
        let (service, request) = (self.service.clone(), self.request(&rpc));
        async move { service.vote(request).await }
    }

    /// Builds log entry 0 of term 1: a membership of nodes 1 and 2 with the given sets of voters.
    pub fn first_entry(&self, voters: Vec<BTreeSet<u64>>) -> Entry {
        let mut two = NodeInfo { incarnation: "two".to_owned(), ..NodeInfo::default() };
        two.node_addr = "127.0.0.1:1".to_owned();
        let nodes = BTreeMap::from([(1, self.raft.own_info()), (2, two)]);
        let membership = openraft::Membership::new(voters, nodes).expect("membership");
        Entry::new(LogId::new_term_index(1, 0), EntryPayload::Membership(membership))
    }
}

/// Returns node 2's identity as node 1 knows it.
pub(crate) fn node_two() -> LocalIdentity {
    LocalIdentity {
        node_id: 2,
        group: "test".to_owned(),
        incarnation: "two".to_owned(),
        generation: 1.into(),
        tls: false,
        is_restored: false.into(),
        wiped: Default::default(),
    }
}

/// Builds an entry with a command that only a much newer version could decode.
pub(crate) fn unknown_entry(id: LogId) -> Entry {
    Entry::new(id, EntryPayload::Normal(Proposal::raw("77.7.7", b"from the future")))
}

/// Polls `condition` until it returns a value. Panics with `description` after [`DEADLINE`].
pub async fn eventually<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(begun.elapsed() < DEADLINE, "DEADLINE MISSED: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
