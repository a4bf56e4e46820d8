//! The rules of `apply` that came with a feature level. A node takes no snapshot when it stops, so the tail of an old
//! log must replay by the rules of its time.

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident = $level:literal,)*) => {
        /// A rule that `apply` follows from some feature level on.
        #[derive(Debug, Clone, Copy)]
        pub(crate) enum ApplyRule {
            $($(#[$doc])* $name,)*
        }

        impl ApplyRule {
            const fn level(self) -> u32 {
                match self {
                    $(Self::$name => $level,)*
                }
            }
        }
    };
}

rules! {
    /// A rejoin task follows a change of its member's identity or address.
    TasksFollowMembers = 2,
    /// A promotion ends the downtime of its candidate.
    PromotionEndsDowntime = 2,
    /// The group has an id.
    GroupId = 2,
    /// An operation records an acker before it enables it.
    AckersRecordedFirst = 4,
    /// A cluster has a desired state.
    DesiredState = 8,
    /// Each `quorate confirm` is recorded.
    ConfirmationsRecorded = 8,
    /// A sink has a delivery state beyond its cursor.
    SinkProgress = 8,
    /// A decision adds its ackers to the record.
    DecisionRecordsAckers = 8,
    /// A server that is rejoining stays in the record of ackers.
    RejoiningAckersKept = 8,
    /// A promotion records the primary's run.
    PrimaryRunRecorded = 8,
    /// Each cluster's last recovery is kept.
    RetentionByCluster = 9,
    /// The circuit breaker adapts to the size of the fleet and to lost datacenters.
    FleetBreaker = 9,
    /// A repair of the primary does not wait for a move.
    PrimaryRepairFirst = 10,
    /// Observe mode allows drills.
    DrillsWhileObserving = 11,
    /// A new primary inherits `quorate read-only on`.
    ReadOnlyInherited = 11,
    /// A reseed records its recipient's role.
    PriorRoleRecorded = 11,
    /// A rollback can leave a replica behind.
    RollbackLeavesBehind = 11,
    /// An operation records the threads that it stops.
    ManualStateRecorded = 11,
    /// The record of unconfirmed transactions outlasts its rejoin task.
    EvidenceOutlastsTask = 12,
    /// No operation stops the recipient of a reseed.
    ReseedHoldsRecipient = 12,
    /// A later decision of a recovery may have other ackers.
    AckersChosenAgain = 12,
    /// A promotion without enough ackers stays read-only.
    OpensLate = 12,
    /// A promotion that has failed can be resumed.
    UnfinishedPromotions = 12,
    /// A rewound server that rejoins a holder adopts its history.
    TrimmedServerAdoptsHistory = 12,
    /// The recipient of a reseed stays in service until the copy begins, and returns if it is untouched.
    RecipientStaysInService = 12,
    /// A return keeps a promotion rule that was set after the drain.
    ReturnKeepsLaterRule = 13,
    /// A return keeps a longer downtime that was set after the drain.
    ReturnKeepsLaterDowntime = 14,
    /// A silent acker stays retired after it is forgotten.
    ForgottenAckerStaysRetired = 13,
    /// Host names in the policy match regardless of capitals.
    CapitalsIgnored = 13,
    /// The sentence of a note implies no subject.
    TypedNotes = 14,
    /// The state is stored in format 6, with the policy in one part.
    OnePolicy = 14,
    /// A replica that starts with the replica side on can be retired although it is no recorded acker.
    StartingAckerRetired = 14,
    /// A repair that enables an acker waits only for operations that change the same replica.
    NewAckerFirst = 14,
    /// A promotion lists the old primary among the desired ackers.
    OldPrimaryListed = 14,
}

impl ApplyRule {
    /// Returns whether the rule holds in a log at this level. Only `apply` and what it calls may ask.
    pub(crate) fn holds_at(self, feature_level: u32) -> bool {
        feature_level >= self.level()
    }
}
