//! Validation of Raft messages from peers.
//!
//! The gate has already checked that the sender is a member, but openraft trusts the content of a message. An
//! invalid one could stop this node (by failing an assertion), make it the leader, or use up all term
//! numbers. Each function returns the reason why a message is rejected.

use crate::messages::AppendResponse;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, Membership};

use self::InvalidMessage::{BadContent, InconsistentLog};
use super::types::{COMMAND_BYTES_MAX, Entry, LogId, NodeInfo, SnapshotMeta, Types, Vote};

/// Maximum distance of a peer's term above this node's: about a century of continuous elections. One bad
/// message can therefore use up at most 2^32 of the 2^64 terms.
const TERMS_AHEAD_MAX: u64 = 1 << 32;
/// Largest log index that a message may contain.
const INDEX_MAX: u64 = 1 << 62;

type Validation = Result<(), InvalidMessage>;

/// The reason why a peer's message is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error("the sender acts as leader but was not elected")]
    NotElected,
    #[error("the candidate claims to be elected already")]
    AlreadyElected,
    #[error("node {from} sent a vote that names node {named}")]
    WrongSender { from: u64, named: u64 },
    #[error("the returned vote of term {term} does not supersede the vote of term {sent_term}")]
    VoteNotHigher { term: u64, sent_term: u64 },
    #[error("term {term} is implausibly far ahead of this node's term {own_term}")]
    TermTooHigh { term: u64, own_term: u64 },
    #[error("{label} has the implausible log index {index}")]
    IndexTooHigh { label: &'static str, index: u64 },
    /// The log ids contradict each other, the request, or what is committed on this node.
    #[error("{0}")]
    InconsistentLog(String),
    /// A command, a membership or a snapshot is unusable.
    #[error("{0}")]
    BadContent(String),
}

/// Validates log entries or a heartbeat from the leader `from`.
pub(crate) fn append_request(rpc: &AppendEntriesRequest<Types>, from: u64, own_term: u64) -> Validation {
    let term = leader_term(&rpc.vote, from, own_term)?;
    for (label, id) in [("the previous entry", rpc.prev_log_id), ("the committed entry", rpc.leader_commit)] {
        id.map_or(Ok(()), |id| check_log_id(label, id, term))?;
    }
    let mut previous = rpc.prev_log_id;
    for entry in &rpc.entries {
        let id = entry.log_id();
        check_log_id("an entry", id, term)?;
        let follows =
            previous.map_or(id.index() == 0, |b| b.index() + 1 == id.index() && term_of(b) <= term_of(id));
        if !follows {
            let previous = previous.map_or("the start of the log".to_owned(), format_log_id);
            return Err(InconsistentLog(format!("entry {} does not follow {previous}", format_log_id(id))));
        }
        check_payload(entry).map_err(|reason| BadContent(format!("log entry {}: {reason}", id.index())))?;
        previous = Some(id);
    }
    Ok(())
}

/// Validates a vote or pre-vote request.
pub(crate) fn vote_request(rpc: &VoteRequest<Types>, from: u64, own_term: u64) -> Validation {
    let term = sender_term(&rpc.vote, from, own_term)?;
    if rpc.vote.is_committed() {
        return Err(InvalidMessage::AlreadyElected);
    }
    rpc.last_log_id.map_or(Ok(()), |id| check_log_id("the last entry", id, term))
}

/// Validates a request to transfer leadership.
pub(crate) fn transfer_request(rpc: &TransferLeaderRequest<Types>, from: u64, own_term: u64) -> Validation {
    let term = leader_term(rpc.from_leader(), from, own_term)?;
    rpc.last_log_id().map_or(Ok(()), |id| check_log_id("the last entry", *id, term))
}

/// Validates the header of a snapshot. `committed` is the last entry that this node knows to be committed.
pub(crate) fn snapshot_header(
    vote: &Vote,
    meta: &SnapshotMeta,
    from: u64,
    own_term: u64,
    committed: Option<LogId>,
) -> Validation {
    let term = leader_term(vote, from, own_term)?;
    let last = meta.last_log_id.ok_or_else(|| BadContent("the snapshot has no last log id".to_owned()))?;
    check_log_id("the last entry", last, term)?;
    // A snapshot with a later term but no higher index would contradict an entry that is committed here.
    if let Some(committed) =
        committed.filter(|committed| *committed < last && committed.index() >= last.index())
    {
        return Err(InconsistentLog(format!(
            "the snapshot ends at entry {}, but entry {} is committed on this node",
            format_log_id(last),
            format_log_id(committed)
        )));
    }
    match meta.last_membership.log_id() {
        Some(id) if *id > last => Err(InconsistentLog(format!(
            "the snapshot's membership is entry {}, after its last entry {}",
            format_log_id(*id),
            format_log_id(last)
        ))),
        Some(_) => check_membership(meta.last_membership.membership()),
        None => Err(BadContent("the snapshot has no membership".to_owned())),
    }
}

/// Validates a follower's response to `rpc`.
pub(crate) fn append_response(rpc: &AppendEntriesRequest<Types>, response: &AppendResponse) -> Validation {
    let sent = rpc.entries.last().map(RaftEntry::log_id).or(rpc.prev_log_id);
    match response {
        AppendResponse::Success => Ok(()),
        AppendResponse::PartialSuccess(upto) if *upto <= sent && *upto >= rpc.prev_log_id => Ok(()),
        AppendResponse::PartialSuccess(upto) => {
            let upto = upto.map_or("(none)".to_owned(), format_log_id);
            Err(InconsistentLog(format!("the follower acknowledged entry {upto}, which was not sent")))
        }
        AppendResponse::Conflict if rpc.prev_log_id.is_some() => Ok(()),
        AppendResponse::Conflict => {
            Err(InconsistentLog("the follower reported a conflict with the start of the log".to_owned()))
        }
        AppendResponse::HigherVote(vote) => check_higher_vote(vote, &rpc.vote),
    }
}

/// Validates a voter's response to `rpc`.
pub(crate) fn vote_response(rpc: &VoteRequest<Types>, response: &VoteResponse<Types>) -> Validation {
    plausible_term(&response.vote, rpc.vote.leader_id.term)?;
    response.last_log_id.map_or(Ok(()), |id| check_log_id("the last entry", id, u64::MAX))
}

/// Validates a follower's response to a snapshot that was sent with the vote `sent`.
pub(crate) fn snapshot_response(sent: &Vote, response: &SnapshotResponse<Types>) -> Validation {
    if response.vote == *sent { Ok(()) } else { check_higher_vote(&response.vote, sent) }
}

/// Checks that `vote` makes the sender an elected leader, and returns its term.
fn leader_term(vote: &Vote, from: u64, own_term: u64) -> Result<u64, InvalidMessage> {
    match vote.is_committed() {
        true => sender_term(vote, from, own_term),
        false => Err(InvalidMessage::NotElected),
    }
}

/// Checks that `vote` is for the sender itself, and returns its term.
fn sender_term(vote: &Vote, from: u64, own_term: u64) -> Result<u64, InvalidMessage> {
    let named = vote.leader_id.voted_for;
    if named != from {
        return Err(InvalidMessage::WrongSender { from, named });
    }
    plausible_term(vote, own_term)
}

/// Checks a vote that a peer returned to supersede `sent`. It must not be from an earlier term, and it must
/// not claim that this node was elected.
fn check_higher_vote(vote: &Vote, sent: &Vote) -> Validation {
    let (term, sent_term) = (plausible_term(vote, sent.leader_id.term)?, sent.leader_id.term);
    let names_this_node = vote.leader_id.voted_for == sent.leader_id.voted_for;
    match term < sent_term || (names_this_node && vote.is_committed()) {
        true => Err(InvalidMessage::VoteNotHigher { term, sent_term }),
        false => Ok(()),
    }
}

/// Returns the vote's term, unless it is more than [`TERMS_AHEAD_MAX`] above `own_term`.
fn plausible_term(vote: &Vote, own_term: u64) -> Result<u64, InvalidMessage> {
    let term = vote.leader_id.term;
    match term > own_term.saturating_add(TERMS_AHEAD_MAX) {
        true => Err(InvalidMessage::TermTooHigh { term, own_term }),
        false => Ok(term),
    }
}

fn check_log_id(label: &'static str, id: LogId, term: u64) -> Validation {
    if id.index() > INDEX_MAX {
        return Err(InvalidMessage::IndexTooHigh { label, index: id.index() });
    }
    match term_of(id) > term {
        true => Err(InconsistentLog(format!(
            "{label} is from term {}, later than the message's term {term}",
            term_of(id)
        ))),
        false => Ok(()),
    }
}

/// Checks an entry before it reaches the log. A command proposed by another Quorate version is accepted even
/// if it cannot be decoded, because the group may need this node's copy.
fn check_payload(entry: &Entry) -> Validation {
    match &entry.payload {
        EntryPayload::Blank => Ok(()),
        EntryPayload::Normal(proposal) if proposal.len() > COMMAND_BYTES_MAX => {
            Err(BadContent("the command is too large".to_owned()))
        }
        EntryPayload::Normal(proposal) if proposal.is_of_this_version() => {
            proposal.decode().map(drop).map_err(BadContent)
        }
        EntryPayload::Normal(_) => Ok(()),
        EntryPayload::Membership(members) => check_membership(members),
    }
}

fn check_membership(members: &Membership<u64, NodeInfo>) -> Validation {
    let configs = members.get_joint_config().clone();
    if configs.is_empty() {
        return Err(BadContent("the membership has no voters".to_owned()));
    }
    if configs.iter().any(|voters| voters.is_empty()) {
        return Err(BadContent("the membership is invalid: one of its sets of voters is empty".to_owned()));
    }
    let nodes: std::collections::BTreeMap<u64, NodeInfo> =
        members.nodes().map(|(id, node)| (*id, node.clone())).collect();
    Membership::new(configs, nodes)
        .map(drop)
        .map_err(|error| BadContent(format!("the membership is invalid: {error}")))
}

fn term_of(id: LogId) -> u64 {
    id.committed_leader_id().term
}

fn format_log_id(id: LogId) -> String {
    format!("{} of term {}", id.index(), term_of(id))
}
