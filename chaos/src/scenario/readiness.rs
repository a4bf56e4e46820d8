//! Quorate says beforehand that a failover would be refused, and starts it as soon as the reason is gone.

use super::Scenario;
use crate::{
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "refused-failover",
    "A cluster is shown as not ready, its failover is refused, and the next one starts within a second after the \
     reason is gone",
    |env| Box::pin(refused_failover(env)),
)
.with_variants(&[FROZEN_ACKER, PROMOTION_RULES, POLICY])];

const FROZEN_ACKER: &str = "semi-sync replica frozen";
const PROMOTION_RULES: &str = "promotion rules";
const POLICY: &str = "policy";

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of readings under write load that must all say `ready`.
const STEADY_READINGS: usize = 20;
/// How long the refusal lasts, during which no further failover may start.
const REFUSED_FOR: Duration = Duration::from_secs(3);
const START_WITHIN: Duration = Duration::from_secs(1);

async fn refused_failover(env: &mut TestEnv<'_>) -> Result<()> {
    // With these settings, only a lifted backoff and an unused circuit breaker let a second failover start.
    env.group.json(&["policy", "set", "retry_backoff_ms=5m", "breaker_recoveries=1"]).await?;
    stays_ready_under_load(env).await?;

    set_obstacle(env, true).await?;
    let (reason, code) = match env.record.variant == FROZEN_ACKER {
        true => ("POSSIBLE_DATA_LOSS", "CannotFailOver"),
        false => ("NO_SAFE_CANDIDATE", "NobodyToPromote"),
    };
    wait::every(POLL_INTERVAL, &format!("{reason} and {code} in the status"), RECOVER_WITHIN, async || {
        let cluster = cluster_status(env).await.ok()?;
        let is_announced = |problem: &Value| problem["code"] == code && problem["severity"] != "info";
        let has_problem = cluster["problems"].as_array()?.iter().any(is_announced);
        (has_problem && cluster["readiness"]["obstacles"][0]["reason"] == reason).then_some(())
    })
    .await?;

    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    wait::every(POLL_INTERVAL, "a refused failover", RECOVER_WITHIN, async || {
        (cluster_status(env).await.ok()?["paused"][0]["reason"] == "BACK_OFF").then_some(())
    })
    .await?;
    env.assert_no_recovery_for(REFUSED_FOR).await?;
    let attempts = env.group.recoveries().await?.len();
    ensure!(attempts == 1, "{attempts} failovers started while the reason for the refusal lasted");

    set_obstacle(env, false).await?;
    let removed_at = Instant::now();
    let waited = wait::every(POLL_INTERVAL, "a second failover", RECOVER_WITHIN, async || {
        let asked_at = Instant::now();
        (env.group.recoveries().await.ok()?.len() > 1).then(|| asked_at - removed_at)
    })
    .await?;
    env.await_recovery(&[1], since).await?;
    let text =
        format!("the failover started {} ms after the reason for its refusal was gone", waited.as_millis());
    env.record.reason = [env.record.reason.as_str(), &text].join(" ").trim().to_owned();
    wait::ensure_in_time(waited <= START_WITHIN, text)
}

/// Checks that transactions in flight do not count as a loss, even under the policy that forbids any known loss.
async fn stays_ready_under_load(env: &TestEnv<'_>) -> Result<()> {
    env.group.json(&["policy", "set", "allow_known_loss=false"]).await?;
    wait::every(POLL_INTERVAL, "a cluster that is ready", RECOVER_WITHIN, async || {
        (cluster_status(env).await.ok()?["readiness"]["ready"] == true).then_some(())
    })
    .await?;
    for _ in 0..STEADY_READINGS {
        let readiness = cluster_status(env).await?["readiness"].take();
        ensure!(readiness["ready"] == true, "readiness changed under write load: {readiness}");
    }
    env.group.json(&["policy", "unset", "allow_known_loss"]).await.map(drop)
}

/// Creates or removes the variant's reason for a refusal.
async fn set_obstacle(env: &TestEnv<'_>, is_present: bool) -> Result<()> {
    let replicas = env.topology.others(1);
    match env.record.variant.as_str() {
        FROZEN_ACKER if is_present => {
            // A downtime must not hide the problem.
            env.group.json(&["downtime", &replicas[0].address(), "--for", "1h", "--why", "a test"]).await?;
            replicas[0].signal(Signal::STOP)
        }
        FROZEN_ACKER => replicas[0].signal(Signal::CONT),
        PROMOTION_RULES if is_present => {
            let mut last = Value::Null;
            for replica in &replicas {
                ensure!(!last.to_string().contains("cannot fail over"), "a warning came too early: {last}");
                last = env.group.json(&["promotion-rule", &replica.address(), "must_not"]).await?;
            }
            ensure!(last.to_string().contains("cannot fail over"), "the last rule gave no warning: {last}");
            Ok(())
        }
        PROMOTION_RULES => {
            env.group.json(&["promotion-rule", &replicas[0].address(), "neutral"]).await.map(drop)
        }
        _ if is_present => env.group.json(&["policy", "set", r#"never_promote=["."]"#]).await.map(drop),
        _ => env.group.json(&["policy", "unset", "never_promote"]).await.map(drop),
    }
}

async fn cluster_status(env: &TestEnv<'_>) -> Result<Value> {
    Ok(env.group.json(&["status"]).await?["clusters"][0].take())
}
