//! Counts majorities of the voters.

use std::collections::BTreeSet;

/// Returns whether `agrees` holds for a majority of each set of voters. There are two sets during joint consensus.
pub(crate) fn is_quorum(voter_sets: &[BTreeSet<u64>], agrees: impl Fn(u64) -> bool) -> bool {
    let is_majority =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| agrees(**id)).count() > voters.len() / 2;
    !voter_sets.is_empty() && voter_sets.iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_consensus_needs_a_majority_of_both_sets() {
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5, 6])];
        assert!(is_quorum(&sets[..1], |id| id <= 2));
        assert!(!is_quorum(&sets, |id| id <= 4), "half of the second set is not a majority");
        assert!(is_quorum(&sets, |id| (2..=5).contains(&id)));
        assert!(!is_quorum(&[], |_| true));
    }
}
