//! Options for opening a node, and the timings of the LAN and WAN profiles.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::error::OpenError;
use super::store::sync::{DurableSync, SyncedByFlush};

/// Raft timings. All nodes of a group must use the same profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// For round trips below about 10 ms: heartbeat 100 ms, election timeout 200-400 ms (a silent leader is
    /// replaced within 0.8 s).
    #[default]
    Lan,
    /// For round trips up to about 100 ms: heartbeat 250 ms, election timeout 1-2 s (a silent leader is
    /// replaced within 2 s).
    Wan,
}

/// PEM files of the node port.
#[derive(Debug, Clone)]
pub struct NodeTls {
    /// The CA certificates that must have issued the peers' certificates.
    pub ca: PathBuf,
    /// This node's certificate, used as both server and client. Its DNS names must include
    /// `node-ID.GROUP.quorate`.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// Options of [`Raft::open`](super::Raft::open).
#[derive(Clone)]
pub struct Options {
    /// This node's id in the group. Ids are never reused.
    pub node_id: u64,
    /// The group's name: 1 to 40 characters from `a-z 0-9 -`, because it is part of DNS names in
    /// certificates.
    pub group: String,
    /// The directory for this node's state. It is created if it does not exist.
    pub data_dir: PathBuf,
    pub profile: Profile,
    /// The node port's certificates; `None` disables TLS.
    pub tls: Option<NodeTls>,
    /// The `HOST:PORT` to which other nodes connect.
    pub node_addr: String,
    /// The `HOST:PORT` to which clients connect.
    pub client_addr: String,
    pub datacenter: Option<String>,
    /// The only nodes with which this node may be initialised, as `ID=HOST:PORT` in the order of their ids.
    /// Empty if there is no such restriction.
    pub peers: Vec<String>,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    /// Number of log entries kept although the snapshot covers them, so that a node that was briefly down can
    /// catch up without a snapshot transfer.
    pub keep_behind_snapshot: u64,
    /// Free disk space, in bytes, that is required to create the directory. A leader should have half of it.
    pub free_bytes_min: u64,
    /// The implementation of disk syncs. Only tests replace it.
    pub sync: Arc<dyn DurableSync>,
}

impl Options {
    /// Returns the defaults: profile `lan`, no TLS, a snapshot every 5,000 entries.
    pub fn new(node_id: u64, group: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Options {
            node_id,
            group: group.into(),
            data_dir: data_dir.into(),
            profile: Profile::Lan,
            tls: None,
            node_addr: String::new(),
            client_addr: String::new(),
            datacenter: None,
            peers: Vec::new(),
            snapshot_every: 5_000,
            keep_behind_snapshot: 2_000,
            free_bytes_min: 64 * 1024 * 1024,
            sync: Arc::new(SyncedByFlush),
        }
    }

    /// Returns the free space with which a node still starts, and leads if no other has more.
    pub(super) fn reserve_bytes(&self) -> u64 {
        self.free_bytes_min / 16
    }

    pub(super) fn check(&self) -> Result<(), OpenError> {
        let bad = |what: String| Err(OpenError::BadOption { what });
        let group = self.group.as_bytes();
        let plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || *byte == b'-';
        if group.is_empty() || group.len() > 40 || !group.iter().all(plain) {
            return bad(format!(
                "group {:?}: the name must be 1 to 40 characters from a-z, 0-9 and '-'",
                self.group
            ));
        }
        if group[0] == b'-' || group[group.len() - 1] == b'-' {
            return bad(format!("group {:?}: the name must not begin or end with '-'", self.group));
        }
        if self.node_id == 0 {
            return bad("node_id 0: nodes are numbered from 1".to_owned());
        }
        if self.snapshot_every == 0 {
            return bad("snapshot_every 0: the value must be at least 1".to_owned());
        }
        Ok(())
    }
}

impl Profile {
    /// Returns the maximum election timeout. The minimum is half of it.
    pub fn election_timeout_max(self) -> Duration {
        Duration::from_millis(match self {
            Profile::Lan => 400,
            Profile::Wan => 2_000,
        })
    }

    /// Returns the timeout after which a proposal's outcome is unknown and a read barrier fails.
    pub fn response_timeout(self) -> Duration {
        self.election_timeout_max() * 5
    }

    /// Returns the interval between the leader's heartbeats.
    pub(super) fn heartbeat_interval(self) -> Duration {
        Duration::from_millis(match self {
            // At 50 ms, heartbeats were about 40 % of an idle leader's cost. At 100 ms, four still fit into the
            // maximum election timeout.
            Profile::Lan => 100,
            Profile::Wan => 250,
        })
    }
}

/// Builds openraft's configuration. Fails only if a constant here breaks one of openraft's rules.
pub(super) fn raft_config(options: &Options) -> Result<Config, OpenError> {
    let max = options.profile.election_timeout_max().as_millis() as u64;
    let backoff = match options.profile {
        Profile::Lan => "50ms 100ms 200ms ...400ms",
        Profile::Wan => "250ms 500ms ...1s",
    };
    let config = Config {
        cluster_name: options.group.clone(),
        heartbeat_interval: options.profile.heartbeat_interval().as_millis() as u64,
        election_timeout_min: max / 2,
        election_timeout_max: max,
        // This timeout covers a whole snapshot. HTTP/2 keep-alive detects a dead connection sooner.
        install_snapshot_timeout: 600_000,
        max_payload_entries: 256,
        replication_lag_threshold: options.snapshot_every.max(options.keep_behind_snapshot),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        max_in_snapshot_log_to_keep: options.keep_behind_snapshot,
        // The default of 1 would mean one purge, and one sync, for each entry.
        purge_batch_size: options.snapshot_every.min(256),
        // openraft requires at least twice the leader lease. The rest is a margin.
        quorum_loss_probe_interval: Some(max * 5 / 2),
        enable_pre_vote: Some(true),
        // A restarted leader must win a new election. openraft's default would let it resume its old term.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        backoff: Some(backoff.to_owned()),
        // `removed_leader_step_down` stays at its default of 150 ms: its type is not exported.
        ..Config::default()
    };
    config.validate().map_err(|error| OpenError::BadOption { what: format!("raft timings: {error}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_are_valid_openraft_configurations() {
        for profile in [Profile::Lan, Profile::Wan] {
            let mut options = Options::new(1, "demo", "/nowhere");
            options.profile = profile;
            let config = raft_config(&options).expect("valid");
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
        }
    }

    #[test]
    fn invalid_group_names_and_node_id_zero_are_rejected() {
        for group in ["", "Demo", "a.b", "-a", "a-", &"x".repeat(41)] {
            assert!(Options::new(1, group, "/nowhere").check().is_err(), "{group:?}");
        }
        assert!(Options::new(1, "demo-1", "/nowhere").check().is_ok());
        assert!(Options::new(0, "demo", "/nowhere").check().is_err());
    }
}
