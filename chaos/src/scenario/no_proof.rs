//! Failures after which no replica is known to have every confirmed write. Quorate must wait for the primary, and
//! every row that a client saw commit must be there in the end.

use super::{
    Scenario, desired_state::turn_semi_sync_on, harmless_partitions::wait_for_write, primary_faults,
    settle::wait_until_settled,
};
use crate::{
    client::Workload,
    group::WITHOUT_SEMI_SYNC,
    net::firewall::Cut,
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Result, ensure};
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "left-alone",
        "An asynchronous primary is cut off with its clients under the default policy: it is not replaced",
        |env| Box::pin(left_alone(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.settings.semi_sync) = (2, None))
    .in_namespaces(),
    Scenario::new(
        "unprotected-again",
        "A primary that was promoted without ackers is cut off with its clients: it is not replaced, even with \
         `failover_without_semi_sync`",
        |env| Box::pin(unprotected_again(env)),
    )
    .with_workload(Workload::SingleRows, "the second fault needs a replica that keeps up")
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2)
    .in_namespaces(),
    Scenario::new(
        "restart-while-commits-wait",
        "A semi-sync primary is shut down while its commits wait, which confirms them: it is not replaced, and takes \
         writes again after its restart",
        |env| Box::pin(restart_while_commits_wait(env)),
    )
    // Verdicts from just before the primary's return can still start a failover, which must then be cancelled.
    .with_outcomes(&[Outcome::Nothing, Outcome::Cancelled])
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2)
    .in_namespaces(),
];

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long no other server may become writable. A failover takes well under a second once it is due.
const WAITS_FOR: Duration = Duration::from_secs(3);
/// The default of `unprotected_silence_ms`, after which the failover of a silent primary is due.
const SILENCE: Duration = Duration::from_secs(5);
/// How long commits hang before the shutdown: the second from which they count as waiting, and a few probes.
const HANG_FOR: Duration = Duration::from_millis(2_500);
const PATIENT_WRITERS: usize = 4;

/// Waits until the plan of a failover says that it could lose writes.
pub async fn wait_until_unproven(env: &TestEnv<'_>) -> Result<()> {
    let plan = ["failover", &env.primary().address(), "--dry-run", "--waive", "verdict"];
    wait::every(POLL_INTERVAL, "a plan that is refused for possible data loss", RECOVER_WITHIN, async || {
        env.group.run_json(&plan).await.ok()?.1.contains("POSSIBLE_DATA_LOSS").then_some(())
    })
    .await
}

/// Checks that the failed primary is not replaced, and that `status` names the waiver that would replace it.
pub async fn assert_failover_waits(env: &mut TestEnv<'_>) -> Result<()> {
    env.assert_no_recovery_for(WAITS_FOR).await?;
    ensure!(env.record.outcome == Outcome::Nothing, "the primary was replaced without a proof");
    wait::every(POLL_INTERVAL, "`status` to name `--waive loss`", RECOVER_WITHIN, async || {
        env.group.run_json(&["status"]).await.ok()?.1.contains("--waive loss").then_some(())
    })
    .await
}

/// Cuts the primary off from the nodes and the other servers while its clients keep writing, and heals the network.
async fn cut_off_with_clients(env: &mut TestEnv<'_>, meanwhile: &[&str]) -> Result<()> {
    let nodes = env.group.nodes.iter().map(|node| node.host.ip);
    let others: Vec<IpAddr> =
        nodes.chain(env.topology.others(env.primary).iter().map(|it| it.host.ip)).collect();
    let cut = Cut::between(&env.primary().host, &others)?;
    env.mark_fault();
    cut.wait_for_drop().await?;
    env.confirm_fault();
    if !meanwhile.is_empty() {
        env.group.json_with_retry(meanwhile).await?;
    }
    // These are the writes that a failover would lose.
    wait_for_write(env).await?;
    env.assert_no_recovery_for(SILENCE).await?;
    let waited = assert_failover_waits(env).await;
    cut.heal()?;
    waited?;
    wait_for_write(env).await
}

async fn left_alone(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json_with_retry(&["policy", "unset", WITHOUT_SEMI_SYNC]).await?;
    let (code, findings) = env.group.run_json(&["check", &env.primary().address()]).await?;
    let names_both = findings.contains("quorate semi-sync on") && findings.contains(WITHOUT_SEMI_SYNC);
    ensure!(code != 0 && names_both, "`check` does not ask for the choice: {findings}");
    cut_off_with_clients(env, &[]).await
}

async fn unprotected_again(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let spare = env.topology.server(3).address();
    // A promotion enables no replica that is in downtime.
    env.group.json_with_retry(&["drain", &spare, "--for", "1h", "--why", "maintenance"]).await?;
    primary_faults::kill(env).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    env.group.json_with_retry(&["ack", "--all", "--comment", "seen"]).await?;
    env.group.wait_durability("unprotected").await?;
    env.group.json_with_retry(&["promotion-rule", &spare, "neutral"]).await?;
    cut_off_with_clients(env, &["downtime", &spare, "--end"]).await?;
    env.record.outcome = Outcome::Recovered;
    Ok(())
}

async fn restart_while_commits_wait(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let (primary, client) = (env.primary(), env.client().handle());
    let replicas: Vec<IpAddr> = env.topology.others(1).iter().map(|it| it.host.ip).collect();
    let cut = Cut::between(&primary.host, &replicas)?;
    env.mark_fault();
    cut.wait_for_drop().await?;
    env.confirm_fault();
    // The other clients give up on a commit, and would not hear its late confirmation.
    let writers = (0..PATIENT_WRITERS).map(async |_| client.write(1, &mut primary.app(RECOVER_WITHIN)).await);
    let shutdown = async {
        tokio::time::sleep(HANG_FOR).await;
        primary.shut_down().await
    };
    let (confirmed, stopped) = tokio::join!(futures::future::join_all(writers), shutdown);
    stopped?;
    let released = confirmed.into_iter().filter(|is_confirmed| *is_confirmed).count();
    env.record.notes.push(format!("the shutdown confirmed {released} of {PATIENT_WRITERS} waiting commits"));
    cut.heal()?;
    assert_failover_waits(env).await?;
    let returned = Instant::now();
    primary.boot(env.run_dir).await?;
    wait_for_write(env).await?;
    env.log_action(format!("writes are back {} ms after the start", returned.elapsed().as_millis()));
    wait_until_settled(env).await
}
