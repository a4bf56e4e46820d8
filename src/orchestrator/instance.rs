//! Builds orchestrator's instance object for a server. Fields that Quorate does not probe get the value that
//! orchestrator uses for unknown.

use std::{
    cmp::Reverse,
    time::{SystemTime, UNIX_EPOCH},
};

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::{lookup, pseudo_gtid};
use quorate_model::{address::Address, datetime, filters::ALIAS_TAG};
use quorate_proto::v1 as pb;

/// Returns `{"Hostname": ..., "Port": ...}`. An invalid or empty address gives an empty host name and port 0.
pub fn key(address: &str) -> Value {
    let address: Option<Address> = address.parse().ok();
    let (host, port) = address.map_or((String::new(), 0), |address| (address.host, address.port));
    json!({ "Hostname": host, "Port": port })
}

/// Formats a time as `2026-01-31 12:34:56`. Returns an empty string for 0.
pub fn timestamp(unix_ms: u64) -> String {
    match unix_ms {
        0 => String::new(),
        _ => datetime::format_utc(unix_ms).chars().take(19).collect(),
    }
}

/// Returns the current Unix time in milliseconds.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The states of the replication threads in orchestrator's encoding: 1 running, 0 stopped, 2 other, -1 not
/// configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threads {
    pub io: i8,
    pub sql: i8,
}

impl Threads {
    /// Returns the thread states from the server's last probe.
    pub(crate) fn from_member(member: &pb::Member) -> Self {
        let live = member.live.as_ref();
        let io = match live.map_or("", |live| live.receiver.as_str()) {
            "" => -1,
            "running" => 1,
            "stopped" => 0,
            _ => 2,
        };
        let sql = live.and_then(|live| live.applier_running).map_or(-1, i8::from);
        Self { io, sql }
    }

    /// Returns whether both threads are running.
    pub(crate) fn are_running(self) -> bool {
        self.io == 1 && self.sql == 1
    }
}

/// Returns whether the server's last probe succeeded and is recent.
pub fn is_fresh(member: &pb::Member) -> bool {
    member.live.as_ref().is_some_and(|live| live.fresh)
}

/// Returns the transactions that the server has and the primary lacks.
pub fn errant(member: &pb::Member) -> &str {
    member.live.as_ref().map_or("", |live| live.gtid_ahead.as_str())
}

/// Returns a server's downtime. Scripts recognize servers that were lost in a recovery by a downtime with the
/// reason `lost-in-recovery`, so one is reported until such a server rejoins.
pub fn downtime(cluster: &pb::Cluster, member: &pb::Member) -> Option<pb::Pause> {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let is_dead_co_primary =
        |problem: &pb::Problem| problem.code == "DeadCoPrimary" && problem.server == member.address;
    let is_lost = matches!(
        member.state(),
        pb::MemberState::Replaced | pb::MemberState::Quarantined | pb::MemberState::Rewinding
    ) || cluster.problems.iter().any(is_dead_co_primary);
    let lost = || pb::Pause { by: "quorate".into(), why: "lost-in-recovery".into(), left_ms: YEAR_MS };
    member.downtime.clone().or_else(|| is_lost.then(lost))
}

/// Returns the instance objects of these members, sorted by host and port.
pub fn list<'a>(cluster: &pb::Cluster, members: impl IntoIterator<Item = &'a pb::Member>) -> Vec<Value> {
    let mut members: Vec<&pb::Member> = members.into_iter().collect();
    members.sort_by_key(|member| sort_key(&member.address));
    members.into_iter().map(|member| to_json(cluster, member)).collect()
}

/// Servers of any number of clusters. Each object is built only while it is written, because a large fleet's have a
/// million fields.
#[derive(Debug, Clone, PartialEq)]
pub struct Listing {
    clusters: Vec<pb::Cluster>,
    /// The index of each server's cluster, and its own among the members.
    servers: Vec<(usize, usize)>,
}

impl Listing {
    /// Lists the matching servers by cluster, and then by host and port.
    pub(crate) fn new(
        clusters: Vec<pb::Cluster>,
        matches: impl Fn(&pb::Cluster, &pb::Member) -> bool,
    ) -> Self {
        let mut servers = Vec::new();
        for (at, cluster) in clusters.iter().enumerate() {
            let matching = (0..cluster.members.len()).filter(|it| matches(cluster, &cluster.members[*it]));
            servers.extend(matching.map(|member| (at, member)));
        }
        servers.sort_by_cached_key(|&(at, member)| (at, sort_key(&clusters[at].members[member].address)));
        Self { clusters, servers }
    }

    /// Sorts by replication depth, and then by descending number of replicas.
    pub(crate) fn sorted_by_depth(mut self) -> Self {
        self.servers.sort_by_cached_key(|&(at, member)| {
            let (cluster, member) = (&self.clusters[at], &self.clusters[at].members[member]);
            (member.depth, Reverse(lookup::replicas(cluster, member).count()))
        });
        self
    }

    pub(crate) fn objects(&self) -> impl ExactSizeIterator<Item = Value> {
        self.servers
            .iter()
            .map(|&(at, member)| to_json(&self.clusters[at], &self.clusters[at].members[member]))
    }
}

impl Serialize for Listing {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.objects())
    }
}

/// Returns the key that sorts addresses by host and port.
pub(crate) fn sort_key(address: &str) -> (String, u16) {
    let address: Option<Address> = address.parse().ok();
    address.map(|address| (address.host, address.port)).unwrap_or_default()
}

/// Returns the instance object of one server.
pub fn to_json(cluster: &pb::Cluster, member: &pb::Member) -> Value {
    let unprobed = pb::Live::default();
    let live = member.live.as_ref().unwrap_or(&unprobed);
    let threads = Threads::from_member(member);
    let is_mariadb = cluster.flavor == "mariadb";
    let is_primary = member.role() == pb::Role::Primary;
    let lag = live.lag_s.filter(|_| !is_primary);
    let replicas: Vec<Value> = sorted(lookup::replicas(cluster, member));
    let seen_ms = member.live.as_ref().map_or(0, |live| now_ms().saturating_sub(live.age_ms));
    let downtime = downtime(cluster, member);
    let downtime = downtime.as_ref();
    let mut instance = json!({
        "Key": key(&member.address),
        "MasterKey": key(&member.source),
        "InstanceAlias": member.tags.get(ALIAS_TAG).map_or("", String::as_str),
        "Uptime": live.uptime_s.unwrap_or_default(),
        "ServerID": member.server_id,
        "ServerUUID": if is_mariadb { "" } else { member.server.as_str() },
        "Version": member.version,
        "VersionComment": "",
        "FlavorName": if is_mariadb { "MariaDB" } else { "MySQL" },
        "ReadOnly": live.read_only,
        "Binlog_format": live.binlog_format,
        "BinlogRowImage": "",
        "LogBinEnabled": live.log_bin,
        "LogSlaveUpdatesEnabled": live.log_replica_updates,
        "LogReplicationUpdatesEnabled": live.log_replica_updates,
        "SelfBinlogCoordinates": coordinates(""),
        "MasterUUID": if is_mariadb { "" } else { member.source_server.as_str() },
        "AncestryUUID": if is_mariadb { String::new() } else { ancestry(cluster, member) },
        "IsDetachedMaster": false,
    });
    let topology = json!({
        "HasReplicationFilters": live.filtered,
        "GTIDMode": match (is_mariadb, live.gtid_on) { (true, _) => "", (_, true) => "ON", _ => "OFF" },
        "SupportsOracleGTID": live.gtid_on && !is_mariadb,
        "UsingOracleGTID": live.by_gtid && !is_mariadb,
        "UsingMariaDBGTID": live.by_gtid && is_mariadb,
        "UsingPseudoGTID": pseudo_gtid::is_by_position(member) && pseudo_gtid::can_match(cluster, member),
        "ExecutedGtidSet": live.gtid_executed,
        "GtidPurged": live.gtid_purged,
        "GtidErrant": super::errant::gtid_set(cluster, member),
        "SlaveHosts": replicas,
        "Replicas": replicas,
        "ClusterName": lookup::name(cluster),
        "SuggestedClusterAlias": cluster.alias,
        "DataCenter": member.datacenter,
        "Region": member.region,
        "PhysicalEnvironment": "",
        "ReplicationDepth": member.depth,
        "IsCoMaster": lookup::in_replication_loop(cluster).contains(&member.server.as_str()),
        "HasReplicationCredentials": true,
        "ReplicationCredentialsAvailable": false,
        "AllowTLS": false,
        "UnresolvedHostname": "",
        "CountMySQLSnapshots": 0,
        "LastDiscoveryLatency": 0,
    });
    let replication = json!({
        "Slave_SQL_Running": threads.sql == 1,
        "ReplicationSQLThreadRuning": threads.sql == 1,
        "Slave_IO_Running": threads.io == 1,
        "ReplicationIOThreadRuning": threads.io == 1,
        "ReplicationSQLThreadState": threads.sql,
        "ReplicationIOThreadState": threads.io,
        "ReadBinlogCoordinates": coordinates(&live.received_up_to),
        "ExecBinlogCoordinates": coordinates(&live.applied_up_to),
        "RelaylogCoordinates": { "LogFile": "", "LogPos": 0, "Type": 1 },
        "IsDetached": member.role() == pb::Role::Detached,
        "LastSQLError": live.applier_error,
        "LastIOError": live.receiver_error,
        "SecondsBehindMaster": null_int(lag),
        "SlaveLagSeconds": null_int(lag),
        "ReplicationLagSeconds": null_int(lag),
        "SQLDelay": live.delay_s,
    });
    let groups = json!({
        "SemiSyncAvailable": live.semi_sync_source.is_some() || live.semi_sync_replica.is_some(),
        "SemiSyncPriority": u8::from(live.semi_sync_replica == Some(true)),
        "SemiSyncMasterEnabled": live.semi_sync_source == Some(true),
        "SemiSyncReplicaEnabled": live.semi_sync_replica == Some(true),
        "SemiSyncMasterTimeout": live.semi_sync_timeout_ms.unwrap_or_default(),
        "SemiSyncMasterWaitForReplicaCount": live.semi_sync_acks.unwrap_or_default(),
        "SemiSyncMasterStatus": live.semi_sync_source == Some(true),
        "SemiSyncMasterClients": live.semi_sync_clients.unwrap_or_default(),
        "SemiSyncReplicaStatus": live.semi_sync_replica == Some(true),
        "ReplicationGroupName": "",
        "ReplicationGroupIsSinglePrimary": false,
        "ReplicationGroupMemberState": "",
        "ReplicationGroupMemberRole": "",
        "ReplicationGroupMembers": [],
        "ReplicationGroupPrimaryInstanceKey": key(""),
    });
    let operations = json!({
        "LastSeenTimestamp": timestamp(seen_ms),
        "IsLastCheckValid": live.fresh,
        "IsUpToDate": live.fresh,
        "IsRecentlyChecked": member.live.is_some(),
        "SecondsSinceLastSeen": null_int(member.live.as_ref().map(|live| live.age_ms / 1_000)),
        "IsCandidate": matches!(member.promotion_rule.as_str(), "must" | "prefer"),
        "PromotionRule": member.promotion_rule,
        "IsDowntimed": downtime.is_some(),
        "DowntimeReason": downtime.map_or("", |downtime| &downtime.why),
        "DowntimeOwner": downtime.map_or("", |downtime| &downtime.by),
        "DowntimeEndTimestamp": downtime.map_or(String::new(), |d| timestamp(now_ms() + d.left_ms)),
        "ElapsedDowntime": 0,
        "Problems": problems(member),
    });
    for more in [topology, replication, groups, operations] {
        if let (Value::Object(all), Value::Object(mut more)) = (&mut instance, more) {
            all.append(&mut more);
        }
    }
    instance
}

/// Returns the server UUIDs from the primary down to this member, separated by commas.
fn ancestry(cluster: &pb::Cluster, member: &pb::Member) -> String {
    let mut chain = vec![member.server.as_str()];
    let mut current = Some(member);
    while let Some(source) = current
        .map(|current| current.source_server.as_str())
        .filter(|id| !id.is_empty() && !chain.contains(id))
    {
        chain.push(source);
        current = cluster.members.iter().find(|member| member.server == source);
    }
    chain.reverse();
    chain.join(",")
}

fn sorted<'a>(members: impl Iterator<Item = &'a pb::Member>) -> Vec<Value> {
    let mut addresses: Vec<&str> = members.map(|member| member.address.as_str()).collect();
    addresses.sort_by_key(|address| sort_key(address));
    addresses.into_iter().map(key).collect()
}

/// Returns a number in the JSON form of Go's `sql.NullInt64`.
fn null_int(number: Option<u64>) -> Value {
    json!({ "Int64": number.unwrap_or_default(), "Valid": number.is_some() })
}

/// Returns `BINLOG:POSITION` as orchestrator's object.
pub fn coordinates(text: &str) -> Value {
    let (binlog, position) = text.rsplit_once(':').unwrap_or_default();
    json!({ "LogFile": binlog, "LogPos": position.parse::<u64>().unwrap_or_default(), "Type": 0 })
}

/// Returns orchestrator's names for a server's problems.
pub fn problems(member: &pb::Member) -> Vec<&'static str> {
    let errant = (!errant(member).is_empty()).then_some("errant_gtid");
    let status = match member.status.as_str() {
        "lag" => Some("replication_lag"),
        "nonreplicating" => Some("not_replicating"),
        "invalid" => Some("last_check_invalid"),
        "unchecked" => Some("not_recently_checked"),
        _ => None,
    };
    status.into_iter().chain(errant).collect()
}
