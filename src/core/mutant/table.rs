//! Every mutant, with the promise that it breaks and the files in which it is injected.

use super::Row;

macro_rules! table {
    ($($mutant:ident $name:literal $promise:literal [$($place:literal),+] $wrong:literal;)+) => {
        /// The bugs that can be injected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $wrong] $mutant,)+
        }

        /// All mutants.
        pub const TABLE: &[Row] = &[$(Row {
            mutant: Mutant::$mutant,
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
    SwitchoverHoldsNoLock "switchover-holds-no-lock" "P3" ["core/replicated/query.rs"]
        "a failover starts while a switchover is running";
    BlockTooShort "block-too-short" "P3" ["core/replicated/apply/recoveries.rs"]
        "the cooldown's length is taken for another unit and divided";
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
    StartingAckerIgnored "starting-acker-ignored" "P6" ["core/plan/choose/loss.rs"]
        "a silent replica that starts with the replica side on does not count, because it is not a recorded acker";
    PartialChangeRepeated "partial-change-repeated" "P6" ["core/plan/applied.rs"]
        "an IO thread is restarted inside a change of a non-transactional table, which is then applied twice";
    RejoiningAckerNotListed "rejoining-acker-not-listed" "P6" ["core/replicated/apply/rejoin_tasks.rs"]
        "a rejoining primary starts acknowledging commits before it is recorded as a semi-sync replica";
    ShortenedPrimaryOpened "shortened-primary-opened" "P6" ["core/plan/watermarks.rs"]
        "an old primary that lost its own last transactions is made writable again";
    ShortenedCandidatePromoted "shortened-candidate-promoted" "P6" ["executor/actions/fence.rs"]
        "a candidate that lost required transactions after catching up is made writable";
    SwitchoverWithoutEquality "switchover-without-equality" "P6" ["core/plan/choose/holdings.rs"]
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
    IdentityNotChecked "identity-not-checked" "P11" ["executor/batch/guard.rs"]
        "statements are sent to whichever server is at the address";
    StrangerBelieved "stranger-believed" "P11" ["daemon/observe/observer/probes.rs"]
        "any server at a member's address is treated as that member";
    ErrantServerPromoted "errant-server-promoted" "P11" ["core/plan/choose.rs"]
        "a server with errant transactions is a candidate like any other";
    ErrantRowsPromoted "errant-rows-promoted" "P11" ["core/plan/errant.rs"]
        "a replica that has changed rows of its own is promoted as a last resort, without a waiver";
    UnsentTransactionsDropped "unsent-transactions-dropped" "P6" ["core/plan/choose/unsent.rs"]
        "a promotion drops transactions that the primary had in no binlog";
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
    HistoryLossNotRecorded "history-loss-not-recorded" "P15" ["core/reconcile/history_losses.rs"]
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
    RollbackCrossesHistoryLoss "rollback-crosses-history-loss" "P15" ["core/operation/promotion/undo.rs"]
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
    ChannelPositionIgnored "channel-position-ignored" "P15" ["core/plan/binlog_match/continuity.rs"]
        "a replica that was reloaded from a dump is moved from where its old binlog ends";
    RestoreTakenForRestart "restore-taken-for-restart" "P15" ["core/plan/replacement.rs"]
        "a server that was restored by hand is rejoined or started before its position is set";
    RewindTakenForDone "rewind-taken-for-done" "P15" ["executor/actions/rewind.rs"]
        "a rewind resets a server's GTIDs although no mark shows that its rows are undone";
    PreparedXaLeftOpen "prepared-xa-left-open" "P6" ["core/reconcile/prepared_xa.rs"]
        "applications can commit a prepared XA transaction on a former MySQL primary";
    DonorsOwnWritesCopied "donors-own-writes-copied" "P15" ["core/plan/binlog_match.rs"]
        "a candidate without GTIDs also fetches what its donor has written itself";
    AsynchronousFailedOver "asynchronous-failed-over" "P22" ["core/plan/proof.rs"]
        "a cluster without semi-sync is failed over although no operator has accepted the loss";
    UnprotectedFailedOver "unprotected-failed-over" "P22" ["core/plan/proof.rs"]
        "a semi-sync cluster is failed over while it is unprotected";
    ShutdownRuledOut "shutdown-ruled-out" "P22" ["core/plan/proof.rs"]
        "a primary that has gone while its commits were waiting is taken to have crashed";
    ReleasedCommitsIgnored "released-commits-ignored" "P22" ["core/plan/proof.rs"]
        "a failover drops commits that the primary has confirmed without an acknowledgement";
    FailoverRemovedSilently "failover-removed-silently" "P16" ["core/reconcile/group.rs"]
        "an upgrade finishes by itself although clusters lose their failover";
    InterruptedSessionSpared "interrupted-session-spared" "P6" ["executor/actions/sessions.rs"]
        "a fence on MariaDB takes a session whose statement has timed out for disconnected, and confirms its commit";
}
