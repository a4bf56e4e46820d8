//! Tests elections, commits, restarts, partitions and snapshots with real nodes on loopback.

use quorate_raft::{ChangeError, InitError, ProposeError};

use crate::support::{Group, command, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_elect_commit_and_go_on_after_a_restart() {
    let mut group = Group::running(3, |_| {}).await;
    let first = group.commit(10).await;
    let second = group.commit(20).await;
    assert!(second.index > first.index);
    assert_eq!(second.term, group.raft(group.leader().await).leadership().borrow().term);
    for id in 1..=3 {
        group.applied(id, second.index).await;
        assert_eq!(group.raft(id).read(|state| state.log_time_ms), 20, "node {id}");
    }

    let incarnations: Vec<String> = (1..=3).map(|id| group.raft(id).incarnation().to_owned()).collect();
    group.stop_all().await;
    for id in 1..=3 {
        group.start(id).await;
        assert_eq!(group.raft(id).incarnation(), incarnations[id as usize - 1]);
    }
    let third = group.commit(30).await;
    assert!(third.index > second.index);
    assert!(third.term > second.term, "a restarted leader must win an election again");
    for id in 1..=3 {
        group.applied(id, third.index).await;
        assert_eq!(group.raft(id).read(|state| state.log_time_ms), 30, "node {id}");
    }
    // At the same log index all nodes have the same state, whether they replayed the log or applied it live.
    let before = common_state(&group).await;
    let fourth = group.commit(40).await;
    assert!(fourth.index > before.0);
    for id in 1..=3 {
        group.applied(id, fourth.index).await;
    }
    assert_ne!(common_state(&group).await.1, before.1);
    group.stop_all().await;
}

/// Waits until all nodes report the same log index, asserts that their state hashes are equal, and returns
/// both.
async fn common_state(group: &Group) -> (u64, String) {
    let hashes = crate::support::require_eventually("one log index on all nodes", || async {
        let mut hashes = Vec::new();
        for id in 1..=3 {
            hashes.push(group.raft(id).state_hash().await?);
        }
        hashes.iter().all(|(index, _)| *index == hashes[0].0).then_some(hashes)
    })
    .await;
    assert_eq!(hashes, vec![hashes[0].clone(); 3]);
    hashes[0].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_init_is_refused_wherever_it_is_tried() {
    let mut group = Group::running(3, |_| {}).await;
    let committed = group.commit(10).await;
    for id in 1..=3 {
        group.applied(id, committed.index).await;
        let refused = group.raft(id).init(group.members()).await;
        assert!(matches!(refused, Err(InitError::AlreadyInitialised { .. })), "node {id}: {refused:?}");
    }
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_reads_what_was_acknowledged_before() {
    let mut group = Group::running(3, |_| {}).await;
    for at_ms in 1..=50 {
        let committed = group.commit(at_ms).await;
        for id in 1..=3 {
            let reached =
                eventually("a read barrier", || async { group.raft(id).read_barrier().await.ok() }).await;
            assert!(reached >= committed.index, "node {id}");
            assert!(
                group.raft(id).read(|state| state.log_time_ms) >= at_ms,
                "node {id} returned a stale read"
            );
        }
    }
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_cut_off_refuses_while_the_others_go_on() {
    let mut group = Group::running(3, |_| {}).await;
    group.commit(10).await;
    let old = group.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    group.links.isolate(old, others.clone());

    // Once its lease has expired, the old leader refuses proposals before appending them, and cannot confirm
    // reads.
    eventually("the old leader refuses", || async {
        let refused = group.raft(old).propose(command(11)).await.expect_err("no majority");
        (refused == ProposeError::NoQuorum).then_some(())
    })
    .await;
    assert!(group.raft(old).read_barrier().await.is_err());

    let isolated = group.nodes.remove(&old).expect("old leader");
    let committed = group.commit(20).await;
    group.links.heal();
    group.nodes.insert(old, isolated);
    group.applied(old, committed.index).await;
    assert_eq!(group.raft(old).read(|state| state.log_time_ms), 20);
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_go_on_with_three() {
    let mut group = Group::running(5, |_| {}).await;
    group.commit(10).await;
    let leader = group.leader().await;
    let dead: Vec<u64> = [leader].into_iter().chain((1..=5).filter(|id| *id != leader).take(1)).collect();
    for id in &dead {
        group.stop(*id).await;
    }
    let committed = group.commit(20).await;
    for id in &dead {
        group.start(*id).await;
    }
    for id in 1..=5 {
        group.applied(id, committed.index).await;
    }
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_down_means_no_leader_and_no_commit() {
    let mut group = Group::running(3, |_| {}).await;
    group.commit(10).await;
    let leader = group.leader().await;
    let (left, dead): (Vec<u64>, Vec<u64>) = (1..=3).partition(|id| *id == leader);
    for id in &dead {
        group.stop(*id).await;
    }
    eventually("the last node refuses", || async {
        match group.raft(left[0]).propose(command(11)).await {
            Ok(committed) => panic!("committed alone: {committed:?}"),
            Err(error) => error.is_definite().then_some(()),
        }
    })
    .await;
    assert!(group.raft(left[0]).read_barrier().await.is_err());
    for id in &dead {
        group.start(*id).await;
    }
    group.commit(20).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leaders_office_is_handed_over_on_request() {
    let mut group = Group::running(3, |_| {}).await;
    for at_ms in 1..=5 {
        let committed = group.commit(at_ms).await;
        let from = group.leader().await;
        let to = from % 3 + 1;
        group.applied(to, committed.index).await;
        eventually("the leadership is transferred", || async {
            // Another node may have been elected in the meantime, so ask the current leader.
            let leader = group.leader().await;
            (leader == to || group.raft(leader).transfer_leader(to).await.is_ok()).then_some(())
        })
        .await;
    }
    let leader = group.leader().await;
    let follower = leader % 3 + 1;
    assert!(matches!(group.raft(follower).transfer_leader(leader).await, Err(ChangeError::NotLeader { .. })));
    assert!(matches!(group.raft(leader).transfer_leader(9).await, Err(ChangeError::Refused { .. })));
    group.stop_all().await;
}

/// The target of a transfer does not hear of it, and no other node gets a vote. Only the node that tried to transfer its
/// leadership can be the leader. Simulation tier B, seed 2634, covers this case.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_office_that_nobody_takes_is_given_up() {
    let mut group = Group::running(3, |_| {}).await;
    let before = group.commit(10).await;
    let leader = group.leader().await;
    group.links.block("TransferLeader");
    for (from, to) in
        [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)].into_iter().filter(|(from, _)| *from != leader)
    {
        group.links.block_between(from, to, "PreVote");
    }
    let end = group.raft(leader).transfer_leader(leader % 3 + 1).await;
    assert!(matches!(end, Err(ChangeError::Refused { .. })), "{end:?}");
    assert!(group.commit(12).await.term > before.term);
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_is_made_only_in_the_term_it_was_prepared_in() {
    let mut group = Group::running(3, |_| {}).await;
    let committed = group.commit(10).await;
    let leader = group.leader().await;
    let stale = group.raft(leader).propose_as_leader_of(committed.term - 1, command(11)).await;
    assert!(matches!(stale, Err(ProposeError::NotLeader { .. })), "{stale:?}");
    let follower = leader % 3 + 1;
    // The other follower may have made the majority.
    group.applied(follower, committed.index).await;
    let refused = group.raft(follower).propose(command(12)).await;
    assert_eq!(refused.expect_err("a follower"), ProposeError::NotLeader { leader: Some(leader) });
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_missed_what_was_compacted_gets_the_snapshot() {
    let mut group = Group::running(3, |options| {
        options.snapshot_every = 50;
        options.keep_behind_snapshot = 10;
    })
    .await;
    let missed = group.commit(1).await;
    let late = group.leader().await % 3 + 1;
    group.stop(late).await;
    let mut last = missed.index;
    for at_ms in 2..=600 {
        last = group.commit(at_ms).await.index;
    }
    for id in (1..=3).filter(|id| *id != late) {
        eventually("the log is compacted", || async {
            (group.raft(id).status().purged? > missed.index + 1).then_some(())
        })
        .await;
    }
    group.start(late).await;
    group.applied(late, last).await;
    assert_eq!(group.raft(late).read(|state| state.log_time_ms), 600);
    assert!(group.raft(late).status().snapshot.is_some_and(|snapshot| snapshot > missed.index));

    // The installed snapshot is durable: the follower still has it after a restart.
    group.stop_all().await;
    for id in 1..=3 {
        group.start(id).await;
    }
    group.applied(late, last).await;
    group.commit(601).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_stays_bounded_and_a_restart_short() {
    let mut group = Group::running(1, |options| {
        options.snapshot_every = 500;
        options.keep_behind_snapshot = 100;
    })
    .await;
    let raft = group.raft(1).clone();
    for round in 0..40u64 {
        let writes = (0..500).map(|nth| raft.propose(command(round * 500 + nth)));
        for written in futures::future::join_all(writes).await {
            written.expect("committed");
        }
    }
    let status = eventually("the log is compacted", || async {
        let status = raft.status();
        (status.last_log? - status.purged? < 2_000).then_some(status)
    })
    .await;
    let bytes = raft.disk_bytes().await.expect("open");
    assert!(bytes < 32 * 1024 * 1024, "{bytes} bytes for a few hundred entries");
    drop(raft);
    group.stop_all().await;
    group.start(1).await;
    group.applied(1, status.last_log.expect("log")).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_cut_off_asks_before_it_raises_its_term() {
    let mut group = Group::running(3, |_| {}).await;
    let committed = group.commit(10).await;
    let cut_off = group.leader().await % 3 + 1;
    group.applied(cut_off, committed.index).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != cut_off).collect();
    group.links.isolate(cut_off, others.clone());
    let term = group.raft(cut_off).leadership().borrow().term;
    // A follower calls its peers only to request votes. Once both calls have failed, its election timeout
    // must have expired.
    for other in &others {
        eventually("the follower's vote request fails", || async {
            group.raft(cut_off).status().peers.get(other)?.error.clone()
        })
        .await;
    }
    assert_eq!(
        group.raft(cut_off).leadership().borrow().term,
        term,
        "the follower raised its term despite pre-vote"
    );
    group.links.heal();
    let committed = group.commit(20).await;
    group.applied(cut_off, committed.index).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_reached_by_name_and_over_ipv6() {
    let mut group = Group::open(0, |options| {
        // Node 1 is reached by host name, the others by IP address.
        if options.node_id == 1 {
            options.node_addr = options.node_addr.replace("127.0.0.1", "localhost");
        }
    })
    .await;
    group.start(1).await;
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        group.host = std::net::Ipv6Addr::LOCALHOST.into();
    } else {
        println!("no IPv6 loopback here: only the name is tried");
    }
    group.start(2).await;
    group.start(3).await;
    group.raft(1).init(group.members()).await.expect("init");
    let committed = group.commit(10).await;
    for id in 1..=3 {
        group.applied(id, committed.index).await;
    }
    group.stop_all().await;
}
