//! Holds an election without waiting for a timeout, once a majority of the voters finds that the leader's port refuses
//! connections, or that the leader is silent (`docs/adr/0007`).
//!
//! Each follower keeps a call to the leader open, so it notices at once when the connection closes. If it is refused on
//! reconnecting, it polls the other voters. The followers that were refused rank themselves, and the first campaigns as
//! after a transfer of leadership. This only decides when an election starts: the votes follow Raft's usual rules.

mod finding;
mod rank;

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

pub use self::finding::LeaderFinding;
use self::rank::Standing;
use super::machine::StateMachine;
use super::options::Profile;
use super::peers::{Peers, TrafficClass};
use super::quorum::is_quorum;
use super::runtime;
use super::types::{NodeInfo, StoredMembership, Types, Vote};
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{PollLeaderRequest, WatchLeaderRequest};

/// How long the leader holds a follower's `WatchLeader` call.
pub(crate) const WATCH_DURATION: Duration = Duration::from_secs(1);
/// Delay before the second attempt to reconnect. The port of a dying process may accept the first.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Minimum time for which a poll that has a majority waits for the remaining voters.
const POLL_GRACE_MIN: Duration = Duration::from_millis(10);
/// Time without a message after which a follower has lost the leader.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// That time is counted in this many steps, so that a pause of this node counts as only one.
const SILENCE_STEPS: u32 = 10;

/// The task that watches the leader's port.
pub struct LeaderWatcher {
    pub raft: openraft::Raft<Types, StateMachine>,
    pub peers: Arc<Peers>,
    pub finding: Arc<LeaderFinding>,
    pub profile: Profile,
}

impl LeaderWatcher {
    /// Watches each leader in turn, until Raft stops.
    pub async fn run(self) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let (vote, members) = {
                let current = metrics.borrow_and_update();
                (current.vote, current.membership_config.clone())
            };
            tokio::select! {
                biased;
                changed = metrics.changed() => {
                    self.finding.clear();
                    if changed.is_err() {
                        return;
                    }
                }
                () = self.follow(vote, &members) => {}
            }
        }
    }

    /// Watches the leader that `vote` names, if this node is a voter that follows one. Never returns.
    async fn follow(&self, vote: Vote, members: &StoredMembership) {
        let (me, leader) = (*self.raft.node_id(), vote.leader_id.voted_for);
        let follows = vote.is_committed() && leader != me && members.voter_ids().any(|id| id == me);
        if let Some(node) = members.get_node(&leader).filter(|_| follows) {
            futures::future::join3(
                self.watch_port(vote, node),
                self.watch_silence(vote),
                self.campaign_when_lost(vote, members),
            )
            .await;
        }
        pending().await
    }

    /// Keeps a call to the leader open, and records how each call ends.
    async fn watch_port(&self, vote: Vote, leader: &NodeInfo) {
        let (mut connected, mut delay) = (false, Duration::ZERO);
        loop {
            let result = self.call_leader(vote.leader_id.voted_for, leader, connected).await;
            connected = result.is_ok();
            match result {
                Ok(()) => {
                    self.finding.clear();
                    delay = Duration::ZERO;
                    continue;
                }
                Err(status) if is_connection_refused(&status) => {
                    let last_log = self.raft.data_metrics().borrow_watched().last_log;
                    self.finding.record_refusal(vote, last_log);
                }
                Err(_) => self.finding.record_other_failure(),
            }
            if !delay.is_zero() {
                sleep(delay).await;
            }
            delay = (delay * 2).clamp(FIRST_RETRY_DELAY, self.profile.election_timeout_max());
        }
    }

    /// Records the leader's silence, unless Raft's lease and election timeout would end sooner.
    async fn watch_silence(&self, vote: Vote) {
        if self.profile.election_timeout_max() * 2 <= SILENT_AFTER {
            return;
        }
        let mut steps = 0_u32;
        loop {
            sleep(SILENT_AFTER / SILENCE_STEPS).await;
            steps = if self.finding.take_message() { 0 } else { steps.saturating_add(1) };
            if steps >= SILENCE_STEPS && self.peers.pace.election_hold().is_zero() {
                let last_log = self.raft.data_metrics().borrow_watched().last_log;
                self.finding.record_silence(vote, last_log);
            }
        }
    }

    async fn call_leader(&self, id: u64, node: &NodeInfo, hold: bool) -> Result<(), Status> {
        let channel = self.peers.channel(id, node, TrafficClass::Heartbeat);
        let mut client = RaftClient::new(channel.map_err(|error| Status::unavailable(error.to_string()))?);
        let limit = WATCH_DURATION + self.profile.election_timeout_max();
        let response = timeout(limit, client.watch_leader(WatchLeaderRequest { hold })).await;
        response.map_err(|_| Status::deadline_exceeded("the leader did not respond"))?.map(drop)
    }

    /// Polls the voters while this node has lost the leader. The follower of rank `n` campaigns after `n` polls in
    /// which the followers before it have not.
    async fn campaign_when_lost(&self, vote: Vote, members: &StoredMembership) {
        let me = *self.raft.node_id();
        let (mut turn, mut delay) = (0, self.profile.heartbeat_interval());
        loop {
            if !self.finding.has_lost(vote) {
                (turn, delay) = (0, self.profile.heartbeat_interval());
            }
            let own = self.finding.wait_for_loss(vote).await;
            let began = Instant::now();
            let standings = self.poll(vote, members, own).await;
            let rank = rank::rank_of(me, &standings, members.membership().get_joint_config());
            match rank.filter(|_| self.finding.has_lost(vote)) {
                Some(rank) if rank <= turn => return self.campaign(vote, &standings).await,
                Some(_) => {
                    turn += 1;
                    // An election needs two syncs and about two round trips more, and the poll took at least one.
                    let election = (began.elapsed() + self.peers.pace.sync_time()) * 2;
                    sleep(election + self.profile.heartbeat_interval()).await;
                }
                None => {
                    sleep(delay).await;
                    (turn, delay) = (0, (delay * 2).min(self.profile.election_timeout_max()));
                }
            }
        }
    }

    /// Returns the standing of each voter that has lost the leader. After a majority has responded, the poll waits
    /// as long again for the others, so that all followers rank the same set.
    async fn poll(&self, vote: Vote, members: &StoredMembership, own: Standing) -> BTreeMap<u64, Standing> {
        let me = *self.raft.node_id();
        let others = members.voter_ids().filter(|id| ![me, vote.leader_id.voted_for].contains(id));
        let mut responses: FuturesUnordered<_> =
            others.filter_map(|id| Some(self.poll_voter(id, members.get_node(&id)?, vote))).collect();
        let mut standings = BTreeMap::from([(me, own)]);
        let began = Instant::now();
        let mut deadline = began + self.profile.election_timeout_max();
        while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
            standings.extend(response);
            if is_quorum(members.membership().get_joint_config(), |id| standings.contains_key(&id)) {
                deadline = deadline.min(Instant::now() + began.elapsed().max(POLL_GRACE_MIN));
            }
        }
        standings
    }

    async fn poll_voter(&self, id: u64, node: &NodeInfo, vote: Vote) -> Option<(u64, Standing)> {
        let mut client = RaftClient::new(self.peers.channel(id, node, TrafficClass::Log).ok()?);
        let request = PollLeaderRequest { term: vote.leader_id.term, leader: vote.leader_id.voted_for };
        let response = client.poll_leader(request).await.ok()?.into_inner();
        Some((id, Standing::from_response(&response)?))
    }

    /// Starts an election in which the voters disregard the leader's lease. openraft does nothing if this node no
    /// longer follows the leader of `vote`.
    async fn campaign(&self, vote: Vote, standings: &BTreeMap<u64, Standing>) {
        tracing::warn!(
            leader = vote.leader_id.voted_for,
            nodes = standings.len(),
            "a majority has lost the leader; starting an election"
        );
        let raft = self.raft.clone();
        let request = TransferLeaderRequest::new(vote, *raft.node_id(), None);
        // Use a separate task: if this call were abandoned, openraft could panic on later calls.
        let started = runtime::spawn(async move { raft.handle_transfer_leader(request).await }).await;
        if let Ok(Ok(Err(reason))) = started {
            tracing::info!(%reason, "the election was not started");
        }
    }
}

/// Returns whether a call failed because nothing listens on the peer's port.
fn is_connection_refused(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.any(|error| {
        error
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    })
}
