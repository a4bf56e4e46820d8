//! Tests incarnations (P9) and membership changes.

use std::collections::BTreeMap;
use std::fs;

use quorate_raft::{ChangeError, InitError, ProposeError};

use crate::support::{Group, command, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_has_no_vote_under_its_old_id_and_comes_back_under_a_new_one() {
    let mut group = Group::running(3, |_| {}).await;
    let before = group.commit(10).await;
    let leader = group.leader().await;
    let (wiped, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let old_incarnation = group.raft(wiped).incarnation().to_owned();
    group.stop(wiped).await;
    fs::remove_dir_all(group.options(wiped).data_dir).expect("wipe");
    group.start(wiped).await;
    assert_ne!(group.raft(wiped).incarnation(), old_incarnation);

    // Both the leader and the wiped node report the reason.
    eventually("the leader is refused by the wiped node", || async {
        let leader = group.leader().await;
        let trouble = group.raft(leader).status().peers.get(&wiped)?.error.clone()?;
        trouble.contains("wiped").then_some(())
    })
    .await;
    eventually("the wiped node reports the refused call", || async {
        group.raft(wiped).status().refused.filter(|refused| refused.contains("wiped"))
    })
    .await;
    assert_eq!(*group.raft(wiped).applied().borrow(), 0, "the wiped node received log entries");

    // With one of the other two nodes down there is no quorum, because the wiped node must not count.
    group.stop(other).await;
    eventually("the leader has no quorum", || async {
        match group.raft(leader).propose(command(11)).await {
            Ok(committed) => panic!("the wiped node helped to commit {committed:?}"),
            Err(error) => (error == ProposeError::NoQuorum).then_some(()),
        }
    })
    .await;
    assert!(group.raft(wiped).leadership().borrow().leader.is_none());
    // The wiped node cannot initialise a new group, with the others or alone, and no other node can
    // initialise one with it.
    let alone = BTreeMap::from([(wiped, group.raft(wiped).own_info())]);
    for members in [group.members(), alone] {
        let refused = group.raft(wiped).init(members).await;
        let Err(InitError::Failed { what }) = refused else { panic!("{refused:?}") };
        assert!(what.contains(&format!("quorate nodes replace {wiped} ")), "{what}");
    }
    group.start(4).await;
    let new_members = [wiped, 4].map(|id| (id, group.raft(id).own_info()));
    let refused = group.raft(4).init(BTreeMap::from(new_members)).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("wiped")));
    group.start(other).await;
    let later = group.commit(12).await;
    assert!(later.index > before.index);

    // The same id with the new directory is refused; a new id is not.
    let leader = group.leader().await;
    let info = group.raft(wiped).own_info();
    let refused = group.raft(leader).add_learner(wiped, info).await;
    assert!(matches!(refused, Err(ChangeError::Refused { .. })), "{refused:?}");
    group.stop(wiped).await;
    let info = group.raft(4).own_info();
    eventually("the wiped node is replaced", || async {
        let leader = group.leader().await;
        group.raft(leader).replace(wiped, 4, info.clone()).await.ok()
    })
    .await;
    let members = group.raft(group.leader().await).membership();
    assert!(members.voters.contains(&4) && !members.nodes.contains_key(&wiped), "{members:?}");
    assert!(!members.changing);

    // The new node counts towards the quorum: the group still commits with one of the old nodes down.
    group.stop(other).await;
    let committed = group.commit(20).await;
    group.applied(4, committed.index).await;
    assert_eq!(group.raft(4).read(|state| state.log_time_ms), 20);
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_is_never_used_twice() {
    let mut group = Group::running(3, |_| {}).await;
    group.commit(10).await;
    let leader = group.leader().await;
    let gone = leader % 3 + 1;
    eventually("the node is removed", || async { group.raft(leader).remove(gone).await.ok() }).await;
    group.stop(gone).await;
    fs::remove_dir_all(group.options(gone).data_dir).expect("wipe");
    group.start(gone).await;
    let leader = group.leader().await;
    let refused = group.raft(leader).add_learner(gone, group.raft(gone).own_info()).await;
    let ChangeError::Refused { what } = refused.expect_err("used before") else { panic!("not refused") };
    assert!(what.contains("never reused"), "{what}");
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_follows_then_votes_then_goes() {
    let mut group = Group::running(1, |_| {}).await;
    group.commit(10).await;
    for id in 2..=3 {
        group.start(id).await;
        let info = group.raft(id).own_info();
        group.raft(1).add_learner(id, info).await.expect("added");
        let committed = group.commit(10 + id).await;
        group.applied(id, committed.index).await;
        eventually("the learner has caught up", || async { group.raft(1).make_voter(id).await.ok() }).await;
    }
    let members = group.raft(1).membership();
    assert_eq!(members.voters.len(), 3);
    assert!(matches!(group.raft(1).make_voter(2).await, Err(ChangeError::Refused { .. })));
    assert!(matches!(group.raft(1).make_voter(7).await, Err(ChangeError::Refused { .. })));

    // The leader removes itself. Another node becomes the leader, and the group keeps working.
    let leader = group.leader().await;
    eventually("the leader is removed", || async {
        match group.raft(leader).remove(leader).await {
            Ok(()) | Err(ChangeError::NotLeader { .. }) => Some(()),
            Err(_) => None,
        }
    })
    .await;
    let gone = group.nodes.remove(&leader).expect("running");
    let committed = group.commit(30).await;
    assert!(!group.raft(group.leader().await).membership().nodes.contains_key(&leader));
    for id in group.nodes.keys() {
        group.applied(*id, committed.index).await;
    }
    gone.stop().await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_gives_the_quorum_or_the_leadership_to_dead_nodes() {
    let mut group = Group::running(3, |_| {}).await;
    group.start(4).await;
    let info = group.raft(4).own_info();
    group.raft(group.leader().await).add_learner(4, info).await.expect("added");
    let added = group.commit(10).await;
    group.applied(4, added.index).await;
    let dead = group.leader().await % 3 + 1;
    group.stop(dead).await;
    group.stop(4).await;
    for change in 0..4 {
        eventually("the change is refused", || async {
            let raft = group.raft(group.leader().await);
            let result = match change {
                0 => raft.remove(6 - dead - raft.node_id()).await,
                1 => raft.remove(raft.node_id()).await,
                2 => raft.make_voter(4).await,
                _ => raft.transfer_leader(dead).await,
            };
            matches!(result.expect_err("the change is unsafe"), ChangeError::Refused { .. }).then_some(())
        })
        .await;
    }
    eventually("the dead node is removed", || async {
        group.raft(group.leader().await).remove(dead).await.ok()
    })
    .await;
    group.commit(20).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moved_is_found_at_its_new_address() {
    let mut group = Group::running(3, |_| {}).await;
    group.commit(10).await;
    let moved = group.leader().await % 3 + 1;
    group.stop(moved).await;
    group.forget_address(moved);
    group.start(moved).await;
    let info = group.raft(moved).own_info();
    assert_ne!(group.raft(group.leader().await).membership().nodes[&moved], info);
    eventually("the node's address is changed", || async {
        let leader = group.leader().await;
        group.raft(leader).set_addresses(moved, info.clone()).await.ok()
    })
    .await;
    let committed = group.commit(20).await;
    group.applied(moved, committed.index).await;

    let mut other = info;
    other.incarnation = "another".to_owned();
    let leader = group.leader().await;
    assert!(matches!(group.raft(leader).set_addresses(moved, other).await, Err(ChangeError::Refused { .. })));
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_made_only_of_nodes_that_answer_as_named() {
    let mut group = Group::open(3, |_| {}).await;
    let mut wrong = group.members();
    wrong.get_mut(&2).expect("two").incarnation = "another".to_owned();
    assert!(matches!(group.raft(1).init(wrong).await, Err(InitError::OtherNode { node: 2, .. })));
    let mut swapped = group.members();
    let (two, three) = (swapped[&2].node_addr.clone(), swapped[&3].node_addr.clone());
    swapped.get_mut(&2).expect("two").node_addr = three;
    swapped.get_mut(&3).expect("three").node_addr = two;
    assert!(matches!(group.raft(1).init(swapped).await, Err(InitError::OtherNode { .. })));
    let mut without = group.members();
    without.remove(&1);
    assert!(matches!(group.raft(1).init(without).await, Err(InitError::NotThisNode { node: 1, .. })));
    let members = group.members();
    group.stop(3).await;
    assert!(matches!(group.raft(1).init(members.clone()).await, Err(InitError::Unreachable { node: 3, .. })));
    group.start(3).await;
    group.raft(1).init(members).await.expect("the failed attempts changed nothing");
    group.commit(1).await;
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_put_back_from_an_older_copy_does_not_take_the_leader_down() {
    let mut group = Group::running(3, |_| {}).await;
    let early = group.commit(10).await;
    let victim = group.leader().await % 3 + 1;
    group.applied(victim, early.index).await;
    group.stop(victim).await;
    let data_dir = group.options(victim).data_dir;
    let copy = group.folder.path().join("copy");
    copy_tree(&data_dir, &copy);
    group.start(victim).await;
    let late = group.commit(20).await;
    group.applied(victim, late.index).await;
    let leader = group.leader().await;
    eventually("the leader knows that the follower has the entry", || async {
        (group.raft(leader).status().peers.get(&victim)?.matched? >= late.index).then_some(())
    })
    .await;

    group.stop(victim).await;
    fs::remove_dir_all(&data_dir).expect("remove");
    copy_tree(&copy, &data_dir);
    group.start(victim).await;
    // Either the leader notices that acknowledged entries are gone, or an unplanned election happens first
    // and the next leader, which never saw the acknowledgements, sends them again. In neither case may a node
    // stop.
    crate::support::require_eventually("the loss is noticed or repaired", || async {
        let leader = group.leader().await;
        let peer = group.raft(leader).status().peers.remove(&victim)?;
        let noticed = peer.lacks_log.is_some_and(|evidence| evidence.contains("older copy"));
        (noticed || *group.raft(victim).applied().borrow() >= late.index).then_some(())
    })
    .await;
    group.commit(30).await;
    for id in 1..=3 {
        assert_eq!(group.raft(id).status().stopped, None, "node {id}");
    }
    group.stop_all().await;
}

fn copy_tree(from: &std::path::Path, to: &std::path::Path) {
    fs::create_dir_all(to).expect("mkdir");
    for entry in fs::read_dir(from).expect("list").map(|entry| entry.expect("entry").path()) {
        let target = to.join(entry.file_name().expect("name"));
        if entry.is_dir() {
            copy_tree(&entry, &target)
        } else {
            fs::copy(&entry, &target).map(drop).expect("copy")
        }
    }
}
