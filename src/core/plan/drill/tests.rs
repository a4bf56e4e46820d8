//! Tests of a drill's decisions and records, on a cluster in which db1 is the primary, db2 and db3 replicate
//! from it, and db4 replicates from db2.

use super::*;
use crate::{
    refusal::Refusal,
    replicated::{
        Change, Command, EventKind, Outcome, Phase, StepRecord,
        drill::{DRILLS_KEPT, DrillChange, DrillStart},
    },
    samples::{self, id},
    structure::{Durability, Suspension},
};
use quorate_model::{
    facts::Receiver,
    server::{ClusterId, Flavor},
};

struct World {
    state: State,
    index: u64,
}

fn cluster_id() -> ClusterId {
    ClusterId("c".into())
}

fn downtime() -> Suspension {
    Suspension { by: "bob".into(), why: "disk".into(), until_ms: u64::MAX }
}

impl World {
    fn new() -> Self {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        cluster.members.get_mut(&id(4)).unwrap().source = Some(id(2));
        let clusters = [(cluster_id(), cluster)].into();
        Self { state: State { clusters, ..samples::state() }, index: 0 }
    }

    /// Returns a world in which drill 1 has started. db3 is delayed by an hour.
    fn started() -> Self {
        let mut world = Self::new();
        assert!(matches!(world.start(), Outcome::Done { id: 1, .. }));
        world
    }

    /// Returns a world in which db2 has become the temporary primary.
    fn switched_over() -> Self {
        let mut world = Self::started();
        world.promote(2, RecoveryKind::Switchover, Some("drill 1 (anna)"));
        world.record_next();
        world
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.state.clusters.get_mut(&cluster_id()).unwrap()
    }

    fn apply(&mut self, change: Change) -> Outcome {
        self.index += 1;
        let (at_ms, by) = (self.index * 10, "anna".to_owned());
        let command = Command { at_ms, wall_ms: at_ms, node: 1, term: 1, by, request_id: None, change };
        self.state.apply_entry(self.index, &command)
    }

    fn change(&mut self, change: DrillChange) -> Outcome {
        self.apply(Change::RecordDrill { cluster: cluster_id(), change: Box::new(change) })
    }

    fn start(&mut self) -> Outcome {
        let (epoch, delays) = (self.cluster().epoch, [(id(3), 3_600)].into());
        self.change(DrillChange::Start(DrillStart {
            epoch,
            temporary_primary: id(2),
            wait_ms: 1_000,
            check_ms: 7,
            delays,
        }))
    }

    fn end_phase(&mut self, phase: DrillPhase, failure: Option<&str>) {
        let result = PhaseResult::new(phase, 1, failure.map(str::to_owned));
        self.change(DrillChange::EndPhase { drill: 1, result });
    }

    fn record_next(&mut self) -> PhaseResult {
        let DrillAction::Record(result) = self.next() else { panic!("{:?}", self.next()) };
        self.change(DrillChange::EndPhase { drill: 1, result: result.clone() });
        result
    }

    /// Records a recovery that has promoted server `n` and repointed the old primary and its replicas.
    fn promote(&mut self, n: u32, kind: RecoveryKind, by: Option<&str>) {
        self.index += 1;
        let old = self.cluster().primary_member().unwrap().target();
        for member in self.cluster().members.values_mut() {
            if member.server == old.server || member.source.as_ref() == Some(&old.server) {
                member.source = Some(id(n)).filter(|new| *new != member.server);
            }
        }
        self.cluster().primary = Some(id(n));
        let step = |step: &str, at_ms| StepRecord {
            result: Some(crate::replicated::recovery::StepResult::Done),
            step: step.into(),
            server: String::new(),
            node: 1,
            outcome: "done".into(),
            at_ms,
            took_ms: 5,
        };
        let recovery = Recovery {
            id: self.index,
            kind,
            old_primary: old,
            requested_by: by.map(str::to_owned),
            to: Some(id(n)),
            phase: Phase::Ended,
            ending: Some(Ending::Succeeded),
            ended_ms: Some(90),
            steps: vec![step("make_read_only", 10), step("make_writable", 40)],
            ..samples::recovery(Flavor::MySql)
        };
        self.state.recoveries.insert(self.index, recovery);
    }

    fn view(&self) -> DrillView<'_> {
        let (state, id) = (&self.state, cluster_id());
        DrillView { state, cluster: &state.clusters[&id], drill: &state.drills.running[&id] }
    }

    fn next(&self) -> DrillAction {
        self.view().next_action(0)
    }

    fn verdict(&self) -> (String, Vec<String>) {
        let DrillAction::Finish(verdict) = self.next() else { panic!("{:?}", self.next()) };
        (verdict.failure.unwrap_or_default(), verdict.restore_commands)
    }

    /// Returns facts that match the recorded topology. The delayed db3 has only received the transactions.
    fn facts(&self) -> BTreeMap<ServerId, ServerFacts> {
        let cluster = &self.state.clusters[&cluster_id()];
        let written = samples::set(&format!("{}:1-9", id(1)));
        let facts = |member: &crate::structure::Member| {
            let n = member.identity.server_id;
            let mut facts = samples::facts(Flavor::MySql, if member.source.is_some() { 2 } else { 1 });
            let source = member.source.as_ref().map(|source| cluster.members[source].identity.server_id);
            facts.channels =
                source.map(|source| samples::channel(Flavor::MySql, source)).into_iter().collect();
            match n {
                3 => (facts.channels[0].delay_s, facts.channels[0].received) = (3_600, written.clone()),
                _ => facts.executed = written.clone(),
            }
            (member.server.clone(), facts)
        };
        cluster.members.values().map(facts).collect()
    }
}

#[test]
fn a_drill_switches_over_and_back_and_restores_the_intermediate_source() {
    let mut world = World::started();
    assert_eq!(world.next(), DrillAction::Switch { phase: DrillPhase::SwitchOver, to: id(2) });
    world.promote(2, RecoveryKind::Switchover, Some("drill 1 (anna)"));
    let result = world.record_next();
    assert_eq!((result.took_ms, result.write_pause_ms, result.recovery), (90, Some(35), Some(2)));
    assert_eq!(world.next(), DrillAction::Verify(DrillPhase::Verify));
    world.end_phase(DrillPhase::Verify, None);
    // A stale leader's record of an earlier phase changes nothing.
    world.end_phase(DrillPhase::Verify, Some("late"));
    assert_eq!(world.next(), DrillAction::Switch { phase: DrillPhase::SwitchBack, to: id(1) });
    world.promote(1, RecoveryKind::Switchover, Some("drill 1 (anna)"));
    world.record_next();
    assert_eq!(world.next(), DrillAction::Restore { replicas: vec![id(4)], below: id(2) });
    let findings = Verification::default().findings(&world.view(), DrillPhase::VerifyAgain, &world.facts());
    assert_eq!(findings, ["db4:3306 does not replicate from db2:3306"]);
    world.cluster().members.get_mut(&id(4)).unwrap().source = Some(id(2));
    world.end_phase(DrillPhase::Restore, None);
    assert_eq!(world.next(), DrillAction::Verify(DrillPhase::VerifyAgain));
    world.end_phase(DrillPhase::VerifyAgain, None);
    assert_eq!(world.next(), DrillAction::Finish(DrillVerdict::default()));
}

#[test]
fn a_drill_starts_and_continues_in_observe_mode() {
    let mut world = World::new();
    world.state.recoveries_switch.enabled = false;
    world.state.recoveries_switch.observe = true;
    world.start();
    assert!(matches!(world.next(), DrillAction::Switch { .. }));
    world.state.recoveries_switch.observe = false;
    assert!(matches!(world.next(), DrillAction::Finish(_)));
}

#[test]
fn a_failed_verification_still_switches_back() {
    let mut world = World::switched_over();
    world.end_phase(DrillPhase::Verify, Some("db3 is broken"));
    assert_eq!(world.next(), DrillAction::Switch { phase: DrillPhase::SwitchBack, to: id(1) });
    world.end_phase(DrillPhase::SwitchBack, Some("refused"));
    let (failure, commands) = world.verdict();
    assert_eq!(failure, "db3 is broken; refused");
    assert_eq!(commands, ["quorate switchover c --to db1:3306", "quorate move db4:3306 --below db2:3306"]);
}

#[test]
fn a_drill_stops_after_a_failover_a_downtime_or_its_time_limit() {
    let mut world = World::switched_over();
    world.cluster().active_recovery = Some(9);
    assert_eq!(world.next(), DrillAction::Wait);
    assert!(matches!(world.view().next_action(TIME_LIMIT_MS + 5_011), DrillAction::Finish(_)));
    world.cluster().active_recovery = None;
    world.promote(1, RecoveryKind::Failover, None);
    let (failure, commands) = world.verdict();
    assert_eq!(failure, "failover 4 of db2:3306 interrupted it");
    assert_eq!(commands, ["quorate move db4:3306 --below db2:3306"]);

    let mut world = World::switched_over();
    world.state.downtimes.insert(id(1), downtime());
    assert_eq!(world.verdict().0, "it was stopped because bob put db1:3306 in downtime");

    // All nodes were down for a day, which log time does not show.
    let mut world = World::switched_over();
    let change =
        Change::RecordDrill { cluster: cluster_id(), change: Box::new(DrillChange::Resume { drill: 1 }) };
    let by = String::new();
    let command = Command { at_ms: 0, wall_ms: 86_400_000, node: 2, term: 2, by, request_id: None, change };
    world.state.apply_entry(9, &command);
    assert_eq!(world.verdict().0, "it did not end within 5m 5s");
}

#[test]
fn the_verification_names_each_kind_of_difference() {
    type Damage = fn(&mut ServerFacts);
    let cases: [(u32, Damage, &str); 7] = [
        (2, |facts| facts.read_only = true, "db2:3306 is not writable"),
        (1, |facts| (facts.read_only, facts.super_read_only) = (false, None), "db1:3306 is writable"),
        (1, |facts| facts.executed = samples::set(""), "db1:3306 has not applied"),
        (3, |facts| facts.channels[0].received = samples::set(""), "db3:3306 has not received"),
        (3, |facts| facts.channels[0].delay_s = 0, "db3:3306 has a delay of 0 s instead of 3600 s"),
        (4, |facts| facts.channels[0].receiver = Receiver::Connecting, "db4:3306 has a replication thread"),
        (4, |facts| facts.channels.clear(), "db4:3306 does not replicate from db2:3306"),
    ];
    let mut world = World::switched_over();
    let verify =
        |world: &World, facts| Verification::default().findings(&world.view(), DrillPhase::Verify, &facts);
    assert_eq!(verify(&world, world.facts()), [""; 0]);
    for (n, damage, expected) in cases {
        let mut facts = world.facts();
        damage(facts.get_mut(&id(n)).unwrap());
        let findings = verify(&world, facts);
        assert!(findings.len() == 1 && findings[0].starts_with(expected), "{findings:?}");
    }
    let running = world.state.drills.running.get_mut(&cluster_id()).unwrap();
    running.durability = Durability::SemiSync { acks: 1, ackers: vec![] };
    assert_eq!(verify(&world, world.facts()), ["db2:3306 is not protected by semi-sync as it was before"]);
}

#[test]
fn a_cluster_must_be_able_to_switch_back() {
    let mut world = World::new();
    let mut facts = world.facts();
    assert_eq!(obstacles(&world.state, &world.state.clusters[&cluster_id()], &facts), [""; 0]);
    world.state.downtimes.insert(id(3), downtime());
    facts.remove(&id(4));
    facts.get_mut(&id(1)).unwrap().log_replica_updates = false;
    let expected = [
        "db3:3306 is in downtime (set by bob): disk",
        "db4:3306 does not respond",
        "the drill could not switch back to db1:3306: log_replica_updates is off",
    ];
    assert_eq!(obstacles(&world.state, &world.state.clusters[&cluster_id()], &facts), expected);
}

#[test]
fn one_drill_runs_at_a_time_and_the_history_is_bounded() {
    let mut world = World::new();
    for round in 0..=DRILLS_KEPT {
        let Outcome::Done { id: drill, .. } = world.start() else { panic!("round {round}") };
        assert_eq!(
            world.start(),
            Outcome::Refused(Refusal::RecoveryLockHeld { what: "drill".into(), id: drill })
        );
        let failure = (round > 0).then(|| "broken".to_owned());
        world.change(DrillChange::Finish {
            drill,
            verdict: DrillVerdict { failure, restore_commands: vec![] },
        });
    }
    let history = &world.state.drills.finished[&cluster_id()];
    assert!(history.drills.len() == DRILLS_KEPT && history.drills.iter().all(|drill| drill.has_failed()));
    assert_eq!(history.last_passed_wall_ms, Some(30));
    assert_eq!(world.state.audit.back().unwrap().kind, EventKind::Alert);
    world.apply(Change::ForgetCluster { cluster: cluster_id() });
    assert!(world.state.drills.is_empty());
}
