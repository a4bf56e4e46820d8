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
    /// Whether a leader has authorized this election, which overrides its lease.
    #[serde(default)]
    leadership_transfer: bool,
    /// That leader's vote. Releases up to 0.2.0 neither send nor read it.
    #[serde(default)]
    leadership_transfer_from: Option<Vote>,
}

impl VoteMessage {
    pub fn new(request: &VoteRequest<Types>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Self {
            vote,
            last_log_id,
            leadership_transfer: leadership_transfer_from.is_some(),
            leadership_transfer_from,
        }
    }

    /// Converts the message on a voter whose vote is `own`. A transfer that names no leader overrides the lease of
    /// whichever leader the voter follows. That is safe, because no read relies on a lease.
    pub(crate) fn into_request(self, own: Vote) -> VoteRequest<Types> {
        let from = self.leadership_transfer_from.or(self.leadership_transfer.then_some(own));
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from: from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct ReleasedVoteRequest {
        vote: Vote,
        last_log_id: Option<LogId>,
        leadership_transfer: bool,
    }

    fn recode<T: serde::de::DeserializeOwned>(message: &impl Serialize) -> T {
        rmp_serde::from_slice(&rmp_serde::to_vec_named(message).unwrap()).unwrap()
    }

    #[test]
    fn a_transfer_is_understood_by_and_from_a_released_node() {
        let leader = Vote::new_committed(4, 1);
        for leadership_transfer in [false, true] {
            let released =
                ReleasedVoteRequest { vote: Vote::new(5, 2), last_log_id: None, leadership_transfer };
            let request = recode::<VoteMessage>(&released).into_request(leader);
            assert_eq!(request.leadership_transfer_from, leadership_transfer.then_some(leader));
            assert_eq!(recode::<ReleasedVoteRequest>(&VoteMessage::new(&request)), released);
        }
    }
}
