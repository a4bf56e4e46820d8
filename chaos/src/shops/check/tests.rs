//! Shows for each check that it accepts a healthy cluster, and detects a fault that is put into it.

use super::{predictions::Answer, *};
use crate::{check::evidence::Event, shops::snapshot::*};
use serde_json::json;

fn address(number: usize) -> String {
    format!("db{number}:3306")
}

/// Returns a primary and two replicas, about which Quorate says the truth.
fn healthy() -> (Snapshot, Ledger) {
    let options = Options::from([("Retry_Count".to_owned(), "5000".to_owned())]);
    let server = |number| {
        let channel = Channel {
            source: Some(1),
            receiver_runs: true,
            applier_runs: true,
            options: options.clone(),
            ..Channel::default()
        };
        let facts = Facts {
            is_writable: number == 1,
            logs_updates: true,
            has_errant_gtids: Some(false),
            has_only_heartbeats: false,
            has_every_write: true,
            channels: (number > 1).then_some(channel).into_iter().collect(),
            checksums: [("app.entries".into(), "7".into())].into(),
            variables: [("sync_binlog".into(), "1".into()), ("read_only".into(), "ON".into())].into(),
            ..Facts::default()
        };
        ServerState { number, address: address(number), is_down: false, facts: Some(facts) }
    };
    let member = |number| Member {
        address: address(number),
        source: (number > 1).then(|| address(1)),
        state: "normal".into(),
        live: Some(Live {
            fresh: true,
            receiver: Some("running".into()),
            applier_running: Some(true),
            gtid_ahead: None,
            gtid_on: true,
        }),
        ..Member::default()
    };
    let tree = vec![Member { replicas: vec![member(2), member(3)], ..member(1) }];
    let status = Status { primary: Some(address(1)), tree, ..Status::default() };
    let servers: Vec<ServerState> = (1..=3).map(server).collect();
    let given = |it: &ServerState| GivenOptions {
        variables: it.facts.clone().unwrap().variables,
        channel: it.channel().map(|channel| channel.options.clone()),
    };
    let given = servers.iter().map(|it| (it.number, given(it))).collect();
    let now = Snapshot {
        servers,
        status: Some(status),
        has_quorum: true,
        writes_flow: true,
        has_recent_write: true,
        is_everything_back: true,
        ..Snapshot::default()
    };
    let ledger = Ledger { primaries: vec![1], given, allows_lossy_failover: true, ..Ledger::default() };
    (now.clone(), Ledger { before_step: now, ..ledger })
}

fn facts(now: &mut Snapshot, number: usize) -> &mut Facts {
    now.servers[number - 1].facts.as_mut().unwrap()
}

pub(super) fn status(now: &mut Snapshot) -> &mut Status {
    now.status.as_mut().unwrap()
}

fn member(now: &mut Snapshot, number: usize) -> &mut Member {
    &mut status(now).tree[0].replicas[number - 2]
}

fn problem(now: &mut Snapshot, code: &str, severity: &str, server: usize) {
    let problem = Problem {
        code: code.into(),
        severity: severity.into(),
        server: Some(address(server)),
        text: String::new(),
    };
    status(now).problems.push(problem);
}

fn event(now: &mut Snapshot, time_ms: f64, kind: &str, server: usize, text: &str) {
    let (kind, server, text) = (kind.into(), Some(address(server)), text.into());
    now.events.push(Event { index: 0, time_ms, log_ms: 0, kind, server, recovery: Some(9), text });
}

/// Kills a server, which Quorate notices.
pub(super) fn kill(now: &mut Snapshot, ledger: &mut Ledger, number: usize, at_ms: f64) {
    (now.servers[number - 1].is_down, now.servers[number - 1].facts) = (true, None);
    now.writes_flow &= number != 1;
    (now.has_recent_write, now.is_everything_back) = (now.writes_flow, false);
    ledger.outages.push(Outage { server: number, from_ms: at_ms, to_ms: f64::INFINITY, is_pause: false });
    problem(now, "Dead", "critical", number);
}

/// Stops a replica's applier, which Quorate notices.
fn stop(now: &mut Snapshot, number: usize) {
    facts(now, number).channels[0].applier_runs = false;
    member(now, number).live.as_mut().unwrap().applier_running = Some(false);
    problem(now, "StoppedReplica", "warning", number);
}

fn semi_sync(now: &mut Snapshot) {
    status(now).durability =
        Durability { mode: "semi_sync".into(), acks: 1, ackers: vec![address(2), address(3)] };
    facts(now, 1).acks_needed = 1;
}

/// Gives the shop the recommended setup, with semi-sync on since before the step.
pub(super) fn recommended(ledger: &mut Ledger) {
    ledger.is_recommended = true;
    ledger.semi_sync = Some(SemiSync { acks: 1, across_datacenters: false });
    ledger.protection = vec![Protection { server: 1, from_ms: -1.0, is_on: true }];
}

fn stop_writes(now: &mut Snapshot) {
    (now.writes_flow, now.has_recent_write, facts(now, 1).is_writable) = (false, false, false);
}

fn cooldown(now: &mut Snapshot) {
    now.requests.is_unattended = true;
    status(now).paused.push(Obstacle { reason: "CLUSTER_BLOCKED".into(), severity: None });
}

#[track_caller]
pub(super) fn finds(expected: &[&str], change: impl FnOnce(&mut Snapshot, &mut Ledger)) {
    let (mut now, mut ledger) = healthy();
    change(&mut now, &mut ledger);
    let found = AFTER_EACH_STEP.iter().chain(AT_REST).flat_map(|check| check(&now, &ledger));
    assert_eq!(found.map(|violation| violation.kind).collect::<Vec<_>>(), expected);
}

#[test]
fn a_healthy_cluster_passes() {
    finds(&[], |_, _| ());
}

#[test]
fn the_assessment_must_agree_with_the_ledger() {
    let says = |now: &mut Snapshot, writes: &str| {
        status(now).assessment =
            Some(crate::shops::snapshot::Assessment { writes: writes.into(), ..Default::default() });
    };
    finds(&[], |now, _| says(now, "working"));
    finds(&["claims/writes-down", "claims/no-way-out", "claims/no-critical-problem"], |now, _| {
        says(now, "down")
    });
    finds(&["liveness/stays-read-only", "claims/writes-work"], |now, _| {
        stop_writes(now);
        says(now, "working");
    });
}

#[test]
fn tables_may_differ_only_by_filters_and_local_writes() {
    let differ = |now: &mut Snapshot| drop(facts(now, 2).checksums.insert("app.entries".into(), "8".into()));
    finds(&["data/tables-differ"], |now, _| differ(now));
    finds(&["data/tables-differ"], |now, _| facts(now, 2).checksums.clear());
    finds(&[], |now, _| {
        differ(now);
        facts(now, 2).channels[0].ignored_tables = vec!["app.entries".into()];
    });
    finds(&["data/local-write-spread"], |now, _| facts(now, 1).local_writes_of = [2].into());
    finds(&[], |now, ledger| (facts(now, 1).local_writes_of, ledger.primaries) = ([2].into(), vec![2, 1]));
    finds(&["data/second-writer"], |now, _| facts(now, 3).is_writable = true);
    let (mut now, mut ledger) = healthy();
    let errant = facts(&mut ledger.before_step, 2);
    (errant.has_errant_gtids, errant.local_writes_of) = (Some(true), [2].into());
    status(&mut now).primary = Some(address(2));
    assert_eq!(super::data::errant_rows_need_a_waiver(&now, &ledger).len(), 1);
    ledger.has_waived_loss = true;
    assert!(super::data::errant_rows_need_a_waiver(&now, &ledger).is_empty());
}

#[test]
fn writes_must_resume_where_a_safe_primary_exists() {
    finds(&["liveness/not-promoted"], |now, ledger| kill(now, ledger, 1, 0.0));
    finds(&[], |now, ledger| {
        kill(now, ledger, 1, 0.0);
        facts(now, 2).has_every_write = false;
        now.requests.rules.insert(3, "must-not".into());
    });
    finds(&[], |now, ledger| {
        kill(now, ledger, 1, 0.0);
        now.requests.has_maintenance = true;
        status(now).paused.push(Obstacle { reason: "MAINTENANCE".into(), severity: None });
    });
    finds(&["liveness/commits-hang"], |now, _| now.writes_flow = false);
    finds(&["liveness/stays-read-only"], |now, _| {
        (now.writes_flow, facts(now, 1).is_writable) = (false, false)
    });
    finds(&["liveness/pool-stuck"], |now, _| now.pool_writes = Some(false));
}

#[test]
fn a_cooldown_excuses_the_outage_only_while_the_primary_is_down() {
    finds(&[], |now, ledger| {
        recommended(ledger);
        cooldown(now);
        kill(now, ledger, 1, 0.0);
    });
    finds(&["liveness/stays-read-only"], |now, ledger| {
        cooldown(now);
        kill(now, ledger, 3, 0.0);
        stop_writes(now);
    });
    finds(&["liveness/replica-left-behind"], |now, _| {
        cooldown(now);
        stop(now, 2);
    });
}

#[test]
fn writes_must_be_back_with_the_hosts_whatever_quorate_says() {
    let silent = |now: &mut Snapshot, ledger: &mut Ledger| {
        recommended(ledger);
        stop_writes(now);
        now.status = None;
    };
    finds(&[hosts_back::NO_WRITES], silent);
    finds(&[hosts_back::NO_WRITES], |now, ledger| {
        silent(now, ledger);
        now.servers[0].facts = None;
    });
    finds(&[], |now, ledger| {
        silent(now, ledger);
        now.is_everything_back = false;
    });
    finds(&[], |now, ledger| {
        silent(now, ledger);
        ledger.has_holds = true;
    });
    let with_broken = |replicas: &'static [usize]| {
        move |now: &mut Snapshot, ledger: &mut Ledger| {
            silent(now, ledger);
            for number in replicas {
                let channel = &mut facts(now, *number).channels[0];
                (channel.applier_runs, channel.applier_failed) = (false, true);
                channel.options.insert("Using_Gtid".into(), "Slave_Pos".into());
            }
        }
    };
    finds(&[hosts_back::NO_WRITES], with_broken(&[2]));
    finds(&[], with_broken(&[2, 3]));
}

#[test]
fn a_trimmed_binlog_excuses_the_outage_only_if_confirmed_writes_can_be_trimmed() {
    let trimmed = |trims_confirmed_writes: bool| {
        move |now: &mut Snapshot, ledger: &mut Ledger| {
            (ledger.trims_binlogs, ledger.trims_confirmed_writes) = (true, trims_confirmed_writes);
            stop_writes(now);
            ledger.outages.push(Outage { server: 1, from_ms: 0.0, to_ms: 1.0, is_pause: false });
            problem(now, "HistoryRewritten", "critical", 1);
            ledger.stopped.extend([2, 3]);
        }
    };
    finds(&[], trimmed(true));
    finds(&["liveness/stays-read-only"], trimmed(false));
}

#[test]
fn a_write_that_was_confirmed_under_semi_sync_must_not_be_lost() {
    finds(&["durability/lost"], |_, ledger| {
        recommended(ledger);
        ledger.protected_losses = 1;
    });
    let periods = [(1, 10.0, true), (2, 20.0, false), (2, 30.0, true)];
    let protection = periods.map(|(server, from_ms, is_on)| Protection { server, from_ms, is_on }).into();
    let ledger = Ledger { protection, ..Ledger::default() };
    let writes = [(1, 5.0), (1, 15.0), (2, 15.0), (2, 25.0), (2, 35.0)];
    let protected = writes.map(|(server, sent_ms)| ledger.was_protected(server, sent_ms));
    assert_eq!(protected, [false, true, false, false, true]);
}

#[test]
fn semi_sync_must_stay_on_beside_a_healthy_replica() {
    let lapse = |ledger: &mut Ledger| {
        recommended(ledger);
        ledger.protection.push(Protection { server: 1, from_ms: 10.0, is_on: false });
        ledger.protection.push(Protection { server: 1, from_ms: 20.0, is_on: true });
    };
    finds(&["durability/unprotected"], |_, ledger| lapse(ledger));
    finds(&[], |now, ledger| {
        lapse(ledger);
        kill(now, ledger, 2, 0.0);
        ledger.disturbed_in_step.insert(3);
    });
}

#[test]
fn a_forgotten_acker_excuses_nothing() {
    finds(&["liveness/not-promoted"], |now, ledger| {
        recommended(ledger);
        semi_sync(now);
        kill(now, ledger, 3, 0.0);
        status(now).problems.clear();
        ledger.forgotten.insert(3);
        kill(now, ledger, 1, 100.0);
    });
}

#[test]
fn under_semi_sync_a_pause_may_cost_the_primary_only_if_two_replicas_remain() {
    let replaced = |now: &mut Snapshot, ledger: &mut Ledger| {
        semi_sync(&mut ledger.before_step);
        ledger.outages.push(Outage { server: 1, from_ms: 0.0, to_ms: 3_000.0, is_pause: true });
        event(now, 1_500.0, "recovery_started", 1, "");
        status(now).tree[0].state = "quarantined".into();
        problem(now, "Quarantined", "warning", 1);
    };
    finds(&[], replaced);
    finds(&["invented/failover"], |now, ledger| {
        replaced(now, ledger);
        ledger.before_step.servers.pop();
    });
}

#[test]
fn a_dead_acker_excuses_the_outage_only_if_the_failover_had_not_read_it() {
    let both_die = |acker_dies_ms: f64| {
        move |now: &mut Snapshot, ledger: &mut Ledger| {
            recommended(ledger);
            semi_sync(now);
            kill(now, ledger, 1, 100.0);
            event(now, 200.0, "decided", 2, "");
            kill(now, ledger, 2, acker_dies_ms);
        }
    };
    finds(&[], both_die(150.0));
    finds(&["liveness/not-promoted"], both_die(250.0));
    finds(&[], |now, ledger| {
        both_die(250.0)(now, ledger);
        event(now, 220.0, "intent", 2, "");
    });
}

#[test]
fn without_gtids_a_dead_replica_excuses_the_outage_only_if_it_acknowledged() {
    let both_die = |now: &mut Snapshot, ledger: &mut Ledger| {
        facts(&mut ledger.before_step, 1).acks_needed = 1;
        kill(now, ledger, 2, 50.0);
        kill(now, ledger, 1, 100.0);
    };
    finds(&["liveness/not-promoted"], both_die);
    finds(&[], |now, ledger| {
        both_die(now, ledger);
        ledger.acked_sources.insert(2, 1);
    });
}

#[test]
fn a_replica_must_replicate_unless_there_is_a_reason() {
    finds(&["liveness/replica-left-behind"], |now, _| stop(now, 2));
    finds(&[], |now, ledger| {
        stop(now, 2);
        ledger.stopped.insert(2);
    });
}

#[test]
fn a_crash_excuses_a_failed_applier_only_without_gtids() {
    let crashed = |using_gtid: &'static str| {
        move |now: &mut Snapshot, ledger: &mut Ledger| {
            stop(now, 2);
            let channel = &mut facts(now, 2).channels[0];
            channel.applier_failed = true;
            channel.options.insert("Using_Gtid".into(), using_gtid.into());
            ledger.outages.push(Outage { server: 2, from_ms: 0.0, to_ms: 1.0, is_pause: false });
        }
    };
    finds(&[], crashed("No"));
    finds(&["liveness/replica-applier-failed"], crashed("Slave_Pos"));
}

#[test]
fn a_former_primary_without_gtids_must_replicate_unless_it_is_quarantined() {
    finds(&["liveness/replica-applier-failed"], |now, ledger| {
        stop(now, 2);
        facts(now, 2).channels[0].applier_failed = true;
        (facts(now, 2).has_errant_gtids, ledger.primaries) = (None, vec![2, 1]);
    });
}

#[test]
fn readiness_must_agree_with_the_outcome() {
    let ready = Readiness { ready: true, ..Readiness::default() };
    finds(&["predictions/ready-but-not-replaced"], |_, ledger| {
        ledger.prediction = Some(Prediction { primary: 1, readiness: ready.clone() });
    });
    finds(&["predictions/replaced-but-not-ready"], |_, ledger| {
        let obstacles =
            vec![Obstacle { reason: "NO_SAFE_CANDIDATE".into(), severity: Some("warning".into()) }];
        ledger.prediction =
            Some(Prediction { primary: 2, readiness: Readiness { obstacles, ..Readiness::default() } });
    });
    finds(&["predictions/ready-without-quorum"], |now, _| {
        (now.has_quorum, status(now).readiness) = (false, ready.clone())
    });
}

#[test]
fn a_dry_run_must_agree_with_the_run() {
    let moved =
        |to: &str| Answer { refusal: None, output: json!({"jobs": [{"server": "db3:3306", "to": to}]}) };
    let refused = Answer { refusal: Some(("CANNOT_FOLLOW".into(), String::new())), ..Answer::default() };
    let kind =
        |plan: &Answer, run: &Answer| Some(predictions::dry_run(&healthy().0, "move x", plan, run)?.kind);
    assert_eq!((kind(&moved("a"), &moved("a")), kind(&refused, &refused)), (None, None));
    assert_eq!(kind(&moved("a"), &moved("b")).unwrap(), "predictions/move-differs");
    assert_eq!(kind(&moved("a"), &refused).unwrap(), "predictions/move-fails");
    assert_eq!(kind(&refused, &moved("a")).unwrap(), "predictions/move-succeeds");
}

#[test]
fn claims_must_be_true() {
    finds(&["claims/nothing-lost"], |now, ledger| {
        event(now, 0.0, "recovery_ended", 1, claims::NOTHING_LOST[0]);
        ledger.losses.insert(9, 1);
    });
    finds(&[], |_, ledger| ledger.losses = [(9, 1)].into());
    finds(&["claims/replicates"], |now, _| member(now, 3).source = Some(address(2)));
    finds(&["claims/no-errant"], |now, _| facts(now, 2).has_errant_gtids = Some(true));
    finds(&[], |now, _| {
        (facts(now, 2).has_errant_gtids, facts(now, 2).has_only_heartbeats) = (Some(true), true)
    });
    finds(&["claims/no-errant"], |now, _| {
        (facts(now, 2).has_errant_gtids, facts(now, 2).local_writes_of) = (None, [2].into())
    });
}

/// A reworded claim would otherwise switch its check off.
#[test]
fn the_product_still_makes_each_claim_in_these_words() {
    let core = crate::paths::root().join("src/core").display().to_string();
    for words in claims::NOTHING_LOST {
        assert!(crate::process::run("grep", &["-rqF", words, &core]).is_ok(), "{words}");
    }
}

#[test]
fn problems_are_neither_missed_nor_invented() {
    finds(&["unnoticed/down"], |now, ledger| {
        kill(now, ledger, 2, 0.0);
        status(now).problems.clear();
    });
    finds(&["unnoticed/stale"], |now, ledger| {
        stop(now, 2);
        ledger.stopped.insert(2);
        status(now).problems.clear();
    });
    finds(&["invented/HistoryRewritten"], |now, _| problem(now, "HistoryRewritten", "critical", 1));
    finds(&["invented/failover"], |now, ledger| {
        ledger.outages.push(Outage { server: 1, from_ms: 0.0, to_ms: 3_000.0, is_pause: true });
        event(now, 1_500.0, "recovery_started", 1, "");
        ledger.losses.insert(9, 1);
    });
}

#[test]
fn options_must_stay_as_they_were_given() {
    finds(&["settings/variable"], |now, _| {
        drop(facts(now, 2).variables.insert("sync_binlog".into(), "0".into()))
    });
    finds(&[], |now, _| drop(facts(now, 2).variables.insert("read_only".into(), "OFF".into())));
    finds(&["settings/channel"], |now, _| {
        drop(facts(now, 2).channels[0].options.insert("Retry_Count".into(), "10".into()))
    });
    finds(&["settings/events"], |_, ledger| ledger.given_events = 1);
    finds(&["settings/read-only"], |now, ledger| {
        (ledger.read_only_since_ms, now.last_write_ms) = (Some(0.0), 500.0)
    });
    finds(&["settings/primary-has-source"], |now, _| {
        facts(now, 1).channels.push(Channel { source: Some(2), ..Channel::default() });
    });
}

#[test]
fn a_suspension_or_rule_that_the_operator_did_not_request_excuses_nothing() {
    for reason in ["MAINTENANCE", "DOWNTIME", "RECOVERIES_DISABLED", "CLUSTER_BLOCKED"] {
        finds(&["liveness/not-promoted"], |now, ledger| {
            kill(now, ledger, 1, 0.0);
            status(now).paused.push(Obstacle { reason: reason.into(), severity: None });
        });
    }
    finds(&["liveness/not-promoted"], |now, ledger| {
        kill(now, ledger, 1, 0.0);
        for number in [2, 3] {
            member(now, number).promotion_rule = Some("must_not".into());
        }
    });
}

#[test]
fn the_ledger_tells_failovers_from_switchovers_and_protects_a_primary_that_is_cut_off() {
    let periods = [(1, 0.0), (2, 100.0), (3, 300.0)];
    let protection = periods.map(|(server, from_ms)| Protection { server, from_ms, is_on: true }).into();
    let mut ledger = Ledger { protection, ..Ledger::default() };
    assert!(ledger.failed_writers(3).is_empty() && !ledger.was_protected(2, 350.0));
    ledger.outages.push(Outage { server: 1, from_ms: 150.0, to_ms: 160.0, is_pause: true });
    ledger.outages.push(Outage { server: 2, from_ms: 200.0, to_ms: 400.0, is_pause: true });
    assert_eq!(ledger.failed_writers(3).iter().map(|it| it.server).collect::<Vec<_>>(), [2]);
    assert!(ledger.was_protected(2, 350.0) && !ledger.was_protected(1, 155.0));
}

#[test]
fn a_replica_keeps_the_filter_and_the_delay_of_its_source() {
    let below = |now: &mut Snapshot, source: usize| {
        facts(now, 3).channels[0].source = Some(source);
        member(now, 3).source = Some(address(source));
    };
    let shielded = |now: &mut Snapshot, ledger: &mut Ledger| {
        let channel = &mut facts(now, 2).channels[0];
        (channel.ignored_tables, channel.is_delayed) = (vec!["app.cache".into()], true);
        below(now, 2);
        facts(now, 1).checksums.insert("app.cache".into(), "1".into());
        ledger.inheritances.observe(now);
        ledger.inheritances.accept(now, &[1]);
    };
    let moved = |now: &mut Snapshot, ledger: &mut Ledger| {
        shielded(now, ledger);
        below(now, 1);
        ledger.inheritances.observe(now);
    };
    finds(&[], shielded);
    finds(&["data/filter-bypassed", "data/delay-lost"], moved);
    finds(&[], |now, ledger| {
        moved(now, ledger);
        ledger.inheritances.accept(now, &[1]);
    });
    finds(&["data/filter-bypassed"], |now, ledger| {
        shielded(now, ledger);
        facts(now, 3).has_filtered_changes = true;
    });
    finds(&[], |now, ledger| {
        shielded(now, ledger);
        kill(now, ledger, 2, 0.0);
        problem(now, "Stale", "warning", 3);
    });
    finds(&["liveness/replica-left-behind"], |now, ledger| {
        below(now, 2);
        kill(now, ledger, 2, 0.0);
        problem(now, "Stale", "warning", 3);
    });
}

#[test]
fn a_server_is_kept_out_only_for_a_lost_redo_log_or_what_cannot_be_undone() {
    finds(&["data/tables-differ"], |now, ledger| {
        ledger.lost_redo.insert(2);
        facts(now, 2).checksums.clear();
    });
    let quarantined = |now: &mut Snapshot| {
        stop(now, 2);
        member(now, 2).state = "quarantined".into();
    };
    finds(&["liveness/replica-out-of-service"], |now, _| quarantined(now));
    for (is_exact, expected) in [(true, &["liveness/replica-out-of-service"][..]), (false, &[])] {
        finds(expected, |now, ledger| {
            quarantined(now);
            (ledger.is_recommended, ledger.plain_servers) = (true, [2].into());
            ledger.protection = vec![Protection { server: 2, from_ms: -1.0, is_on: true }];
            (facts(now, 2).has_errant_gtids, facts(now, 2).has_only_extra_rows) = (Some(true), is_exact);
            member(now, 2).live = None;
        });
    }
    finds(&[], |now, ledger| {
        quarantined(now);
        ledger.lost_redo.insert(2);
    });
    for (lost_redo, expected) in [(&[1][..], &["liveness/not-promoted"][..]), (&[1, 2, 3], &[])] {
        finds(expected, |now, ledger| {
            stop_writes(now);
            facts(now, 1).has_every_write = false;
            ledger.lost_redo.extend(lost_redo);
        });
    }
}

#[test]
fn the_heartbeats_of_its_source_do_not_excuse_a_stranded_replica() {
    finds(&["liveness/replica-left-behind"], |now, ledger| {
        ledger.heartbeat_writer = Some(2);
        stop(now, 3);
        (facts(now, 3).has_errant_gtids, facts(now, 3).has_only_heartbeats) = (Some(true), true);
    });
}
