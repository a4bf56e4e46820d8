//! Compares the dry run of every fixture with its real run. [`World::feed`] passes each event and its effects here.
//!
//! Until a server or the log does something that no dry run can know, each step must have been shown. If that lasts to
//! the end, each step that was shown must have been taken, and a refusal must have been foreseen.

use super::{super::*, world::*};
use crate::{
    analysis::Code,
    plan::{choose::DecisionInputs, preview},
    replicated::recovery::Ending,
};

/// A dry run that the real run has agreed with so far.
pub(super) struct Comparison {
    shown: Result<BTreeSet<String>, Refusal>,
    taken: BTreeSet<String>,
}

/// Returns the names of the changes that a step makes.
fn names(step: &Step) -> Vec<String> {
    let actions = match &step.action {
        Action::Promote { test_row, .. } => ["drain", "detach", "make_writable"]
            .into_iter()
            .chain(test_row.as_ref().map(|_| "verify_write"))
            .collect(),
        // These only read, or end Quorate's own sessions.
        Action::ReadFacts | Action::KillPredecessors => Vec::new(),
        action => vec![action.name()],
    };
    actions.iter().map(|action| format!("{action} {}", step.target.address.host)).collect()
}

impl Comparison {
    /// Makes the dry run of the recovery in `world`.
    pub(super) fn begin(world: &World) -> Self {
        let (mut state, recovery) = (world.state.clone(), &world.machine.recovery);
        state.policy.verify_by_write = world.machine.policy.verify_by_write;
        let cluster = &state.clusters[&recovery.cluster];
        let request = preview::PreviewRequest {
            kind: recovery.kind,
            to: recovery.to.clone(),
            waived: recovery.waived.clone(),
            shown: recovery.shown.clone(),
            kill_writers: recovery.kill_writers,
            revoked: recovery.revoked.clone(),
            semi_sync: recovery.semi_sync.clone(),
        };
        let mut inputs = DecisionInputs { facts: world.facts.clone(), ..world.known.clone() };
        let is_down = |server: &ServerId| {
            matches!(world.ends.get(&("start_receiver", server.clone())), Some(StepEnd::Refused { .. }))
        };
        inputs.facts.retain(|server, _| !is_down(server));
        let (decision, unproven) = preview::decide_for_plan(&state, cluster, &request, &inputs);
        let shown = unproven.map_or(decision, Err).map(|decision| {
            let stages = preview::stages(&state, cluster, &request, &decision);
            let certain = stages.iter().filter(|(name, _)| !name.starts_with("only if"));
            certain.flat_map(|(_, steps)| steps).flat_map(names).collect()
        });
        Self { shown, taken: BTreeSet::new() }
    }

    /// Returns whether a dry run assumes that this happens.
    pub(super) fn foresees(event: &Event, machine: &PromotionMachine) -> bool {
        match event {
            Event::StepEnded { end, .. } => matches!(end, StepEnd::Done(report) if report.held_off.is_none()),
            Event::Committed { outcome } => matches!(outcome, Outcome::Done { .. }),
            Event::Begin { resumed } => !resumed,
            // The primary of an automatic failover is dead, or its commits are stalled.
            Event::FenceEnded { end: StepEnd::Done(report), .. } => {
                report.fence.was_blocked || machine.recovery.kind != RecoveryKind::Failover
            }
            Event::FenceEnded { .. } => machine.recovery.code != Some(Code::PrimaryCannotCommit),
            // No step is slow.
            Event::Tick => machine.running.is_empty(),
            Event::PrimaryAnswers { .. } | Event::Cancel { .. } => false,
        }
    }

    pub(super) fn follow(&mut self, effects: &[Effect], recovery: &Recovery) {
        for effect in effects {
            match (effect, &self.shown) {
                (Effect::Run { step, .. } | Effect::FenceEverywhere { step, .. }, Ok(shown)) => {
                    self.taken.extend(names(step));
                    assert!(self.taken.is_subset(shown), "the dry run lacks {step}: {shown:?}");
                }
                (Effect::Over, Ok(shown)) => assert_eq!(*shown, self.taken, "{}", recovery.reason),
                (Effect::Propose(Change::DecidePromotion { .. }), Err(refusal)) => {
                    panic!("the dry run has refused: {refusal}")
                }
                _ => {}
            }
        }
    }
}

#[test]
fn a_plain_promotion_is_compared_to_its_end() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover] {
        for semi_sync in [None, Some((1, vec![id(2), id(3), id(4)]))] {
            let mut world = World::new(kind, semi_sync);
            assert!(world.run(false));
            assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{}", world.recovery().reason);
            let Comparison { shown, taken } = world.dry_run.expect("nothing unforeseen has happened");
            assert_eq!(shown, Ok(taken));
        }
    }
}

#[test]
fn the_confirmed_candidate_wins_among_equals_and_overrides_nothing() {
    let in_downtime = |world: &mut World| {
        let downtime =
            crate::structure::Suspension { by: "bob".into(), why: "reboot".into(), until_ms: u64::MAX };
        world.state.downtimes.insert(id(4), downtime);
        world.applier_runs_at_stop = true;
    };
    let dies = |world: &mut World| {
        for step in ["drain", "read_facts", "point"] {
            world.ends.insert((step, id(4)), StepEnd::Refused { why: "connection refused".into() });
        }
    };
    type Case = (fn(&mut World), u32);
    let cases: [Case; 3] = [(|_| {}, 4), (in_downtime, 2), (dies, 2)];
    for (arrange, promoted) in cases {
        let mut world = World::new(RecoveryKind::Forced, None);
        world.state.recoveries.values_mut().for_each(|recovery| recovery.shown = Some(id(4)));
        world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        arrange(&mut world);
        assert!(world.run(false));
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{}", world.recovery().reason);
        assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(promoted));
    }
}
