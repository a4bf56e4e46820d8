//! The leader's half of a read barrier: the read index, confirmed by a majority in one round trip.
//!
//! openraft's own confirmation is not used, for two reasons. It waits for the heartbeat in flight before it sends the
//! next, which costs up to two round trips. And with pipelined appends it credits one response to every request that
//! ends at the same entry, including requests that the follower has not received yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use crate::messages::AppendResponse;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::AppendEntriesRequest;
use openraft::raft::linearizable_read::LinearizerOption;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::machine::StateMachine;
use super::network::Factory;
use super::pace::{Call, Pace};
use super::peers::TrafficClass;
use super::quorum::is_quorum;
use super::runtime;
use super::types::{NodeInfo, Types, Vote};

/// Maximum number of confirmations in flight, in all and to one follower. Further readers share the next one.
const ROUNDS_MAX: usize = 32;
/// Maximum number of readers that wait for a confirmation to start.
const QUEUE_LENGTH: usize = 4096;

/// The reason why this node cannot give a read index.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Unconfirmed {
    /// This node does not lead. The value is the leader, if known.
    #[error("this node is not the leader")]
    NotLeader(Option<u64>),
    #[error("no quorum: a majority of the nodes is not responding")]
    NoQuorum,
    #[error("{0}")]
    Stopped(String),
}

type Reader = oneshot::Sender<Result<u64, Unconfirmed>>;

/// The handle for requesting a read index, from any thread.
pub struct ReadIndex {
    readers: mpsc::Sender<Reader>,
}

impl ReadIndex {
    /// Returns the handle and the task that serves it.
    pub fn new(
        raft: openraft::Raft<Types, StateMachine>,
        clients: Factory,
        pace: Arc<Pace>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (readers, queue) = mpsc::channel(QUEUE_LENGTH);
        let confirmer = Confirmer { raft, clients, pace, permits: Mutex::default() };
        (ReadIndex { readers }, confirmer.run(queue))
    }

    /// Returns an index that covers every write acknowledged before this call.
    pub async fn get(&self) -> Result<u64, Unconfirmed> {
        let stopped = || Unconfirmed::Stopped("raft has stopped".to_owned());
        let (reader, index) = oneshot::channel();
        self.readers.send(reader).await.map_err(|_| stopped())?;
        index.await.map_err(|_| stopped())?
    }
}

struct Confirmer {
    raft: openraft::Raft<Types, StateMachine>,
    clients: Factory,
    pace: Arc<Pace>,
    /// The calls that may still be started to each follower.
    permits: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
}

impl Confirmer {
    async fn run(self, mut queue: mpsc::Receiver<Reader>) {
        let mut rounds = FuturesUnordered::new();
        loop {
            let mut readers = Vec::new();
            let has_room = rounds.len() < ROUNDS_MAX;
            tokio::select! {
                biased;
                Some(()) = rounds.next() => {}
                1.. = queue.recv_many(&mut readers, QUEUE_LENGTH), if has_room => rounds.push(self.serve(readers)),
                else => return,
            }
        }
    }

    async fn serve(&self, readers: Vec<Reader>) {
        let result = self.confirmed_index().await;
        for reader in readers {
            // The reader may have timed out.
            let _ = reader.send(result.clone());
        }
    }

    async fn confirmed_index(&self) -> Result<u64, Unconfirmed> {
        // The lease proves nothing here. It only keeps a leader that has lost its quorum from sending the calls
        // below, which would stop a follower that still hears it from voting for a successor.
        let within_lease = LinearizerOption::new(None, true);
        let (read, _) = self.raft.get_read_log_id(within_lease).await.map_err(|error| match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                Unconfirmed::NotLeader(forward.leader_id)
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Unconfirmed::NoQuorum,
            RaftError::Fatal(fatal) => Unconfirmed::Stopped(fatal.to_string()),
        })?;
        // The read index is always an entry of the leader's own term.
        let vote = Vote::new_committed(read.log_id().committed_leader_id().term, *self.raft.node_id());
        let limit = self.pace.profile().election_timeout_max() + self.pace.slowest(Call::Heartbeat) * 2;
        let confirmed = tokio::time::timeout(limit, self.confirm(vote)).await;
        confirmed.unwrap_or(Err(Unconfirmed::NoQuorum)).map(|()| read.index())
    }

    /// Waits until a majority of the voters has accepted a heartbeat that is sent now.
    async fn confirm(&self, vote: Vote) -> Result<(), Unconfirmed> {
        let me = *self.raft.node_id();
        let stored = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        let others = stored.nodes().filter(|(id, _)| **id != me && voters.contains(*id));
        let mut responses: FuturesUnordered<_> =
            others.map(|(id, node)| self.accepts(*id, node, vote)).collect();
        let mut confirmed = BTreeSet::from([me]);
        while !is_quorum(stored.membership().get_joint_config(), |id| confirmed.contains(&id)) {
            match responses.next().await {
                Some((id, true)) => confirmed.insert(id),
                Some((_, false)) => return Err(Unconfirmed::NotLeader(None)),
                None => return Err(Unconfirmed::NoQuorum),
            };
        }
        Ok(())
    }

    /// Returns the follower's id and whether it accepts `vote`. Retries until the follower responds.
    async fn accepts(&self, id: u64, node: &NodeInfo, vote: Vote) -> (u64, bool) {
        let permits = self.permits_of(id);
        let timeout = self.pace.profile().election_timeout_max();
        loop {
            let permit = permits.clone().acquire_owned().await;
            let client = self.clients.client(id, node, TrafficClass::Heartbeat);
            let rpc =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            // The call outlives a round that the other voters complete, because an HTTP/2 server closes a
            // connection on which many calls are cancelled.
            let call = runtime::spawn(async move {
                let _permit = permit;
                client.append(rpc, timeout, false).await
            });
            match call.await {
                Ok(Ok(response)) => return (id, !matches!(response, AppendResponse::HigherVote(_))),
                _ => tokio::time::sleep(self.pace.profile().heartbeat_interval() / 2).await,
            }
        }
    }

    fn permits_of(&self, id: u64) -> Arc<Semaphore> {
        let mut permits = self.permits.lock().unwrap_or_else(PoisonError::into_inner);
        permits.entry(id).or_insert_with(|| Arc::new(Semaphore::new(ROUNDS_MAX))).clone()
    }
}
