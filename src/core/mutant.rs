//! Mutants: plausible bugs that can be injected on purpose, to prove that the simulation or a test catches
//! each of them. `cargo chaos mutants` enables them one at a time and prints what caught each.
//!
//! A build with the feature `planted-mistakes` contains all mutants, and enables the one that
//! `QUORATE_MISTAKE` names. Without the feature, [`is_injected`] is the constant `false`. A release build with
//! the feature does not compile.

mod added;

use std::fmt;

pub use self::added::AddedMutant;
use quorate_model::suggest::similar_names;

#[cfg(all(feature = "planted-mistakes", not(debug_assertions)))]
compile_error!("the feature `planted-mistakes` injects bugs and is not allowed in a release build");

/// The environment variable that selects the mutant.
pub const VARIABLE: &str = "QUORATE_MISTAKE";

/// Whether this build contains the mutants.
pub const COMPILED_IN: bool = cfg!(feature = "planted-mistakes");

/// Returns whether this mutant is enabled.
#[cfg(not(feature = "planted-mistakes"))]
#[inline(always)]
pub const fn is_injected(_: Mutant) -> bool {
    false
}

/// Returns whether this mutant is enabled.
#[cfg(feature = "planted-mistakes")]
pub fn is_injected(mistake: Mutant) -> bool {
    static CHOSEN: std::sync::OnceLock<Option<Mutant>> = std::sync::OnceLock::new();
    *CHOSEN.get_or_init(|| chosen().unwrap_or_else(|unknown| panic!("{unknown}"))) == Some(mistake)
}

/// Returns `None`, because a build without mutants ignores the environment variable.
#[cfg(not(feature = "planted-mistakes"))]
pub const fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    Ok(None)
}

/// Returns the mutant that the environment variable selects.
#[cfg(feature = "planted-mistakes")]
pub fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    let name = std::env::var_os(VARIABLE).filter(|_| AddedMutant::chosen().is_none());
    name.map(|name| Mutant::named(&name.to_string_lossy())).transpose()
}

/// The description of one mutant.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub mistake: Mutant,
    /// The value of `QUORATE_MISTAKE` that selects it.
    pub name: &'static str,
    /// The promise that it breaks (docs/ARCHITECTURE.md).
    pub promise: &'static str,
    /// The files under `src/` that contain the injected bug.
    pub places: &'static [&'static str],
    /// A description of the bug.
    pub wrong: &'static str,
}

/// What [`Row`] says about a released or an added mutant.
#[derive(Debug, Clone, Copy)]
pub struct Description {
    pub name: &'static str,
    pub promise: &'static str,
    pub places: &'static [&'static str],
    pub wrong: &'static str,
}

/// Returns every mutant.
pub fn all() -> impl Iterator<Item = Description> {
    let released = TABLE.iter().map(|&Row { name, promise, places, wrong, .. }| Description {
        name,
        promise,
        places,
        wrong,
    });
    released.chain(added::TABLE.iter().map(|(_, description)| *description))
}

impl Mutant {
    /// Looks up a mutant by name.
    pub fn named(name: &str) -> Result<Self, UnknownMutant> {
        let found = TABLE.iter().find(|row| row.name == name);
        found.map(|row| row.mistake).ok_or_else(|| UnknownMutant {
            name: name.to_owned(),
            near: similar_names(name, all().map(|mutant| mutant.name.to_owned())),
        })
    }
}

/// The error for an unknown mutant name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownMutant {
    pub name: String,
    /// Similar names to suggest.
    pub near: Vec<String>,
}

impl std::error::Error for UnknownMutant {}

impl fmt::Display for UnknownMutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown mutant `{}`", self.name)?;
        match self.near.is_empty() {
            true => Ok(()),
            false => write!(f, "; did you mean {}?", self.near.join(", ")),
        }
    }
}

/// Returns the wall clock in Unix milliseconds. It exists for [`Mutant::BlockFromLocalClock`], because
/// `core` cannot read a clock.
pub fn local_clock_ms() -> u64 {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed();
    since.map_or(0, |since| since.as_millis() as u64)
}

macro_rules! table {
    ($($mistake:ident $name:literal $promise:literal [$($place:literal),+] $wrong:literal;)+) => {
        /// The bugs that can be injected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $wrong] $mistake,)+
        }

        /// All mutants.
        pub const TABLE: &[Row] = &[$(Row {
            mistake: Mutant::$mistake,
            name: $name,
            promise: $promise,
            places: &[$($place),+],
            wrong: $wrong,
        },)+];
    };
}

table! {
    PermitNotChecked "permit-not-checked" "P1" ["executor/permit.rs"]
        "an expired permit still allows statements";
    PermitOutlivesPause "permit-outlives-pause" "P1" ["executor/stall_detector.rs"]
        "a permit issued before the process stalled still allows statements afterwards";
    YoungerSessionLent "younger-session-lent" "P1" ["executor/session_cache.rs"]
        "a step uses a session that was opened after the leadership check behind its permit";
    SessionNotConfirmed "session-not-confirmed" "P1" ["daemon/act/driver/promotion.rs"]
        "after a session is opened for a step, the permit is renewed without confirming leadership";
    ForeignDriverGoesOn "foreign-driver-goes-on" "P1" ["daemon/act/driver/promotion.rs"]
        "a driver continues although the log has assigned its recovery to another leader";
    DelegationNotChecked "delegation-not-checked" "P1" ["daemon/exchange/peer.rs"]
        "a node fences a server at a peer's request, without checking that the log still allows it";
    QuorumCountsReporters "quorum-counts-reporters" "P2" ["core/agreement.rs"]
        "the majority is computed from the nodes that reported, not from all voters";
    StaleVerdictAccepted "stale-verdict-accepted" "P2" ["core/agreement.rs"]
        "a verdict counts regardless of its age";
    ReplicasNotHeard "replicas-not-heard" "P2" ["core/analysis/rows.rs"]
        "an unreachable primary counts as dead even if its replicas still receive from it";
    SwitchoverHoldsNoSlot "switchover-holds-no-slot" "P3" ["core/replicated/query.rs"]
        "a failover starts while a switchover is running";
    BlockTooShort "block-too-short" "P3" ["core/replicated/apply/recoveries.rs"]
        "the cooldown's length is mistaken for another unit and divided";
    BlockFromLocalClock "block-from-local-clock" "P3" ["core/replicated/apply/recoveries.rs"]
        "the end of a cooldown is computed from the clock of the node that applies the entry";
    BlockForgottenInSnapshot "block-forgotten-in-snapshot" "P3" ["raft/machine.rs"]
        "cooldowns are left out of snapshots";
    DowntimeIgnoredAfterRestart "downtime-ignored-after-restart" "P3" ["raft/machine.rs"]
        "downtimes are left out of snapshots, so a restarted node has none";
    ClusterSwitchIgnored "cluster-switch-ignored" "P3" ["core/replicated/query.rs"]
        "only the global setting disables automatic recoveries; the cluster's own is ignored";
    LateStartExecuted "late-start-executed" "P4" ["daemon/lead/leader/recoveries.rs"]
        "a recovery whose start was committed late runs without rechecking the verdicts";
    ForeignRecoveryBegun "foreign-recovery-begun" "P4" ["daemon/lead/leader/recoveries.rs"]
        "a start request that returns another term's recovery begins running it instead of taking it \
         over";
    DecidedAnewBySuccessor "decided-anew-by-successor" "P4" ["core/operation/promotion/stages.rs"]
        "a new leader chooses a candidate again instead of following the committed decision";
    EndNotAudited "end-not-audited" "P4" ["core/replicated/apply/recoveries.rs"]
        "the end of a cancelled recovery is missing from the audit log";
    UnknownTakenForNo "unknown-taken-for-no" "P4" ["core/operation/promotion/fences.rs"]
        "a fence with an unknown outcome counts as not applied";
    StepRerunNotIdempotent "step-rerun-not-idempotent" "P4" ["executor/actions/apply.rs"]
        "detaching a server that is already detached fails";
    FenceAfterPromote "fence-after-promote" "P5" ["core/operation/promotion/stages.rs"]
        "the old primary is fenced only later, by the pending fence, and not before the promotion";
    DrainSkipped "drain-skipped" "P5" ["core/operation/promotion/advance.rs"]
        "the promotion does not wait for the candidate to apply its relay log";
    AckersAfterWritable "ackers-after-writable" "P5" ["core/operation/promotion/ackers.rs"]
        "with semi-sync, the candidate becomes writable before its semi-sync replicas are attached";
    PublishedUnverified "published-unverified" "P5" ["core/operation/promotion/make_writable.rs"]
        "a candidate is published although its test write failed";
    RepointedBeforePublished "repointed-before-published" "P5" ["core/operation/promotion/make_writable.rs"]
        "the other replicas are re-pointed while the publication is still being committed";
    RelayLogNotProven "relay-log-not-proven" "P5" ["core/plan/applied.rs"]
        "the relay log counts as applied whenever the applier is running";
    OthersLeftAtStop "others-left-at-stop" "P5" ["executor/actions/sessions.rs"]
        "a receiver counts as stopped although an earlier leader's session may still start it";
    CandidateByExecutedSet "candidate-by-executed-set" "P6" ["core/plan/choose/eligibility.rs"]
        "candidates are compared by what they have executed, not by what they have received";
    FirstSlowStopWins "first-slow-stop-wins" "P6" ["core/operation/promotion/stages.rs"]
        "if all receivers stop slowly, the first to stop is promoted, whatever the others received";
    OneAckerTooFewRevoked "one-acker-too-few-revoked" "P6" ["core/plan/choose/loss.rs"]
        "with semi-sync, a failover tolerates as many unreachable semi-sync replicas as a commit \
         waits for";
    ShrunkSetAccepted "shrunk-set-accepted" "P6" ["core/plan/watermarks.rs"]
        "a semi-sync replica that lost received transactions still counts as reached";
    RestartedAckerTrusted "restarted-acker-trusted" "P6" ["core/plan/watermarks.rs"]
        "a restarted semi-sync replica is trusted to have everything that it acknowledged before";
    RejoiningAckerNotListed "rejoining-acker-not-listed" "P6" ["core/replicated/apply/rejoin_tasks.rs"]
        "a rejoining primary starts acknowledging commits before it is recorded as a semi-sync replica";
    ShortenedPrimaryOpened "shortened-primary-opened" "P6" ["core/plan/watermarks.rs"]
        "an old primary that lost its own last transactions is made writable again";
    ShortenedCandidatePromoted "shortened-candidate-promoted" "P6" ["executor/actions/fence.rs"]
        "a candidate that lost required transactions after catching up is made writable";
    SwitchoverWithoutEquality "switchover-without-equality" "P6" ["core/plan/choose.rs"]
        "a switchover does not wait for the candidate to catch up with the old primary";
    LossNotNamed "loss-not-named" "P6" ["core/plan/choose.rs"]
        "transactions that were seen only on the old primary are not reported as lost";
    SemiSyncTimeoutIgnored "semi-sync-timeout-ignored" "P6" ["core/plan/durability.rs"]
        "a source with a finite semi-sync timeout counts as protected";
    DryRunThatActs "dry-run-that-acts" "P7" ["api/dispatcher.rs"]
        "a dry run is really executed";
    RefusalToldOnce "refusal-told-once" "P7" ["daemon/lead/leader/refusals.rs"]
        "a refusal that was reported once is never reported again, even for the next failure";
    UndoForgetsUnknownStops "undo-forgets-unknown-stops" "P7" ["core/operation/promotion/undo.rs"]
        "a rollback restarts only the receivers seen stopped, not those whose stop had an unknown \
         outcome";
    ReturnedPrimaryLeftWritable "returned-primary-left-writable" "P8" ["daemon/act/fencer.rs"]
        "a replaced primary that returns is not fenced";
    VoteNotFlushed "vote-not-flushed" "P9" ["raft/store.rs"]
        "a vote is granted before it is flushed to disk";
    AppliedIndexAheadOfState "applied-index-ahead-of-state" "P9" ["raft/machine.rs"]
        "the applied index advances before the entry is applied";
    IncarnationNotChecked "incarnation-not-checked" "P9" ["raft/gate.rs"]
        "a node with a wiped data directory is accepted under its old id";
    RequestIdNotDeduplicated "request-id-not-deduplicated" "P9" ["core/replicated/apply.rs"]
        "a repeated request takes effect twice";
    RequestIdNotForwarded "request-id-not-forwarded" "P9" ["daemon/base/group.rs"]
        "a follower forwards a request without its id";
    LogTimeFromWallClock "log-time-from-wall-clock" "P10" ["daemon/base/group.rs"]
        "a leader stamps entries with its wall clock";
    ChangedServerPromoted "changed-server-promoted" "P11" ["core/plan/choose/eligibility.rs", "core/replicated/apply/decisions.rs"]
        "a server whose identity changed, or that is quarantined, can be a candidate";
    IdentityNotChecked "identity-not-checked" "P11" ["executor/batch.rs"]
        "statements are sent to whichever server is at the address";
    StrangerBelieved "stranger-believed" "P11" ["daemon/observe/observer/probes.rs"]
        "any server at a member's address is treated as that member";
    ErrantServerPromoted "errant-server-promoted" "P11" ["core/plan/choose.rs"]
        "a server with errant transactions is a candidate like any other";
    ReturnedPrimaryNotCompared "returned-primary-not-compared" "P11" ["core/plan/rejoin.rs"]
        "a returning primary is rejoined without comparing its transactions";
    TimeoutIsDeath "timeout-is-death" "P12" ["core/analysis/derive.rs"]
        "a probe timeout counts as hard evidence, like a refused connection";
    UrgentRoundNotAwaited "urgent-round-not-awaited" "P12" ["core/agreement.rs"]
        "silence counts as evidence before an urgent probe round has confirmed it";
    SaturatedIsDead "saturated-is-dead" "P12" ["core/analysis/derive.rs"]
        "a server that has reached its connection limit counts as dead";
    BackoffOutlastsCause "backoff-outlasts-cause" "P16" ["daemon/lead/leader/backoff.rs"]
        "a refused failover waits for its backoff although the reason for the refusal is gone";
    IncompleteTransactionUnseen "incomplete-transaction-unseen" "P16" ["executor/batch.rs"]
        "the executor does not notice that an applier waits for the rest of a transaction";
    WaitingCommitsNotFenced "waiting-commits-not-fenced" "P8" ["executor/actions/fence.rs"]
        "a server with a commit that waits for its acknowledgement is never fenced";
    FencedBeforeDecision "fenced-before-decision" "P14" ["core/plan/live_primary.rs"]
        "a live primary is fenced before it is known that a replica has all its transactions";
    RewindNotRecorded "rewind-not-recorded" "P15" ["core/reconcile/rewinds.rs"]
        "a primary that has lost transactions and reuses their GTIDs goes unnoticed";
    StoppedReplicaStarted "stopped-replica-started" "P17" ["core/plan/manual.rs"]
        "a recovery starts the applier that an operator has stopped";
    OutageWithoutEvidence "outage-without-evidence" "P18" ["core/plan/outage.rs"]
        "a datacenter that only the nodes cannot reach is exempt from the circuit breaker";
    BreakerIgnored "breaker-ignored" "P18" ["core/replicated/breaker.rs"]
        "the circuit breaker never opens";
    QueueUnlimited "queue-unlimited" "P18" ["core/plan/admission.rs"]
        "every failover starts at once, whatever the limit";
    DirectWithSemiSync "direct-with-semi-sync" "P5" ["core/operation/promotion/direct.rs"]
        "a semi-sync candidate is promoted directly, without its semi-sync replicas";
    SemiSyncNotRestored "semi-sync-not-restored" "P17" ["core/reconcile/semi_sync.rs"]
        "the reconciler does not enable semi-sync on a primary that has restarted";
    ErrantErasedUnsaved "errant-erased-unsaved" "P13" ["core/plan/arrange/rules.rs", "core/operation/reseed/copy.rs"]
        "a reseed erases transactions that only its recipient has, without saving them";
    StaleEvidenceTrusted "stale-evidence-trusted" "P19" ["core/plan/reseed/automatic.rs"]
        "an automatic reseed erases a server that has taken writes since its quarantine";
    PositionsNotCompared "positions-not-compared" "P6" ["core/plan/choose/by_position.rs"]
        "a failover without GTIDs promotes a replica that has received less than another";
    DrainAbandoned "drain-abandoned" "P4" ["daemon/lead/procedure.rs"]
        "a new leader does not continue the drains of its predecessor";
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        fs,
        path::{Path, PathBuf},
    };

    use super::*;

    fn root() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
    }

    fn read(path: &Path) -> String {
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
        for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            match path.is_dir() {
                true => sources(&path, found),
                false => found.push(path),
            }
        }
    }

    /// A mutant proves nothing unless it is injected somewhere and the chaos harness knows how to catch it.
    #[test]
    fn each_mutant_is_injected_where_listed_and_has_a_detector() {
        let src = root().join("src");
        let mut files = Vec::new();
        sources(&src, &mut files);
        files.retain(|file| *file != src.join("core/mutant.rs"));
        let files: Vec<(String, String)> = files
            .into_iter()
            .map(|file| {
                (file.strip_prefix(&src).expect("a path under src").display().to_string(), read(&file))
            })
            .collect();
        let detectors = read(&root().join("chaos/src/mutants/detectors.rs"));
        let released = TABLE.iter().map(|row| format!("is_injected(Mutant::{:?})", row.mistake));
        let added = added::TABLE.iter().map(|(mutant, _)| format!("AddedMutant::{mutant:?}.is_injected()"));
        for (is_injected, row) in released.chain(added).zip(all()) {
            let found: Vec<&str> = files
                .iter()
                .flat_map(|(file, text)| text.matches(&is_injected).map(|_| file.as_str()))
                .collect();
            assert_eq!(found.len(), row.places.len(), "{}: injected in {found:?}", row.name);
            let found: BTreeSet<&str> = found.into_iter().collect();
            assert_eq!(found, row.places.iter().copied().collect(), "{}", row.name);
            assert_eq!(
                detectors.matches(&format!("\"{}\"", row.name)).count(),
                1,
                "{} needs exactly one entry in the chaos harness",
                row.name
            );
        }
        let named = detectors.matches("entry(").count() - 1;
        assert_eq!(named, all().count(), "the chaos harness lists mutants that do not exist");
    }

    #[test]
    fn each_mutant_is_named_after_its_variant_and_cites_a_promise() {
        for row in TABLE {
            let mut name = String::new();
            for letter in format!("{:?}", row.mistake).chars() {
                if letter.is_uppercase() && !name.is_empty() {
                    name.push('-');
                }
                name.extend(letter.to_lowercase());
            }
            assert_eq!(row.name, name);
            let promise = row.promise.strip_prefix('P').and_then(|number| number.parse().ok());
            assert!(promise.is_some_and(|number: u32| (1..=19).contains(&number)), "{name}: {}", row.promise);
            assert_eq!(Mutant::named(&name), Ok(row.mistake));
        }
    }

    #[test]
    fn an_unknown_name_gets_suggestions() {
        let unknown = Mutant::named("drain-skiped").expect_err("the name is misspelled");
        assert_eq!(unknown.to_string(), "unknown mutant `drain-skiped`; did you mean drain-skipped?");
        let unknown = Mutant::named("block").expect_err("the name is incomplete");
        assert!(unknown.near.contains(&"block-too-short".to_owned()), "{unknown}");
    }
}
