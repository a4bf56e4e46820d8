//! The phases in which the leader lacks CPU time: it is stopped briefly, or gets only a part of a core.

use super::{Fleet, failures::Failovers, http::Connection, list, usage};
use crate::{node::Node, wait};
use anyhow::Result;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

const STALL: Duration = Duration::from_millis(300);
/// The period of the CPU quota, which is also the default of a cgroup.
const QUOTA_PERIOD: Duration = Duration::from_millis(100);
/// Interval at which the CPU time of a throttled node is read.
const QUOTA_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// The most primaries that are killed in each of these phases.
const KILLED_MAX: usize = 10;

impl Fleet<'_> {
    /// Stops the leader once at rest, and once while its recoveries are changing servers.
    pub(super) async fn stall(&mut self) -> Result<()> {
        let (leader, window) = (self.leader().await?, self.args.window());
        let at_start = self.servers.report()?.logins;
        tokio::time::sleep(window).await;
        let at_stall = self.servers.report()?.logins;
        stop_briefly(&leader).await?;
        tokio::time::sleep(window - STALL).await;
        let (seconds, at_end) = (self.args.seconds, self.servers.report()?.logins);
        let label = |when| format!("stopped 300 ms: logins in the {seconds} s {when}");
        self.figures.add("stall_logins_before", label("before"), at_stall - at_start);
        self.figures.add("stall_logins_after", label("after"), at_end - at_stall);

        let (clusters, leader) = (self.clusters_to_kill().await?, self.leader().await?);
        let stops_before = self.servers.report()?.replication_stops;
        let outage = self.kill_primaries(clusters.clone(), false).await?;
        wait::every(
            Duration::from_millis(1),
            "a recovery to stop a replica",
            self.args.timeout(),
            async || (self.servers.report().ok()?.replication_stops > stops_before).then_some(()),
        )
        .await?;
        stop_briefly(&leader).await?;
        let failovers = self.await_failovers(outage).await?;
        self.add_failovers("stall", "stopped 300 ms", &failovers);
        self.restart_primaries(clusters, &failovers).await
    }

    /// Limits the leader's CPU time, measures how its probing adapts, and then kills primaries.
    pub(super) async fn throttle(&mut self) -> Result<()> {
        let (clusters, leader) = (self.clusters_to_kill().await?, self.leader().await?);
        let quota = CpuQuota::apply(leader.clone(), QUOTA_PERIOD * self.args.cpu_percent / 100);
        tokio::time::sleep(self.args.window()).await;
        let before = self.servers.report()?;
        tokio::time::sleep(self.args.window()).await;
        let after = self.servers.report()?;
        let listed = Connection::open(&leader).await?.get_json("Topology/ListProblems").await?;
        let codes: BTreeSet<&str> =
            list(&listed["problems"]).iter().filter_map(|p| p["code"].as_str()).collect();

        let label = format!("{} % of a core", self.args.cpu_percent);
        let seconds = (after.at_ms - before.at_ms) / 1000.0;
        let primaries = self.servers.clusters;
        for (role, servers, probes) in [
            ("primary", primaries, after.primary_probes - before.primary_probes),
            ("replica", self.figures.servers - primaries, after.replica_probes - before.replica_probes),
        ] {
            let interval_ms = 1000.0 * seconds * (servers as f64 * self.args.nodes as f64) / probes as f64;
            let label = format!("{label}: {role} probe interval (ms)");
            self.figures.add(format!("throttle_{role}_interval_ms"), label, interval_ms);
        }
        let logins = (after.logins - before.logins) as f64 / seconds / self.args.nodes as f64;
        self.figures.add("throttle_logins_per_s", format!("{label}: logins per second and node"), logins);
        let is_reported = codes.contains(OVERLOAD_CODE);
        self.figures.add("throttle_reported", format!("{label}: reports its overload"), is_reported);
        self.figures.add_detail("throttle_problems", codes.into_iter().collect::<Vec<_>>());

        let outage = self.kill_primaries(clusters.clone(), false).await?;
        let failovers = self.await_failovers(outage).await?;
        self.add_failovers("throttle", &label, &failovers);
        drop(quota);
        self.restart_primaries(clusters, &failovers).await
    }

    async fn clusters_to_kill(&self) -> Result<Range<usize>> {
        self.spare_clusters(KILLED_MAX.min(self.servers.clusters / 10)).await
    }

    fn add_failovers(&mut self, key: &str, label: &str, failovers: &Failovers) {
        let Failovers { published, last_published_ms, cancelled, .. } = *failovers;
        let figures = &mut self.figures;
        figures.add(format!("{key}_published"), format!("{label}: new primaries published"), published);
        figures.add(format!("{key}_ms"), format!("{label}: last one published (ms)"), last_published_ms);
        figures.add(format!("{key}_cancelled"), format!("{label}: cancelled recoveries"), cancelled);
    }
}

/// The code of the problem with which a node reports that it probes replicas less often.
const OVERLOAD_CODE: &str = "NodeOverloaded";

async fn stop_briefly(node: &Node) -> Result<()> {
    node.signal(Signal::STOP)?;
    tokio::time::sleep(STALL).await;
    node.signal(Signal::CONT)
}

/// A limit on a node's CPU time that works like a cgroup's `cpu.max`, but needs no privileges: a node that
/// has used its quota is stopped until the period ends. Dropping this lifts the limit.
struct CpuQuota {
    lifted: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl CpuQuota {
    fn apply(node: Arc<Node>, quota: Duration) -> CpuQuota {
        let lifted = Arc::new(AtomicBool::new(false));
        let is_lifted = lifted.clone();
        let thread = std::thread::spawn(move || {
            let mut allowed = usage::cpu_time(&node)?;
            while !is_lifted.load(Ordering::Relaxed) {
                let period_end = Instant::now() + QUOTA_PERIOD;
                // Time used beyond the quota is taken from the next period. Unused time is not saved.
                allowed = allowed.min(usage::cpu_time(&node)?) + quota;
                while Instant::now() < period_end && usage::cpu_time(&node)? < allowed {
                    sleep(QUOTA_POLL_INTERVAL);
                }
                if let Some(rest) = period_end.checked_duration_since(Instant::now()) {
                    node.signal(Signal::STOP)?;
                    sleep(rest);
                    node.signal(Signal::CONT)?;
                }
            }
            Ok(())
        });
        CpuQuota { lifted, thread: Some(thread) }
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        self.lifted.store(true, Ordering::Relaxed);
        // The thread fails only if the node has exited, which the phase detects anyway.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
