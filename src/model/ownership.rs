//! Ownership markers, which record in the schema `quorate` which group of nodes manages a cluster.
//!
//! A marker is an empty table. Its name holds the group id and the cluster id, and its comment names both for
//! operators. Using a table has three advantages: it replicates to every replica, creating or dropping it
//! succeeds whatever data a replica has, and the query that lists markers cannot fail. Backups and clones
//! copy the marker too, so it identifies the owner of the data, not a server.

use serde::{Deserialize, Serialize};

use super::{server::ClusterId, text::sanitize_text};

/// An ownership marker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OwnershipMarker {
    /// The id of the group of nodes, in hexadecimal digits.
    pub group: String,
    pub cluster: ClusterId,
    /// The table's comment: a human-readable description of the group and cluster. Empty if only the table
    /// names were read.
    pub says: String,
}

/// The prefix of every marker table's name.
pub const PREFIX: &str = "in_care_of_";
/// The longest table name (MySQL 8.4 manual, 11.2.1).
const TABLE_MAX: usize = 64;
/// The longest table comment that is kept.
const DESCRIPTION_MAX: usize = 200;

impl OwnershipMarker {
    /// Returns a stand-in marker for a group that created no marker table but has sessions on the server from
    /// `hosts`.
    pub fn by_sessions(hosts: &str) -> Self {
        let says =
            format!("its nodes are connected to the server from {}", sanitize_text(hosts, DESCRIPTION_MAX));
        Self { group: String::new(), cluster: ClusterId(String::new()), says }
    }

    /// Returns whether this is a marker table and not a stand-in for sessions. Sessions alone prove less,
    /// because this group's own nodes also have sessions on its members.
    pub fn is_table(&self) -> bool {
        !self.group.is_empty()
    }

    /// Returns the name of the marker's table, or `None` if the ids do not give a valid table name.
    pub fn table(&self) -> Option<String> {
        let name = format!("{PREFIX}{}_{}", self.group, self.cluster);
        (name.len() <= TABLE_MAX
            && Self::from_table(&name, "").as_ref().is_some_and(|read| read.has_same_owner(self)))
        .then_some(name)
    }

    /// Parses a table's name and comment. Returns `None` if the table is not a marker.
    pub fn from_table(table: &str, comment: &str) -> Option<Self> {
        let (group, cluster) = table.strip_prefix(PREFIX)?.split_once('_')?;
        let hex = |c: char| c.is_ascii_digit() || ('a'..='f').contains(&c);
        // Some systems store table names in lower case.
        let plain = |c: char| c.is_ascii_digit() || c.is_ascii_lowercase() || c == '-';
        let is_valid =
            !group.is_empty() && group.chars().all(hex) && !cluster.is_empty() && cluster.chars().all(plain);
        let (group, cluster) = (group.to_owned(), ClusterId(cluster.to_owned()));
        is_valid.then(|| Self { group, cluster, says: sanitize_text(comment, DESCRIPTION_MAX) })
    }

    /// Returns whether both markers have the same group and cluster, ignoring their descriptions.
    pub fn has_same_owner(&self, other: &Self) -> bool {
        (&self.group, &self.cluster) == (&other.group, &other.cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_parsed_from_its_table_name() {
        let marker = |group: &str, cluster: &str| OwnershipMarker {
            group: group.into(),
            cluster: ClusterId(cluster.into()),
            says: String::new(),
        };
        let ours = marker("0123456789abcdef", "c-1a2b3c4d");
        let table = ours.table().expect("the ids give a valid table name");
        assert_eq!(table, "in_care_of_0123456789abcdef_c-1a2b3c4d");
        assert_eq!(OwnershipMarker::from_table(&table, ""), Some(ours.clone()));
        assert!(ours.has_same_owner(&OwnershipMarker::from_table(&table, "cluster shop").unwrap()));
        for other in
            ["verified_write", "in_care_of_", "in_care_of_0f", "in_care_of_xyz_c", "in_care_of_0f_a`b"]
        {
            assert_eq!(OwnershipMarker::from_table(other, ""), None, "{other}");
        }
        for (group, cluster) in [("", "c"), ("0f", ""), ("0f", "C-1"), ("0f", "a b"), ("0f", &"c".repeat(60))]
        {
            assert_eq!(marker(group, cluster).table(), None, "{group} {cluster}");
        }
    }
}
