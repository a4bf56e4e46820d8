//! Executes the recoveries that this leader started, and takes over those that a previous leader left
//! unfinished.

use std::time::Duration;

use tokio::time::Instant;

use super::{Leader, Message, ProposalTime};
use crate::{
    act::driver,
    base::{context::AbortOnDrop, group::SYSTEM_USER},
};
use quorate_core::{
    agreement::{self, DatedVerdict, VoteContext},
    mutant::{Mutant, is_injected},
    operation::promotion::Event,
    plan::admission::{self, Demand},
    replicated::{Change, Outcome, Phase, Recovery, RecoveryKind, State},
};
use quorate_model::server::ClusterId;
use quorate_raft::{Committed, ProposeError};

/// How long a new leader waits for fresh verdicts before it cancels a failover that has no recorded side
/// effects.
const FRESH_VERDICTS_TIMEOUT_MS: u64 = 2_500;
/// If a takeover that depends on verdicts takes longer than this to commit, fresh verdicts are collected
/// again. It is longer than `start_within_ms`, or a consistently slow log would never let the failover begin.
const TAKEOVER_COMMIT_LIMIT_MS: u64 = 5_000;
/// Delay after a takeover that could not be committed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns whether a recovery may continue only with fresh verdicts: it is a failover without recorded side
/// effects. A rollback needs no verdicts.
fn needs_fresh_verdicts(recovery: &Recovery) -> bool {
    recovery.phase == Phase::Started
        && !recovery.side_effects
        && !recovery.is_rolling_back()
        && recovery.kind == RecoveryKind::Failover
}

/// Returns the context in which verdicts are counted for a running recovery.
fn vote_context<'a>(state: &'a State, recovery: &'a Recovery) -> VoteContext<'a> {
    VoteContext {
        newest: None,
        ..state.vote_context(&recovery.cluster, recovery.epoch, &recovery.old_primary.server)
    }
}

impl Leader {
    /// Handles the commit of a start that this leader proposed. If the commit took longer than
    /// `start_within_ms`, the failure may be over, so fresh verdicts are collected first (P4).
    pub(super) fn begin_recovery(&mut self, id: u64, term: u64, proposed: ProposalTime) {
        if term != self.leadership.term {
            return;
        }
        let (recovery, start_within_ms) =
            self.context.read(|state| (state.recoveries.get(&id).cloned(), state.policy.start_within_ms));
        // A retried request returns the recovery that it started the first time. That one may belong to
        // another term, and must then be taken over like any other (P4).
        let is_owned = |recovery: &Recovery| {
            recovery.driven_by(self.context.node_id(), term) || is_injected(Mutant::ForeignRecoveryBegun)
        };
        let is_new = |recovery: &Recovery| self.handle_of(&recovery.cluster, id).is_none();
        let Some(recovery) = recovery.filter(is_owned).filter(is_new) else { return };
        let late = proposed.elapsed_ms(&self.context) > start_within_ms;
        match late && recovery.kind == RecoveryKind::Failover && !is_injected(Mutant::LateStartExecuted) {
            true => self.await_fresh_verdicts(&recovery),
            false => self.drive(recovery, proposed.at, false, None),
        }
    }

    /// Starts the task that executes a recovery. `resumed` says that the recovery was taken over, and
    /// `cancel` is the reason to abort it at once, if there is one.
    fn drive(&mut self, recovery: Recovery, proposed: Instant, resumed: bool, cancel: Option<String>) {
        let (context, observer, term) = (self.context.clone(), self.observer.clone(), self.leadership.term);
        let (id, cluster) = (recovery.id, recovery.cluster.clone());
        let (forward, mut inbox) = tokio::sync::mpsc::channel(16);
        if let Some(why) = cancel {
            let _ = forward.try_send(Event::Cancel { why });
        }
        // Wait until superseded recoveries have stopped, so that none of their steps runs between the steps
        // of this one.
        let superseded = self.take_ended(&cluster);
        let task = self.context.start(async move {
            for handle in superseded {
                drop(handle.events);
                let _ = handle.task.await;
            }
            let inputs = observer.latest(&recovery.cluster).map(|snapshot| snapshot.sets).unwrap_or_default();
            let mut handle = driver::drive(context, recovery, (term, proposed), inputs, resumed);
            let _abort = AbortOnDrop(handle.task.abort_handle());
            loop {
                tokio::select! {
                    biased;
                    _ = &mut handle.task => return,
                    event = inbox.recv() => match event {
                        Some(event) => { let _ = handle.events.send(event).await; }
                        None => {
                            handle.task.abort();
                            let _ = (&mut handle.task).await;
                            return;
                        }
                    }
                }
            }
        });
        self.running_recoveries
            .entry(cluster)
            .or_default()
            .insert(id, driver::RecoveryHandle { events: forward, task });
    }

    /// Removes and returns the handles of a cluster's recoveries that the log no longer lists as running.
    fn take_ended(&mut self, cluster: &ClusterId) -> Vec<driver::RecoveryHandle> {
        let Some(handles) = self.running_recoveries.get_mut(cluster) else { return Vec::new() };
        let ended: Vec<u64> = self.context.read(|state| {
            let runs = |id: &u64| state.recoveries.get(id).is_some_and(Recovery::running);
            handles.keys().copied().filter(|id| !runs(id)).collect()
        });
        ended.into_iter().filter_map(|id| handles.remove(&id)).collect()
    }

    fn handle_of(&self, cluster: &ClusterId, id: u64) -> Option<&driver::RecoveryHandle> {
        self.running_recoveries.get(cluster)?.get(&id)
    }

    /// Ensures that this leader executes a cluster's running recovery, or that the recovery waits for a place.
    pub(super) fn reconcile_recovery(&mut self, cluster: &ClusterId) {
        if let Some(handles) = self.running_recoveries.get_mut(cluster) {
            handles.retain(|_, handle| !handle.task.is_finished());
            if handles.is_empty() {
                self.running_recoveries.remove(cluster);
            }
        }
        self.check_awaiting_recovery(cluster);
        let running =
            self.with_active_recovery(cluster, |recovery| (recovery.id, admission::needs_place(recovery)));
        let Some((id, needs_place)) = running else { return };
        self.abort_if_primary_recovered(cluster);
        let is_handled = self.handle_of(cluster, id).is_some()
            || self.awaiting_verdicts.contains_key(cluster)
            || self.takeovers.contains_key(&id)
            || self.verdicts.starting.contains(cluster);
        if is_handled {
            return;
        }
        if needs_place && !self.admission.has_place(cluster) {
            self.enqueue(cluster, Demand::Resume);
        } else if let Some(recovery) = self.with_active_recovery(cluster, Recovery::clone) {
            self.resume(recovery);
            self.check_awaiting_recovery(cluster);
        }
    }

    fn resume(&mut self, recovery: Recovery) {
        if recovery.has_had_owner() {
            tracing::warn!(cluster = %recovery.cluster, recovery = recovery.id, "taking over an unfinished recovery");
        }
        if needs_fresh_verdicts(&recovery) {
            return self.await_fresh_verdicts(&recovery);
        }
        let cancel =
            (recovery.kind == RecoveryKind::Switchover && recovery.phase < Phase::Intent).then(|| {
                "the node that executed the switchover stopped before its point of no return".to_owned()
            });
        self.take_over(recovery, Vec::new(), cancel);
    }

    fn await_fresh_verdicts(&mut self, recovery: &Recovery) {
        self.start_urgent_round(&recovery.cluster);
        let deadline_ms = self.context.now_ms() + FRESH_VERDICTS_TIMEOUT_MS;
        self.awaiting_verdicts.insert(recovery.cluster.clone(), (recovery.id, deadline_ms));
    }

    /// Checks a cluster's recovery that waits for fresh verdicts: continues it if a majority still agrees, and
    /// cancels it after its deadline.
    fn check_awaiting_recovery(&mut self, cluster: &ClusterId) {
        let Some((id, deadline_ms)) = self.awaiting_verdicts.remove(cluster) else { return };
        let recovery = self.context.read(|state| state.recoveries.get(&id).cloned());
        let Some(recovery) = recovery.filter(Recovery::running) else { return };
        let dated_verdicts = self.verdicts.dated_verdicts(cluster, self.context.boottime_ms());
        if self.still_agreed(&recovery, &dated_verdicts) {
            self.take_over(recovery, dated_verdicts, None);
        } else if self.context.now_ms() >= deadline_ms {
            let why = "a majority of the nodes no longer confirms the failure, and no replica was promoted";
            self.take_over(recovery, Vec::new(), Some(why.to_owned()));
        } else {
            self.awaiting_verdicts.insert(cluster.clone(), (id, deadline_ms));
            self.start_urgent_round(cluster);
        }
    }

    fn still_agreed(&self, recovery: &Recovery, dated_verdicts: &[DatedVerdict]) -> bool {
        let agreed =
            self.context.read(|state| agreement::agree(&vote_context(state, recovery), dated_verdicts));
        agreed.is_ok_and(|agreed| agreed.class == recovery.class)
    }

    fn take_over(&mut self, recovery: Recovery, evidence: Vec<DatedVerdict>, cancel: Option<String>) {
        let id = recovery.id;
        let (context, term) = (self.context.clone(), self.leadership.term);
        let inbox = self.inbox.clone();
        self.takeovers.insert(id, cancel);
        let proposed = ProposalTime::current(&context);
        self.work.spawn(self.context.task(async move {
            let take_over = Change::TakeOver { recovery: id, evidence };
            let result = context.group.propose(term, take_over, SYSTEM_USER, None).await;
            if let Err(error) = &result {
                tracing::warn!(recovery = id, %error, "could not commit the takeover of the recovery");
                // Without a quorum the proposal fails at once, so this delay prevents a busy loop.
                context.sleep(RETRY_DELAY).await;
            }
            let _ = inbox.send(Message::TakenOver { id, proposed, result }).await;
        }));
    }

    /// Handles the result of a takeover. A failover that depends on verdicts collects fresh ones if the
    /// commit was late or this machine was suspended meanwhile.
    pub(super) fn on_takeover_committed(
        &mut self,
        id: u64,
        proposed: ProposalTime,
        result: Result<Committed, ProposeError>,
    ) {
        let cancel = self.takeovers.remove(&id).flatten();
        let done = matches!(&result, Ok(c) if matches!(c.outcome, Outcome::Done { .. }));
        let recovery = self.context.read(|state| state.recoveries.get(&id).cloned());
        self.concerned.extend(recovery.as_ref().map(|recovery| recovery.cluster.clone()));
        if let (true, Some(recovery)) = (done, recovery.filter(Recovery::running)) {
            let late = self.context.was_suspended_since(proposed.suspended_ms)
                || proposed.elapsed_ms(&self.context) > TAKEOVER_COMMIT_LIMIT_MS;
            match late && cancel.is_none() && needs_fresh_verdicts(&recovery) {
                true => self.await_fresh_verdicts(&recovery),
                false => self.drive(recovery, proposed.at, true, cancel),
            }
        }
    }

    /// Tells a recovery that is rolling back its fence that a node has reached the old primary.
    pub(super) fn on_primary_reachable(&mut self, cluster: &ClusterId, evidence: &str) {
        let rolling_back = |recovery: &Recovery| recovery.is_rolling_back().then_some(recovery.id);
        if let Some(id) = self.with_active_recovery(cluster, rolling_back).flatten() {
            self.notify_primary_reachable(cluster, id, evidence);
        }
    }

    /// Aborts a failover before its point of no return if a majority has reported the primary healthy for
    /// `silence_ms`. A shorter period would not do: a node whose probes hang still reports healthy for a
    /// while after the last response.
    fn abort_if_primary_recovered(&self, cluster: &ClusterId) {
        let obsolete = self.context.read(|state| {
            let recovery = state.recoveries.get(&state.clusters.get(cluster)?.active_recovery?)?;
            (!recovery.is_rolling_back() && recovery.phase < Phase::Intent).then_some(())?;
            let for_ms = state.policy_of(cluster).silence_ms;
            let dated_verdicts = self.verdicts.persisted_for(cluster, self.context.boottime_ms(), for_ms);
            agreement::is_healthy_again(&vote_context(state, recovery), &dated_verdicts)
                .then_some(recovery.id)
        });
        if let Some(id) = obsolete {
            self.notify_primary_reachable(cluster, id, "a majority of the voters report it as healthy");
        }
    }

    /// Calls `read` with the recovery that holds a cluster's recovery lock, if there is one.
    pub(super) fn with_active_recovery<T>(
        &self,
        cluster: &ClusterId,
        read: impl FnOnce(&Recovery) -> T,
    ) -> Option<T> {
        self.context
            .read(|state| state.recoveries.get(&state.clusters.get(cluster)?.active_recovery?).map(read))
    }

    fn notify_primary_reachable(&self, cluster: &ClusterId, id: u64, evidence: &str) {
        if let Some(handle) = self.handle_of(cluster, id) {
            let _ = handle.events.try_send(Event::PrimaryAnswers { how: evidence.to_owned() });
        }
    }
}
