//! Tests of how long a failover waits for the fence. The start has the verdicts of nodes 1 and 2.

use super::*;
use crate::analysis::{Finding, PrimaryEvidence, Verdict};

fn log(world: &mut World, verdict: Verdict) {
    world.state.verdicts.entry(verdict.cluster.clone()).or_default().insert(verdict.node, verdict);
}

fn silent(node: u64, urgent_round_done: bool) -> Verdict {
    let mut verdict = Verdict { sequence: 2, ..dead(node).verdict };
    if let Finding::Failure { evidence, .. } = &mut verdict.finding {
        evidence.primary = PrimaryEvidence::Silent { for_ms: 1_500 };
        evidence.urgent_round_done = urgent_round_done;
    }
    verdict
}

/// Stops the receivers and ends the fences of `nodes`. Returns whether the candidate has been chosen.
fn decides_after_fences_of(world: &mut World, nodes: &[u64]) -> bool {
    let mut effects = world.feed(Event::Begin { resumed: false });
    effects.retain(|effect| !matches!(effect, Effect::FenceEverywhere { .. }));
    world.settle(effects);
    for node in nodes {
        let effects = world.feed(Event::FenceEnded { node: *node, end: world.fence.clone() });
        world.settle(effects);
    }
    world.recovery().decision.is_some()
}

#[test]
fn only_nodes_without_a_current_failure_verdict_are_waited_for() {
    let healthy = Verdict { sequence: 2, finding: Finding::Healthy, ..dead(2).verdict };
    let cases = [
        ("all are refused", vec![dead(3).verdict], vec![1], true),
        ("this node's own attempt is running", vec![dead(3).verdict], vec![], false),
        ("node 3 has no verdict", vec![], vec![1], false),
        ("node 3 means another epoch", vec![Verdict { epoch: 0, ..dead(3).verdict }], vec![1], false),
        ("node 2 sees the primary again", vec![dead(3).verdict, healthy], vec![1], false),
        ("all found it silent", vec![silent(1, true), silent(2, true), silent(3, true)], vec![], true),
        ("one round is not done", vec![silent(1, true), silent(2, true), silent(3, false)], vec![], false),
    ];
    for (name, verdicts, ended, decides) in cases {
        let mut world = World::new(RecoveryKind::Failover, None);
        verdicts.into_iter().for_each(|verdict| log(&mut world, verdict));
        assert_eq!(decides_after_fences_of(&mut world, &ended), decides, "{name}");
    }
}

#[test]
fn verdicts_replace_neither_a_long_wait_nor_the_wait_after_a_delay() {
    for (fence_deadline_ms, delay_ms) in [(1_000, 0), (100, 100)] {
        let mut world = World::new(RecoveryKind::Failover, None);
        log(&mut world, dead(3).verdict);
        let policy = Policy { fence_deadline_ms, ..Policy::default() };
        world.machine = PromotionMachine::new(world.recovery().clone(), policy, world.now_ms);
        world.now_ms += delay_ms;
        assert!(!decides_after_fences_of(&mut world, &[1]), "{fence_deadline_ms}, {delay_ms}");
    }
}
