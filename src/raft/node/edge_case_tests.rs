//! Tests of rare states: an entry that cannot be decoded, an interrupted change of voters, a stalled snapshot
//! transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::server::TcpIncoming;

use super::Raft;
use super::test_env::{DEADLINE, TestEnv, eventually, node_two, unknown_entry};
use crate::GrpcService;
use crate::error::OpenError;
use crate::gate::LocalIdentity;
use crate::options::Options;
use crate::types::{LogId, Vote};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_before_a_command_it_does_not_understand() {
    let env = TestEnv::start(|_| {}).await;
    let (first, undecodable) = (LogId::new_term_index(1, 0), LogId::new_term_index(1, 1));
    let leader = Vote::new_committed(1, 2);
    let members = env.first_entry(vec![BTreeSet::from([1, 2])]);
    env.append(leader, None, members, Some(first)).await.expect("node 1 joins the group");

    // The node stores an entry that it cannot decode, because the group may need its copy.
    env.append(leader, Some(first), unknown_entry(undecodable), Some(first)).await.expect("stored");
    assert_eq!(*env.raft.applied().borrow(), 0);
    // This commits the entry. The node may stop before it responds.
    let _ = env
        .append(leader, Some(undecodable), unknown_entry(LogId::new_term_index(1, 2)), Some(undecodable))
        .await;
    let reason = tokio::time::timeout(DEADLINE, env.raft.stopped()).await.expect("the node stops");
    assert_eq!(env.raft.status().stopped.as_ref(), Some(&reason));
    assert_eq!(env.raft.leadership().borrow().leader, None, "a stopped node reports no leader");
    assert!(reason.contains("77.7.7"), "the reason names the required version: {reason}");
    assert_eq!(*env.raft.applied().borrow(), 0, "nothing was skipped");

    env.raft.shutdown().await;
    let Err(error) = Raft::open(env.options.clone()).await else { panic!("opened") };
    assert!(matches!(error, OpenError::Start { .. }) && error.to_string().contains("77.7.7"), "{error}");
}

/// After a caller abandons `shutdown`, later calls on openraft's handle panic. The stop reason must still be
/// published.
#[tokio::test]
async fn stop_reason_is_published_after_an_abandoned_shutdown() {
    let env = TestEnv::start(|_| {}).await;
    // The runtime has one thread, so openraft's core sees the request only after it has been abandoned.
    assert!(env.raft.openraft().shutdown().now_or_never().is_none());
    let reason =
        tokio::time::timeout(DEADLINE, env.raft.stopped()).await.expect("the stop reason is published");
    assert_eq!(reason, "raft stopped");
    assert!(!env.raft.leadership().borrow().is_leader);
    env.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_with_a_mismatched_identity_are_rejected() {
    let mut env = TestEnv::start(|_| {}).await;
    let own_incarnation = env.raft.incarnation().to_owned();
    let first = LogId::new_term_index(1, 0);
    let members = env.first_entry(vec![BTreeSet::from([1, 2])]);
    env.append(Vote::new_committed(1, 2), None, members, Some(first)).await.expect("node 1 joins the group");
    // The membership is in effect as soon as the response arrives. The leader is published a moment later.
    assert!(env.raft.membership().voters.contains(&2));
    eventually("node 2 leads", || (env.raft.leadership().borrow().term == 1).then_some(())).await;

    let mismatches = [
        (
            "another group",
            LocalIdentity { group: "prod".to_owned(), ..node_two() },
            1,
            own_incarnation.as_str(),
        ),
        ("another generation", LocalIdentity { generation: 2.into(), ..node_two() }, 1, &own_incarnation),
        ("no generation", LocalIdentity { generation: 0.into(), ..node_two() }, 1, &own_incarnation),
        (
            "a wiped caller",
            LocalIdentity { incarnation: "wiped".to_owned(), ..node_two() },
            1,
            &own_incarnation,
        ),
        ("for another node", node_two(), 3, &own_incarnation),
        ("for an earlier incarnation of this node", node_two(), 1, "gone"),
    ];
    for (name, caller, callee, incarnation) in mismatches {
        env.set_identities(caller, callee, incarnation);
        let refused = env.vote(Vote::new(9, 2), LogId::new_term_index(9, 9)).await;
        assert_eq!(refused.expect_err(name).code(), tonic::Code::FailedPrecondition, "{name}");
        let entry = unknown_entry(LogId::new_term_index(9, 1));
        let refused = env.append(Vote::new_committed(9, 2), Some(first), entry, None).await;
        assert_eq!(refused.expect_err(name).code(), tonic::Code::FailedPrecondition, "{name}");
    }
    assert_eq!(env.raft.leadership().borrow().term, 1);
    assert_eq!(env.raft.status().last_log, Some(0));

    // The same request succeeds with the right identity, so the identity was the cause of the rejections.
    env.set_identities(node_two(), 1, &own_incarnation);
    env.vote(Vote::new(9, 2), LogId::new_term_index(9, 9)).await.expect("answered");
    eventually("the vote is given", || (env.raft.leadership().borrow().term == 9).then_some(())).await;
    env.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_voters_left_half_done_is_finished_by_the_next_leader() {
    let env = TestEnv::start(|_| {}).await;
    // From {1} to {1} is the smallest joint consensus, and node 1 can complete it alone.
    let joint_entry = env.first_entry(vec![BTreeSet::from([1]), BTreeSet::from([1])]);
    env.append(Vote::new_committed(1, 2), None, joint_entry, None).await.expect("appended");
    eventually("node 1 leads", || env.raft.leadership().borrow().is_leader.then_some(())).await;
    // The log holds the joint entry, the new leader's blank entry, and the final entry.
    eventually("the change is finished", || {
        let done = !env.raft.membership().changing && env.raft.status().last_log >= Some(2);
        done.then_some(())
    })
    .await;
    env.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_snapshot_does_not_block_heartbeats_and_large_snapshot_arrives() {
    let folder = tempfile::tempdir().expect("tempdir");
    let leader = serve(Options::new(1, "test", folder.path().join("1")), None).await;
    leader.init(BTreeMap::from([(1, leader.own_info())])).await.expect("init");
    eventually("node 1 leads", || leader.leadership().borrow().is_leader.then_some(())).await;

    // Add about 20 MB of state and purge the log, so that only a snapshot can transfer it.
    leader.inner.applied.pad_for_test(200_000);
    let last = eventually("something is applied", || leader.status().applied).await;
    leader.openraft().trigger().snapshot().await.expect("snapshot");
    eventually("a snapshot is made", || leader.status().snapshot.filter(|index| *index >= last)).await;
    leader.openraft().trigger().purge_log(last).await.expect("purge");
    eventually("the log is purged", || leader.status().purged.filter(|index| *index >= last)).await;

    let hold = Arc::new(Hold::default());
    let learner = serve(Options::new(2, "test", folder.path().join("2")), Some(hold.clone())).await;
    leader.add_learner(2, learner.own_info()).await.expect("added");
    // The stalled call reads nothing, so its connection fills up. Heartbeats must use another connection.
    eventually("the snapshot is under way", || hold.stalled.load(Ordering::SeqCst).then_some(())).await;
    for _ in 0..20 {
        eventually("heartbeats are answered meanwhile", || {
            let age = leader.status().peers.get(&2)?.answered?;
            (age < Duration::from_millis(100)).then_some(())
        })
        .await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(learner.status().snapshot, None, "the snapshot transfer should still be stalled");
    hold.released.store(true, Ordering::SeqCst);
    hold.on_release.notify_waiters();
    eventually("the snapshot arrives", || learner.status().snapshot.filter(|index| *index >= last)).await;
    assert_eq!(
        learner.inner.applied.recorded_incarnation(200_000),
        leader.inner.applied.recorded_incarnation(200_000)
    );
    leader.shutdown().await;
    learner.shutdown().await;
}

/// Opens and serves a node. Snapshot calls to it stall until `hold` is released.
async fn serve(mut options: Options, hold: Option<Arc<Hold>>) -> Raft {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    options.node_addr = listener.local_addr().expect("address").to_string();
    options.free_bytes_min = 0;
    let raft = Raft::open(options).await.expect("open");
    let service = StallingService { inner: raft.grpc_service(), hold };
    let router = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
    raft
}

/// A latch that holds calls until the test releases it.
#[derive(Default)]
struct Hold {
    stalled: AtomicBool,
    released: AtomicBool,
    on_release: Notify,
}

#[derive(Clone)]
struct StallingService {
    inner: GrpcService,
    hold: Option<Arc<Hold>>,
}

impl NamedService for StallingService {
    const NAME: &'static str = GrpcService::NAME;
}

impl Service<http::Request<Body>> for StallingService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let hold = self.hold.clone().filter(|_| request.uri().path().ends_with("/Snapshot"));
        let mut inner = self.inner.clone();
        Box::pin(async move {
            if let Some(hold) = hold {
                hold.stalled.store(true, Ordering::SeqCst);
                let go = hold.on_release.notified();
                if !hold.released.load(Ordering::SeqCst) {
                    go.await;
                }
            }
            inner.call(request).await
        })
    }
}
