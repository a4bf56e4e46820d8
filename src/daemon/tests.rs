//! Tests of the node's tasks against fake ports, mainly of races between a commit and the task that learns of
//! it.

mod admission;
mod delegations;
mod fake_ports;
mod operations;
mod publisher;
mod refusals;
mod test_leader;
mod verdicts;

use tokio::{
    sync::oneshot,
    time::{Duration, Instant, timeout},
};

use self::fake_ports::{FakePorts, start};
use crate::{
    act::driver::{self, RecoveryHandle},
    actors,
    base::context::NodeContext,
    lead::leader::{Message, StartError},
};
use quorate_core::replicated::{Change, Outcome, RecoveryKind};
use quorate_raft::ProposeError;

/// Requests a switchover from the leader, as the API does for an operator.
async fn request_switchover(leader: &crate::lead::leader::LeaderHandle) -> Result<u64, StartError> {
    let (reply, response) = oneshot::channel();
    let start = Box::new(start(RecoveryKind::Switchover));
    let (by, request_id) = ("dba".to_owned(), Some("r1".to_owned()));
    leader.send(Message::Operator { start, by, request_id, reply }).await;
    response.await.expect("the leader replies")
}

/// A refusal would tell the operator that nothing was started, which may be false.
#[tokio::test(start_paused = true)]
async fn a_start_with_an_unknown_outcome_is_not_reported_as_refused() {
    let fakes = FakePorts::new();
    let actors = actors::start(fakes.ports());
    fakes.lose("start_recovery");
    let response = request_switchover(&actors.leader).await;
    assert!(matches!(response, Err(StartError::NotCommitted(ProposeError::Unknown { .. }))), "{response:?}");
}

/// P4. A client gets no response and retries its request in the node's next term. It gets the recovery that
/// the first request started, which belongs to the earlier term until it is taken over.
#[tokio::test(start_paused = true)]
async fn a_retried_request_does_not_resume_a_recovery_before_its_takeover() {
    let fakes = FakePorts::new();
    let actors = actors::start(fakes.ports());
    let first = request_switchover(&actors.leader).await.expect("started");
    fakes.wait_for_start(&format!("driver of {first} in term 1")).await;

    fakes.hold("take_over");
    fakes.become_leader(2);
    assert_eq!(request_switchover(&actors.leader).await, Ok(first));
    // Give any work that the retry triggered time to run.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (all, foreign) = fakes.started_work();
    assert!(foreign.is_empty(), "{foreign:?}");
    assert!(all.iter().all(|what| what.ends_with("in term 1")), "{all:?}");

    fakes.release();
    fakes.wait_for_start(&format!("driver of {first} in term 2")).await;
    assert_eq!(fakes.started_work().1, Vec::<String>::new());
    assert_eq!(fakes.recovery(first).owner, (fake_ports::ME, 2));
}

/// Commits the start of a failover and starts its driver in term 1.
fn start_failover(fakes: &std::sync::Arc<FakePorts>) -> (u64, RecoveryHandle) {
    let Outcome::Done { id, .. } =
        fakes.commit(Change::StartRecovery(Box::new(start(RecoveryKind::Failover))))
    else {
        panic!("not started")
    };
    let context = NodeContext::new(fakes.ports());
    (id, driver::drive(context, fakes.recovery(id), (1, Instant::now()), Default::default(), false))
}

/// P1. An undisturbed driver reaches the `promote` step.
#[tokio::test(start_paused = true)]
async fn a_recovery_owned_by_this_node_is_executed() {
    let fakes = FakePorts::new();
    let (id, _handle) = start_failover(&fakes);
    fakes.wait_for_start(&format!("promote of {id}")).await;
    assert_eq!(fakes.started_work().1, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_step_that_a_stall_interrupted_is_repeated() {
    let fakes = FakePorts::new();
    fakes.stall();
    let (id, _handle) = start_failover(&fakes);
    fakes.wait_for_start(&format!("promote of {id}")).await;
    let stops = fakes.ran().iter().filter(|name| *name == "stop_receiver").count();
    assert_eq!(stops, fakes.recovery(id).revoked.len() + 1);
}

/// P1. A recent confirmation of leadership covers only the sessions that were open then. After opening a new
/// session, the driver confirms leadership again.
#[tokio::test(start_paused = true)]
async fn leadership_is_confirmed_again_after_opening_a_session() {
    let fakes = FakePorts::new();
    fakes.require_new_sessions();
    let (_, mut handle) = start_failover(&fakes);
    fakes.set_leader(2, 2);
    let ended = timeout(Duration::from_secs(30), &mut handle.task).await;
    assert!(ended.is_ok(), "the driver is still running: {:?}", fakes.started_work());
    assert_eq!(fakes.ran(), Vec::<String>::new());

    let fakes = FakePorts::new();
    fakes.require_new_sessions();
    let (id, _handle) = self::start_failover(&fakes);
    fakes.wait_for_start(&format!("promote of {id}")).await;
}

/// P7. A stop that ran last would leave the replica without a receiver.
#[tokio::test(start_paused = true)]
async fn a_rollback_does_not_overtake_a_stop_that_waits_for_a_read_barrier() {
    let fakes = FakePorts::new();
    fakes.require_new_sessions();
    fakes.next_barrier_ms.store(100, std::sync::atomic::Ordering::Relaxed);
    let (id, handle) = start_failover(&fakes);
    tokio::time::sleep(Duration::from_millis(20)).await;
    let cancel = quorate_core::operation::promotion::Event::Cancel { why: "a test".into() };
    handle.events.send(cancel).await.expect("the driver runs");
    fakes.wait_for_start(&format!("start_receiver of {id}")).await;
    let ran = fakes.ran();
    let stops =
        ran.iter().take_while(|name| *name != "start_receiver").filter(|name| *name == "stop_receiver");
    assert_eq!(stops.count(), fakes.recovery(id).revoked.len(), "{ran:?}");
}

/// P1. Another node takes the recovery over right after the intent. The driver learns that its intent was
/// committed before it is stopped, and must not send another step.
#[tokio::test(start_paused = true)]
async fn a_driver_stops_as_soon_as_another_node_owns_the_recovery() {
    let fakes = FakePorts::new();
    let (id, mut handle) = start_failover(&fakes);
    fakes.commit_after("record_intent", Change::TakeOver { recovery: id, evidence: vec![] });
    let ended = timeout(Duration::from_secs(30), &mut handle.task).await;
    assert!(ended.is_ok(), "the driver is still running: {:?}", fakes.started_work());
    let (all, foreign) = fakes.started_work();
    assert_eq!(fakes.recovery(id).owner, (2, 2));
    assert!(all.iter().any(|what| what.starts_with("stop_receiver")), "{all:?}");
    assert!(foreign.is_empty(), "{foreign:?}");
}
