//! Says whether clients may have seen the errant transactions of a quarantined server commit.
//!
//! Operators decide by this sentence whether to recover the transactions, so "no confirmed write was lost" needs
//! evidence for the whole time from the failure to the fence.

use crate::{
    plan::{arrange::rules, durability},
    replicated::{
        Change, Recovery, RecoveryKind, State,
        loss::Finding,
        recovery::{StepRecord, Waiver},
        reseed::rewind,
    },
    step::Action,
    structure::{
        Cluster, Member, Target,
        rejoin_tasks::{DueRewind, RejoinCause, RejoinTask, Unconfirmed},
        starts::ServerStart,
    },
};
use quorate_model::{
    binlog_export::ExportSelection,
    facts::{RESTART_DETECTABLE_UPTIME_S, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// What the log shows about a replaced server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Circumstances {
    /// An operator accepted a loss, in a forced failover or in `set-primary`.
    pub is_loss_waived: bool,
    /// The server was the candidate of a failed recovery, and had ackers of its own.
    pub was_candidate: bool,
    /// A replica that can acknowledge was not cut off from the server.
    pub missed_an_acker: bool,
    /// Enough of them were not, so that its commits may have gone on.
    pub could_still_commit: bool,
    /// Semi-sync is off on the server for a harmless reason: it restarted read-only, or the fence switched
    /// semi-sync off after it had disconnected the clients.
    pub is_off_harmlessly: bool,
    /// The primary lacks transactions that the server's recovery had kept, so a later one lost them.
    pub was_lost_later: bool,
    /// Nothing shows that its waiting commits were still waiting when it was fenced. On MariaDB, an ordinary account can
    /// end that wait with a success, and a restart leaves no trace of it. On MySQL, a shutdown does that.
    pub may_have_released: bool,
    /// An administrator has written on it after its fence.
    pub has_later_writes: bool,
    /// Some of what the primary lacks is in none of its binlogs, and may never have waited for an acknowledgement.
    pub has_unlogged: bool,
    /// The recovery's record lists all that the server has beyond the primary, as never acknowledged.
    pub is_unconfirmed_on_record: bool,
}

impl Circumstances {
    /// Reads the circumstances from the log. If the recovery's record is gone, it assumes the worst.
    pub fn of(state: &State, task: &RejoinTask, returned: &ServerFacts, primary: &ServerFacts) -> Self {
        let (Some(recovery), Some(cluster)) =
            (state.recoveries.get(&task.recovery), state.clusters.get(&task.cluster))
        else {
            return Self { missed_an_acker: true, could_still_commit: true, ..Self::default() };
        };
        let unread_retired = recovery.decision.iter().flat_map(|decision| &decision.special.unread_retired);
        let cannot_acknowledge = |member: &&Member| {
            recovery.semi_sync.as_ref().is_some_and(|(_, ackers)| !ackers.contains(&member.server))
                && cluster.starts_without_acknowledging(&member.server)
        };
        let harmless: Vec<&Member> = cluster.members.values().filter(cannot_acknowledge).collect();
        let start = cluster.starts.servers.get(&task.target.server);
        Self {
            is_loss_waived: recovery.waived.contains(&Waiver::Loss),
            was_candidate: recovery.old_primary.server != task.target.server,
            missed_an_acker: unread_retired.count() > 0
                || missed_a_replica(recovery, &task.target, &harmless),
            could_still_commit: could_still_commit(recovery, cluster),
            is_off_harmlessly: is_off_harmlessly(state, (recovery, task), start, returned),
            may_have_released: returned.identity.flavor == Flavor::MariaDb
                && !state.has_all_committed(recovery.id, returned, primary),
            is_unconfirmed_on_record: recovery.relies_on_semi_sync()
                && recovery.loss_doubt().is_none()
                && recovery.decision.as_ref().is_some_and(|decision| {
                    decision.special.unread_retired.is_empty()
                        && decision.special.by_position.is_none()
                        && decision.lost.contains(&returned.executed.subtract(&primary.executed))
                }),
            has_unlogged: returned.has_purged_for(&primary.executed).is_some(),
            has_later_writes: state.has_written_since_fence(recovery.id, returned),
            was_lost_later: recovery.decision.as_ref().is_some_and(|decision| {
                cluster.epoch > recovery.epoch + 1 && !primary.executed.contains(&decision.must_hold)
            }),
        }
    }
}

/// Returns whether a recovery failed, even temporarily, to repoint a replica away from the `old` primary. The
/// `harmless` ones do not count.
pub(super) fn missed_a_replica(recovery: &Recovery, old: &Target, harmless: &[&Member]) -> bool {
    let mut failed = recovery.steps.iter().filter(|step| step.step == "point" && !step.is_done());
    let mut left =
        recovery.left_behind.iter().map(|(server, _)| server).filter(|server| **server != old.server);
    left.any(|server| harmless.iter().all(|member| member.server != *server))
        || failed.any(|step| harmless.iter().all(|member| member.address.to_string() != step.server))
}

/// Returns whether the server has started since its failure, or `None` if that is not known.
fn has_restarted(state: &State, recovery: &Recovery, returned: &ServerFacts) -> Option<bool> {
    let uptime_s = returned.uptime_s?;
    // The log time lags behind the present, so the server started no earlier than this.
    let since_ms = state.log_time_ms.saturating_sub(recovery.started_ms);
    Some(uptime_s.saturating_add(1).saturating_mul(1_000) <= since_ms + RESTART_DETECTABLE_UPTIME_S * 1_000)
}

/// Returns whether the server took no write while semi-sync was off, given that no node has recorded finding it
/// writable in that state (`Change::RecordUnprotectedWrites`).
fn is_off_harmlessly(
    state: &State,
    (recovery, task): (&Recovery, &RejoinTask),
    start: Option<&ServerStart>,
    returned: &ServerFacts,
) -> bool {
    let Some(has_restarted) = has_restarted(state, recovery, returned) else { return false };
    if !has_restarted {
        // Only the fence or a prepared XA transaction leaves `offline_mode` on.
        let server = &recovery.old_primary.server;
        let check = state.xa_checks.get(server).filter(|check| check.demotion == task.id);
        return returned.offline_mode == Some(true) && !state.is_offline_for_xa(server)
            || check.is_some_and(|check| check.was_fenced_offline && returned.read_only);
    }
    // It may have restarted several times unseen, so its latest start alone proves nothing.
    recovery.decision.as_ref().is_some_and(|decision| decision.special.old_primary_starts_read_only)
        && start.is_some_and(ServerStart::starts_read_only)
}

/// Returns whether semi-sync kept every client from seeing the server's errant transactions commit.
fn were_unconfirmed(task: &RejoinTask, known: &Circumstances, returned: &ServerFacts) -> bool {
    task.cause == RejoinCause::Replaced
        && task.semi_sync
        && !(known.is_loss_waived || known.was_candidate || known.was_lost_later || known.missed_an_acker)
        && !(known.may_have_released || known.has_later_writes || known.has_unlogged)
        && (known.is_off_harmlessly || durability::weakness(&returned.semi_sync).is_none())
}

/// Returns the step that must rule out a shutdown before a server's errant transactions can count as unconfirmed.
pub(crate) fn shutdown_check(
    state: &State,
    task: &RejoinTask,
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Option<Action> {
    let from = state.recoveries.get(&task.recovery)?.decision.as_ref()?.special.last_binlog.clone();
    let known =
        Circumstances { is_off_harmlessly: true, ..Circumstances::of(state, task, returned, primary) };
    let matters = returned.identity.flavor == Flavor::MySql
        && !primary.executed.contains(&returned.executed)
        && were_unconfirmed(task, &known, returned);
    matters.then(|| Action::FindShutdown { from })
}

/// Returns the evidence that an automatic reseed needs, if the circumstances give it.
pub(crate) fn evidence(
    state: &State,
    (task, known): (&RejoinTask, &Circumstances),
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Option<Unconfirmed> {
    let recovery = state.recoveries.get(&task.recovery)?;
    // How it has started does not matter, because the reseed reads from its binlogs that it wrote nothing since.
    let is_off_harmlessly = known.is_off_harmlessly || has_restarted(state, recovery, returned)?;
    let known = &Circumstances { is_off_harmlessly, ..known.clone() };
    let last_binlog = recovery.decision.as_ref()?.special.last_binlog.clone()?;
    let ExportSelection { wanted: errant, shared } = rules::errant_selection(returned, primary);
    were_unconfirmed(task, known, returned).then_some(Unconfirmed {
        task: task.id,
        errant,
        shared,
        last_binlog,
    })
}

/// Returns the evidence for an automatic rewind, if a protected failover has left the server behind with `errant`, and it is
/// not known to have taken writes since. `released` is what shows that waiting commits were confirmed.
pub(crate) fn due_rewind(
    state: &State,
    (task, known): (&RejoinTask, &Circumstances),
    (returned, errant): (&ServerFacts, &GtidSet),
    released: Option<&str>,
) -> Option<DueRewind> {
    let (recovery, policy) = (state.recoveries.get(&task.recovery)?, state.policy_of(&task.cluster));
    let decision = recovery.decision.as_ref()?;
    let special = &decision.special;
    let was_protected = recovery.relies_on_semi_sync()
        && !(special.is_history_rewritten || special.by_position.is_some() || known.was_lost_later);
    let (is_explained, last_binlog) = match task.cause {
        // The rewind reads from its binlogs that it wrote nothing after a restart.
        RejoinCause::Replaced if !known.was_candidate => {
            let kept_waiting = known.is_off_harmlessly
                || durability::weakness(&returned.semi_sync).is_none()
                || has_restarted(state, recovery, returned)?;
            let has_written = !task.semi_sync || known.could_still_commit || known.has_later_writes;
            (kept_waiting && !has_written, Some(special.last_binlog.clone()?))
        }
        RejoinCause::LeftBehind => {
            let is_from_old_primary = errant.written_by(&recovery.old_primary.identity) == *errant;
            let is_from_before = decision.lost.contains(errant) || !known.could_still_commit;
            (is_from_old_primary && is_from_before, None)
        }
        RejoinCause::Replaced | RejoinCause::Writable => (false, None),
    };
    (was_protected && is_explained && policy.auto_rewind && state.feature_level >= rewind::LEVEL).then(|| {
        DueRewind {
            task: task.id,
            errant: errant.clone(),
            last_binlog,
            released: released.map(str::to_owned),
        }
    })
}

/// Returns whether as many replicas as a commit waits for may have gone on acknowledging for the old primary. One whose receiver
/// was stopped, or that was down, connects again only after a restart.
fn could_still_commit(recovery: &Recovery, cluster: &Cluster) -> bool {
    let Some((acks, ackers)) = &recovery.semi_sync else { return true };
    let could_acknowledge = |member: &&Member| {
        let address = member.address.to_string();
        let steps = |name| {
            recovery.steps.iter().filter(move |step| step.step == name).filter(|step| step.server == address)
        };
        let was_missed = steps("point").any(|step| !step.is_done())
            || recovery.left_behind.iter().any(|(server, _)| *server == member.server);
        let was_silenced =
            !ackers.contains(&member.server) || steps("stop_receiver").any(StepRecord::is_done);
        was_missed && (!was_silenced || cluster.starts_acknowledging(&member.server))
    };
    let replicas = cluster.members.values().filter(|member| member.server != recovery.old_primary.server);
    let unread_retired = recovery.decision.iter().flat_map(|decision| &decision.special.unread_retired);
    replicas.filter(could_acknowledge).count() + unread_retired.count() >= *acks as usize
}

/// Returns the record of what a server has, if it has lost transactions of its own. A later write on it reuses one of
/// their GTIDs, and only this record then tells it from the primary's transaction.
pub(crate) fn baseline(
    task: &RejoinTask,
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Option<Unconfirmed> {
    let lost = returned.executed.missing_own_writes(&returned.identity, &primary.executed);
    let ExportSelection { wanted: errant, shared } = rules::errant_selection(returned, primary);
    (!lost.is_empty()).then_some(Unconfirmed { task: task.id, errant, shared, last_binlog: String::new() })
}

/// Returns the command that completes the record of a failover, once its old primary has been compared. `errant` holds what
/// the primary lacks.
pub(crate) fn comparison(
    state: &State,
    (task, known): (&RejoinTask, &Circumstances),
    returned: &ServerFacts,
    errant: Option<&GtidSet>,
) -> Option<Change> {
    let recovery = state.recoveries.get(&task.recovery)?;
    let is_old_primary = task.cause == RejoinCause::Replaced && !known.was_candidate && !known.was_lost_later;
    let start = state.clusters.get(&task.cluster)?.starts.servers.get(&task.target.server);
    // A server that has been restored from a backup has more or less than the failover knew it to have.
    let is_as_it_was = recovery.decision.as_ref().is_some_and(|decision| {
        let known = decision.must_hold.written_by(&returned.identity);
        let successor = returned.executed.written_by(&decision.candidate.identity);
        returned.executed.contains(&decision.lost)
            && returned.executed.contains(&known)
            && decision.must_hold.contains(&successor)
            && returned.channels.iter().all(|channel| !channel.replicates())
    });
    let finding = match errant.cloned() {
        _ if !is_old_primary || recovery.kind == RecoveryKind::Switchover => return None,
        Some(errant) if were_unconfirmed(task, known, returned) => Finding::Unconfirmed(errant),
        Some(errant) => Finding::MayBeConfirmed(errant),
        None if start.is_some_and(|start| !start.wrote_unsynced) && is_as_it_was => Finding::Nothing,
        None => Finding::NothingProven,
    };
    Some(Change::RecordComparison { recovery: recovery.id, finding })
}

/// Returns the sentence that says whether clients may have seen the errant transactions commit, and why.
pub(crate) fn explain(task: &RejoinTask, known: &Circumstances, returned: &ServerFacts) -> &'static str {
    match task.cause {
        _ if known.is_loss_waived => {
            "client writes may be lost: an operator accepted that when the primary was replaced"
        }
        RejoinCause::Writable => {
            "client writes may be lost: they were written directly on this replica, by clients while it was \
             writable or by a tool that runs FLUSH, ANALYZE or OPTIMIZE"
        }
        RejoinCause::LeftBehind if returned.channels.is_empty() => {
            "client writes may be lost: they were written on this server while it had no source"
        }
        RejoinCause::LeftBehind if known.is_unconfirmed_on_record => {
            "no confirmed write was lost: it received them from the old primary, and no semi-sync replica acknowledged them"
        }
        RejoinCause::LeftBehind => {
            "client writes may be lost: it received them from its former source, and the primary did not"
        }
        RejoinCause::Replaced if !task.semi_sync => {
            "client writes may be lost: without semi-sync, clients may have seen them commit before or after \
             the failover"
        }
        RejoinCause::Replaced if known.was_candidate => {
            "client writes may be lost: a recovery may have made this server writable before it failed"
        }
        RejoinCause::Replaced if known.was_lost_later => {
            "client writes may be lost: its successor had some of them, and a later failover lost those"
        }
        RejoinCause::Replaced if known.missed_an_acker => {
            "client writes may be lost: they may have been acknowledged by a replica that the failover could \
             not repoint"
        }
        RejoinCause::Replaced if were_unconfirmed(task, known, returned) => match returned.identity.flavor {
            // In the binlogs, a shutdown that was killed looks like a crash.
            Flavor::MySql => {
                "no confirmed write was lost: they were never acknowledged to a client under semi-sync, unless its \
                 error log shows `SEMISYNC: Forced shutdown`"
            }
            Flavor::MariaDb => {
                "no confirmed write was lost: they were never acknowledged to a client under semi-sync"
            }
        },
        RejoinCause::Replaced if known.has_unlogged => {
            "client writes may be lost: some are in none of its binlogs, as after loading a dump"
        }
        RejoinCause::Replaced if known.has_later_writes => {
            "client writes may be lost: some were written on this server after it was fenced"
        }
        RejoinCause::Replaced if known.may_have_released && returned.identity.flavor == Flavor::MySql => {
            "client writes may be lost: MySQL confirms waiting commits when it is shut down, and its binlogs do not \
             rule that out"
        }
        RejoinCause::Replaced if known.may_have_released => {
            "client writes may be lost: MariaDB confirms a waiting commit that KILL QUERY interrupts, and nothing \
             shows that these were still waiting"
        }
        RejoinCause::Replaced => {
            "client writes may be lost: semi-sync is not in effect on this server, so writes that it took \
             before it was fenced may have been acknowledged"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Decision, recovery::SpecialCases},
        samples::{self, id},
    };
    use quorate_model::facts::SemiSync;

    /// Server 1 was replaced by a failover that ran from 100 s to 101 s, and is compared at 200 s. It has run for
    /// a day, and its commits still wait for an acknowledgement.
    struct Case {
        state: State,
        task: RejoinTask,
        returned: ServerFacts,
    }

    impl Case {
        fn recovery(&mut self) -> &mut Recovery {
            self.state.recoveries.get_mut(&0).unwrap()
        }

        fn start(&mut self, n: u32) -> &mut ServerStart {
            self.state.clusters.values_mut().next().unwrap().starts.servers.entry(id(n)).or_default()
        }

        fn restart(&mut self, uptime_s: u64) {
            (self.returned.uptime_s, self.returned.semi_sync) = (Some(uptime_s), SemiSync::default());
        }

        /// Makes it known, since before the failover, that the server starts read-only.
        fn protect(&mut self) {
            self.start(1).read_only = Some(true);
            let nothing = GtidSet::empty(Flavor::MySql);
            self.recovery().decision = Some(Decision {
                candidate: samples::member(Flavor::MySql, 2).target(),
                channel: String::new(),
                must_hold: nothing.clone(),
                lost: nothing,
                semi_sync_acks: Some(1),
                unprotected: None,
                ackers: Vec::new(),
                siblings: Vec::new(),
                considered: Vec::new(),
                special: SpecialCases { old_primary_starts_read_only: true, ..SpecialCases::default() },
            });
        }

        fn fence(&mut self) {
            (self.returned.offline_mode, self.returned.semi_sync.source_enabled) = (Some(true), Some(false));
        }

        fn leave_behind(&mut self, n: u32) {
            self.recovery().left_behind.push((id(n), String::new()));
        }
    }

    fn says_nothing_was_lost(change: fn(&mut Case)) -> bool {
        let cluster = samples::cluster(Flavor::MySql, 4);
        let recovery = Recovery {
            started_ms: 100_000,
            ended_ms: Some(101_000),
            semi_sync: Some((1, vec![id(2), id(3)])),
            ..samples::recovery(Flavor::MySql)
        };
        let state = State {
            log_time_ms: 200_000,
            clusters: [(cluster.id.clone(), cluster)].into(),
            recoveries: [(0, recovery)].into(),
            ..samples::state()
        };
        let returned =
            ServerFacts { semi_sync: samples::lossless_source(), ..samples::facts(Flavor::MySql, 1) };
        let mut case =
            Case { state, task: RejoinTask { semi_sync: true, ..samples::rejoin_task(1) }, returned };
        change(&mut case);
        let known =
            Circumstances::of(&case.state, &case.task, &case.returned, &samples::facts(Flavor::MySql, 2));
        explain(&case.task, &known, &case.returned).starts_with("no confirmed write was lost")
    }

    #[test]
    fn nothing_was_lost_if_semi_sync_is_off_only_because_of_the_fence_or_a_read_only_restart() {
        assert!(says_nothing_was_lost(|_| {}));
        assert!(says_nothing_was_lost(Case::fence));
        assert!(says_nothing_was_lost(|case| {
            case.protect();
            case.restart(10);
        }));
        assert!(says_nothing_was_lost(|case| {
            case.leave_behind(4);
            case.start(4).replica_side = Some(false);
        }));
    }

    #[test]
    fn a_check_for_prepared_transactions_does_not_hide_the_fence() {
        fn held(case: &mut Case, was_fenced_offline: bool) {
            case.fence();
            case.returned.read_only = true;
            let check = crate::replicated::prepared_xa::XaCheck {
                demotion: case.task.id,
                held_up_to: Some(7),
                was_fenced_offline,
            };
            case.state.xa_checks.insert(id(1), check);
        }
        assert!(says_nothing_was_lost(|case| held(case, true)));
        assert!(!says_nothing_was_lost(|case| held(case, false)));
    }

    #[test]
    fn a_replica_that_was_ahead_is_described_as_the_failover_describes_its_transactions() {
        fn ahead(case: &mut Case) {
            case.protect();
            let extra = samples::set("3e11fa47-71ca-11e1-9e33-c80aa9429562:7");
            case.returned = ServerFacts { executed: extra.clone(), ..samples::facts(Flavor::MySql, 4) };
            case.returned.channels = vec![samples::channel(Flavor::MySql, 1)];
            case.task.cause = RejoinCause::LeftBehind;
            case.recovery().decision.as_mut().unwrap().lost = extra;
        }
        assert!(says_nothing_was_lost(ahead));
        assert!(!says_nothing_was_lost(|case| {
            ahead(case);
            case.recovery().semi_sync = None;
        }));
        assert!(!says_nothing_was_lost(|case| {
            ahead(case);
            case.returned.executed = samples::set("3e11fa47-71ca-11e1-9e33-c80aa9429562:7-8");
        }));
    }

    #[test]
    fn on_mariadb_only_the_first_fence_shows_that_the_commits_were_waiting() {
        use crate::{
            replicated::Command,
            step::{StepEnd, StepReport},
        };
        let position = |n: u32| GtidSet::parse(Flavor::MariaDb, &format!("0-1-{n}")).unwrap();
        let facts = |n, last| ServerFacts { executed: position(last), ..samples::facts(Flavor::MariaDb, n) };
        // The primary has 10 transactions and the old one 12. Each fence gives the last committed and the last written.
        for (fences, expected) in [
            (&[][..], false),
            (&[(10, 12)], true),
            (&[(11, 12)], false),
            (&[(12, 12), (10, 12), (11, 12)], true),
            (&[(10, 11)], false),
            (&[(10, 11), (12, 12)], false),
        ] {
            let cluster = samples::cluster(Flavor::MariaDb, 3);
            let mut state = State {
                clusters: [(cluster.id.clone(), cluster.clone())].into(),
                recoveries: [(0, samples::recovery(Flavor::MariaDb))].into(),
                ..samples::state()
            };
            for (committed, written) in fences {
                let end = StepEnd::Done(StepReport {
                    facts: Some(Box::new(facts(1, *written))),
                    committed_before_fence: Some(Box::new(position(*committed))),
                    ..StepReport::default()
                });
                let change = state.record_of_fence(0, &end).unwrap();
                state.apply_entry(
                    1,
                    &Command {
                        at_ms: 1,
                        wall_ms: 0,
                        node: 1,
                        term: 1,
                        by: "t".into(),
                        request_id: None,
                        change,
                    },
                );
            }
            let task = RejoinTask { semi_sync: true, cluster: cluster.id, ..samples::rejoin_task(1) };
            let returned = ServerFacts { semi_sync: samples::lossless_source(), ..facts(1, 12) };
            let known = Circumstances::of(&state, &task, &returned, &facts(2, 10));
            assert_eq!(were_unconfirmed(&task, &known, &returned), expected, "{fences:?}");
        }
    }

    #[test]
    fn writes_may_be_lost_whenever_the_evidence_has_a_gap() {
        let cases: [fn(&mut Case); 10] = [
            |case| {
                case.protect();
                let kept = samples::set("99999999-9999-9999-9999-999999999999:1");
                case.recovery().decision.as_mut().unwrap().must_hold = kept;
                case.state.clusters.values_mut().next().unwrap().epoch += 2;
            },
            |case| case.returned.semi_sync.source_enabled = Some(false),
            |case| case.returned.semi_sync.source_status = Some(false),
            |case| case.returned.semi_sync.source_timeout_ms = Some(10_000),
            |case| {
                case.restart(10);
                case.start(1).read_only = Some(true);
            },
            |case| {
                case.protect();
                case.restart(10);
                case.task.semi_sync = false;
            },
            |case| {
                case.protect();
                case.restart(10);
                case.start(1).read_only = Some(false);
            },
            |case| case.leave_behind(4),
            |case| {
                case.leave_behind(3);
                case.start(3).replica_side = Some(false);
            },
            |case| case.task.target = samples::member(Flavor::MySql, 2).target(),
        ];
        for (n, change) in cases.into_iter().enumerate() {
            assert!(!says_nothing_was_lost(change), "case {n}");
        }
    }
}
