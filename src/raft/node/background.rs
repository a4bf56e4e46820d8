//! Background tasks that run beside openraft. They publish leadership changes, complete interrupted
//! membership changes, watch the leader's port, and give up leadership when the disk is nearly full or stalled.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Leadership, change, handover, moves, pacing, warm};
use crate::election::{LeaderFinding, LeaderWatcher};
use crate::error::ChangeError;
use crate::machine::StateMachine;
use crate::options::Options;
use crate::pace::Pace;
use crate::peers::Peers;
use crate::ports::Disk;
use crate::runtime;
use crate::store::Store;
use crate::types::Types;

/// Interval between checks of the free disk space.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of consecutive checks without a completed write after which the disk counts as stalled. By then,
/// proposals on this leader have timed out.
const STALL_CHECKS: u32 = 8;

pub(super) type Openraft = openraft::Raft<Types, StateMachine>;

/// Starts the tasks. They end when the returned set is dropped or Raft stops.
pub fn start(
    raft: &Openraft,
    peers: Arc<Peers>,
    finding: Arc<LeaderFinding>,
    options: &Options,
    (disk, store): (Arc<dyn Disk>, Weak<Store>),
    stopped: Arc<watch::Sender<Option<String>>>,
) -> (watch::Receiver<Leadership>, JoinSet<()>, Arc<LeaderEligibility>) {
    let (tx, rx) = watch::channel(Leadership::default());
    let mut tasks = JoinSet::new();
    let grace = options.profile.election_timeout_max() * 2;
    tasks.spawn(runtime::task(publish_leadership(
        raft.clone(),
        peers.clone(),
        tx,
        stopped,
        options.data_dir.clone(),
    )));
    tasks.spawn(runtime::task(finish_changes(raft.clone(), grace)));
    tasks.spawn(runtime::task(warm::keep_connections_open(raft.clone(), peers.clone())));
    tasks.spawn(runtime::task(moves::record_moves(raft.clone(), peers.clone())));
    let watcher = LeaderWatcher {
        raft: raft.clone(),
        peers: peers.clone(),
        finding: finding.clone(),
        profile: options.profile,
    };
    tasks.spawn(runtime::task(watcher.run()));
    let eligibility = Arc::new(LeaderEligibility {
        finding,
        raft: raft.clone(),
        has_free_space: true.into(),
        has_reserve: true.into(),
        is_last_resort: false.into(),
        fit_voters: Mutex::default(),
        disk_responsive: true.into(),
        is_held: false.into(),
    });
    tasks.spawn(runtime::task(pacing::run(raft.clone(), peers.clone(), eligibility.clone())));
    tasks.spawn(runtime::task(watch_free_space(
        eligibility.clone(),
        disk,
        (options.free_bytes_min / 2, options.reserve_bytes()),
        grace,
    )));
    tasks.spawn(runtime::task(watch_stalls(eligibility.clone(), store, peers.pace.clone(), grace)));
    (rx, tasks, eligibility)
}

/// Copies leadership changes into a separate watch, so that no openraft type leaves this module, and passes
/// new member addresses to `peers`. When Raft stops, clears the leader and publishes the reason.
async fn publish_leadership(
    raft: Openraft,
    peers: Arc<Peers>,
    tx: watch::Sender<Leadership>,
    stopped: Arc<watch::Sender<Option<String>>>,
    folder: PathBuf,
) {
    let mut metrics = raft.server_metrics();
    let me = *raft.node_id();
    let mut membership_id = None;
    loop {
        let now = {
            let current = metrics.borrow_watched();
            if membership_id != *current.membership_config.log_id() {
                membership_id = *current.membership_config.log_id();
                peers.set_members(
                    current.membership_config.nodes().map(|(id, node)| (*id, node.clone())).collect(),
                );
            }
            let is_leader = current.state.is_leader() && current.current_leader == Some(me);
            Leadership { term: current.vote.leader_id.term, leader: current.current_leader, is_leader }
        };
        tx.send_if_modified(|last| std::mem::replace(last, now) != now);
        if metrics.changed().await.is_err() {
            break;
        }
    }
    // Read the error from the final metrics instead of calling into openraft. If a caller abandons a call
    // while openraft is stopping, every later call panics, and the reason would never be published. The
    // metrics hold no error if openraft itself panicked.
    let last = raft.metrics().borrow_watched().running_state.clone();
    let fatal = last.err().unwrap_or(Fatal::Panicked);
    let reason = stop_reason(&fatal.to_string(), &folder);
    tx.send_modify(|last| *last = Leadership { leader: None, is_leader: false, ..*last });
    stopped.send_if_modified(|published| published.is_none() && published.replace(reason).is_none());
}

/// Returns openraft's error. For a storage failure, adds the data directory and, if the disk is full, what to
/// do.
fn stop_reason(fatal: &str, folder: &Path) -> String {
    if !fatal.contains("io::error::Error") {
        return fatal.to_owned();
    }
    let folder = folder.display();
    match fatal.contains("StorageFull") {
        true => format!(
            "data directory {folder}: the disk is full; free some space and restart this node. No \
             acknowledged data is lost, and the other nodes keep running ({fatal})"
        ),
        false => format!("data directory {folder}: {fatal}"),
    }
}

/// Completes a joint consensus that a previous leader left unfinished. Until its second entry is written,
/// every commit needs a majority of both sets of voters. The leader waits for `grace` first, because a change
/// in progress completes without help.
async fn finish_changes(raft: Openraft, grace: Duration) {
    let mut metrics = raft.server_metrics();
    loop {
        let joint_entry = |raft: &Openraft| {
            let metrics = raft.server_metrics();
            let current = metrics.borrow_watched();
            let joint = current.membership_config.membership().get_joint_config().len() > 1;
            (joint && current.state.is_leader()).then(|| *current.membership_config.log_id())
        };
        if let Some(before) = joint_entry(&raft) {
            tokio::time::sleep(grace).await;
            if joint_entry(&raft) == Some(before) {
                tracing::warn!("a change of voters was interrupted; completing it");
                match change::change(&raft, change::complete_joint_consensus()).await {
                    Ok(_) | Err(ChangeError::Busy) => {}
                    Err(error) => {
                        tracing::warn!(%error, "could not complete the interrupted change of voters")
                    }
                }
            }
            continue;
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// The disk conditions that this node must meet to be the leader.
pub struct LeaderEligibility {
    finding: Arc<LeaderFinding>,
    raft: Openraft,
    has_free_space: AtomicBool,
    /// Whether there is enough space to lead if no other node has more.
    has_reserve: AtomicBool,
    is_last_resort: AtomicBool,
    /// The other voters that were last known to be fit.
    fit_voters: Mutex<Vec<u64>>,
    disk_responsive: AtomicBool,
    /// Whether the election timer is held back.
    is_held: AtomicBool,
}

impl LeaderEligibility {
    /// Returns whether the disk has the space and the speed that a leader should have.
    pub fn is_fit(&self) -> bool {
        self.disk_responsive.load(Ordering::Relaxed) && self.has_free_space.load(Ordering::Relaxed)
    }

    /// Returns whether this node would lead if no other were fit.
    pub fn can_lead(&self) -> bool {
        self.is_fit()
            || self.disk_responsive.load(Ordering::Relaxed) && self.has_reserve.load(Ordering::Relaxed)
    }

    /// Records which other voters are fit to lead, and whether the group has long been without a leader. A safeguard for one
    /// node must not stop the whole group.
    pub fn set_alternatives(&self, fit_voters: Vec<u64>, is_leaderless: bool) {
        let is_last_resort = fit_voters.is_empty() || is_leaderless;
        *self.fit_voters.lock().unwrap_or_else(PoisonError::into_inner) = fit_voters;
        if self.is_last_resort.swap(is_last_resort, Ordering::Relaxed) != is_last_resort {
            self.apply();
        }
    }

    /// Holds the election timer back, or releases it.
    pub(crate) fn set_held(&self, is_held: bool) {
        if self.is_held.swap(is_held, Ordering::Relaxed) != is_held {
            self.apply();
        }
    }

    fn is_electable(&self) -> bool {
        self.is_fit() || self.can_lead() && self.is_last_resort.load(Ordering::Relaxed)
    }

    fn apply(&self) {
        // Two threads call this, and the one with the older values must not write last.
        let _one_at_a_time = self.fit_voters.lock().unwrap_or_else(PoisonError::into_inner);
        let (responsive, electable) = (self.disk_responsive.load(Ordering::Relaxed), self.is_electable());
        self.raft.runtime_config().elect(electable && !self.is_held.load(Ordering::Relaxed));
        self.finding.set_electable(electable);
        // If leadership cannot be transferred, stopping the heartbeats makes the other nodes hold an
        // election.
        self.raft.runtime_config().heartbeat(responsive);
    }
}

/// Keeps a node whose disk is nearly full out of elections, and transfers leadership if it is the leader, so
/// that the disk does not fill up on the leader.
async fn watch_free_space(
    eligibility: Arc<LeaderEligibility>,
    disk: Arc<dyn Disk>,
    (low, reserve): (u64, u64),
    grace: Duration,
) {
    let mut electable = true;
    loop {
        let polled_disk = disk.clone();
        if let Ok(Ok(free)) = runtime::run_blocking(move || polled_disk.free_bytes()).await {
            let now = may_lead(electable, free, low);
            if now != electable {
                tracing::warn!(
                    free_bytes = free,
                    electable = now,
                    "free space in the data directory crossed the minimum for being the leader"
                );
                electable = now;
                eligibility.has_free_space.store(now, Ordering::Relaxed);
            }
            eligibility.has_reserve.store(free >= reserve, Ordering::Relaxed);
            eligibility.apply();
            if !electable && !eligibility.is_electable() && eligibility.raft.is_leader() {
                hand_over(&eligibility, grace).await;
            }
        }
        tokio::time::sleep(FREE_SPACE_INTERVAL).await;
    }
}

/// Gives up leadership when the disk has completed no write for too long. Heartbeats do not wait for the disk,
/// so such a leader would otherwise stay in place without committing anything. Shorter stalls are ignored.
async fn watch_stalls(
    eligibility: Arc<LeaderEligibility>,
    store: Weak<Store>,
    pace: Arc<Pace>,
    grace: Duration,
) {
    let (mut previous_rounds, mut stalled_checks) = (0, 0);
    loop {
        // A disk that is always slow has not stalled.
        let limit = pace.profile().response_timeout() + pace.sync_time() * 2;
        tokio::time::sleep(limit / STALL_CHECKS).await;
        let Some((rounds, busy)) = store.upgrade().map(|store| store.flusher().progress()) else { return };
        stalled_checks = if busy && rounds == previous_rounds { stalled_checks + 1 } else { 0 };
        previous_rounds = rounds;
        let responsive = stalled_checks < STALL_CHECKS;
        if eligibility.disk_responsive.load(Ordering::Relaxed) == responsive {
            continue;
        }
        match responsive {
            true => tracing::info!("the disk is completing writes again; this node may become the leader"),
            false => {
                tracing::warn!(
                    limit_ms = limit.as_millis(),
                    "the disk has stalled; this node will not be the leader until it recovers"
                )
            }
        }
        if !responsive && eligibility.raft.is_leader() {
            hand_over(&eligibility, grace).await;
        }
        eligibility.disk_responsive.store(responsive, Ordering::Relaxed);
        eligibility.apply();
    }
}

/// Returns whether there is enough free space to lead. Regaining eligibility takes twice the minimum, to
/// avoid flapping.
fn may_lead(electable: bool, free: u64, low: u64) -> bool {
    if electable { free >= low } else { free >= low.saturating_mul(2) }
}

/// Transfers leadership to the voter with the most complete log, among the fit ones if there are any.
async fn hand_over(eligibility: &LeaderEligibility, grace: Duration) {
    let raft = &eligibility.raft;
    let fit = eligibility.fit_voters.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let me = *raft.node_id();
    let best = {
        let metrics = raft.metrics();
        let current = metrics.borrow_watched();
        let voters: Vec<u64> = current.membership_config.voter_ids().collect();
        let peers = current.replication.iter().flatten().filter(|(id, _)| **id != me && voters.contains(id));
        peers
            .max_by_key(|(id, matched)| (fit.contains(id), matched.map(|log| log.index())))
            .map(|(id, _)| *id)
    };
    let Some(best) = best else { return };
    match handover::hand_over(raft, best, grace).await {
        Ok(watchdog) => watchdog.await,
        Err(fatal) => tracing::warn!(%fatal, "could not transfer leadership"),
    }
}

#[cfg(test)]
mod tests {
    use super::may_lead;

    #[test]
    fn free_space_threshold_has_hysteresis() {
        assert!(may_lead(true, 100, 100));
        assert!(!may_lead(true, 99, 100));
        assert!(!may_lead(false, 199, 100));
        assert!(may_lead(false, 200, 100));
        assert!(may_lead(true, 0, 0), "a minimum of 0 disables the check");
    }
}
