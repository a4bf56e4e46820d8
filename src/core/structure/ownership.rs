//! Determines which group manages a cluster, from the ownership markers on its primary.

use super::Member;
use quorate_model::{
    ownership::OwnershipMarker,
    server::{ClusterId, ReplicationGroup},
};

/// The owner of a cluster according to the markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ownership {
    /// This group's marker is present. Any other markers arrived by replication or with a backup.
    Own,
    /// Neither this group's marker nor another group's is present.
    Unmarked,
    /// This group's marker is missing and another group's is present.
    Anothers(OwnershipMarker),
}

/// Returns the ownership that `markers` show for a cluster of `group`.
pub fn from_markers(group: &str, cluster: &ClusterId, markers: &[OwnershipMarker]) -> Ownership {
    if markers.iter().any(|marker| marker.group == group && marker.cluster == *cluster) {
        return Ownership::Own;
    }
    foreign_claims(group, markers)
        .find(|marker| marker.is_table())
        .map_or(Ownership::Unmarked, |other| Ownership::Anothers(other.clone()))
}

/// Returns the markers that are not from `group`: other groups' marker tables, and the markers that stand for
/// sessions of a first-release group, which writes no tables.
pub fn foreign_claims<'a>(
    group: &'a str,
    markers: &'a [OwnershipMarker],
) -> impl Iterator<Item = &'a OwnershipMarker> {
    markers.iter().filter(move |marker| marker.group != group)
}

/// Returns why recoveries are disabled for a cluster whose primary belongs to Group Replication or Galera.
pub fn replication_group_reason(replication_group: &ReplicationGroup, primary: &Member) -> String {
    format!(
        "{} is a member of {replication_group}, which elects its own primary, so Quorate does not promote its \
         replicas. If that member fails, point the replicas at another member",
        primary.address
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(group: &str, cluster: &str) -> OwnershipMarker {
        OwnershipMarker { group: group.into(), cluster: ClusterId(cluster.into()), says: String::new() }
    }

    #[test]
    fn a_cluster_belongs_to_another_group_only_if_our_marker_is_missing() {
        let (ours, theirs) = (marker("aa", "c-1"), marker("bb", "c-9"));
        let ownership = |markers: &[OwnershipMarker]| from_markers("aa", &ours.cluster, markers);
        assert_eq!(ownership(&[]), Ownership::Unmarked);
        assert_eq!(
            ownership(&[ours.clone(), theirs.clone()]),
            Ownership::Own,
            "it replicates from another group's cluster"
        );
        assert_eq!(ownership(std::slice::from_ref(&theirs)), Ownership::Anothers(theirs.clone()));
        // This group's marker for another cluster id: the cluster was forgotten and discovered again.
        assert_eq!(ownership(&[marker("aa", "c-0")]), Ownership::Unmarked);
    }
}
