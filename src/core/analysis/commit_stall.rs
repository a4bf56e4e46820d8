//! Detects a primary that responds to queries while its commits do not complete.
//!
//! The evidence is a session that stays in its commit from probe to probe while the server's GTID position
//! does not advance and its binlog does not grow. MariaDB does not show the latter, so a commit also gets time for
//! its size.

use std::collections::BTreeMap;

use super::{
    derive::PrimaryView, members::server::format_duration, observation::Observation,
    replica_evidence::ReplicaView,
};
use crate::structure::{Cluster, Durability};
use quorate_model::{
    commits::{CommitQueue, CommittingSession},
    server::ServerId,
};

/// How long a small transaction may take to commit before it counts as stalled, milliseconds.
const STALLED_AFTER_MS: u64 = 2_000;
/// The slowest rate at which a healthy server copies a transaction into its binlog.
const ROWS_PER_MS: u64 = 20;
/// The longest that a single row takes to be copied, however large it is, milliseconds.
const ROW_MAX_MS: u64 = 1_000;
/// The extra time for a transaction of unknown size, in milliseconds. On a server that shows its binlog growing, it is
/// the most that any transaction gets.
const ALLOWANCE_MAX_MS: u64 = 120_000;

/// The commits that were under way at the last probe of a server, since its GTID position last moved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingCommits {
    sessions: BTreeMap<u64, PendingCommit>,
    /// When the last sample was taken.
    sampled_ms: u64,
    /// When a probe last showed a new GTID position.
    moved_ms: u64,
    /// The last reading of the bytes written to the binlogs.
    binlog_bytes: Option<u64>,
    /// The server's last count of the commits that have ended without an acknowledgement.
    unacknowledged_total: Option<u64>,
    /// By how much that count has last risen, and when.
    unacknowledged: Option<(u64, u64)>,
    /// Since when every sample has shown a commit that waits for an acknowledgement or a lock.
    held_back_since_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingCommit {
    /// When the session was first seen in this commit.
    since_ms: u64,
    /// The earliest time at which the session's statement can have begun.
    began_ms: u64,
    /// Whether the session is known to be writing, and not only waiting for temporary space.
    is_write: bool,
    waits_for_space: bool,
    /// Extra time for the size of the transaction.
    allowance_ms: u64,
}

/// Commits that have been pending for longer than their size explains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitStall {
    /// How long the oldest commit has waited, less the time allowed for its size, milliseconds.
    pub for_ms: u64,
    /// The number of commits that wait.
    pub commits: usize,
    /// Whether the server reports a full disk.
    pub disk_is_full: bool,
}

impl PendingCommits {
    /// Records the sample of a probe that ended at `at_ms`. Without a sample nothing is known to be pending.
    pub fn record(&mut self, queue: Option<&CommitQueue>, position_moved: bool, at_ms: u64) {
        let mut before = std::mem::take(&mut self.sessions);
        let bytes = queue.and_then(|queue| queue.binlog_bytes);
        let has_grown = self.binlog_bytes.zip(bytes).is_some_and(|(then, now)| now != then);
        self.binlog_bytes = bytes.or(self.binlog_bytes.filter(|_| !before.is_empty()));
        if position_moved || has_grown {
            before.clear();
        }
        if position_moved {
            self.moved_ms = at_ms;
        }
        self.sampled_ms = at_ms;
        let held_since_ms = self.held_back_since_ms.filter(|_| !position_moved && !has_grown);
        self.held_back_since_ms =
            queue.filter(|queue| queue.is_held_back).map(|_| held_since_ms.unwrap_or(at_ms));
        let Some(queue) = queue.filter(|queue| !queue.is_held_back) else { return };
        let pending = |session: &CommittingSession| {
            (session.id, PendingCommit::from_session(queue, session, before.get(&session.id), at_ms))
        };
        self.sessions = queue.sessions.iter().map(pending).collect();
    }

    /// Records the server's count of the commits that have ended without an acknowledgement. `None` starts over.
    pub fn record_unacknowledged(&mut self, total: Option<u64>, at_ms: u64) {
        match (std::mem::replace(&mut self.unacknowledged_total, total), total) {
            (Some(before), Some(now)) if now > before => self.unacknowledged = Some((now - before, at_ms)),
            (_, None) => self.unacknowledged = None,
            _ => {}
        }
    }

    /// Returns how many commits have last ended without an acknowledgement, and when that was seen.
    pub(crate) fn unacknowledged(&self) -> Option<(u64, u64)> {
        self.unacknowledged
    }

    /// Returns for how long commits have waited for an acknowledgement or a lock, without any progress.
    pub(crate) fn held_back_ms(&self) -> Option<u64> {
        Some(self.sampled_ms.saturating_sub(self.held_back_since_ms?))
    }

    /// Returns whether the last sample showed no commit.
    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns how many pending commits began before the GTID position last moved, so that it may include them.
    /// They count only for a replica that has heard from the server since, because a dead connection misses real commits.
    pub(crate) fn possibly_listed(&self, heard_ms: Option<u64>) -> usize {
        if heard_ms <= Some(self.moved_ms) {
            return 0;
        }
        self.sessions.values().filter(|commit| commit.is_write && commit.began_ms <= self.moved_ms).count()
    }

    /// Returns the stall as of the last sample, if there is one.
    pub fn stall(&self) -> Option<CommitStall> {
        self.stall_at(self.sampled_ms)
    }

    /// Returns the stall at a time until which the sampled commits are known not to have completed.
    fn stall_at(&self, at_ms: u64) -> Option<CommitStall> {
        let writes = || self.sessions.values().filter(|commit| commit.is_write);
        let since_ms = writes().map(|commit| commit.since_ms).min()?;
        let disk_is_full = writes().any(|commit| commit.waits_for_space);
        // A transaction that joined the queue later does not explain why the first ones wait.
        let first = writes().filter(|commit| commit.since_ms == since_ms && !disk_is_full);
        let allowance_ms = first.map(|commit| commit.allowance_ms).max().unwrap_or(0);
        let for_ms = at_ms.saturating_sub(since_ms).saturating_sub(allowance_ms);
        (for_ms >= STALLED_AFTER_MS).then(|| CommitStall { for_ms, commits: writes().count(), disk_is_full })
    }
}

impl PendingCommit {
    fn from_session(
        queue: &CommitQueue,
        session: &CommittingSession,
        before: Option<&Self>,
        at_ms: u64,
    ) -> Self {
        // A session whose commits write no binlog is often seen committing without moving the GTID position,
        // but each time in another statement. Its earlier sample counts only if the current statement is old
        // enough.
        let statement_ms = session.statement_s.saturating_add(1).saturating_mul(1_000);
        let before = before.filter(|before| at_ms.saturating_sub(before.since_ms) <= statement_ms);
        let since_ms = before.map_or(at_ms, |before| before.since_ms);
        let allowance_ms = session.transaction.map(|size| {
            // The row count does not show the size of BLOBs, but the time that it took to write them does.
            let built_ms = size.age_s.saturating_mul(1_000).saturating_sub(at_ms - since_ms + 1_000);
            let by_age_ms = built_ms.saturating_mul(2).min(size.rows.saturating_mul(ROW_MAX_MS));
            let limit_ms = if queue.binlog_bytes.is_some() { ALLOWANCE_MAX_MS } else { u64::MAX };
            by_age_ms.max(size.rows / ROWS_PER_MS).min(limit_ms)
        });
        // InnoDB knows nothing about the rows of other engines, so only the statement's age hints at their size.
        let is_unmeasured = queue.has_sizes && queue.binlog_bytes.is_none();
        let built_ms = statement_ms.saturating_sub(at_ms - since_ms);
        let unmeasured_ms =
            is_unmeasured.then(|| ALLOWANCE_MAX_MS.saturating_add(built_ms.saturating_mul(2)));
        let allowance_ms = allowance_ms.or(unmeasured_ms);
        Self {
            since_ms,
            began_ms: at_ms.saturating_sub(statement_ms).min(before.map_or(at_ms, |before| before.began_ms)),
            is_write: !session.waits_for_space
                || session.transaction.is_some()
                || before.is_some_and(|before| before.is_write),
            waits_for_space: session.waits_for_space,
            allowance_ms: allowance_ms.or(before.map(|before| before.allowance_ms)).unwrap_or(0),
        }
    }
}

/// Returns the stall of a primary whose probes have come to hang too, as they do once DDL waits for the disk. The commits of the
/// last sample have not completed for as long as no acker has a new transaction.
pub(super) fn while_unread(
    cluster: &Cluster,
    primary: &Observation,
    replicas: &[ReplicaView<'_>],
) -> Option<CommitStall> {
    let (Durability::SemiSync { ackers, .. }, Some(facts)) = (&cluster.durability, &primary.facts) else {
        return None;
    };
    let has_nothing_new_at_ms = |acker: &ServerId| {
        let replica = replicas.iter().find(|it| it.member.server == *acker && it.receives)?;
        let held = replica.facts?.executed_or_received().written_by(&facts.identity);
        replica.read_ms.filter(|_| facts.executed.contains(&held))
    };
    let readings: Option<Vec<u64>> = ackers.iter().map(has_nothing_new_at_ms).collect();
    primary.pending_commits.stall_at(readings?.into_iter().min()?)
}

/// Returns the text of the problem `PrimaryCannotCommit`.
pub(super) fn describe(derived: &PrimaryView<'_>) -> String {
    let address = &derived.primary.address;
    let time = format_duration(derived.cannot_commit_ms().unwrap_or(0));
    let what = match derived.commit_stall {
        Some(stall) => {
            let waiting = match stall.commits {
                1 => "1 commit has".to_owned(),
                commits => format!("{commits} commits have"),
            };
            let cause = if stall.disk_is_full { "its disk is full" } else { "check its disks" };
            format!("{waiting} been stalled for {time}: {cause}")
        }
        None => format!(
            "its commits have waited {time} for replicas that cannot connect to it: check the network"
        ),
    };
    let next = match derived.policy.failover_stalled_commits_ms {
        0 => "policy `failover_stalled_commits_ms` is 0, so only `quorate failover` replaces it".to_owned(),
        after_ms => format!("a failover is due after {}", format_duration(after_ms)),
    };
    format!(
        "primary {address} {}, but {what}; {next}",
        if derived.facts.is_some() { "responds" } else { "is running" }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::commits::TransactionSize;

    /// Returns a session whose commit began at time 0, after it had changed `rows` rows in `built_s` seconds.
    fn session(id: u64, at_ms: u64, rows: u64, built_s: u64) -> CommittingSession {
        let transaction = (rows > 0).then_some(TransactionSize { rows, age_s: built_s + at_ms / 1_000 });
        CommittingSession { id, statement_s: at_ms / 1_000, waits_for_space: false, transaction }
    }

    fn queue(sessions: impl IntoIterator<Item = CommittingSession>) -> CommitQueue {
        CommitQueue { sessions: sessions.into_iter().collect(), ..CommitQueue::default() }
    }

    /// Samples every 250 ms for five minutes, and returns when a stall is first reported.
    fn detected_at(position_moves: bool, sample: impl Fn(u64) -> CommitQueue) -> Option<u64> {
        let mut pending = PendingCommits::default();
        (0..300_000).step_by(250).find(|at_ms| {
            pending.record(Some(&sample(*at_ms)), position_moves, *at_ms);
            pending.stall().is_some()
        })
    }

    #[test]
    fn a_small_commit_is_stalled_after_two_seconds_unless_others_complete() {
        assert_eq!(detected_at(false, |at| queue([session(1, at, 1, 0)])), Some(2_000));
        assert_eq!(detected_at(true, |at| queue([session(1, at, 1, 0)])), None);
        assert_eq!(detected_at(false, |_| queue([])), None);
    }

    #[test]
    fn commits_behind_a_semi_sync_wait_are_not_stalled() {
        let held_back = |at| CommitQueue { is_held_back: true, ..queue([session(1, at, 1, 0)]) };
        assert_eq!(detected_at(false, held_back), None);
    }

    #[test]
    fn a_session_that_is_caught_in_ever_new_commits_is_not_stalled() {
        assert_eq!(detected_at(false, |_| queue([session(1, 0, 1, 0)])), None);
    }

    #[test]
    fn a_large_transaction_gets_time_for_its_size() {
        let with = |rows, built_s| {
            detected_at(false, |at| queue([session(1, at, rows, built_s), session(2, at, 1, 0)]))
        };
        assert_eq!(with(1_000_000, 5), Some(52_000));
        assert!(with(500, 11).is_some_and(|at| at > 20_000), "a few large rows");
        assert_eq!(with(1, 600), Some(3_000), "a small transaction that was open for long");
        assert_eq!(with(u64::MAX, 5), None);
    }

    #[test]
    fn a_commit_of_another_engine_is_judged_by_the_binlog_or_gets_two_minutes() {
        let with = |binlog_bytes: fn(u64) -> Option<u64>| {
            detected_at(false, |at| CommitQueue {
                has_sizes: true,
                binlog_bytes: binlog_bytes(at),
                ..queue([session(1, at, 0, 0)])
            })
        };
        assert_eq!(with(Some), None);
        assert_eq!(with(|at| Some(at.min(10_000))), Some(12_000));
        assert!(with(|_| None).is_some_and(|at| at > 120_000));
    }

    #[test]
    fn a_large_transaction_explains_neither_older_commits_nor_a_full_disk() {
        let late = |at| {
            queue([session(1, at, 1, 0)].into_iter().chain((at >= 500).then(|| session(2, at, 1_000_000, 5))))
        };
        assert_eq!(detected_at(false, late), Some(2_000));
        let full = |at, rows| queue([CommittingSession { waits_for_space: true, ..session(1, at, rows, 5) }]);
        assert_eq!(detected_at(false, |at| full(at, 1_000_000)), Some(2_000));
        assert_eq!(detected_at(false, |at| full(at, 0)), None, "a query that waits for temporary space");
    }

    #[test]
    fn a_stall_outlasts_the_probes_until_an_acker_has_something_new() {
        use crate::{
            analysis::{
                Code, Finding,
                observation::ProbeResult,
                problem::{self, NO_SERVERS, View},
            },
            plan::readiness::fixture::Fixture,
            samples::id,
        };
        let is_stalled = |change: fn(&mut Fixture)| {
            let mut fixture = Fixture::semi_sync(3);
            let (sampled_ms, now_ms) = (fixture.probes.now_ms, fixture.probes.now_ms + 20_000);
            for (server, seen) in &mut fixture.probes.observations {
                if *server == id(1) {
                    seen.pending_commits.record(Some(&queue([session(1, 0, 1, 0)])), false, sampled_ms);
                    seen.last_attempt = Some((now_ms, ProbeResult::TooManyConnections));
                } else {
                    (seen.answered_ms, seen.last_attempt) =
                        (Some(now_ms), Some((now_ms, ProbeResult::Answered)));
                }
            }
            change(&mut fixture);
            let finding = problem::finding(&View {
                cluster: fixture.cluster(),
                observations: &fixture.probes.observations,
                policy: &fixture.state.policy,
                downtimes: &fixture.state.downtimes,
                rejoin_tasks: &fixture.state.rejoin_tasks,
                now_ms,
                urgent_round_done_ms: None,
                recoveries_running: false,
                moving: &NO_SERVERS,
            });
            matches!(finding, Finding::Failure { code: Code::PrimaryCannotCommit, .. })
        };
        assert!(is_stalled(|_| {}));
        assert!(!is_stalled(|f| f.set_position(2, 999)));
        assert!(!is_stalled(|f| drop(f.probes.observations.remove(&id(3)))));
        assert!(!is_stalled(
            |f| f.probes.observations.get_mut(&id(1)).unwrap().pending_commits = Default::default()
        ));
    }
}
