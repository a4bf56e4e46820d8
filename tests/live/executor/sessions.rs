//! Tests listing blockers, killing writers, and killing the executor sessions of other nodes.

use mysql_async::prelude::Queryable;
use quorate_core::step::{Blocker, BlockerKind};

use super::*;
use crate::servers::my_cnf::because;

on_both! {
    executor_sessions_of_other_nodes_are_killed,
    a_receiver_that_was_started_is_not_stopped_by_another_node,
    a_receiver_that_was_stopped_is_not_started_by_another_node,
    a_kill_waits_a_second_for_a_start,
    a_stale_session_of_this_node_is_killed_first,
    a_permit_does_not_cover_a_session_that_took_its_lock_later,
    blockers_are_listed_and_writers_killed,
    sessions_that_only_read_are_not_blockers,
    a_running_scheduled_event_is_listed_as_a_blocker,
    prepared_xa_transactions_are_named,
    a_monitor_does_not_hide_a_prepared_transaction,
    a_transaction_that_has_just_ended_is_not_taken_for_prepared,
}

/// The executor can still connect through the administrative port when clients and operators hold all regular
/// connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_is_entered_by_its_administrative_port() {
    scenario(Flavor::MySql, async |install| {
        if install.is_mysql_5_7() {
            return eprintln!("skipped: MySQL 5.7 has no administrative port");
        }
        let port = format!("--admin-port={}", live::ports::free_port());
        let more = ["--admin-address=127.0.0.1", &port, "--max-connections=12"];
        let server = Server::start(
            &install,
            1,
            &because("the test fills a server that has an administrative port", more),
        )
        .await;
        let user = account().user;
        server.sql(&format!("GRANT SERVICE_CONNECTION_ADMIN ON *.* TO '{user}'@'%'")).await;
        let target = server.target().await;
        let executor = executor(1);
        executor.prepare(&target);
        // The executor finds the administrative port in the background and moves its session there.
        let lock_holder = "SELECT IS_USED_LOCK('quorate/exec/live/1')";
        let mut root = server.root().await;
        server.until("the session lock is held", lock_holder, |holder| holder.is_some()).await;
        // Earlier connections may still be closing, so keep connecting until even the one reserved for
        // administrators is taken.
        let mut held = Vec::new();
        while server.try_connect(&user, &account().password.expose()).await.is_ok() {
            held.extend(mysql_async::Conn::new(server.app_opts()).await.ok());
            held.extend(server.try_root().await.ok());
        }
        let holder: Option<u64> = root.query_first(lock_holder).await.expect("the session lock's holder");
        let holder = holder.expect("the executor's session");
        root.query_drop(format!("KILL {holder}")).await.expect("kill");
        let since = Instant::now();
        loop {
            let now: Option<Option<u64>> =
                root.query_first(lock_holder).await.expect("the session lock's holder");
            if now.flatten().is_some_and(|now| now != holder) {
                break;
            }
            assert!(since.elapsed() < WAIT_TIMEOUT, "the executor did not open a new session");
        }
        done(run(&executor, &target, Action::ReadFacts).await);
    })
    .await;
}

async fn executor_sessions_of_other_nodes_are_killed(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let target = server.target().await;
    let others = [executor(2), executor(3)];
    for other in &others {
        done(run(other, &target, Action::ReadFacts).await);
    }
    let executor = executor(1);
    let before = Instant::now();
    let report = done(run(&executor, &target, Action::KillPredecessors).await);
    assert_eq!(report.killed, 2);
    for node in [2, 3] {
        let used = server.value(&format!("SELECT IS_USED_LOCK('quorate/exec/live/{node}')")).await;
        assert_eq!(used, None, "node {node}");
    }
    let report = done(run(&executor, &target, Action::KillPredecessors).await);
    assert_eq!(report.killed, 0);
    // The former leader notices that its session is gone before it sends anything, and opens a new one only
    // for a step.
    done(run(&others[0], &target, Action::ReadFacts).await);
    assert!(session_opened_at(&others[0], &target).await >= before);
}

async fn lock_holder(server: &Server, node: u64) -> Option<String> {
    server.value(&format!("SELECT IS_USED_LOCK('quorate/exec/live/{node}')")).await
}

/// A former leader keeps starting the receiver while this node stops it. The receiver must stay stopped
/// regardless.
async fn a_receiver_that_was_stopped_is_not_started_by_another_node(install: Install) {
    let (_primary, replica) = pair(&install).await;
    let target = replica.target().await;
    let stop = Action::StopReceiver { channel: channel() };
    for _ in 0..5 {
        let (executor, other) = (executor(1), executor(2));
        executor.prepare(&target);
        let start = Step::new(target.clone(), Action::StartReceiver { channel: channel() });
        done(run(&other, &target, start.action.clone()).await);
        // The former leader gets one permit and cannot renew it, because it has lost the leadership.
        let (permit, holder) = (permit(), lock_holder(&replica, 2).await.expect("it has a session"));
        let old_leader = tokio::spawn(async move {
            while let StepEnd::Done(_) = other.execute(&permit, &start, WAIT_TIMEOUT).await {}
        });
        let report = done(run(&executor, &target, stop.clone()).await);
        assert!(!report.note.contains("killed"), "this is routine: {}", report.note);
        assert_ne!(lock_holder(&replica, 2).await, Some(holder));
        old_leader.await.expect("the former leader notices that its session is gone");
        assert_eq!(replica.facts().await.channels[0].receiver, Receiver::Stopped, "{}", report.note);
        // Sessions of other nodes are killed only once per term.
        let later = super::executor(2);
        done(run(&later, &target, Action::ReadFacts).await);
        let holder = lock_holder(&replica, 2).await.expect("it has a session");
        done(run(&executor, &target, stop.clone()).await);
        assert_eq!(lock_holder(&replica, 2).await, Some(holder));
    }
}

/// The test plays a `START REPLICA` that hangs, by holding the start lock.
async fn a_kill_waits_a_second_for_a_start(install: Install) {
    let (_primary, replica) = pair(&install).await;
    let target = replica.target().await;
    let (executor, other) = (executor(1), executor(2));
    done(run(&other, &target, Action::StartReceiver { channel: channel() }).await);
    assert_eq!(replica.value("SELECT IS_USED_LOCK('quorate/start')").await, None);
    let mut starting = replica.root().await;
    starting.query_drop("DO GET_LOCK('quorate/start', 0)").await.unwrap();
    let began = Instant::now();
    assert_eq!(done(run(&executor, &target, Action::KillPredecessors).await).killed, 1);
    assert!(began.elapsed() >= Duration::from_millis(900), "the kill did not wait");
    starting.query_drop("DO RELEASE_LOCK('quorate/start')").await.unwrap();
    done(run(&other, &target, Action::ReadFacts).await);
    assert_eq!(done(run(&executor, &target, Action::KillPredecessors).await).killed, 1);
    assert_eq!(replica.value("SELECT IS_USED_LOCK('quorate/start')").await, None);
}

/// A former leader may still be stopping the receiver when this node starts it or changes its source.
async fn a_receiver_that_was_started_is_not_stopped_by_another_node(install: Install) {
    let (primary, replica) = pair(&install).await;
    let target = replica.target().await;
    let options = primary.as_source();
    let actions = [
        Action::StartReceiver { channel: channel() },
        Action::Point { channel: channel(), options, semi_sync_replica: None, wait: true },
    ];
    for action in actions {
        let (executor, other) = (executor(1), executor(2));
        executor.prepare(&target);
        let stop = Step::new(target.clone(), Action::StopReceiver { channel: channel() });
        done(run(&other, &target, stop.action.clone()).await);
        let (permit, holder) = (permit(), lock_holder(&replica, 2).await.expect("it has a session"));
        let old_leader = tokio::spawn(async move {
            while let StepEnd::Done(_) = other.execute(&permit, &stop, WAIT_TIMEOUT).await {}
        });
        let report = done(run(&executor, &target, action).await);
        assert!(!report.note.contains("killed"), "this is routine: {}", report.note);
        assert_ne!(lock_holder(&replica, 2).await, Some(holder));
        old_leader.await.expect("the former leader notices that its session is gone");
        assert_ne!(replica.facts().await.channels[0].receiver, Receiver::Stopped, "{}", report.note);
    }
}

async fn a_stale_session_of_this_node_is_killed_first(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let target = server.target().await;
    let earlier = executor(1);
    done(run(&earlier, &target, Action::ReadFacts).await);
    let lock_holder = "SELECT IS_USED_LOCK('quorate/exec/live/1')";
    let first = server.value(lock_holder).await.expect("the earlier session");
    let later = executor(1);
    done(run(&later, &target, make_writable(install.flavor)).await);
    let second = server.value(lock_holder).await.expect("the later session");
    assert_ne!(first, second);
    let old_session_count = format!("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID={first}");
    server.until("the earlier session is gone", &old_session_count, |n| n == Some("0")).await;
}

/// A new leader checks the session locks to verify that a node has no sessions left. A session that was
/// already open, but took its lock after that check, must not run a step that was permitted in the earlier
/// term. Simulation seed 3003285 covers this case.
async fn a_permit_does_not_cover_a_session_that_took_its_lock_later(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let target = server.target().await;
    let earlier = executor(1);
    done(run(&earlier, &target, Action::ReadFacts).await);
    let lock_holder = "SELECT IS_USED_LOCK('quorate/exec/live/1')";
    let first = server.value(lock_holder).await.expect("the earlier session");
    let later = executor(1);
    later.prepare(&target);
    let own = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='quorate' AND COMMAND='Sleep'";
    server.until("the later session is open", own, |n| n == Some("2")).await;
    let permit = permit();
    earlier.forget(&target.server);
    server
        .until("the later session holds the lock", lock_holder, |now| now.is_some_and(|now| now != first))
        .await;
    let step = Step::new(target.clone(), make_writable(install.flavor));
    let end = later.execute(&permit, &step, WAIT_TIMEOUT).await;
    assert!(matches!(&end, StepEnd::Refused { why } if why.contains("opened after the permit")), "{end}");
    done(run(&later, &target, make_writable(install.flavor)).await);
}

async fn blockers_are_listed_and_writers_killed(install: Install) {
    let options = because(
        "MySQL 5.7 does not show metadata locks by default",
        install.is_mysql_5_7().then_some("--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON"),
    );
    let server = Server::start(&install, 1, &options).await;
    let executor = executor(1);
    let target = server.target().await;
    let mut idle = server.app().await;
    let mut open = server.app().await;
    open.query_drop("BEGIN").await.expect("begin");
    open.query_drop("INSERT INTO app.t (v) VALUES (1)").await.expect("insert");
    let opts = server.app_opts();
    let busy = tokio::spawn(async move {
        let mut conn = mysql_async::Conn::new(opts).await?;
        conn.query_drop("INSERT INTO app.t (v) SELECT SLEEP(300) AS 'a secret of the application'").await
    });
    let mut locker = server.app().await;
    locker.query_drop("LOCK TABLES app.other READ").await.expect("lock");
    let busy_now = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='app' AND COMMAND='Query'";
    server.until("the statement runs", busy_now, |n| n == Some("1")).await;
    let list = Action::ListBlockers { older_than_ms: 900 };
    let began = Instant::now();
    let report = loop {
        let report = done(run(&executor, &target, list.clone()).await);
        let kinds: Vec<&str> = report.blockers.iter().map(|blocker| blocker.kind.as_str()).collect();
        if kinds.contains(&"statement") && kinds.contains(&"transaction") {
            break report;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "{report:?}");
        // InnoDB refreshes its transaction list only if it has not been read for 100 ms.
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    assert!(report.blockers.iter().all(|blocker| blocker.user == "app" && blocker.for_ms >= 900));
    let report = done(run(&executor, &target, Action::KillWriters).await);
    assert!(report.killed >= 2, "{report:?}");
    assert!(busy.await.expect("the task").is_err());
    assert!(open.query_drop("COMMIT").await.is_err());
    idle.query_drop("SELECT 1").await.expect("an idle client is left alone");
    // A client can receive its response before the process list shows its session as idle.
    let awake = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='app' AND COMMAND<>'Sleep'";
    server.until("all clients are idle", awake, |n| n == Some("0")).await;
    let report = done(run(&executor, &target, list).await);
    assert_eq!(report.blockers, []);
    let report = done(run(&executor, &target, Action::KillWriters).await);
    assert_eq!(report.killed, 0);
    let held = locker.query_drop("SELECT 1 FROM app.other").await;
    assert_eq!(held.is_err(), install.flavor == Flavor::MySql, "MariaDB does not show who holds tables");
}

async fn sessions_that_only_read_are_not_blockers(install: Install) {
    const READERS: [&str; 6] = [
        "SELECT SLEEP(300) FROM app.t WHERE id=1",
        "SELECT SLEEP(300) FROM app.plain",
        "/* report */ -- daily\n (select SLEEP(300))",
        "BEGIN; SELECT COUNT(*) FROM app.t",
        "BEGIN; SELECT SLEEP(300) FROM app.t WHERE id=1",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
    ];
    const BLOCKERS: [&str; 6] = [
        "SELECT SLEEP(300) FROM app.t WHERE id=2 FOR UPDATE",
        "BEGIN; SELECT v FROM app.t WHERE id=3 LOCK IN SHARE MODE",
        "BEGIN; UPDATE app.t SET v=2 WHERE id=4; SELECT SLEEP(300)",
        "UPDATE app.t SET v=SLEEP(300) WHERE id=5",
        "/* SELECT */ INSERT INTO app.t (v) VALUES (SLEEP(300))",
        "/*!40000 INSERT INTO app.copy */ SELECT SLEEP(300)",
    ];
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    server.sql("INSERT INTO app.t (id, v) VALUES (1,1),(2,1),(3,1),(4,1),(5,1)").await;
    for table in ["plain", "copy"] {
        server.sql(&format!("CREATE TABLE app.{table} (v INT) ENGINE=MyISAM")).await;
    }
    server.sql("INSERT INTO app.plain VALUES (1)").await;
    let mut idle = Vec::new();
    let mut start = async |statements: [&'static str; 6]| {
        let mut ids = Vec::new();
        for sql in statements {
            let mut client = server.app().await;
            ids.push(u64::from(client.id()));
            if sql.contains("SLEEP") {
                let state =
                    format!("SELECT STATE FROM information_schema.PROCESSLIST WHERE ID={}", client.id());
                tokio::spawn(async move { client.query_drop(sql).await });
                server.until(sql, &state, |state| state == Some("User sleep")).await;
            } else {
                client.query_drop(sql).await.expect(sql);
                idle.push(client);
            }
        }
        ids
    };
    start(READERS).await;
    done(run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await);
    done(run(&executor, &target, make_writable(install.flavor)).await);
    let expected = start(BLOCKERS).await;
    let list = Action::ListBlockers { older_than_ms: 0 };
    // InnoDB's list is up to date once it has the last transaction.
    wait_for_blocker(&executor, &target, &list, |it| {
        it.id == expected[3] && it.kind == BlockerKind::Transaction
    })
    .await;
    let report = done(run(&executor, &target, list).await);
    let mut listed: Vec<u64> = report.blockers.iter().map(|blocker| blocker.id).collect();
    listed.sort_unstable();
    assert_eq!(listed, expected, "{report:?}");
}

/// An event's worker thread has no client connection, but it writes like a client.
async fn a_running_scheduled_event_is_listed_as_a_blocker(install: Install) {
    let server =
        Server::start(&install, 1, &because("MariaDB runs no events by default", ["--event-scheduler=ON"]))
            .await;
    let (executor, target) = (executor(1), server.target().await);
    let body = "BEGIN START TRANSACTION; INSERT INTO app.t (v) VALUES (7); DO SLEEP(30); COMMIT; END";
    server.sql(&format!("CREATE EVENT app.nightly ON SCHEDULE AT CURRENT_TIMESTAMP DO {body}")).await;
    let running_events = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO SLEEP%'";
    server.until("the event is running", running_events, |n| n == Some("1")).await;
    let list = Action::ListBlockers { older_than_ms: 100 };
    wait_for_blocker(&executor, &target, &list, |blocker| blocker.kind == BlockerKind::Transaction).await;
}

/// Polls until a blocker matches `predicate`, and returns it. The polls are 200 ms apart, because InnoDB
/// refreshes its transaction list only if it has not been read for 100 ms.
async fn wait_for_blocker(
    executor: &Executor,
    target: &Target,
    list: &Action,
    predicate: impl Fn(&Blocker) -> bool,
) -> Blocker {
    let began = Instant::now();
    loop {
        let report = done(run(executor, target, list.clone()).await);
        if let Some(blocker) = report.blockers.iter().find(|blocker| predicate(blocker)) {
            return blocker.clone();
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "{report:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

const LIST_TRANSACTIONS: &str = "SELECT * FROM information_schema.INNODB_TRX";

async fn prepare_xa(server: &Server) {
    let mut coordinator = server.root().await;
    for sql in
        ["XA START 'pay-7'", "INSERT INTO app.t (v) VALUES (7)", "XA END 'pay-7'", "XA PREPARE 'pay-7'"]
    {
        coordinator.query_drop(sql).await.expect(sql);
    }
    coordinator.disconnect().await.expect("the coordinator disconnects");
}

/// A prepared XA transaction outlives the session that prepared it.
async fn prepared_xa_transactions_are_named(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let target = server.target().await;
    let list = Action::ListBlockers { older_than_ms: 60_000 };
    // Use a new session each time, because a grant only applies to sessions that are opened afterwards.
    let named = async || {
        wait_for_blocker(&executor(1), &target, &list, |b| b.kind == BlockerKind::PreparedXa).await.statement
    };
    assert_eq!(done(run(&executor(1), &target, list.clone()).await).blockers, []);
    prepare_xa(&server).await;
    if install.flavor == Flavor::MySql && !install.is_mysql_5_7() {
        let description = named().await;
        assert!(description.contains("1 prepared XA transaction (grant XA_RECOVER_ADMIN"), "{description}");
        server.sql(&format!("GRANT XA_RECOVER_ADMIN ON *.* TO '{}'@'%'", account().user)).await;
    }
    let description = named().await;
    assert!(description.contains("1 prepared XA transaction ('pay-7')"), "{description}");

    let mut monitor = server.root().await;
    for sql in [LIST_TRANSACTIONS, "XA COMMIT 'pay-7'"] {
        monitor.query_drop(sql).await.expect(sql);
    }
    let blockers = async || done(run(&executor(1), &target, list.clone()).await).blockers;
    assert_eq!(with_stale_list(&mut monitor, blockers()).await, []);
}

/// Runs `work` while a monitor polls InnoDB's list of transactions, which keeps it from being refreshed.
async fn with_stale_list<T>(monitor: &mut mysql_async::Conn, work: impl Future<Output = T>) -> T {
    monitor.query_drop(LIST_TRANSACTIONS).await.expect("the first poll");
    let poll = async { while monitor.query_drop(LIST_TRANSACTIONS).await.is_ok() {} };
    tokio::select! {
        output = work => output,
        () = poll => panic!("the monitor was disconnected"),
    }
}

async fn a_monitor_does_not_hide_a_prepared_transaction(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    if install.flavor == Flavor::MySql && !install.is_mysql_5_7() {
        server.sql(&format!("GRANT XA_RECOVER_ADMIN ON *.* TO '{}'@'%'", account().user)).await;
    }
    let list = async {
        prepare_xa(&server).await;
        run(&executor(1), &server.target().await, Action::ListBlockers { older_than_ms: 60_000 }).await
    };
    let report = done(with_stale_list(&mut server.root().await, list).await);
    assert!(report.blockers.iter().any(|blocker| blocker.kind == BlockerKind::PreparedXa), "{report:?}");
}

/// InnoDB's list is cached, so it shows a committed transaction for a moment, as it shows its own brief ones.
async fn a_transaction_that_has_just_ended_is_not_taken_for_prepared(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let (target, executor) = (server.target().await, executor(1));
    prepare_xa(&server).await;
    let list = Action::ListBlockers { older_than_ms: 60_000 };
    wait_for_blocker(&executor, &target, &list, |b| b.kind == BlockerKind::PreparedXa).await;
    let mut coordinator = server.root().await;
    for sql in [LIST_TRANSACTIONS, "XA COMMIT 'pay-7'"] {
        coordinator.query_drop(sql).await.expect(sql);
    }
    let report = done(run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await);
    assert!(!report.fence.has_prepared_xa, "{}", report.note);
}
