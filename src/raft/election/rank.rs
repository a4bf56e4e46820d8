//! The order in which followers campaign once the leader's port refuses them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::quorum::is_quorum;
use quorate_proto::raft::v1::PollLeaderResponse;

/// A follower's claim to the leadership, fixed when the leader first refused it, so that every poll sees the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// The term and index of the follower's last log entry.
    pub last_log: (u64, u64),
    /// Whether the follower's disk allows it to lead.
    pub electable: bool,
}

impl Standing {
    /// Returns the standing in a response, or `None` if the leader does not refuse that follower.
    pub(crate) fn from_response(response: &PollLeaderResponse) -> Option<Self> {
        let last_log = (response.last_term, response.last_index);
        response.refused.then_some(Standing { last_log, electable: response.electable })
    }

    pub(crate) fn to_response(self) -> PollLeaderResponse {
        let (last_term, last_index) = self.last_log;
        PollLeaderResponse { refused: true, last_term, last_index, electable: self.electable }
    }
}

/// Returns how many of the refused followers come before `node`: those with a newer log, or with an equal log and a
/// lower id. Returns `None` if the refused followers could not elect `node`.
pub(crate) fn rank_of(
    node: u64,
    refused: &BTreeMap<u64, Standing>,
    voter_sets: &[BTreeSet<u64>],
) -> Option<usize> {
    let can_win = |candidate: &Standing| {
        let would_vote = |id| refused.get(&id).is_some_and(|voter| voter.last_log <= candidate.last_log);
        candidate.electable && is_quorum(voter_sets, would_vote)
    };
    let mut candidates: Vec<_> = refused.iter().filter(|(_, standing)| can_win(standing)).collect();
    candidates.sort_by_key(|(id, standing)| (Reverse(standing.last_log), **id));
    candidates.iter().position(|(id, _)| **id == node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rank of each follower, given as (id, last index, electable), in a group of `size`.
    fn ranks(size: u64, followers: &[(u64, u64, bool)]) -> Vec<Option<usize>> {
        let standing = |&(id, index, electable): &_| (id, Standing { last_log: (1, index), electable });
        let refused: BTreeMap<u64, Standing> = followers.iter().map(standing).collect();
        refused.keys().map(|id| rank_of(*id, &refused, &[(1..=size).collect()])).collect()
    }

    #[test]
    fn a_minority_never_campaigns() {
        assert_eq!(ranks(3, &[(2, 9, true)]), [None]);
        assert_eq!(ranks(5, &[(2, 9, true), (3, 9, true)]), [None, None]);
    }

    #[test]
    fn the_newest_log_comes_first_and_then_the_lowest_id() {
        assert_eq!(ranks(3, &[(2, 9, true), (3, 9, true)]), [Some(0), Some(1)]);
        assert_eq!(ranks(3, &[(2, 8, true), (3, 9, true)]), [None, Some(0)]);
        let four = [(2, 8, true), (3, 8, true), (4, 8, true), (5, 9, true)];
        assert_eq!(ranks(5, &four), [Some(1), Some(2), Some(3), Some(0)]);
    }

    #[test]
    fn a_follower_with_a_bad_disk_only_votes() {
        assert_eq!(ranks(3, &[(2, 9, false), (3, 9, true)]), [None, Some(0)]);
        assert_eq!(ranks(3, &[(2, 9, false), (3, 8, true)]), [None, None]);
    }
}
