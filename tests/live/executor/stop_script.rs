//! Runs the stop script of the database hosts without any node, and then stops the server as a service manager would.

use std::process::Command;

use mysql_async::prelude::Queryable;

use super::*;

on_both! {
    a_stop_confirms_no_waiting_commit,
    only_a_server_that_may_confirm_commits_is_killed,
}

/// Runs the script, and returns whether it has killed the server.
async fn stop(server: &Server, client: &str) -> bool {
    let mut command = Command::new("sh");
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/database-host/quorate-drain")).arg("stop");
    command.env("QUORATE_DRAIN_ENV", "/dev/null").env_remove("QUORATE_SERVER");
    command.env("MAINPID", server.pid()).env("QUORATE_DRAIN_CLIENT", client);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    server.try_root().await.is_err()
}

async fn wait_for_a_replica(server: &Server) {
    done(run(&executor(1), &server.target().await, Action::EnableSemiSyncSource { acks: 1 }).await);
}

async fn a_stop_confirms_no_waiting_commit(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    wait_for_a_replica(&server).await;
    let mut client = server.app().await;
    let commit = tokio::spawn(async move { client.query_drop("INSERT INTO app.t (v) VALUES (1)").await });
    let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync ACK%'";
    server.until("the commit waits", waiting, |n| n == Some("1")).await;
    assert!(stop(&server, &server.client_command().unwrap_or("false".into())).await);
    assert!(commit.await.unwrap().is_err());
}

async fn only_a_server_that_may_confirm_commits_is_killed(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    if let Some(client) = server.client_command() {
        assert!(!stop(&server, &client).await && server.facts().await.writable());
        // On MariaDB, the account of these tests could write through read_only.
        if install.flavor == Flavor::MySql {
            wait_for_a_replica(&server).await;
            assert!(!stop(&server, &client).await && server.facts().await.super_read_only == Some(true));
            assert_eq!(server.facts().await.semi_sync.source_timeout_ms, Some(4_294_967_000));
        }
    }
    assert!(stop(&server, "false").await);
}
