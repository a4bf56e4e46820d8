//! Whose a cluster is, by the marks on its primary: this group's, nobody's yet, or another's that took it over.

use super::Member;
use crate::model::{
    claim::Claim,
    server::{Alliance, ClusterId},
};

/// What the marks say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Care {
    /// Marked as this group's. Others' marks beside it came by replication, or with a backup.
    Own,
    /// This group's mark is missing, and nobody else's is there.
    Unmarked,
    /// Another group's mark stands where this group's should.
    Anothers(Claim),
}

/// Reads them.
pub fn of(group: &str, cluster: &ClusterId, claims: &[Claim]) -> Care {
    if claims.iter().any(|claim| claim.group == group && claim.cluster == *cluster) {
        return Care::Own;
    }
    others(group, claims)
        .find(|claim| claim.is_mark())
        .map_or(Care::Unmarked, |other| Care::Anothers(other.clone()))
}

/// Marks of other groups than `group`, and sessions of any.
pub fn others<'a>(group: &'a str, claims: &'a [Claim]) -> impl Iterator<Item = &'a Claim> {
    claims.iter().filter(move |claim| claim.group != group)
}

/// Returns why recoveries are disabled for a cluster whose primary belongs to Group Replication or Galera.
pub fn left_to(alliance: &Alliance, primary: &Member) -> String {
    format!(
        "{} is a member of {alliance}, which elects by itself: a replica behind it is not promoted against it. When that member \
         is gone, point the replicas at another one",
        primary.address
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(group: &str, cluster: &str) -> Claim {
        Claim { group: group.into(), cluster: ClusterId(cluster.into()), says: String::new() }
    }

    #[test]
    fn a_cluster_is_anothers_only_where_its_own_mark_is_gone() {
        let (ours, theirs) = (mark("aa", "c-1"), mark("bb", "c-9"));
        let care = |claims: &[Claim]| of("aa", &ours.cluster, claims);
        assert_eq!(care(&[]), Care::Unmarked);
        assert_eq!(
            care(&[ours.clone(), theirs.clone()]),
            Care::Own,
            "it replicates from another group's cluster"
        );
        assert_eq!(care(std::slice::from_ref(&theirs)), Care::Anothers(theirs.clone()));
        // The same group knew it under another name once: forgotten, and discovered again.
        assert_eq!(care(&[mark("aa", "c-0")]), Care::Unmarked);
    }
}
