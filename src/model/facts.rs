//! The facts that one probe reads from one server. A value that was not read is `None`, never false or zero.

use serde::{Deserialize, Serialize};

use super::{
    address::Address,
    gtid::GtidSet,
    inventory::FiltersAndEvents,
    lag::LagBy,
    ownership::OwnershipMarker,
    server::{Flavor, Identity, ReplicationGroup, Version},
};

/// Returns whether two start times, in Unix seconds, describe the same start of a server. A start time is the
/// server's clock minus its uptime, and the two tick at different moments, so small differences are
/// tolerated.
pub fn is_same_start(one: u64, other: u64) -> bool {
    one.abs_diff(other) <= 2
}

/// The uptime, in seconds, from which a restart is certain to be detected by [`is_same_start`]. That function
/// tolerates two seconds, each of the two start times may be off by almost one, and a second may pass between
/// reading the clock and the uptime.
pub const RESTART_DETECTABLE_UPTIME_S: u64 = 5;

/// The result of one completed probe of a server. Fields marked "inventory only" are read by a full inventory
/// (a more thorough probe, once per `inventory_interval_ms`), not by every probe.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServerFacts {
    pub identity: Identity,
    pub version: Version,
    /// The server's start time in Unix seconds: its clock minus its uptime. It jitters by a second (see
    /// [`is_same_start`]).
    pub started_at_s: Option<u64>,
    /// `Uptime`. In a prober's readings it falls only at a restart, and stands still after the clock was set back.
    pub uptime_s: Option<u64>,
    /// The address that the server advertises: `@@report_host`:`@@report_port` if set, otherwise
    /// `@@hostname`:`@@port`.
    pub reports_as: Option<Address>,
    /// `@@read_only`.
    pub read_only: bool,
    /// `@@super_read_only` (MySQL).
    pub super_read_only: Option<bool>,
    /// `@@offline_mode` (MySQL).
    pub offline_mode: Option<bool>,
    /// MySQL: `@@gtid_mode` is `ON`. MariaDB: always true.
    pub gtid_on: bool,
    /// MySQL: `@@gtid_executed`. MariaDB: `@@gtid_binlog_state` merged with `@@gtid_slave_pos`, except where the
    /// binlog shows that the latter counts unapplied transactions.
    pub executed: GtidSet,
    /// MySQL: `@@gtid_purged`. MariaDB: the GTID position at the start of the oldest binlog; inventory only.
    pub purged: Option<GtidSet>,
    /// `@@log_bin`.
    pub log_bin: bool,
    /// `@@log_replica_updates` / `@@log_slave_updates`.
    pub log_replica_updates: bool,
    /// `@@global.binlog_format`.
    pub binlog_format: Option<String>,
    pub semi_sync: SemiSync,
    /// `Threads_connected` and `@@max_connections`.
    pub connections: Option<(u32, u32)>,
    /// Replication channels this server receives from. Empty on a primary.
    pub channels: Vec<Channel>,
    /// The rows of `SHOW REPLICAS`. An inventory reads them, and so does a probe that finds a new semi-sync client.
    pub replicas: Option<Vec<ListedReplica>>,
    /// Dump threads in the process list, read together with `replicas`.
    pub dump_clients: Option<Vec<DumpClient>>,
    /// `(sync_binlog, innodb_flush_log_at_trx_commit)`, if they were read.
    pub durability: Option<(u32, u32)>,
    /// The ownership markers in the server's schema `quorate`. On MySQL, inventory only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<Vec<OwnershipMarker>>,
    /// The Group Replication or Galera group that the server belongs to; inventory only.
    #[serde(rename = "alliance", default, skip_serializing_if = "Option::is_none")]
    pub replication_group: Option<ReplicationGroup>,
    /// The server's binlog filters and scheduled events; inventory only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routine: Option<FiltersAndEvents>,
    /// How often a replica has connected since the server started (MariaDB's `Slave_connections`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_connections: Option<u64>,
    /// How many commits have ended without a semi-sync acknowledgement (`Rpl_semi_sync_source_no_tx`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unacknowledged_commits: Option<u64>,
    /// Whether the server's greeting offers TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offers_tls: Option<bool>,
    /// Whether InnoDB stores the binlog (`binlog_storage_engine`, from MariaDB 12.3 on).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_innodb_binlog: bool,
}

/// Why a server with [`ServerFacts::has_innodb_binlog`] cannot be managed.
pub const INNODB_BINLOG: &str = "its binlog is in InnoDB (binlog_storage_engine), which is not supported";

impl ServerFacts {
    /// Returns what Quorate does not support about the server, and the fix.
    pub fn unsupported(&self) -> Option<(String, &'static str)> {
        let version = self.identity.flavor.unsupported(&self.version).map(|why| (why, "upgrade the server"));
        let fix = "remove binlog_storage_engine from my.cnf, then restart the server";
        version.or_else(|| self.has_innodb_binlog.then(|| (INNODB_BINLOG.to_owned(), fix)))
    }

    /// Returns whether ordinary clients can write, according to `read_only`, `super_read_only` and
    /// `offline_mode`.
    pub fn writable(&self) -> bool {
        !self.read_only && self.super_read_only != Some(true) && self.offline_mode != Some(true)
    }

    /// Returns whether the server is known to lose no commit in a power failure.
    pub fn syncs_every_commit(&self) -> bool {
        self.durability == Some((1, 1))
    }

    /// Returns all transactions that the server has executed or received into its relay logs.
    pub fn executed_or_received(&self) -> GtidSet {
        let mut all = self.executed.clone();
        for channel in &self.channels {
            all.merge(&channel.received);
        }
        all
    }

    /// Returns whether `gtid_slave_pos` may count unapplied transactions. Whenever a MariaDB receiver connects by binlog
    /// position, it sets that variable to the end of the relay log. The applier's next commit sets it back.
    pub fn may_overstate_position(&self) -> bool {
        self.identity.flavor == Flavor::MariaDb
            && self.channels.iter().any(|it| !it.by_gtid && it.read_position != it.executed_position)
    }

    /// Returns whether the server has one source, and logs all that it applies from it.
    pub fn logs_its_only_source(&self) -> bool {
        self.log_bin && self.log_replica_updates && matches!(&self.channels[..], [only] if !only.filtered)
    }

    /// Returns the transactions that a replica with the set `held` would need but this server has purged.
    /// Returns `None` if there are none, or if the purged set was not read.
    pub fn has_purged_for(&self, held: &GtidSet) -> Option<GtidSet> {
        let purged = self.purged.as_ref()?;
        Some(purged.subtract(held).subtract(&purged.at_or_before(held))).filter(|gone| !gone.is_empty())
    }

    /// Returns the channel with this name, ignoring case.
    pub fn channel(&self, name: &str) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.name.eq_ignore_ascii_case(name))
    }

    /// Returns the channel that replicates from `source`. If there are several, prefers the one called
    /// `name`.
    pub fn channel_from(&self, source: &Identity, address: &Address, name: &str) -> Option<&Channel> {
        self.channels.iter().filter(|c| c.is_from(source, address)).min_by_key(|c| c.name != name)
    }
}

impl Channel {
    /// Returns whether the receiver is connected and the applier is running.
    pub fn replicates(&self) -> bool {
        self.receiver == Receiver::Running && self.applier_running
    }

    /// Returns whether the channel replicates from `source`: by UUID if both are known, otherwise by address
    /// or server id.
    pub fn is_from(&self, source: &Identity, address: &Address) -> bool {
        match (&self.source_uuid, &source.server_uuid) {
            (Some(observed), Some(expected)) if !observed.is_empty() => observed == expected,
            _ => &self.source == address || self.source_server_id == Some(source.server_id),
        }
    }
}

/// A semi-sync timeout of at least this length never expires in practice. MySQL's maximum is 4294967295 ms
/// (about 50 days).
pub const SEMI_SYNC_FOREVER_MS: u64 = 4_000_000_000;

/// Semi-sync settings and status for both roles. A field is `None` if the plug-in is not loaded or the value
/// was not read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SemiSync {
    /// Whether the source side is enabled.
    pub source_enabled: Option<bool>,
    /// Whether the source side is active (`Rpl_semi_sync_source_status`).
    pub source_status: Option<bool>,
    /// How long the source waits for an acknowledgement before it falls back to asynchronous replication.
    pub source_timeout_ms: Option<u64>,
    /// Whether the source waits even with no replica connected.
    pub source_wait_no_replica: Option<bool>,
    /// How many acknowledgements a commit needs (MariaDB: always 1).
    pub source_wait_for: Option<u32>,
    /// The number of connected semi-sync replicas.
    pub source_clients: Option<u32>,
    /// The number of commits that are waiting for an acknowledgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_waiting: Option<u32>,
    /// Whether the source waits for the acknowledgement before it commits in the storage engine (`AFTER_SYNC`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_after_sync: Option<bool>,
    /// Whether the replica side is enabled.
    pub replica_enabled: Option<bool>,
    /// Whether the replica side is active.
    pub replica_status: Option<bool>,
}

/// The state of a channel's receiver (IO thread).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Receiver {
    /// Connected to the source.
    Running,
    /// Trying to connect.
    Connecting,
    /// Not running.
    Stopped,
}

/// One replication channel as the replica describes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Channel {
    /// Channel name, `""` for the default one.
    pub name: String,
    /// The configured address of the source.
    pub source: Address,
    /// The source's `server_uuid` as last seen by the receiver (MySQL).
    pub source_uuid: Option<String>,
    /// The source's `server_id` as last seen by the receiver.
    pub source_server_id: Option<u32>,
    pub receiver: Receiver,
    /// Whether the receiver is in an attempt to connect, and not in the pause between two.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dialing: bool,
    /// The account with which the receiver logs in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Number and text of the receiver's last error; `None` when it has none.
    pub receiver_error: Option<(u32, String)>,
    /// Whether the applier (SQL thread) is running.
    pub applier_running: bool,
    /// Whether the applier was started with an `UNTIL` condition.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_until_condition: bool,
    /// Whether the applier has begun a change of a non-transactional table since the server's start (MariaDB).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_non_transactional: bool,
    /// Number and text of the applier's last error; `None` when it has none.
    pub applier_error: Option<(u32, String)>,
    /// Received transactions. MySQL: `Retrieved_Gtid_Set`. MariaDB: from `Gtid_IO_Pos`.
    pub received: GtidSet,
    /// Whether the channel positions itself by GTID (`SOURCE_AUTO_POSITION`, `Using_Gtid` not `No`).
    pub by_gtid: bool,
    /// The source's binlog file and offset up to which the receiver has read. It advances with every event
    /// received.
    pub read_position: (String, u64),
    /// The source's binlog file and offset up to which the applier has executed.
    pub executed_position: (String, u64),
    /// Replication lag in seconds, as reported by the server or measured by the policy's lag query. `None` if
    /// unknown.
    pub lag_s: Option<u64>,
    /// How `lag_s` was measured.
    #[serde(default, skip_serializing_if = "LagBy::is_default")]
    pub lag_by: LagBy,
    /// Configured delay, seconds.
    pub delay_s: u64,
    /// Heartbeat period, milliseconds.
    pub heartbeat_period_ms: Option<u64>,
    /// Heartbeats received since the receiver started.
    pub heartbeats: Option<u64>,
    /// Age of the last heartbeat by the replica's own clock, milliseconds (MySQL).
    pub heartbeat_age_ms: Option<u64>,
    /// Whether replication filters are set.
    pub filtered: bool,
    /// Whether the receiver uses TLS.
    pub tls: bool,
    /// Whether its source must offer TLS. A MariaDB receiver that verifies nothing would connect in clear text, so for
    /// that it is set only once its present source is known to offer TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_tls: bool,
}

/// A row of `SHOW REPLICAS` or `SHOW SLAVE HOSTS`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListedReplica {
    /// The replica's `server_id`.
    pub server_id: u32,
    /// `report_host`:`report_port`, if the replica sets them.
    pub address: Option<Address>,
    /// The replica's `server_uuid` (MySQL).
    pub server_uuid: Option<String>,
}

/// A dump thread in the process list: a replica, or a CDC tool.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DumpClient {
    /// Connection id on the source.
    pub id: u64,
    /// Account name.
    pub user: String,
    /// Host the client connects from, without its ephemeral port.
    pub host: String,
    /// When the connection began, in Unix seconds by the source's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_at_s: Option<u64>,
    /// What the client has said about itself. MySQL is asked if it has more connections than it lists replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced: Option<Announcement>,
}

/// What a binlog client tells its source before it requests the binlog.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Announcement {
    pub server_uuid: Option<String>,
    /// Whether it has offered to acknowledge.
    pub is_semi_sync: bool,
}
