//! Replicas of replicas as candidates.

use super::*;

/// `db3` and `db4` replicate from `db2`, and were read all the same.
fn behind_db2() -> Case {
    let mut case = Case::new();
    for n in [3, 4] {
        case.member(n).source = Some(id(2));
        let Channel { source, source_uuid, .. } = samples::channel(Flavor::MySql, 2);
        (case.channel(n).source, case.channel(n).source_uuid) = (source, source_uuid);
    }
    case.recovery.revoked =
        (2..=4).map(|n| Revoked { target: case.member(n).target(), channel: String::new() }).collect();
    case.sets.passing_all.insert(id(2));
    case
}

#[test]
fn the_second_tier_stands_in_only_for_a_source_that_is_gone_and_passed_everything_on() {
    let mut case = behind_db2();
    assert_eq!(case.chosen(), id(2));
    assert_eq!(case.why(3), "its source db2:3306 answers");

    case.sets.facts.remove(&id(2));
    case.holds(4, 11);
    assert_eq!(case.chosen(), id(4));
    assert!(case.why(4).contains("its source db2:3306 is gone, too"), "{}", case.why(4));

    case.sets.passing_all.clear();
    assert!(case.decide().is_err());
    assert!(case.why(4).contains("was not seen to pass everything on"), "{}", case.why(4));
}

#[test]
fn the_second_tier_does_not_vouch_for_an_acker_that_is_gone() {
    let mut case = behind_db2();
    case.semi_sync(1, &[2]);
    case.sets.facts.remove(&id(2));
    assert!(matches!(case.decide(), Err(Refusal::PossibleDataLoss { .. })), "{:?}", case.decide());
}

#[test]
fn a_binlog_server_is_never_promoted_and_what_it_keeps_counts_for_those_it_feeds() {
    let mut case = behind_db2();
    case.member(2).version += "-BinlogRouter";
    case.holds(2, 12);
    case.channel(4).receiver = Receiver::Running;
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(4), "db3 receives no more");
    assert_eq!(decision.must_hold, set(&format!("{PRIMARY}:1-12")));
    assert_eq!(case.why(2), "it is a binlog server, and holds no data");
}
