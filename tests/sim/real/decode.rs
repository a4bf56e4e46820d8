//! Decodes the parts of the product's disk and wire formats (docs/adr/0004) that the checkers need,
//! independently of the product's own decoders.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quorate_core::replicated::Command;
use quorate_proto::raft::v1::{Frame, PollLeaderResponse};
use serde::{Deserialize, de::IgnoredAny};

use crate::raft::{Config, Entry, EntryPayload};

/// Bytes of the checksum before each value.
const CHECKSUM: usize = 4;
/// First byte of an entry that is stored in parts.
const IN_PARTS: u8 = 0xc1;
/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX: usize = 5;

/// The leader of a term, as in a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
struct LeaderId {
    term: u64,
    voted_for: Option<u64>,
}

/// A vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
struct Vote {
    leader_id: LeaderId,
    committed: bool,
}

/// The response to a vote request.
#[derive(Debug, Deserialize)]
struct VoteAnswer {
    vote: Vote,
    vote_granted: bool,
}

/// An AppendEntries request.
#[derive(Debug, Deserialize)]
struct Append {
    prev_log_id: Option<LogId>,
    entries: Vec<Head>,
}

#[derive(Debug, Deserialize)]
struct Head {
    log_id: LogId,
}

/// The response to AppendEntries. Only `Success` matters here.
#[derive(Debug, Deserialize)]
enum AppendAnswer {
    Success,
    PartialSuccess(IgnoredAny),
    Conflict,
    HigherVote(IgnoredAny),
}

/// The relevant part of a snapshot header.
#[derive(Debug, Deserialize)]
struct SnapshotHead {
    meta: SnapshotMeta,
}

#[derive(Debug, Deserialize)]
struct SnapshotMeta {
    last_log_id: Option<LogId>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
struct LogId {
    leader_id: u64,
    index: u64,
}

#[derive(Debug, Deserialize)]
struct Stored {
    log_id: LogId,
    payload: Payload,
}

#[derive(Debug, Deserialize)]
enum Payload {
    Blank,
    Normal(Proposal),
    Membership(Membership),
}

#[derive(Debug, Deserialize)]
struct Proposal {
    #[serde(rename = "c")]
    command: bytes::Bytes,
}

#[derive(Debug, Deserialize)]
struct Membership {
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    incarnation: String,
}

/// Returns the term and the candidate if the response grants a vote.
pub fn granted(message: &[u8]) -> Option<(u64, u64)> {
    let frame = Frame::decode(message.get(PREFIX..)?).expect("a node speaks its own protocol");
    let answer: VoteAnswer = rmp_serde::from_slice(&frame.body).expect("an answer to a request for a vote");
    let VoteAnswer { vote: Vote { leader_id, .. }, vote_granted } = answer;
    vote_granted.then_some((leader_id.term, leader_id.voted_for?))
}

/// Returns whether a polled follower reports that the leader refuses it too.
pub fn is_refused_too(message: &[u8]) -> bool {
    let response = message.get(PREFIX..).map(PollLeaderResponse::decode);
    response.is_some_and(|response| response.expect("a node speaks its own protocol").refused)
}

/// Returns the term and the index up to which a follower acknowledged the leader's log.
pub fn acknowledged(message: &[u8], answer: &[u8]) -> Option<(u64, u64)> {
    let answer = Frame::decode(answer.get(PREFIX..)?).expect("a node speaks its own protocol");
    match rmp_serde::from_slice(&answer.body).expect("an answer to an append") {
        AppendAnswer::Success => {}
        AppendAnswer::PartialSuccess(_) | AppendAnswer::Conflict | AppendAnswer::HigherVote(_) => {
            return None;
        }
    }
    let message = Frame::decode(message.get(PREFIX..)?).expect("a node speaks its own protocol");
    let append: Append = rmp_serde::from_slice(&message.body).expect("an append");
    let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id)?;
    Some((last.leader_id, last.index))
}

/// Returns the last log index covered by a snapshot, given its header.
pub fn last_in_snapshot(value: &[u8]) -> Option<u64> {
    let head: SnapshotHead = rmp_serde::from_slice(&value[CHECKSUM..]).expect("the head of a snapshot");
    head.meta.last_log_id.map(|last| last.index)
}

/// Decodes the stored vote: its term, the candidate, and whether that candidate is known to have won.
pub fn vote(value: &[u8]) -> (u64, Option<u64>, bool) {
    let Vote { leader_id, committed } = rmp_serde::from_slice(&value[CHECKSUM..]).expect("a vote");
    (leader_id.term, leader_id.voted_for, committed)
}

/// Decodes the entry stored at `index` from its value and, if it was split, its parts.
pub fn entry(index: u64, value: &[u8], parts: &[Vec<u8>]) -> Entry {
    let content = match value.get(CHECKSUM) {
        Some(&IN_PARTS) => parts.iter().flat_map(|part| &part[CHECKSUM..]).copied().collect(),
        _ => value[CHECKSUM..].to_vec(),
    };
    let stored: Stored = rmp_serde::from_slice(&content).expect("an entry");
    assert_eq!(
        stored.log_id.index, index,
        "an entry is stored under the wrong index: a bug in the harness or in the store"
    );
    let load = match stored.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Normal(proposal) => {
            let command: Command = rmp_serde::from_slice(&proposal.command).expect("a command");
            let change = quorate_core::migrate::decode(command.change).expect("a known command");
            EntryPayload::Command(Command { change, ..command })
        }
        Payload::Membership(membership) => EntryPayload::Config(config(&membership)),
    };
    Entry { term: stored.log_id.leader_id, payload: load }
}

/// Returns the voters, from both sets during joint consensus.
fn config(membership: &Membership) -> Config {
    let voters = membership.configs.iter().flatten();
    let with_incarnation = |id: &u64| (*id, membership.nodes[id].incarnation.as_str().into());
    Config { voters: voters.map(with_incarnation).collect() }
}
