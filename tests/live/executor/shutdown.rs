//! Checks that MySQL's binlogs tell a shutdown from a crash, and the fence of a server that is shutting down.

use super::*;
use mysql_async::prelude::Queryable;
use quorate_core::step::Action;

async fn may_have_shut_down(server: &Server, from: &str) -> bool {
    let find = Action::FindShutdown { from: Some(from.to_owned()) };
    done(run(&executor(1), &server.target().await, find).await).finding.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_shutdown_or_a_missing_binlog_raises_a_doubt() {
    scenario(Flavor::MySql, async |install| {
        let (mut primary, replica) = pair(&install).await;
        primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
        replica.until("the row", "SELECT COUNT(*) FROM app.t", |n| n == Some("1")).await;
        let file = replica.facts().await.channels[0].read_position.0.clone();
        primary.sql("FLUSH BINARY LOGS").await;
        primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
        primary.kill();
        primary.boot().await;
        assert!(!may_have_shut_down(&primary, &file).await);
        assert!(may_have_shut_down(&primary, "purged.000001").await);
        primary.shut_down().await;
        primary.boot().await;
        assert!(may_have_shut_down(&primary, &file).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_mode_outlasts_a_restart_until_it_is_ended() {
    scenario(Flavor::MySql, async |install| {
        if install.is_before([8, 0, 0]) {
            return eprintln!("skipped: this version persists no settings");
        }
        let mut server = Server::start(&install, 1, &[]).await;
        for on in [true, false] {
            done(run(&executor(1), &server.target().await, Action::SetOfflineMode { on }).await);
            assert_eq!(server.facts().await.offline_mode, Some(on));
            server.kill();
            server.boot().await;
            assert_eq!(server.facts().await.offline_mode, Some(on));
        }
    })
    .await;
}

const RECEIVER_STATE: &str = "SELECT SERVICE_STATE FROM performance_schema.replication_connection_status";

/// Starts a shutdown, and waits until it has reached the sessions.
async fn begin_shutdown(server: &Server) {
    let mut client = server.app().await;
    server.sql("SHUTDOWN").await;
    let began = Instant::now();
    while client.query_drop("SELECT 1").await.is_ok() {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the shutdown does not begin");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn fence_stopping(held: &GtidSet) -> Action {
    Action::FenceStopping { held: held.to_string() }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_stopping_server_whose_commits_are_replicated_is_fenced() {
    scenario(Flavor::MySql, async |install| {
        if install.is_before([8, 0, 29]) {
            return eprintln!("skipped: this version is not fenced during a shutdown");
        }
        let (primary, replica) = pair(&install).await;
        let (target, earlier) = (primary.target().await, primary.facts().await.executed);
        primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
        let held = primary.facts().await.executed;
        let (first, second) = (executor(1), executor(2));
        for executor in [&first, &second] {
            let end = run(executor, &target, fence_stopping(&held)).await;
            assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
        }
        assert!(primary.facts().await.writable());
        let mut open = primary.app().await;
        open.query_drop("BEGIN; INSERT INTO app.t (v) VALUES (2)").await.expect("a transaction");
        let mut xa = primary.app().await;
        xa.query_drop("XA START 'a'; INSERT INTO app.t (v) VALUES (3); XA END 'a'").await.expect("XA");

        begin_shutdown(&primary).await;
        let end = run(&first, &target, fence_stopping(&earlier)).await;
        assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
        assert_eq!(replica.value(RECEIVER_STATE).await.as_deref(), Some("ON"));
        done(run(&second, &target, fence_stopping(&held)).await);
        replica.until("it is disconnected", RECEIVER_STATE, |state| state == Some("CONNECTING")).await;
        let commit = open.query_drop("COMMIT").await;
        assert!(matches!(&commit, Err(mysql_async::Error::Server(it)) if it.code == 1290), "{commit:?}");
        assert!(xa.query_drop("XA PREPARE 'a'").await.is_err());
    })
    .await;
}

/// The shutdown would confirm the waiting commit as soon as the acker is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_keeps_its_acker_while_a_commit_waits() {
    scenario(Flavor::MySql, async |install| {
        if install.is_before([8, 0, 29]) {
            return eprintln!("skipped: this version is not fenced during a shutdown");
        }
        let (primary, replica) = pair(&install).await;
        let (executor, target) = (executor(1), primary.target().await);
        let options = primary.as_source();
        let point = Action::Point { channel: channel(), options, semi_sync_replica: Some(true), wait: true };
        done(run(&executor, &replica.target().await, point).await);
        done(run(&executor, &target, Action::EnableSemiSyncSource { acks: 1 }).await);
        primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
        let held = primary.facts().await.executed;
        replica.freeze();
        let mut client = primary.app().await;
        let commit = tokio::spawn(async move { client.query_drop("INSERT INTO app.t (v) VALUES (2)").await });
        let waiting =
            "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync ACK%'";
        primary.until("the commit waits", waiting, |n| n == Some("1")).await;

        begin_shutdown(&primary).await;
        let end = run(&executor, &target, fence_stopping(&held)).await;
        assert!(matches!(end, StepEnd::Refused { .. }) && !commit.is_finished(), "{end}");
        replica.thaw();
        replica.until("it has the commit", "SELECT COUNT(*) FROM app.t", |n| n == Some("2")).await;
    })
    .await;
}
