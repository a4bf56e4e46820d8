//! Tests drains and returns against the log.

use super::*;
use crate::{
    plan::readiness::fixture::{Fixture, written},
    replicated::drain::MovePlan,
    samples::{self, id},
};
use quorate_model::server::Flavor;

struct Log {
    state: State,
    index: u64,
}

impl Log {
    fn new() -> Self {
        Self { state: Fixture::new(Flavor::MySql, 3).state, index: 100 }
    }

    fn commit(&mut self, change: Change) -> u64 {
        self.index += 1;
        let (at_ms, by) = (self.state.log_time_ms, "anna".to_owned());
        let command = Command { at_ms, wall_ms: 0, node: 1, term: 1, by, request_id: None, change };
        assert!(matches!(self.state.apply_entry(self.index, &command), Outcome::Done { .. }), "{command:?}");
        self.index
    }

    fn server(&self, is_primary: bool) -> ServerId {
        let cluster = self.state.clusters.values().next().unwrap();
        cluster
            .members
            .keys()
            .find(|server| (cluster.primary.as_ref() == Some(server)) == is_primary)
            .unwrap()
            .clone()
    }

    fn start(&mut self, goal: DrainGoal, server: &ServerId) -> u64 {
        let targets = vec![(self.state.cluster_of(server).unwrap().id.clone(), vec![server.clone()])];
        self.commit(Change::StartDrain(Box::new(StartDrain {
            goal,
            targets,
            denied: [].into(),
            successors: [].into(),
        })))
    }

    fn update(&mut self, drain: u64, update: DrainUpdate) {
        self.commit(Change::UpdateDrain { drain, update: Box::new(update) });
    }

    fn next(&self, drain: u64, wall_ms: u64) -> DrainAction {
        DrainView::current(&self.state, drain).unwrap().next_action(self.state.log_time_ms, wall_ms)
    }

    /// Runs a drain or a return that has no replica to move.
    fn complete(&mut self, drain: u64) {
        self.update(drain, DrainUpdate::Begin { part: 0 });
        assert!(matches!(self.next(drain, 0), DrainAction::Move { .. }));
        let plan = MovePlan { description: String::new(), notes: vec![] };
        self.update(drain, DrainUpdate::Planned { part: 0, plan });
        let DrainAction::Commit(end) = self.next(drain, 0) else { panic!("it has not ended") };
        self.update(drain, end);
        assert_eq!(self.state.drains[&drain].parts[0].stage, DrainStage::Done);
    }
}

fn drain() -> DrainGoal {
    DrainGoal::Drain { for_ms: 3_600_000, why: "new disk".into(), waived: vec![] }
}

fn failure() -> DrainUpdate {
    DrainUpdate::End { part: 0, failure: Some(DrainFailure::Incomplete("no".into())), notes: vec![] }
}

#[test]
fn a_primary_is_in_downtime_before_its_switchover_and_a_failure_ends_that() {
    let mut log = Log::new();
    let primary = log.server(true);
    let id = log.start(drain(), &primary);
    assert_eq!(log.next(id, 0), DrainAction::CheckAndBegin);
    log.update(id, DrainUpdate::Begin { part: 0 });
    assert!(log.state.downtimes.contains_key(&primary) && log.state.rules.contains_key(&primary));
    assert!(matches!(log.next(id, 0), DrainAction::SwitchOver { .. }));
    log.update(id, failure());
    assert!(log.state.downtimes.is_empty() && log.state.rules.is_empty());
}

#[test]
fn a_rehearsal_ends_where_the_drain_would_first_change_a_server() {
    let mut log = Log::new();
    let (primary, replica) = (log.server(true), log.server(false));
    let rehearsed = |state: &State, server: &ServerId| {
        let (mut copy, cluster) = (state.clone(), state.cluster_of(server).unwrap().id.clone());
        let rehearsal = rehearse(&mut copy, drain(), (cluster, vec![server.clone()]))?;
        assert!(copy.downtimes.contains_key(server));
        Ok(rehearsal.switches_over)
    };
    assert_eq!((rehearsed(&log.state, &primary), rehearsed(&log.state, &replica)), (Ok(true), Ok(false)));
    let other = log.start(drain(), &replica);
    log.update(other, DrainUpdate::Begin { part: 0 });
    assert!(matches!(rehearsed(&log.state, &primary), Err(DrainFailure::Refused(Refusal::Held { .. }))));
}

#[test]
fn a_dry_run_checks_the_moves_that_follow_the_switchover() {
    let fixture = Fixture::new(Flavor::MySql, 4);
    let mut reading = ClusterReading::begin(fixture.cluster());
    reading.facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
    let moves = |reading: &ClusterReading, drained: &[ServerId]| {
        moves_after_switchover((fixture.cluster(), drained), reading, &[id(3)], &id(2))
    };
    assert!(matches!(moves(&reading, &[id(1)]), Ok(Some(_))));
    assert!(matches!(moves(&reading, &[id(1), id(3)]), Ok(None)), "a drained replica is not moved");
    let candidate = reading.facts.get_mut(&id(2)).unwrap();
    candidate.executed = written(Flavor::MySql, 10);
    candidate.purged = Some(candidate.executed.clone());
    assert!(matches!(moves(&reading, &[id(1)]), Err(Refusal::CannotFollow { .. })));
}

#[test]
fn only_an_operators_downtime_blocks_the_failover_of_a_primary_that_is_being_drained() {
    for (before, after) in [(None, None), (Some(60_000), None), (None, Some(60_000))] {
        let mut log = Log::new();
        let server = log.server(true);
        let downtime =
            |for_ms| Change::SetDowntime { server: server.clone(), for_ms: Some(for_ms), why: "RAM".into() };
        let id = log.start(drain(), &server);
        let begin = Change::UpdateDrain { drain: id, update: Box::new(DrainUpdate::Begin { part: 0 }) };
        for change in [before.map(downtime), Some(begin), after.map(downtime)].into_iter().flatten() {
            log.commit(change);
        }
        let refusal = log.state.suspension_refusal(log.state.cluster_of(&server).unwrap());
        assert_eq!(refusal.is_some(), before.or(after).is_some());
        log.update(id, failure());
        assert_eq!(log.state.downtimes.contains_key(&server), refusal.is_some());
    }
}

#[test]
fn a_return_keeps_a_rule_that_an_operator_has_set_since_the_drain() {
    let mut log = Log::new();
    let server = log.server(false);
    let id = log.start(drain(), &server);
    log.complete(id);
    let rule = quorate_model::policy::PromotionRule::MustNot;
    log.commit(Change::SetPromotionRule { server: server.clone(), rule, for_ms: Some(86_400_000) });
    let id = log.start(DrainGoal::Return, &server);
    log.complete(id);
    assert!(log.state.downtimes.is_empty() && log.state.rules.contains_key(&server));
}

#[test]
fn a_return_keeps_a_longer_downtime_that_an_operator_has_set_since_the_drain() {
    let mut log = Log::new();
    let server = log.server(false);
    let id = log.start(drain(), &server);
    log.complete(id);
    log.commit(Change::SetDowntime { server: server.clone(), for_ms: Some(86_400_000), why: "RAM".into() });
    let id = log.start(DrainGoal::Return, &server);
    log.complete(id);
    assert!(log.state.downtimes.contains_key(&server) && log.state.rules.is_empty());
}

#[test]
fn a_second_drain_extends_its_rule_and_a_return_keeps_an_operators_longer_downtime() {
    let mut log = Log::new();
    let server = log.server(false);
    log.commit(Change::SetDowntime { server: server.clone(), for_ms: Some(86_400_000), why: "RAM".into() });
    let downtimes = log.state.downtimes.clone();
    for goal in [drain(), drain(), DrainGoal::Return] {
        log.state.log_time_ms += 1_000;
        let expected = (goal == drain()).then_some(log.state.log_time_ms + 3_600_000);
        let id = log.start(goal, &server);
        log.complete(id);
        assert_eq!(log.state.rules.get(&server).and_then(|rule| rule.until_ms), expected);
        assert_eq!(log.state.downtimes, downtimes);
    }
}

#[test]
fn a_failed_repetition_keeps_the_downtime_and_a_return_ends_it() {
    let mut log = Log::new();
    let replica = log.server(false);
    let (first, second) = (log.start(drain(), &replica), log.start(drain(), &replica));
    log.update(first, DrainUpdate::Begin { part: 0 });
    assert_eq!(log.next(second, 0), DrainAction::Wait);
    log.complete(first);
    let until_ms = log.state.downtimes[&replica].until_ms;
    log.state.log_time_ms += 1_000;
    log.update(second, DrainUpdate::Begin { part: 0 });
    log.update(second, failure());
    assert_eq!(log.state.downtimes[&replica].until_ms, until_ms);
    assert!(log.state.downtimes.contains_key(&replica) && log.state.rules.contains_key(&replica));
    let back = log.start(DrainGoal::Return, &replica);
    log.complete(back);
    assert!(log.state.downtimes.is_empty() && log.state.rules.is_empty());
}

#[test]
fn the_later_clusters_of_a_stale_evacuation_are_left_alone_and_that_is_logged() {
    let mut log = Log::new();
    let primary = log.server(true);
    let targets = vec![(log.state.cluster_of(&primary).unwrap().id.clone(), vec![primary]); 2];
    let id = log.commit(Change::StartDrain(Box::new(StartDrain {
        goal: drain(),
        targets,
        denied: [].into(),
        successors: [].into(),
    })));
    log.state.log_time_ms += IDLE_LIMIT_MS + 1;
    log.update(id, failure());
    assert!(log.state.audit.back().unwrap().text.ends_with("failed: no"));
    assert!(matches!(
        log.next(id, 0),
        DrainAction::Commit(DrainUpdate::End { part: 1, failure: Some(_), .. })
    ));
}

#[test]
fn a_server_that_a_failover_has_promoted_meanwhile_is_not_switched_over() {
    let mut log = Log::new();
    let replica = log.server(false);
    let id = log.start(drain(), &replica);
    log.update(id, DrainUpdate::Begin { part: 0 });
    let cluster = log.state.clusters.values_mut().next().unwrap();
    (cluster.primary, cluster.epoch) = (Some(replica), cluster.epoch + 1);
    assert!(matches!(log.next(id, 0), DrainAction::Move { .. }));
}

#[test]
fn no_switchover_starts_after_the_group_has_been_down_for_long() {
    let mut log = Log::new();
    let id = log.start(drain(), &log.server(true));
    log.update(id, DrainUpdate::Begin { part: 0 });
    let action = log.next(id, IDLE_LIMIT_MS + 1);
    assert!(matches!(action, DrainAction::Commit(DrainUpdate::End { failure: Some(_), .. })), "{action:?}");
}
