//! Determines which group manages a cluster, from the ownership markers on its primary.

use super::Member;
use crate::model::{
    ownership::Claim,
    server::{Alliance, ClusterId},
};

/// The owner of a cluster according to the markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Care {
    /// This group's marker is present. Any other markers arrived by replication or with a backup.
    Own,
    /// Neither this group's marker nor another group's is present.
    Unmarked,
    /// This group's marker is missing and another group's is present.
    Anothers(Claim),
}

/// Returns the ownership that `claims` show for a cluster of `group`.
pub fn of(group: &str, cluster: &ClusterId, claims: &[Claim]) -> Care {
    if claims.iter().any(|claim| claim.group == group && claim.cluster == *cluster) {
        return Care::Own;
    }
    others(group, claims)
        .find(|claim| claim.is_mark())
        .map_or(Care::Unmarked, |other| Care::Anothers(other.clone()))
}

/// Returns the claims that are not from `group`: other groups' markers, and claims derived from sessions.
pub fn others<'a>(group: &'a str, claims: &'a [Claim]) -> impl Iterator<Item = &'a Claim> {
    claims.iter().filter(move |claim| claim.group != group)
}

/// Returns why recoveries are disabled for a cluster whose primary belongs to Group Replication or Galera.
pub fn left_to(alliance: &Alliance, primary: &Member) -> String {
    format!(
        "{} is a member of {alliance}, which elects its own primary, so Quorate does not promote its \
         replicas. If that member fails, point the replicas at another member",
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
    fn a_cluster_belongs_to_another_group_only_if_our_marker_is_missing() {
        let (ours, theirs) = (mark("aa", "c-1"), mark("bb", "c-9"));
        let care = |claims: &[Claim]| of("aa", &ours.cluster, claims);
        assert_eq!(care(&[]), Care::Unmarked);
        assert_eq!(
            care(&[ours.clone(), theirs.clone()]),
            Care::Own,
            "it replicates from another group's cluster"
        );
        assert_eq!(care(std::slice::from_ref(&theirs)), Care::Anothers(theirs.clone()));
        // This group's marker for another cluster id: the cluster was forgotten and discovered again.
        assert_eq!(care(&[mark("aa", "c-0")]), Care::Unmarked);
    }
}
