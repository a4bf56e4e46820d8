//! Tests of a semi-sync cluster whose new primary would have fewer ackers than a commit waits for.

use super::*;
use crate::replicated::{EventKind, recovery::Waiver};
use quorate_model::policy::TooFewAckers;

/// Returns a failover in which the candidate is the only acker.
fn world(policy: TooFewAckers, waived: &[Waiver]) -> World {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2)])));
    world.state.policy.on_too_few_ackers = policy;
    let recovery = world.recovery().id;
    world.state.recoveries.get_mut(&recovery).unwrap().waived = waived.to_vec();
    world.machine = PromotionMachine::new(world.recovery().clone(), world.state.policy.clone(), world.now_ms);
    world
}

#[test]
fn candidate_is_promoted_without_semi_sync_and_an_alert_is_raised() {
    for world in
        [&mut world(TooFewAckers::PromoteUnprotected, &[]), &mut world(TooFewAckers::Refuse, &[Waiver::Loss])]
    {
        assert!(world.run(false));
        let recovery = world.recovery();
        assert_eq!(recovery.ending, Some(Ending::Succeeded), "{}", recovery.reason);
        assert!(recovery.reason.contains("unprotected"), "{}", recovery.reason);
        let decision = recovery.decision.as_ref().unwrap();
        assert!(decision.semi_sync_acks.is_none() && decision.ackers.is_empty());
        // Later recoveries must not rely on the old primary's durability record (simulation seed 107899).
        let durability = &world.state.clusters[&ClusterId("c".into())].durability;
        assert!(matches!(durability, Durability::Unprotected { .. }), "{durability}");
        let why = decision.unprotected.as_ref().unwrap();
        assert!(why.contains("need 1") && why.contains("have 0 semi-sync replicas"), "{why}");
        let alerts: Vec<&str> = world
            .state
            .audit
            .iter()
            .filter(|e| e.kind == EventKind::Alert && e.recovery == Some(recovery.id))
            .map(|e| e.text.as_str())
            .collect();
        assert_eq!(alerts, [why.as_str()]);
        assert!(world.trace.iter().all(|t| !t.starts_with("enable_semi_sync_source")));
    }
}

#[test]
fn refuse_policy_rolls_the_failover_back() {
    let mut world = world(TooFewAckers::Refuse, &[]);
    assert!(world.run(false));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled));
    assert!(recovery.reason.contains("have 0 semi-sync replicas"), "{}", recovery.reason);
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
    assert!(world.trace.contains(&"start_receiver db2".to_owned()));
}

#[test]
fn policy_does_not_apply_with_enough_ackers() {
    for policy in [TooFewAckers::PromoteUnprotected, TooFewAckers::Refuse] {
        let mut world = world(policy, &[]);
        let recovery = world.recovery().id;
        let semi_sync = Some((1, vec![id(2), id(3)]));
        world.state.recoveries.get_mut(&recovery).unwrap().semi_sync = semi_sync;
        world.machine =
            PromotionMachine::new(world.recovery().clone(), world.state.policy.clone(), world.now_ms);
        assert!(world.run(false));
        let recovery = world.recovery();
        assert_eq!(recovery.ending, Some(Ending::Succeeded));
        assert_eq!(recovery.decision.as_ref().unwrap().unprotected, None);
    }
}

/// Otherwise its applier would wait for acknowledgements forever, and so would its next promotion.
#[test]
fn semi_sync_source_is_always_disabled_on_a_demoted_primary() {
    for ackers in [vec![id(2)], vec![id(2), id(3)]] {
        let mut world = World::new(RecoveryKind::Switchover, Some((1, ackers)));
        assert!(world.run(false));
        assert!(world.position("disable_semi_sync_source db1") < world.position("point db1"));
    }
}
