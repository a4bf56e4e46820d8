//! What becomes of each key of orchestrator's configuration that is no matter of a value.

use serde::Serialize;

/// What becomes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// It holds here, too.
    Taken,
    /// What it was for is reached in another way, which the note tells.
    Differently,
    /// Nothing has to be said about it here.
    Needless,
    /// There is no such thing here.
    NotSupported,
    /// orchestrator does not know it either.
    Unknown,
}

use Fate::{Differently, Needless, NotSupported};

/// Keys, what becomes of them, and why.
const KEYS: &[(&str, Fate, &str)] = &[
    (
        "Debug EnableSyslog AuditLogFile AuditToSyslog AuditToBackendDB AuditPurgeDays",
        Needless,
        "the audit trail is replicated (`quorate events`); the log goes to the standard error output",
    ),
    (
        "ListenAddress ListenSocket HTTPAdvertise URLPrefix StatusEndpoint StatusOUVerify",
        Differently,
        "key `listen.http` of each node's file",
    ),
    (
        "WebMessage RemoveTextFromHostnameDisplay PrependMessagesWithOrcIdentity CustomOrcIdentity",
        Needless,
        "for its own pages",
    ),
    ("ReadOnly", Differently, "`quorate serve --observe-only`, or rights for viewers only"),
    (
        "BackendDB SQLite3DataFile SkipOrchestratorDatabaseUpdate PanicIfDifferentDatabaseDeploy MySQLOrchestratorHost \
      MySQLOrchestratorPort MySQLOrchestratorDatabase MySQLOrchestratorUser MySQLOrchestratorPassword \
      MySQLOrchestratorCredentialsConfigFile MySQLOrchestratorMaxPoolConnections MySQLOrchestratorSSLPrivateKeyFile \
      MySQLOrchestratorSSLCertFile MySQLOrchestratorSSLCAFile MySQLOrchestratorSSLSkipVerify MySQLOrchestratorUseMutualTLS \
      MySQLOrchestratorReadTimeoutSeconds MySQLOrchestratorRejectReadOnly MySQLOrchestratorMaxAllowedPacket BufferInstanceWrites \
      InstanceWriteBufferSize InstanceFlushIntervalMilliseconds",
        Needless,
        "there is no database behind the nodes",
    ),
    (
        "RaftEnabled RaftBind RaftAdvertise RaftDataDir DefaultRaftPort RaftNodes ExpectFailureAnalysisConcensus",
        Differently,
        "`listen.node` and `data_dir` of each node's file; `quorate nodes init` makes the group",
    ),
    (
        "MySQLTopologyUser MySQLTopologyPassword MySQLTopologyCredentialsConfigFile",
        Differently,
        "section `servers` of each node's file; README.md lists the grants",
    ),
    (
        "MySQLTopologySSLPrivateKeyFile MySQLTopologySSLCertFile MySQLTopologySSLCAFile MySQLTopologySSLSkipVerify \
      MySQLTopologyUseMutualTLS MySQLTopologyUseMixedTLS TLSCacheTTLFactor",
        Differently,
        "`servers.tls` and the keys beside it in each node's file",
    ),
    (
        "MySQLConnectTimeoutSeconds MySQLDiscoveryReadTimeoutSeconds MySQLTopologyReadTimeoutSeconds MySQLConnectionLifetimeSeconds \
      MySQLTopologyMaxAllowedPacket InstanceBulkOperationsWaitTimeoutSeconds ReasonableInstanceCheckSeconds",
        Needless,
        "each step has a bound of its own",
    ),
    (
        "InstancePollSeconds DeadInstancePollSecondsMultiplyFactor DeadInstancePollSecondsMax DeadInstanceDiscoveryMaxConcurrency \
      DeadInstanceDiscoveryLogsEnabled DiscoveryMaxConcurrency DiscoveryQueueCapacity DiscoveryQueueMaxStatisticsSize \
      DiscoveryCollectionRetentionSeconds SnapshotTopologiesIntervalHours UnseenInstanceForgetHours",
        Needless,
        "primaries are probed four times a second, replicas once; a server stays until `quorate forget`",
    ),
    (
        "DiscoverByShowSlaveHosts SkipMaxScaleCheck",
        Needless,
        "replicas are found by what servers and replicas say",
    ),
    (
        "DiscoveryIgnoreReplicaHostnameFilters DiscoveryIgnoreMasterHostnameFilters DiscoveryIgnoreHostnameFilters \
      DiscoveryIgnoreReplicationUsernameFilters EnableDiscoveryFiltersLogs ProblemIgnoreHostnameFilters",
        Differently,
        "every replica is adopted, as a failover has to re-point it; `quorate forget --server`, or `quorate downtime`",
    ),
    (
        "DetectPseudoGTIDQuery DetectSemiSyncEnforcedQuery",
        NotSupported,
        "only queries for lag, datacenter and aliases are run on servers",
    ),
    (
        "DetectClusterDomainQuery DetectPromotionRuleQuery \
      DetectPhysicalEnvironmentQuery DataCenterPattern RegionPattern PhysicalEnvironmentPattern",
        Differently,
        "not applied to new servers; what it has found is taken over with --api, --sqlite or --mysql",
    ),
    ("ReplicationCredentialsQuery", Differently, "section `replication` of each node's file"),
    (
        "HostnameResolveMethod MySQLHostnameResolveMethod SkipBinlogServerUnresolveCheck ExpiryHostnameResolvesMinutes \
      RejectHostnameResolvePattern",
        Needless,
        "servers are dialled by the name under which they report, resolved anew each time",
    ),
    (
        "SupportFuzzyPoolHostnames InstancePoolExpiryMinutes",
        Needless,
        "pools are tags, and last until they are changed",
    ),
    (
        "CandidateInstanceExpireMinutes",
        Differently,
        "a rule by `register-candidate` holds for an hour, one by `quorate promotion-rule` until it is changed",
    ),
    (
        "PseudoGTIDPattern PseudoGTIDPatternIsFixedSubstring PseudoGTIDMonotonicHint BinlogEventsChunkSize \
      SkipBinlogEventsContaining",
        Differently,
        "policy binlog_marks_ms writes marks; orchestrator's are known, too",
    ),
    (
        "MasterFailoverLostInstancesDowntimeMinutes",
        Differently,
        "a lost server counts as in downtime until it rejoins or is forgotten",
    ),
    ("ReduceReplicationAnalysisCount", Needless, "there is no database behind the nodes"),
    (
        "DetachLostReplicasAfterMasterFailover DetachLostSlavesAfterMasterFailover MasterFailoverDetachReplicaMasterHost \
      MasterFailoverDetachSlaveMasterHost PostponeReplicaRecoveryOnLagMinutes PostponeSlaveRecoveryOnLagMinutes",
        Differently,
        "replicas follow as soon as they can; who cannot is named in the record",
    ),
    ("LowerReplicaVersionAllowed", NotSupported, "a replica of an older series may stop at any statement"),
    (
        "ReasonableMaintenanceReplicationLagSeconds",
        Needless,
        "a move shows how far behind each server is before it begins",
    ),
    ("MaxConcurrentReplicaOperations", Differently, "policy `moves_at_once`"),
    ("OSCIgnoreHostnameFilters", NotSupported, "`cluster-osc-replicas` names any"),
    ("FailureDetectionPeriodBlockMinutes", Needless, "each detection is told once"),
    (
        "CoMasterRecoveryMustPromoteOtherCoMaster",
        NotSupported,
        "promotion rules and datacenters say who is promoted",
    ),
    (
        "RecoverLockedSemiSyncMaster ReasonableLockedSemiSyncMasterSeconds",
        Differently,
        "policy `semi_sync_acks` and `on_too_few_ackers`",
    ),
    ("RecoveryPeriodBlockMinutes", Needless, "counts only where RecoveryPeriodBlockSeconds is 0"),
    ("PostTakeMasterProcesses", NotSupported, "no hook runs after `take-master` on an intermediate source"),
    (
        "ZkAddress ConsulScheme ConsulAclToken ConsulCrossDataCenterDistribution ConsulKVStoreProvider ConsulMaxKVsPerTransaction",
        Differently,
        "docs/publishing.md: etcd and Consul; not ZooKeeper",
    ),
    (
        "GraphiteAddr GraphitePath GraphiteConvertHostnameDotsToUnderscores GraphitePollSeconds",
        Differently,
        "Prometheus reads `/metrics` (docs/monitoring.md)",
    ),
    (
        "AuthenticationMethod HTTPAuthUser HTTPAuthPassword AuthUserHeader PowerAuthUsers PowerAuthGroups AccessTokenUseExpirySeconds \
      AccessTokenExpiryMinutes OAuthClientId OAuthClientSecret OAuthScopes",
        Differently,
        "section `rights` of each node's file: users with hashed passwords, certificates, or a proxy's header",
    ),
    (
        "UseSSL UseMutualTLS SSLSkipVerify SSLPrivateKeyFile SSLCertFile SSLCAFile SSLValidOUs",
        Differently,
        "section `tls` of each node's file",
    ),
    (
        "AgentsServerPort ServeAgentsHttp AgentsUseSSL AgentsUseMutualTLS AgentSSLSkipVerify AgentSSLPrivateKeyFile AgentSSLCertFile \
      AgentSSLCAFile AgentSSLValidOUs AgentPollMinutes UnseenAgentForgetHours StaleSeedFailMinutes SeedAcceptableBytesDiff \
      SeedWaitSecondsBeforeSend",
        NotSupported,
        "there are no agents on database hosts",
    ),
];

/// What becomes of a key, in any case of its letters: orchestrator reads it so.
pub fn fate(key: &str) -> (Fate, &'static str) {
    let has = |names: &str| names.split_whitespace().any(|name| name.eq_ignore_ascii_case(key));
    let known = KEYS.iter().find(|(names, _, _)| has(names));
    known.map_or((Fate::Unknown, "orchestrator has no such key, and ignores it"), |(_, fate, why)| {
        (*fate, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stands_once() {
        let mut names: Vec<&str> = KEYS.iter().flat_map(|(names, _, _)| names.split_whitespace()).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert_eq!(fate("debug").0, Fate::Needless);
        assert_eq!(fate("Colour").0, Fate::Unknown);
    }
}
