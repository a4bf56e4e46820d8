//! Tests servers with unusual defaults for new sessions, which Quorate's statements must not depend on.

use super::*;

on_both! {
    a_promotion_does_not_depend_on_the_defaults_of_sessions,
}

/// Returns unusual global settings that operators use. The test applies all of them together.
fn unusual_defaults(flavor: Flavor) -> Vec<&'static str> {
    let mut all = vec![
        "autocommit=0",
        "completion_type=2",
        "sql_mode='ANSI,NO_BACKSLASH_ESCAPES,NO_ZERO_DATE,ONLY_FULL_GROUP_BY'",
        "max_join_size=1",
        "sql_select_limit=1",
        "time_zone='+05:30'",
        "wait_timeout=2",
        "net_read_timeout=1",
        "character_set_client=latin1",
        "collation_connection=latin1_bin",
        "init_connect='SET autocommit=0, sql_select_limit=1, @@session.time_zone=\"-07:00\"'",
    ];
    all.extend(match flavor {
        Flavor::MySql => {
            &["transaction_isolation='SERIALIZABLE'", "transaction_read_only=1", "max_execution_time=1"]
        }
        Flavor::MariaDb => &["tx_isolation='SERIALIZABLE'", "tx_read_only=1", "max_statement_time=0.001"],
    });
    all
}

async fn a_promotion_does_not_depend_on_the_defaults_of_sessions(install: Install) {
    let (primary, replica) = pair(&install).await;
    let until = primary.facts().await.executed;
    for server in [&primary, &replica] {
        // A single statement is needed, because the next login would already be subject to these settings.
        let all: Vec<String> =
            unusual_defaults(install.flavor).into_iter().map(|setting| format!("GLOBAL {setting}")).collect();
        server.sql(&format!("SET {}", all.join(", "))).await;
    }
    let executor = executor(1);
    let target = replica.target().await;
    done(run(&executor, &target, Action::Detach { channel: channel(), until }).await);
    done(run(&executor, &target, make_writable(install.flavor)).await);
    for epoch in [2, 3] {
        let written = run(&executor, &target, Action::VerifyWrite { recovery: "r1".into(), epoch }).await;
        done(written);
        // The time limit of 1 ms can end this query too, so it is repeated.
        let (query, epoch) =
            ("SELECT primary_epoch FROM quorate.verified_write WHERE recovery='r1'", epoch.to_string());
        replica.until("the committed test write", query, |found| found == Some(&epoch)).await;
    }
    // This would fail with error 1192 if the executor's session had left a transaction open.
    done(run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await);
    let reading = replica.reading().await;
    assert!(reading.lacking.is_empty() && reading.facts.replicas.is_some(), "{:?}", reading.lacking);
}
