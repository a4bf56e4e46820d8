//! Decides whether the server that responds at a member's address is that member (P11).
//!
//! MySQL identifies a server by `server_uuid`. MariaDB has only `server_uid`, a hash of the first network
//! card and the port. It changes when a container is recreated, and another server on the same machine can
//! have the same one.
//!
//! The data is better evidence. It contains the cluster's ownership marker ([`OwnershipMarker`]), which an
//! unrelated or empty server lacks. A backup or a clone has the marker too, but not with the same `server_id`
//! at the same address. Before the cluster has a marker, a node that has probed the member recognizes it by
//! the transactions that it wrote.

use quorate_model::{
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    ownership::OwnershipMarker,
    server::{ClusterId, Flavor, Identity},
};

/// The result of comparing a responding server with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdentityMatch {
    /// The server is the member.
    Itself,
    /// The server is the member, but its `server_uid` has changed or is missing.
    Moved,
    /// The server is not the member.
    Another,
}

/// The maximum number of transactions that a returning member may have written since it was last probed. An
/// unrelated server's sequence numbers are unlikely to fall in this range.
const UNSEEN_MAX: u64 = 100_000;

/// Facts from the last probes in which the member's identity was verified.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct IdentityHistory {
    /// The ownership markers in the member's data.
    markers: Vec<OwnershipMarker>,
    /// The start time of the server process.
    started_at_s: Option<u64>,
    /// The executed GTID set (MariaDB only).
    executed: Option<GtidSet>,
}

impl IdentityHistory {
    /// Updates the history from a probe of the member.
    pub fn learn(&mut self, facts: &ServerFacts) {
        if let Some(claims) = facts.claims.as_ref().filter(|_| facts.identity.flavor == Flavor::MariaDb) {
            self.markers.clone_from(claims);
        }
        if facts.identity.flavor == Flavor::MariaDb && self.executed.as_ref() != Some(&facts.executed) {
            self.executed = Some(facts.executed.clone());
        }
        self.started_at_s = facts.started_at_s.or(self.started_at_s);
    }

    /// Compares the responding server with the member whose recorded identity is `recorded`.
    pub fn identify(&self, recorded: &Identity, facts: &ServerFacts) -> IdentityMatch {
        let is_known_marker =
            |marker: &OwnershipMarker| self.markers.iter().any(|known| known.has_same_owner(marker));
        let same_process =
            self.started_at_s.zip(facts.started_at_s).is_some_and(|(one, other)| is_same_start(one, other));
        // Dropping the markers on a running server does not make it a different server.
        let marker_required = !self.markers.is_empty() && !same_process;
        match compare_identity(recorded, facts, is_known_marker, marker_required) {
            IdentityMatch::Another
                if self.markers.is_empty() && self.has_same_transactions(recorded, facts) =>
            {
                IdentityMatch::Moved
            }
            result => result,
        }
    }

    /// Returns whether `facts` show everything that the member had, including transactions that the member
    /// wrote itself, and little more.
    fn has_same_transactions(&self, recorded: &Identity, facts: &ServerFacts) -> bool {
        let Some(executed) =
            self.executed.as_ref().filter(|_| recorded.matches_ignoring_uid(&facts.identity))
        else {
            return false;
        };
        !executed.written_by(recorded).is_empty()
            && facts.executed.contains(executed)
            && executed.count_missing(&facts.executed) <= UNSEEN_MAX
    }
}

/// Identifies the responding server by the cluster's ownership marker alone, for a node that has never probed
/// the member.
pub fn identify_by_marker(cluster: &ClusterId, recorded: &Identity, facts: &ServerFacts) -> IdentityMatch {
    compare_identity(recorded, facts, |marker| marker.cluster == *cluster, false)
}

fn compare_identity(
    recorded: &Identity,
    facts: &ServerFacts,
    is_own: impl Fn(&OwnershipMarker) -> bool,
    marker_required: bool,
) -> IdentityMatch {
    let reported = &facts.identity;
    if recorded.flavor != Flavor::MariaDb || !recorded.matches_ignoring_uid(reported) {
        return if recorded.matches(reported) { IdentityMatch::Itself } else { IdentityMatch::Another };
    }
    let same_uid = recorded.server_uid == reported.server_uid;
    let has_marker = facts.claims.as_ref().map(|claims| claims.iter().any(is_own));
    match (has_marker, same_uid) {
        (Some(true), true) => IdentityMatch::Itself,
        (Some(true), false) => IdentityMatch::Moved,
        (Some(false), _) if marker_required => IdentityMatch::Another,
        _ if !recorded.matches(reported) => IdentityMatch::Another,
        (_, true) => IdentityMatch::Itself,
        (_, false) => IdentityMatch::Moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    fn marker(cluster: &str) -> OwnershipMarker {
        OwnershipMarker { group: "0f".into(), cluster: ClusterId(cluster.into()), says: String::new() }
    }

    /// Returns the facts of MariaDB server 1 with this `server_uid`, start time and ownership markers.
    fn server(uid: Option<&str>, started_at_s: u64, marks: &[&str]) -> ServerFacts {
        let mut facts = samples::facts(Flavor::MariaDb, 1);
        facts.identity.server_uid = uid.map(str::to_owned);
        facts.started_at_s = Some(started_at_s);
        facts.claims = Some(marks.iter().map(|cluster| marker(cluster)).collect());
        facts
    }

    #[test]
    fn a_member_with_a_new_uid_is_recognized_by_its_marker() {
        let member = server(Some("a"), 10, &["c-1"]);
        let (recorded, mut history) = (member.identity.clone(), IdentityHistory::default());
        history.learn(&member);
        for (uid, marks, expected) in [
            (Some("a"), &["c-1"][..], IdentityMatch::Itself),
            (Some("b"), &["c-1"], IdentityMatch::Moved),
            (None, &["c-1"], IdentityMatch::Moved),
            // An empty or unrelated server on the same network card has the member's uid.
            (Some("a"), &[], IdentityMatch::Another),
            (Some("a"), &["c-2"], IdentityMatch::Another),
            (Some("b"), &[], IdentityMatch::Another),
            (None, &[], IdentityMatch::Another),
        ] {
            let facts = server(uid, 500, marks);
            assert_eq!(history.identify(&recorded, &facts), expected, "{uid:?} {marks:?}");
        }
        let mut other = server(Some("a"), 500, &["c-1"]);
        other.identity.server_id = 9;
        assert_eq!(
            history.identify(&recorded, &other),
            IdentityMatch::Another,
            "a clone has a different server_id"
        );
    }

    /// A cluster has no marker if it was just discovered, or if Quorate may not write to its schema.
    #[test]
    fn an_unmarked_member_with_a_new_uid_is_recognized_by_its_transactions() {
        let with = |uid: &str, executed: &str| ServerFacts {
            executed: GtidSet::parse(Flavor::MariaDb, executed).unwrap(),
            ..server(Some(uid), 10, &[])
        };
        let member = with("a", "0-1-4711,0-2-40");
        let mut history = IdentityHistory::default();
        history.learn(&member);
        let identify = |facts: ServerFacts| history.identify(&member.identity, &facts);
        assert_eq!(identify(with("b", "0-1-4711,0-2-40")), IdentityMatch::Moved);
        assert_eq!(
            identify(with("b", "0-1-5000,0-2-40")),
            IdentityMatch::Moved,
            "the member kept writing until it was fenced"
        );
        for unrelated in ["", "0-1-12", "0-1-9000000,0-2-40", "0-2-4711", "0-1-4711"] {
            assert_eq!(identify(with("b", unrelated)), IdentityMatch::Another, "{unrelated}");
        }
        let mut marked = with("b", "0-1-4711,0-2-40");
        marked.identity.server_id = 2;
        assert_eq!(identify(marked), IdentityMatch::Another);
        // A replica has written nothing itself, so it cannot be told from a copy.
        let mut replica = IdentityHistory::default();
        replica.learn(&with("a", "0-2-40"));
        assert_eq!(replica.identify(&member.identity, &with("b", "0-2-40")), IdentityMatch::Another);
    }

    #[test]
    fn a_running_server_is_recognized_after_its_markers_are_dropped() {
        let member = server(Some("a"), 10, &["c-1"]);
        let mut history = IdentityHistory::default();
        history.learn(&member);
        assert_eq!(history.identify(&member.identity, &server(Some("a"), 11, &[])), IdentityMatch::Itself);
    }

    #[test]
    fn a_node_without_history_uses_the_cluster_marker() {
        let recorded = server(Some("a"), 10, &[]).identity;
        let identify = |uid, marks: &[&str]| {
            identify_by_marker(&ClusterId("c-1".into()), &recorded, &server(uid, 500, marks))
        };
        assert_eq!(identify(Some("b"), &["c-1"]), IdentityMatch::Moved);
        assert_eq!(identify(Some("b"), &["c-2"]), IdentityMatch::Another);
        assert_eq!(identify(Some("b"), &[]), IdentityMatch::Another);
        // Without markers, only the uid can be compared.
        assert_eq!(
            (identify(Some("a"), &[]), identify(None, &[])),
            (IdentityMatch::Itself, IdentityMatch::Moved)
        );
    }

    #[test]
    fn a_mysql_server_is_identified_by_its_uuid_alone() {
        let member = samples::facts(Flavor::MySql, 1);
        let mut clone = member.clone();
        clone.claims = Some(vec![marker("c-1")]);
        let cluster = ClusterId("c-1".into());
        assert_eq!(identify_by_marker(&cluster, &member.identity, &clone), IdentityMatch::Itself);
        clone.identity.server_uuid = samples::identity(Flavor::MySql, 9).server_uuid;
        assert_eq!(identify_by_marker(&cluster, &member.identity, &clone), IdentityMatch::Another);
    }
}
