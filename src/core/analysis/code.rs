//! The problem codes. Each has one table row, one runbook and, unless it is in `node`, one scenario file.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Defines the enum and the list of all codes together, so that they cannot differ.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A problem code. One that a verdict or the history of problems stores needs a feature level.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Code {
            $($(#[$doc])* $name,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &'static [Code] = &[$(Code::$name,)*];
        }
    };
}

codes! {
    // ---- The primary: `rows`.
    /// The primary is dead. All replicas are reachable, and none receives from it.
    DeadPrimary,
    /// The primary is dead. Some replicas are unreachable, and the others have lost their connection to it.
    DeadPrimaryAndSomeReplicas,
    /// Neither the primary nor any of its replicas responds.
    DeadPrimaryAndReplicas,
    /// The primary is dead and has no replicas.
    DeadPrimaryWithoutReplicas,
    /// This node cannot reach the primary, but there is no proof that it is dead.
    UnreachablePrimary,
    /// This node cannot reach the primary. The replicas report a connection, but all of them lag.
    UnreachablePrimaryWithLaggingReplicas,
    /// The primary responds, but no replica replicates from it.
    AllPrimaryReplicasNotReplicating,
    /// The primary has too many connections or responds slowly. Overload does not count as a failure.
    SaturatedPrimary,
    /// The primary sends its handshake and then stops responding.
    StalledPrimary,
    /// The primary is or recently was unresponsive, too briefly for a verdict.
    PausedPrimary,
    /// The primary is unexpectedly read-only.
    ReadOnlyPrimary,
    /// The primary responds and has no replicas.
    PrimaryWithoutReplicas,
    /// The primary is alive, but this node cannot log in or lacks a grant.
    LoginFailed,
    /// A different server responds at the primary's address.
    PrimaryIdentityChanged,
    /// A running replica lacks transactions that it wrote itself.
    ReplicaLostItsOwn,
    /// The primary responds to queries, but its commits do not complete.
    PrimaryCannotCommit,

    // ---- Reachability: `members::reachability`.
    /// This node has no recent probe result for the server.
    UnseenServer,
    /// An intermediate source does not respond, and none of its replicas receives from it.
    DeadIntermediateSource,
    /// A replica does not respond.
    UnreachableReplica,
    /// A replica has too many connections.
    SaturatedReplica,
    /// This node cannot log in to a replica.
    ReplicaLoginFailed,
    /// Neither an intermediate source nor any of its replicas responds.
    DeadIntermediateSourceAndReplicas,
    /// This node cannot reach an intermediate source, but its replicas receive from it.
    UnreachableIntermediateSource,
    /// An intermediate source responds, but none of its replicas replicates from it.
    UnfollowedSource,
    /// The co-primary does not respond, and no server receives from it.
    DeadCoPrimary,
    /// This node cannot reach the co-primary, but other servers receive from it.
    UnreachableCoPrimary,

    // ---- Semi-sync of the primary: `members::semi_sync`.
    /// Commits are blocked because too few replicas acknowledge them.
    LockedSemiSyncPrimary,
    /// Fewer semi-sync replicas are connected than a commit waits for.
    PrimaryWithTooFewAckers,
    /// More replicas acknowledge than a commit waits for, and policy requires an exact number.
    PrimaryWithTooManyAckers,
    /// Semi-sync is enabled but has fallen back to asynchronous replication.
    SemiSyncFellBack,
    /// The primary's semi-sync settings differ from the desired state.
    PrimarySemiSyncDrift,
    /// A replica's semi-sync setting differs from the desired state.
    ReplicaSemiSyncDrift,
    /// A replica has the source side of semi-sync enabled, so its SQL thread waits for acknowledgements.
    ReplicaWaitsForAcks,
    /// The primary counts more semi-sync replicas than are known.
    UnknownSemiSyncReplica,

    // ---- Members that are out of service: `members::out_of_service`.
    /// The server's data has diverged from the primary's.
    QuarantinedServer,
    /// A former primary has not rejoined yet.
    ReplacedPrimary,

    // ---- Replication: `members::replication`.
    /// The IO or SQL thread of a replica stopped with an error.
    BrokenReplica,
    /// The IO or SQL thread of a replica is stopped without an error, or the replica has no source.
    StoppedReplica,
    /// A replica is too far behind.
    LaggingReplica,
    /// A replica reports that replication runs, but it receives or applies nothing.
    StalledReplica,

    // ---- Readiness for a failover: `members::promotion`.
    /// The cluster has no recorded primary.
    UnclearPrimary,
    /// None of the replicas could be promoted.
    NobodyToPromote,
    /// The primary would not be replaced automatically. It comes from `core::plan::readiness`.
    CannotFailOver,

    // ---- Compatibility among replicas: `members::compatibility`.
    /// No replica of the primary logs what it applies.
    NoLoggingReplicas,
    /// No replica of the primary replicates by GTID.
    NoReplicaByGtid,
    /// Replicas of the primary log in different formats.
    DifferentBinlogFormats,
    /// Replicas of the primary run different major versions.
    DifferentSeries,
    /// A server and its replicas differ in `gtid_mode`.
    DifferentGtidModes,

    // ---- Grants and accounts: `members::access`.
    /// Quorate's own account lacks a grant that a failover needs.
    MissingGrant,
    /// A server rejects the replication account.
    ReplicationAccountRefused,
    /// Something other than Quorate can change a replica's source.
    MovedByOthers,

    // ---- Roles and errant transactions: `members::roles`.
    /// A server other than the primary is writable.
    WritableReplica,
    /// A primary has lost transactions, and may have reused their GTIDs.
    HistoryRewritten,
    /// A replica has transactions that the primary lacks.
    ErrantReplica,
    /// A replica lacks transactions that the primary has in no binlog.
    IncompleteReplica,
    /// The last failover or switchover did not point a replica at the new primary.
    LeftBehindReplica,
    /// The primary does not replicate from its co-primary.
    BrokenPair,

    // ---- Identity and ownership: `members::identity`.
    /// A different server responds at a replica's address.
    ChangedReplica,
    /// Two servers replicate with the same `server_id` or `server_uuid`.
    DuplicateServerIdentity,
    /// The primary has the ownership marker of another Quorate group.
    AnotherGroupsCluster,
    /// The server belongs to Group Replication or Galera, which handles its failure.
    MemberOfServerGroup,

    // ---- Notifications: `members::sinks`.
    /// Events cannot be delivered to a sink.
    FailingSink,

    // ---- Scheduled events: `members::events`.
    /// It is not known whether some scheduled events were enabled on the previous primary.
    ScheduledEventsUnknown,

    // ---- A node itself: `node`.
    /// A node lacks CPU time, and probes replicas less often.
    NodeOverloaded,
    /// A node has run out of open files, local ports or socket memory.
    NodeOutOfResources,

    // ---- Found by each node when it lists problems: `node`.
    /// A node responds, but does not hold the Raft log.
    NodeLacksLog,
    /// The primary does not replicate from the source outside its cluster.
    OutsideChannelDown,
    /// Quorate writes nothing to the cluster, because a replica might fail to apply it.
    OwnWritesSuspended,
    /// A setting, an account or a version makes the protection of semi-sync conditional.
    ConditionalProtection,
    /// The cluster takes no writes, and no other critical problem says so.
    WritesDown,
    /// The lag query or heartbeat of policy `lag_by` works on no replica.
    LagNotMeasured,
    /// A node does not respond to the leader.
    NodeDown,
    /// A node hears no leader that has a quorum.
    NoQuorum,
    /// A certificate expires within two weeks, or has expired.
    CertificateExpires,
    /// An upgrade waits for an operator, because clusters would lose their failover.
    UpgradeAwaitsChoice,
    /// A replica is not managed, because no operator has named it and the nodes cannot verify it.
    UnnamedReplica,
    /// A replica in service turns clients away, because `offline_mode` is on.
    OfflineReplica,
}

impl Code {
    /// Returns the code with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.to_string() == name)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
