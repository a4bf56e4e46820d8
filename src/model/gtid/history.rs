//! Transactions that a MariaDB server holds although its GTID state does not name them.
//!
//! `gtid_binlog_state` has the last sequence number of every server that ever wrote in a domain. A server that was restored from a
//! backup starts with new binlogs and one position per domain, so it has no entry for earlier primaries.
//! Compared entry by entry, it would seem to lack their transactions for ever. The functions here work out
//! which entries it has *inherited*.
//!
//! Only missing entries are inherited. An entry with a lower sequence number is a real gap and stays visible.
//! MySQL sets are always complete, and nothing is inherited there.

use super::GtidSet;
use crate::server::Identity;

/// Returns the entries of the primary's set that are at or before a replica's position. Only positions that
/// the primary has reached too count, so a replica with a diverged history inherits nothing from beyond the
/// point of divergence.
pub fn passed_by_replica(replica: &GtidSet, primary: &GtidSet) -> GtidSet {
    let mut common = replica.intersection(primary);
    common.merge(&primary.at_or_before(&common));
    common
}

/// Returns the entries of a replica that a primary which was restored from a backup has too, although its
/// GTID state omits them.
///
/// `restored_at` is the position at which the primary's binlogs begin, if that is known. Once its first binlog is purged, only
/// `purged` is known. An entry below `purged` may also be an old errant transaction, so it counts only if the replica did not write
/// it itself.
pub fn predating_primary(
    replica: (&GtidSet, &Identity),
    primary: &GtidSet,
    restored_at: Option<&GtidSet>,
    purged: Option<&GtidSet>,
) -> GtidSet {
    let unnamed = missing_entries(replica.0, primary);
    let received = unnamed.subtract(&unnamed.written_by(replica.1));
    let mut older = GtidSet::empty(primary.flavor());
    for (entries, limit) in [(&unnamed, restored_at), (&received, purged)] {
        if let Some(limit) = limit {
            older.merge(&entries.at_or_before(limit));
        }
    }
    older
}

/// Adds to `executed` the entries of `inherited` that it lacks and that are at or before its position.
///
/// The position is checked again here because the server may have been restored to an earlier point since
/// `inherited` was worked out. Its own writes prove no position, unless `inherited` has them.
pub fn add_inherited(executed: &mut GtidSet, identity: &Identity, inherited: &GtidSet) {
    let missing = missing_entries(inherited, executed);
    if missing.is_empty() {
        return;
    }
    let mut position = executed.subtract(&executed.written_by(identity));
    position.merge(&executed.intersection(inherited));
    executed.merge(&missing.at_or_before(&position));
}

/// Returns the entries of `set` for whose domain and server `other` has no entry at all.
fn missing_entries(set: &GtidSet, other: &GtidSet) -> GtidSet {
    match (set, other) {
        (GtidSet::MariaDb(set), GtidSet::MariaDb(other)) => {
            GtidSet::MariaDb(set.subtract(&set.restricted_to_pairs_of(other)))
        }
        _ => GtidSet::empty(set.flavor()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Flavor;

    fn set(text: &str) -> GtidSet {
        GtidSet::parse(Flavor::MariaDb, text).unwrap()
    }

    fn server(server_id: u32) -> Identity {
        Identity { flavor: Flavor::MariaDb, server_uuid: None, server_id, server_uid: None }
    }

    fn completed(server_id: u32, executed: &str, inherited: &GtidSet) -> String {
        let mut executed = set(executed);
        add_inherited(&mut executed, &server(server_id), inherited);
        executed.to_string()
    }

    #[test]
    fn a_restored_replica_inherits_the_entries_that_it_has_passed() {
        let primary = set("0-1-100,0-2-150,0-4-200,1-1-9");
        for (server_id, replica, expected) in [
            (3, "0-4-180", "0-1-100,0-2-150,0-4-180"),
            (3, "0-4-230,1-1-9", "0-1-100,0-2-150,0-4-230,1-1-9"),
            (3, "0-2-120", "0-1-100,0-2-120"),
            // A former primary that was restored in place.
            (2, "0-2-150", "0-1-100,0-2-150"),
            // A lower number is a gap.
            (3, "0-1-90,0-4-200", "0-1-90,0-2-150,0-4-200"),
            // Neither an errant write nor the lost tail of an old primary is a position in the primary's
            // history.
            (3, "0-1-100,0-3-500", "0-1-100,0-3-500"),
            (3, "0-1-300", "0-1-300"),
            (3, "", ""),
        ] {
            let inherited = passed_by_replica(&set(replica), &primary);
            assert_eq!(completed(server_id, replica, &inherited), expected, "{replica}");
        }
    }

    #[test]
    fn a_second_restore_to_an_earlier_point_inherits_less() {
        let inherited = set("0-1-100,0-2-150,0-4-200");
        assert_eq!(completed(3, "0-2-120", &inherited), "0-1-100,0-2-120");
        // The dump was loaded with the binlog on.
        assert_eq!(completed(3, "0-1-80,0-3-500", &inherited), "0-1-80,0-3-500");
    }

    #[test]
    fn the_restore_position_is_kept_when_the_next_primary_overwrites_it() {
        let inherited = passed_by_replica(&set("0-1-100"), &set("0-1-100"));
        assert_eq!(completed(3, "0-2-101", &inherited), "0-1-100,0-2-101");
    }

    #[test]
    fn a_restored_primary_inherits_only_what_predates_its_binlogs() {
        let (primary, limit) = (set("0-2-150,0-3-400"), set("0-2-140"));
        let older = |replica: &str, restored_at, purged| {
            predating_primary((&set(replica), &server(1)), &primary, restored_at, purged).to_string()
        };
        assert_eq!(older("0-1-100,0-2-155,0-5-160", Some(&limit), None), "0-1-100");
        assert_eq!(older("0-1-100,0-5-50", None, Some(&limit)), "0-5-50");
        assert_eq!(older("0-1-100,0-5-50", None, None), "");
    }
}
