//! The task that holds the election timer back for as long as `Pace` says, and watches a leader's followers.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until};

use super::background::{LeaderEligibility, Openraft};
use crate::catch_up::CatchUp;
use crate::peers::Peers;

/// A follower that has not responded for this long is down, and not behind.
const SILENT_AFTER: Duration = Duration::from_secs(3);

pub async fn run(raft: Openraft, peers: Arc<Peers>, eligibility: Arc<LeaderEligibility>) {
    let (pace, mut leads_since) = (&peers.pace, None);
    // Short enough to hold the timer again before a leader's lease has run out.
    let interval = pace.profile().election_timeout_max() / 2;
    loop {
        let (is_leader, acknowledged_age) = watch_followers(&raft, &peers);
        leads_since = is_leader.then(|| leads_since.unwrap_or_else(Instant::now));
        let age = acknowledged_age.or(leads_since.map(|since| since.elapsed()));
        let limit = pace.profile().election_timeout_max() + pace.patience();
        pace.set_has_quorum(is_leader, age.is_some_and(|age| age < limit));
        let hold = pace.election_hold();
        eligibility.set_held(!hold.is_zero());
        let due = Instant::now() + if hold.is_zero() { interval } else { hold.min(interval) };
        tokio::select! {
            biased;
            () = pace.voting.notified() => {}
            // A follower's own pause shows as a gap between the leader's messages.
            () = sleep_until(due) => if is_leader { pace.record_lateness(due.elapsed()) },
        }
    }
}

/// Records the followers' progress. Returns whether this node leads, and the time since a majority has acknowledged it.
fn watch_followers(raft: &Openraft, peers: &Peers) -> (bool, Option<Duration>) {
    let metrics = raft.metrics();
    let current = metrics.borrow_watched();
    let committed = current.local_committed.map_or(0, |id| id.index());
    for id in current.membership_config.nodes().map(|(id, _)| *id) {
        let matched = current.replication.as_ref().and_then(|all| all.get(&id));
        peers.update_contact(id, |contact| {
            match matched.filter(|_| contact.answered.is_some_and(|at| at.elapsed() < SILENT_AFTER)) {
                Some(matched) => contact.catch_up.record(committed, matched.map_or(0, |id| id.index())),
                None => contact.catch_up = CatchUp::default(),
            }
        });
    }
    let is_alone = current.membership_config.voter_ids().eq([*raft.node_id()]);
    let age = current.last_quorum_acked.map(|at| at.elapsed());
    (current.state.is_leader(), if is_alone { Some(Duration::ZERO) } else { age })
}
