//! Linearizable reads.

use tonic::Request;

use super::Raft;
use crate::error::ReadError;
use crate::network;
use crate::read_index::Unconfirmed;
use quorate_proto::raft::v1::ReadIndexRequest;
use quorate_proto::raft::v1::raft_client::RaftClient;

impl Raft {
    /// Waits until this node has applied every write that any node acknowledged before this call, and returns
    /// the log index reached. A majority confirms the leader on every call, so neither a lease nor a clock is
    /// trusted. A follower gets the read index from the leader.
    pub async fn read_barrier(&self) -> Result<u64, ReadError> {
        let limit = self.inner.peers.pace.response_timeout();
        let deadline = tokio::time::Instant::now() + limit;
        let index = match tokio::time::timeout_at(deadline, self.read_index()).await {
            Ok(index) => index?,
            Err(_) => return Err(ReadError::NoQuorum),
        };
        let mut applied = self.applied();
        match tokio::time::timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(index),
            _ => Err(ReadError::Behind { index, applied: *self.applied().borrow() }),
        }
    }

    async fn read_index(&self) -> Result<u64, ReadError> {
        let leadership = *self.leadership().borrow();
        if !leadership.is_leader {
            let leader = leadership.leader.filter(|leader| *leader != self.node_id());
            return self.read_index_from(leader.ok_or(ReadError::NoLeader)?).await;
        }
        match self.inner.shared.read_index.get().await {
            Ok(index) => Ok(index),
            Err(Unconfirmed::NotLeader(Some(leader))) if leader != self.node_id() => {
                self.read_index_from(leader).await
            }
            Err(Unconfirmed::NotLeader(_)) => Err(ReadError::NoLeader),
            Err(Unconfirmed::NoQuorum) => Err(ReadError::NoQuorum),
            Err(Unconfirmed::Stopped(what)) => Err(ReadError::Stopped { what }),
        }
    }

    async fn read_index_from(&self, leader: u64) -> Result<u64, ReadError> {
        let failed = |what: String| ReadError::LeaderUnreachable { leader, what };
        let channel = self.peer_channel(leader).map_err(|error| failed(error.to_string()))?;
        let mut request = Request::new(ReadIndexRequest {});
        request.set_timeout(self.inner.peers.pace.response_timeout());
        let response = RaftClient::new(channel).read_index(request).await;
        response
            .map(|response| response.into_inner().index)
            .map_err(|status| failed(network::format_status(&status)))
    }
}
