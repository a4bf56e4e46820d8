//! A log is written as words. `m1` is a marker of server 1, and `4:7` is transaction 7 of server 4, which on MariaDB
//! is in domain 4. A transaction's position is its index. Server 3 is attached to server 2.

use super::*;
use quorate_model::server::Flavor;

fn log(text: &str) -> Vec<Transaction> {
    let transaction = |(index, word): (usize, &str)| {
        let (writer, number) = word.split_once(':').unwrap_or(("1", word));
        let (writer, sequence) = (writer.parse().unwrap(), number.trim_start_matches('m').parse().unwrap());
        Transaction {
            start: at(index as u64),
            fingerprint: Fingerprint { writer, id: TransactionId::Gtid { domain: writer, sequence } },
            marker: number.starts_with('m').then(|| word.to_owned()),
        }
    };
    text.split_whitespace().enumerate().map(transaction).collect()
}

fn at(index: u64) -> Coordinates {
    ("binlog.000001".into(), index)
}

fn writers() -> Writers {
    Writers { replica: 3, source: 2, ..Writers::default() }
}

fn search(replica: &str, source: &str, writers: &Writers) -> Result<Found, Mismatch> {
    let mut tail = Tail::default();
    log(replica).into_iter().for_each(|transaction| tail.push(transaction));
    let (mut search, source) = (Search::new(&tail, writers)?, log(source));
    let _ = source.iter().try_for_each(|transaction| search.visit(transaction));
    search.finish(&at(source.len() as u64))
}

fn position(replica: &str, source: &str, writers: &Writers) -> Result<u64, Mismatch> {
    search(replica, source, writers).map(|found| found.position.1)
}

#[test]
fn a_position_needs_the_same_transactions_in_the_same_order() {
    use Mismatch::{Different, NoMarker, SourceBehind};
    for (replica, source, expected, why) in [
        ("1 m2 3", "1 m2 3 4", Ok(3), "the replica is behind"),
        ("m1 2 m3", "m1 2 m3", Ok(3), "both end at the marker"),
        ("2 m3", "1 2 m3 4", Ok(3), "the replica's binlog begins later"),
        ("1 2", "1 2", Err(NoMarker), "there is no marker"),
        ("m1 2 3", "m1 2", Err(SourceBehind), "the replica is ahead"),
        ("m1 m2", "m1", Err(SourceBehind), "the source lacks the marker"),
        ("m1 3 4", "m1 2 3 4 5", Err(Different), "the replica did not log a transaction"),
        ("m1 2 3", "m1 3 2 4", Err(Different), "the order differs"),
        ("1 2 m3 4", "1 m3 4 2", Err(Different), "the replica would repeat a transaction"),
        ("1 m2", "1 3 m2 4", Err(Different), "the replica would skip a transaction"),
        ("m1 2", "m1 2 2", Err(Different), "the source has split a transaction"),
        ("m1 4:1 2", "m1 4:1 2 3", Ok(3), "both have a third server's write"),
        ("m1 2", "m1 4:1 2", Err(Different), "only the source has a third server's write"),
        ("m1 3:1 2 3:2", "m1 2 3:1 3", Ok(2), "the replica discards its own writes"),
        ("m1 2", "m1 2:1 2 2:2 3", Ok(3), "the source has local writes"),
        ("2:1 m1 2", "2:1 m1 2:2 2", Err(Different), "the source's writes reach the replica in a circle"),
        ("5:1 1 m2", "1 6:1 m2", Ok(3), "each had another source before the marker"),
    ] {
        assert_eq!(position(replica, source, &writers()), expected, "{why}");
    }
}

#[test]
fn writes_of_the_old_source_are_left_out_only_if_the_new_one_never_gets_them() {
    let below_4 = Writers { old_source: Some(4), ..writers() };
    assert_eq!(position("m1 4:1 2 4:2", "m1 2 3", &writers()), Err(Mismatch::Different));
    assert_eq!(position("m1 4:1 2 4:2", "m1 2 3", &below_4), Ok(2));
    assert_eq!(position("m1 4:1 2", "m1 2 3 4:1", &below_4), Err(Mismatch::Different));
    let below_primary = Writers { old_source: Some(1), ..writers() };
    assert_eq!(position("m1 2", "m1", &below_primary), Err(Mismatch::SourceBehind));
}

#[test]
fn a_donor_sends_no_write_of_its_own() {
    let donor = Writers { is_donor: true, ..writers() };
    assert_eq!(position("m1", "m1 2 2:1 3", &donor), Err(Mismatch::LocalWrites));
    assert_eq!(position("m1", "m1 2 2:1", &donor), Err(Mismatch::LocalWrites));
    assert_eq!(position("m1 2", "m1 2:1 2 3", &donor), Ok(3));
    assert_eq!(
        position("2:1 m1", "2:1 m1 2:2", &donor),
        Err(Mismatch::LocalWrites),
        "it was the primary before"
    );
    let former_primary = Writers { source: 1, ..donor };
    assert_eq!(position("m1", "m1 2 4:1", &former_primary), Ok(1));
    assert_eq!(position("m1", "m1 2 4:1 3", &former_primary), Err(Mismatch::LocalWrites));
}

#[test]
fn a_domain_that_has_overtaken_another_is_found_at_any_distance() {
    let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let found = search("m5 6", "m5 6 7", &writers()).unwrap();
    let repeats = |text| Err(Mismatch::DomainOrder(set(text)));
    for ([replica, oldest, at_start, now], is_receiving, expected) in [
        (["1-1-6,9-1-1", "", "9-1-1", "1-1-7,9-1-2"], true, Ok(())),
        (["1-1-6,9-1-1", "", "", "1-1-7,9-1-1"], false, repeats("9-1-1")),
        (["1-1-6", "", "9-1-1", "1-1-7,9-1-1"], false, repeats("9-1-1")),
        (["1-1-6", "9-1-1", "9-1-1", "1-1-7,9-1-1"], false, Ok(())),
        (["1-1-6,3-3-9", "", "2-2-4", "1-1-7,2-2-4"], true, Ok(())),
        (["1-1-6,9-1-1", "", "", "1-1-7"], true, Err(Mismatch::SourceBehind)),
        (["1-1-6,9-1-1", "", "", "1-1-7"], false, Ok(())),
    ] {
        let states = GtidStates {
            replica: set(replica),
            oldest: set(oldest),
            at_start: set(at_start),
            now: set(now),
            applied_out_of_order: is_receiving.then(|| set(now)),
        };
        assert_eq!(found.check_domains(&states), expected, "{states:?}");
    }
}

#[test]
fn a_tail_has_bounded_memory() {
    let (mut tail, [marker, write]) = (Tail::default(), log("m1 2").try_into().unwrap());
    tail.push(marker.clone());
    (0..AFTER_MARKER_MAX + 2 * BEFORE_MARKER_MAX).for_each(|_| tail.push(write.clone()));
    assert_eq!(tail.transactions.len(), AFTER_MARKER_MAX + BEFORE_MARKER_MAX + 1);
    assert_eq!(Search::new(&tail, &writers()).unwrap_err(), Mismatch::TooLong);
    tail.push(marker);
    assert_eq!(tail.transactions.len(), BEFORE_MARKER_MAX + 1);
    assert!(Search::new(&tail, &writers()).is_ok());
}

#[test]
fn a_channel_must_continue_where_the_binlog_ends() {
    use Mismatch::{MayBeReloaded, Repositioned};
    let ahead = |text: &str| {
        let mut ahead = Ahead::default();
        let _ = log(text.trim_end_matches('.')).into_iter().try_for_each(|it| ahead.visit(it));
        ahead.is_complete = text.ends_with('.');
        ahead
    };
    // A full stop ends the primary's binlog.
    for (replica, offered, expected, result, why) in [
        ("m1 2", "3 m4", "3 m4 5", Ok(()), "both continue alike"),
        ("m1 2 3:1", "3 2:1 m4", "3 m4", Ok(()), "local writes do not count"),
        ("m1 2 3:1", "", "3 m4", Ok(()), "the new source is behind"),
        ("m1 2 3:1", "3", "3.", Ok(()), "no marker has followed"),
        ("m1 2", "3 m4", "", Ok(()), "the old source is behind or gone"),
        ("m1 2 3:1", "3 4 m5", "4 m5", Err(Repositioned), "the dump has one more transaction"),
        ("m1 2", "3 m4", "5 m6", Err(Repositioned), "an unlogged dump is beyond a marker"),
        ("m1 2", "3 4", "4.", Err(Repositioned), "the dump is from after the last marker"),
        ("m1 2 m3", "4", "2 m3", Err(Repositioned), "the dump is older than the binlog"),
        ("m1 2 3:1", "3 m4", "", Err(MayBeReloaded), "nothing rules a reload out"),
        ("3:m1 3:2 3:m3", "4 m5", "3:2 3:m3", Ok(()), "a former co-primary's partner lags"),
        ("3:m1 3:2", "3 m4", "5 m6", Err(Repositioned), "a former primary was reloaded"),
    ] {
        let mut tail = Tail::default();
        log(replica).into_iter().for_each(|transaction| tail.push(transaction));
        let is_continued = tail.is_continued(3, &ahead(offered), &ahead(expected));
        assert_eq!(tail.check_continuity(is_continued, 3), result, "{why}");
    }
}
