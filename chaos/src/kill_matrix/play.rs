//! Runs one case: the primary is killed, the leader is stopped at its pause point, and the rest of the group
//! continues.

use super::{After, Case, LeaderFault};
use crate::{
    check::evidence::Thawed,
    net::firewall::Cut,
    node::Node,
    pause,
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait, wall,
};
use anyhow::{Context, Result};
use rand::RngExt;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Duration of the partition from the candidate: long enough for an election and the new leader's first
/// attempts.
const CUT_FOR: Duration = Duration::from_secs(6);
/// Time into that partition at which a frozen leader is resumed.
const RESUME_AFTER: Duration = Duration::from_millis(2_500);
/// How long a resumed node is observed. Its own timeouts have expired by then.
const OBSERVE_FOR: Duration = Duration::from_secs(4);

impl Case {
    /// Runs the case.
    pub async fn run(self, env: &mut TestEnv<'_>) -> Result<()> {
        let preferred = preferred_candidate(env).await?;
        env.mark_fault();
        env.primary().kill().await?;
        let leader = pause::wait_for_pause(env, &self.point()).await?;
        let cuts = match self.after {
            After::CutOff => cut_off(env, &leader, &preferred).await?,
            _ => Vec::new(),
        };
        self.stop(env, &leader).await?;
        for cut in &cuts {
            cut.wait_for_drop().await?;
        }
        env.confirm_fault();
        env.record.reason = format!("node {} was paused at {}", leader.id, self.point());
        match (self.leader_fault, self.after) {
            (LeaderFault::Killed, After::LeaderReturns) => {
                restart(env, &leader)?;
                settle(env).await?;
            }
            (LeaderFault::Killed, _) => {
                heal(env, cuts, CUT_FOR).await?;
                settle(env).await?;
                restart(env, &leader)?;
            }
            (LeaderFault::Frozen, After::LeaderReturns) => {
                let moment = Duration::from_millis(env.rng.random_range(100..1_500));
                tokio::time::sleep(moment).await;
                thaw(env, &leader)?;
                settle(env).await?;
            }
            (LeaderFault::Frozen, After::OthersFinish) => {
                settle(env).await?;
                thaw(env, &leader)?;
                tokio::time::sleep(OBSERVE_FOR).await;
            }
            (LeaderFault::Frozen, After::CutOff) => {
                tokio::time::sleep(RESUME_AFTER).await;
                thaw(env, &leader)?;
                heal(env, cuts, CUT_FOR - RESUME_AFTER).await?;
                settle(env).await?;
            }
        }
        env.group.wait_ready().await.context("waiting for the group after all nodes are back")
    }

    /// Kills or freezes the leader, confirms it, and disables the pause point for all nodes.
    async fn stop(&self, env: &mut TestEnv<'_>, leader: &Node) -> Result<()> {
        match self.leader_fault {
            LeaderFault::Killed => leader.kill().await?,
            LeaderFault::Frozen => {
                leader.signal(Signal::STOP)?;
                leader.process().context("no process")?.wait_stopped().await?;
            }
        }
        let fault = if self.leader_fault == LeaderFault::Killed { "killed" } else { "frozen" };
        env.log_action(format!("node {} is {fault}", leader.id));
        pause::release_pause(env)
    }
}

fn restart(env: &mut TestEnv<'_>, leader: &Node) -> Result<()> {
    env.log_action(format!("node {} is restarted", leader.id));
    leader.launch(env.run_dir)
}

fn thaw(env: &mut TestEnv<'_>, leader: &Node) -> Result<()> {
    env.log_action(format!("node {} is resumed", leader.id));
    env.thawed.push(Thawed { node: leader.id, at_ms: wall::now() });
    leader.signal(Signal::CONT)
}

/// Returns the candidate that the group would choose now.
async fn preferred_candidate(env: &TestEnv<'_>) -> Result<String> {
    let plan = env.group.json(&["plan", &env.primary().address()]).await?;
    plan["new_primary"].as_str().map(str::to_owned).with_context(|| format!("no candidate: {plan}"))
}

/// Partitions every node except the leader from the candidate that was, or would be, chosen.
async fn cut_off(env: &mut TestEnv<'_>, leader: &Node, preferred: &str) -> Result<Vec<Cut>> {
    let decided = env.group.recoveries().await.ok();
    let decided = decided.and_then(|list| list.into_iter().find(|r| r.state == "running")?.new_primary);
    let candidate = decided.unwrap_or_else(|| preferred.to_owned());
    let server = env.topology.servers.iter().find(|server| server.address() == candidate);
    let ip = server.context("the candidate is not a server of this run")?.host.ip;
    let others = env.group.nodes.iter().filter(|node| node.id != leader.id);
    let cuts = others.map(|node| Cut::between(&node.host, &[ip])).collect::<Result<Vec<_>>>()?;
    env.log_action(format!("every node but {} is cut off from {candidate}", leader.id));
    Ok(cuts)
}

/// Removes the partitions, if there are any, once `after` has elapsed.
async fn heal(env: &mut TestEnv<'_>, cuts: Vec<Cut>, after: Duration) -> Result<()> {
    if cuts.is_empty() {
        return Ok(());
    }
    tokio::time::sleep(after).await;
    for cut in cuts {
        cut.heal()?;
    }
    env.log_action("the candidate can be reached again");
    Ok(())
}

/// Waits until the last recovery has succeeded, clients write to the new primary, and all replicas replicate
/// from it, except those recorded as left behind. This may take several recoveries, with different
/// candidates.
async fn settle(env: &mut TestEnv<'_>) -> Result<()> {
    let mut last_reason = String::new();
    let settled = wait::every(
        Duration::from_millis(50),
        "a new primary with no recovery running",
        RECOVER_WITHIN,
        async || {
            let result = settled_primary(env).await;
            result.map_err(|why| last_reason = why).ok()
        },
    )
    .await;
    match settled {
        Ok(primary) => {
            env.primary = primary;
            env.record.outcome = Outcome::Recovered;
            record_timings(env);
        }
        Err(error) => {
            let newest = env.group.recoveries().await.ok().and_then(|list| list.into_iter().next());
            env.record.outcome = match newest.map(|r| r.state).as_deref() {
                Some("cancelled") => Outcome::Cancelled,
                _ => Outcome::Failed,
            };
            env.record.reason = format!("{}; {error:#}; {last_reason}", env.record.reason);
        }
    }
    Ok(())
}

/// Returns the number of the new primary if the cluster has settled, or else what is still missing.
async fn settled_primary(env: &TestEnv<'_>) -> Result<usize, String> {
    let recoveries = env.group.recoveries().await.map_err(|e| format!("{e:#}"))?;
    let newest = recoveries.first().ok_or("no recovery yet")?;
    if let Some(open) = recoveries.iter().find(|r| r.state == "running") {
        return Err(format!("recovery {} is running", open.id));
    }
    if newest.state != "succeeded" {
        return Err(format!("recovery {} {}: {}", newest.id, newest.state, newest.reason));
    }
    let address = newest.new_primary.clone().unwrap_or_default();
    let servers = &env.topology.servers;
    let primary = servers.iter().find(|s| s.address() == address).ok_or(format!("no server {address}"))?;
    let since = Instant::now() - Duration::from_millis(500);
    if !env.client().acks().iter().any(|ack| ack.server == primary.number && ack.sent > since) {
        return Err(format!("no client writes to {primary}"));
    }
    let is_left_behind = |server: &Server| newest.left_behind.contains(&server.address());
    // Server 1 is the primary that was killed.
    let must_replicate = |s: &&Arc<Server>| s.number != primary.number && s.number != 1 && !is_left_behind(s);
    for replica in servers.iter().filter(must_replicate) {
        let status = replica.replica_status().await;
        if !status.as_ref().is_some_and(|s| s.source == address && s.is_running()) {
            return Err(format!("{replica} does not replicate from {address}: {status:?}"));
        }
    }
    Ok(primary.number)
}

/// Fills in the record's times from what the clients and the poller observed.
fn record_timings(env: &mut TestEnv<'_>) {
    let Some(fault) = env.fault_at else { return };
    let ms = |at: Instant| crate::test_env::millis(at.saturating_duration_since(fault));
    // Server 1 is the primary that was killed.
    let write = env.client().first_elsewhere(1, fault).map(|ack| ms(ack.at));
    let writable = env.watch().first_writable_elsewhere(1, fault).map(|change| ms(change.at));
    let record = &mut env.record;
    record.first_write_ms = write;
    record.writable_ms = writable.map(|at| write.map_or(at, |write| at.min(write)));
    record.repointed_ms = Some(ms(Instant::now()));
}
