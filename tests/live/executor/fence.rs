//! Tests fences, including those that are blocked by a table lock or by commits that wait for a semi-sync
//! acknowledgement.

use mysql_async::prelude::Queryable;
use quorate_core::step::ServerCommand;

use super::*;

on_both! {
    a_fence_disconnects_waiting_commits_without_acknowledging_them,
    a_fence_acknowledges_no_member_of_a_commit_group,
    killing_writers_acknowledges_no_member_of_a_commit_group,
    a_candidate_that_lost_what_it_must_hold_takes_no_writes,
    a_fence_kills_what_blocks_it,
    a_backup_behind_a_waiting_commit_does_not_prevent_a_fence,
    own_writes_that_hang_do_not_prevent_a_fence,
    an_own_write_that_hangs_keeps_neither_ackers_out_nor_semi_sync_on,
    a_step_without_the_session_lock_changes_nothing_once_the_holder_has_ended,
    make_read_only_gives_up_on_a_lock_and_leaves_the_server_writable,
    an_old_primary_that_lost_transactions_must_be_made_writable_manually,
    semi_sync_is_switched_on_and_not_off_under_waiting_commits,
}

/// Starts a client whose commit will wait for a semi-sync acknowledgement. The task returns the commit's
/// result.
fn waiting_client(server: &Server) -> tokio::task::JoinHandle<Result<(), mysql_async::Error>> {
    let opts = server.app_opts();
    tokio::spawn(async move {
        let mut conn = mysql_async::Conn::new(opts).await?;
        conn.query_drop("INSERT INTO app.t (v) VALUES (77)").await
    })
}

fn wait_sessions(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => {
            "SELECT VARIABLE_VALUE FROM performance_schema.global_status \
             WHERE VARIABLE_NAME='Rpl_semi_sync_source_wait_sessions'"
        }
        Flavor::MariaDb => {
            "SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS \
             WHERE VARIABLE_NAME='Rpl_semi_sync_master_wait_sessions'"
        }
    }
}

async fn a_fence_disconnects_waiting_commits_without_acknowledging_them(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    executor.prepare(&target);
    let report = done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    let semi_sync = report.facts.expect("facts").semi_sync;
    assert_eq!(semi_sync.source_status, Some(true));
    assert_eq!(semi_sync.source_wait_no_replica, Some(true));
    assert!(semi_sync.source_timeout_ms >= Some(4_294_967_295), "{semi_sync:?}");

    let clients = [waiting_client(&server), waiting_client(&server)];
    let admin = server.root().await;
    server.until("a commit waits", wait_sessions(install.flavor), |n| n.is_some_and(|n| n != "0")).await;
    // MySQL counts only the first commit of a commit group as waiting. The others queue behind it.
    let busy = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='app' AND COMMAND='Query'";
    server.until("both commits wait", busy, |n| n == Some("2")).await;
    for again in [false, true] {
        let report = done(run(&executor, &target, Action::Fence).await);
        eprintln!("{again} {} killed {}", report.note, report.killed);
        assert!(!report.facts.expect("facts").writable(), "{again}");
    }
    drop(admin);
    for client in clients {
        let answer = client.await.expect("the client's task");
        assert!(answer.is_err(), "a write that no replica has was acknowledged");
    }
    // Unfencing makes the server writable again, with semi-sync on.
    for _ in 0..2 {
        let report = done(run(&executor, &target, unfence(install.flavor, Some(1))).await);
        let facts = report.facts.expect("facts");
        assert!(facts.writable() && facts.semi_sync.source_status == Some(true), "{facts:?}");
    }
}

async fn a_backup_behind_a_waiting_commit_does_not_prevent_a_fence(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    let client = waiting_client(&server);
    server.until("a commit waits", wait_sessions(install.flavor), |n| n == Some("1")).await;
    let mut root = server.root().await;
    let backup = tokio::spawn(async move { drop(root.query_drop("FLUSH TABLES WITH READ LOCK").await) });
    let flushing = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE 'FLUSH%'";
    server.until("the backup waits", flushing, |n| n == Some("1")).await;
    assert!(done(run(&executor, &target, Action::Fence).await).facts.expect("facts").read_only);
    assert!(
        client.await.expect("the client's task").is_err(),
        "a write that no replica has was acknowledged"
    );
    backup.await.expect("the backup's task");
}

async fn a_fence_acknowledges_no_member_of_a_commit_group(install: Install) {
    assert_no_commit_is_acknowledged(install, &[Action::Fence]).await;
}

async fn killing_writers_acknowledges_no_member_of_a_commit_group(install: Install) {
    assert_no_commit_is_acknowledged(install, &[Action::KillWriters, Action::Fence]).await;
}

/// MariaDB reports a whole commit group as successful when its leader is killed. The clients reconnect at once,
/// so that some arrive while the fence is killing the others. On MySQL they may ignore `offline_mode`.
async fn assert_no_commit_is_acknowledged(install: Install, actions: &[Action]) {
    const CLIENTS: usize = 40;
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    if install.flavor == Flavor::MySql {
        let bypass = if install.is_mysql_5_7() { "SUPER" } else { "CONNECTION_ADMIN" };
        server.sql(&format!("GRANT {bypass} ON *.* TO app")).await;
    }
    let (is_over, over) = tokio::sync::watch::channel(false);
    done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    let busy = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='app' AND COMMAND='Query'";
    let mut clients = Vec::new();
    for count in 1..=CLIENTS {
        let (opts, over) = (server.app_opts(), over.clone());
        clients.push(tokio::spawn(async move {
            while !*over.borrow() {
                let Ok(mut conn) = mysql_async::Conn::new(opts.clone()).await else { continue };
                if conn.query_drop("INSERT INTO app.t (v) VALUES (77)").await.is_ok() {
                    return true;
                }
            }
            false
        }));
        server.until("the commit waits", busy, |n| n == Some(count.to_string().as_str())).await;
    }
    for action in actions {
        done(run(&executor, &target, action.clone()).await);
    }
    is_over.send_replace(true);
    for client in clients {
        assert!(!client.await.expect("the client's task"), "a write that no replica has was acknowledged");
    }
}

async fn own_writes_that_hang_do_not_prevent_a_fence(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    let marker = ServerCommand::Mark { name: "a".into() };
    let release = ServerCommand::ReleaseCommits { held: GtidSet::empty(install.flavor) };
    // MariaDB's commits are released without a write.
    let releases = vec![release; if install.flavor == Flavor::MySql { 2 } else { 0 }];
    done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    for command in [marker].into_iter().chain(releases) {
        let step = Step::new(target.clone(), Action::Tend(command));
        let end = run_within(&executor, &step, Duration::from_secs(2)).await;
        assert!(
            matches!(end, StepEnd::Unknown { .. }),
            "it is written, and no replica acknowledges it: {end}"
        );
    }
    let report = done(run(&executor, &target, Action::Fence).await);
    assert!(!report.facts.expect("facts").writable());
}

/// Leaves a client's commit waiting, and a write of the executor behind it that keeps the session lock.
async fn hang_behind_a_commit(
    server: &Server,
    executor: &Executor,
) -> tokio::task::JoinHandle<Result<(), mysql_async::Error>> {
    let target = server.target().await;
    done(run(executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    let client = waiting_client(server);
    let waits = wait_sessions(target.identity.flavor);
    server.until("a commit waits", waits, |n| n.is_some_and(|n| n != "0")).await;
    let write = match target.identity.flavor {
        Flavor::MariaDb => Action::Tend(ServerCommand::Mark { name: "a".into() }),
        Flavor::MySql => Action::VerifyWrite { recovery: "r1".into(), epoch: 1 },
    };
    let end = run_within(executor, &Step::new(target.clone(), write), Duration::from_secs(2)).await;
    assert!(matches!(end, StepEnd::Unknown { .. }), "it waits behind the client's commit: {end}");
    let refusal = executor.open(&target, Duration::from_secs(1)).await;
    assert!(refusal.is_err(), "its session keeps the lock, so other steps must wait");
    client
}

/// MySQL releases commits with a write, which needs a replica.
#[tokio::test(flavor = "multi_thread")]
async fn an_own_write_that_hangs_does_not_prevent_a_release_of_commits() {
    scenario(Flavor::MariaDb, async |install| {
        let server = Server::start(&install, 1, &[]).await;
        let (executor, target) = (executor(1), server.target().await);
        let client = hang_behind_a_commit(&server, &executor).await;
        let release = |held| Action::Tend(ServerCommand::ReleaseCommits { held });
        done(run(&executor, &target, release(GtidSet::empty(install.flavor))).await);
        assert!(!client.is_finished(), "a commit that the ackers lack was released");
        done(run(&executor, &target, release(unreached_gtids(&target))).await);
        client.await.expect("the client's task").expect("the released commit succeeds");
        done(run(&executor, &target, Action::ReadFacts).await);
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_behind_an_own_write_that_has_timed_out_are_released() {
    scenario(Flavor::MariaDb, async |install| {
        let server = Server::start(&install, 1, &[]).await;
        let (executor, target) = (executor(1), server.target().await);
        done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
        let marker = Step::new(target.clone(), Action::Tend(ServerCommand::Mark { name: "a".into() }));
        run_within(&executor, &marker, Duration::from_secs(1)).await;
        let client = waiting_client(&server);
        let both = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                    WHERE COMMAND='Killed' OR USER='app' AND STATE='Commit'";
        server.until("the commit waits behind the marker", both, |n| n == Some("2")).await;
        let release = ServerCommand::ReleaseCommits { held: unreached_gtids(&target) };
        done(run(&executor, &target, Action::Tend(release)).await);
        let answer = tokio::time::timeout(WAIT_TIMEOUT, client).await.expect("the commit is released");
        answer.expect("the client's task").expect("it succeeds");
    })
    .await
}

async fn an_own_write_that_hangs_keeps_neither_ackers_out_nor_semi_sync_on(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    let client = hang_behind_a_commit(&server, &executor).await;
    let from = server.value("SELECT @@max_connections").await.expect("a limit").parse().expect("a number");
    done(run(&executor, &target, Action::SetConnectionLimit { from, to: from + 1 }).await);
    let off = Step::new(target.clone(), Action::Tend(ServerCommand::WaitForAcks { acks: 0 }));
    done(run_within(&executor, &off, WAIT_TIMEOUT).await);
    client.await.expect("the client's task").expect("the commit succeeds");
}

async fn a_step_without_the_session_lock_changes_nothing_once_the_holder_has_ended(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let (executor, target) = (executor(1), server.target().await);
    let _client = hang_behind_a_commit(&server, &executor).await;
    let off = Step::new(target.clone(), Action::Tend(ServerCommand::WaitForAcks { acks: 0 }));
    executor.open_for(&off, WAIT_TIMEOUT).await.expect("a session");
    let permit = permit();

    // Before the step arrives, another node lets the commits end, and switches semi-sync on again.
    let other = super::executor(2);
    done(run_within(&other, &off, WAIT_TIMEOUT).await);
    let statement = "SELECT IFNULL(MAX(INFO), 'ended') FROM information_schema.PROCESSLIST \
                   WHERE ID=IS_USED_LOCK('quorate/exec/live/1')";
    server.until("the write has ended", statement, |info| info == Some("ended")).await;
    done(run(&other, &target, Action::EnableSemiSyncSource { acks: 1 }).await);

    let end = executor.execute(&permit, &off, WAIT_TIMEOUT).await;
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    assert_eq!(server.facts().await.semi_sync.source_enabled, Some(true));
}

async fn a_fence_kills_what_blocks_it(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    let mut holder = server.app().await;
    holder.query_drop("LOCK TABLES app.t WRITE").await.expect("lock");
    let report = done(run(&executor, &target, Action::Fence).await);
    eprintln!("{} killed {}", report.note, report.killed);
    assert!(!report.facts.expect("facts").writable());
    assert!(
        holder.query_drop("INSERT INTO app.t (v) VALUES (1)").await.is_err(),
        "the lock holder was not disconnected"
    );
}

async fn make_read_only_gives_up_on_a_lock_and_leaves_the_server_writable(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    let mut holder = server.app().await;
    holder.query_drop("LOCK TABLES app.t WRITE").await.expect("lock");
    let end = run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    assert!(server.facts().await.writable());
    holder.query_drop("INSERT INTO app.t (v) VALUES (1)").await.expect("the lock holder is still connected");
    holder.query_drop("UNLOCK TABLES").await.expect("unlock");
    for _ in 0..2 {
        let report = done(run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await);
        assert!(!report.facts.expect("facts").writable());
    }
}

/// Returns a GTID set with more transactions than this server has written.
fn unreached_gtids(target: &Target) -> GtidSet {
    let text = match &target.identity.server_uuid {
        Some(uuid) => format!("{uuid}:1-1000000"),
        None => format!("0-{}-1000000", target.identity.server_id),
    };
    GtidSet::parse(target.identity.flavor, &text).expect("a set")
}

async fn a_candidate_that_lost_what_it_must_hold_takes_no_writes(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    done(run(&executor, &target, Action::Fence).await);
    for _ in 0..2 {
        let end = run(&executor, &target, Action::MakeWritable { must_hold: unreached_gtids(&target) }).await;
        assert!(
            matches!(&end, StepEnd::Refused { why } if why.contains("has lost the required transactions")),
            "{end}"
        );
        assert!(!server.facts().await.writable());
    }
    let must_hold = server.facts().await.executed;
    assert!(
        done(run(&executor, &target, Action::MakeWritable { must_hold }).await)
            .facts
            .expect("facts")
            .writable()
    );
}

async fn an_old_primary_that_lost_transactions_must_be_made_writable_manually(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    server.sql("INSERT INTO app.t (v) VALUES (1)").await;
    done(run(&executor, &target, Action::Fence).await);
    let must_hold = unreached_gtids(&target);
    let unfence = || Action::Unfence { semi_sync_acks: None, must_hold: must_hold.clone() };
    let end = run(&executor, &target, unfence()).await;
    assert!(
        matches!(&end, StepEnd::Refused { why } if why.contains("has lost transactions that it committed")),
        "{end}"
    );
    assert!(!server.facts().await.writable());
    server
        .root()
        .await
        .query_drop("SET GLOBAL read_only=OFF")
        .await
        .expect("an operator makes the server writable");
    assert!(done(run(&executor, &target, unfence()).await).facts.expect("facts").writable());
}

async fn semi_sync_is_switched_on_and_not_off_under_waiting_commits(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    for _ in 0..2 {
        done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
    }
    if install.flavor == Flavor::MariaDb {
        let end = run(&executor, &target, Action::EnableSemiSyncSource { acks: 2 }).await;
        assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    }
    let client = waiting_client(&server);
    server.until("a commit waits", wait_sessions(install.flavor), |n| n == Some("1")).await;
    let end = run(&executor, &target, Action::DisableSemiSyncSource).await;
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    let replica = Server::start(&install, 2, &[]).await;
    let to = replica.target().await;
    let point = Action::Point {
        channel: channel(),
        options: server.as_source(),
        semi_sync_replica: Some(true),
        wait: true,
    };
    let report = done(run(&executor, &to, point).await);
    assert_eq!(report.facts.expect("facts").semi_sync.replica_enabled, Some(true));
    client.await.expect("the client's task").expect("acknowledged by the new replica");
    for _ in 0..2 {
        let report = done(run(&executor, &target, Action::DisableSemiSyncSource).await);
        assert_eq!(report.facts.expect("facts").semi_sync.source_enabled, Some(false));
    }
}
