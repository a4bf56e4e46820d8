//! Reads a server's membership in Group Replication or Galera.

use crate::{ResultSet, Row};
use quorate_model::{
    address::Address,
    server::{ReplicationGroup, ReplicationGroupKind},
    text::sanitize_text,
};

/// The longest name or state that is kept.
const WORD_MAX: usize = 64;
/// The maximum number of members that are listed. A MySQL group has at most nine.
const MEMBERS_MAX: usize = 32;

/// Returns the server's current group, or `None` if the software is loaded but the server is in no group.
pub(super) fn read(kind: ReplicationGroupKind, set: &ResultSet) -> Option<ReplicationGroup> {
    match kind {
        ReplicationGroupKind::GroupReplication => group_replication(set),
        ReplicationGroupKind::Galera => galera(set),
    }
}

fn group_replication(set: &ResultSet) -> Option<ReplicationGroup> {
    // A server whose plug-in is stopped lists only itself, as OFFLINE.
    let own = set.rows().find(|row| row.switch("own") == Some(true))?;
    let state = own.sanitized("state", WORD_MAX);
    let name = own.non_empty("name").filter(|_| !state.eq_ignore_ascii_case("offline"))?;
    let role = own.sanitized("role", WORD_MAX);
    let address_of = |row: Row<'_>| Address::from_reported(row.non_empty("host")?, row.number("port")?);
    Some(ReplicationGroup {
        kind: ReplicationGroupKind::GroupReplication,
        name: sanitize_text(name, WORD_MAX),
        state: [state, role].into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "),
        members: set.rows().filter_map(address_of).take(MEMBERS_MAX).collect(),
    })
}

fn galera(set: &ResultSet) -> Option<ReplicationGroup> {
    let value = |name: &str| {
        let row =
            set.rows().find(|row| row.get("variable_name").is_some_and(|n| n.eq_ignore_ascii_case(name)))?;
        row.non_empty("value")
    };
    // If `wsrep_on` is set without a provider library, the UUID is empty or all zeros and there is no group.
    let name =
        value("wsrep_cluster_state_uuid").filter(|uuid| uuid.chars().any(|c| !matches!(c, '0' | '-')))?;
    let listed = value("wsrep_incoming_addresses").unwrap_or_default();
    let parse_address = |text: &str| text.trim().parse::<Address>().ok();
    Some(ReplicationGroup {
        kind: ReplicationGroupKind::Galera,
        name: sanitize_text(name, WORD_MAX),
        state: sanitize_text(value("wsrep_local_state_comment").unwrap_or_default(), WORD_MAX),
        members: listed.split(',').filter_map(parse_address).take(MEMBERS_MAX).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(columns: &[&str], rows: &[&[&str]]) -> ResultSet {
        let text = |text: &&str| Some((*text).to_owned());
        ResultSet::new(
            columns.iter().map(|c| (*c).to_owned()).collect(),
            rows.iter().map(|row| row.iter().map(text).collect()).collect(),
        )
    }

    #[test]
    fn a_stopped_group_replication_plugin_is_not_a_membership() {
        let columns = ["host", "port", "state", "role", "own", "name"];
        let group = table(
            &columns,
            &[
                &["db1", "3306", "ONLINE", "PRIMARY", "0", "aaaa"],
                &["db2", "3306", "ONLINE", "SECONDARY", "1", "aaaa"],
            ],
        );
        let membership = read(ReplicationGroupKind::GroupReplication, &group).expect("a member");
        assert_eq!((membership.name.as_str(), membership.state.as_str()), ("aaaa", "ONLINE SECONDARY"));
        assert_eq!(membership.members, [Address::new("db1", 3306), Address::new("db2", 3306)]);
        let alone = table(&columns, &[&["db2", "3306", "OFFLINE", "", "1", "aaaa"]]);
        assert_eq!(read(ReplicationGroupKind::GroupReplication, &alone), None);
        assert_eq!(read(ReplicationGroupKind::GroupReplication, &table(&columns, &[])), None);
    }

    #[test]
    fn galera_without_a_provider_is_not_a_membership() {
        let columns = ["Variable_name", "Value"];
        let status = |uuid: &str| {
            table(
                &columns,
                &[
                    &["wsrep_cluster_state_uuid", uuid],
                    &["wsrep_local_state_comment", "Synced"],
                    &["wsrep_incoming_addresses", "10.0.0.1:3306,AUTO,10.0.0.2:3306"],
                ],
            )
        };
        let membership = read(ReplicationGroupKind::Galera, &status("6c1e-11")).expect("a member");
        assert_eq!((membership.state.as_str(), membership.members.len()), ("Synced", 2));
        assert_eq!(read(ReplicationGroupKind::Galera, &status("00000000-0000")), None);
        assert_eq!(read(ReplicationGroupKind::Galera, &status("")), None);
    }
}
