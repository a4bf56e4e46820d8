//! Byzantine-peer tests. An invalid message from a member is rejected with a specific error, and the node
//! keeps running. The tests script the peer.

mod followers;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::{EntryPayload, Membership};
use proptest::prelude::*;
use serde::Serialize;
use tonic::{Code, Response, Status};

use super::test_env::{DEADLINE, TestEnv, eventually, unknown_entry};
use crate::types::{Entry, LogId, NodeInfo, Proposal, Types, Vote};
use quorate_proto::raft::v1::{AppendRequest, raft_server::Raft as _};
use test_support::corrupt::{cases, corruptions};

type Append = AppendEntriesRequest<Types>;

fn id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

fn blank(term: u64, index: u64) -> Entry {
    Entry::new(id(term, index), EntryPayload::Blank)
}

/// Builds a request from node 2, as leader of term 1, that follows the first entry.
fn append(entries: Vec<Entry>) -> Append {
    Append {
        vote: Vote::new_committed(1, 2),
        prev_log_id: Some(id(1, 0)),
        entries,
        leader_commit: Some(id(1, 0)),
    }
}

/// Builds a membership by decoding bytes, which bypasses most of openraft's checks. A message with a voter that has
/// no address does not even decode.
fn membership(configs: &[&[u64]], nodes: &[u64]) -> Membership<u64, NodeInfo> {
    #[derive(Serialize)]
    struct Raw {
        configs: Vec<BTreeSet<u64>>,
        nodes: BTreeMap<u64, NodeInfo>,
    }
    let raw = Raw {
        configs: configs.iter().map(|config| config.iter().copied().collect()).collect(),
        nodes: nodes.iter().map(|id| (*id, NodeInfo::default())).collect(),
    };
    rmp_serde::from_slice(&rmp_serde::to_vec_named(&raw).expect("encode"))
        .expect("openraft decodes the membership")
}

fn members(configs: &[&[u64]], nodes: &[u64]) -> Entry {
    Entry::new(id(1, 1), EntryPayload::Membership(membership(configs, nodes)))
}

/// Starts node 1 in a group with node 2, which is the leader of term 1.
async fn start_follower() -> TestEnv {
    let env = TestEnv::start(|_| {}).await;
    let first = env.first_entry(vec![BTreeSet::from([1, 2])]);
    env.append(Vote::new_committed(1, 2), None, first, Some(id(1, 0))).await.expect("node 1 joins the group");
    eventually("the first entry is applied", || env.raft.status().applied).await;
    eventually("its term is published", || (env.raft.leadership().borrow().term == 1).then_some(())).await;
    env
}

async fn assert_still_running(env: &TestEnv) {
    let last =
        env.raft.inner.shared.raft.metrics().borrow_watched().last_applied.expect("something is applied");
    let next = blank(99, last.index() + 1);
    let rpc = Append { vote: Vote::new_committed(99, 2), prev_log_id: Some(last), ..append(vec![next]) };
    env.service.append(env.append_request(&rpc)).await.expect("the node accepts a valid entry");
    assert_eq!(env.raft.status().stopped, None);
}

fn assert_rejected<T>(name: &str, response: Result<Response<T>, Status>, expected: &str) {
    let status = response.err().unwrap_or_else(|| panic!("{name}: the message was accepted"));
    assert_eq!(status.code(), Code::InvalidArgument, "{name}: {status}");
    assert!(
        status.message().contains(expected) && status.message().len() < 500,
        "{name}: {}",
        status.message()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_append_requests_are_rejected_with_a_reason() {
    let env = start_follower().await;
    let vote = |vote| Append { vote, ..append(vec![]) };
    let same_version =
        Entry::new(id(1, 1), EntryPayload::Normal(Proposal::raw(env!("CARGO_PKG_VERSION"), b"nonsense")));
    let huge = Entry::new(id(1, 1), EntryPayload::Normal(Proposal::raw("0", &vec![0; 2 << 20])));
    let cases = [
        ("not elected", vote(Vote::new(1, 2)), "acts as leader but was not elected"),
        (
            "names the receiver as leader",
            vote(Vote::new_committed(9, 1)),
            "node 2 sent a vote that names node 1",
        ),
        (
            "names a third node as leader",
            vote(Vote::new_committed(9, 3)),
            "node 2 sent a vote that names node 3",
        ),
        (
            "maximum term",
            vote(Vote::new_committed(u64::MAX, 2)),
            "term 18446744073709551615 is implausibly far ahead of this node's term 1",
        ),
        (
            "maximum index",
            Append { prev_log_id: Some(id(1, u64::MAX)), ..append(vec![]) },
            "log index 18446744073709551615",
        ),
        (
            "maximum committed index",
            Append { leader_commit: Some(id(1, u64::MAX)), ..append(vec![]) },
            "the committed entry has the implausible log index",
        ),
        (
            "committed in a later term",
            Append { leader_commit: Some(id(7, 0)), ..append(vec![]) },
            "the committed entry is from term 7, later than the message's term 1",
        ),
        ("a gap", append(vec![blank(1, 2)]), "entry 2 of term 1 does not follow 0 of term 1"),
        ("out of order", append(vec![blank(1, 2), blank(1, 1)]), "does not follow"),
        ("duplicate entry", append(vec![blank(1, 1), blank(1, 1)]), "entry 1 of term 1 does not follow 1"),
        ("decreasing term", append(vec![blank(1, 1), blank(0, 2)]), "entry 2 of term 0 does not follow"),
        (
            "entry from a later term",
            append(vec![blank(2, 1)]),
            "an entry is from term 2, later than the message's term 1",
        ),
        (
            "missing start of the log",
            Append { prev_log_id: None, ..append(vec![blank(1, 5)]) },
            "does not follow the start of the log",
        ),
        (
            "conflicts with a committed entry",
            Append { vote: Vote::new_committed(2, 2), prev_log_id: None, ..append(vec![blank(2, 0)]) },
            "log entry 0 differs from",
        ),
        ("no voters", append(vec![members(&[], &[1, 2])]), "has no voters"),
        ("empty voter set", append(vec![members(&[&[1, 2], &[]], &[1, 2])]), "the membership is invalid"),
        ("undecodable command", append(vec![same_version]), "cannot decode a command proposed by quorate"),
        ("a huge command", append(vec![huge]), "log entry 1: the command is too large"),
    ];
    for (name, rpc, expected) in cases {
        assert_rejected(name, env.service.append(env.append_request(&rpc)).await, expected);
        assert!(
            env.raft.status().refused.is_some_and(|reason| reason.contains(expected)),
            "{name} appears in the status"
        );
    }
    assert!(!env.raft.leadership().borrow().is_leader);
    assert_eq!(env.raft.status().last_log, Some(0));
    assert_still_running(&env).await;
    env.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_vote_and_transfer_requests_are_rejected_with_a_reason() {
    let env = start_follower().await;
    let cases = [
        (
            "elected already",
            VoteRequest::new(Vote::new_committed(9, 2), Some(id(1, 0))),
            "the candidate claims to be elected already",
        ),
        (
            "for node 1",
            VoteRequest::new(Vote::new(9, 1), Some(id(1, 0))),
            "node 2 sent a vote that names node 1",
        ),
        (
            "for node 3",
            VoteRequest::new(Vote::new(9, 3), Some(id(1, 0))),
            "node 2 sent a vote that names node 3",
        ),
        (
            "maximum term",
            VoteRequest::new(Vote::new(u64::MAX, 2), Some(id(1, 0))),
            "term 18446744073709551615",
        ),
        (
            "maximum index",
            VoteRequest::new(Vote::new(9, 2), Some(id(9, u64::MAX))),
            "implausible log index 18446744073709551615",
        ),
        (
            "log from a later term",
            VoteRequest::new(Vote::new(9, 2), Some(id(10, 5))),
            "from term 10, later than the message's term 9",
        ),
    ];
    for (name, mut rpc, expected) in cases {
        rpc.leadership_transfer_from = Some(Vote::new_committed(1, 2));
        let rpc = crate::messages::VoteMessage::new(&rpc);
        assert_rejected(name, env.service.vote(env.request(&rpc)).await, expected);
        assert_rejected(name, env.service.pre_vote(env.request(&rpc)).await, expected);
    }
    let transfer = |vote| TransferLeaderRequest::<Types>::new(vote, 1, Some(id(1, 0)));
    for (name, rpc, expected) in [
        ("not elected", transfer(Vote::new(1, 2)), "acts as leader but was not elected"),
        (
            "names a third node as leader",
            transfer(Vote::new_committed(1, 3)),
            "node 2 sent a vote that names node 3",
        ),
        ("maximum term", transfer(Vote::new_committed(u64::MAX, 2)), "term 18446744073709551615"),
    ] {
        assert_rejected(name, env.service.transfer_leader(env.request(&rpc)).await, expected);
    }
    assert_eq!(env.raft.leadership().borrow().term, 1, "no vote was given");
    assert_still_running(&env).await;
    env.raft.shutdown().await;
}

/// Sends corrupted frames of every kind. Each gets a response or an error. A frame that is still a valid
/// message from the leader may change the log, but none may stop the node.
#[test]
fn corrupted_frames_do_not_stop_the_node() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let env = runtime.block_on(start_follower());
    let info = NodeInfo { incarnation: "two".to_owned(), ..NodeInfo::default() };
    let nodes = BTreeMap::from([(1, env.raft.own_info()), (2, info)]);
    let change = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
    let entries =
        vec![unknown_entry(id(1, 1)), Entry::new(id(1, 2), EntryPayload::Membership(change)), blank(1, 3)];
    let rpc = Append { leader_commit: None, ..append(entries) };
    let frames = [
        rmp_serde::to_vec_named(&rpc).unwrap(),
        rmp_serde::to_vec_named(&append(vec![])).unwrap(),
        rmp_serde::to_vec_named(&VoteRequest::<Types>::new(Vote::new(1, 2), Some(id(1, 0)))).unwrap(),
        rmp_serde::to_vec_named(&TransferLeaderRequest::<Types>::new(
            Vote::new_committed(1, 2),
            3,
            Some(id(1, 0)),
        ))
        .unwrap(),
    ];
    proptest!(cases(200), |(frame_index in 0..4_usize, method in 0..4_usize, spoils in corruptions())| {
        let mut body = frames[frame_index].clone();
        spoils.iter().for_each(|spoil| spoil.apply(&mut body));
        let request = env.frame(body);
        let response = runtime.block_on(async {
            let service = env.service.clone();
            let call = async move {
                match method {
                    0 => service.append(request.map(|frame| AppendRequest { body: frame.body, flags: None })).await,
                    1 => service.vote(request).await,
                    2 => service.pre_vote(request).await,
                    _ => service.transfer_leader(request).await,
                }
            };
            tokio::time::timeout(DEADLINE, call).await.expect("the call returns")
        });
        if let Err(status) = response {
            prop_assert!(matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition), "{}", status);
        }
        prop_assert_eq!(env.raft.status().stopped, None);
    });
    runtime.block_on(async {
        // Node 2 leads again, in a term later than any that a corrupted frame set, and commits a new entry.
        let term = env.raft.leadership().borrow().term + 1;
        let first = id(1, 0);
        let rpc = Append {
            vote: Vote::new_committed(term, 2),
            prev_log_id: Some(first),
            entries: vec![blank(term, 1)],
            leader_commit: Some(id(term, 1)),
        };
        env.service.append(env.append_request(&rpc)).await.expect("the node accepts a valid entry");
        eventually("the entry is applied", || env.raft.status().applied.filter(|index| *index == 1)).await;
        env.raft.shutdown().await;
    });
}
