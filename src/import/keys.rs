//! How each of orchestrator's configuration keys is migrated, for the keys whose value does not matter.

use serde::Serialize;

/// How a configuration key is migrated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Migration {
    /// The setting is imported.
    Taken,
    /// Quorate achieves the same in another way, which the note describes.
    Differently,
    /// Quorate does not need the setting.
    Needless,
    /// Quorate does not have the feature.
    NotSupported,
    /// The key is not one of orchestrator's.
    Unknown,
}

use Migration::{Differently, Needless, NotSupported};

/// Groups of space-separated keys, each with its migration and the note for the report.
const KEYS: &[(&str, Migration, &str)] = &[
    (
        "Debug EnableSyslog AuditLogFile AuditToSyslog AuditToBackendDB AuditPurgeDays",
        Needless,
        "the audit log is replicated (`quorate events`), and the node logs to standard error",
    ),
    (
        "ListenAddress ListenSocket HTTPAdvertise URLPrefix StatusEndpoint StatusOUVerify",
        Differently,
        "set `listen.http` in each node's configuration file",
    ),
    (
        "WebMessage RemoveTextFromHostnameDisplay PrependMessagesWithOrcIdentity CustomOrcIdentity",
        Needless,
        "applies only to orchestrator's web UI",
    ),
    ("ReadOnly", Differently, "use `quorate serve --observe-only`, or give users the viewer role only"),
    (
        "BackendDB SQLite3DataFile SkipOrchestratorDatabaseUpdate PanicIfDifferentDatabaseDeploy MySQLOrchestratorHost \
      MySQLOrchestratorPort MySQLOrchestratorDatabase MySQLOrchestratorUser MySQLOrchestratorPassword \
      MySQLOrchestratorCredentialsConfigFile MySQLOrchestratorMaxPoolConnections MySQLOrchestratorSSLPrivateKeyFile \
      MySQLOrchestratorSSLCertFile MySQLOrchestratorSSLCAFile MySQLOrchestratorSSLSkipVerify MySQLOrchestratorUseMutualTLS \
      MySQLOrchestratorReadTimeoutSeconds MySQLOrchestratorRejectReadOnly MySQLOrchestratorMaxAllowedPacket BufferInstanceWrites \
      InstanceWriteBufferSize InstanceFlushIntervalMilliseconds",
        Needless,
        "Quorate has no backend database",
    ),
    (
        "RaftEnabled RaftBind RaftAdvertise RaftDataDir DefaultRaftPort RaftNodes ExpectFailureAnalysisConcensus",
        Differently,
        "set `listen.node` and `data_dir` in each node's configuration file; `quorate nodes init` \
         creates the group",
    ),
    (
        "MySQLTopologyUser MySQLTopologyPassword MySQLTopologyCredentialsConfigFile",
        Differently,
        "use section `servers` of each node's configuration file; docs/deploy/security.md lists the grants",
    ),
    (
        "MySQLTopologySSLPrivateKeyFile MySQLTopologySSLCertFile MySQLTopologySSLCAFile MySQLTopologySSLSkipVerify \
      MySQLTopologyUseMutualTLS MySQLTopologyUseMixedTLS TLSCacheTTLFactor",
        Differently,
        "set `servers.tls` and the related keys in each node's configuration file",
    ),
    (
        "MySQLConnectTimeoutSeconds MySQLDiscoveryReadTimeoutSeconds MySQLTopologyReadTimeoutSeconds MySQLConnectionLifetimeSeconds \
      MySQLTopologyMaxAllowedPacket InstanceBulkOperationsWaitTimeoutSeconds ReasonableInstanceCheckSeconds",
        Needless,
        "each step has its own timeout",
    ),
    (
        "InstancePollSeconds DeadInstancePollSecondsMultiplyFactor DeadInstancePollSecondsMax DeadInstanceDiscoveryMaxConcurrency \
      DeadInstanceDiscoveryLogsEnabled DiscoveryMaxConcurrency DiscoveryQueueCapacity DiscoveryQueueMaxStatisticsSize \
      DiscoveryCollectionRetentionSeconds SnapshotTopologiesIntervalHours UnseenInstanceForgetHours",
        Needless,
        "primaries are probed four times a second and replicas once a second; a server is kept until \
         `quorate forget`",
    ),
    (
        "DiscoverByShowSlaveHosts SkipMaxScaleCheck",
        Needless,
        "replicas are discovered from what both sources and replicas report",
    ),
    (
        "DiscoveryIgnoreReplicaHostnameFilters DiscoveryIgnoreMasterHostnameFilters DiscoveryIgnoreHostnameFilters \
      DiscoveryIgnoreReplicationUsernameFilters EnableDiscoveryFiltersLogs ProblemIgnoreHostnameFilters",
        Differently,
        "every replica is managed, because a failover must re-point it; use `quorate forget \
         --server` or `quorate downtime`",
    ),
    (
        "DetectPseudoGTIDQuery DetectSemiSyncEnforcedQuery",
        NotSupported,
        "only queries for lag, datacenter and aliases are run on servers",
    ),
    (
        "DetectClusterDomainQuery DetectPromotionRuleQuery \
      DetectPhysicalEnvironmentQuery PhysicalEnvironmentPattern",
        Differently,
        "not applied to new servers; use --api, --sqlite or --mysql to import the values that \
         orchestrator found",
    ),
    (
        "ReplicationCredentialsQuery",
        Differently,
        "use section `replication` of each node's configuration file",
    ),
    (
        "HostnameResolveMethod MySQLHostnameResolveMethod SkipBinlogServerUnresolveCheck ExpiryHostnameResolvesMinutes \
      RejectHostnameResolvePattern",
        Needless,
        "Quorate connects to the name that a server reports, and resolves it for each connection",
    ),
    (
        "SupportFuzzyPoolHostnames InstancePoolExpiryMinutes",
        Needless,
        "pools are tags, and last until they are changed",
    ),
    (
        "CandidateInstanceExpireMinutes",
        Differently,
        "a rule set by `register-candidate` lasts an hour; one set by `quorate promotion-rule` lasts \
         until it is changed",
    ),
    (
        "PseudoGTIDPattern PseudoGTIDPatternIsFixedSubstring PseudoGTIDMonotonicHint BinlogEventsChunkSize \
      SkipBinlogEventsContaining",
        Differently,
        "policy binlog_marks_ms writes Pseudo-GTID markers; orchestrator's markers are recognized too",
    ),
    (
        "MasterFailoverLostInstancesDowntimeMinutes",
        Differently,
        "a lost server counts as in downtime until it rejoins or is forgotten",
    ),
    ("ReduceReplicationAnalysisCount", Needless, "Quorate has no backend database"),
    (
        "DetachLostReplicasAfterMasterFailover DetachLostSlavesAfterMasterFailover MasterFailoverDetachReplicaMasterHost \
      MasterFailoverDetachSlaveMasterHost PostponeReplicaRecoveryOnLagMinutes PostponeSlaveRecoveryOnLagMinutes",
        Differently,
        "replicas are re-pointed as soon as possible; the recovery record lists those that could not be",
    ),
    (
        "LowerReplicaVersionAllowed",
        NotSupported,
        "a replica with an older major version may fail on any statement",
    ),
    (
        "ReasonableMaintenanceReplicationLagSeconds",
        Needless,
        "a move shows each server's lag before it starts",
    ),
    ("MaxConcurrentReplicaOperations", Differently, "policy `moves_at_once`"),
    ("OSCIgnoreHostnameFilters", NotSupported, "`cluster-osc-replicas` does not filter by host name"),
    ("FailureDetectionPeriodBlockMinutes", Needless, "each detection is reported once"),
    (
        "CoMasterRecoveryMustPromoteOtherCoMaster",
        NotSupported,
        "promotion rules and datacenters determine which server is promoted",
    ),
    (
        "RecoverLockedSemiSyncMaster ReasonableLockedSemiSyncMasterSeconds",
        Differently,
        "policy `semi_sync_acks` and `on_too_few_ackers`",
    ),
    ("RecoveryPeriodBlockMinutes", Needless, "used only if RecoveryPeriodBlockSeconds is 0"),
    ("PostTakeMasterProcesses", NotSupported, "no hook runs after `take-master` on an intermediate source"),
    (
        "ConsulAddress",
        Differently,
        "nothing is published until each node's file names its own agent, stores = { kv = { consul = \
         [\"http://HOST:8500\"] } }, and policy `sinks` has \"kv\": {\"to\": {\"store\": \"kv\"}}; then every node \
         writes to its agent (docs/reference/sinks.md)",
    ),
    ("ConsulScheme", Differently, "begin the addresses in the store's `consul` with this scheme"),
    ("ConsulAclToken", Differently, "put the token into a file, and name that in the store's `login_file`"),
    ("KVClusterMasterPrefix", Differently, "set the store's `prefix` in each node's configuration file"),
    (
        "ConsulCrossDataCenterDistribution",
        Differently,
        "each node writes only to the datacenter of its agent; a datacenter without a node needs a store and a sink of \
         its own (docs/reference/sinks.md)",
    ),
    (
        "ConsulKVStoreProvider ConsulMaxKVsPerTransaction",
        Needless,
        "the keys of a cluster are always written in one transaction",
    ),
    ("ZkAddress", NotSupported, "primaries are published to etcd or Consul, not to ZooKeeper"),
    (
        "GraphiteAddr GraphitePath GraphiteConvertHostnameDotsToUnderscores GraphitePollSeconds",
        Differently,
        "Prometheus reads `/metrics` (docs/deploy/monitoring.md)",
    ),
    (
        "AuthenticationMethod HTTPAuthUser HTTPAuthPassword AuthUserHeader PowerAuthUsers PowerAuthGroups AccessTokenUseExpirySeconds \
      AccessTokenExpiryMinutes OAuthClientId OAuthClientSecret OAuthScopes",
        Differently,
        "use section `rights` of each node's configuration file: hashed passwords, certificates, or \
         a proxy's header",
    ),
    (
        "UseSSL UseMutualTLS SSLSkipVerify SSLPrivateKeyFile SSLCertFile SSLCAFile SSLValidOUs",
        Differently,
        "use section `tls` of each node's configuration file",
    ),
    (
        "AgentsServerPort ServeAgentsHttp AgentsUseSSL AgentsUseMutualTLS AgentSSLSkipVerify AgentSSLPrivateKeyFile AgentSSLCertFile \
      AgentSSLCAFile AgentSSLValidOUs AgentPollMinutes UnseenAgentForgetHours StaleSeedFailMinutes SeedAcceptableBytesDiff \
      SeedWaitSecondsBeforeSend",
        NotSupported,
        "there are no agents on database hosts",
    ),
];

/// Returns how a key is migrated, with the note for the report. Like orchestrator, this ignores the key's
/// case.
pub(crate) fn migration_of(key: &str) -> (Migration, &'static str) {
    let has = |names: &str| names.split_whitespace().any(|name| name.eq_ignore_ascii_case(key));
    let known = KEYS.iter().find(|(names, _, _)| has(names));
    known.map_or((Migration::Unknown, "orchestrator has no such key, and ignores it"), |(_, fate, why)| {
        (*fate, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_listed_once() {
        let mut names: Vec<&str> = KEYS.iter().flat_map(|(names, _, _)| names.split_whitespace()).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert_eq!(migration_of("debug").0, Migration::Needless);
        assert_eq!(migration_of("Colour").0, Migration::Unknown);
    }
}
