//! Tests of a follower that receives pipelined appends from a scripted leader.

use std::collections::BTreeSet;

use crate::messages::AppendResponse;
use openraft::raft::AppendEntriesRequest;
use tonic::{Code, Response, Status};

use super::test_env::{TestEnv, unknown_entry};
use crate::options::Profile;
use crate::types::{LogId, Types, Vote};
use quorate_proto::raft::v1::raft_server::Raft as _;
use quorate_proto::raft::v1::{AppendFlags, Frame};

fn id(index: u64) -> LogId {
    LogId::new_term_index(1, index)
}

/// Starts a follower of node 2 whose log holds entry 0.
async fn follower() -> TestEnv {
    let env = TestEnv::start(|options| options.profile = Profile::Wan).await;
    let first = env.first_entry(vec![BTreeSet::from([1, 2])]);
    env.append(Vote::new_committed(1, 2), None, first, None).await.expect("appended");
    env
}

async fn append_pipelined(env: &TestEnv, previous: u64, index: u64) -> Result<Response<Frame>, Status> {
    let mut request = env.append_request(&AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(1, 2),
        prev_log_id: Some(id(previous)),
        entries: vec![unknown_entry(id(index))],
        leader_commit: None,
    });
    request.get_mut().flags = Some(AppendFlags { is_pipelined: true, ..AppendFlags::default() });
    // Every other append has the form of 0.5.0.
    if index.is_multiple_of(2) {
        request.get_mut().flags = None;
        request.metadata_mut().insert("quorate-pipelined", 1.into());
    }
    env.service.append(request).await
}

#[tokio::test]
async fn appends_that_arrive_in_reverse_order_are_all_accepted() {
    let env = follower().await;
    let calls = (1..=5).rev().map(|index| append_pipelined(&env, index - 1, index));
    for response in futures::future::join_all(calls).await {
        let response = response.expect("a response");
        assert!(response.metadata().contains_key("quorate-orders-appends"), "0.5.0 needs it");
        let body: AppendResponse = rmp_serde::from_slice(&response.get_ref().body).expect("decode");
        assert_eq!(body, AppendResponse::Success);
    }
    env.raft.shutdown().await;
}

#[tokio::test]
async fn a_pipelined_append_is_validated() {
    let env = follower().await;
    let rejection = append_pipelined(&env, 7, 9).await.expect_err("entry 9 cannot follow entry 7");
    assert_eq!(rejection.code(), Code::InvalidArgument);
    env.raft.shutdown().await;
}
