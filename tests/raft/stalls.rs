//! Tests disks on which syncs stall.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_raft::DurableSync;

use crate::support::{Group, eventually};

/// A node's disk, on which a test can block all syncs.
#[derive(Default)]
struct StallableDisk {
    held: Mutex<bool>,
    released: Condvar,
}

impl StallableDisk {
    fn hold(&self, held: bool) {
        *self.held.lock().expect("held") = held;
        self.released.notify_all();
    }
}

impl DurableSync for StallableDisk {
    fn sync(&self, _folder: &Path, file: &File) -> io::Result<()> {
        let held = self.held.lock().expect("held");
        drop(self.released.wait_while(held, |held| *held).expect("held"));
        file.sync_data()
    }

    fn promised(&self, _: &'static str) {}
}

/// A short stall is harmless, because the followers form a quorum. A lasting stall makes the leader step
/// down, even though its heartbeats do not wait for the disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_stalls_for_good_gives_its_office_up() {
    let disks: Vec<Arc<StallableDisk>> = (0..3).map(|_| Arc::default()).collect();
    let node_disks = disks.clone();
    let mut group = Group::running(3, move |options| {
        options.sync = node_disks[options.node_id as usize - 1].clone();
    })
    .await;
    group.commit(10).await;
    let leader = group.leader().await;
    let term = group.raft(leader).leadership().borrow().term;
    let disk = &disks[leader as usize - 1];
    for round in 0..3 {
        disk.hold(true);
        let committed = group.raft(leader).propose(crate::support::command(20 + round)).await;
        committed.expect("the others make a majority");
        tokio::time::sleep(Duration::from_millis(400)).await;
        disk.hold(false);
        group.commit(30 + round).await;
    }
    assert_eq!(group.raft(leader).leadership().borrow().term, term, "a short stall caused an election");

    disk.hold(true);
    let stalled_leader = group.raft(leader).clone();
    let proposed = tokio::spawn(async move { stalled_leader.propose(crate::support::command(40)).await });
    let next = eventually("another node is the leader", || async {
        let next = group.leader().await;
        (next != leader).then_some(next)
    })
    .await;
    group.commit(50).await;
    disk.hold(false);
    proposed.await.expect("joined").ok();
    let index = group.commit(60).await.index;
    group.applied(leader, index).await;
    assert!(group.raft(next).leadership().borrow().term > term);
    group.stop_all().await;
}

/// The milliseconds that each sync takes.
#[derive(Default)]
struct SlowDisk(AtomicU64);

impl DurableSync for SlowDisk {
    fn sync(&self, _folder: &Path, _file: &File) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(self.0.load(Ordering::Relaxed)));
        Ok(())
    }

    fn promised(&self, _: &'static str) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_whose_disks_are_all_slow_elect_a_leader_in_a_few_terms() {
    let disk = Arc::<SlowDisk>::default();
    let shared = disk.clone();
    let mut group = Group::running(3, move |options| options.sync = shared.clone()).await;
    let before = group.commit(10).await;
    disk.0.store(600, Ordering::Relaxed);
    group.stop(group.leader().await).await;
    let after = group.commit(20).await;
    assert!(after.term <= before.term + 6, "from term {} to {}", before.term, after.term);
    disk.0.store(0, Ordering::Relaxed);
    group.stop_all().await;
}
