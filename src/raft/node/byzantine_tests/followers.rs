//! Tests of invalid responses from followers and voters.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::messages::AppendResponse;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::id;
use crate::node::Raft;
use crate::node::test_env::{DEADLINE, eventually};
use crate::options::Options;
use crate::types::{NodeInfo, Types, Vote};
use crate::validate::{self, InvalidMessage};
use quorate_proto::raft::v1::raft_server::{self, RaftServer};
use quorate_proto::raft::v1::{
    self as pb, Frame, IdentifyRequest, IdentifyResponse, ReadIndexRequest, ReadIndexResponse, SnapshotPart,
};

/// A follower that responds to the leader by cycling through a list of prepared responses.
struct ByzantineFollower {
    responses: Vec<Vec<u8>>,
    calls: std::sync::atomic::AtomicUsize,
}

#[tonic::async_trait]
impl raft_server::Raft for ByzantineFollower {
    async fn append(&self, _: Request<pb::AppendRequest>) -> Result<Response<Frame>, Status> {
        let call = self.calls.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        Ok(Response::new(Frame { body: self.responses[call % self.responses.len()].clone() }))
    }
    async fn vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn pre_vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn snapshot(&self, _: Request<Streaming<SnapshotPart>>) -> Result<Response<Frame>, Status> {
        Ok(Response::new(Frame { body: self.responses[0].clone() }))
    }
    async fn transfer_leader(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn read_index(&self, _: Request<ReadIndexRequest>) -> Result<Response<ReadIndexResponse>, Status> {
        Ok(Response::new(ReadIndexResponse { index: u64::MAX }))
    }
    async fn watch_leader(
        &self,
        _: Request<pb::WatchLeaderRequest>,
    ) -> Result<Response<pb::WatchLeaderResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn poll_leader(
        &self,
        _: Request<pb::PollLeaderRequest>,
    ) -> Result<Response<pb::PollLeaderResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn share_addresses(
        &self,
        _: Request<pb::ShareAddressesRequest>,
    ) -> Result<Response<pb::ShareAddressesResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        Ok(Response::new(IdentifyResponse {
            node_id: 2,
            group: "test".to_owned(),
            incarnation: "a\nb".to_owned(),
            ..IdentifyResponse::default()
        }))
    }
}

/// A leader that gets invalid responses from a learner stays the leader and reports the error in its status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_append_responses_are_reported_and_the_leader_keeps_leading() {
    let encode = |response: &AppendResponse| rmp_serde::to_vec_named(response).expect("encode");
    for (name, responses, expected) in [
        ("nonsense", vec![vec![0xc1; 9]], "sent an invalid response"),
        ("empty body", vec![Vec::new()], "sent an invalid response"),
        (
            "maximum term",
            vec![encode(&AppendResponse::HigherVote(Vote::new(u64::MAX, 2)))],
            "term 18446744073709551615",
        ),
        ("an older term", vec![encode(&AppendResponse::HigherVote(Vote::new(0, 2)))], "does not supersede"),
        (
            "names the sender as elected",
            vec![encode(&AppendResponse::HigherVote(Vote::new_committed(9, 1)))],
            "does not supersede",
        ),
        (
            "acknowledges unsent entries",
            vec![encode(&AppendResponse::PartialSuccess(Some(id(1, 1 << 40))))],
            "which was not sent",
        ),
        ("always conflicts", vec![encode(&AppendResponse::Conflict)], "a conflict with the start of the log"),
    ] {
        let folder = tempfile::tempdir().expect("tempdir");
        let mut options = Options::new(1, "test", folder.path());
        options.free_bytes_min = 0;
        let port = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        options.node_addr = port.local_addr().expect("address").to_string();
        let leader = Raft::open(options).await.expect("open");
        let served = tonic::transport::Server::builder().add_service(leader.grpc_service());
        let served = tokio::spawn(served.serve_with_incoming(TcpIncoming::from(port)));
        leader.init(BTreeMap::from([(1, leader.own_info())])).await.expect("init");
        eventually("node 1 leads", || leader.leadership().borrow().is_leader.then_some(())).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let node_addr = listener.local_addr().expect("address").to_string();
        let follower = Arc::new(ByzantineFollower { responses, calls: Default::default() });
        let serving = tonic::transport::Server::builder().add_service(RaftServer::from_arc(follower.clone()));
        let serving = tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
        let error = leader.identify(2, &node_addr).await.expect_err("the incarnation is invalid");
        assert!(error.to_string().contains("its incarnation"), "{error}");

        // The membership can change only after the initial one is committed.
        tokio::time::timeout(DEADLINE, leader.read_barrier()).await.expect("in time").expect("node 1 leads");
        let info = NodeInfo { node_addr, incarnation: "two".to_owned(), ..NodeInfo::default() };
        leader.add_learner(2, info).await.expect("added");
        let last_error = || leader.status().peers.get(&2)?.error.clone();
        eventually(&format!("{name}: the status reports {expected}"), || {
            last_error().filter(|reason| reason.contains(expected))
        })
        .await;
        let calls = follower.calls.load(std::sync::atomic::Ordering::SeqCst);
        eventually("the leader retries", || {
            (follower.calls.load(std::sync::atomic::Ordering::SeqCst) > calls + 2).then_some(())
        })
        .await;
        assert!(leader.leadership().borrow().is_leader, "{name}");
        tokio::time::timeout(DEADLINE, leader.read_barrier())
            .await
            .expect("in time")
            .expect("node 1 still leads");
        leader.shutdown().await;
        serving.abort();
        served.abort();
    }
}

#[test]
fn invalid_vote_and_snapshot_responses_are_rejected_with_a_reason() {
    let request = VoteRequest::<Types>::new(Vote::new(5, 1), Some(id(4, 7)));
    let validate_vote =
        |vote: Vote, last| validate::vote_response(&request, &VoteResponse::new(vote, last, false));
    assert_eq!(validate_vote(Vote::new_committed(6, 2), Some(id(6, 9))), Ok(()));
    assert!(matches!(validate_vote(Vote::new(u64::MAX, 2), None), Err(InvalidMessage::TermTooHigh { .. })));
    assert!(matches!(
        validate_vote(Vote::new(5, 1), Some(id(5, u64::MAX))),
        Err(InvalidMessage::IndexTooHigh { .. })
    ));
    let sent = Vote::new_committed(5, 1);
    let validate_snapshot =
        |vote| validate::snapshot_response(&sent, &openraft::raft::SnapshotResponse::new(vote));
    assert_eq!(validate_snapshot(sent), Ok(()));
    assert_eq!(validate_snapshot(Vote::new_committed(6, 2)), Ok(()));
    assert!(matches!(validate_snapshot(Vote::new(4, 2)), Err(InvalidMessage::VoteNotHigher { .. })));
    assert!(matches!(
        validate_snapshot(Vote::new_committed(9, 1)),
        Err(InvalidMessage::VoteNotHigher { .. })
    ));
}
