//! Tests that a candidate fetches missing transactions from a server that should not be promoted, and what
//! happens to a server that cannot send them.

use super::*;
use crate::replicated::Ending;

fn of_primary(range: &str) -> GtidSet {
    set(&format!("{PRIMARY}:{range}"))
}

/// Returns a case in which only db3 has received transactions 11 and 12.
fn db3_ahead() -> Case {
    let mut case = Case::new();
    case.set_applied(3, 12);
    case
}

/// Makes db3 a delayed replica that has applied only transactions 1 to 4.
fn delayed(case: &mut Case) {
    case.channel(3).delay_s = 3_600;
    case.facts(3).executed = of_primary("1-4");
}

#[test]
fn the_candidate_catches_up_from_a_server_that_should_not_be_promoted() {
    type Reason = fn(&mut Case);
    let reasons: [(&str, Reason); 6] = [
        ("must-not", |case| case.set_rule(3, PromotionRule::MustNot)),
        ("delayed", delayed),
        ("downtime", |case| case.downtime(3)),
        ("newer", |case| case.facts(3).version = "10.1.0".parse().unwrap()),
        ("locked", |case| drop(case.inputs.held_off.insert(id(3), "a lock".into()))),
        ("another was asked for", |case| case.recovery.to = Some(id(2))),
    ];
    for (name, reason) in reasons {
        for semi_sync in [false, true] {
            let mut case = db3_ahead();
            reason(&mut case);
            if semi_sync {
                case.semi_sync(1, &[2, 3, 4]);
            }
            let decision = case.decide().unwrap();
            let catch_up = decision.catch_up().expect(name);
            assert_eq!((&decision.candidate.server, &catch_up.donor.server), (&id(2), &id(3)), "{name}");
            assert_eq!((&catch_up.missing, &decision.must_hold), (&of_primary("11-12"), &of_primary("1-12")));
            assert_eq!(catch_up.restore_delay_s, (name == "delayed").then_some(3_600), "{name}");
            assert!(decision.lost.is_empty() && decision.special.ahead.is_empty(), "{name}");
            assert!(case.reason_for(2).contains("first fetches"), "{name}: {}", case.reason_for(2));
        }
    }
}

#[test]
fn an_ordinary_failover_has_no_catch_up() {
    let mut case = db3_ahead();
    case.set_rule(2, PromotionRule::Prefer);
    let decision = case.decide().unwrap();
    assert_eq!((decision.candidate.server, decision.special), (id(3), SpecialCases::default()));
}

#[test]
fn a_donor_that_need_not_give_up_its_delay_is_preferred() {
    let mut case = db3_ahead();
    delayed(&mut case);
    case.set_applied(4, 12);
    case.set_rule(4, PromotionRule::MustNot);
    assert_eq!(case.decide().unwrap().catch_up().unwrap().donor.server, id(4));
}

#[test]
fn a_delay_that_a_cancelled_attempt_left_suspended_is_restored() {
    let mut case = db3_ahead();
    delayed(&mut case);
    let cancelled = Recovery { id: 7, decision: case.decide().ok(), ..case.recovery.clone() };
    case.state.recoveries.insert(7, cancelled);
    (2..=4).for_each(|n| case.set_applied(n, 12));
    assert_eq!(case.decide().unwrap().special.delay_to_restore(&id(3)), None, "the undo has restored it");
    (case.channel(3).delay_s, case.channel(3).by_gtid) = (0, false);
    assert_eq!(case.decide().unwrap().special.delay_to_restore(&id(3)), Some(3_600));
}

#[test]
fn a_server_that_cannot_pass_its_transactions_on_is_taken_out_of_service() {
    type Obstacle = fn(&mut Case);
    let obstacles: [(&str, Obstacle); 4] = [
        ("does not write replicated transactions", |case| case.facts(3).log_replica_updates = false),
        ("filters", |case| case.channel(3).filtered = true),
        ("has purged", |case| case.facts(3).purged = Some(of_primary("1-11"))),
        ("error 1062", |case| {
            case.facts(3).executed = of_primary("1-9");
            (case.channel(3).applier_running, case.channel(3).applier_error) =
                (false, Some((1062, "x".into())));
        }),
    ];
    for (expected, obstacle) in obstacles {
        let mut case = db3_ahead();
        case.set_rule(3, PromotionRule::MustNot);
        obstacle(&mut case);
        let decision = case.decide().unwrap();
        assert_eq!((decision.lost, decision.special.ahead), (of_primary("11-12"), vec![id(3)]), "{expected}");
        assert!(
            case.reason_for(2).contains(expected) && case.reason_for(3).contains("out of service"),
            "{}",
            case.reason_for(2)
        );
        case.semi_sync(1, &[2, 3, 4]);
        assert!(case.decide().unwrap_err().to_string().contains(expected), "{expected}");
    }
}

#[test]
fn errant_transactions_of_a_donor_are_not_copied() {
    let mut case = db3_ahead();
    case.set_rule(3, PromotionRule::MustNot);
    case.add_errant(3, 2);
    let decision = case.decide().unwrap();
    assert_eq!(decision.catch_up().unwrap().skipped, set(&format!("{THIRD}:1-2")));
    assert_eq!(decision.held_without_catch_up(), of_primary("1-10"));

    for (executed, fetches) in [("0-1-12,0-3-5", true), ("0-1-12,7-3-1", false)] {
        let mut case =
            Case::mariadb([(2, "0-1-10", "0-1-10"), (3, executed, "0-1-12"), (4, "0-1-9", "0-1-9")]);
        case.inputs.old_primary = Some(maria("0-1-10"));
        case.set_rule(3, PromotionRule::MustNot);
        assert_eq!(case.decide().unwrap().catch_up().is_some(), fetches, "{executed}");
    }
}

#[test]
fn replicas_skip_what_the_candidate_wrote_itself_and_has_purged() {
    let mut case = db3_ahead();
    case.add_errant(3, 3);
    case.facts(3).purged = Some(set(&format!("{PRIMARY}:1-5,{THIRD}:1-2")));
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(3));
    assert_eq!(decision.special.skipped_errant, Some(set(&format!("{THIRD}:1-2"))));
    assert!(!case.reason_for(3).contains("would need"), "{}", case.reason_for(3));
    // If db3 wrote them as an earlier primary, they are the cluster's data.
    case.inputs.old_primary = Some(set(&format!("{PRIMARY}:1-10,{THIRD}:1-3")));
    assert_eq!(case.decide().unwrap().special.skipped_errant, None);
}

#[test]
fn a_switchover_goes_to_a_server_in_downtime_only_by_name() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    (2..=4).for_each(|n| case.downtime(n));
    assert_eq!(case.decide().unwrap_err().reason(), "NO_SAFE_CANDIDATE");
    case.recovery.to = Some(id(3));
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn what_the_old_primary_had_at_its_promotion_is_not_errant() {
    for is_read in [true, false] {
        let mut case = Case::new();
        case.inputs.old_primary.take_if(|_| !is_read);
        case.add_errant(3, 1);
        let written = case.facts(3).executed.clone();
        let earlier = case.decide().unwrap();
        assert!(!earlier.must_hold.contains(&written), "without a promotion, the write is errant");
        let candidate = case.recovery.old_primary.clone();
        let decision = Some(Decision { candidate, must_hold: written.clone(), ..earlier });
        let promotion = Recovery { ending: Some(Ending::Succeeded), decision, ..case.recovery.clone() };
        case.state.recoveries.insert(promotion.id, promotion);
        assert!(case.decide().unwrap().must_hold.contains(&written), "read: {is_read}");
        case.add_errant(3, 2);
        assert!(case.decide().unwrap().must_hold.contains(&written), "with an errant write; read: {is_read}");
        case.inputs.facts.remove(&id(3));
        assert_eq!(case.decide().unwrap().lost.is_empty(), !is_read);
        for after_reset in [String::new(), format!("{PRIMARY}:1-2")] {
            case.inputs.old_primary = Some(set(&after_reset));
            assert!(case.decide().unwrap().lost.is_empty(), "{after_reset}");
        }
    }
}
