//! Tests when an acker's transactions can be trusted.

use super::*;
use crate::samples::{self, set};
use quorate_model::server::Flavor;

const PRIMARY: &str = "00000000-0000-0000-0000-000000000001";

fn facts_with(to: u32, started_at_s: Option<u64>) -> ServerFacts {
    ServerFacts { executed: upto(to), channels: Vec::new(), started_at_s, ..samples::facts(Flavor::MySql, 2) }
}

fn upto(to: u32) -> GtidSet {
    set(&format!("{PRIMARY}:1-{to}"))
}

fn empty_set() -> GtidSet {
    GtidSet::empty(Flavor::MySql)
}

fn watermark(to: u32, caught_up: &[u64]) -> Watermark {
    Watermark::new(upto(to), caught_up.iter().copied().collect())
}

#[test]
fn an_acker_counts_that_was_seen_caught_up_since_its_present_start() {
    let now = facts_with(10, Some(1_000));
    assert_eq!(possible_loss(Some(&watermark(10, &[1_000])), &now, &empty_set()), None);
    assert_eq!(
        possible_loss(Some(&watermark(9, &[500, 1_001])), &now, &empty_set()),
        None,
        "start times jitter by a second"
    );
    for (earlier, expected) in [
        (None, "since it was started"),
        (Some(watermark(10, &[])), "since it was started"),
        (Some(watermark(10, &[500])), "since it was started"),
        (Some(watermark(12, &[1_000])), "had before (00000000-0000-0000-0000-000000000001:11-12)"),
    ] {
        let why = possible_loss(earlier.as_ref(), &now, &empty_set()).unwrap();
        assert!(why.contains(expected), "{earlier:?}: {why}");
    }
    let undated = facts_with(10, None);
    assert!(possible_loss(Some(&watermark(10, &[1_000])), &undated, &empty_set()).is_some());
}

#[test]
fn merging_keeps_the_observations_of_every_voter() {
    let server = ServerId("s2".into());
    let mut marks = Watermarks::new();
    merge(&mut marks, Watermarks::from([(server.clone(), watermark(10, &[]))]));
    merge(&mut marks, Watermarks::from([(server.clone(), watermark(8, &[1_000]))]));
    assert_eq!(marks[&server], watermark(10, &[1_000]));
}

#[test]
fn an_old_primary_that_lost_its_own_transactions_stays_read_only() {
    let identity = samples::facts(Flavor::MySql, 1).identity;
    let now = |to, read_only| ServerFacts {
        read_only,
        super_read_only: Some(read_only),
        identity: identity.clone(),
        ..facts_with(to, Some(1_000))
    };
    let why = reason_to_stay_read_only(&now(9, true), &upto(10)).expect("it would reuse GTID 10");
    assert!(why.contains("missing: 00000000-0000-0000-0000-000000000001:10"), "{why}");
    assert_eq!(reason_to_stay_read_only(&now(10, true), &upto(10)), None);
    assert_eq!(reason_to_stay_read_only(&now(11, true), &upto(10)), None);
    assert_eq!(reason_to_stay_read_only(&now(9, false), &upto(10)), None, "an operator made it writable");
}

/// A MariaDB server that has no record of a domain (restored from a backup without binlogs) is not assumed to
/// have lost transactions in it.
#[test]
fn an_unknown_mariadb_domain_does_not_count_as_lost() {
    let of = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let now = ServerFacts { read_only: true, executed: of("0-1-5"), ..samples::facts(Flavor::MariaDb, 1) };
    assert_eq!(reason_to_stay_read_only(&now, &of("0-1-5,7-1-9")), None);
    assert!(reason_to_stay_read_only(&now, &of("0-1-6,7-1-9")).is_some());
}

/// Regression test for simulation seed 9065165. A primary lost everything that it had written since its
/// promotion 0.3 s earlier. The sequence numbers of other servers' transactions show that it is behind.
#[test]
fn a_primary_that_lost_all_its_own_transactions_stays_read_only() {
    let of = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let now = ServerFacts { read_only: true, executed: of("0-2-65"), ..samples::facts(Flavor::MariaDb, 1) };
    let why = reason_to_stay_read_only(&now, &of("0-2-65,0-1-71")).expect("it would reuse GTIDs 66 to 71");
    assert!(why.contains("missing: 0-1-71"), "{why}");
    assert_eq!(reason_to_stay_read_only(&now, &of("0-2-65,0-1-60")), None, "restored to a later position");
}
