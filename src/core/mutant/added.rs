//! The mutants that were added after [`super::Mutant`] was released, which gains no variant.

use super::Description;

macro_rules! table {
    ($($mutant:ident $name:literal $promise:literal [$($place:literal),+] $wrong:literal;)+) => {
        /// More bugs that can be injected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum AddedMutant {
            $(#[doc = $wrong] $mutant,)+
        }

        pub(super) const TABLE: &[(AddedMutant, Description)] = &[$((
            AddedMutant::$mutant,
            Description { name: $name, promise: $promise, places: &[$($place),+], wrong: $wrong },
        ),)+];
    };
}

table! {
    FailedAckerRetried "failed-acker-retried" "P16" ["core/operation/promotion/ackers.rs"]
        "a failover whose acker cannot be connected is rolled back, and the next one chooses the same";
    DeadCandidateAwaited "dead-candidate-awaited" "P16" ["core/operation/promotion/drain.rs"]
        "a failover goes on waiting for a candidate that has died";
    UnacknowledgedCommitRequired "unacknowledged-commit-required" "P16" ["core/plan/choose.rs"]
        "a commit that only a replica without semi-sync has forbids the failover";
    FailedPromotionNotResumed "failed-promotion-not-resumed" "P16" ["core/plan/succession.rs"]
        "writes stay off although the candidate of a failed promotion is back with everything";
    OnlyLeaderUnfences "only-leader-unfences" "P16" ["daemon/exchange/peer.rs"]
        "a rollback lifts its fence only through the leader, which may not reach the primary";
    RollbackCrossesRewind "rollback-crosses-rewind" "P15" ["core/operation/promotion/undo.rs"]
        "a rollback attaches a replica to a primary that has reused its GTIDs";
    FollowersNotChecked "followers-not-checked" "P16" ["core/plan/choose/followers.rs"]
        "a candidate is chosen although the other replicas cannot replicate from it";
    ReadOnlyRequestIgnored "read-only-request-ignored" "P17" ["core/operation/promotion.rs"]
        "the successor of a primary that an operator has made read-only becomes writable";
    PauseTakenForDeath "pause-taken-for-death" "P12" ["core/plan/detection_policy.rs"]
        "a primary without semi-sync is replaced after as short a silence as a protected one";
    BinlogsOfTwoServersCompared "binlogs-of-two-servers-compared" "P6" ["core/plan/choose/by_position.rs"]
        "a position in an intermediate source's binlogs is compared with one in the primary's";
    TransactionsOnlyCounted "transactions-only-counted" "P15" ["core/plan/binlog_match.rs"]
        "a replica is matched by the number of transactions after a marker, whichever they are";
    DonorsOwnWritesCopied "donors-own-writes-copied" "P15" ["core/plan/binlog_match.rs"]
        "a candidate without GTIDs also fetches what its donor has written itself";
    InterruptedSessionSpared "interrupted-session-spared" "P6" ["executor/actions/sessions.rs"]
        "a fence on MariaDB takes a session whose statement has timed out for disconnected, and confirms its commit";
}

impl AddedMutant {
    /// Returns whether this mutant is enabled.
    #[inline(always)]
    pub fn is_injected(self) -> bool {
        static CHOSEN: std::sync::OnceLock<Option<AddedMutant>> = std::sync::OnceLock::new();
        super::COMPILED_IN && *CHOSEN.get_or_init(Self::chosen) == Some(self)
    }

    pub(super) fn chosen() -> Option<Self> {
        let name = std::env::var_os(super::VARIABLE)?;
        TABLE.iter().find(|(_, description)| name == description.name).map(|(mutant, _)| *mutant)
    }
}
