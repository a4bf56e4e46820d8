//! Transactions that a primary has and cannot send, because they are in none of its binlogs: those of a dump that was
//! loaded with `sql_log_bin=0`, or of binlogs that were purged too early. Semi-sync says nothing about them.

use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
};

/// Returns the transactions that a replica by GTID lacks and will never get. Those that may be on their way to it, from a
/// binlog that has just been purged, are left out.
pub(crate) fn never_reaching(primary: &ServerFacts, replica: &ServerFacts) -> Option<GtidSet> {
    let [channel] = &replica.channels[..] else { return None };
    let held = replica.executed_or_received();
    let gone = primary.has_purged_for(&held).filter(|_| channel.by_gtid)?;
    if channel.receiver != Receiver::Running {
        return Some(gone);
    }
    // A MariaDB source accepts no replica that needs a purged transaction, and nothing adds to those but a purge.
    let purged = primary.purged.as_ref().filter(|purged| matches!(purged, GtidSet::MySql(_)))?;
    let is_past_them = !held.written_by(&primary.identity).subtract(purged).is_empty();
    let in_flight = gone.written_by(&primary.identity);
    Some(if is_past_them { gone } else { gone.subtract(&in_flight) }).filter(|gone| !gone.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id, set};
    use quorate_model::server::Flavor;

    #[test]
    fn transactions_in_flight_are_told_from_those_that_never_come() {
        let (own, dump) = (|range| format!("{}:{range}", id(1)), format!("{}:1-5000", id(9)));
        for (purged, held, receiver, expected) in [
            (format!("{},{dump}", own("1-5")), own("1-8"), Receiver::Running, Some(dump.clone())),
            (dump.clone(), format!("{},{dump}", own("1-8")), Receiver::Running, None),
            (own("1-9"), own("1-8"), Receiver::Running, None),
            (own("1-9"), own("1-8"), Receiver::Stopped, Some(own("9"))),
            (own("100-200"), own("1-8"), Receiver::Running, Some(own("100-200"))),
        ] {
            let primary = ServerFacts { purged: Some(set(&purged)), ..samples::facts(Flavor::MySql, 1) };
            let mut replica = ServerFacts { executed: set(&held), ..samples::facts(Flavor::MySql, 2) };
            (replica.channels[0].received, replica.channels[0].receiver) = (set(""), receiver);
            assert_eq!(never_reaching(&primary, &replica), expected.map(|it| set(&it)), "{purged} {held}");
        }
    }
}
