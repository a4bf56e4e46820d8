//! `/metrics`, as Prometheus reads them. The number of series of a cluster does not depend on its servers; what passes the bound of
//! clusters is counted, not listed. Names and units: docs/monitoring.md.

mod phases;

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    extract::State as Extracted,
    http::{HeaderName, header},
};
use tokio::time::Instant;

pub use self::phases::{Phases, follow};
use super::Inside;
use crate::{
    api::backend::{Backend, LiveServer, ProblemView, look},
    core::{
        analysis::{Severity, observation::AttemptEnd},
        replicated::State,
        structure::Cluster,
    },
    model::server::ClusterId,
    wire::metrics::{CONTENT_TYPE, Scrape},
};

/// Clusters that have series of their own.
const CLUSTERS_MOST: usize = 5_000;
/// Whoever asks again within this gets the same.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// After so many clusters others are served, too.
const BREATH: usize = 50;

/// What the node knows of itself, and the API does not.
#[derive(Debug, Clone, Default)]
pub struct Gauges {
    /// Raft's term.
    pub term: u64,
    /// Newest entry of its log, and newest one applied here.
    pub log_index: u64,
    /// See `log_index`.
    pub applied: u64,
    /// Entries that each other node lacks, as the leader knows.
    pub peers_lack: Vec<(u64, u64)>,
    /// Syncs to disk, the last one and the slowest, seconds.
    pub syncs: Option<(u64, f64, f64)>,
    /// By how much the node's own thread was late, at the worst of late, seconds.
    pub late_s: f64,
    /// When the certificates of each port end, Unix seconds.
    pub certificates: Vec<(&'static str, u64)>,
    /// Bytes that are free where the state lives.
    pub disk_free: Option<u64>,
}

/// Tells them; it may look at the disk.
pub type Gauge = Arc<dyn Fn() -> Gauges + Send + Sync>;

/// The last answer.
#[derive(Default)]
pub struct Last(Mutex<Option<(Instant, String)>>);

/// Answers them.
pub(super) async fn show(
    Extracted(inside): Extracted<Arc<Inside>>,
) -> ([(HeaderName, &'static str); 1], String) {
    let kind = [(header::CONTENT_TYPE, CONTENT_TYPE)];
    let last = || inside.last.0.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((at, text)) = &*last()
        && at.elapsed() < KEPT_FOR
    {
        return (kind, text.clone());
    }
    let mut text = Scrape::default();
    let gauge = inside.gauge.clone();
    if let Ok(gauges) = tokio::task::spawn_blocking(move || gauge()).await {
        of_node(&mut text, inside.node.as_ref(), &gauges);
    }
    of_clusters(&mut text, inside.node.as_ref()).await;
    look(inside.node.as_ref(), |state| {
        inside.phases.lock().unwrap_or_else(PoisonError::into_inner).track_clusters(state);
    });
    inside.phases.lock().unwrap_or_else(PoisonError::into_inner).tell(&mut text);
    let text = text.into_text();
    *last() = Some((Instant::now(), text.clone()));
    (kind, text)
}

fn of_node(text: &mut Scrape, node: &dyn Backend, gauges: &Gauges) {
    let leader = *node.leader().borrow();
    let flag = |is: bool| f64::from(u8::from(is));
    let mut gauge = |name: &'static str, help: &'static str, value: f64| text.gauge(name, help, &[], value);
    gauge("quorate_node_has_leader", "Whether this node knows a leader.", flag(leader.is_some()));
    gauge("quorate_node_is_leader", "Whether this node leads.", flag(leader == Some(node.node_id())));
    gauge("quorate_raft_term", "Raft's term.", gauges.term as f64);
    gauge("quorate_raft_log_index", "Newest entry of this node's log.", gauges.log_index as f64);
    gauge("quorate_raft_applied_index", "Newest entry that is applied here.", gauges.applied as f64);
    gauge(
        "quorate_node_lateness_seconds",
        "By how much this node's own work was late, at the worst of the last minute.",
        gauges.late_s,
    );
    if let Some(free) = gauges.disk_free {
        gauge("quorate_data_free_bytes", "Room where this node's state lives.", free as f64);
    }
    if let Some((count, last_s, most_s)) = gauges.syncs {
        gauge("quorate_raft_sync_last_seconds", "How long the last sync to disk took.", last_s);
        gauge("quorate_raft_sync_max_seconds", "The slowest sync to disk since the start.", most_s);
        text.counter("quorate_raft_syncs_total", "Syncs of the log to disk.", &[], count);
    }
    for (peer, lacks) in &gauges.peers_lack {
        let help = "Entries of the log that another node lacks, as the leader knows.";
        text.gauge("quorate_raft_peer_lag_entries", help, &[("node", &peer.to_string())], *lacks as f64);
    }
    for (port, end) in &gauges.certificates {
        let help = "When a port's certificate ends, Unix time.";
        text.gauge("quorate_certificate_end_timestamp_seconds", help, &[("port", port)], *end as f64);
    }
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    text.gauge("quorate_build_info", "The program that runs.", &version, 1.0);
    let (enabled, clusters) = look(node, |state| (state.recoveries_switch.enabled, state.clusters.len()));
    text.gauge("quorate_recoveries_enabled", "Whether automatic recoveries are on.", &[], flag(enabled));
    text.gauge("quorate_clusters", "Clusters in the care of the group.", &[], clusters as f64);
}

async fn of_clusters(text: &mut Scrape, node: &dyn Backend) {
    let ids: Vec<ClusterId> =
        look(node, |state| state.clusters.keys().take(CLUSTERS_MOST).cloned().collect());
    let mut probes_late_ms = 0;
    for (n, id) in ids.iter().enumerate() {
        if n % BREATH == BREATH - 1 {
            tokio::task::yield_now().await;
        }
        let (live, problems) = (node.live(id), node.problems(id));
        look(node, |state| {
            let Some(cluster) = state.clusters.get(id) else { return };
            let name = cluster.alias.as_ref().unwrap_or(&id.0);
            of_cluster(text, state, cluster, name, &live);
            of_problems(text, name, &problems);
            probes_late_ms = live.iter().fold(probes_late_ms, |most, (server, live)| {
                let interval = match cluster.primary.as_ref() == Some(server) {
                    true => state.policy_of(id).primary_probe_interval_ms,
                    false => state.policy_of(id).replica_probe_interval_ms,
                };
                let age = live.last_attempt.as_ref().map_or(0, |(_, age)| *age);
                most.max(age.saturating_sub(interval))
            });
        });
    }
    let help = "By how much the look at some server that is most overdue is late.";
    text.gauge("quorate_probe_lateness_seconds", help, &[], probes_late_ms as f64 / 1_000.0);
}

fn of_cluster(
    text: &mut Scrape,
    state: &State,
    cluster: &Cluster,
    name: &str,
    live: &std::collections::BTreeMap<crate::model::server::ServerId, LiveServer>,
) {
    let flag = |is: bool| f64::from(u8::from(is));
    let answers =
        |live: &LiveServer| live.last_attempt.as_ref().is_some_and(|(end, _)| *end == AttemptEnd::Answered);
    let up = cluster.primary.as_ref().and_then(|primary| live.get(primary)).is_some_and(answers);
    let lags = cluster.members.values().filter_map(|member| {
        let (facts, _) = live.get(&member.server)?.facts.as_ref()?;
        cluster.channel_of(member, facts)?.lag_s
    });
    let lag = lags.max();
    let of = [("cluster", name)];
    let mut gauge =
        |metric: &'static str, help: &'static str, value: f64| text.gauge(metric, help, &of, value);
    gauge("quorate_cluster_primary_up", "Whether the primary answers this node.", flag(up));
    gauge("quorate_cluster_primary_epoch", "Counts the changes of the primary.", cluster.epoch as f64);
    gauge("quorate_cluster_servers", "Members.", cluster.members.len() as f64);
    gauge(
        "quorate_cluster_servers_up",
        "Members that answer this node.",
        cluster.members.keys().filter(|server| live.get(*server).is_some_and(answers)).count() as f64,
    );
    if let Some(lag) = lag {
        let help = "How far behind the last of the replicas is, as it says.";
        gauge("quorate_cluster_replica_lag_seconds", help, lag as f64);
    }
    let help = "Whether a completed recovery keeps another one from beginning.";
    gauge("quorate_cluster_blocked", help, flag(state.blocked(&cluster.id)));
    let help = "Whether a recovery or switchover runs.";
    gauge("quorate_cluster_recovery_running", help, flag(cluster.slot.is_some()));
    let help = "Whether automatic recoveries of this cluster are on.";
    gauge("quorate_cluster_recoveries_enabled", help, flag(cluster.recoveries.enabled));
}

/// One series for each code that there is, with the number of servers it concerns.
fn of_problems(text: &mut Scrape, cluster: &str, problems: &[ProblemView]) {
    let mut counted = std::collections::BTreeMap::<(String, &str), u32>::new();
    for problem in problems {
        let severity = match problem.severity {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Info => "info",
        };
        *counted.entry((problem.code.to_string(), severity)).or_default() += 1;
    }
    for ((code, severity), count) in counted {
        let help = "Problems that this node sees, by code: docs/problems.md has each.";
        let labels = [("cluster", cluster), ("code", &code), ("severity", severity)];
        text.gauge("quorate_cluster_problems", help, &labels, f64::from(count));
    }
}
