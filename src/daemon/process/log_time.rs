//! Carries the log time across restarts: compares it with the other nodes, and saves how it relates to this machine's clocks.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::base::{context::NodeContext, group::Reading};
use quorate_proto::node::v1::{LogTimeRequest, LogTimeResponse, peer_client::PeerClient};
use quorate_raft::Raft;

const FILE: &str = "log-time.json";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while this node could not start a term's clock.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The error of the saved time at which the file is written again.
const TOLERANCE_MS: u64 = 500;

/// The log time and this machine's clocks at one moment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Clocks {
    log_ms: u64,
    wall_ms: u64,
    boot_ms: u64,
    boot_id: Option<String>,
}

impl Clocks {
    fn read(node: &NodeContext, log_ms: u64) -> Self {
        let host = &node.ports.host;
        Self {
            log_ms,
            wall_ms: host.wall_ms(),
            boot_ms: host.boottime_ms(),
            boot_id: fs::read_to_string(BOOT_ID).ok(),
        }
    }

    /// Returns the log time at the later moment `now`. The wall clock counts only if the machine has restarted.
    fn presumed_at(&self, now: &Self) -> u64 {
        match self.boot_id.is_some() && self.boot_id == now.boot_id {
            true => self.log_ms.saturating_add(now.boot_ms.saturating_sub(self.boot_ms)),
            false => self.by_wall_clock(now),
        }
    }

    fn by_wall_clock(&self, now: &Self) -> u64 {
        self.log_ms.saturating_add(now.wall_ms.saturating_sub(self.wall_ms))
    }

    fn predicts(&self, now: &Self) -> bool {
        let presumed = [self.presumed_at(now), self.by_wall_clock(now)];
        self.boot_id == now.boot_id && presumed.iter().all(|ms| ms.abs_diff(now.log_ms) <= TOLERANCE_MS)
    }

    fn save(&self, path: &Path) -> io::Result<()> {
        let draft = path.with_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(draft, path)
    }
}

/// Gives the node the time that it has saved, and starts the task that keeps it current. Call it before the node can lead.
pub(super) fn start(raft: &Raft, node: &NodeContext) {
    let Some(path) = raft.database_folder().map(|folder| folder.join(FILE)) else { return };
    // Without the file, this node presumes that no time has passed.
    let saved: Option<Clocks> = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    node.group.presume_log_time(saved.as_ref().map_or(0, |saved| saved.presumed_at(&Clocks::read(node, 0))));
    node.start(keep_current(raft.clone(), node.clone(), path, saved));
}

async fn keep_current(raft: Raft, node: NodeContext, path: PathBuf, mut saved: Option<Clocks>) {
    loop {
        let others = raft.membership().voters.into_iter().filter(|voter| *voter != raft.node_id());
        join_all(others.map(|voter| timeout(TIMEOUT, ask(&raft, &node, voter)))).await;
        let reading = node.group.log_time_reading();
        let now = Clocks::read(&node, reading.now_ms);
        if reading.presumed_ms.is_none() && saved.as_ref().is_none_or(|saved| !saved.predicts(&now)) {
            let (path, clocks) = (path.clone(), now.clone());
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || clocks.save(&path)).await {
                tracing::warn!(%error, "could not save the log time; a restart of all nodes may lengthen downtimes");
            }
            saved = Some(now);
        }
        sleep(if node.group.knows_log_time() { INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

async fn ask(raft: &Raft, node: &NodeContext, voter: u64) {
    let Ok(channel) = raft.peer_channel(voter) else { return };
    let Ok(response) = PeerClient::new(channel).log_time(LogTimeRequest {}).await else { return };
    let LogTimeResponse { entry_ms, now_ms, presumed_ms } = response.into_inner();
    node.group.record_log_time_of(voter, Reading { entry_ms, now_ms, presumed_ms });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_counts_only_across_a_restart_of_the_machine() {
        let clocks =
            |wall_ms, boot_ms, id: &str| Clocks { log_ms: 1_000, wall_ms, boot_ms, boot_id: Some(id.into()) };
        let saved = clocks(500_000, 20_000, "a");
        assert_eq!(saved.presumed_at(&clocks(9_000_000, 25_000, "a")), 6_000);
        assert_eq!(saved.presumed_at(&clocks(560_000, 3_000, "b")), 61_000);
        assert_eq!(saved.presumed_at(&clocks(0, 3_000, "b")), 1_000);
        assert!(saved.predicts(&Clocks { log_ms: 6_000, ..clocks(505_000, 25_000, "a") }));
        assert!(
            !saved.predicts(&Clocks { log_ms: 6_000, ..clocks(905_000, 25_000, "a") }),
            "the wall clock has jumped"
        );
    }
}
