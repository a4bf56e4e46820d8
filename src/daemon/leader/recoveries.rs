//! Executes the recoveries that this leader started, and takes over those that a previous leader left
//! unfinished.

use std::time::Duration;

use tokio::time::Instant;

use super::{Leader, Message, Proposed};
use crate::{
    core::{
        agreement::{self, DatedVerdict, Question},
        operation::promotion::Event,
        replicated::{Change, Kind, Outcome, Phase, Recovery},
    },
    daemon::{driver, group::SELF},
    model::server::ClusterId,
    mutant::{Mutant, is_injected},
    raft::{Committed, ProposeError},
};

/// How long a new leader waits for fresh verdicts before it cancels a failover that has no recorded side
/// effects.
const GATHER_MS: u64 = 2_500;
/// If a takeover that depends on verdicts takes longer than this to commit, fresh verdicts are collected
/// again. It is longer than `start_within_ms`, or a consistently slow log would never let the failover begin.
const TAKEN_OVER_WITHIN_MS: u64 = 5_000;
/// Delay after a takeover that could not be committed.
const AGAIN: Duration = Duration::from_millis(100);

/// Returns whether a recovery may continue only with fresh verdicts: it is a failover without recorded side
/// effects. A rollback needs no verdicts.
fn is_unproven(recovery: &Recovery) -> bool {
    recovery.phase == Phase::Started
        && !recovery.side_effects
        && !recovery.undoing()
        && recovery.kind == Kind::Failover
}

impl Leader {
    /// Handles the commit of a start that this leader proposed. If the commit took longer than
    /// `start_within_ms`, the failure may be over, so fresh verdicts are collected first (P4).
    pub(super) fn begin(&mut self, id: u64, term: u64, proposed: Proposed) {
        if term != self.leadership.term || self.driven.contains_key(&id) {
            return;
        }
        let (recovery, start_within_ms) =
            self.tools.read(|state| (state.recoveries.get(&id).cloned(), state.policy.start_within_ms));
        // A retried request returns the recovery that it started the first time. That one may belong to
        // another term, and must then be taken over like any other (P4).
        let is_owned = |recovery: &Recovery| {
            recovery.driven_by(self.tools.node_id(), term) || is_injected(Mutant::ForeignRecoveryBegun)
        };
        let Some(recovery) = recovery.filter(is_owned) else { return };
        let late = proposed.elapsed_ms(&self.tools) > start_within_ms;
        match late && recovery.kind == Kind::Failover && !is_injected(Mutant::LateStartExecuted) {
            true => self.resume_later(&recovery),
            false => self.drive(recovery, proposed.at, false, None),
        }
    }

    fn drive(&mut self, recovery: Recovery, proposed: Instant, resumed: bool, cancel: Option<String>) {
        let (context, observer, term) = (self.tools.clone(), self.observer.clone(), self.leadership.term);
        let id = recovery.id;
        let (forward, mut inbox) = tokio::sync::mpsc::channel(16);
        if let Some(why) = cancel {
            let _ = forward.try_send(Event::Cancel { why });
        }
        // Wait until superseded recoveries have stopped, so that none of their steps runs between the steps
        // of this one.
        let superseded = self.take_ended();
        let task = self.tools.start(async move {
            for driven in superseded {
                drop(driven.events);
                let _ = driven.task.await;
            }
            let snapshot = observer.look(recovery.cluster.clone()).await;
            let known = snapshot.map(|s| s.sets).unwrap_or_default();
            let mut driven = driver::drive(context, recovery, (term, proposed), known, resumed);
            let _abort = AbortOnDrop(driven.task.abort_handle());
            loop {
                tokio::select! {
                    biased;
                    _ = &mut driven.task => return,
                    event = inbox.recv() => match event {
                        Some(event) => { let _ = driven.events.send(event).await; }
                        None => {
                            driven.task.abort();
                            let _ = (&mut driven.task).await;
                            return;
                        }
                    }
                }
            }
        });
        self.driven.insert(id, driver::Driven { events: forward, task });
    }

    /// Removes and returns the handles of recoveries that the log no longer lists as running.
    fn take_ended(&mut self) -> Vec<driver::Driven> {
        let ended: Vec<u64> = self.tools.read(|state| {
            let runs = |id: &u64| state.recoveries.get(id).is_some_and(Recovery::running);
            self.driven.keys().copied().filter(|id| !runs(id)).collect()
        });
        ended.into_iter().filter_map(|id| self.driven.remove(&id)).collect()
    }

    /// Ensures that this leader executes every running recovery.
    pub(super) fn tend_recoveries(&mut self) {
        self.driven.retain(|_, driven| !driven.task.is_finished());
        let running: Vec<Recovery> = self.tools.read(|state| {
            state
                .clusters
                .values()
                .filter_map(|c| c.slot)
                .filter_map(|id| state.recoveries.get(&id))
                .cloned()
                .collect()
        });
        for recovery in running {
            self.consider_end(&recovery.cluster);
            let is_handled = self.driven.contains_key(&recovery.id)
                || self.gathering.contains_key(&recovery.id)
                || self.takeovers.contains_key(&recovery.id);
            let starting = self.gathered.starting.contains(&recovery.cluster);
            if !is_handled && !starting {
                self.resume(recovery);
            }
        }
        if !self.gathering.is_empty() {
            self.judge_resumed();
        }
    }

    fn resume(&mut self, recovery: Recovery) {
        tracing::warn!(recovery = recovery.id, phase = ?recovery.phase, "taking over an unfinished recovery");
        if is_unproven(&recovery) {
            return self.resume_later(&recovery);
        }
        let cancel = (recovery.kind == Kind::Switchover && recovery.phase < Phase::Intent).then(|| {
            "the node that executed the switchover stopped before its point of no return".to_owned()
        });
        self.take_over(recovery, Vec::new(), cancel);
    }

    fn resume_later(&mut self, recovery: &Recovery) {
        self.call_round(&recovery.cluster);
        self.gathering.insert(recovery.id, self.tools.now_ms() + GATHER_MS);
    }

    /// Checks each recovery that waits for fresh verdicts: continues it if a majority still agrees, and
    /// cancels it after its deadline.
    pub(super) fn judge_resumed(&mut self) {
        let now = self.tools.now_ms();
        for (id, deadline) in self.gathering.clone() {
            let recovery = self.tools.read(|state| state.recoveries.get(&id).cloned());
            let Some(recovery) = recovery.filter(Recovery::running) else {
                self.gathering.remove(&id);
                continue;
            };
            let dated_verdicts = self.gathered.dated_verdicts(&recovery.cluster, self.tools.boottime_ms());
            if self.still_agreed(&recovery, &dated_verdicts) {
                self.gathering.remove(&id);
                self.take_over(recovery, dated_verdicts, None);
            } else if now >= deadline {
                self.gathering.remove(&id);
                let why =
                    "a majority of the nodes no longer confirms the failure, and no replica was promoted"
                        .to_owned();
                self.take_over(recovery, Vec::new(), Some(why));
            } else {
                self.call_round(&recovery.cluster);
            }
        }
    }

    fn still_agreed(&self, recovery: &Recovery, dated_verdicts: &[DatedVerdict]) -> bool {
        self.with_question(recovery, |question| {
            agreement::agree(question, dated_verdicts).is_ok_and(|agreed| agreed.class == recovery.class)
        })
    }

    /// Calls `judge` with the question that verdicts must answer for a running recovery.
    fn with_question<T>(&self, recovery: &Recovery, judge: impl FnOnce(&Question<'_>) -> T) -> T {
        self.tools.read(|state| {
            let about = state.question(&recovery.cluster, recovery.epoch, &recovery.old_primary.server);
            judge(&Question { newest: None, ..about })
        })
    }

    fn take_over(&mut self, recovery: Recovery, evidence: Vec<DatedVerdict>, cancel: Option<String>) {
        let id = recovery.id;
        let (context, term) = (self.tools.clone(), self.leadership.term);
        let inbox = self.inbox.clone();
        self.takeovers.insert(id, cancel);
        let proposed = Proposed::now(&context);
        self.work.spawn(self.tools.task(async move {
            let take_over = Change::TakeOver { recovery: id, evidence };
            let result = context.group.propose(term, take_over, SELF, None).await;
            if let Err(error) = &result {
                tracing::warn!(recovery = id, %error, "could not commit the takeover of the recovery");
                // Without a quorum the proposal fails at once, so this delay prevents a busy loop.
                context.sleep(AGAIN).await;
            }
            let _ = inbox.send(Message::TakenOver { id, proposed, result }).await;
        }));
    }

    /// Handles the result of a takeover. A failover that depends on verdicts collects fresh ones if the
    /// commit was late or this machine was suspended meanwhile.
    pub(super) fn taken_over(
        &mut self,
        id: u64,
        proposed: Proposed,
        result: Result<Committed, ProposeError>,
    ) {
        let cancel = self.takeovers.remove(&id).flatten();
        let done = matches!(&result, Ok(c) if matches!(c.outcome, Outcome::Done { .. }));
        let recovery = self.tools.read(|state| state.recoveries.get(&id).cloned());
        if let (true, Some(recovery)) = (done, recovery.filter(Recovery::running)) {
            let late = self.tools.was_suspended_since(proposed.suspended_ms)
                || proposed.elapsed_ms(&self.tools) > TAKEN_OVER_WITHIN_MS;
            match late && cancel.is_none() && is_unproven(&recovery) {
                true => self.resume_later(&recovery),
                false => self.drive(recovery, proposed.at, true, cancel),
            }
        }
    }

    /// Tells a recovery that is rolling back its fence that a node has reached the old primary.
    pub(super) fn primary_answers(&mut self, cluster: &ClusterId, evidence: &str) {
        if let Some(recovery) = self.holder(cluster).filter(Recovery::undoing) {
            self.tell_of_an_answer(&recovery, evidence);
        }
    }

    /// Aborts a failover before its point of no return if a majority has reported the primary healthy for
    /// `silence_ms`. A shorter period would not do: a node whose probes hang still reports healthy for a
    /// while after the last response.
    pub(super) fn consider_end(&mut self, cluster: &ClusterId) {
        let undoable = |recovery: &Recovery| !recovery.undoing() && recovery.phase < Phase::Intent;
        let Some(recovery) = self.holder(cluster).filter(undoable) else { return };
        let for_ms = self.tools.read(|state| state.policy_of(cluster).silence_ms);
        let dated_verdicts = self.gathered.lasting(cluster, self.tools.boottime_ms(), for_ms);
        let is_over = self.with_question(&recovery, |question| agreement::is_over(question, &dated_verdicts));
        if is_over {
            self.tell_of_an_answer(&recovery, "a majority of the voters report it as healthy");
        }
    }

    /// Returns the cluster's active recovery.
    fn holder(&self, cluster: &ClusterId) -> Option<Recovery> {
        self.tools.read(|state| {
            let slot = state.clusters.get(cluster).and_then(|c| c.slot)?;
            state.recoveries.get(&slot).cloned()
        })
    }

    fn tell_of_an_answer(&self, recovery: &Recovery, evidence: &str) {
        if let Some(driven) = self.driven.get(&recovery.id) {
            let _ = driven.events.try_send(Event::PrimaryAnswers { how: evidence.to_owned() });
        }
    }
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
