//! Switchovers under the load of real drivers and their pools, through both modes of `quorate proxy`.

use super::{Scenario, planned};
use crate::{
    certificates,
    drivers::{CREATE_TABLE, Driver, DriverLoad, LoadReport, TIME_ZONE, WRITE_INTERVAL},
    harness_error::HarnessError,
    proxy_app::{Proxy, run_file},
    record::Outcome,
    server::options::Tls,
    sql::{APP, Db, NamedRow},
    test_env::{TestEnv, millis},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "proxy-switchovers",
        "Real drivers get no error and do not reconnect in switchovers if `quorate proxy` moves sessions, and \
         get no read-only error if it forwards bytes",
        |env| Box::pin(few_switchovers(env)),
    )
    .with_topology(three_servers_with_tls),
    Scenario::new(
        "proxy-switchovers-100",
        "Like `proxy-switchovers` with 100 switchovers, and compares the pause in both modes of the proxy",
        |env| Box::pin(many_switchovers(env)),
    )
    .with_topology(three_servers_with_tls)
    // The number of switchovers is fixed, so this only extends the time limit of the run.
    .with_duration(Duration::from_secs(300)),
];

const WRITE_WITHIN: Duration = Duration::from_secs(60);

/// For each worker and in order, the time between its last row on one server and its first on the next.
const GAPS: &str = "SELECT worker, gap_ms FROM (SELECT id, worker, server, LAG(server) OVER w AS previous, \
    TIMESTAMPDIFF(MICROSECOND, LAG(at) OVER w, at) / 1000 AS gap_ms \
    FROM app.driver_rows WINDOW w AS (PARTITION BY worker ORDER BY id)) AS ordered \
    WHERE server <> previous ORDER BY id";

fn three_servers_with_tls(shape: &mut TopologySpec) {
    shape.replicas = 2;
    shape.settings.tls = Tls::Offered;
}

async fn few_switchovers(env: &mut TestEnv<'_>) -> Result<()> {
    let (drivers, skipped) = Driver::install_all()?;
    let proxy = Proxy::start(env)?;
    forwarding_bytes(env, &proxy, &[Driver::MysqlAsync], 2).await?;
    // A frozen proxy must not stop a switchover.
    proxy.signal(Signal::STOP)?;
    switch_to_next(env).await?;
    drop(proxy);
    moving_sessions(env, &drivers, 4).await?;
    skip_if_any(&skipped)
}

async fn many_switchovers(env: &mut TestEnv<'_>) -> Result<()> {
    let (drivers, skipped) = Driver::install_all()?;
    let proxy = Proxy::start(env)?;
    let forwarding = forwarding_bytes(env, &proxy, &drivers, 15).await?;
    drop(proxy);
    let moving = moving_sessions(env, &drivers, 100).await?;
    note(env, format!("ratio of the median pauses: {:.2}", moving.median_ms() / forwarding.median_ms()));
    skip_if_any(&skipped)
}

/// Reports the run as skipped if a driver could not take part. Violations still fail it.
fn skip_if_any(skipped: &[String]) -> Result<()> {
    if skipped.is_empty() { Ok(()) } else { Err(HarnessError::Skipped(skipped.join("; ")).into()) }
}

/// Runs switchovers through a proxy that closes each connection to the old primary.
async fn forwarding_bytes(
    env: &mut TestEnv<'_>,
    proxy: &Proxy,
    drivers: &[Driver],
    count: usize,
) -> Result<Pauses> {
    env.mark_fault();
    env.confirm_fault();
    let (report, pauses) = switch_under_load(env, "forwarding", proxy, drivers, count).await?;
    // On an overloaded machine the proxy may miss its deadline, and the leader then logs that the promise
    // does not hold.
    let was_late = env.group.nodes.iter().any(|node| {
        std::fs::read_to_string(node.log()).is_ok_and(|log| log.contains("did not confirm the hold in time"))
    });
    let read_only = report.errors.iter().filter(|error| error.split(' ').nth(1) == Some("1290")).count();
    if read_only > 0 && !was_late {
        env.record.violations.push(format!("clients of the proxy got error 1290 {read_only} times"));
    }
    // This shows that the programs do notice what the other mode must avoid.
    let reconnects = report.reconnects();
    for driver in drivers {
        let noticed = reconnects.keys().any(|pool| pool.starts_with(&format!("{driver}/")));
        ensure!(noticed, "{driver} reported no reconnect although the proxy closed its connections");
    }
    Ok(pauses)
}

/// Runs switchovers through a proxy that moves sessions, and checks that no driver notices them.
async fn moving_sessions(env: &mut TestEnv<'_>, drivers: &[Driver], count: usize) -> Result<Pauses> {
    Proxy::grant_checks(env, APP).await?;
    let proxy = Proxy::start_moving_sessions(env, "moving", &[APP]).await?;
    let (report, pauses) = switch_under_load(env, "moving", &proxy, drivers, count).await?;
    let counts = proxy.session_counts().await?;
    let wrong_rows = check_rows(env, &report).await?;
    env.record.violations.extend(wrong_rows);
    // On an overloaded machine, a transaction may outlast the hold.
    let is_late = |reason: &String| matches!(reason.as_str(), "transaction" | "running_statement");
    wait::ensure_in_time(
        counts.closed.is_empty() || !counts.closed.keys().all(is_late),
        format!("sessions did not reach a boundary before the hold's deadline: {:?}", counts.closed),
    )?;
    let mut violations = Vec::new();
    if !report.errors.is_empty() {
        let first: Vec<&String> = report.errors.iter().take(5).collect();
        violations.push(format!("the drivers got {} errors, first {first:?}", report.errors.len()));
    }
    if !report.reconnects().is_empty() {
        violations.push(format!("pools reconnected: {:?}", report.reconnects()));
    }
    if !counts.closed.is_empty() {
        violations.push(format!("the proxy closed sessions: {:?}", counts.closed));
    }
    env.record.violations.extend(violations);
    note(env, format!("the proxy moved {} sessions", counts.moved));
    Ok(pauses)
}

/// Switches over `count` times. Every worker writes on each primary before the next switchover.
async fn switch_under_load(
    env: &mut TestEnv<'_>,
    mode: &str,
    proxy: &Proxy,
    drivers: &[Driver],
    count: usize,
) -> Result<(LoadReport, Pauses)> {
    env.primary().admin(&["DROP TABLE IF EXISTS app.driver_rows", CREATE_TABLE]).await?;
    let ca = run_file(env, "drivers-ca.pem");
    std::fs::write(&ca, certificates::ca_pem()?)?;
    proxy.wait_ready().await?;
    let load = DriverLoad::start(env, drivers, mode, proxy.port, &ca)?;
    wait_for_all_workers(env, &load).await?;
    for _ in 0..count {
        switch_to_next(env).await?;
        wait_for_all_workers(env, &load).await?;
    }
    let workers = load.workers();
    let report = load.stop().await?;
    let pauses = Pauses::read(&mut root(env), count).await?;
    let (errors, reconnects) = (report.errors.len(), report.reconnects().values().sum::<usize>());
    let rows: u64 = report.rows.values().sum();
    note(
        env,
        format!(
            "{mode}: {count} switchovers, {workers} workers, {rows} rows, {errors} errors, {reconnects} reconnects"
        ),
    );
    note(env, format!("{mode}: pause median {:.0} ms, max {:.0} ms", pauses.median_ms(), pauses.max_ms()));
    Ok((report, pauses))
}

async fn switch_to_next(env: &mut TestEnv<'_>) -> Result<()> {
    planned::switch_to(env, env.primary % env.topology.servers.len() + 1).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "a switchover did not succeed: {}", env.record.reason);
    Ok(())
}

/// Waits until every worker has written a new row on the primary.
async fn wait_for_all_workers(env: &TestEnv<'_>, load: &DriverLoad) -> Result<()> {
    let mut root = root(env);
    let newest = root.value("SELECT COALESCE(MAX(id), 0) FROM app.driver_rows").await?.context("no id")?;
    let query = format!("SELECT COUNT(DISTINCT worker) FROM app.driver_rows WHERE id > {newest}");
    wait::every(WRITE_INTERVAL, "a row from every worker of the drivers", WRITE_WITHIN, async || {
        let all_wrote = root.value(&query).await.ok()? == Some(load.workers().to_string());
        let running = load.ensure_running();
        (all_wrote || running.is_err()).then_some(running)
    })
    .await?
}

/// Returns a violation for each worker whose rows on the primary are not exactly those that it saw acknowledged.
async fn check_rows(env: &TestEnv<'_>, report: &LoadReport) -> Result<Vec<String>> {
    let query = format!(
        "SELECT worker, COUNT(*) AS stored_rows, COUNT(DISTINCT seq) AS different, \
         SUM(zone = '{TIME_ZONE}') AS with_zone FROM app.driver_rows GROUP BY worker"
    );
    let mut violations = Vec::new();
    for row in root(env).named_rows(&query).await? {
        let acknowledged = report.rows.get(column(&row, "worker")?).copied().unwrap_or_default().to_string();
        let counts = [column(&row, "stored_rows")?, column(&row, "different")?, column(&row, "with_zone")?];
        if counts.iter().any(|count| *count != acknowledged) {
            violations.push(format!("{acknowledged} rows were acknowledged, but the primary has {row:?}"));
        }
    }
    Ok(violations)
}

/// For each switchover, the longest time that any worker waited beyond its interval. Sorted.
struct Pauses(Vec<f64>);

impl Pauses {
    async fn read(root: &mut Db, switchovers: usize) -> Result<Pauses> {
        let mut gaps: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for row in root.named_rows(GAPS).await? {
            gaps.entry(column(&row, "worker")?.into()).or_default().push(column(&row, "gap_ms")?.parse()?);
        }
        let mut pauses = vec![0.0_f64; switchovers];
        for (worker, gaps) in gaps {
            let changes = gaps.len();
            ensure!(
                changes == switchovers,
                "{worker} changed servers {changes} times in {switchovers} switchovers"
            );
            for (pause, gap) in pauses.iter_mut().zip(gaps) {
                *pause = pause.max(gap - millis(WRITE_INTERVAL));
            }
        }
        pauses.sort_by(f64::total_cmp);
        Ok(Pauses(pauses))
    }

    fn median_ms(&self) -> f64 {
        (self.0[self.0.len() / 2] + self.0[(self.0.len() - 1) / 2]) / 2.0
    }

    fn max_ms(&self) -> f64 {
        self.0[self.0.len() - 1]
    }
}

fn column<'a>(row: &'a NamedRow, name: &str) -> Result<&'a str> {
    row.get(name).and_then(Option::as_deref).with_context(|| format!("no {name} in {row:?}"))
}

fn root(env: &TestEnv<'_>) -> Db {
    env.primary().root(Duration::from_secs(30))
}

/// Prints a figure and adds it to the record.
fn note(env: &mut TestEnv<'_>, text: String) {
    println!("  {text}");
    env.record.notes.push(text);
}
