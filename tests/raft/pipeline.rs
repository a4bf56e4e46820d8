//! Tests pipelined appends and read barriers.

use quorate_raft::ReadError;

use crate::support::{Group, command, eventually};

#[tokio::test]
async fn proposals_reach_the_followers_before_earlier_ones_are_acknowledged() {
    let mut group = Group::running_wan(3, |_| {}).await;
    let first = group.commit(1).await.index;
    let leader = group.leader().await;
    let follower = leader % 3 + 1;
    group.applied(follower, first).await;

    group.links.hold_responses(true);
    let before = group.links.calls("pipelined");
    let mut proposals = Vec::new();
    for nth in 1..=4 {
        let raft = group.raft(leader).clone();
        proposals.push(tokio::spawn(async move { raft.propose(command(10 + nth)).await }));
        eventually("the follower has the entry", || async {
            (group.raft(follower).status().last_log >= Some(first + nth)).then_some(())
        })
        .await;
    }
    assert!(group.links.calls("pipelined") > before);
    assert_eq!(*group.raft(leader).applied().borrow(), first, "nothing has been acknowledged");

    group.links.hold_responses(false);
    for (proposal, nth) in proposals.into_iter().zip(1..) {
        assert_eq!(proposal.await.expect("joined").expect("committed").index, first + nth);
    }
    group.applied(follower, first + 4).await;
    group.stop_all().await;
}

#[tokio::test]
async fn a_read_barrier_does_not_trust_a_valid_lease() {
    let mut group = Group::running(3, |_| {}).await;
    group.commit(1).await;
    let leader = group.leader().await;
    group.links.isolate(leader, 1..=3);
    let result = group.raft(leader).read_barrier().await;
    assert!(matches!(result, Err(ReadError::NoQuorum | ReadError::NoLeader)), "{result:?}");
    group.stop_all().await;
}
