//! `/metrics` in the Prometheus text format. With `?servers=false`, the number of series per cluster does not depend
//! on its number of servers. Clusters beyond a limit are counted but have no series of their own. See docs/deploy/monitoring.md
//! for names and units.

mod phases;
mod servers;

use std::{
    sync::{Arc, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    body::Bytes,
    extract::{Query, State as Extracted},
    http::{HeaderName, header},
};
use tokio::time::Instant;

pub use self::phases::{Phases, follow};
use super::HttpState;
use quorate_api::{
    backend::{Backend, LiveServer, ProblemView, read_state},
    unmet_conditions,
};
use quorate_core::{
    analysis::{Code, Severity, observation::ProbeResult},
    plan::readiness::{Readiness, assessment::Writes},
    replicated::{State, drill::Drill},
    structure::Cluster,
};
use quorate_model::server::ClusterId;
use quorate_wire::{
    metrics::{CONTENT_TYPE, Scrape, unix_seconds},
    server_certificates,
};

/// Maximum number of clusters that have their own series.
const MAX_CLUSTERS: usize = 5_000;
/// How long a rendered response is reused.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The scrape yields to other requests after this many clusters.
const CLUSTERS_PER_YIELD: usize = 50;

/// Measurements of the node itself, which the API backend does not provide.
#[derive(Debug, Clone, Default)]
pub struct Gauges {
    /// The current Raft term.
    pub term: u64,
    /// Index of the last entry in this node's Raft log.
    pub log_index: u64,
    /// Index of the last entry that this node has applied.
    pub applied: u64,
    /// For each peer, its node id and the number of entries it is behind. Only the leader knows this.
    pub peers_lack: Vec<(u64, u64)>,
    /// Disk syncs of the log: their count, and the duration in seconds of the last and of the slowest.
    pub syncs: Option<(u64, f64, f64)>,
    /// The longest recent scheduling delay of the node's main thread, in seconds.
    pub late_s: f64,
    /// For each port, its name and the expiry of its certificate in Unix seconds.
    pub certificates: Vec<(&'static str, u64)>,
    /// Free bytes on the file system of the data directory.
    pub disk_free: Option<u64>,
}

/// A function that returns the current [`Gauges`]. It may block on disk I/O.
pub type Gauge = Arc<dyn Fn() -> Gauges + Send + Sync>;

/// The last rendered responses, with and without the servers' series. Scrapes that arrive together render once.
#[derive(Default)]
pub struct ScrapeCache {
    without_servers: Rendered,
    whole: Rendered,
}

#[derive(Default)]
struct Rendered(tokio::sync::Mutex<Option<(Instant, Bytes)>>);

impl Rendered {
    async fn get(&self, render: impl Future<Output = Bytes>) -> Bytes {
        let mut last = self.0.lock().await;
        match last.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            Some((_, text)) => text.clone(),
            None => {
                let text = render.await;
                last.insert((Instant::now(), text)).1.clone()
            }
        }
    }
}

/// Handles `/metrics`.
pub(super) async fn handle(
    Extracted(http): Extracted<Arc<HttpState>>,
    Query(options): Query<Vec<(String, String)>>,
) -> ([(HeaderName, &'static str); 1], Bytes) {
    let ScrapeCache { without_servers: short, whole } = &http.last_scrape;
    let text = match options.iter().any(|(name, value)| name == "servers" && value == "false") {
        true => short.get(async { without_servers(&http).await.into() }).await,
        false => {
            let render = async {
                without_servers(&http).await + &servers::collect(http.node.as_ref()).await.into_text()
            };
            whole.get(async { render.await.into() }).await
        }
    };
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text)
}

async fn without_servers(http: &HttpState) -> String {
    let mut text = collect(http.node.as_ref(), http.gauge.clone()).await;
    read_state(http.node.as_ref(), |state| {
        http.phases.lock().unwrap_or_else(PoisonError::into_inner).track_clusters(state);
    });
    http.phases.lock().unwrap_or_else(PoisonError::into_inner).write_metrics(&mut text);
    text.into_text()
}

/// Returns the current values of the node and its clusters, without the histograms of recoveries.
pub async fn collect(node: &dyn Backend, gauge: Gauge) -> Scrape {
    let mut text = Scrape::default();
    if let Ok(gauges) = tokio::task::spawn_blocking(move || gauge()).await {
        write_node_metrics(&mut text, node, &gauges);
    }
    write_clusters_metrics(&mut text, node).await;
    text
}

fn write_node_metrics(text: &mut Scrape, node: &dyn Backend, gauges: &Gauges) {
    let leader = *node.leader().borrow();
    let flag = |is: bool| f64::from(u8::from(is));
    let mut gauge = |name: &'static str, help: &'static str, value: f64| text.gauge(name, help, &[], value);
    gauge("quorate_node_has_leader", "Whether this node knows a leader.", flag(leader.is_some()));
    gauge(
        "quorate_node_is_leader",
        "Whether this node is the Raft leader.",
        flag(leader == Some(node.node_id())),
    );
    gauge("quorate_raft_term", "Current Raft term.", gauges.term as f64);
    gauge(
        "quorate_raft_log_index",
        "Index of the last entry in this node's Raft log.",
        gauges.log_index as f64,
    );
    gauge(
        "quorate_raft_applied_index",
        "Index of the last Raft entry applied on this node.",
        gauges.applied as f64,
    );
    gauge(
        "quorate_node_lateness_seconds",
        "Longest scheduling delay of this node in the last minute.",
        gauges.late_s,
    );
    let problems = node.node_problems();
    let has = |code: Code| flag(problems.iter().any(|problem| problem.code == code));
    gauge(
        "quorate_node_overloaded",
        "Whether this node lacks CPU time and probes replicas less often.",
        has(Code::NodeOverloaded),
    );
    gauge(
        "quorate_node_out_of_resources",
        "Whether this node has run out of open files, local ports or socket memory.",
        has(Code::NodeOutOfResources),
    );
    gauge(
        "quorate_node_store_behind",
        "Whether this node reports a store that may name a former primary.",
        has(Code::FailingSink),
    );
    gauge(
        "quorate_raft_followers_without_log",
        "Number of nodes that respond to this leader but do not hold the Raft log.",
        node.log_health().followers_without_log.len() as f64,
    );
    if let Some(free) = gauges.disk_free {
        gauge("quorate_data_free_bytes", "Free space on the file system of the data directory.", free as f64);
    }
    if let Some((count, last_s, max_s)) = gauges.syncs {
        gauge("quorate_raft_sync_last_seconds", "How long the last sync to disk took.", last_s);
        gauge(
            "quorate_raft_sync_max_seconds",
            "Duration of the slowest sync to disk since the node started.",
            max_s,
        );
        text.counter("quorate_raft_syncs_total", "Syncs of the log to disk.", &[], count);
    }
    for (peer, lag) in &gauges.peers_lack {
        let help = "Number of Raft entries that a peer is behind, as known to the leader.";
        text.gauge("quorate_raft_peer_lag_entries", help, &[("node", &peer.to_string())], *lag as f64);
    }
    for (port, expiry) in &gauges.certificates {
        let help = "Expiry of a port's certificate, in Unix time.";
        text.gauge("quorate_certificate_end_timestamp_seconds", help, &[("port", port)], *expiry as f64);
    }
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    text.gauge("quorate_build_info", "Version of the running Quorate binary.", &version, 1.0);
    let (enabled, clusters) =
        read_state(node, |state| (state.recoveries_switch.enabled, state.clusters.len()));
    text.gauge("quorate_recoveries_enabled", "Whether automatic recoveries are on.", &[], flag(enabled));
    text.gauge("quorate_clusters", "Number of clusters that the group manages.", &[], clusters as f64);
}

async fn write_clusters_metrics(text: &mut Scrape, node: &dyn Backend) {
    let ids: Vec<ClusterId> =
        read_state(node, |state| state.clusters.keys().take(MAX_CLUSTERS).cloned().collect());
    let mut probes_late_ms = 0;
    for (n, id) in ids.iter().enumerate() {
        if n % CLUSTERS_PER_YIELD == CLUSTERS_PER_YIELD - 1 {
            tokio::task::yield_now().await;
        }
        let (live, problems) = (node.live(id), node.recent_problems(id));
        let (readiness, (writes, _)) = (node.readiness(id), node.writes(id));
        read_state(node, |state| {
            let Some(cluster) = state.clusters.get(id) else { return };
            let name = cluster.alias.as_ref().unwrap_or(&id.0);
            write_cluster_metrics(text, state, cluster, name, &live);
            write_problem_metrics(text, name, &problems);
            write_assessment_metrics(text, name, &writes);
            readiness.iter().for_each(|readiness| write_readiness_metrics(text, name, readiness));
            probes_late_ms = live.iter().fold(probes_late_ms, |worst, (server, live)| {
                let interval = match cluster.primary.as_ref() == Some(server) {
                    true => state.policy_of(id).primary_probe_interval_ms,
                    false => state.policy_of(id).replica_probe_interval_ms,
                };
                let age = live.last_attempt.as_ref().map_or(0, |(_, age)| *age);
                worst.max(age.saturating_sub(interval))
            });
        });
    }
    let help = "Delay of the most overdue server probe.";
    text.gauge("quorate_probe_lateness_seconds", help, &[], probes_late_ms as f64 / 1_000.0);
}

fn write_cluster_metrics(
    text: &mut Scrape,
    state: &State,
    cluster: &Cluster,
    name: &str,
    live: &std::collections::BTreeMap<quorate_model::server::ServerId, LiveServer>,
) {
    let flag = |is: bool| f64::from(u8::from(is));
    let is_reachable =
        |live: &LiveServer| live.last_attempt.as_ref().is_some_and(|(end, _)| *end == ProbeResult::Answered);
    let up = cluster.primary.as_ref().and_then(|primary| live.get(primary)).is_some_and(is_reachable);
    let lags = cluster.members.values().filter_map(|member| {
        let (facts, _) = live.get(&member.server)?.facts.as_ref()?;
        cluster.channel_of(member, facts)?.lag_s
    });
    let lag = lags.max();
    let labels = [("cluster", name)];
    let mut gauge =
        |metric: &'static str, help: &'static str, value: f64| text.gauge(metric, help, &labels, value);
    gauge("quorate_cluster_primary_up", "Whether this node can reach the primary.", flag(up));
    gauge(
        "quorate_cluster_primary_epoch",
        "Primary epoch, which increases with every change of primary.",
        cluster.epoch as f64,
    );
    gauge("quorate_cluster_servers", "Number of servers in the cluster.", cluster.members.len() as f64);
    gauge(
        "quorate_cluster_servers_up",
        "Number of servers in the cluster that this node can reach.",
        cluster.members.keys().filter(|server| live.get(*server).is_some_and(is_reachable)).count() as f64,
    );
    if let Some(lag) = lag {
        let help = "Highest replication lag that a replica of the cluster reports.";
        gauge("quorate_cluster_replica_lag_seconds", help, lag as f64);
    }
    if let Some(expiry) = cluster
        .members
        .values()
        .filter_map(|member| server_certificates::expiry(&member.address.to_string()))
        .min()
    {
        let help = "Earliest expiry of the servers' certificates, in Unix time. Absent without TLS.";
        gauge("quorate_cluster_certificate_end_timestamp_seconds", help, unix_seconds(expiry));
    }
    let help = "Whether the cooldown after a recovery blocks the next automatic recovery.";
    gauge("quorate_cluster_blocked", help, flag(state.blocked(&cluster.id)));
    let help = "Whether the cluster has semi-sync, but does not meet a condition of the guarantee.";
    gauge("quorate_cluster_conditional", help, flag(!unmet_conditions(state, cluster, live).is_empty()));
    let help = "Whether a recovery or switchover is running.";
    gauge("quorate_cluster_recovery_running", help, flag(cluster.active_recovery.is_some()));
    let help = "Whether automatic recoveries of this cluster are on.";
    gauge("quorate_cluster_recoveries_enabled", help, flag(cluster.recoveries.enabled));
    let Some(history) = state.drills.finished.get(&cluster.id) else { return };
    let help = "Whether the cluster's last drill failed.";
    gauge("quorate_cluster_drill_failed", help, flag(history.drills.back().is_some_and(Drill::has_failed)));
    if let Some(passed_ms) = history.last_passed_wall_ms {
        let age = (UNIX_EPOCH + Duration::from_millis(passed_ms)).elapsed().unwrap_or_default();
        let help = "Time since the last drill that passed. Absent until a drill has passed.";
        gauge("quorate_cluster_drill_age_seconds", help, age.as_secs() as f64);
    }
}

fn write_assessment_metrics(text: &mut Scrape, cluster: &str, writes: &Writes) {
    let (flag, labels) = (|is: bool| f64::from(u8::from(is)), [("cluster", cluster)]);
    let help =
        "Whether this node sees that the cluster takes writes. Absent while it is read-only by request.";
    if !matches!(writes, Writes::ReadOnlyByRequest(_)) {
        text.gauge("quorate_cluster_writes_work", help, &labels, flag(*writes == Writes::Working));
    }
    let help = "Whether writes are down, and will stay down until an operator acts.";
    let needs_operator = matches!(writes, Writes::Down(outage) if outage.waiting_for.is_none());
    text.gauge("quorate_cluster_needs_operator", help, &labels, flag(needs_operator));
}

fn write_readiness_metrics(text: &mut Scrape, cluster: &str, readiness: &Readiness) {
    let (flag, answer) = (|is: bool| f64::from(u8::from(is)), &readiness.primary_loss);
    let help = "Whether the primary would be replaced automatically if it died now.";
    text.gauge("quorate_cluster_failover_ready", help, &[("cluster", cluster)], flag(answer.is_ready()));
    for obstacle in &answer.obstacles {
        let help = "Reasons why the primary would not be replaced. Absent while it would.";
        let severity = severity_label(answer.severity(obstacle));
        let labels = [("cluster", cluster), ("reason", obstacle.cause.reason()), ("severity", severity)];
        text.gauge("quorate_cluster_failover_obstacles", help, &labels, 1.0);
    }
    if let Some((_, answer)) = &readiness.datacenter_loss {
        let help = "Whether the primary would be replaced if its datacenter were lost. Absent within one datacenter.";
        let ready = flag(answer.is_ready());
        text.gauge("quorate_cluster_datacenter_failover_ready", help, &[("cluster", cluster)], ready);
    }
}

fn severity_label(severity: Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Info => "info",
    }
}

/// Writes one series per current problem code, whose value is the number of problems with that code.
fn write_problem_metrics(text: &mut Scrape, cluster: &str, problems: &[ProblemView]) {
    let mut counted = std::collections::BTreeMap::<(String, &str), u32>::new();
    for problem in problems {
        *counted.entry((problem.code.to_string(), severity_label(problem.severity))).or_default() += 1;
    }
    for ((code, severity), count) in counted {
        let help = "Problems that this node detects, by code. See docs/problems.md.";
        let labels = [("cluster", cluster), ("code", &code), ("severity", severity)];
        text.gauge("quorate_cluster_problems", help, &labels, f64::from(count));
    }
}
