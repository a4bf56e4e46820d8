//! Tests the election that starts when the leader's port refuses connections, or the leader is silent.

use crate::support::{Group, command, eventually};

/// Stops the leader and `others` followers, and returns the next leader. Pre-votes are blocked, so no election can
/// start through a timeout.
async fn replace_leader(group: &mut Group, others: u64) -> u64 {
    let (leader, size) = (group.leader().await, group.nodes.len() as u64);
    group.links.block("PreVote");
    for nth in (0..=others).rev() {
        group.stop((leader + nth - 1) % size + 1).await;
    }
    group.leader().await
}

#[tokio::test]
async fn a_dead_leader_is_replaced_without_a_timeout() {
    for (size, others) in [(3, 0), (5, 1)] {
        let mut group = Group::running_wan(size, |_| {}).await;
        let before = group.commit(1).await;
        for id in 1..=size {
            group.applied(id, before.index).await;
        }
        replace_leader(&mut group, others).await;
        assert!(group.commit(2).await.term > before.term);
        group.stop_all().await;
    }
}

#[tokio::test]
async fn the_follower_with_the_longer_log_takes_over_and_the_other_catches_up() {
    let mut group = Group::running_wan(3, |_| {}).await;
    let leader = group.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (behind, ahead) = (followers[0], followers[1]);
    // The log is longer than one message, so the next leader's search for its end takes several steps.
    futures::future::join_all((0..600).map(|at_ms| group.raft(leader).propose(command(at_ms)))).await;
    group.applied(behind, group.commit(600).await.index).await;
    group.links.block_between(leader, behind, "Append");
    group.applied(ahead, group.commit(601).await.index).await;

    assert_eq!(replace_leader(&mut group, 0).await, ahead);
    group.applied(behind, group.commit(602).await.index).await;
    assert_eq!(group.raft(behind).state_hash().await, group.raft(ahead).state_hash().await);
    group.stop_all().await;
}

#[tokio::test]
async fn one_refused_follower_does_not_depose_the_leader() {
    let mut group = Group::running_wan(3, |_| {}).await;
    let before = group.commit(1).await;
    let leader = group.leader().await;
    let follower = leader % 3 + 1;
    group.applied(follower, before.index).await;
    // The other follower must be connected before the port closes.
    let third = follower % 3 + 1;
    eventually("both followers watch the leader", || async {
        [follower, third].iter().all(|id| group.links.has_called(*id, "WatchLeader")).then_some(())
    })
    .await;

    group.stop(follower).await;
    group.refuse_new_connections(leader).await;
    group.start(follower).await;
    eventually("the refused follower's poll has ended", || async {
        (group.links.calls("PollLeader ended") > 0).then_some(())
    })
    .await;
    let after = group.commit(2).await;
    group.applied(follower, after.index).await;
    assert_eq!(after.term, before.term);
    group.stop_all().await;
}

#[tokio::test]
async fn a_leader_that_is_silent_to_a_majority_is_replaced_without_a_timeout() {
    let mut group = Group::running_wan(3, |_| {}).await;
    let before = group.commit(1).await;
    let leader = group.leader().await;
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    group.links.block("PreVote");
    group.links.isolate(leader, [first]);
    eventually("the first follower's poll has ended", || async {
        (group.links.calls("PollLeader ended") > 0).then_some(())
    })
    .await;
    assert_eq!(group.commit(2).await.term, before.term, "one follower does not depose the leader");

    group.links.isolate(leader, [second]);
    eventually("the follower with the longer log commits", || async {
        group.raft(second).propose(command(3)).await.ok()
    })
    .await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_round_trip_longer_than_the_lease_still_allows_elections_and_commits() {
    let mut group = Group::running(3, |_| {}).await;
    group.links.delay(std::time::Duration::from_millis(350));
    group.stop(group.leader().await).await;
    let first = group.commit(10).await;
    assert!(group.commit(20).await.index > first.index);
    group.stop_all().await;
}

/// A leader on a busy machine is late again and again. Without their patience, the followers would elect within 0.9 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_wait_longer_for_a_leader_that_has_often_been_late() {
    let mut group = Group::running(3, |_| {}).await;
    let term_of = |id: u64| group.raft(id).leadership().borrow().term;
    let others = |leader: u64| (1..=3).filter(move |id| *id != leader);
    let (leader, term, heard_at) = crate::support::eventually("a leader is late three times", || async {
        let (term, leader) = (group.commit(10).await.term, group.leader().await);
        let mut heard_at = std::time::Instant::now();
        for _ in 0..3 {
            group.links.isolate(leader, others(leader));
            tokio::time::sleep(std::time::Duration::from_millis(350)).await;
            group.links.heal();
            heard_at = std::time::Instant::now();
            let index = group.commit(20).await.index;
            for id in others(leader) {
                group.applied(id, index).await;
            }
        }
        (1..=3).all(|id| term_of(id) == term).then_some((leader, term, heard_at))
    })
    .await;
    group.links.isolate(leader, others(leader));
    let has_elected = || async { others(leader).any(|id| term_of(id) > term).then_some(()) };
    crate::support::eventually("the followers elect", has_elected).await;
    assert!(heard_at.elapsed().as_millis() >= 1_300, "{:?}", heard_at.elapsed());
    group.links.heal();
    group.stop_all().await;
}
