//! The choice on MariaDB, whose GTID sets name only the last transaction of each server.

use super::*;

/// MariaDB's sets name the last transaction of each server only: how far one is behind counts, not in how many places.
#[test]
fn of_two_incomplete_mariadb_servers_the_one_that_lacks_less_is_chosen() {
    let held = [(2, "0-1-100"), (3, "0-1-499"), (4, "0-1-500")];
    let mut case = Case::mariadb(held.map(|(n, held)| (n, held, held)));
    case.sets.old_primary = None;
    case.rule(2, PromotionRule::Prefer);
    case.rule(4, PromotionRule::MustNot);
    assert_eq!(case.chosen(), id(3), "whatever the rules say");
    assert_eq!(case.decide().unwrap().lost.to_string(), "0-1-500");
}

/// Found by the simulation (seed 4001501): of what a MariaDB replica received only the place is known; one that stood behind a
/// switchover, and had not applied up to it, seemed to lack what the primary before had written, and the other was promoted without
/// the last row.
#[test]
fn what_a_mariadb_replica_has_passed_it_does_not_lack() {
    let mut case =
        Case::mariadb([(2, "0-2-114", "0-2-114"), (3, "0-2-113", "0-1-121"), (4, "0-2-113", "0-2-113")]);
    case.sets.old_primary = Some(maria("0-1-121,0-2-114"));
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(3));
    assert!(decision.lost.is_empty(), "{}", decision.lost);
    assert_eq!(decision.must_hold.to_string(), "0-1-121,0-2-113", "what its own facts can show");
    // Seed 9204433: it was seen at that place, and was called shrunk, as an acker too.
    case.sets.marks.get_mut(&id(3)).unwrap().held = maria("0-2-114");
    case.semi_sync(1, &[3]);
    assert_eq!(case.chosen(), id(3));
    case.recovery.semi_sync = None;
    case.sets.marks = samples::caught_up(2..=4);
    // Its own, which it lost: no source sends it that.
    let mut own = case.sets.clone();
    own.old_primary = Some(maria("0-1-121,0-2-114,0-3-100"));
    let decision = decide(&case.state, &case.recovery, &own).unwrap();
    assert_eq!(decision.lost.to_string(), "0-3-100");
    let channel = case.channel(3);
    (channel.source, channel.source_server_id) = (Address::new("db9", 3306), Some(9));
    let lost = case.decide().unwrap().lost;
    assert_eq!(lost.to_string(), "0-2-114", "of another source's history nothing is known");
}

/// One that follows the old primary from a history of its own (its receiver stopped with 1236) received nothing of what the old
/// primary wrote, though its own place has a higher number; nor did one that stands where it has applied everything.
#[test]
fn a_mariadb_place_that_the_old_primary_never_had_passes_nothing() {
    let mut case =
        Case::mariadb([(2, "0-2-114", "0-2-118"), (3, "0-2-114", "0-1-117"), (4, "0-2-100", "0-2-100")]);
    case.sets.old_primary = Some(maria("0-1-117,0-2-114"));
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(3), "it alone has 0-1-117");
    // A server that logs what it applies, and has applied all that it received, names what it has; one that does not log it names
    // the newest only, and counts as an acker.
    case.sets.old_primary = Some(maria("0-1-50,0-2-100"));
    case.sets.marks.get_mut(&id(4)).unwrap().held = maria("0-1-50,0-2-90");
    assert_eq!(case.why(4), "it held 0-1-50 before and does not now");
    case.semi_sync(1, &[4]);
    assert!(matches!(case.decide(), Err(Refusal::PossibleDataLoss { .. })));
    case.facts(4).log_replica_updates = false;
    assert_eq!(case.chosen(), id(3));
}
