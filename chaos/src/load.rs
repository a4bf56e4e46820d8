//! `cargo chaos load`: overloads a node with thousands of streams, clients that never read, oversized
//! requests, half-open connections and floods. Meanwhile a normal client must be served, memory must stay
//! bounded, and a failover must succeed.

mod attacks;
mod monitor;
mod wire;

use crate::{
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    install,
    judge::judge,
    net::Net,
    node::Node,
    node::NodeSpec,
    process::Proc,
    product::Product,
    record::{Outcome, Record},
    run_dir::RunDir,
    test_env::{Setup, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, anyhow};
use attacks::{Attack, AttackRuntime, CallResults, MARKER_PREFIX, Watchers};
use monitor::{CALL_TIMEOUT, Monitor, cpu_s};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::CallResult;

/// Maximum resident memory of the node under load, in MiB.
const MAX_MEMORY_MIB: f64 = 512.0;
/// Timeout for an event to reach every stream.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of half-open connections on each port.
const HALF_OPEN: usize = 400;
/// Connections of clients that never read.
const NEVER_READ: usize = 40;
/// Number of concurrent oversized requests.
const OVERSIZED: usize = 16;
/// Connections of the flood, and concurrent calls on each.
const FLOOD: (usize, usize) = (8, 64);
/// Number of clients that reconnect or cancel calls continuously.
const CHURN: usize = 4;

/// The parameters of a load test.
pub struct Load {
    pub flavor: Flavor,
    /// Number of nodes.
    pub nodes: u64,
    /// The topology.
    pub shape: TopologySpec,
    /// Number of event streams.
    pub watchers: usize,
    /// Duration of each attack.
    pub during: Duration,
    /// The binary.
    pub product: Product,
}

/// The node under load, and the measurements taken from it.
struct Target {
    node: Arc<Node>,
    process: Arc<Proc>,
    monitor: Monitor,
    duration: Duration,
    /// When the previous table row was printed, and the CPU seconds then used by all threads and by the
    /// thread that serves clients.
    cpu: (Instant, (f64, f64)),
    violations: Vec<String>,
}

impl Load {
    /// Runs all attacks and prints a table row for each. Returns exit code 0 if there was no violation.
    pub async fn run(&self, run_dir: &RunDir) -> Result<u8> {
        raise_file_limit()?;
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        let mut record = Record::begin("load", self.flavor, self.nodes, 1, 1);
        let setup = Setup {
            run_dir,
            install: &install,
            net: &net,
            node_spec: NodeSpec::plain(&self.product),
            shape: self.shape.clone(),
            nodes: self.nodes,
            name: "load".into(),
            seed: 1,
            pause_dir: None,
            evidence_level: EvidenceLevel::Light,
            test_case: None,
        };
        let mut env = TestEnv::start(setup, &mut record).await?;
        let node = env.group.node(env.group.leader().await?);
        let process = node.process().context("the leader is not running")?;
        let monitor = Monitor::begin(&node.endpoint(), process.clone());
        let cpu = (Instant::now(), cpu_s(&process)?);
        let mut target =
            Target { node, process, monitor, duration: self.during, cpu, violations: Vec::new() };
        let Product { profile, commit, .. } = &self.product;
        println!(
            "load {} {profile} nodes={}, {:?} each, commit {commit}",
            self.flavor, self.nodes, self.during
        );
        println!(
            "| load on the leader | normal client: responses | refusals | median ms | p99 ms | max \
             ms | memory MiB | CPU % | client thread CPU % | call results |"
        );
        println!("|---|---|---|---|---|---|---|---|---|---|");
        let result = self.attack(&mut env, &mut target).await;
        if let Err(error) = result {
            target.violations.push(format!("{error:#}"));
        }
        target.violations.append(&mut env.record.violations);
        for violation in &target.violations {
            println!("  VIOLATION: {violation}");
        }
        if !target.violations.is_empty() {
            println!("{}", env.group.log_tails());
        }
        Ok(u8::from(!target.violations.is_empty()))
    }

    async fn attack(&self, env: &mut TestEnv<'_>, target: &mut Target) -> Result<()> {
        let attack_runtime = AttackRuntime::begin()?;
        let runtime = attack_runtime.handle();
        let (client, node) = (target.node.endpoint(), target.node.node_endpoint());
        target.measure_row("none", &[]).await;
        let watchers = runtime.spawn(Watchers::open(client.clone(), self.watchers)).await?;
        let watchers = watchers.map_err(|result| anyhow!("could not open a stream: {result}"))?;
        target.measure_row(&format!("{} streams", self.watchers), &[&watchers.results]).await;
        self.broadcast_event(env, &watchers, "1").await?;
        target.measure_row("one event to every stream", &[&watchers.results]).await;

        let never = || vec![attacks::never_read(&runtime, &client, NEVER_READ)];
        let oversized = || vec![attacks::oversized(&runtime, &client, OVERSIZED)];
        let half = || {
            vec![
                attacks::half_open(&runtime, &client, HALF_OPEN),
                attacks::half_open(&runtime, &node, HALF_OPEN),
            ]
        };
        let floods = || {
            vec![
                attacks::flood(&runtime, &client, FLOOD.0, FLOOD.1),
                attacks::churn(&runtime, &client, CHURN),
            ]
        };
        target.measure_under("clients that never read", never()).await;
        target.measure_under("oversized requests", oversized()).await;
        target.measure_under("half-open connections", half()).await;
        target.measure_under("floods", floods()).await;

        let all: Vec<Attack> = [never(), oversized(), half(), floods()].into_iter().flatten().collect();
        self.fail_over(env).await?;
        target.measure_under("all at once, with a failover", all).await;
        self.broadcast_event(env, &watchers, "2").await?;
        target.measure_row("one event to every stream, afterwards", &[&watchers.results]).await;
        if !watchers.results.all().is_empty() {
            target.violations.push(format!("streams ended: {}", format_results(&[&watchers.results])));
        }
        drop(watchers);
        target.measure_row("none, afterwards", &[]).await;
        judge(env).await.map(drop)
    }

    /// Triggers an event and waits until every stream has received it.
    async fn broadcast_event(&self, env: &TestEnv<'_>, watchers: &Watchers, number: &str) -> Result<()> {
        let marker = format!("{MARKER_PREFIX}{number}");
        let begun = Instant::now();
        env.group.json(&["recoveries-enabled", "on", "--why", &marker]).await?;
        wait::until("every stream to receive an event", DELIVERY_TIMEOUT, async || {
            (watchers.received_count(&marker) >= self.watchers).then_some(())
        })
        .await
        .with_context(|| {
            format!("{} of {} streams received it", watchers.received_count(&marker), self.watchers)
        })?;
        println!(
            "{} streams received the event within {:.0} ms",
            self.watchers,
            begun.elapsed().as_secs_f64() * 1_000.0
        );
        Ok(())
    }

    async fn fail_over(&self, env: &mut TestEnv<'_>) -> Result<()> {
        let primary = env.primary();
        let since = env.mark_fault();
        primary.kill().await?;
        env.confirm_fault();
        env.await_recovery(&[1], since).await?;
        let record = &env.record;
        anyhow::ensure!(
            record.outcome == Outcome::Recovered,
            "the primary was not replaced: {}",
            record.reason
        );
        let ms = |t: Option<f64>| t.map_or("-".to_owned(), |t| format!("{t:.0} ms"));
        println!(
            "the failover: writable after {}, the client's first write after {}, all repointed after {}",
            ms(record.writable_ms),
            ms(record.first_write_ms),
            ms(record.repointed_ms)
        );
        Ok(())
    }
}

impl Target {
    /// Measures while the attacks run, prints a row, and stops them.
    async fn measure_under(&mut self, name: &str, attacks: Vec<Attack>) {
        let results: Vec<&CallResults> = attacks.iter().map(|attack| &attack.results).collect();
        self.measure_row(name, &results).await;
        self.check_call_results(name, &results);
    }

    /// Measures for the configured duration, prints a table row and records any violations.
    async fn measure_row(&mut self, name: &str, results: &[&CallResults]) {
        tokio::time::sleep(self.duration).await;
        let measured = self.monitor.take();
        let mib = measured.memory_kib / 1024.0;
        let cpu = cpu_s(&self.process).unwrap_or_default();
        let (since, before) = std::mem::replace(&mut self.cpu, (Instant::now(), cpu));
        let percent = |now: f64, before: f64| 100.0 * (now - before) / since.elapsed().as_secs_f64();
        println!(
            "| {name} | {} | {} | {:.0} | {:.0} | {:.0} | {mib:.0} | {:.0} | {:.0} | {} |",
            measured.latencies.len(),
            measured.refused,
            measured.quantile(0.5),
            measured.quantile(0.99),
            measured.quantile(1.0),
            percent(cpu.0, before.0),
            percent(cpu.1, before.1),
            format_results(results),
        );
        if measured.latencies.is_empty() && measured.timed_out.is_empty() {
            self.violations.push(format!("{name}: the normal client received no response at all"));
        }
        for lost in measured.timed_out {
            self.violations.push(format!(
                "{name}: the normal client received no response within {CALL_TIMEOUT:?}: {lost}"
            ));
        }
        if mib > MAX_MEMORY_MIB {
            self.violations
                .push(format!("{name}: the node used {mib:.0} MiB of memory; the limit is {MAX_MEMORY_MIB}"));
        }
        if self.process.ended() {
            self.violations.push(format!("{name}: the node has exited"));
        }
    }

    /// Checks that every call succeeded or was rejected in one of the expected ways.
    fn check_call_results(&mut self, name: &str, results: &[&CallResults]) {
        for (result, count) in results.iter().flat_map(|results| results.all()) {
            let expected = [
                CallResult::OK,
                CallResult::OVERLOADED,
                CallResult::TOO_LONG,
                CallResult::Closed,
                CallResult::Reset,
            ];
            if !expected.contains(&result) {
                self.violations.push(format!("{name}: {count} calls had the unexpected result {result}"));
            }
        }
    }
}

fn format_results(results: &[&CallResults]) -> String {
    let all = results.iter().flat_map(|results| results.all());
    all.map(|(result, count)| format!("{result} {count}")).collect::<Vec<_>>().join(", ")
}

/// Raises the limit on open files, because each connection needs a descriptor.
fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    Ok(())
}
