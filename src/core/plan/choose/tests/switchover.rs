//! Tests the rules of the choice that apply only to a switchover.

use super::*;

#[test]
fn a_switchover_to_the_only_acker_enables_semi_sync_on_another_replica() {
    for (policy, acks) in [(Ackers::Exact, Some(1)), (Ackers::AsTheyAre, None)] {
        let mut case = Case::with_kind(RecoveryKind::Switchover);
        case.state.policy.semi_sync_ackers = policy;
        case.semi_sync(1, &[2]);
        case.facts(4).semi_sync.replica_enabled = Some(false);
        let decision = case.decide().unwrap();
        assert_eq!((decision.candidate.server, decision.semi_sync_acks), (id(2), acks), "{policy:?}");
    }
}

/// Under write load no replica is ever fully caught up, but a switchover waits for its candidate anyway.
#[test]
fn a_switchover_goes_by_the_rules_unless_the_preferred_lags() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    case.set_rule(4, PromotionRule::Prefer);
    case.set_applied(4, 8);
    assert_eq!(case.chosen(), id(4));
    assert_eq!(case.reason_for(2), "its promotion rule is neutral, and the chosen server's is prefer");
    case.channel(4).lag_s = Some(60);
    assert_eq!(case.chosen(), id(2));
    assert_eq!(case.reason_for(4), "it lags by 60 s");
    case.inputs.lags = [(id(4), 0), (id(2), 9)].into();
    assert_eq!(case.chosen(), id(4), "the heartbeat shows no lag");
    case.recovery.to = Some(id(4));
    assert_eq!(case.chosen(), id(4), "a requested candidate is chosen");
}

#[test]
fn an_equal_replica_gives_way_to_the_requested_one() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    case.recovery.to = Some(id(3));
    assert_eq!(case.reason_for(2), "db3:3306 was requested");
}

#[test]
fn a_replica_that_receives_nothing_ranks_after_one_that_lags() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    case.set_applied(2, 3);
    for n in [3, 4] {
        case.set_applied(n, 10);
        case.facts(n).executed = set(&format!("{PRIMARY}:1-6"));
        case.channel(n).lag_s = Some(2);
    }
    assert_eq!(case.chosen(), id(3));
    assert!(case.reason_for(2).starts_with("it lacks"));
}
