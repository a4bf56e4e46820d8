//! The reseed that the policy starts for `db4`, an old primary with unconfirmed transactions.

use super::*;
use crate::{
    plan::{
        arrange::rules::unshared_selection,
        reseed::automatic::{self, NextBinlog},
    },
    replicated::reseed::{StartReseed, automatic::Hold},
    structure::rejoin_tasks::{RejoinCause, RejoinTaskStage, Unconfirmed},
};

const NOTICE_MS: u64 = 3_600_000;

impl World {
    fn quarantined(flavor: Flavor) -> Self {
        let mut fixture = Fixture::new(flavor);
        fixture.semi_sync(&[2, 3]);
        fixture.diverge(4);
        (fixture.facts(4).channels, fixture.facts(4).routine) = (Vec::new(), Some(Default::default()));
        fixture.state.policy.auto_reseed_after_ms = NOTICE_MS;
        let mut world = Self { fixture, flavor, id: 0, index: 0, now_ms: 1_000, saves: true, copies: true };
        world.quarantine(4);
        world
    }

    fn quarantine(&mut self, n: u32) {
        let (cluster, epoch) = (ClusterId("c".into()), self.fixture.cluster().epoch);
        let (cause, why) = (RejoinCause::Replaced, String::new());
        self.commit(Change::CreateRejoinTask { cluster, epoch, server: id(n), cause, why }).unwrap();
        let (task, errant, shared) = (self.index, written(self.flavor, n, 12), written(self.flavor, 1, 10));
        let stage = RejoinTaskStage::Quarantined { errant: errant.to_string(), why: String::new() };
        let evidence = Unconfirmed { task, errant, shared, last_binlog: "binlog.000001".into() };
        self.commit(Change::RecordUnconfirmed(Box::new(evidence))).unwrap();
        self.commit(Change::AdvanceRejoinTask { task, stage }).unwrap();
    }

    fn plan_automatic(&self, next: &NextBinlog) -> Result<StartReseed, String> {
        let Fixture { state, readings, .. } = &self.fixture;
        automatic::plan(state, state.rejoin_task_of(&id(4)).unwrap(), readings, next)
            .map_err(|why| why.to_string())
    }

    fn announced(flavor: Flavor) -> Self {
        let mut world = Self::quarantined(flavor);
        let start = world.plan_automatic(&NextBinlog::After(written(flavor, 4, 12))).unwrap();
        world.commit(Change::StartAutomaticReseed(Box::new(start))).unwrap();
        world.id = world.index;
        world
    }

    fn action_after(&self, waited_ms: u64) -> NextAction {
        let (mut machine, Fixture { state, readings, .. }) = (ReseedMachine::default(), &self.fixture);
        machine.next(state, self.reseed(), readings, 0);
        machine.next(state, self.reseed(), readings, waited_ms - 1);
        machine.next(state, self.reseed(), readings, waited_ms)
    }

    fn hold_of(&self, n: u32) -> Option<Hold> {
        let state = &self.fixture.state;
        state.check_automatic_start(state.rejoin_task_of(&id(n)).unwrap()).err()
    }
}

#[test]
fn nothing_happens_before_the_announced_time_or_beyond_the_limit() {
    for flavor in FLAVORS {
        let mut world = World::announced(flavor);
        assert!(
            matches!(world.action_after(NOTICE_MS - 1), NextAction::Wait(why) if why.contains("--cancel"))
        );
        let NextAction::Commit(save @ ReseedUpdate::Save { .. }) = world.action_after(NOTICE_MS) else {
            panic!("{:?}", world.action_after(NOTICE_MS));
        };
        assert_eq!(world.update(save.clone()), Err(Hold::NotDue.to_string()));
        world.now_ms += NOTICE_MS;
        let (cluster, stage) = (ClusterId("other".into()), ReseedStage::Copying);
        let other = Reseed { id: 99, cluster, stage, server: id(9), ..world.reseed().clone() };
        world.fixture.state.reseeds.insert(99, other);
        assert_eq!(world.update(save.clone()), Err(Hold::GroupBusy.to_string()));
        world.fixture.state.policy.auto_reseeds_at_once = 2;
        assert_eq!(world.update(save), Ok(()));
    }
}

#[test]
fn each_broken_assumption_prevents_the_announcement_and_ends_an_announced_reseed() {
    type Break = fn(&mut Fixture, Flavor);
    let cases: [(&str, Break); 4] = [
        ("further transactions", |f, flavor| f.facts(4).executed.merge(&written(flavor, 4, 13))),
        ("replication source", |f, _| f.facts(4).channels = f.facts(2).channels.clone()),
        ("binlog filters", |f, _| f.facts(4).routine = None),
        ("lost", |f, flavor| f.facts(1).executed = written(flavor, 1, 9)),
    ];
    for (flavor, (expected, change)) in
        FLAVORS.into_iter().flat_map(|flavor| cases.map(|case| (flavor, case)))
    {
        let mut world = World::quarantined(flavor);
        change(&mut world.fixture, flavor);
        assert!(world.plan_automatic(&NextBinlog::None).unwrap_err().contains(expected), "{expected}");
        let mut world = World::announced(flavor);
        change(&mut world.fixture, flavor);
        let action = world.action_after(1);
        assert!(
            matches!(&action, NextAction::Commit(ReseedUpdate::End { why, .. }) if why.contains(expected))
        );
    }
}

#[test]
fn writes_after_a_restart_are_left_to_an_operator() {
    for flavor in FLAVORS {
        for next in [NextBinlog::After(written(flavor, 4, 11)), NextBinlog::Unknown] {
            assert!(
                World::quarantined(flavor).plan_automatic(&next).unwrap_err().contains("after a restart")
            );
        }
    }
}

#[test]
fn a_cancellation_is_final_and_a_failure_stops_the_whole_cluster() {
    for ending in [ReseedEnding::Cancelled, ReseedEnding::Failed] {
        let mut world = World::announced(Flavor::MySql);
        world.quarantine(3);
        assert_eq!(world.hold_of(3), Some(Hold::ClusterBusy(world.id)));
        world.update(ReseedUpdate::End { ending, why: String::new() }).unwrap();
        assert_eq!(world.hold_of(4), Some(Hold::Unproven));
        assert_eq!(world.hold_of(3), (ending == ReseedEnding::Failed).then_some(Hold::Failed(world.id)));
    }
}

#[test]
fn switches_hold_it_back_and_the_policy_cancels_it() {
    let mut world = World::announced(Flavor::MySql);
    world.fixture.state.recoveries_switch.enabled = false;
    assert!(matches!(world.action_after(2 * NOTICE_MS), NextAction::Wait(_)));
    world.fixture.state.policy.auto_reseed_after_ms = 0;
    assert_eq!(world.action_after(1), NextAction::Commit(ReseedUpdate::Cancel));
}

#[test]
fn the_primary_is_no_donor_while_a_replica_only_lags() {
    let mut world = World::quarantined(Flavor::MySql);
    world.fixture.facts(2).channels[0].delay_s = 60;
    world.fixture.facts(3).channels[0].lag_s = Some(600);
    assert!(world.plan_automatic(&NextBinlog::None).unwrap_err().contains("cannot be the donor yet"));
    world.fixture.facts(3).channels[0].filtered = true;
    assert_eq!(world.plan_automatic(&NextBinlog::None).unwrap().donor, id(1));
}

/// Regression test for simulation seed 500800.
#[test]
fn a_write_that_reuses_a_lost_gtid_is_saved_and_left_to_an_operator() {
    for flavor in FLAVORS {
        let (mut world, reused) = (World::quarantined(flavor), written(flavor, 4, 13));
        (1..=4).for_each(|n| world.fixture.facts(n).executed.merge(&reused));
        assert!(world.plan_automatic(&NextBinlog::None).unwrap_err().contains("further transactions"));
        world.fixture.facts(4).channels = world.fixture.facts(3).channels.clone();
        let (facts, primary) = (world.fixture.facts(4).clone(), world.fixture.facts(1).clone());
        let selection = unshared_selection(world.fixture.cluster(), &id(4), &facts, &primary);
        assert_eq!(selection.wanted, reused.subtract(&written(flavor, 4, 12)));
    }
}

#[test]
fn only_an_automatic_rewind_outlasts_the_absence_of_its_server() {
    for is_automatic in [true, false] {
        let mut world = World::at(Flavor::MySql, ReseedStage::Isolating);
        let (mut reseed, tail) =
            (world.reseed().clone(), Box::new(crate::plan::reseed::tests::empty_tail(world.flavor)));
        reseed.rewind =
            Some(crate::replicated::reseed::rewind::Rewind { is_automatic, tail, holders: [].into() });
        world.fixture.readings.recipient = Err("refused".into());
        let mut machine = ReseedMachine::default();
        let [_, later] = [0, 3_600_000]
            .map(|now_ms| machine.next(&world.fixture.state, &reseed, &world.fixture.readings, now_ms));
        assert_eq!(matches!(later, NextAction::Wait(_)), is_automatic, "{later:?}");
    }
}

#[test]
fn an_automatic_rewind_yields_to_an_operator_until_it_begins_to_undo() {
    let mut world = World::at(Flavor::MySql, ReseedStage::Isolating);
    let (mut reseed, tail) =
        (world.reseed().clone(), Box::new(crate::plan::reseed::tests::empty_tail(world.flavor)));
    reseed.rewind =
        Some(crate::replicated::reseed::rewind::Rewind { is_automatic: true, tail, holders: [].into() });
    let mut next = |world: &World, stage| {
        reseed.stage = stage;
        format!(
            "{:?}",
            ReseedMachine::default().next(&world.fixture.state, &reseed, &world.fixture.readings, 0)
        )
    };
    let is_held = |action: String| action.contains("waiting, because");
    assert!(!is_held(next(&world, ReseedStage::Saving)));
    world.fixture.cluster().recoveries.enabled = false;
    assert!(is_held(next(&world, ReseedStage::Saving)));
    assert!(!is_held(next(&world, ReseedStage::Rewinding)));
    world.fixture.state.policy.auto_rewind = false;
    assert_eq!(next(&world, ReseedStage::Saving), "Commit(Cancel)");
}
