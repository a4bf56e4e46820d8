//! Replicas that use file and position are moved under load. A duplicated row would stop an applier with a
//! duplicate key error, and a skipped row would show in the row count.

mod promotions;

use super::{
    Scenario,
    repairs::{REPAIR_TIMEOUT, set_policy},
};
use crate::{
    flavor::Flavor, record::Outcome, server::Server, test_env::TestEnv, topology::TopologySpec, wait,
};
use anyhow::{Result, bail};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "pseudo-gtid",
    "Replicas without GTIDs are moved under load: one level by binlog coordinates, and anywhere with \
     Pseudo-GTID",
    |env| Box::pin(move_without_gtid(env)),
)
.with_outcomes(&[Outcome::Nothing])
.losing_nothing()
.with_topology(shape),
Scenario::new("failover-by-position", "Without GTIDs, a switchover and then failovers with replicas at different positions, rotated binlogs and \
         both binlog formats leave equal tables", |env| Box::pin(promotions::rounds(env, 3))).with_topology(promotions::shape),
Scenario::new("failover-by-position-30", "Like `failover-by-position`, with 30 failovers", |env| Box::pin(promotions::rounds(env, 30))).with_topology(promotions::shape),
];

/// Places servers 2 and 3 below the primary, and 4 and 5 below 2. Parallel appliers are the hard case,
/// because their position is exact only while they are stopped.
fn shape(shape: &mut TopologySpec) {
    (shape.replicas, shape.second_tier_replicas) = (2, 2);
    shape.add_option_per_server("MariaDB has one applier thread by default", |_| {
        "--loose-slave-parallel-threads=4".into()
    });
}

/// Switches all servers to replication without GTIDs, as far as the flavor allows.
async fn without_gtid(env: &mut TestEnv<'_>) -> Result<()> {
    let flavor = env.topology.flavor;
    for server in env.topology.servers.iter().skip(1) {
        let statements: &[&str] = match flavor {
            Flavor::Mysql => {
                &["STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION=0", "START REPLICA"]
            }
            Flavor::Mariadb => &["STOP SLAVE", "CHANGE MASTER TO MASTER_USE_GTID=no", "START SLAVE"],
        };
        server.admin(statements).await?;
    }
    if flavor == Flavor::Mysql {
        for mode in ["ON_PERMISSIVE", "OFF_PERMISSIVE", "OFF"] {
            // Transactions that still have a GTID must reach every server before the mode changes.
            for replica in env.topology.servers.iter().skip(1) {
                wait_has_all_rows(env, replica).await?;
            }
            for server in &env.topology.servers {
                // MySQL 5.7 refuses the change under `super_read_only`. `read_only` stays on meanwhile.
                let change = format!("SET GLOBAL gtid_mode={mode}");
                let on_replica = ["SET GLOBAL super_read_only=OFF", &change, "SET GLOBAL super_read_only=ON"];
                server.admin(if server.number == 1 { &on_replica[1..2] } else { &on_replica }).await?;
            }
        }
    }
    Ok(())
}

async fn move_without_gtid(env: &mut TestEnv<'_>) -> Result<()> {
    without_gtid(env).await?;
    env.mark_fault();
    env.confirm_fault();
    let [two, three, four, five] = [2, 3, 4, 5].map(|number| env.topology.server(number).address());
    let (code, output) = env.group.run_json(&["move", &four, "--below", &three]).await?;
    if code == 0 || !output.contains("binlog_marks_ms") {
        bail!("a move across branches was not refused although there are no Pseudo-GTID markers: {output}");
    }
    run_and_verify(env, &["move", &four, &five, "--up"], &[(4, 1), (5, 1)]).await?;
    run_and_verify(env, &["move", &four, &five, "--below", &two], &[(4, 2), (5, 2)]).await?;
    run_and_verify(env, &["swap", &four], &[(4, 1), (2, 4)]).await?;
    // Test an idle cluster too, where no further event arrives that would stop an applier at its target
    // position.
    env.client().pause_writes(true).await;
    for number in [1, 4] {
        env.topology.server(number).admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
    }
    run_and_verify(env, &["swap", &two], &[(2, 1), (4, 2)]).await?;
    env.client().pause_writes(false).await;

    set_policy(env, "binlog_marks_ms=500").await?;
    wait::until("a Pseudo-GTID marker to reach the second tier", REPAIR_TIMEOUT, async || {
        let binlog = std::fs::read(env.topology.server(5).binlogs().last()?).ok()?;
        String::from_utf8_lossy(&binlog).contains("`mark_").then_some(())
    })
    .await?;
    run_and_verify(env, &["move", &four, &five, "--below", &three], &[(4, 3), (5, 3)]).await?;
    run_and_verify(env, &["move", &four, "--below", &two], &[(4, 2)]).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}

/// Runs a command, then checks for each pair in `edges` that the replica has all rows and replicates from
/// that source.
async fn run_and_verify(env: &TestEnv<'_>, args: &[&str], edges: &[(usize, usize)]) -> Result<()> {
    env.group.json_with_retry(args).await?;
    for (server, source) in edges {
        let (server, source) = (env.topology.server(*server), env.topology.server(*source));
        wait_has_all_rows(env, &server).await?;
        env.topology.wait_follows(&server, &source, REPAIR_TIMEOUT).await?;
    }
    Ok(())
}

/// Waits until a replica has every row up to the primary's current newest.
async fn wait_has_all_rows(env: &TestEnv<'_>, replica: &Server) -> Result<()> {
    let mut primary_session = env.primary().root(Duration::from_secs(5));
    let newest = primary_session.value("SELECT MAX(id) FROM app.writes").await?.unwrap_or_default();
    let count = format!("SELECT COUNT(*) FROM app.writes WHERE id<={newest}");
    let mut replica_session = replica.root(Duration::from_secs(5));
    wait::every(
        Duration::from_millis(50),
        &format!("{replica} to hold all rows"),
        REPAIR_TIMEOUT,
        async || {
            // Count on both servers each time, because a lower id may be committed after a higher one.
            let (held, all) =
                (replica_session.value(&count).await.ok()?, primary_session.value(&count).await.ok()?);
            (held == all).then_some(())
        },
    )
    .await
}
