//! The facts that the product's probe would read from a simulated server. They are built on demand and cached
//! until something changes. Only ages and counters are refreshed on each read.

use std::sync::Arc;

use quorate_model::{
    facts::{self, DumpClient, ListedReplica, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

use super::{
    binlog::{self, HEADER_BYTES, Position},
    channel::{Channel, Receiver},
    server::SimServer,
    spec::ServerSpec,
};

/// Unix time at simulated time zero.
const EPOCH_S: u64 = 1_700_000_000;
/// The size of each transaction, for a channel that uses GTIDs.
const TRANSACTION: u64 = 300;
/// Initial uptime of the servers.
const INITIAL_UPTIME_S: u64 = 86_400;

impl SimServer {
    /// Returns the server's current facts.
    pub fn read_facts(&mut self, inventory: bool, now_ms: u64) -> Arc<ServerFacts> {
        self.channels.iter_mut().for_each(|channel| channel.heartbeats.settle(now_ms));
        let mut facts = match self.fresh_facts() {
            Some(facts) => facts,
            None => Arc::new(self.build_facts()),
        };
        self.facts_stale = false;
        if !self.channels.is_empty() {
            let changing = Arc::make_mut(&mut facts);
            for (shown, channel) in changing.channels.iter_mut().zip(&self.channels) {
                refresh(self.flavor(), shown, channel, now_ms);
            }
        }
        let uptime_s = (EPOCH_S + now_ms / 1000).saturating_sub(self.started_at_s());
        // The exact uptime of a long-running server is never used, so the cached facts are not copied for it.
        if facts.uptime_s.is_none_or(|shown| shown != uptime_s && shown < INITIAL_UPTIME_S) {
            Arc::make_mut(&mut facts).uptime_s = Some(uptime_s);
        }
        self.facts = Some(facts.clone());
        if inventory {
            let full = Arc::make_mut(&mut facts);
            full.replicas = Some(self.listed_replicas());
            full.dump_clients = Some(self.dump_clients());
        }
        facts
    }

    /// Returns the Unix start time. Servers that never restarted started a day before the run.
    fn started_at_s(&self) -> u64 {
        match self.started_ms {
            0 => EPOCH_S - INITIAL_UPTIME_S,
            at => EPOCH_S + at / 1000,
        }
    }

    fn build_facts(&self) -> ServerFacts {
        let mysql = self.flavor() == Flavor::MySql;
        ServerFacts {
            identity: self.spec.identity(),
            version: self.spec.version.clone(),
            started_at_s: Some(self.started_at_s()),
            offers_tls: None,
            has_innodb_binlog: false,
            uptime_s: None,
            reports_as: Some(self.spec.address.clone()),
            read_only: self.switches.read_only,
            super_read_only: mysql.then_some(self.switches.super_read_only),
            offline_mode: mysql.then_some(self.switches.offline),
            gtid_on: self.spec.has_gtids(),
            executed: match self.spec.has_gtids() {
                true => self.log.executed_as_read(),
                false => GtidSet::empty(self.flavor()),
            },
            purged: mysql.then(|| self.log.purged().clone()),
            log_bin: self.spec.log_bin,
            log_replica_updates: self.spec.log_replica_updates,
            binlog_format: Some(if mysql { "ROW" } else { "MIXED" }.to_owned()),
            semi_sync: self.semi_sync_facts(),
            connections: Some((self.connected(), self.max_connections())),
            channels: self.channels.iter().map(|channel| channel_facts(&self.spec, channel)).collect(),
            replicas: None,
            dump_clients: None,
            durability: Some((self.spec.sync_binlog, self.spec.flush_log)),
            claims: None,
            replication_group: None,
            routine: None,
            replica_connections: None,
            unacknowledged_commits: None,
        }
    }

    fn semi_sync_facts(&self) -> facts::SemiSync {
        if !self.spec.has_semi_sync() {
            return facts::SemiSync::default();
        }
        let wait_for = match self.flavor() {
            Flavor::MySql => self.semi.source.wait_for,
            Flavor::MariaDb => 1,
        };
        facts::SemiSync {
            source_enabled: Some(self.semi.source_enabled),
            source_status: Some(self.semi.source_enabled && self.semi.source_on),
            source_timeout_ms: Some(self.semi.source.timeout_ms),
            source_wait_no_replica: Some(self.semi.source.wait_no_replica),
            source_wait_for: Some(wait_for),
            source_clients: Some(self.semi_sync_clients()),
            source_waiting: Some(self.waiting_commits()),
            source_after_sync: Some(true),
            replica_enabled: Some(self.semi.replica_enabled),
            replica_status: Some(self.semi.replica_on),
        }
    }

    fn listed_replicas(&self) -> Vec<ListedReplica> {
        let listed = |dump: &super::server::Dump| ListedReplica {
            server_id: dump.replica.server_id,
            address: Some(dump.reports.clone()),
            server_uuid: dump.replica.server_uuid.clone(),
        };
        self.dumps.iter().map(listed).collect()
    }

    fn dump_clients(&self) -> Vec<DumpClient> {
        let client = |dump: &super::server::Dump| DumpClient {
            id: dump.id,
            user: "repl".into(),
            host: dump.host.clone(),
            ..DumpClient::default()
        };
        self.dumps.iter().map(client).collect()
    }
}

fn position(channel: &Channel, transactions: usize, has_part: bool) -> (String, u64) {
    let file = channel.source_binlog.map(binlog::file_name).unwrap_or_default();
    (file, HEADER_BYTES + transactions as u64 * TRANSACTION + u64::from(has_part))
}

/// Returns the channel facts that do not depend on the current time.
fn channel_facts(spec: &ServerSpec, channel: &Channel) -> facts::Channel {
    let (flavor, seen, has_part) =
        (spec.flavor, channel.source_identity.as_ref(), channel.incomplete.is_some());
    let named = |(number, offset): Position| (binlog::file_name(number), offset);
    let (read_position, executed_position) = match &channel.positions {
        Some(positions) => (named(positions.shown_read(has_part)), named(positions.executed)),
        None => (
            position(channel, channel.read, has_part),
            position(channel, channel.read - channel.relay.len(), false),
        ),
    };
    let shows_gtids = channel.positions.is_none() || flavor == Flavor::MySql && spec.has_gtids();
    facts::Channel {
        name: channel.name.clone(),
        source: channel.options.source.clone(),
        source_uuid: seen.and_then(|(uuid, _)| uuid.clone()).filter(|_| flavor == Flavor::MySql),
        source_server_id: seen.map(|(_, id)| *id),
        receiver: match channel.receiver {
            Receiver::Stopped => facts::Receiver::Stopped,
            Receiver::Waiting(_) | Receiver::Dialling(..) => facts::Receiver::Connecting,
            Receiver::Running(_) => facts::Receiver::Running,
        },
        receiver_error: channel.receiver_error.clone(),
        applier_running: channel.applier_running,
        applier_error: channel.applier_error.clone(),
        received: if shows_gtids { channel.received.clone() } else { GtidSet::empty(flavor) },
        by_gtid: channel.positions.is_none(),
        read_position,
        executed_position,
        lag_s: None,
        lag_by: Default::default(),
        delay_s: channel.delay_ms / 1000,
        heartbeat_period_ms: Some(channel.options.heartbeat_ms),
        heartbeats: None,
        has_non_transactional: false,
        has_until_condition: channel.positions.as_ref().is_some_and(|positions| positions.until.is_some()),
        heartbeat_age_ms: None,
        filtered: false,
        tls: flavor == Flavor::MySql,
        needs_tls: flavor == Flavor::MySql,
        is_dialing: matches!(channel.receiver, Receiver::Dialling(..)),
        user: "repl".into(),
    }
}

/// Refreshes the channel facts that depend on the current time.
fn refresh(flavor: Flavor, shown: &mut facts::Channel, channel: &Channel, now_ms: u64) {
    shown.heartbeats = Some(channel.heartbeats.count);
    if flavor == Flavor::MySql {
        // Before the first heartbeat the server shows a zero timestamp, whose age is NULL.
        shown.heartbeat_age_ms = channel.heartbeats.last_ms.map(|last| now_ms.saturating_sub(last));
    }
    shown.lag_s = lag(flavor, channel, now_ms);
}

/// Returns `Seconds_Behind_Source`. It is NULL if the applier is stopped. Without a connection it is NULL on
/// MariaDB, and on MySQL once the relay log is applied.
fn lag(flavor: Flavor, channel: &Channel, now_ms: u64) -> Option<u64> {
    let connected = matches!(channel.receiver, Receiver::Running(_));
    if !channel.applier_running || (flavor == Flavor::MariaDb && !connected) {
        return None;
    }
    match channel.relay.front() {
        Some((_, txn)) => Some(now_ms.saturating_sub(txn.at_ms) / 1000),
        None => connected.then_some(0),
    }
}
