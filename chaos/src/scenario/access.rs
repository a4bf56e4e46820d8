//! A privilege or password that a failover needs is removed beforehand. The next inventory must report a
//! problem, a replica must still be promoted, and no replica may be lost.

use super::Scenario;
use crate::{
    flavor::Flavor,
    server::Server,
    sql::{QUORATE, REPL},
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result};
use std::{sync::Arc, time::Duration};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "grant-taken-away",
        "A grant of Quorate's account is revoked on a replica: a problem is reported, and another \
         replica is promoted",
        |env| Box::pin(grant_revoked(env)),
    ),
    Scenario::new(
        "password-changed",
        "The replication password is changed: a problem is reported, a replica is promoted, and no \
         replica is lost",
        |env| Box::pin(password_changed(env)),
    ),
];

/// The policy setting that makes the nodes take an inventory every second.
const INVENTORY: &str = "inventory_interval_ms=1000";

/// Revokes `RELOAD` on one replica. Without that privilege the replica cannot be detached from its source.
async fn grant_revoked(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["policy", "set", INVENTORY]).await?;
    let replica = env.topology.server(2);
    let mut root = replica.root(Duration::from_secs(5));
    root.exec("SET SESSION sql_log_bin=0").await?;
    // `super_read_only` also blocks root.
    let has_super_read_only = replica.flavor() == Flavor::Mysql;
    if has_super_read_only {
        root.exec("SET GLOBAL super_read_only=OFF").await?;
    }
    root.exec(&format!("REVOKE RELOAD ON *.* FROM '{}'@'%'", QUORATE.user)).await?;
    if has_super_read_only {
        root.exec("SET GLOBAL super_read_only=ON").await?;
    }
    wait_for_problem(env, "MissingGrant", "GRANT RELOAD ON *.*").await?;
    super::primary_faults::kill(env).await?;
    if env.primary == replica.number {
        env.record
            .violations
            .push("a server that lacks a grant was promoted although other candidates were available".into());
    }
    Ok(())
}

/// Changes the replication password on all servers, through replication. Connected replicas stay connected,
/// but a repointed replica cannot log in until the password is restored.
async fn password_changed(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["policy", "set", INVENTORY]).await?;
    let set = |password: &str| format!("ALTER USER '{}'@'%' IDENTIFIED BY '{password}'", REPL.user);
    env.primary().root(Duration::from_secs(5)).exec(&set("changed-by-a-person")).await?;
    wait_for_problem(env, "ReplicationAccountRefused", "[replication]").await?;
    let survivors: Vec<Arc<Server>> =
        env.topology.servers.iter().filter(|server| server.number != 1).cloned().collect();
    let restore_password = set(REPL.password);
    let restored = async {
        let promoted = wait::until("a new primary", Duration::from_secs(60), async || {
            for server in &survivors {
                let read_only = server.root(Duration::from_secs(2)).value("SELECT @@read_only").await;
                if read_only.is_ok_and(|value| value.as_deref() == Some("0")) {
                    return Some(server.clone());
                }
            }
            None
        })
        .await?;
        promoted.root(Duration::from_secs(5)).exec(&restore_password).await.context("restoring the password")
    };
    let (killed, restored) = tokio::join!(super::primary_faults::kill(env), restored);
    restored?;
    killed
}

/// Waits for a problem with this code whose text contains `fix`. Every node must report it, so that any
/// future leader knows it.
async fn wait_for_problem(env: &mut TestEnv<'_>, code: &str, fix: &str) -> Result<()> {
    let nodes = env.group.nodes.len();
    wait::every(Duration::from_millis(200), code, Duration::from_secs(20), async || {
        let problems = env.group.json(&["problems"]).await.ok()?;
        let is_expected = |problem: &serde_json::Value| {
            let seen_by = problem["nodes"].as_array().map_or(0, Vec::len);
            let names_fix = problem["text"].as_str().is_some_and(|text| text.contains(fix));
            problem["code"] == code && names_fix && seen_by == nodes
        };
        problems.as_array()?.iter().any(is_expected).then_some(())
    })
    .await?;
    env.log_action(format!("{code} is reported"));
    Ok(())
}
