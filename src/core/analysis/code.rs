//! The problem codes: one row, one runbook and one table of scenarios each.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The type and the list of all from one place, so that neither lacks a code.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Problem codes. Those of `rows::ROWS`, and those that a repair rests on, stand in the log: a new one of them needs a feature level.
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
    /// Primary dead, every replica reachable and all of them lost it.
    DeadPrimary,
    /// Primary dead, some replicas unreachable too, those reached lost it.
    DeadPrimaryAndSomeReplicas,
    /// Neither the primary nor any of its replicas answers.
    DeadPrimaryAndReplicas,
    /// Primary dead and it has no replicas.
    DeadPrimaryWithoutReplicas,
    /// This node cannot reach the primary, but replicas receive from it: no action.
    UnreachablePrimary,
    /// This node cannot reach the primary; replicas claim to receive but all lag.
    UnreachablePrimaryWithLaggingReplicas,
    /// Primary answers, no replica replicates from it.
    AllPrimaryReplicasNotReplicating,
    /// Primary answers "too many connections" or answers late: overload is not death.
    SaturatedPrimary,
    /// Primary greets and then does not answer.
    StalledPrimary,
    /// Primary was silent for a moment shorter than a verdict, or is so now.
    PausedPrimary,
    /// Primary refuses writes though nobody asked it to.
    ReadOnlyPrimary,
    /// Primary answers and has no replicas.
    PrimaryWithoutReplicas,
    /// This node cannot log in or lacks a grant: it is blind there, the server is not dead.
    LoginFailed,
    /// Another server answers at the primary's address.
    PrimaryIdentityChanged,
    /// A replica that runs lacks transactions that it wrote itself.
    ReplicaLostItsOwn,
    /// The primary answers queries, but its commits do not complete.
    PrimaryCannotCommit,

    // ---- Whether a server answers: `members::presence`.
    /// This node has no result of a server yet.
    UnseenServer,
    /// A replica that has replicas does not answer, and none of them receives from it.
    DeadIntermediateSource,
    /// A replica does not answer.
    UnreachableReplica,
    /// A replica has no connection left.
    SaturatedReplica,
    /// This node cannot log in to a replica.
    ReplicaLoginFailed,
    /// A replica that has replicas does not answer, and none of them does.
    DeadIntermediateSourceAndReplicas,
    /// A replica that has replicas does not answer this node, and they receive from it.
    UnreachableIntermediateSource,
    /// A replica that has replicas answers, and none of them replicates from it.
    UnfollowedSource,
    /// The co-primary does not answer, and nobody receives from it.
    DeadCoPrimary,
    /// The co-primary does not answer this node, and others receive from it.
    UnreachableCoPrimary,

    // ---- Semi-sync of the primary: `members::semi_sync`.
    /// Commits wait for acknowledgements that nobody is there to give.
    LockedSemiSyncPrimary,
    /// Fewer replicas are there to acknowledge than a commit waits for.
    PrimaryWithTooFewAckers,
    /// More replicas acknowledge than a commit waits for, and policy wants just as many.
    PrimaryWithTooManyAckers,
    /// The semi-sync source is switched on and not in effect.
    SemiSyncFellBack,
    /// The primary's semi-sync settings differ from the desired state.
    PrimarySemiSyncDrift,
    /// A replica's semi-sync setting differs from the desired state.
    ReplicaSemiSyncDrift,
    /// A replica has the source side of semi-sync enabled, so its applier waits for acknowledgements.
    ReplicaWaitsForAcks,
    /// The primary counts more semi-sync replicas than are known.
    UnknownSemiSyncReplica,

    // ---- Whether it is set aside: `members::aside`.
    /// What it holds does not fit the cluster.
    QuarantinedServer,
    /// Replaced as primary, and not back in service.
    ReplacedPrimary,

    // ---- Whether it replicates: `members::replication`.
    /// Receiver or applier of a replica stopped with an error.
    BrokenReplica,
    /// Receiver or applier of a replica stopped without an error, or it has neither.
    StoppedReplica,
    /// A replica is too far behind.
    LaggingReplica,
    /// A replica reports that replication runs, but it receives or applies nothing.
    StalledReplica,

    // ---- Whether the cluster could lose its primary: `members::promotion`.
    /// No single primary is on record.
    UnclearPrimary,
    /// None of the replicas could be promoted.
    NobodyToPromote,

    // ---- How the replicas of a server suit it and each other: `members::unlike`.
    /// No replica of the primary logs what it applies.
    NoLoggingReplicas,
    /// No replica of the primary replicates by GTID.
    NoReplicaByGtid,
    /// Replicas of the primary log in different formats.
    DifferentBinlogFormats,
    /// Replicas of the primary are of different series.
    DifferentSeries,
    /// A server and its replicas do not agree on GTIDs.
    DifferentGtidModes,

    // ---- What a failover will use there: `members::access`.
    /// Quorate's own account lacks a grant that a failover needs.
    MissingGrant,
    /// A server refuses the account that replicas are given.
    ReplicationAccountRefused,
    /// Something besides Quorate moves replicas.
    MovedByOthers,

    // ---- Roles and what was written: `members::roles`.
    /// A server that is not the primary takes clients' writes.
    WritableReplica,
    /// A replica holds transactions that the primary lacks.
    ErrantReplica,
    /// The last change of the primary left a replica behind.
    LeftBehindReplica,
    /// The primary does not replicate from its co-primary.
    BrokenPair,

    // ---- Who it is: `members::identity`.
    /// Another server answers at a replica's address.
    ChangedReplica,
    /// Another group of nodes has marked the primary's data as in its care.
    AnotherGroupsCluster,
    /// A member of Group Replication or Galera: its own group replaces it.
    MemberOfServerGroup,

    // ---- Who is told: `members::told`.
    /// A sink does not take what happened.
    FailingSink,

    // ---- Scheduled events: `members::events`.
    /// It is not known whether some scheduled events were enabled on the previous primary.
    ScheduledEventsUnknown,
}

impl Code {
    /// The code of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.to_string() == name)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
