//! The node's own metrics: event loop delay, Raft log, certificate expiry and disk space.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::{Instant, sleep};

use quorate_config as config;
use quorate_raft::Raft;
use quorate_web::metrics::{Gauge, Gauges};

/// Interval at which the event loop's delay is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Length of the window over which the maximum delay is kept.
const WINDOW: Duration = Duration::from_secs(60);

/// Returns the function that collects this node's metrics. Call it on the runtime of the node's tasks,
/// because it measures that runtime's delay.
pub fn collector(raft: &Raft, data_dir: PathBuf, client_cert: Option<PathBuf>) -> Gauge {
    let max_delay_us = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    tokio::spawn(sample_event_loop_delay(max_delay_us.clone()));
    let raft = raft.clone();
    Arc::new(move || {
        let status = raft.status();
        let newest = status.last_log.unwrap_or_default();
        let peer_lag =
            status.peers.iter().filter_map(|(id, peer)| Some((*id, newest.saturating_sub(peer.matched?))));
        let unix = |end: SystemTime| end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let node_expiry = raft.certificate_expires().map(|end| ("node", unix(end)));
        let client_expiry = client_cert.as_deref().and_then(config::certificate_ends);
        let disk = rustix::fs::statvfs(&data_dir).ok();
        let seconds = |micros: u64| micros as f64 / 1e6;
        Gauges {
            term: status.leadership.term,
            log_index: newest,
            applied: status.applied.unwrap_or_default(),
            peers_lack: peer_lag.collect(),
            syncs: raft.sync_stats().map(|s| (s.count, seconds(s.last_us), seconds(s.max_us))),
            late_s: max_delay_us
                .iter()
                .map(|max_delay_us| max_delay_us.load(Ordering::Relaxed))
                .max()
                .map_or(0.0, seconds),
            certificates: node_expiry
                .into_iter()
                .chain(client_expiry.map(|end| ("client", unix(end))))
                .collect(),
            disk_free: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
        }
    })
}

/// Records the maximum timer delay of the current and the previous window, in microseconds.
async fn sample_event_loop_delay(max_delay_us: Arc<[AtomicU64; 2]>) {
    let mut window_start = Instant::now();
    loop {
        let due = Instant::now() + SAMPLE_INTERVAL;
        sleep(SAMPLE_INTERVAL).await;
        let delay_us = u64::try_from(due.elapsed().as_micros()).unwrap_or(u64::MAX);
        if window_start.elapsed() >= WINDOW {
            window_start = Instant::now();
            max_delay_us[1].store(max_delay_us[0].swap(0, Ordering::Relaxed), Ordering::Relaxed);
        }
        max_delay_us[0].fetch_max(delay_us, Ordering::Relaxed);
    }
}
