//! The primary fails at a random moment of the mixed workload, mostly during its large transaction.

use super::{Scenario, desired_state::turn_semi_sync_on};
use crate::{
    client::{Workload, mixed::LARGE_BYTES},
    evidence_level::EvidenceLevel,
    harness_error::HarnessError,
    net::firewall::Cut,
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result};
use rand::{RngExt, rngs::StdRng};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "random-fault",
    "The primary is killed, frozen or cut off at a random moment of the mixed workload, often while it sends a \
     large transaction. It is replaced promptly, and fenced when it returns",
    |env| Box::pin(random_fault(env)),
)
.with_variants(&["kill", "freeze, semi-sync", "cut", "kill, semi-sync", "freeze", "cut, semi-sync"])
.in_namespaces()
.with_two_writers()
.with_workload(Workload::LargeOnRequest, "the fault is timed by the large transaction")
.with_topology(|shape| shape.replicas = 2)];

/// The limit for the whole failover. MySQL waits 60 s for the rest of a transaction that it has half received.
const REPOINTED_WITHIN: Duration = Duration::from_secs(20);

/// When the primary fails.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// This long after the large transaction began. Its statements may be running, or it may be long over.
    AfterBegin(Duration),
    /// When a replica has received this many bytes of the large transaction.
    WhileSending(u64),
    /// This long after a replica has received the large transaction, and so probably while it is applied.
    AfterSending(Duration),
}

impl Moment {
    fn choose(rng: &mut StdRng) -> Moment {
        match rng.random_range(0..10) {
            0..3 => Moment::AfterBegin(Duration::from_millis(rng.random_range(0..2000))),
            // The last megabytes are already in the sockets' buffers, and arrive in any case.
            3..8 => Moment::WhileSending(rng.random_range(LARGE_BYTES / 20..LARGE_BYTES * 2 / 3)),
            _ => Moment::AfterSending(Duration::from_millis(rng.random_range(0..200))),
        }
    }
}

/// Measures how much each replica has received since the large transaction was requested.
struct Reception(Vec<(Arc<Server>, u64)>);

impl Reception {
    fn start(replicas: Vec<Arc<Server>>) -> Reception {
        Reception(replicas.into_iter().map(|replica| (replica.clone(), replica.relay_log_bytes())).collect())
    }

    fn bytes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(replica, before)| replica.relay_log_bytes().saturating_sub(*before))
    }

    async fn wait_for(&self, bytes: u64) -> Result<()> {
        let what = "a replica to receive the large transaction";
        wait::every(Duration::from_millis(1), what, RECOVER_WITHIN, async || {
            self.bytes().any(|received| received >= bytes).then_some(())
        })
        .await
    }
}

async fn random_fault(env: &mut TestEnv<'_>) -> Result<()> {
    if env.evidence_level == EvidenceLevel::Light {
        return Err(HarnessError::Skipped("the mixed workload needs `--evidence full`".into()).into());
    }
    let (primary, variant) = (env.primary(), env.record.variant.clone());
    if variant.ends_with("semi-sync") {
        turn_semi_sync_on(env).await?;
    }
    let moment = Moment::choose(&mut env.rng);
    let reception = Reception::start(env.topology.others(primary.number));
    env.client().request_large_transaction();
    match moment {
        Moment::AfterBegin(delay) => tokio::time::sleep(delay).await,
        Moment::WhileSending(bytes) => reception.wait_for(bytes).await?,
        Moment::AfterSending(delay) => {
            reception.wait_for(LARGE_BYTES).await?;
            tokio::time::sleep(delay).await;
        }
    }

    let since = env.mark_fault();
    let mut cut = None;
    if variant.starts_with("kill") {
        env.guarantees.may_overlap = false;
        primary.kill().await?;
    } else {
        primary.signal(Signal::STOP)?;
        primary.process().context("no process")?.wait_stopped().await?;
    }
    if variant.starts_with("cut") {
        // The primary was frozen only because it could send everything while the filter is installed.
        let filter = Cut::isolate(&primary.host)?;
        primary.signal(Signal::CONT)?;
        filter.wait_for_drop().await?;
        cut = Some(filter);
    }
    env.confirm_fault();
    let received: Vec<u64> = reception.bytes().map(|bytes| bytes / 1_000_000).collect();
    let timing = format!("{moment:?}: the replicas had {received:?} of {} MB", LARGE_BYTES / 1_000_000);

    env.await_recovery(&[primary.number], since).await?;
    if env.record.outcome != Outcome::Recovered {
        env.record.reason = format!("{timing}; {}", env.record.reason);
        return Ok(());
    }
    let took = since.elapsed();
    wait::ensure_in_time(took < REPOINTED_WITHIN, format!("{timing}; the failover took {took:.0?}"))?;
    env.record.reason = timing;
    env.old_primary_returns(primary.number, async |env| match cut {
        Some(cut) => cut.heal().map(|()| Some(Instant::now())),
        None if variant.starts_with("kill") => primary.boot(env.run_dir).await.map(|()| None),
        None => primary.signal(Signal::CONT).map(|()| None),
    })
    .await?;
    wait_for_replicas_to_apply(env).await
}

/// Waits until the surviving replicas have applied the newest write. Running threads do not prove that a replica
/// got past a transaction of which it had received a part.
async fn wait_for_replicas_to_apply(env: &TestEnv<'_>) -> Result<()> {
    let newest = env.client().acks().into_iter().rfind(|ack| ack.server == env.primary);
    let query = format!("SELECT id FROM app.writes WHERE id={}", newest.context("no write")?.id);
    for replica in env.topology.others(1) {
        let mut root = replica.root(RECOVER_WITHIN);
        wait::until(&format!("{replica} to apply new writes"), RECOVER_WITHIN, async || {
            root.value(&query).await.ok()?.map(drop)
        })
        .await?;
    }
    Ok(())
}
