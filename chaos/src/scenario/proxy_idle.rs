//! Measures how much idle sessions lengthen a writer's pause in a switchover.

use super::{Scenario, planned, proxy_differential::wire::Connection};
use crate::{
    client::Workload,
    proxy_app::{App, Proxy},
    record::Outcome,
    sql::APP,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use mysql_common::constants::CapabilityFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "proxy-idle-sessions",
    "Switchovers with and without 2,000 idle sessions in `quorate proxy`, all of which continue",
    |env| Box::pin(measure(env)),
)
.with_workload(Workload::NothingLarge, "it measures pauses")
.with_topology(|shape| {
    (shape.replicas, shape.second_tier_replicas) = (1, 0);
    shape.add_option_per_server("it has many sessions", |_| "--max-connections=2500".into());
})];

const SESSIONS: u64 = 2_000;
const SWITCHOVERS: usize = 5;

async fn measure(env: &mut TestEnv<'_>) -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    Proxy::grant_checks(env, APP).await?;
    let proxy = Proxy::start_moving_sessions(env, "proxy", &[APP]).await?;
    let app = App::start(env, &proxy).await?;
    env.mark_fault();
    env.confirm_fault();
    let alone = pauses(env, &proxy, &app, 0).await?;
    let mut idle = Vec::new();
    for _ in 0..SESSIONS {
        let mut session =
            Connection::open(proxy.port, APP, "app", CapabilityFlags::CLIENT_PLUGIN_AUTH.bits()).await?;
        session.run("SET time_zone = '+01:00'; SELECT * FROM led LIMIT 1").await?;
        idle.push(session);
    }
    let beside = pauses(env, &proxy, &app, SESSIONS).await?;
    for session in &mut idle {
        let zone = session.run("SELECT @@time_zone").await?.context("an idle session was closed")?;
        ensure!(zone.to_string().contains("+01:00"), "an idle session has the time zone {zone}");
    }
    env.record.violations.extend(app.errors().into_iter().map(|(_, error)| error));
    env.record.reason =
        format!("pauses of {alone:?} ms alone, and of {beside:?} ms beside the idle sessions");
    Ok(())
}

/// Returns the longest time without a write in each switchover, up to the move of the last idle session.
async fn pauses(env: &mut TestEnv<'_>, proxy: &Proxy, app: &App, idle: u64) -> Result<Vec<u128>> {
    let mut pauses = Vec::new();
    for _ in 0..SWITCHOVERS {
        let (expected, first) = (proxy.session_counts().await?.moved + idle, app.acks().len() - 1);
        let began = Instant::now();
        planned::switch_to(env, 3 - env.primary).await?;
        ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
        wait::every(Duration::from_millis(200), "the idle sessions to move", RECOVER_WITHIN, async || {
            (proxy.session_counts().await.ok()?.moved >= expected).then_some(())
        })
        .await?;
        env.record.notes.push(format!("{idle} idle sessions had moved after {:.1?}", began.elapsed()));
        app.wait_writes(env.primary().server_id(), Instant::now()).await?;
        pauses.extend(app.acks()[first..].windows(2).map(|pair| (pair[1].at - pair[0].at).as_millis()).max());
    }
    pauses.sort();
    Ok(pauses)
}
