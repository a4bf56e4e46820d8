//! Tests of the sequences against scripted servers.

use super::{rejoin::Rejoin, *};
use crate::{
    replicated::{
        Decision, Job, JobKind, Recovery,
        recovery::{SpecialCases, Waiver},
    },
    samples::{self, id},
    step::{CoordinatePair, Finding, ServerCommand},
    structure::{
        CanaryCheck, Target,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{facts::Receiver, gtid::GtidSet, server::Flavor};

fn state() -> State {
    let cluster = samples::cluster(Flavor::MySql, 4);
    State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() }
}

/// Runs a sequence and returns a description of each action except reads, followed by the error if it failed.
/// `answer` receives the server's number and returns the result of the step.
fn run_sequence(
    sequence: &mut dyn Sequence,
    answer: impl FnMut(u32, &Action) -> ActionResult,
) -> Vec<String> {
    run_in(&state(), sequence, answer)
}

fn run_in(
    state: &State,
    sequence: &mut dyn Sequence,
    mut answer: impl FnMut(u32, &Action) -> ActionResult,
) -> Vec<String> {
    let (mut ms, mut trace, mut last) = (0, Vec::new(), Ok(StepReport::default()));
    loop {
        let next = sequence.next(last, &SequenceContext { state, ms });
        last = Ok(StepReport::default());
        match next {
            Ok(NextAction::Run(Step { target, action, .. }, _)) => {
                let n = target.identity.server_id;
                last = answer(n, &action);
                match action {
                    Action::ReadFacts => {}
                    Action::Tend(command) => trace.push(format!("{n} {command}")),
                    action => trace.push(format!("{n} {}", action.name())),
                }
            }
            Ok(NextAction::Commit(Change::AdvanceRejoinTask { stage, .. })) => {
                trace.extend(format!("{stage:?}").split(' ').next().map(str::to_owned));
            }
            Ok(NextAction::Commit(change)) => trace.push(change.name().to_owned()),
            Ok(NextAction::Pause(pause_ms)) => ms += pause_ms,
            Ok(NextAction::Done(_)) => return trace,
            Err(why) => return [trace, vec![format!("failed: {why}")]].concat(),
        }
    }
}

fn reports(facts: ServerFacts) -> ActionResult {
    Ok(StepReport { facts: Some(Box::new(facts)), ..StepReport::default() })
}

fn fails(may_land: bool) -> ActionResult {
    Err(ActionFailure { why: "no".into(), may_land })
}

fn facts_up_to(n: u32, until: u32) -> ServerFacts {
    ServerFacts {
        executed: samples::set(&format!("{}:1-{until}", id(1))),
        ..samples::facts(Flavor::MySql, n)
    }
}

/// Returns the sequence that moves server 3 below server `to`.
fn moving(to: u32, is_rollback: bool) -> Box<dyn Sequence> {
    let kind = JobKind::Follow { channel: String::new(), from: None, to: id(to) };
    job::sequence_for(&state(), &Job { server: id(3), kind }, is_rollback, 1_000).unwrap()
}

#[test]
fn a_server_is_pointed_only_at_a_source_that_holds_all_it_had_when_it_stopped() {
    for (source_max, expected) in
        [(11, &[][..]), (13, &["3 stop_receiver"]), (14, &["3 stop_receiver", "3 point"])]
    {
        let mut has = 9;
        let mut trace = run_sequence(&mut *moving(2, false), |n, action| match (n, action) {
            (2, _) => {
                has = source_max.min(has + 1);
                reports(facts_up_to(2, has))
            }
            (_, Action::ReadFacts) => reports(facts_up_to(3, 12)),
            _ => {
                let mut stopped = facts_up_to(3, 14);
                stopped.executed.merge(&samples::set(&format!("{}:1-2", id(3))));
                stopped.channels[0].receiver = Receiver::Stopped;
                reports(stopped)
            }
        });
        if source_max < 14 {
            assert!(trace.pop().unwrap().contains("db2:3306 still lacks 1 transactions"));
        }
        assert_eq!(trace, expected);
    }
}

#[test]
fn a_move_does_not_wait_for_the_primary_to_receive_an_errant_transaction() {
    let trace = run_sequence(&mut *moving(1, false), |n, _| {
        let mut facts = facts_up_to(n, 12);
        if n == 3 {
            facts.executed.merge(&samples::set(&format!("{}:1", id(4))));
            facts.channels[0].receiver = Receiver::Stopped;
        }
        reports(facts)
    });
    assert!(matches!(&trace[..], [only] if only.contains("db3:3306 has errant transactions")), "{trace:?}");
}

#[test]
fn a_move_does_not_wait_for_a_source_below_a_former_primary() {
    let mut state = state();
    let cluster = state.clusters.values_mut().next().unwrap();
    cluster.primary = Some(id(4));
    cluster.members.get_mut(&id(4)).unwrap().source = None;
    let task = samples::rejoin_task(1);
    state.rejoin_tasks.insert(task.id, task);
    let trace = run_in(&state, &mut *moving(2, true), |n, action| {
        assert_eq!(*action, Action::ReadFacts);
        let mut facts = facts_up_to(n, if n == 2 { 9 } else { 12 });
        facts.channels = vec![samples::channel(Flavor::MySql, if n == 2 { 1 } else { 4 })];
        reports(facts)
    });
    assert!(matches!(&trace[..], [only] if only.contains("db1:3306, which has not rejoined")), "{trace:?}");
}

#[test]
fn what_the_primary_commits_under_another_origin_during_a_move_is_not_errant() {
    let mut is_stopped = false;
    let trace = run_sequence(&mut *moving(1, false), |n, action| {
        let mut facts = facts_up_to(n, 12);
        is_stopped |= matches!(action, Action::StopReceiver { .. });
        if is_stopped {
            facts.executed.merge(&samples::set(&format!("{}:1", id(4))));
            facts.channels.iter_mut().for_each(|channel| channel.receiver = Receiver::Stopped);
        } else {
            facts.channels.iter_mut().for_each(|channel| channel.source = samples::address(2));
        }
        reports(facts)
    });
    assert_eq!(trace, ["3 stop_receiver", "3 point"]);
}

#[test]
fn finished_move_does_nothing_and_rollback_to_a_dead_source_starts_the_receiver() {
    assert_eq!(run_sequence(&mut *moving(1, false), |n, _| reports(facts_up_to(n, 5))), [""; 0]);
    let dead = |n, _: &Action| if n == 3 { reports(facts_up_to(3, 5)) } else { fails(false) };
    assert_eq!(run_sequence(&mut *moving(1, true), dead), ["3 start_receiver"]);
    assert_eq!(
        run_sequence(&mut *moving(2, true), dead),
        ["failed: no"],
        "the replica does not point at that source"
    );
}

#[test]
fn broken_source_is_not_awaited_and_an_unmoved_replica_restarts_at_once() {
    let answer = |n, _: &Action| {
        let mut reading = facts_up_to(n, n);
        for channel in &mut reading.channels {
            match n {
                2 => (channel.applier_running, channel.applier_error) = (false, Some((1062, "twice".into()))),
                _ => channel.receiver = Receiver::Stopped,
            }
        }
        reports(reading)
    };
    assert_eq!(
        run_sequence(&mut *moving(2, false), answer),
        ["failed: db2:3306 cannot catch up: its SQL thread stopped with error 1062"]
    );
    let only_server_3 =
        |n, action: &Action| if n == 3 { answer(n, action) } else { panic!("the source must not be read") };
    assert_eq!(run_sequence(&mut *moving(1, true), only_server_3), ["3 start_receiver"]);
}

/// Scripts a topology without GTID in which 2 replicates from 1, and 3 and 4 from 2. Server 3 has applied up
/// to position 500. A reference replica has applied up to 700 and written up to 900.
fn by_position(n: u32, action: &Action) -> ActionResult {
    let source = if n > 2 { 2 } else { 1 };
    let at = |of: u32, position| (format!("of{of}.1"), position);
    let mut reading = samples::facts(Flavor::MySql, n);
    for channel in &mut reading.channels {
        *channel = samples::channel(Flavor::MySql, source);
        (channel.by_gtid, channel.executed_position) = (false, at(source, 500));
    }
    let mut report = reports(reading)?;
    if let Action::Tend(ServerCommand::Stand { .. }) = action {
        report.stand = Some(CoordinatePair { applied: at(source, 700), written: at(n, 900) });
    }
    Ok(report)
}

#[test]
fn move_by_one_level_uses_a_reference_replica() {
    for (to, reference, until, from) in [(1, 2, "of2.1:900", "of1.1:700"), (4, 4, "of2.1:700", "of4.1:900")] {
        let expected = [
            "3 stop replication".to_owned(),
            format!("{reference} read its binlog coordinates"),
            format!("3 apply up to {until}, then stop"),
            format!("3 replicate from db{to}:3306, starting at {from}"),
        ];
        assert_eq!(run_sequence(&mut *moving(to, false), by_position), expected);
    }
}

#[test]
fn a_move_fetches_nothing_more_from_a_quarantined_source() {
    let mut state = state();
    let source = state.clusters.values_mut().next().unwrap().members.get_mut(&id(2)).unwrap();
    source.state = crate::structure::MemberState::Quarantined { errant: String::new(), why: String::new() };
    assert_eq!(run_in(&state, &mut *moving(1, false), by_position), ["3 stop replication", "3 point"]);
}

#[test]
fn gtid_replica_is_not_used_as_a_reference() {
    let trace = run_sequence(&mut *moving(1, false), |n, action| match n {
        2 => reports(facts_up_to(2, 5)),
        _ => by_position(n, action),
    });
    assert_eq!(trace.last().unwrap(), "3 point");
}

#[test]
fn a_marker_with_other_transactions_behind_it_fails_the_move() {
    let trace = run_sequence(&mut *moving(1, false), |n, action| match (n, action) {
        (2, _) => reports(facts_up_to(2, 5)),
        (_, Action::PointByPosition(_)) => {
            Ok(StepReport { finding: Some(Finding::NoPosition("differs".into())), ..StepReport::default() })
        }
        _ => by_position(n, action),
    });
    assert!(trace.last().unwrap().contains("differs"), "{trace:?}");
}

#[test]
fn failed_move_by_position_restarts_replication_from_the_old_source() {
    type Fault = fn(&Action, StepReport) -> ActionResult;
    let faults: [Fault; 3] = [
        |_, mut report| {
            if report.stand.is_some() {
                report.facts = by_position(2, &Action::ReadFacts)?.facts;
            }
            Ok(report)
        },
        |_, mut report| {
            report.stand.iter_mut().for_each(|stand| stand.applied.1 = 499);
            Ok(report)
        },
        |action, report| {
            if matches!(action, Action::Tend(ServerCommand::GoOn { .. })) { fails(true) } else { Ok(report) }
        },
    ];
    for fault in faults {
        let mut trace =
            run_sequence(&mut *moving(4, false), |n, action| fault(action, by_position(n, action)?));
        assert!(trace.pop().unwrap().starts_with("failed"), "{trace:?}");
        assert!(trace.iter().all(|entry| !entry.contains("replicate from")), "{trace:?}");
        assert_eq!(trace[trace.len() - 2..], ["3 stop replication", "3 start replication"]);
    }
}

#[test]
fn a_returned_server_is_pointed_only_when_the_primary_holds_all_that_it_has() {
    let rejoined = |returned: ServerFacts, points: bool| {
        let mut rejoin = Rejoin::new(samples::rejoin_task(3), samples::member(Flavor::MySql, 1).target());
        let trace = run_sequence(&mut rejoin, |n, action| match (n, action) {
            (1, _) => reports(facts_up_to(1, 9)),
            (_, Action::Point { .. }) if !points => fails(true),
            _ => reports(returned.clone()),
        });
        trace[1..].join(", ")
    };
    assert_eq!(rejoined(facts_up_to(3, 9), true), "Rejoining, 3 point, Rejoined");
    assert_eq!(rejoined(facts_up_to(3, 9), false), "Rejoining, 3 point, Waiting, failed: no");
    assert_eq!(rejoined(facts_up_to(3, 10), true), "Quarantined");
    let elsewhere = ServerFacts { channels: vec![samples::channel(Flavor::MySql, 2)], ..facts_up_to(3, 9) };
    assert!(rejoined(elsewhere, true).starts_with("3 stop_receiver, Rejoining"));
    let writable = ServerFacts { read_only: false, super_read_only: Some(false), ..facts_up_to(3, 9) };
    assert!(rejoined(writable, true).starts_with("failed: the server is writable again"));
}

#[test]
fn canary_restart_with_an_unknown_result_is_not_settled() {
    let (cluster, target) =
        (samples::cluster(Flavor::MySql, 1).id, samples::member(Flavor::MySql, 2).target());
    let canary = CanaryCheck {
        id: 5,
        target,
        channel: String::new(),
        owner: (1, 1),
        at_ms: 0,
        settled: false,
        answered: false,
    };
    for (end, expected) in [
        (reports(facts_up_to(2, 1)), "settle_witness"),
        (fails(false), "settle_witness"),
        (fails(true), "failed: no"),
    ] {
        let trace = run_sequence(&mut canary::restart(cluster.clone(), canary.clone()), |_, _| end.clone());
        assert_eq!(trace, ["2 restart_receiver", expected]);
    }
    let settle = |answered, receiver| {
        let mut facts = facts_up_to(2, 1);
        facts.channels[0].receiver = receiver;
        let mut sequence = canary::settle(cluster.clone(), CanaryCheck { answered, ..canary.clone() });
        run_sequence(&mut sequence, |_, _| reports(facts.clone()))
    };
    let only_started = ["2 kill_predecessors", "2 start_receiver", "settle_witness"];
    assert_eq!(settle(true, Receiver::Running), only_started);
    assert_eq!(settle(false, Receiver::Connecting), only_started);
    assert_eq!(settle(false, Receiver::Running)[2..], ["2 restart_receiver", "settle_witness"]);
}

#[test]
fn a_broken_replica_of_mariadb_keeps_its_receiver() {
    let received = GtidSet::parse(Flavor::MariaDb, "0-1-9").unwrap();
    let mut broken = samples::facts(Flavor::MariaDb, 3);
    let channel = &mut broken.channels[0];
    (channel.received, channel.applier_running, channel.applier_error) =
        (received.clone(), false, Some((1062, "twice".into())));
    let trace = run_sequence(&mut *moving(2, false), |n, action| match (n, action) {
        (3, Action::ReadFacts) => reports(broken.clone()),
        (3, _) => fails(true),
        _ => reports(ServerFacts { executed: received.clone(), ..samples::facts(Flavor::MariaDb, n) }),
    });
    assert!(trace[0].starts_with("failed: its SQL thread has failed"), "{trace:?}");
}

/// Returns the state after a failover by position to `primary`.
fn after_failover_by_position(flavor: Flavor, primary: &Target) -> State {
    let decision = Decision {
        candidate: primary.clone(),
        channel: String::new(),
        must_hold: GtidSet::empty(flavor),
        lost: GtidSet::empty(flavor),
        semi_sync_acks: None,
        unprotected: None,
        ackers: Vec::new(),
        siblings: Vec::new(),
        considered: Vec::new(),
        special: SpecialCases { by_position: Some(Box::default()), ..SpecialCases::default() },
    };
    let mut state = state();
    state.recoveries.insert(0, Recovery { decision: Some(decision), ..samples::recovery(flavor) });
    state
}

#[test]
fn an_alert_is_recorded_if_a_former_primary_rejoins_by_gtid_instead_of_by_position() {
    for by_gtid in [false, true] {
        let primary = samples::member(Flavor::MySql, 1).target();
        let state = after_failover_by_position(Flavor::MySql, &primary);
        let trace = run_in(&state, &mut Rejoin::new(samples::rejoin_task(3), primary), |n, action| {
            let mut facts = facts_up_to(n, 9);
            match action {
                Action::PointByPosition(_) => facts.channels[0].by_gtid = by_gtid,
                _ => facts.channels.clear(),
            }
            reports(facts)
        });
        assert_eq!(trace.last().unwrap(), "Rejoined", "{trace:?}");
        assert_eq!(trace.contains(&"note".to_owned()), by_gtid, "{trace:?}");
    }
}

#[test]
fn a_replica_by_position_that_missed_a_failover_uses_gtids_only_if_it_cannot_be_matched() {
    for (unmatched, is_broken) in [(None, false), (Some("it has no marker"), false), (None, true)] {
        let mut state = state();
        state.policy.failover_by_position = true;
        let task = RejoinTask { cause: RejoinCause::LeftBehind, ..samples::rejoin_task(3) };
        let mut rejoin = Rejoin::new(task, samples::member(Flavor::MySql, 2).target());
        let trace = run_in(&state, &mut rejoin, |n, action| {
            let mut facts = facts_up_to(n, 9);
            if is_broken && matches!(action, Action::PointByPosition(_)) {
                return fails(true);
            }
            facts.channels[0].by_gtid = matches!(action, Action::Point { .. });
            let why = unmatched.filter(|_| matches!(action, Action::PointByPosition(_)));
            let finding = why.map(|why| Finding::NoPosition(why.into()));
            reports(facts).map(|report| StepReport { finding, ..report })
        });
        assert_eq!(trace.last().unwrap(), "Rejoined", "{trace:?}");
        assert_eq!(trace.contains(&"note".to_owned()), unmatched.is_some() || is_broken, "{trace:?}");
    }
}

#[test]
fn a_replica_with_gtids_applies_its_relay_log_before_it_rejoins_after_a_recovery_by_position() {
    let mut returned = samples::facts(Flavor::MariaDb, 3);
    returned.channels[0].received = GtidSet::parse(Flavor::MariaDb, "0-1-9000").unwrap();
    let primary = samples::member(Flavor::MariaDb, 2).target();
    let state = after_failover_by_position(Flavor::MariaDb, &primary);
    let mut rejoin =
        Rejoin::new(RejoinTask { cause: RejoinCause::LeftBehind, ..samples::rejoin_task(3) }, primary);
    let context = SequenceContext { state: &state, ms: 0 };
    rejoin.next(Ok(StepReport::default()), &context).unwrap();
    let why = rejoin.next(reports(returned), &context).err();
    assert_eq!(why.as_deref(), Some("it has not applied its whole relay log yet"));
}

#[test]
fn own_writes_of_a_left_behind_former_primary_lead_to_quarantine() {
    for (channels, end) in [(vec![samples::channel(Flavor::MySql, 1)], "Rejoined"), (vec![], "Quarantined")] {
        let returned =
            ServerFacts { channels, executed: samples::set(&format!("{}:1", id(3))), ..facts_up_to(3, 1) };
        let task = RejoinTask { cause: RejoinCause::LeftBehind, ..samples::rejoin_task(3) };
        let mut rejoin = Rejoin::new(task, samples::member(Flavor::MySql, 1).target());
        let trace = run_sequence(&mut rejoin, |n, _| {
            reports(if n == 1 { facts_up_to(1, 9) } else { returned.clone() })
        });
        assert_eq!(trace.last().unwrap(), end);
    }
}

#[test]
fn a_quarantine_after_a_waived_loss_does_not_claim_that_nothing_was_lost() {
    for (waived, claim) in
        [(None, "no confirmed write was lost"), (Some(Waiver::Loss), "client writes may be lost")]
    {
        let mut state = state();
        let old_primary = samples::rejoin_task(3).target;
        let recovery = Recovery {
            waived: waived.into_iter().collect(),
            old_primary,
            ..samples::recovery(Flavor::MySql)
        };
        state.recoveries.insert(recovery.id, recovery);
        let mut returned = facts_up_to(3, 1);
        returned.channels.clear();
        returned.executed = samples::set(&format!("{}:1", id(3)));
        returned.semi_sync = samples::lossless_source();
        let task = RejoinTask { semi_sync: true, ..samples::rejoin_task(3) };
        let mut rejoin = Rejoin::new(task, samples::member(Flavor::MySql, 1).target());
        let mut last = Ok(StepReport::default());
        let why = loop {
            last = match rejoin.next(last, &SequenceContext { state: &state, ms: 0 }).unwrap() {
                NextAction::Run(step, _) if step.target.server == id(1) => reports(facts_up_to(1, 9)),
                NextAction::Run(..) => reports(returned.clone()),
                NextAction::Commit(Change::AdvanceRejoinTask {
                    stage: RejoinTaskStage::Quarantined { why, .. },
                    ..
                }) => break why,
                NextAction::Commit(_) => Ok(StepReport::default()),
                NextAction::Pause(_) | NextAction::Done(_) => panic!("the server was not quarantined"),
            };
        };
        assert!(why.starts_with(claim), "{why}");
    }
}
