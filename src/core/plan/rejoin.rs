//! Decides whether a fenced server rejoins the cluster or is quarantined.
//!
//! It rejoins if the primary has all its transactions. It is quarantined if it has errant transactions, if it
//! has lost transactions of its own (which a source never sends back), or if it needs some that the primary
//! has purged.

pub(crate) mod origin;

use self::origin::Circumstances;
use super::applied::{has_delayed_relay_log, is_applied, stop_would_strand};
pub(crate) use crate::structure::rejoin_tasks::REBUILD_ADVICE;
use crate::{
    mutant::{Mutant, is_injected},
    replicated::Recovery,
    structure::{
        Cluster, Target,
        rejoin_tasks::{RejoinCause, RejoinTask},
    },
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// The result of comparing a returned server with the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Comparison {
    /// The primary has all the server's transactions, so the server can rejoin.
    Contained {
        /// On MariaDB, the GTID position from which the server must continue.
        gtid_slave_pos: Option<String>,
    },
    /// The server has transactions that the primary lacks.
    Errant {
        errant: GtidSet,
        /// Where they came from, and whether clients may have seen them commit.
        why: String,
    },
    /// The server lacks transactions that it wrote itself and that the primary has.
    Lost {
        /// The reason for the quarantine, worded to follow the server's name.
        why: String,
    },
    /// The primary has purged transactions that the server needs.
    Purged {
        /// The reason for the quarantine, worded to follow the server's name.
        why: String,
    },
}

/// A crash trims at most this many transactions for each session: the commit that is under way, and the one before it, which
/// InnoDB may not have synced.
const TRIMMED_PER_SESSION: u64 = 2;
/// The error numbers for a fatal error from the source: it has purged what the replica requests, or does not
/// know the replica's position. MySQL 8 and later report 13114 instead of 1236.
pub const FATAL_SOURCE_ERRORS: [u32; 2] = [1236, 13_114];

/// Compares the returned server, which was read while it was read-only, with the current primary. `task` is
/// the server's rejoin task. `left_behind` says that the recovery failed to repoint a replica, which may
/// therefore have replicated from the returned server again.
pub fn compare(
    task: &RejoinTask,
    left_behind: bool,
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Comparison {
    let mut errant = errant(returned, primary);
    if task.cause == RejoinCause::LeftBehind && !returned.channels.is_empty() {
        // A replica's own transactions come from `FLUSH` or `ANALYZE`, and would not have prevented the
        // normal repointing either. On a switchover's old primary, which has no channel, they are client
        // writes.
        errant = errant.subtract(&errant.written_by(&returned.identity));
    }
    let lost = returned.executed.missing_own_writes(&returned.identity, &primary.executed);
    if errant.is_empty() && !lost.is_empty() {
        return Comparison::Lost { why: lost_own_text(returned, &lost) };
    }
    if let Some(why) = purged(task, returned, primary).filter(|_| errant.is_empty()) {
        return Comparison::Purged { why };
    }
    if errant.is_empty() || is_injected(Mutant::ReturnedPrimaryNotCompared) {
        let position = matches!(returned.executed, GtidSet::MariaDb(_))
            .then(|| returned.executed.position().to_string());
        return Comparison::Contained { gtid_slave_pos: position };
    }
    let known = Circumstances { missed_an_acker: left_behind, ..Circumstances::default() };
    Comparison::Errant { errant, why: origin::explain(task, &known, returned).into() }
}

/// Returns the transactions that a former MariaDB primary lacks, if a crash may have trimmed them from the end of its
/// binlog (`init_rpl_role=SLAVE`). The step that fetches them checks the rest of the evidence.
pub(crate) fn trimmed(
    cluster: &Cluster,
    task: &RejoinTask,
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Option<GtidSet> {
    let lost = returned.executed.missing_own_writes(&returned.identity, &primary.executed);
    let start = cluster.starts.servers.get(&task.target.server);
    // A write after an earlier restart would have reused a trimmed GTID. A semi-sync task records such writes.
    let took_no_writes = task.semi_sync
        || cluster.desired.semi_sync.acks().is_none() && start.is_some_and(|start| start.starts_read_only());
    let may_be_trimmed = returned.identity.flavor == Flavor::MariaDb
        && took_no_writes
        && returned.log_replica_updates
        && start.is_none_or(|start| !start.wrote_unsynced)
        && !returned.executed.written_by(&returned.identity).is_empty()
        && lost.at_or_before(&returned.executed).is_empty()
        && could_be_trimmed(returned, &lost);
    may_be_trimmed.then_some(lost)
}

/// Returns whether the transactions that a server has `lost` are as few as one crash can trim.
pub(crate) fn could_be_trimmed(facts: &ServerFacts, lost: &GtidSet) -> bool {
    facts.connections.is_some_and(|(_, max)| {
        let mut whole = facts.executed.clone();
        whole.merge(lost);
        facts.executed.count_missing(&whole) <= u64::from(max) * TRIMMED_PER_SESSION
    })
}

/// Returns whether a recovery failed, even temporarily, to repoint some replica away from the `old` primary.
pub fn missed_a_replica(recovery: &Recovery, old: &Target) -> bool {
    origin::missed_a_replica(recovery, old, &[])
}

/// Returns the reason for a quarantine if the server needs transactions that the primary has purged. This
/// does not apply to a writable replica, which keeps its source.
fn purged(task: &RejoinTask, returned: &ServerFacts, primary: &ServerFacts) -> Option<String> {
    let gone = primary.has_purged_for(&returned.executed_or_received())?;
    let is_needed = task.cause != RejoinCause::Writable;
    let data = match errant(returned, primary) {
        own if own.is_empty() => "none of its data is lost".to_owned(),
        own => format!("only it has {own}"),
    };
    is_needed.then(|| {
        format!(
            "cannot rejoin, but {data}: it needs {gone}, which the primary has purged from its binlogs; \
             {REBUILD_ADVICE}"
        )
    })
}

/// Returns whether the channel's source has rejected its position, so that it receives nothing more from there.
pub(crate) fn is_rejected(channel: &Channel) -> bool {
    channel.receiver_error.as_ref().is_some_and(|(code, _)| FATAL_SOURCE_ERRORS.contains(code))
}

/// Returns the reason for a quarantine if the primary has rejected the repointed server with an error that no
/// retry can fix.
pub fn permanent_refusal(pointed: &ServerFacts) -> Option<String> {
    let errors = pointed.channels.iter().filter_map(|channel| channel.receiver_error.as_ref());
    let (code, text) = errors.into_iter().find(|(code, _)| FATAL_SOURCE_ERRORS.contains(code))?;
    Some(format!(
        "cannot rejoin: the primary cannot send the transactions that it needs (error {code}: {text}). \
         Check it with `quorate errant`, {REBUILD_ADVICE}"
    ))
}

/// Returns why a replica that was left behind cannot be repointed yet. MariaDB deletes the unapplied relay
/// log when the source changes. A delayed replica is not waited for; it fetches those transactions again.
pub fn reason_to_wait(task: &RejoinTask, returned: &ServerFacts) -> Option<String> {
    let [channel] = &returned.channels[..] else { return None };
    let can_repoint_now = returned.identity.flavor == Flavor::MySql && channel.by_gtid
        || has_delayed_relay_log(returned, channel);
    let waits = task.cause == RejoinCause::LeftBehind && !can_repoint_now && !is_applied(returned, channel);
    waits.then(|| match stop_would_strand(returned, channel) {
        Some(why) => format!("{why}, copy the relay logs, and run START SLAVE on the server"),
        None if !channel.applier_running => {
            "its SQL thread is stopped before the end of its relay log; start it, or reseed the server"
                .to_owned()
        }
        None => "it has not applied its whole relay log yet".to_owned(),
    })
}

/// Returns the channel on which a returned server receives, or may receive, from a source other than the
/// current primary. If an old primary came back too, it could send the server more transactions after the
/// comparison. A candidate that was never detached has such a channel.
pub fn channel_from_other_source<'a>(returned: &'a ServerFacts, primary: &Target) -> Option<&'a Channel> {
    let [channel] = &returned.channels[..] else { return None };
    let receives = channel.receiver != Receiver::Stopped;
    (receives && !channel.is_from(&primary.identity, &primary.address)).then_some(channel)
}

fn lost_own_text(returned: &ServerFacts, lost: &GtidSet) -> String {
    let mut whole = returned.executed.clone();
    whole.merge(lost);
    let number = returned.executed.count_missing(&whole);
    format!(
        "lost {number} of its own transactions, which the primary has: {lost} (so the cluster has not \
         lost them). A source never sends a server its own transactions, so replication would never \
         restore them; rebuild this server"
    )
}

/// Returns the transactions that only the returned server has. Received ones count too, because the relay log
/// from an earlier primary is applied before the source is changed. Those received from the current primary
/// do not, since it may not have committed them yet.
fn errant(returned: &ServerFacts, primary: &ServerFacts) -> GtidSet {
    let mut errant = returned.executed.subtract(&primary.executed);
    // MySQL lists a transaction only once it is acknowledged, and replicas apply it before that. A quarantine
    // could remove the very replica whose acknowledgement the primary is waiting for.
    if primary.identity.flavor == Flavor::MySql && primary.semi_sync.source_waiting > Some(0) {
        errant = errant.subtract(&errant.written_by(&primary.identity));
    }
    let received = returned.executed_or_received().subtract(&primary.executed);
    errant.merge(&received.subtract(&received.written_by(&primary.identity)));
    errant
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{samples, structure::rejoin_tasks::RejoinTaskStage};
    use quorate_model::{facts::SemiSync, server::Flavor};

    fn rejoin_task(semi_sync: bool) -> RejoinTask {
        let target = samples::member(Flavor::MySql, 1).target();
        RejoinTask {
            id: 7,
            cluster: quorate_model::server::ClusterId("c".into()),
            target,
            epoch: 1,
            recovery: 6,
            semi_sync,
            stage: RejoinTaskStage::Fenced,
            since_ms: 0,
            cause: Default::default(),
        }
    }

    /// Returns the explanation for errant transactions on a returned primary whose semi-sync source side is
    /// `now`.
    fn why(semi_sync: bool, now: Option<bool>) -> String {
        explanation(false, semi_sync, now)
    }

    /// Returns the explanation for errant transactions, with `left_behind` saying whether the recovery missed
    /// a replica.
    fn explanation(left_behind: bool, semi_sync: bool, now: Option<bool>) -> String {
        let primary = samples::facts(Flavor::MySql, 2);
        let mut returned = samples::facts(Flavor::MySql, 1);
        returned.executed.merge(&samples::set("99999999-9999-9999-9999-999999999999:1"));
        returned.semi_sync = SemiSync { source_enabled: now, ..samples::lossless_source() };
        match compare(&rejoin_task(semi_sync), left_behind, &returned, &primary) {
            Comparison::Errant { why, .. } => why,
            contained => panic!("{contained:?}"),
        }
    }

    #[test]
    fn without_semi_sync_trimmed_transactions_are_fetched_only_if_the_server_starts_read_only() {
        let facts = |n, executed| ServerFacts {
            executed: GtidSet::parse(Flavor::MariaDb, executed).unwrap(),
            connections: Some((1, 151)),
            ..samples::facts(Flavor::MariaDb, n)
        };
        let (mut cluster, task) = (samples::cluster(Flavor::MariaDb, 2), rejoin_task(false));
        for read_only in [true, false] {
            cluster.starts.servers.entry(task.target.server.clone()).or_default().read_only = Some(read_only);
            assert_eq!(
                trimmed(&cluster, &task, &facts(1, "0-1-9"), &facts(2, "0-1-10")).is_some(),
                read_only
            );
        }
    }

    #[test]
    fn errant_writes_are_called_unacknowledged_only_if_semi_sync_is_still_on() {
        assert!(why(true, Some(true)).contains("never acknowledged to a client under semi-sync, unless"));
        for off in [Some(false), None] {
            assert!(why(true, off).contains("may have been acknowledged"), "{off:?}");
        }
        assert!(!why(false, Some(false)).contains("never"));
    }

    /// Regression test for simulation seed 2157318. A replica that was left behind restarted, reconnected to
    /// the frozen old primary, and acknowledged a row when that resumed. The record claimed that nothing had
    /// been acknowledged.
    #[test]
    fn a_replica_that_was_pointed_at_the_second_attempt_was_missed() {
        let mut recovery = samples::recovery(Flavor::MySql);
        use crate::replicated::recovery::StepResult::{Done, Failed};
        for (result, missed) in [(Done, false), (Failed, true), (Done, true)] {
            let (step, server, outcome) = ("point".into(), "db3:3306".into(), String::new());
            recovery.steps.push(crate::replicated::StepRecord {
                result: Some(result),
                step,
                server,
                outcome,
                node: 1,
                at_ms: 0,
                took_ms: 0,
            });
            assert_eq!(missed_a_replica(&recovery, &recovery.old_primary), missed);
        }
    }

    #[test]
    fn errant_writes_may_be_acknowledged_if_a_replica_was_left_behind() {
        for now in [Some(true), Some(false), None] {
            let why = explanation(true, true, now);
            assert!(!why.contains("never") && why.contains("may have been acknowledged"), "{why}");
        }
    }

    /// Compares server 1, which has received `text` from server 2 and not applied it, with the current
    /// primary, server 3.
    fn compare_with_unapplied(text: &str) -> Comparison {
        let primary = samples::facts(Flavor::MySql, 3);
        let mut returned = samples::facts(Flavor::MySql, 1);
        let mut channel = samples::channel(Flavor::MySql, 2);
        channel.received = samples::set(text);
        returned.channels = vec![channel];
        compare(&rejoin_task(false), false, &returned, &primary)
    }

    /// Regression test for simulation seed 4069206. A candidate that had not been detached was compared, then
    /// received more from the returned old primary, and was rejoined.
    #[test]
    fn a_running_channel_from_another_source_is_detected() {
        let (primary, another) =
            (samples::member(Flavor::MySql, 3).target(), samples::channel(Flavor::MySql, 1));
        let mut returned = samples::facts(Flavor::MySql, 2);
        for (channel, expected) in [
            (Channel { receiver: Receiver::Connecting, ..another.clone() }, true),
            (Channel { receiver: Receiver::Running, ..another.clone() }, true),
            (Channel { receiver: Receiver::Stopped, ..another.clone() }, false),
            (Channel { receiver: Receiver::Running, ..samples::channel(Flavor::MySql, 3) }, false),
        ] {
            returned.channels = vec![channel];
            assert_eq!(
                channel_from_other_source(&returned, &primary).is_some(),
                expected,
                "{:?}",
                returned.channels
            );
        }
        returned.channels = vec![another.clone(), another];
        assert!(
            channel_from_other_source(&returned, &primary).is_none(),
            "a multi-source server is never touched"
        );
    }

    #[test]
    fn a_server_that_lost_its_own_tail_is_not_rejoined() {
        let mut primary = samples::facts(Flavor::MySql, 2);
        let mut returned = samples::facts(Flavor::MySql, 1);
        let uuid = samples::identity(Flavor::MySql, 1).server_uuid.expect("MySQL has one");
        primary.executed.merge(&samples::set(&format!("{uuid}:141-145")));
        returned.executed.merge(&samples::set(&format!("{uuid}:141-142")));
        match compare(&rejoin_task(false), false, &returned, &primary) {
            Comparison::Lost { why } => {
                assert!(why.contains(&format!(
                    "lost 3 of its own transactions, which the primary has: {uuid}:143-145"
                )));
            }
            other => panic!("{other:?}"),
        }
        // Replication delivers the transactions that other servers wrote.
        returned.executed.merge(&primary.executed);
        primary.executed.merge(&samples::set("99999999-9999-9999-9999-999999999999:1"));
        assert!(matches!(
            compare(&rejoin_task(false), false, &returned, &primary),
            Comparison::Contained { .. }
        ));
    }

    #[test]
    fn commits_that_wait_on_the_primary_are_not_errant_on_a_replica() {
        let task = RejoinTask { cause: RejoinCause::Writable, ..rejoin_task(true) };
        for (writer, waiting, rejoins) in [(1, 2, true), (1, 0, false), (3, 2, false)] {
            let (mut primary, mut replica) =
                (samples::facts(Flavor::MySql, 1), samples::facts(Flavor::MySql, 3));
            primary.semi_sync.source_waiting = Some(waiting);
            let uuid = samples::identity(Flavor::MySql, writer).server_uuid.expect("MySQL has one");
            replica.executed.merge(&samples::set(&format!("{uuid}:141-145")));
            let comparison = compare(&task, false, &replica, &primary);
            assert_eq!(matches!(comparison, Comparison::Contained { .. }), rejoins, "{comparison:?}");
        }
    }

    #[test]
    fn what_a_replaced_primary_sent_and_was_not_applied_is_errant_too() {
        let of = |n: u32| {
            let uuid = samples::identity(Flavor::MySql, n).server_uuid.expect("MySQL has one");
            format!("{uuid}:141-145")
        };
        match compare_with_unapplied(&of(2)) {
            Comparison::Errant { errant, .. } => assert_eq!(errant, samples::set(&of(2))),
            contained => panic!("{contained:?}"),
        }
        // The current primary's own transactions are about to be committed there.
        assert!(matches!(compare_with_unapplied(&of(3)), Comparison::Contained { .. }));
    }
}
