//! The Raft messages whose encoding Quorate defines itself, because openraft's types differ from what the package
//! `quorate.raft.v1` carries.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::types::{LogId, Types, Vote};

/// A follower's response to an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponse {
    /// The follower holds every entry of the request.
    Success,
    /// The follower holds the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry that precedes those of the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// Converts openraft's result for a request that ends at the entry `last`.
    pub fn new(result: AppendResult<Types>, last: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted >= last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Converts the validated response to a request that follows `previous` and ends at `last`.
    pub(crate) fn into_result(self, previous: Option<LogId>, last: Option<LogId>) -> AppendResult<Types> {
        match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => Err(AppendError::Conflict {
                log_id: previous.expect("validation rejects a conflict with the start of the log"),
                hint: None,
            }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The vote of the leader that has authorized this election, which overrides its lease.
    #[serde(default)]
    leadership_transfer_from: Option<Vote>,
}

impl VoteMessage {
    pub fn new(request: &VoteRequest<Types>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Self { vote, last_log_id, leadership_transfer_from }
    }

    pub(crate) fn into_request(self) -> VoteRequest<Types> {
        let Self { vote, last_log_id, leadership_transfer_from } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}
