//! Reports problems in the format of orchestrator's replication analysis. A problem without an equivalent
//! keeps Quorate's code.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    clusters::info,
    instance::{Threads, errant, is_fresh, key, now_ms, timestamp},
    lookup,
};
use quorate_model::server::is_binlog_server_version;
use quorate_proto::v1 as pb;

/// Problems that orchestrator reports only in `/api/problems`. They are omitted here, because users page on
/// any analysis entry.
const SINGLE_REPLICA_PROBLEMS: [&str; 3] = ["UnreachableReplica", "StoppedReplica", "LaggingReplica"];

/// Returns the analysis entries of a cluster, or of one of its servers.
pub fn entries(cluster: &pb::Cluster, server: Option<&str>) -> Vec<Value> {
    let wanted = |problem: &&pb::Problem| server.is_none_or(|server| server == subject(cluster, problem));
    let analysed =
        cluster.problems.iter().filter(|problem| !SINGLE_REPLICA_PROBLEMS.contains(&problem.code.as_str()));
    analysed.filter(wanted).map(|problem| entry(cluster, problem)).collect()
}

/// Returns the server that a problem concerns, or the primary for a problem of the whole cluster.
fn subject(cluster: &pb::Cluster, problem: &pb::Problem) -> String {
    match problem.server.as_str() {
        "" => lookup::name(cluster),
        server => server.to_owned(),
    }
}

fn entry(cluster: &pb::Cluster, problem: &pb::Problem) -> Value {
    let server = subject(cluster, problem);
    let member = cluster.members.iter().find(|member| member.address == server);
    let replicas: Vec<&pb::Member> =
        member.map(|member| lookup::replicas(cluster, member).collect()).unwrap_or_default();
    let keys: Vec<Value> = replicas.iter().map(|replica| key(&replica.address)).collect();
    let count = |predicate: &dyn Fn(&pb::Member) -> bool| {
        replicas.iter().filter(|replica| predicate(replica)).count()
    };
    // orchestrator separates failures from structure warnings, whose names end in `Warning`.
    let (analysis, structure) = match problem.orchestrator.as_str() {
        "" => ("NoProblem", vec![problem.code.as_str()]),
        warning if warning.ends_with("Warning") => ("NoProblem", vec![warning]),
        failure => (failure, Vec::new()),
    };
    let downtime = member.and_then(|member| member.downtime.as_ref());
    let mut analysis = json!({
        "AnalyzedInstanceKey": key(&server),
        "AnalyzedInstanceMasterKey": key(member.map_or("", |member| &member.source)),
        "ClusterDetails": info(cluster),
        "AnalyzedInstanceDataCenter": member.map_or("", |member| &member.datacenter),
        "AnalyzedInstanceRegion": member.map_or("", |member| &member.region),
        "AnalyzedInstancePhysicalEnvironment": "",
        "IsMaster": server == cluster.primary,
        "IsCoMaster": member.is_some_and(|member| lookup::in_replication_loop(cluster).contains(&member.server.as_str())),
        "IsReplicationGroupMember": false,
        "LastCheckValid": member.is_some_and(is_fresh),
        "LastCheckPartialSuccess": false,
        "CountReplicas": replicas.len(),
        "CountValidReplicas": count(&is_fresh),
        "CountValidReplicatingReplicas": count(&|replica| is_fresh(replica) && Threads::from_member(replica).are_running()),
        "CountReplicasFailingToConnectToMaster": count(&|replica| is_fresh(replica) && Threads::from_member(replica).io == 2),
        "CountDowntimedReplicas": count(&|replica| replica.downtime.is_some()),
        "ReplicationDepth": member.map_or(0, |member| member.depth),
        "Replicas": keys,
        "SlaveHosts": keys,
        "Analysis": analysis,
        "Description": problem.text,
        "StructureAnalysis": structure,
        "IsDowntimed": downtime.is_some(),
        "DowntimeRemainingSeconds": downtime.map_or(0, |downtime| downtime.left_ms / 1_000),
        "IsReadOnly": member.and_then(|member| member.live.as_ref()).is_some_and(|live| live.read_only),
        "IsActionableRecovery": problem.repair != "nothing",
        "CountAdditionalAgreeingNodes": problem.nodes.len().saturating_sub(1),
        "MaxReplicaGTIDErrant": replicas.iter().map(|replica| errant(replica)).find(|gtid| !gtid.is_empty()).unwrap_or_default(),
        "CommandHint": "",
        "DowntimeEndTimestamp": downtime.map_or(String::new(), |downtime| timestamp(now_ms() + downtime.left_ms)),
        "SkippableDueToDowntime": downtime.is_some(),
    });
    let details = configuration_fields(cluster, member, &replicas);
    if let (Value::Object(all), Value::Object(more)) = (&mut analysis, details) {
        all.extend(more);
    }
    analysis
}

/// Returns the fields of an entry that describe the configuration of the server and its replicas.
fn configuration_fields(
    cluster: &pb::Cluster,
    member: Option<&pb::Member>,
    replicas: &[&pb::Member],
) -> Value {
    let live = member.and_then(|member| member.live.clone()).unwrap_or_default();
    let all: Vec<&pb::Live> = replicas.iter().filter_map(|replica| replica.live.as_ref()).collect();
    let count = |predicate: &dyn Fn(&pb::Live) -> bool| all.iter().filter(|live| predicate(live)).count();
    let logs = |live: &pb::Live| live.log_bin && live.log_replica_updates;
    let logs_as = |format: &str| count(&|live| logs(live) && live.binlog_format.eq_ignore_ascii_case(format));
    let major_versions = |replica: &&&pb::Member| replica.live.as_ref().is_some_and(logs);
    let major_versions: BTreeSet<Vec<&str>> = replicas
        .iter()
        .filter(major_versions)
        .map(|replica| replica.version.split('.').take(2).collect())
        .collect();
    let is_mariadb = cluster.flavor == "mariadb";
    let by_gtid = !all.is_empty() && all.iter().all(|live| live.by_gtid);
    let mode = |on: bool| match (is_mariadb, on) {
        (true, _) => "",
        (_, true) => "ON",
        _ => "OFF",
    };
    json!({
        "AnalyzedInstanceBinlogCoordinates": { "LogFile": "", "LogPos": 0, "Type": 0 },
        "IsFailingToConnectToMaster": member.is_some_and(|member| Threads::from_member(member).io == 2),
        "IsReplicasDowntimed": !replicas.is_empty() && replicas.iter().all(|replica| replica.downtime.is_some()),
        "IsBinlogServer": member.is_some_and(|member| is_binlog_server_version(&member.version)),
        "BinlogServerImmediateTopology": !replicas.is_empty() && replicas.iter().all(|replica| is_binlog_server_version(&replica.version)),
        "PseudoGTIDImmediateTopology": false,
        "OracleGTIDImmediateTopology": by_gtid && !is_mariadb,
        "MariaDBGTIDImmediateTopology": by_gtid && is_mariadb,
        "SemiSyncMasterEnabled": live.semi_sync_source == Some(true),
        "SemiSyncMasterStatus": live.semi_sync_source == Some(true),
        "SemiSyncMasterWaitForReplicaCount": live.semi_sync_acks.unwrap_or_default(),
        "SemiSyncMasterClients": live.semi_sync_clients.unwrap_or_default(),
        "CountSemiSyncReplicasEnabled": count(&|live| live.semi_sync_replica == Some(true)),
        "CountLoggingReplicas": count(&logs),
        "CountStatementBasedLoggingReplicas": logs_as("STATEMENT"),
        "CountMixedBasedLoggingReplicas": logs_as("MIXED"),
        "CountRowBasedLoggingReplicas": logs_as("ROW"),
        "CountDistinctMajorVersionsLoggingReplicas": major_versions.len(),
        "CountDelayedReplicas": count(&|live| live.delay_s > 0),
        "CountLaggingReplicas": replicas.iter().filter(|replica| replica.status == "lag").count(),
        "GTIDMode": mode(live.gtid_on),
        "MinReplicaGTIDMode": mode(all.iter().all(|live| live.gtid_on)),
        "MaxReplicaGTIDMode": mode(all.iter().any(|live| live.gtid_on)),
        "ProcessingNodeHostname": "",
        "ProcessingNodeToken": "",
        "StartActivePeriod": "",
    })
}
