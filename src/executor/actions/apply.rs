//! Waits for the applier, and removes a channel once its relay log is applied.

use std::time::Duration;

use tokio::time::Instant;

use super::{applier, point::change, receiver::channel, semi_sync};
use crate::batch::{BatchError, StepRun, done};
use quorate_core::{
    mutant::{Mutant, is_injected},
    plan::applied::{CLOSED_PORT, is_applied, is_closed, start_would_lose},
    step::StepEnd,
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::literal;

/// The longest single wait on the server. An applier that stops with an error is noticed within this time.
const MAX_SERVER_WAIT: Duration = Duration::from_millis(250);
/// Polling interval for conditions that the server cannot wait for.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a drain waits for a lock that blocks writes before reporting it. Most such locks are short, but
/// the caller may have a better candidate.
const LOCK_GRACE: Duration = Duration::from_millis(500);
/// How long a promotion waits for the rollback of an incomplete transaction.
const ROLLBACK_WAIT: Duration = Duration::from_secs(4);
/// Errors after which removing a channel is postponed: the instance is locked for backup, so the applier
/// cannot be stopped (MySQL); a lock wait timed out; the account lacks the RELOAD privilege.
const POSTPONE_REMOVAL_ERRORS: [u16; 3] = [3857, 1205, 1227];
/// Time reserved before the deadline for the last response, so that the result is known and the session
/// survives.
const RESERVE: Duration = Duration::from_millis(50);

/// Waits until the relay log is applied and the executed set contains `until`, then briefly for any lock that
/// blocks writes. A remaining lock is reported but does not fail the step.
///
/// The result is *unknown* on timeout, with the applier still running, and *refused* if the applier cannot
/// continue.
pub(super) async fn drain(run: &mut StepRun<'_>, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
    let mut end = apply_all(run, name, until).await?;
    let grace_end = Instant::now() + LOCK_GRACE;
    while run.writes_would_block() && Instant::now() < grace_end && run.time_left() > RESERVE {
        run.sleep(POLL_INTERVAL).await;
        end = done(run.facts().await?);
    }
    Ok(end)
}

async fn apply_all(run: &mut StepRun<'_>, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
    let syntax = run.syntax()?;
    let mut facts = run.facts().await?;
    let mut started = false;
    loop {
        let Some(channel) = channel(&facts, name) else {
            return match facts.executed.contains(until) {
                true => Ok(done(facts)),
                false => Err(run.refuse(format!(
                    "the replication channel does not exist, and {} is missing",
                    until.subtract(&facts.executed)
                ))),
            };
        };
        if facts.executed.contains(until) && is_applied(&facts, channel) {
            return Ok(done(facts));
        }
        if !channel.applier_running {
            check_can_start_applier(run, &facts, channel, started)?;
            started = true;
            facts = run.change_all(&[syntax.control("START", "SQL_THREAD", name)]).await?;
            continue;
        }
        let Some(wait_time) = next_wait(run) else {
            return Err(run.unknown(format!("still applying: {}", describe_missing(&facts, channel, until))));
        };
        release_if_waiting(run, &facts).await?;
        let mut goal = until.clone();
        goal.merge(&channel.received);
        if facts.executed.contains(&goal.position()) {
            // The GTIDs are executed but the relay log is not at its end, so the wait would return at once
            // and spin.
            run.sleep(POLL_INTERVAL).await;
        }
        facts = wait_for(run, &goal, wait_time).await?;
    }
}

/// Starts a stopped applier and waits until it has applied `received`. This detects an applier that fails
/// again while the receiver is still running. With both threads stopped, MariaDB would delete the remaining
/// relay log at the next start.
pub(super) async fn start_applier(
    run: &mut StepRun<'_>,
    name: &str,
    received: &GtidSet,
) -> Result<ServerFacts, StepEnd> {
    let syntax = run.syntax()?;
    let mut facts = run.change_all(&[syntax.control("START", "SQL_THREAD", name)]).await?;
    loop {
        let Some(channel) = channel(&facts, name) else {
            return Err(run.unknown("the replication channel no longer exists".to_owned()));
        };
        if !channel.applier_running {
            let why = channel.applier_error.as_ref().map(|(code, text)| format!(": {text} ({code})"));
            return Err(run.refuse(format!("the SQL thread stopped again{}", why.unwrap_or_default())));
        }
        if facts.executed.contains(received) {
            return Ok(facts);
        }
        let Some(wait_time) = next_wait(run) else {
            return Err(
                run.unknown(format!("still applying: {}", describe_missing(&facts, channel, received)))
            );
        };
        release_if_waiting(run, &facts).await?;
        facts = wait_for(run, received, wait_time).await?;
    }
}

/// Releases an applier that waits for a semi-sync acknowledgement, which nothing else does while a recovery
/// runs.
pub(super) async fn release_if_waiting(run: &mut StepRun<'_>, facts: &ServerFacts) -> Result<(), StepEnd> {
    match facts.semi_sync.source_waiting > Some(0) {
        true => semi_sync::release_applier(run).await,
        false => Ok(()),
    }
}

/// Returns the duration of the next wait on the server, or `None` if the deadline is too close.
fn next_wait(run: &StepRun<'_>) -> Option<Duration> {
    run.time_left()
        .checked_sub(RESERVE)
        .map(|left| left.min(MAX_SERVER_WAIT))
        .filter(|slice| !slice.is_zero())
}

/// Refuses the step if starting the applier would be useless or would lose relay log.
fn check_can_start_applier(
    run: &StepRun<'_>,
    facts: &ServerFacts,
    channel: &Channel,
    started: bool,
) -> Result<(), StepEnd> {
    if start_would_lose(run.flavor(), facts, channel) {
        return Err(run.refuse(
            "both replication threads are stopped with unapplied relay log, which MariaDB would \
             delete when they start",
        ));
    }
    match &channel.applier_error {
        // This step started the applier, and it has stopped again.
        Some((code, text)) if started => {
            Err(StepEnd::Refused { why: format!("the SQL thread stopped: {text} ({code})") })
        }
        _ => Ok(()),
    }
}

fn describe_missing(facts: &ServerFacts, channel: &Channel, until: &GtidSet) -> String {
    let mut goal = until.clone();
    goal.merge(&channel.received);
    let rest = goal.subtract(&facts.executed);
    match rest.is_empty() {
        true => "the end of the relay log has not been reached".to_owned(),
        false => format!("{} transactions missing ({rest})", facts.executed.count_missing(&goal)),
    }
}

/// Waits until the server has executed `goal`, at most for `timeout`, and returns its facts.
///
/// MySQL 5.7 rounds the timeout down to whole seconds and so may return early, as does MariaDB while it overstates
/// its position. The rest of the time is then spent polling.
pub(super) async fn wait_for(
    run: &mut StepRun<'_>,
    goal: &GtidSet,
    timeout: Duration,
) -> Result<ServerFacts, StepEnd> {
    let until = Instant::now() + timeout;
    let remaining = || until.saturating_duration_since(Instant::now());
    loop {
        let facts = run.read_after(&[wait_statement(goal, remaining())]).await?;
        let has_waited = run.flavor() == Flavor::MariaDb
            && (!facts.may_overstate_position() || facts.executed.contains(&facts.executed_or_received()));
        if has_waited || facts.executed.contains(goal) || remaining() <= POLL_INTERVAL {
            return Ok(facts);
        }
        run.sleep(POLL_INTERVAL).await;
    }
}

/// Returns a statement that waits on the server for `goal`, at most for `timeout`.
fn wait_statement(goal: &GtidSet, timeout: Duration) -> String {
    // On MySQL, a timeout of zero means no timeout.
    let seconds = timeout.as_secs_f64().max(0.001);
    match goal {
        GtidSet::MySql(set) => {
            format!("SELECT WAIT_FOR_EXECUTED_GTID_SET({},{seconds:.3})", literal(&set.to_string()))
        }
        // The function takes one position per domain and compares it with the applier's position.
        GtidSet::MariaDb(set) => {
            format!("SELECT MASTER_GTID_WAIT({},{seconds:.3})", literal(&set.position().to_string()))
        }
    }
}

/// Stops both threads and removes the channel. It verifies that the relay log is applied before stopping
/// anything, and again after stopping the receiver, because transactions that arrived in between would
/// otherwise be lost.
///
/// The step also succeeds if only the removal is blocked: by a backup's lock on MySQL, by a missing grant, or
/// by an applier that is inside an incomplete transaction, which it can never commit. The server receives nothing
/// more and may be made writable. The reported facts then still include the channel.
pub(super) async fn detach(run: &mut StepRun<'_>, name: &str, until: &GtidSet) -> Result<StepEnd, StepEnd> {
    let syntax = run.syntax()?;
    let mut facts = run.watch_applier().facts().await?;
    check_applied(run, &facts, name, until)?;
    let is_incomplete = |run: &StepRun<'_>, facts: &ServerFacts| {
        channel(facts, name).is_some_and(|found| applier::is_in_incomplete_transaction(run, facts, found))
    };
    if let Some(receiver) =
        channel(&facts, name).map(|found| found.receiver).filter(|r| *r != Receiver::Stopped)
    {
        facts = run.change_all(&[syntax.control("STOP", "IO_THREAD", name)]).await?;
        check_applied(run, &facts, name, until)?;
        if receiver == Receiver::Running && is_incomplete(run, &facts) {
            run.change_all(&[syntax.control("START", "IO_THREAD", name)]).await?;
            return Err(run.refuse("it is still receiving a transaction"));
        }
    }
    if is_incomplete(run, &facts)
        && let Some(why) = discard_incomplete_transaction(run, name, &facts).await?
    {
        return postpone_removal(run, name, &why).await;
    }
    if channel(&facts, name).is_none() {
        if is_injected(Mutant::StepRerunNotIdempotent) {
            return Err(run.refuse("the replication channel does not exist"));
        }
        run.note("the replication channel does not exist");
        return Ok(done(facts));
    }
    match run.change(&[syntax.control("STOP", "", name), syntax.reset_all(name)]).await {
        Ok(after) if channel(&after, name).is_none() => Ok(done(after)),
        Ok(_) => Err(run.unknown("the replication channel still exists after it was reset".to_owned())),
        Err(BatchError::Statement(_, error))
            if error.code().is_some_and(|code| POSTPONE_REMOVAL_ERRORS.contains(&code)) =>
        {
            let facts = run.facts().await?;
            check_applied(run, &facts, name, until)?;
            postpone_removal(run, name, &error.to_string()).await
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Closes a channel that cannot be removed yet. After a crash it would otherwise fetch the old primary's last
/// transactions, and apply them on top of later writes. Only MySQL allows that beside a running applier, and a new port
/// would cost a channel without GTIDs its position.
async fn postpone_removal(run: &mut StepRun<'_>, name: &str, why: &str) -> Result<StepEnd, StepEnd> {
    let mut facts = run.facts().await?;
    let is_open = channel(&facts, name).is_some_and(|found| found.by_gtid && !is_closed(found));
    if is_open && run.flavor() == Flavor::MySql {
        let profile = run.profile()?;
        let port = format!("{}_PORT={CLOSED_PORT}", change::option_prefix(&profile));
        match run.change(&[change::statement(&profile, name, &[port])]).await {
            Ok(after) => facts = after,
            Err(BatchError::Statement(_, error)) => {
                run.note(format!("the channel could not be closed: {error}"))
            }
            Err(failure) => return Err(run.fail(failure)),
        }
    }
    run.note(format!("the IO thread is stopped, but the channel could not be removed yet: {why}"));
    Ok(done(facts))
}

/// Stops an applier that is inside an incomplete transaction. Returns why it is still running, if it is.
///
/// Clients are waiting for the promotion of a read-only server, so that waits only briefly. But a channel that remains
/// would fetch the whole transaction after a crash, and apply it on top of later writes.
async fn discard_incomplete_transaction(
    run: &mut StepRun<'_>,
    name: &str,
    facts: &ServerFacts,
) -> Result<Option<String>, StepEnd> {
    if facts.read_only {
        let was_killed = applier::kill(run, facts).await?;
        let until = Instant::now() + ROLLBACK_WAIT.min(run.time_left() / 2);
        while was_killed && Instant::now() < until {
            if channel(&run.facts().await?, name).is_none_or(|found| !found.applier_running) {
                return Ok(None);
            }
            run.sleep(POLL_INTERVAL * 4).await;
        }
        let why = "the SQL thread is discarding a transaction that the old source sent only in part. Its changes \
                   to non-transactional tables, if it has any, remain";
        return Ok(Some(why.to_owned()));
    }
    Ok(applier::prepare_removal(run, name, facts)
        .await
        .err()
        .and_then(|end| end.failure().map(str::to_owned)))
}

fn check_applied(run: &StepRun<'_>, facts: &ServerFacts, name: &str, until: &GtidSet) -> Result<(), StepEnd> {
    if !facts.executed.contains(until) {
        return Err(run
            .refuse(format!("these transactions are not applied yet: {}", until.subtract(&facts.executed))));
    }
    match channel(facts, name) {
        Some(found) if !is_applied(facts, found) => Err(run.refuse(format!(
            "the relay log is not fully applied: {}",
            describe_missing(facts, found, until)
        ))),
        _ => Ok(()),
    }
}
