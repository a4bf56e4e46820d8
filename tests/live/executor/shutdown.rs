//! Checks that MySQL's binlogs tell a shutdown from a crash.

use super::*;
use quorate::core::step::added::AddedAction;

async fn may_have_shut_down(server: &Server, from: &str) -> bool {
    let find = AddedAction::FindShutdown { from: Some(from.to_owned()) };
    done(run(&executor(1), &server.target().await, find.into()).await).unmatched.is_some()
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
