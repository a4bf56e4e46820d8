//! Checks the steps that stop an applier which is inside a transaction that its source sent only in part.

use quorate_core::step::ServerCommand;

use super::*;

on_both! {
    a_candidate_is_promoted_and_its_channel_is_removed_later,
    a_channel_that_outlasts_the_promotion_fetches_nothing_after_a_crash,
    a_stop_that_cannot_finish_blocks_no_later_step,
    a_writable_replica_with_half_a_non_transactional_statement_is_repointed,
}

/// More than heartbeats amount to, and less than a socket's buffer holds.
const PART_BYTES: usize = 16_000;

/// Returns the most bytes that a local socket has received from `port`, and that its process has not read.
fn unread_bytes_from(port: u16) -> usize {
    let (sockets, peer) = (std::fs::read_to_string("/proc/net/tcp").unwrap(), format!(":{port:04X}"));
    let unread = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let (_, received) = columns[4].split_once(':').filter(|_| columns[2].ends_with(&peer))?;
        usize::from_str_radix(received, 16).ok()
    };
    sockets.lines().filter_map(unread).max().unwrap_or(0)
}

/// Returns a killed primary, a replica with part of a 20 MB insert into a table of the given engine, and a
/// replica that has only the empty table. The first replica's receiver is stopped.
async fn with_incomplete(install: &Install, executor: &Executor, engine: &str) -> (Server, Server, Server) {
    let (mut primary, replica) = pair(install).await;
    let other = Server::start(install, 3, &[]).await;
    other.replicate_from(&primary).await;
    primary
        .sql(&format!("CREATE TABLE app.large (id INT PRIMARY KEY, filler LONGBLOB) ENGINE={engine}"))
        .await;
    let tables = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME='large'";
    for server in [&replica, &other] {
        server.until("the table", tables, |n| n == Some("1")).await;
    }
    done(run(executor, &other.target().await, Action::StopReceiver { channel: channel() }).await);
    replica.freeze();
    let rows: Vec<String> = (0..500).map(|id| format!("({id},REPEAT('x',40000))")).collect();
    primary
        .sql(&format!("SET SESSION binlog_format=ROW; INSERT INTO app.large VALUES {}", rows.join(",")))
        .await;
    // The commit returns before the dump thread has sent anything.
    let began = Instant::now();
    while unread_bytes_from(primary.port) < PART_BYTES {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the primary sends nothing to the frozen replica");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    primary.kill();
    replica.thaw();
    let began = Instant::now();
    while replica.facts().await.channels[0].receiver == Receiver::Running {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the replica does not lose its source");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    done(run(executor, &replica.target().await, Action::StopReceiver { channel: channel() }).await);
    (primary, replica, other)
}

fn point_at(source: &Server) -> Action {
    Action::Point { channel: channel(), options: source.as_source(), semi_sync_replica: None, wait: true }
}

async fn a_candidate_is_promoted_and_its_channel_is_removed_later(install: Install) {
    let executor = executor(1);
    let (_primary, replica, other) = with_incomplete(&install, &executor, "InnoDB").await;
    let (target, must_hold) = (replica.target().await, other.facts().await.executed);
    let drain = Action::Drain { channel: channel(), until: must_hold.clone() };
    let is_reported = done(run(&executor, &target, drain).await).incomplete_transaction.is_some();
    assert!(is_reported == (install.flavor == Flavor::MySql) || install.is_mysql_5_7());
    if is_reported {
        done(run(&executor, &target, point_at(&other)).await);
        done(run(&executor, &target, Action::StopReceiver { channel: channel() }).await);
    }
    let promote = Action::Promote { channel: channel(), must_hold: must_hold.clone(), test_row: None };
    assert!(done(run(&executor, &target, promote).await).facts.expect("facts").writable());
    let report = done(run(&executor, &target, Action::Detach { channel: channel(), until: must_hold }).await);
    assert!(report.facts.expect("facts").channels.is_empty(), "{}", report.note);
    replica.sql("SET SESSION innodb_lock_wait_timeout=1; INSERT INTO app.large VALUES (0,'')").await;
    assert_eq!(replica.value("SELECT COUNT(*) FROM app.large").await.as_deref(), Some("1"));
}

async fn a_channel_that_outlasts_the_promotion_fetches_nothing_after_a_crash(install: Install) {
    let executor = executor(1);
    let (primary, mut replica, other) = with_incomplete(&install, &executor, "InnoDB").await;
    let (target, must_hold) = (replica.target().await, other.facts().await.executed);
    done(run(&executor, &target, Action::Drain { channel: channel(), until: must_hold.clone() }).await);
    done(run(&executor, &target, Action::Promote { channel: channel(), must_hold, test_row: None }).await);
    replica.kill();
    replica.boot().await;
    let channels = replica.facts().await.channels;
    assert!(channels.iter().all(|channel| channel.source != primary.address()), "{channels:?}");
}

async fn a_stop_that_cannot_finish_blocks_no_later_step(install: Install) {
    let executor = executor(1);
    let (_primary, replica, _other) = with_incomplete(&install, &executor, "InnoDB").await;
    let target = replica.target().await;
    let stop_timeout = "SHOW GLOBAL VARIABLES WHERE Variable_name LIKE 'rpl_stop%timeout' AND Value='2'";
    let session = session_opened_at(&executor, &target).await;
    let stop =
        Step::new(target.clone(), Action::Tend(ServerCommand::Replicate { channel: channel(), on: false }));
    let end = run_within(&executor, &stop, Duration::from_secs(4)).await;
    assert!(end.is_done() || end.to_string().contains("received only in part"), "{end}");
    assert_eq!(session_opened_at(&executor, &target).await, session, "the session was lost");
    assert_eq!(replica.value(stop_timeout).await, None, "the stop timeout was not restored");
    let revoke = Step::new(target, Action::StopReceiver { channel: channel() });
    done(run_within(&executor, &revoke, Duration::from_secs(4)).await);
}

async fn a_writable_replica_with_half_a_non_transactional_statement_is_repointed(install: Install) {
    let executor = executor(1);
    let (_primary, replica, other) = with_incomplete(&install, &executor, "MyISAM").await;
    let target = other.target().await;
    let must_hold = other.facts().await.executed;
    done(run(&executor, &target, Action::Promote { channel: channel(), must_hold, test_row: None }).await);
    other.sql("INSERT INTO app.t (v) VALUES (1)").await;
    replica.sql("SET GLOBAL read_only=OFF").await;
    let point = Step::new(replica.target().await, point_at(&other));
    let report = done(run_within(&executor, &point, Duration::from_secs(15)).await);
    assert!(!report.facts.expect("facts").writable());
    replica.until("a row of the new source", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
}
