//! Simulates the executor's actions that apply the relay log and detach a replica.

use std::sync::Arc;

use quorate::{
    core::{
        plan::applied::{is_applied, start_would_lose},
        step::StepEnd,
    },
    model::{
        facts::{Channel, Receiver, ServerFacts},
        gtid::GtidSet,
    },
};

use super::super::statement::{Statement, Thread, code};
use super::{Run, Stopped, Wire, channel, done};

/// Maximum length of one wait on the server.
const SLICE_MS: u64 = 250;
/// Polling interval when there is nothing to wait for on the server.
const POLL_INTERVAL_MS: u64 = 5;
/// How long a caught-up server is rechecked while a lock blocks writes on it.
const LOCK_RECHECK_MS: u64 = 500;
/// Time reserved before the deadline for the last response.
const RESERVE_MS: u64 = 50;

/// Errors after which removing the channel is postponed.
const POSTPONING_ERRORS: [u16; 2] = [code::LOCKED_FOR_BACKUP, code::LOCK_WAIT_OVER];

impl<W: Wire> Run<'_, W> {
    pub(super) async fn drain(&mut self, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
        let mut end = self.apply_all(name, until).await?;
        let least = self.wire.left_ms().saturating_sub(LOCK_RECHECK_MS).max(RESERVE_MS);
        while self.writes_blocked && self.wire.left_ms() > least {
            self.wire.sleep(POLL_INTERVAL_MS).await;
            end = done(self.facts().await?);
        }
        Ok(end)
    }

    async fn apply_all(&mut self, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
        let mut facts = self.facts().await?;
        let mut started = false;
        loop {
            let Some(found) = channel(&facts, name) else {
                return match facts.executed.contains(until) {
                    true => Ok(done(facts)),
                    false => {
                        let missing = until.subtract(&facts.executed);
                        Err(self.refuse(format!(
                            "the replication channel does not exist, and {missing} is missing"
                        )))
                    }
                };
            };
            if facts.executed.contains(until) && is_applied(&facts, found) {
                return Ok(done(facts));
            }
            if !found.applier_running {
                self.check_can_apply(&facts, found, started)?;
                started = true;
                facts = self.change_all(&[Statement::Start(name.to_owned(), Thread::Applier)]).await?;
                continue;
            }
            let slice = self.slice_ms();
            if slice == 0 {
                return Err(self.unknown(format!("still applying: {}", missing(&facts, found, until))));
            }
            let mut goal = until.clone();
            goal.merge(&found.received);
            if facts.executed.contains(&goal.position()) {
                self.wire.sleep(POLL_INTERVAL_MS).await;
            }
            facts = self.read(&[Statement::WaitForGtids(goal.position(), slice)]).await?;
        }
    }

    /// `apply_relay_log` of `src/executor/actions/delay.rs`. No statement changes a simulated channel's delay.
    pub(super) async fn apply_relay_log(&mut self, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
        let facts = self.facts().await?;
        if facts.executed.contains(until) {
            return Ok(done(facts));
        }
        let Some(found) = channel(&facts, name) else {
            return Err(self.refuse("the replication channel does not exist"));
        };
        if let Some((code, text)) = found.applier_error.as_ref().filter(|_| !found.applier_running) {
            return Err(self.refuse(format!("the SQL thread stopped: {text} ({code})")));
        }
        if found.delay_s > 0 || start_would_lose(self.flavor(), &facts, found) {
            return Err(self.refuse("keeping the relay log over a change of the channel is not simulated"));
        }
        if !found.applier_running {
            self.change_all(&[Statement::Start(name.to_owned(), Thread::Applier)]).await?;
        }
        let wait_ms = (2 * SLICE_MS).min(self.wire.left_ms() / 2);
        Ok(done(self.read(&[Statement::WaitForGtids(until.position(), wait_ms)]).await?))
    }

    /// Starts a stopped applier and waits until it has applied `received`, or has stopped again.
    pub(super) async fn start_applier(
        &mut self,
        name: &str,
        received: &GtidSet,
    ) -> Result<Arc<ServerFacts>, StepEnd> {
        let mut facts = self.change_all(&[Statement::Start(name.to_owned(), Thread::Applier)]).await?;
        loop {
            let Some(found) = channel(&facts, name) else {
                return Err(self.unknown("the replication channel no longer exists"));
            };
            if !found.applier_running {
                let why = found.applier_error.as_ref().map(|(code, text)| format!(": {text} ({code})"));
                return Err(self.refuse(format!("the SQL thread stopped again{}", why.unwrap_or_default())));
            }
            if facts.executed.contains(received) {
                return Ok(facts);
            }
            let slice = self.slice_ms();
            if slice == 0 {
                return Err(self.unknown(format!("still applying: {}", missing(&facts, found, received))));
            }
            facts = self.read(&[Statement::WaitForGtids(received.position(), slice)]).await?;
        }
    }

    /// Returns the length of the next wait on the server, or zero if no time is left.
    fn slice_ms(&self) -> u64 {
        self.wire.left_ms().saturating_sub(RESERVE_MS).min(SLICE_MS)
    }

    /// Fails if the applier must not be started, or has stopped with an error after this step `started` it.
    fn check_can_apply(&self, facts: &ServerFacts, channel: &Channel, started: bool) -> Result<(), StepEnd> {
        if start_would_lose(self.flavor(), facts, channel) {
            return Err(self.refuse(
                "both replication threads are stopped with unapplied relay log, which MariaDB would \
                 delete when they start",
            ));
        }
        match &channel.applier_error {
            Some((code, text)) if started => {
                Err(StepEnd::Refused { why: format!("the SQL thread stopped: {text} ({code})") })
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn detach(&mut self, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
        let mut facts = self.facts().await?;
        self.check_applied(&facts, name, until)?;
        if channel(&facts, name).is_some_and(|channel| channel.receiver != Receiver::Stopped) {
            facts = self.change_all(&[Statement::Stop(name.to_owned(), Thread::Receiver)]).await?;
            self.check_applied(&facts, name, until)?;
        }
        if channel(&facts, name).is_none() {
            self.note("the replication channel does not exist");
            return Ok(done(facts));
        }
        let statements =
            [Statement::Stop(name.to_owned(), Thread::Both), Statement::ResetAll(name.to_owned())];
        match self.change(&statements).await {
            Ok(after) if channel(&after, name).is_none() => Ok(done(after)),
            Ok(_) => Err(self.unknown("the replication channel still exists after it was reset")),
            Err(Stopped::At(_, error)) if POSTPONING_ERRORS.contains(&error.code) => {
                let facts = self.facts().await?;
                self.check_applied(&facts, name, until)?;
                self.note(format!(
                    "the IO thread is stopped, but the channel could not be removed yet: {error}"
                ));
                Ok(done(facts))
            }
            Err(stopped) => Err(self.ended(stopped)),
        }
    }

    fn check_applied(&self, facts: &ServerFacts, name: &str, until: &GtidSet) -> Result<(), StepEnd> {
        if !facts.executed.contains(until) {
            return Err(self.refuse(format!("not applied yet: {}", until.subtract(&facts.executed))));
        }
        match channel(facts, name) {
            Some(found) if !is_applied(facts, found) => {
                Err(self
                    .refuse(format!("the relay log is not fully applied: {}", missing(facts, found, until))))
            }
            _ => Ok(()),
        }
    }
}

fn missing(facts: &ServerFacts, channel: &Channel, until: &GtidSet) -> String {
    let mut goal = until.clone();
    goal.merge(&channel.received);
    let rest = goal.subtract(&facts.executed);
    match rest.is_empty() {
        true => "the end of the relay log has not been reached".to_owned(),
        false => format!("{} transactions missing ({rest})", facts.executed.count_missing(&goal)),
    }
}
