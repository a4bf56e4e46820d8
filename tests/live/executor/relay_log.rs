//! Checks that no executor step loses transactions that a replica has received but not yet applied.

use mysql_async::prelude::Queryable;

use super::*;
use crate::servers::my_cnf::because;
use quorate_core::step::ServerCommand;
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

on_both! {
    gtid_sets_are_read_after_the_receiver_has_stopped,
    restarting_a_canary_replicas_receiver_loses_nothing,
    a_semi_sync_receiver_stays_stoppable_while_its_source_is_frozen,
    a_failover_stops_a_connected_semi_sync_receiver_without_losing_its_relay_log,
    a_start_succeeds_while_the_source_is_down,
    the_receiver_is_not_restarted_while_the_applier_is_stopped,
    stopping_the_receiver_keeps_the_relay_log_of_a_stopped_applier,
    a_detach_refuses_while_relay_log_is_not_applied,
    a_stopped_pair_of_threads_is_not_started_over_unapplied_relay_log,
    catching_up_is_unknown_after_a_timeout_and_refused_after_an_error,
    pointing_elsewhere_applies_what_was_received_first,
    pointing_elsewhere_keeps_the_backlog_of_a_slow_applier,
    a_start_keeps_relay_log_whose_gtids_the_source_has_reused,
    a_start_keeps_the_relay_log_from_before_a_restart,
    pointing_keeps_the_receiver_running_if_the_applier_fails_again,
    pointing_with_an_outdated_position_fetches_nothing_twice,
    a_channel_whose_relay_log_is_gone_after_a_crash_is_pointed,
}

/// Returns a killed primary, its replica with `rows` received but unapplied rows, and the primary's last
/// facts.
async fn with_unapplied(install: &Install, rows: u32) -> (Server, Server, ServerFacts) {
    let (mut primary, replica) = pair(install).await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.until("the first row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    replica.sql(stop_applier(install.flavor)).await;
    for _ in 0..rows {
        primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
    }
    let facts = primary.facts().await;
    let began = Instant::now();
    while !replica.facts().await.executed_or_received().contains(&facts.executed) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the rows are not received");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    primary.kill();
    (primary, replica, facts)
}

fn stop_applier(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => "STOP REPLICA SQL_THREAD",
        Flavor::MariaDb => "STOP SLAVE SQL_THREAD",
    }
}

fn stop_receiver(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => "STOP REPLICA IO_THREAD",
        Flavor::MariaDb => "STOP SLAVE IO_THREAD",
    }
}

fn drain(until: &GtidSet) -> Action {
    Action::Drain { channel: channel(), until: until.clone() }
}

async fn gtid_sets_are_read_after_the_receiver_has_stopped(install: Install) {
    let (primary, replica) = pair(&install).await;
    let executor = executor(1);
    let target = replica.target().await;
    executor.prepare(&target);
    let opts = primary.app_opts();
    let writer = tokio::spawn(async move {
        let mut conn = mysql_async::Conn::new(opts).await.expect("a writer");
        for n in 0..5000 {
            if conn.query_drop(format!("INSERT INTO app.t (v) VALUES ({n})")).await.is_err() {
                break;
            }
        }
    });
    replica.until("rows flow", "SELECT COUNT(*) FROM app.t", |n| n.is_some_and(|n| n != "0")).await;
    for _ in 0..5 {
        let stop = Action::StopReceiver { channel: channel() };
        let reported = done(run(&executor, &target, stop).await).facts.expect("facts");
        let later = replica.facts().await;
        assert_eq!(reported.channels[0].receiver, Receiver::Stopped);
        assert_eq!(
            reported.channels[0].received, later.channels[0].received,
            "transactions were received after the stop was reported"
        );
        for _ in 0..2 {
            done(run(&executor, &target, Action::StartReceiver { channel: channel() }).await);
        }
        assert_ne!(replica.facts().await.channels[0].receiver, Receiver::Stopped);
    }
    writer.abort();
}

async fn stopping_the_receiver_keeps_the_relay_log_of_a_stopped_applier(install: Install) {
    let (_primary, replica, facts) = with_unapplied(&install, 3).await;
    let executor = executor(1);
    let target = replica.target().await;
    let report = done(run(&executor, &target, Action::StopReceiver { channel: channel() }).await);
    eprintln!("{}", report.note);
    assert!(
        report.facts.expect("facts").executed_or_received().contains(&facts.executed),
        "received sets shrank"
    );
    let report = done(run(&executor, &target, drain(&facts.executed)).await);
    assert!(report.facts.expect("facts").executed.contains(&facts.executed));
    assert_eq!(replica.value("SELECT COUNT(*) FROM app.t").await.as_deref(), Some("4"));
}

async fn a_detach_refuses_while_relay_log_is_not_applied(install: Install) {
    let (_primary, replica, facts) = with_unapplied(&install, 2).await;
    let executor = executor(1);
    let target = replica.target().await;
    let applied = replica.facts().await.executed;
    for until in [&facts.executed, &applied] {
        let end = run(&executor, &target, Action::Detach { channel: channel(), until: until.clone() }).await;
        eprintln!("{end}");
        assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    }
    assert!(
        replica.facts().await.executed_or_received().contains(&facts.executed),
        "a refused detach lost something"
    );
}

async fn a_stopped_pair_of_threads_is_not_started_over_unapplied_relay_log(install: Install) {
    let (_primary, replica, facts) = with_unapplied(&install, 2).await;
    let executor = executor(1);
    let target = replica.target().await;
    let replicate = |on| Action::Tend(ServerCommand::Replicate { channel: channel(), on });
    if install.flavor == Flavor::MariaDb {
        assert!(matches!(run(&executor, &target, replicate(false)).await, StepEnd::Refused { .. }));
        let delay = Action::Tend(ServerCommand::Delay { channel: channel(), seconds: 5 });
        assert!(matches!(run(&executor, &target, delay).await, StepEnd::Refused { .. }));
    }
    replica.sql(stop_receiver(install.flavor)).await;
    if install.flavor == Flavor::MariaDb {
        assert!(matches!(run(&executor, &target, replicate(true)).await, StepEnd::Refused { .. }));
    }
    assert!(replica.facts().await.executed_or_received().contains(&facts.executed));
    let start = run(&executor, &target, Action::StartReceiver { channel: channel() }).await;
    let drained = run(&executor, &target, drain(&facts.executed)).await;
    eprintln!("{start}\n{drained}");
    match install.flavor {
        // MySQL applies the relay log.
        Flavor::MySql => assert!(start.is_done() && drained.is_done(), "{start} {drained}"),
        Flavor::MariaDb => {
            assert!(matches!(start, StepEnd::Refused { .. }) && matches!(drained, StepEnd::Refused { .. }));
        }
    }
    assert!(
        replica.facts().await.executed_or_received().contains(&facts.executed),
        "a step lost received transactions"
    );
}

async fn catching_up_is_unknown_after_a_timeout_and_refused_after_an_error(install: Install) {
    let (primary, replica) = pair(&install).await;
    let executor = executor(1);
    let target = replica.target().await;
    // A row lock on the replica blocks the applier.
    let mut holder = replica.root().await;
    primary.sql("INSERT INTO app.t (id, v) VALUES (100, 1)").await;
    replica.until("the row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    holder.query_drop("BEGIN").await.expect("begin");
    holder.query_drop("SELECT * FROM app.t WHERE id=100 LOCK IN SHARE MODE").await.expect("lock");
    primary.sql("UPDATE app.t SET v=2 WHERE id=100").await;
    let goal = primary.facts().await.executed;
    let step = Step::new(target.clone(), drain(&goal));
    let end = run_within(&executor, &step, Duration::from_millis(600)).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Unknown { .. }), "{end}");
    holder.query_drop("ROLLBACK").await.expect("rollback");
    done(run(&executor, &target, drain(&goal)).await);
    // A conflicting row stops the applier with an error.
    let switch = match install.flavor {
        Flavor::MySql => "super_read_only",
        Flavor::MariaDb => "read_only",
    };
    let log = "SET SESSION sql_log_bin=0; INSERT INTO app.t (id, v) VALUES (200, 9)";
    replica.sql(&format!("SET GLOBAL {switch}=OFF; {log}; SET GLOBAL {switch}=ON")).await;
    primary.sql("INSERT INTO app.t (id, v) VALUES (200, 1)").await;
    let goal = primary.facts().await.executed;
    let end = run(&executor, &target, drain(&goal)).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
}

async fn pointing_elsewhere_applies_what_was_received_first(install: Install) {
    let (_primary, replica, facts) = with_unapplied(&install, 3).await;
    // The new source does not have the unapplied transactions, so the relay log holds the only copy.
    let other = Server::start(&install, 3, &[]).await;
    let executor = executor(1);
    let target = replica.target().await;
    let point = |wait| Action::Point {
        channel: channel(),
        options: other.as_source(),
        semi_sync_replica: None,
        wait,
    };
    let end = run(&executor, &target, point(false)).await;
    eprintln!("{end}");
    let after = replica.facts().await;
    assert!(
        after.executed_or_received().contains(&facts.executed),
        "pointing lost what was received: {}",
        after.executed_or_received()
    );
    replica.until("the relay log is applied", "SELECT COUNT(*) FROM app.t", |n| n == Some("4")).await;
}

async fn pointing_elsewhere_keeps_the_backlog_of_a_slow_applier(install: Install) {
    let (mut primary, replica) = pair(&install).await;
    let other = Server::start(&install, 3, &[]).await;
    let mut holder = replica.root().await;
    primary.sql("INSERT INTO app.t (id, v) VALUES (100, 1)").await;
    replica.until("the row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    holder.query_drop("BEGIN").await.expect("begin");
    holder.query_drop("SELECT * FROM app.t WHERE id=100 LOCK IN SHARE MODE").await.expect("lock");
    primary.sql("UPDATE app.t SET v=2 WHERE id=100").await;
    primary.sql("INSERT INTO app.t (id, v) VALUES (101, 1)").await;
    let goal = primary.facts().await.executed;
    let began = Instant::now();
    while !replica.facts().await.executed_or_received().contains(&goal) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the rows are not received");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    primary.kill();
    let executor = executor(1);
    let target = replica.target().await;
    let action = Action::Point {
        channel: channel(),
        options: other.as_source(),
        semi_sync_replica: None,
        wait: false,
    };
    let step = Step::new(target.clone(), action);
    let end = run_within(&executor, &step, Duration::from_secs(2)).await;
    eprintln!("{end}");
    match install.flavor {
        // MySQL keeps the relay log if the applier keeps running while the source is changed.
        Flavor::MySql => assert!(end.is_done(), "{end}"),
        // MariaDB must stop both threads, so the step waits until the relay log is applied.
        Flavor::MariaDb => assert!(matches!(end, StepEnd::Unknown { .. }), "{end}"),
    }
    assert!(replica.facts().await.executed_or_received().contains(&goal), "received transactions were lost");
    holder.query_drop("ROLLBACK").await.expect("rollback");
    replica.until("the relay log is applied", "SELECT SUM(v) FROM app.t", |n| n == Some("3")).await;
    done(run_within(&executor, &step, WAIT_TIMEOUT).await);
    assert_eq!(replica.facts().await.channels[0].source, other.address());
}

async fn restarting_a_canary_replicas_receiver_loses_nothing(install: Install) {
    let (primary, replica) = pair(&install).await;
    let executor = executor(1);
    let target = replica.target().await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.until("the row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    let held = replica.facts().await.executed_or_received();
    // The kernel still accepts connections for the frozen primary, but the receiver cannot complete its
    // login.
    primary.freeze();
    let report = done(run(&executor, &target, Action::RestartReceiver { channel: channel() }).await);
    let facts = report.facts.expect("facts");
    assert_eq!(facts.channels[0].receiver, Receiver::Connecting);
    assert!(facts.executed_or_received().contains(&held), "nothing received is lost");
    primary.thaw();
    primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
    replica.until("the replica receives again", "SELECT COUNT(*) FROM app.t", |n| n == Some("2")).await;
    // With a responsive primary, the receiver reconnects at once.
    done(run(&executor, &target, Action::RestartReceiver { channel: channel() }).await);
    primary.sql("INSERT INTO app.t (v) VALUES (3)").await;
    replica.until("the replica receives again", "SELECT COUNT(*) FROM app.t", |n| n == Some("3")).await;
}

/// Without Quorate's limits, MariaDB 11 needs five seconds for the first stop, and a minute for the others.
async fn a_semi_sync_receiver_stays_stoppable_while_its_source_is_frozen(install: Install) {
    let (primary, replica) = pair(&install).await;
    let (executor, target) = (executor(1), replica.target().await);
    let point = |wait| Action::Point {
        channel: channel(),
        options: primary.as_source(),
        semi_sync_replica: Some(true),
        wait,
    };
    done(run(&executor, &target, point(true)).await);
    primary.freeze();
    let stop = Step::new(target.clone(), Action::StopReceiver { channel: channel() });
    for start in [Action::StartReceiver { channel: channel() }, point(false)] {
        done(run_within(&executor, &stop, Duration::from_millis(4_900)).await);
        done(run(&executor, &target, start).await);
    }
    done(run_within(&executor, &stop, Duration::from_millis(4_900)).await);
    if install.flavor == Flavor::MariaDb {
        let timeouts = "SELECT CONCAT(@@slave_net_timeout, ' ', @@rpl_semi_sync_slave_kill_conn_timeout)";
        assert_eq!(replica.value(timeouts).await.as_deref(), Some("60 1"));
    }
    primary.thaw();
}

async fn a_failover_stops_a_connected_semi_sync_receiver_without_losing_its_relay_log(install: Install) {
    let (primary, replica) = pair(&install).await;
    let (executor, target) = (executor(1), replica.target().await);
    let (options, semi_sync_replica) = (primary.as_source(), Some(true));
    done(
        run(&executor, &target, Action::Point { channel: channel(), options, semi_sync_replica, wait: true })
            .await,
    );
    let mut lock = replica.root().await;
    lock.query_drop("FLUSH TABLES WITH READ LOCK").await.unwrap();
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    let written = primary.facts().await.executed;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !replica.facts().await.executed_or_received().contains(&written) {
        assert!(Instant::now() < deadline, "the row was not received");
        tokio::task::yield_now().await;
    }
    primary.freeze();
    let kills = "SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME='COM_KILL'";
    let is_killed_first = install.flavor == Flavor::MariaDb
        && !replica.facts().await.version.waits_for_connection_attempts(install.flavor);
    let before = if is_killed_first { replica.value(kills).await } else { None };
    drop(lock);
    let stop = Step { is_failover: true, ..Step::new(target, Action::StopReceiver { channel: channel() }) };
    done(run_within(&executor, &stop, Duration::from_secs(20)).await);
    if is_killed_first {
        assert_ne!(replica.value(kills).await, before);
    }
    replica.until("the row is applied", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    let stopped = &replica.facts().await.channels[0];
    assert_eq!((stopped.receiver, stopped.applier_running), (Receiver::Stopped, true));
    primary.thaw();
}

async fn a_start_succeeds_while_the_source_is_down(install: Install) {
    let (mut primary, replica) = pair(&install).await;
    let (executor, target) = (executor(1), replica.target().await);
    let replicate = |on| Action::Tend(ServerCommand::Replicate { channel: channel(), on });
    done(run(&executor, &target, replicate(false)).await);
    primary.kill();
    done(run_within(&executor, &Step::new(target, replicate(true)), Duration::from_secs(4)).await);
    assert_eq!(replica.facts().await.channels[0].receiver, Receiver::Connecting);
}

async fn the_receiver_is_not_restarted_while_the_applier_is_stopped(install: Install) {
    let (_primary, replica, primary_facts) = with_unapplied(&install, 3).await;
    let executor = executor(1);
    let target = replica.target().await;
    let end = run(&executor, &target, Action::RestartReceiver { channel: channel() }).await;
    assert!(matches!(&end, StepEnd::Refused { why } if why.contains("SQL thread is not running")), "{end}");
    assert!(
        replica.facts().await.executed_or_received().contains(&primary_facts.executed),
        "the relay log is intact"
    );
}

async fn a_start_keeps_the_relay_log_from_before_a_restart(install: Install) {
    let mut primary = Server::start(&install, 1, &[]).await;
    let option = if install.flavor == Flavor::MySql { "--skip-replica-start" } else { "--skip-slave-start" };
    let options = because("replication must wait for the executor", [option]);
    let mut replica = Server::start(&install, 2, &options).await;
    replica.replicate_from(&primary).await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.until("the first row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    replica.sql(stop_applier(install.flavor)).await;
    primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
    let (written, began) = (primary.facts().await.executed, Instant::now());
    while !replica.facts().await.executed_or_received().contains(&written) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the row is not received");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    replica.shut_down().await;
    primary.kill();
    replica.boot().await;
    let start = Action::Tend(ServerCommand::Replicate { channel: channel(), on: true });
    let end = run(&executor(1), &replica.target().await, start.clone()).await;
    // MySQL keeps its relay log at a start.
    assert_eq!(matches!(end, StepEnd::Refused { .. }), install.flavor == Flavor::MariaDb, "{end}");
    if install.flavor == Flavor::MariaDb {
        primary.boot().await;
        done(run(&executor(1), &replica.target().await, start).await);
        replica.until("the second row", "SELECT COUNT(*) FROM app.t", |n| n == Some("2")).await;
    }
}

async fn a_start_keeps_relay_log_whose_gtids_the_source_has_reused(install: Install) {
    let (primary, replica) = pair(&install).await;
    if install.flavor == Flavor::MySql {
        replica.sql("SET GLOBAL super_read_only=OFF").await;
    }
    replica.sql("SET SESSION sql_log_bin=0; INSERT INTO app.t (id, v) VALUES (200, 9)").await;
    primary.sql("FLUSH LOCAL BINARY LOGS; INSERT INTO app.t (id, v) VALUES (200, 1)").await;
    let began = Instant::now();
    while replica.facts().await.channels[0].applier_running {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the applier has not stopped");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    replica.sql(stop_receiver(install.flavor)).await;
    let held = replica.facts().await.executed_or_received();
    if install.flavor == Flavor::MariaDb {
        primary.kill_sessions_of("repl").await;
        let dumps = "SELECT COUNT(*) FROM information_schema.processlist WHERE user='repl'";
        primary.until("the dump thread ends", dumps, |count| count == Some("0")).await;
        primary.sql("RESET MASTER").await;
        for id in 300..320 {
            primary.sql(&format!("INSERT INTO app.t (id, v) VALUES ({id}, 1)")).await;
        }
    }
    assert!(primary.facts().await.executed.contains(&held));
    let start = Action::Tend(quorate_core::step::ServerCommand::Replicate { channel: channel(), on: true });
    let end = run(&executor(1), &replica.target().await, start).await;
    assert_eq!(matches!(end, StepEnd::Refused { .. }), install.flavor == Flavor::MariaDb, "{end}");
    assert!(replica.facts().await.executed_or_received().contains(&held));
}

async fn pointing_keeps_the_receiver_running_if_the_applier_fails_again(install: Install) {
    let (primary, replica) = pair(&install).await;
    let switch = match install.flavor {
        Flavor::MySql => "super_read_only",
        Flavor::MariaDb => "read_only",
    };
    let row = "SET SESSION sql_log_bin=0; INSERT INTO app.t (id, v) VALUES (200, 9)";
    replica.sql(&format!("SET GLOBAL {switch}=OFF; {row}; SET GLOBAL {switch}=ON")).await;
    primary.sql("INSERT INTO app.t (id, v) VALUES (200, 1)").await;
    let goal = primary.facts().await.executed;
    let began = Instant::now();
    loop {
        let facts = replica.facts().await;
        if facts.executed_or_received().contains(&goal) && !facts.channels[0].applier_running {
            break;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "the applier has not stopped");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let executor = executor(1);
    let target = replica.target().await;
    let point = Action::Point {
        channel: channel(),
        options: primary.as_source(),
        semi_sync_replica: None,
        wait: true,
    };
    let end = run(&executor, &target, point).await;
    let is_intact = |facts: &ServerFacts| {
        facts.channels[0].receiver != Receiver::Stopped && facts.executed_or_received().contains(&goal)
    };
    match install.flavor {
        Flavor::MariaDb => {
            let after = replica.facts().await;
            assert!(end.to_string().contains("the SQL thread stopped"), "{end}");
            assert!(is_intact(&after), "{end}: {}", after.executed_or_received());
        }
        // MySQL's applier worker fails shortly after the thread has started. The source may have been changed
        // by then, and the replica fetches the unapplied transactions again.
        Flavor::MySql => {
            let began = Instant::now();
            while !is_intact(&replica.facts().await) {
                assert!(
                    began.elapsed() < WAIT_TIMEOUT,
                    "{end}: {}",
                    replica.facts().await.executed_or_received()
                );
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

async fn pointing_with_an_outdated_position_fetches_nothing_twice(install: Install) {
    let (primary, replica) = pair(&install).await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.until("the first row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    let outdated = replica.facts().await.executed;
    primary.sql("INSERT INTO app.t (v) VALUES (2), (3)").await;
    primary.sql("INSERT INTO app.t (v) VALUES (4)").await;
    replica.until("the next rows", "SELECT COUNT(*) FROM app.t", |n| n == Some("4")).await;
    let executor = executor(1);
    let target = replica.target().await;
    let mut options = primary.as_source();
    // The heartbeat period must differ from the current one, or the step would have nothing to do.
    options.heartbeat_ms = 700;
    if install.flavor == Flavor::MariaDb {
        options.gtid_slave_pos = Some(outdated.position().to_string());
    }
    let point = Action::Point { channel: channel(), options, semi_sync_replica: None, wait: true };
    done(run(&executor, &target, point).await);
    primary.sql("INSERT INTO app.t (v) VALUES (5)").await;
    let goal = primary.facts().await.executed;
    let began = Instant::now();
    loop {
        let facts = replica.facts().await;
        let channel = &facts.channels[0];
        assert_eq!(channel.applier_error, None, "the replica fetched transactions that it already has");
        if facts.executed.contains(&goal) {
            break;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "the replica does not catch up: {channel:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(replica.value("SELECT COUNT(*) FROM app.t").await.as_deref(), Some("5"));
}

/// A crash just after `RESET REPLICA ALL` can bring the channel back without its files.
async fn a_channel_whose_relay_log_is_gone_after_a_crash_is_pointed(install: Install) {
    let (primary, mut replica) = pair(&install).await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.until("the first row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
    replica.sql("FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS").await;
    replica.kill();
    let files = std::fs::read_dir(replica.data()).unwrap().map(|entry| entry.unwrap().path());
    let is_relay_log = |name: &str| name.contains("relay") && !name.ends_with(".info");
    let relay_logs: Vec<_> =
        files.filter(|path| is_relay_log(path.file_name().unwrap().to_str().unwrap())).collect();
    assert!(!relay_logs.is_empty());
    relay_logs.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    replica.boot().await;
    primary.sql("INSERT INTO app.t (v) VALUES (2)").await;

    let point = Action::Point {
        channel: channel(),
        options: primary.as_source(),
        semi_sync_replica: None,
        wait: true,
    };
    done(run(&executor(1), &replica.target().await, point).await);
    replica.until("the second row", "SELECT COUNT(*) FROM app.t", |n| n == Some("2")).await;
}
