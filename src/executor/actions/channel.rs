//! Starts, stops, delays and resets one replication channel.

use std::time::Duration;

use super::{
    apply, delay,
    receiver::{self, channel},
    sessions,
};
use crate::{
    core::{
        plan::applied::{has_delayed_relay_log, is_applied, start_would_lose},
        step::StepEnd,
    },
    executor::batch::{Run, done},
    model::{facts::Receiver, gtid::GtidSet, server::Flavor},
};

/// Interval between two reads of threads that are starting.
const LOOK_AFTER: Duration = Duration::from_millis(20);

/// Starts both threads and sees them run.
pub(super) async fn start(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let before = sessions::alone(run).await?;
    if let Some(found) = channel(&before, name)
        && has_delayed_relay_log(&before, found)
        && start_would_lose(run.flavor(), &before, found)
    {
        delay::check_can_resend(run, &found.source, &before, found).await?;
    }
    let mut facts = run.change_all(&[run.words()?.verb("START", "", name)]).await?;
    loop {
        let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
        if found.receiver == Receiver::Running && found.applier_running {
            return Ok(done(facts));
        }
        let errors = found.receiver_error.iter().chain(&found.applier_error);
        let errors: Vec<String> = errors.map(|(code, text)| format!("{text} ({code})")).collect();
        let stopped = found.receiver == Receiver::Stopped || !found.applier_running;
        if stopped && !errors.is_empty() || run.left() <= LOOK_AFTER * 2 {
            let why = if errors.is_empty() { "it is connecting".to_owned() } else { errors.join("; ") };
            return Err(run.unknown(format!("started, but it does not replicate: {why}")));
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.facts().await?;
    }
}

/// Stops both threads. MariaDB would delete at the next start what was received and not applied: that is applied first. A
/// delayed replica receives it again instead.
pub(super) async fn stop(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
    let would_lose = run.flavor() == Flavor::MariaDb && found.applier_running && !is_applied(&facts, found);
    if would_lose && !has_delayed_relay_log(&facts, found) {
        receiver::stop(run, name).await?;
        apply::drain(run, name, &GtidSet::empty(run.flavor())).await?;
    }
    Ok(done(run.change_all(&[run.words()?.verb("STOP", "", name)]).await?))
}

/// The co-primary took no writes: nothing that was received is worth keeping.
pub(super) async fn unpair(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    if channel(&facts, name).is_none() {
        run.note("there is no such channel");
        return Ok(done(facts));
    }
    let words = run.words()?;
    Ok(done(run.change_all(&[words.verb("STOP", "", name), words.reset_all(name)]).await?))
}

/// Threads that stand stay so.
pub(super) async fn delay(run: &mut Run<'_>, name: &str, seconds: u64) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
    // MySQL keeps the relay log over the change only while the receiver runs.
    let is_stopped_on_mysql = run.flavor() == Flavor::MySql && found.receiver == Receiver::Stopped;
    if has_delayed_relay_log(&facts, found)
        || is_stopped_on_mysql && found.by_gtid && !is_applied(&facts, found)
    {
        delay::check_can_resend(run, &found.source, &facts, found).await?;
    }
    let (words, change) = (run.words()?, delay::set_delay(run, name, seconds)?);
    // MariaDB changes only what stands still.
    let thread = if run.flavor() == Flavor::MySql { "SQL_THREAD" } else { "" };
    let ran = found.applier_running;
    let mut statements = vec![words.verb("STOP", thread, name), change];
    statements.extend(ran.then(|| words.verb("START", thread, name)));
    Ok(done(run.change_all(&statements).await?))
}

/// Throws the relay log away. What was acknowledged and not applied may be nowhere else: that is never thrown away.
pub(super) async fn receive_anew(run: &mut Run<'_>, name: &str) -> Result<(), StepEnd> {
    let mut facts = sessions::alone(run).await?;
    if facts.semi_sync.replica_enabled == Some(true) {
        let end = receiver::stop(run, name).await?;
        facts = end.facts().cloned().unwrap_or(facts);
    }
    let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
    if facts.semi_sync.replica_enabled == Some(true) && !is_applied(&facts, found) {
        receiver::start(run, name).await?;
        return Err(StepEnd::Refused {
            why: "it has acknowledged commits (semi-sync) that it has not applied, and they may be nowhere else".into(),
        });
    }
    let words = run.words()?;
    run.change_all(&[words.verb("STOP", "", name), words.reset(name)]).await?;
    Ok(())
}
