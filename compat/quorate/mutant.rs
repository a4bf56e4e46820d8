//! The released mutants. The living list is in `quorate_core::mutant`.

use quorate_core::mutant as living;
#[doc(no_inline)]
pub use quorate_core::mutant::{COMPILED_IN, UnknownMutant, VARIABLE, local_clock_ms};

#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{UnknownMutant as UnknownMistake, is_injected as planted};

/// The description of one mutant.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub mistake: Mutant,
    pub name: &'static str,
    pub promise: &'static str,
    pub places: &'static [&'static str],
    pub wrong: &'static str,
}

macro_rules! mutants {
    ($($mutant:ident)+) => {
        /// The bugs that can be injected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($mutant,)+
        }

        /// The released mutants.
        pub const TABLE: &[Row] = &[$({
            let living::Row { name, promise, places, wrong, .. } = living::TABLE[living::Mutant::$mutant as usize];
            Row { mistake: Mutant::$mutant, name, promise, places, wrong }
        },)+];

        #[cfg(feature = "planted-mistakes")]
        const LIVING: &[living::Mutant] = &[$(living::Mutant::$mutant,)+];
    };
}

mutants! {
    PermitNotChecked PermitOutlivesPause YoungerSessionLent SessionNotConfirmed ForeignDriverGoesOn
    DelegationNotChecked QuorumCountsReporters StaleVerdictAccepted ReplicasNotHeard SwitchoverHoldsNoSlot
    BlockTooShort BlockFromLocalClock BlockForgottenInSnapshot DowntimeIgnoredAfterRestart
    ClusterSwitchIgnored LateStartExecuted ForeignRecoveryBegun DecidedAnewBySuccessor EndNotAudited
    UnknownTakenForNo StepRerunNotIdempotent FenceAfterPromote DrainSkipped AckersAfterWritable
    PublishedUnverified RepointedBeforePublished RelayLogNotProven OthersLeftAtStop CandidateByExecutedSet
    FirstSlowStopWins OneAckerTooFewRevoked ShrunkSetAccepted RestartedAckerTrusted RejoiningAckerNotListed
    ShortenedPrimaryOpened ShortenedCandidatePromoted SwitchoverWithoutEquality LossNotNamed
    SemiSyncTimeoutIgnored DryRunThatActs RefusalToldOnce UndoForgetsUnknownStops ReturnedPrimaryLeftWritable
    VoteNotFlushed AppliedIndexAheadOfState IncarnationNotChecked RequestIdNotDeduplicated
    RequestIdNotForwarded LogTimeFromWallClock ChangedServerPromoted IdentityNotChecked StrangerBelieved
    ErrantServerPromoted ReturnedPrimaryNotCompared TimeoutIsDeath UrgentRoundNotAwaited SaturatedIsDead
    BackoffOutlastsCause IncompleteTransactionUnseen WaitingCommitsNotFenced FencedBeforeDecision
    RewindNotRecorded StoppedReplicaStarted OutageWithoutEvidence BreakerIgnored QueueUnlimited
    DirectWithSemiSync SemiSyncNotRestored ErrantErasedUnsaved StaleEvidenceTrusted PositionsNotCompared
    DrainAbandoned
}

impl Mutant {
    /// Looks up a mutant by name.
    pub fn named(name: &str) -> Result<Self, UnknownMutant> {
        living::Mutant::named(name)?;
        let found = TABLE.iter().find(|row| row.name == name);
        found.map(|row| row.mistake).ok_or_else(|| UnknownMutant { name: name.to_owned(), near: Vec::new() })
    }
}

/// Returns whether this mutant is enabled.
#[cfg(not(feature = "planted-mistakes"))]
pub const fn is_injected(_: Mutant) -> bool {
    false
}

/// Returns whether this mutant is enabled.
#[cfg(feature = "planted-mistakes")]
pub fn is_injected(mutant: Mutant) -> bool {
    living::is_injected(LIVING[mutant as usize])
}

/// Returns `None`, because a build without mutants ignores the environment variable.
#[cfg(not(feature = "planted-mistakes"))]
pub const fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    Ok(None)
}

/// Returns the released mutant that the environment variable selects.
#[cfg(feature = "planted-mistakes")]
pub fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    let index = living::chosen()?.and_then(|chosen| LIVING.iter().position(|mutant| *mutant == chosen));
    Ok(index.map(|index| TABLE[index].mistake))
}
