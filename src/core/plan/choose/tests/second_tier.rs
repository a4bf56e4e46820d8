//! Tests second-tier replicas as candidates.

use super::*;

/// Returns a case in which `db3` and `db4` replicate from `db2`, and the recovery has read all three.
fn behind_db2() -> Case {
    let mut case = Case::new();
    for n in [3, 4] {
        case.member(n).source = Some(id(2));
        let Channel { source, source_uuid, .. } = samples::channel(Flavor::MySql, 2);
        (case.channel(n).source, case.channel(n).source_uuid) = (source, source_uuid);
    }
    case.read(2..=4);
    case.inputs.passing_all.insert(id(2));
    case
}

#[test]
fn a_second_tier_replica_is_a_candidate_only_if_its_source_is_dead_and_was_complete() {
    let mut case = behind_db2();
    assert_eq!(case.chosen(), id(2));
    assert_eq!(case.reason_for(3), "it is a second-tier replica, and its source db2:3306 is reachable");

    case.inputs.facts.remove(&id(2));
    case.set_applied(4, 11);
    assert_eq!(case.chosen(), id(4));
    assert!(case.reason_for(4).contains("its source db2:3306 is unreachable too"), "{}", case.reason_for(4));

    case.inputs.passing_all.clear();
    assert!(case.decide().is_err());
    assert!(
        case.reason_for(4).contains("is not known to have passed on every transaction"),
        "{}",
        case.reason_for(4)
    );
}

#[test]
fn second_tier_replicas_do_not_replace_an_unreachable_acker() {
    let mut case = behind_db2();
    case.semi_sync(1, &[2]);
    case.inputs.facts.remove(&id(2));
    assert!(matches!(case.decide(), Err(Refusal::PossibleDataLoss { .. })), "{:?}", case.decide());
}

#[test]
fn a_binlog_server_is_never_promoted_but_its_transactions_count_for_its_replicas() {
    let mut case = behind_db2();
    case.member(2).version += "-BinlogRouter";
    case.set_applied(2, 12);
    case.channel(4).receiver = Receiver::Running;
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(4), "db3 receives no more");
    assert_eq!(decision.must_hold, set(&format!("{PRIMARY}:1-12")));
    assert_eq!(case.reason_for(2), "it is a binlog server, and holds no data");
}

#[test]
fn a_server_that_is_not_read_by_design_is_not_called_unreachable() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Switchover] {
        let mut case = Case::with_kind(kind);
        case.member(3).source = Some(id(2));
        case.member(4).channels = 2;
        case.inputs.facts.retain(|server, _| *server == id(2));
        assert_eq!(
            case.reason_for(3),
            "it is not a direct replica of the primary (it replicates from db2:3306)"
        );
        assert_eq!(case.reason_for(4), "it has 2 sources; multi-source servers are never promoted");
    }
}

#[test]
fn a_dry_run_does_not_call_the_writes_of_an_intermediate_source_lost() {
    let mut case = behind_db2();
    case.recovery.revoked.truncate(1);
    let own = set(&format!("{}:1-2", id(2)));
    (3..=4).for_each(|n| case.facts(n).executed.merge(&own));
    case.member(4).source = Some(id(3));
    assert!(case.decide().unwrap().lost.is_empty());
}

#[test]
fn a_dry_run_passes_over_an_errant_server_although_its_replica_has_the_same_transactions() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    case.set_rule(3, PromotionRule::Prefer);
    case.member(4).source = Some(id(3));
    case.read(2..=4);
    (3..=4).for_each(|n| case.facts(n).executed.merge(&set(&format!("{THIRD}:1-2"))));
    assert_eq!(case.chosen(), id(2), "its own replica proves nothing");
    case.read(2..=3);
    assert_eq!(case.chosen(), id(2), "only a dry run reads db4");
    case.member(4).source = Some(id(2));
    assert_eq!(case.chosen(), id(2), "even if db4 has been moved since");
    (case.member(4).source, case.member(4).channels) = (Some(id(1)), 2);
    assert_eq!(case.chosen(), id(2), "or is a direct replica that has another source too");
    case.inputs.facts.remove(&id(4));
    assert_eq!(case.chosen(), id(2), "the switchover does not read db4");
}
