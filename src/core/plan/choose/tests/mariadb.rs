//! Tests the candidate choice on MariaDB, whose GTID sets contain only the last transaction of each server.

use super::*;

/// The ranking uses the distance between sequence numbers, not the number of differing GTIDs.
#[test]
fn of_two_incomplete_mariadb_servers_the_one_that_lacks_less_is_chosen() {
    let held = [(2, "0-1-100"), (3, "0-1-499"), (4, "0-1-500")];
    let mut case = Case::mariadb(held.map(|(n, held)| (n, held, held)));
    case.inputs.old_primary = None;
    case.set_rule(2, PromotionRule::Prefer);
    case.set_rule(4, PromotionRule::MustNot);
    assert_eq!((case.chosen(), case.chosen_donor()), (id(2), Some(id(4))));
}

/// Regression test for simulation seed 4001501. MariaDB reports only the position of the relay log. A replica
/// that had received past an earlier switchover, but not applied up to it, seemed to lack the previous
/// primary's writes, so another replica was promoted without the last row.
#[test]
fn a_mariadb_replica_has_everything_before_its_received_position() {
    let mut case =
        Case::mariadb([(2, "0-2-114", "0-2-114"), (3, "0-2-113", "0-1-121"), (4, "0-2-113", "0-2-113")]);
    case.inputs.old_primary = Some(maria("0-1-121,0-2-114"));
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(3));
    assert!(decision.lost.is_empty(), "{}", decision.lost);
    assert_eq!(decision.must_hold.to_string(), "0-1-121,0-2-113", "only what its own facts can confirm");
    // Seed 9204433: a watermark at the implied position must not make the acker look as if it had lost
    // transactions.
    case.inputs.marks.get_mut(&id(3)).unwrap().held = maria("0-2-114");
    case.semi_sync(1, &[3]);
    assert_eq!(case.chosen(), id(3));
    case.recovery.semi_sync = None;
    case.inputs.marks = samples::caught_up(2..=4);
    // The replica has lost its own transactions, which a source never sends back.
    let mut own = case.inputs.clone();
    own.old_primary = Some(maria("0-1-121,0-2-114,0-3-100"));
    let decision = decide(&case.state, &case.recovery, &own).unwrap();
    assert_eq!(decision.lost.to_string(), "0-3-100");
    let channel = case.channel(3);
    (channel.source, channel.source_server_id) = (Address::new("db9", 3306), Some(9));
    assert_eq!((case.chosen(), case.chosen_donor()), (id(2), Some(id(3))), "it no longer counts as complete");
}

/// A replica with a diverged history (its receiver stopped with error 1236) has received none of the old
/// primary's writes, even though its position has a higher number. A fully applied position implies nothing
/// either.
#[test]
fn a_mariadb_position_outside_the_old_primarys_history_implies_nothing() {
    let mut case =
        Case::mariadb([(2, "0-2-114", "0-2-118"), (3, "0-2-114", "0-1-117"), (4, "0-2-100", "0-2-100")]);
    case.inputs.old_primary = Some(maria("0-1-117,0-2-114"));
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(3), "it alone has 0-1-117");
    // A server that logs replicated transactions and has applied its relay log reports everything that it
    // has. A server that does not log them reports only the newest, so it still counts as an acker.
    let mut case = Case::mariadb([
        (2, "0-1-50,0-2-90", "0-2-90"),
        (3, "0-1-50,0-2-100", "0-2-100"),
        (4, "0-2-100", "0-2-100"),
    ]);
    case.inputs.old_primary = Some(maria("0-1-50,0-2-100"));
    case.inputs.marks.get_mut(&id(4)).unwrap().held = maria("0-1-50,0-2-90");
    assert_eq!(case.reason_for(4), "it has lost transactions that it had before (0-1-50)");
    case.semi_sync(1, &[4]);
    assert!(matches!(case.decide(), Err(Refusal::PossibleDataLoss { .. })));
    case.facts(4).log_replica_updates = false;
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn a_server_with_the_innodb_based_binlog_is_not_promoted() {
    let mut case = Case::mariadb([2, 3, 4].map(|n| (n, "0-1-10", "0-1-10")));
    assert_eq!(case.chosen(), id(2));
    case.facts(2).has_innodb_binlog = true;
    assert_eq!(case.chosen(), id(3));
    assert!(
        case.reason_for(2).contains("in InnoDB (binlog_storage_engine), which is not supported"),
        "{}",
        case.reason_for(2)
    );
}

#[test]
fn a_server_without_tls_is_the_last_choice_for_encrypted_channels() {
    let mut case = Case::mariadb([2, 3, 4].map(|n| (n, "0-1-10", "0-1-10")));
    case.facts(2).offers_tls = Some(false);
    assert_eq!(case.chosen(), id(2));
    case.facts(4).channels[0].needs_tls = true;
    assert_eq!(case.chosen(), id(3));
    assert!(case.reason_for(2).contains("db4:3306 could not replicate from it"), "{}", case.reason_for(2));
}

#[test]
fn a_replica_that_has_lost_its_relay_log_is_promoted_only_with_a_waiver_and_for_lack_of_another() {
    let mut case = Case::mariadb([(2, "0-1-9", "0-1-9"), (3, "0-1-8", "0-1-8"), (4, "0-4-1", "")]);
    case.inputs.old_primary = Some(maria("0-1-20"));
    case.inputs.marks.values_mut().for_each(|mark| mark.held = maria("0-1-20"));
    assert!(case.decide().is_err());
    case.recovery.waived = vec![Waiver::Loss];
    let decision = case.decide().unwrap();
    assert_eq!((decision.candidate.server, decision.lost), (id(2), maria("0-1-20")));
    assert!(case.reason_for(2).contains("has lost transactions"), "the plan names the loss");
    assert!(case.reason_for(4).starts_with("it has lost transactions"), "it has been emptied");
    case.inputs.marks.get_mut(&id(3)).unwrap().held = maria("0-1-8");
    assert_eq!(case.chosen(), id(3));
    case.recovery.to = Some(id(2));
    assert_eq!(case.chosen(), id(2), "the intact replica cannot be chosen");
}
