//! Tests of delegated steps. A node fences or unfences only for a recovery that the requesting leader still owns.

use std::sync::Arc;

use tokio::time::Duration;

use super::fake_ports::{FakePorts, start};
use crate::{actors, base::ports::Delegation, exchange::peer::PeerHandler};
use quorate_core::{
    replicated::{Change, Ending, Outcome, RecoveryKind},
    samples,
    step::{Action, Step, StepEnd},
};
use quorate_model::{gtid::GtidSet, server::Flavor};

/// Returns node 1 as a follower of node 2 in term 2, and the id of a failover that node 2 has started.
fn follower() -> (Arc<FakePorts>, PeerHandler, u64) {
    let fakes = FakePorts::new();
    fakes.set_leader(2, 2);
    let handler = actors::start(fakes.ports()).peer_handler;
    let Outcome::Done { id, .. } =
        fakes.commit(Change::StartRecovery(Box::new(start(RecoveryKind::Failover))))
    else {
        panic!("not started")
    };
    (fakes, handler, id)
}

/// Returns the request of the leader of `term` to fence the recovery's old primary.
fn fence(fakes: &FakePorts, recovery: u64, term: u64) -> Delegation {
    let target = fakes.recovery(recovery).old_primary;
    let step = Step::new(target, Action::Fence);
    Delegation { recovery, term, step, within: Duration::from_secs(1) }
}

/// Asserts that the delegation is refused with a message containing `expected`, and that no step was started.
async fn assert_refused(fakes: &FakePorts, handler: &PeerHandler, delegation: Delegation, expected: &str) {
    let end = handler.delegate(delegation).await;
    assert!(
        matches!(&end, StepEnd::Refused { why } if why.contains(expected)),
        "{end} instead of {expected:?}"
    );
    assert_eq!(fakes.started_work().0, Vec::<String>::new());
}

fn abort(recovery: u64) -> Change {
    Change::BeginUndo { recovery, why: "cancelled by the client".into(), fence_unknown: false }
}

#[tokio::test(start_paused = true)]
async fn the_fence_of_a_running_recovery_is_sent() {
    let (fakes, handler, id) = follower();
    handler.delegate(fence(&fakes, id, 2)).await;
    assert_eq!(fakes.started_work().0, [format!("fence of {id} in term 2")]);
}

/// Requests from both an earlier and a later term than the owner's are refused.
#[tokio::test(start_paused = true)]
async fn a_fence_is_refused_if_the_requester_does_not_own_the_recovery() {
    let (fakes, handler, id) = follower();
    for term in [1, 3] {
        assert_refused(&fakes, &handler, fence(&fakes, id, term), "belongs to term 2").await;
    }
    fakes.set_leader(3, 3);
    let taken = fakes.commit(Change::TakeOver { recovery: id, evidence: vec![] });
    assert!(matches!(taken, Outcome::Done { .. }), "{taken:?}");
    assert_refused(&fakes, &handler, fence(&fakes, id, 2), "belongs to term 3").await;
}

#[tokio::test(start_paused = true)]
async fn a_fence_is_refused_for_an_aborted_or_finished_recovery() {
    let (fakes, handler, id) = follower();
    let delegation = fence(&fakes, id, 2);
    assert!(matches!(fakes.commit(abort(id)), Outcome::Done { .. }));
    assert_refused(&fakes, &handler, delegation.clone(), "was aborted").await;
    let finish = Change::FinishRecovery {
        recovery: id,
        ending: Ending::Cancelled,
        reason: "undone".into(),
        left_behind: vec![],
        repointed: vec![],
        candidate_open: false,
    };
    assert!(matches!(fakes.commit(finish), Outcome::Done { .. }));
    assert_refused(&fakes, &handler, delegation, "is not running").await;
}

/// The recovery is aborted while this node opens its session and waits for the read barrier.
#[tokio::test(start_paused = true)]
async fn a_fence_is_refused_if_the_recovery_is_aborted_meanwhile() {
    let (fakes, handler, id) = follower();
    fakes.commit_after("read_barrier", abort(id));
    assert_refused(&fakes, &handler, fence(&fakes, id, 2), "was aborted").await;
}

#[tokio::test(start_paused = true)]
async fn nothing_but_the_fence_of_the_old_primary_is_delegated() {
    let (fakes, handler, id) = follower();
    let fence = fence(&fakes, id, 2);
    let another = Step { target: samples::member(Flavor::MySql, 2).target(), ..fence.step.clone() };
    let writable = Step {
        action: Action::MakeWritable { must_hold: GtidSet::empty(Flavor::MySql) },
        ..fence.step.clone()
    };
    for step in [another, writable] {
        let delegation = Delegation { step, ..fence.clone() };
        assert_refused(&fakes, &handler, delegation, "only the fence of the old primary").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_fence_is_refused_until_the_recovery_is_applied_locally() {
    let (fakes, handler, id) = follower();
    let delegation = Delegation { recovery: id + 1, ..fence(&fakes, id, 2) };
    assert_refused(&fakes, &handler, delegation, "has not applied").await;
}

#[tokio::test(start_paused = true)]
async fn the_fence_is_lifted_for_the_leader_only_in_a_rollback() {
    let (fakes, handler, id) = follower();
    let mut unfence = fence(&fakes, id, 2);
    unfence.step.action = Action::Unfence { semi_sync_acks: None, must_hold: GtidSet::empty(Flavor::MySql) };
    assert_refused(&fakes, &handler, unfence.clone(), "its removal in a rollback").await;
    assert!(matches!(fakes.commit(abort(id)), Outcome::Done { .. }));
    // The fake server never ends this step.
    drop(tokio::time::timeout(Duration::from_secs(1), handler.delegate(unfence)).await);
    assert_eq!(fakes.started_work().0, [format!("unfence of {id} in term 2")]);
}
