//! The phases in which no server fails: adoption, rest, reads, many changes and a restart.

use super::{
    Fleet, alias,
    http::Connection,
    median,
    usage::{self, Usage},
};
use crate::{test_env::millis, wait};
use anyhow::{Context, Result, bail, ensure};
use chaos_farm::control::Request;
use futures::future::{try_join, try_join_all};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::{Duration, Instant};

/// Timeout of `quorate discover --file`, in seconds.
const ADOPT_WITHIN_S: u32 = 900;
const SETTLE_WITHIN: Duration = Duration::from_secs(180);
/// The CLI's exit code for an unknown option.
const USAGE_ERROR: i32 = 2;
/// Concurrent requests with which a binary without `discover --file` adopts the fleet.
const DISCOVERIES_IN_FLIGHT: usize = 2;
/// The commands that the phase `reads` times.
const READING_COMMANDS: [&str; 13] = [
    "status",
    "--json status",
    "clusters",
    "problems",
    "events --limit 10000",
    "recoveries",
    "operations",
    "settings",
    "credentials",
    "nodes status",
    "topology CLUSTER",
    "explain CLUSTER",
    "plan CLUSTER",
];
/// How often each read is timed.
const READ_RUNS: usize = 5;
const RESTARTS: usize = 5;
const CHANGES_IN_FLIGHT: usize = 16;
/// How often memory and disk are sampled while changes are committed.
const SAMPLES: usize = 20;

impl Fleet<'_> {
    /// Discovers every cluster, and waits until all nodes see the whole fleet.
    pub(super) async fn adopt(&mut self) -> Result<()> {
        let (layout, clusters) = (self.servers.layout, self.servers.clusters);
        let file = self.run_dir.path().join("servers.txt");
        let lines: Vec<String> =
            (0..clusters).map(|n| format!("{} {}\n", layout.address(n, 0), alias(n))).collect();
        std::fs::write(&file, lines.concat())?;
        let started = Instant::now();
        let command = ["discover", "--file", &file.display().to_string()];
        match self.group.run(&self.group.endpoints(), &command, ADOPT_WITHIN_S).await? {
            (0, _) => {}
            (USAGE_ERROR, _) => {
                eprintln!("fleet: this binary has no `discover --file`; sending one request per cluster");
                let body = |n| json!({"address": layout.address(n, 0).to_string(), "alias": alias(n)});
                self.post_each("Topology/Discover", 0..clusters, DISCOVERIES_IN_FLIGHT, body).await?;
            }
            (code, output) => bail!("`quorate discover --file` exited with {code}: {output}"),
        }
        self.figures.add("adoption_s", "adoption (s)", started.elapsed().as_secs_f64());
        self.wait_healthy().await
    }

    /// Waits for a second without log entries and with hardly any logins. After an adoption, the nodes still
    /// write ownership markers, inspect grants and open the executor's sessions.
    pub(super) async fn settle(&mut self) -> Result<()> {
        let started = Instant::now();
        let logins_at_rest = self.args.nodes * (10 + self.figures.servers as u64 / 200);
        let counters = async || anyhow::Ok((self.log_index().await?, self.servers.report()?.logins));
        let mut before = counters().await?;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (index, logins) = counters().await?;
            if index == before.0 && logins - before.1 <= logins_at_rest {
                break;
            }
            ensure!(
                started.elapsed() < SETTLE_WITHIN,
                "the nodes are still logging in or writing to the log"
            );
            before = (index, logins);
        }
        self.figures.add("settled_s", "at rest after another (s)", started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Measures the nodes while nothing happens. `empty` is their usage before the adoption.
    pub(super) async fn rest(&mut self, empty: &Usage, floor: Duration) -> Result<()> {
        let cpu_time = || self.group.nodes.iter().map(|node| usage::cpu_time(node)).sum::<Result<Duration>>();
        let (index_before, indexed_at) = (self.log_index().await?, Instant::now());
        let (before, cpu_before) = (self.servers.report()?, cpu_time()?);
        tokio::time::sleep(self.args.window()).await;
        let (after, cpu_s) = (self.servers.report()?, cpu_time()?.saturating_sub(cpu_before).as_secs_f64());
        let held = usage::of_largest(&self.group)?;
        let entries = (self.log_index().await? - index_before) as f64 / indexed_at.elapsed().as_secs_f64();

        let node_seconds = (after.at_ms - before.at_ms) / 1000.0 * self.args.nodes as f64;
        let probes = (after.primary_probes + after.replica_probes
            - before.primary_probes
            - before.replica_probes) as f64;
        ensure!(probes > 0.0, "no server was probed");
        let (probe_us, floor_us) = (cpu_s / probes * 1e6, floor.as_secs_f64() * 1e6);
        let (figures, logins) = (&mut self.figures, (after.logins - before.logins) as f64);
        let servers = figures.servers as f64;
        figures.add("probes_per_s", "at rest: probes per second and node", probes / node_seconds);
        figures.add("cpu_percent", "at rest: CPU of a node (% of a core)", 100.0 * cpu_s / node_seconds);
        figures.add("probe_us", "at rest: CPU per probe (µs)", probe_us);
        figures.add("floor_us", "at rest: floor per probe (µs)", floor_us);
        figures.add("probe_to_floor", "at rest: CPU per probe ÷ floor", probe_us / floor_us);
        figures.add("memory_mib", "at rest: memory of a node (MiB)", held.resident_kib / 1024.0);
        let added_kib = held.resident_kib - empty.resident_kib;
        figures.add("memory_per_server_kib", "at rest: memory added per server (KiB)", added_kib / servers);
        let added_files = held.open_files - empty.open_files;
        figures.add("files_per_server", "at rest: open files per server", added_files / servers);
        figures.add("logins_per_s", "at rest: logins per second and node", logins / node_seconds);
        figures.add("log_entries_per_s", "at rest: Raft log entries per second", entries);
        figures.add("disk_mib", "at rest: data directory (MiB)", held.disk_kib / 1024.0);
        Ok(())
    }

    /// Returns the index that follows the last applied entry. `nodes status` would also report it, but hashes
    /// the whole state for that.
    async fn log_index(&self) -> Result<u64> {
        let mut connection = Connection::open(&self.group.nodes[0]).await?;
        let batch = connection.get_json("Events/ListEvents?newest=true&limit=1").await?;
        batch["next_index"].as_u64().context("ListEvents returned no next_index")
    }

    /// Times the reads of the whole fleet. Those of the CLI include starting it and formatting its table.
    pub(super) async fn reads(&mut self) -> Result<()> {
        for command in READING_COMMANDS {
            let words: Vec<String> =
                command.split(' ').map(|word| word.replace("CLUSTER", &alias(0))).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let took = median_ms(async || {
                let (code, output) = self.group.run(&self.group.endpoints(), &words, 60).await?;
                ensure!(code == 0, "`quorate {command}` exited with {code}: {output}");
                Ok(())
            });
            let took = took.await?;
            let key = command.trim_start_matches('-').replace([' ', '-'], "_").to_lowercase();
            self.figures.add(format!("{key}_ms"), format!("`quorate {command}` (ms)"), took);
        }
        let node = &self.group.nodes[0];
        let (mut first, mut second) = try_join(Connection::open(node), Connection::open(node)).await?;
        let took = median_ms(async || {
            let both = try_join(
                first.get("Topology/ListClusters?figures=true"),
                second.get("Topology/ListProblems"),
            );
            both.await.map(drop)
        });
        self.figures.add("overview_ms", "requests of the web UI's overview (ms)", took.await?);
        Ok(())
    }

    /// Commits many changes that leave the size of the state as it is. If memory and disk use level off, their
    /// peaks in the last quarter are no higher than in the second.
    pub(super) async fn changes(&mut self) -> Result<()> {
        let total = self.args.changes.context("--changes is missing")? as usize;
        let layout = self.servers.layout;
        let body = |n: usize| {
            let target = layout.address(n % CHANGES_IN_FLIGHT, 1).to_string();
            json!({"targets": [target], "tag": "load", "tag_value": n.to_string(), "request_id": format!("change-{n}")})
        };
        let (started, mut samples) = (Instant::now(), Vec::new());
        for sample in 0..SAMPLES {
            let numbers = total * sample / SAMPLES..total * (sample + 1) / SAMPLES;
            self.post_each("Operations/SetTag", numbers, CHANGES_IN_FLIGHT, body).await?;
            samples.push(usage::of_largest(&self.group)?);
        }
        let rate = total as f64 / started.elapsed().as_secs_f64();
        self.figures.add("changes", "changes: number", total);
        self.figures.add("changes_per_s", "changes: commits per second", rate);
        let memory: Vec<f64> = samples.iter().map(|usage| usage.resident_kib / 1024.0).collect();
        let disk: Vec<f64> = samples.iter().map(|usage| usage.disk_kib / 1024.0).collect();
        for (resource, mib) in [("memory", memory), ("disk", disk)] {
            for (name, quarter) in [("second", 1), ("last", 3)] {
                let peak =
                    mib.iter().skip(quarter * SAMPLES / 4).take(SAMPLES / 4).copied().fold(0.0, f64::max);
                let label = format!("changes: {resource} in the {name} quarter (MiB)");
                self.figures.add(format!("changes_{resource}_{name}_quarter_mib"), label, peak);
            }
            self.figures.add_detail(&format!("changes_{resource}_mib"), mib);
        }
        Ok(())
    }

    /// Sends the leader one request for each of `numbers`, over `in_flight` connections.
    async fn post_each(
        &self,
        path: &str,
        numbers: Range<usize>,
        in_flight: usize,
        body: impl Fn(usize) -> Value,
    ) -> Result<()> {
        let leader = self.leader().await?;
        let send_share = async |share: usize| {
            let mut connection = Connection::open(&leader).await?;
            for number in numbers.clone().skip(share).step_by(in_flight) {
                connection.post(path, &body(number)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..in_flight).map(send_share)).await.map(drop)
    }

    /// Restarts all nodes several times, and reports the slowest times.
    pub(super) async fn restart(&mut self) -> Result<()> {
        let mut runs = Vec::new();
        for _ in 0..RESTARTS {
            runs.push(self.restart_once().await?);
            self.wait_healthy().await?;
        }
        let slowest = |at: usize| runs.iter().map(|run| run[at]).fold(0.0, f64::max);
        self.figures.add("restart_serving_s", "restart: serves requests (s)", slowest(0));
        self.figures.add("restart_primaries_s", "restart: has probed every primary (s)", slowest(1));
        self.figures.add("restart_probed_s", "restart: has probed every server (s)", slowest(2));
        Ok(())
    }

    /// Returns the seconds until the nodes serve requests, have probed every primary, and have probed every server.
    async fn restart_once(&self) -> Result<[f64; 3]> {
        self.group.nodes.iter().try_for_each(|node| node.signal(Signal::TERM))?;
        for process in self.group.nodes.iter().filter_map(|node| node.process()) {
            process.wait_end(self.args.timeout()).await?;
        }
        self.servers.request(&Request::ForgetProbed)?;
        let started = Instant::now();
        self.group.nodes.iter().try_for_each(|node| node.launch(self.run_dir))?;
        wait::until("a restarted node to serve a read", self.args.timeout(), async || {
            self.log_index().await.ok()
        })
        .await?;
        let serving_s = started.elapsed().as_secs_f64();
        wait::until("every primary to be probed", self.args.timeout(), async || {
            (self.servers.report().ok()?.probed_primaries >= self.servers.clusters).then_some(())
        })
        .await?;
        let primaries_s = started.elapsed().as_secs_f64();
        wait::until("every server to be probed", self.args.timeout(), async || {
            (self.servers.report().ok()?.probed_servers == self.figures.servers).then_some(())
        })
        .await?;
        Ok([serving_s, primaries_s, started.elapsed().as_secs_f64()])
    }
}

/// Returns the median duration of `read`, in milliseconds.
async fn median_ms(mut read: impl AsyncFnMut() -> Result<()>) -> Result<f64> {
    let mut durations = Vec::new();
    for _ in 0..READ_RUNS {
        let started = Instant::now();
        read().await?;
        durations.push(millis(started.elapsed()));
    }
    Ok(median(durations))
}
