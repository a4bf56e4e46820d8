//! Tests the detection of a manual primary change. A topology is written as one item per reachable member:
//! `w` (writable) or `r` (read-only), followed by its source, `>2` if connected or `~2` if not.

use super::*;
use crate::samples::{self, id};
use crate::structure::MemberState;
use quorate_model::{
    facts::{Channel, Receiver},
    server::Flavor,
};

/// Returns a cluster of four members whose recorded primary is server 1.
fn cluster() -> Cluster {
    samples::cluster(Flavor::MariaDb, 4)
}

fn channel(source: u32, receiver: Receiver) -> Channel {
    Channel { receiver, ..samples::channel(Flavor::MariaDb, source) }
}

fn facts(n: u32, text: &str) -> ServerFacts {
    let channels = text[1..]
        .split_inclusive(char::is_numeric)
        .map(|edge| {
            let receiver = if edge.starts_with('>') { Receiver::Running } else { Receiver::Connecting };
            channel(edge[1..].parse().unwrap(), receiver)
        })
        .collect();
    ServerFacts { read_only: text.starts_with('r'), channels, ..samples::facts(Flavor::MariaDb, n) }
}

/// Parses a topology such as `1:w 2:r>1`. Members that are not listed are unreachable.
fn parse_topology(topology: &str) -> BTreeMap<ServerId, Arc<ServerFacts>> {
    topology
        .split_whitespace()
        .map(|member| {
            let (n, text) = member.split_once(':').unwrap();
            let n = n.parse().unwrap();
            (id(n), Arc::new(facts(n, text)))
        })
        .collect()
}

#[test]
fn a_change_is_accepted_only_if_all_reachable_members_agree() {
    let moved = [
        ("1:r>2 2:w 3:r>2 4:r>2", "the old primary follows too"),
        ("1:r 2:w 3:r>2 4:r>2", "the old one is read-only and stands alone"),
        ("1:r>2 2:w 3:r>2 4:r>3", "one follows through another"),
        ("1:r>2 2:w", "the old one follows; the others do not answer"),
        ("1:w>2 2:w 3:r>2 4:r>2", "it follows and was not made read-only"),
        ("1:r 2:w 3:r>2", "one does not answer"),
        ("1:r>2 2:w 3:r>1 4:r>2", "one follows through the old primary"),
        ("1:r>2 2:w 3:r>2>9 4:r>2", "one has a second source, which is no member"),
    ];
    for (topology, name) in moved {
        let change = detect(&cluster(), &parse_topology(topology));
        let is_expected = matches!(&change, ExternalChange::Moved { primary, why }
            if primary == &id(2) && why.starts_with("changed outside Quorate"));
        assert!(is_expected, "{name}: {change:?}");
    }
    let unclear = [
        ("1:w 2:w 3:r>2 4:r>1", "is writable too", "two primaries"),
        ("1:r 2:w 3:r>1 4:r>2", "db3:3306 is not seen", "one follows the old primary still"),
        ("1:r 2:w 3:r~2 4:r>2", "db3:3306 is not seen", "one is not connected"),
        ("1:r 2:w 3:w 4:r>2", "db2:3306 and db3:3306 are writable", "two new ones"),
        ("1:r 2:w", "has no replicas", "nobody follows"),
        ("1:r~2 2:w 3:r>2 4:r>2", "does not replicate from it", "the old one is not connected"),
        ("1:r>2 2:w 3:r>2>1 4:r>2", "db3:3306 is not seen", "one has two sources"),
        ("1:r>2 2:w 3:r 4:r>2", "db3:3306 is not seen", "one follows nobody"),
    ];
    for (topology, text, name) in unclear {
        let change = detect(&cluster(), &parse_topology(topology));
        let is_expected = matches!(&change, ExternalChange::Unclear { why } if why.contains(text));
        assert!(is_expected, "{name}: {change:?}");
    }
    let same = [
        ("1:w 2:r>1 3:r>1 4:r>1", "as recorded"),
        ("1:w 2:w 3:r>1 4:r>1", "a replica was detached, and nobody follows it"),
        ("1:r 2:r>1 3:r>1 4:r>1", "a read-only primary"),
        ("2:w 3:r>2 4:r>2", "the old primary is unreachable, which is left to a recovery"),
        ("1:w 2:w>1 3:r>1 4:r>1", "a writable replica"),
        ("", "all members are unreachable"),
    ];
    for (topology, name) in same {
        assert_eq!(detect(&cluster(), &parse_topology(topology)), ExternalChange::Same, "{name}");
    }
}

#[test]
fn a_quarantined_server_is_not_accepted_as_primary_and_is_otherwise_ignored() {
    let quarantined = MemberState::Quarantined { errant: "0-1-9".into(), why: String::new() };
    let mut modified = cluster();
    modified.members.get_mut(&id(2)).unwrap().state = quarantined.clone();
    let change = detect(&modified, &parse_topology("1:r>2 2:w 3:r>2 4:r>2"));
    assert!(
        matches!(&change, ExternalChange::Unclear { why } if why.contains("out of service")),
        "{change:?}"
    );
    let mut modified = cluster();
    modified.members.get_mut(&id(4)).unwrap().state = quarantined;
    let change = detect(&modified, &parse_topology("1:r>2 2:w 3:r>2 4:r"));
    assert!(matches!(change, ExternalChange::Moved { .. }), "{change:?}");
}

#[test]
fn a_cluster_without_a_primary_is_not_judged() {
    let none = Cluster { primary: None, ..cluster() };
    assert_eq!(detect(&none, &parse_topology("1:r>2 2:w 3:r>2 4:r>2")), ExternalChange::Same);
}
