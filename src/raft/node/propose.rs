//! Proposing a command and waiting for its outcome.

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;

use super::Raft;
use crate::error::ProposeError;
use crate::types::{COMMAND_BYTES_MAX, EncodeError, Proposal, Types};
use quorate_core::replicated::{Command, Outcome};

/// A command that is committed and has been applied on this node.
#[derive(Debug, Clone)]
pub struct Committed {
    /// The log index.
    pub index: u64,
    /// The term of the leader that proposed the command.
    pub term: u64,
    /// The result of `apply`.
    pub outcome: Outcome,
}

impl Raft {
    /// Appends a command to the log and returns when it is committed and applied on this node. Only the
    /// leader can propose.
    ///
    /// If the future is dropped or returns [`ProposeError::Unknown`], the command may still be committed.
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        self.write(command, None).await
    }

    /// Proposes a command like [`Raft::propose`], but only if this node is still the leader of `term` when
    /// the command would be appended.
    pub async fn propose_as_leader_of(&self, term: u64, command: Command) -> Result<Committed, ProposeError> {
        self.write(command, Some(term)).await
    }

    async fn write(&self, command: Command, term: Option<u64>) -> Result<Committed, ProposeError> {
        let proposal = Proposal::encode(&command).map_err(|error| match error {
            EncodeError::TooLarge(bytes) => ProposeError::TooLarge { bytes, limit: COMMAND_BYTES_MAX },
            EncodeError::Failed(what) => ProposeError::Encode { what },
        })?;
        match self.write_once(proposal.clone(), term).await {
            Err(ProposeError::NoQuorum) if self.wait_for_first_quorum().await => {
                self.write_once(proposal, term).await
            }
            result => result,
        }
    }

    /// Waits for a majority's first acknowledgement of a newly elected leader, before which openraft refuses
    /// proposals. Returns whether this node has just been acknowledged.
    async fn wait_for_first_quorum(&self) -> bool {
        let lease = self.inner.options.profile.election_timeout_max();
        let mut metrics = self.openraft().metrics();
        let acknowledged = async {
            loop {
                let (leads, acknowledged_at) = {
                    let current = metrics.borrow_watched();
                    (current.state.is_leader(), current.last_quorum_acked)
                };
                if let Some(at) = acknowledged_at {
                    return at.elapsed() < lease;
                }
                if !leads || metrics.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(lease + self.inner.peers.pace.patience(), acknowledged).await.unwrap_or(false)
    }

    async fn write_once(&self, proposal: Proposal, term: Option<u64>) -> Result<Committed, ProposeError> {
        let (responder, response) = ProgressResponder::<Types, ClientWriteResult<Types>>::complete_only();
        let mut request = self.openraft().write(proposal).responder(responder);
        if let Some(term) = term {
            request = request.with_leader(term);
        }
        let unknown = |what: String| ProposeError::Unknown { what };
        let limit = self.inner.peers.pace.response_timeout();
        let written = async {
            request.await.map_err(|fatal| unknown(fatal.to_string()))?;
            response.await.map_err(|_| unknown("raft has stopped".to_owned()))?.map_err(to_propose_error)
        };
        let written = tokio::time::timeout(limit, written)
            .await
            .map_err(|_| unknown(format!("no result within {} ms", limit.as_millis())))??;
        let outcome =
            written.data.0.ok_or_else(|| unknown("the entry was committed without an outcome".to_owned()))?;
        let id = written.log_id;
        Ok(Committed { index: id.index(), term: id.committed_leader_id().term, outcome })
    }
}

fn to_propose_error(error: ClientWriteError<Types>) -> ProposeError {
    match error {
        // openraft guarantees that this error means the command was rejected before it was appended.
        ClientWriteError::ForwardToLeader(forward) => refused(&forward),
        other => ProposeError::Unknown { what: other.to_string() },
    }
}

fn refused(forward: &ForwardToLeader<Types>) -> ProposeError {
    match forward.reason {
        ForwardReason::LeaseExpired => ProposeError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            ProposeError::NotLeader { leader: forward.leader_id }
        }
    }
}
