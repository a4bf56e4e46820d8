//! Leadership transfer, with a fallback for when no node takes over.
//!
//! After a transfer request, an openraft leader stops proposing and sending heartbeats, and waits
//! indefinitely for a newer term. If no other node can win an election (the others are down or lack entries),
//! the group would have no leader until this node restarts. So after a timeout this node votes for the
//! target, as if the target had requested it. That ends its leadership, and an ordinary election follows,
//! which this node may win.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::VoteRequest;

use super::background::Openraft;
use crate::types::{LogId, Types, Vote};

/// Asks voter `to` to become the leader. The caller must run the returned future to completion: it makes this
/// node step down if it still leads after `step_down_after`.
pub async fn hand_over(
    raft: &Openraft,
    to: u64,
    step_down_after: Duration,
) -> Result<impl Future<Output = ()> + Send + use<>, Fatal<Types>> {
    let term = leader_term(raft);
    raft.trigger().transfer_leader(to).await?;
    let raft = raft.clone();
    Ok(async move {
        tokio::time::sleep(step_down_after).await;
        if let Some(term) = term.filter(|term| leader_term(&raft) == Some(*term)) {
            step_down(&raft, term, to).await;
        }
    })
}

/// Returns the current term if this node is the leader.
fn leader_term(raft: &Openraft) -> Option<u64> {
    let metrics = raft.server_metrics();
    let current = metrics.borrow_watched();
    current.state.is_leader().then_some(current.vote.leader_id.term)
}

async fn step_down(raft: &Openraft, term: u64, to: u64) {
    tracing::warn!(term, to, "no node took over leadership; stepping down");
    let last = raft.metrics().borrow_watched().last_log_index;
    // A leader's last entry is always from its own term.
    let last = last.map(|index| LogId::new_term_index(term, index));
    let leadership_transfer_from = Some(raft.server_metrics().borrow_watched().vote);
    let vote = VoteRequest { vote: Vote::new(term + 1, to), last_log_id: last, leadership_transfer_from };
    if let Err(fatal) = raft.vote(vote).await {
        tracing::warn!(%fatal, "could not step down as leader");
    }
}
