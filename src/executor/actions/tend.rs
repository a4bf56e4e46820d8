//! What an operator has done to a server that keeps its place.

use std::time::Duration;

use super::{
    apply, coordinates, fence, place, point, rebuild,
    receiver::{self, channel},
    semi_sync, sessions, skip,
};
use crate::{
    core::{
        plan::applied::is_applied,
        step::{Chore, StepEnd},
    },
    executor::batch::{Run, done},
    model::{facts::Receiver, gtid::GtidSet, server::Flavor},
    session::literal,
};

/// Between two looks at threads that are starting.
const LOOK_AFTER: Duration = Duration::from_millis(20);
/// Bound of the wait for running statements, seconds.
const LOCK_WAIT_S: u64 = 2;

pub(super) async fn tend(run: &mut Run<'_>, chore: &Chore) -> Result<StepEnd, StepEnd> {
    match chore {
        Chore::Replicate { channel, on: true } => start(run, channel).await,
        Chore::Replicate { channel, on: false } => stop(run, channel).await,
        Chore::ReadOnly { on: true } => fence::make_read_only(run, LOCK_WAIT_S).await,
        Chore::ReadOnly { on: false } => fence::make_writable(run, &GtidSet::empty(run.flavor())).await,
        Chore::Delay { channel, seconds } => delay(run, channel, *seconds).await,
        // LOCAL: else a replica would write it, with a GTID of its own.
        Chore::FlushLogs => Ok(done(run.change_all(&["FLUSH LOCAL BINARY LOGS".to_owned()]).await?)),
        Chore::PurgeLogs { before } => {
            let purge = format!("PURGE BINARY LOGS TO {}", literal(before));
            Ok(done(run.change_all(&[purge]).await?))
        }
        Chore::Skip { channel } => {
            skip::skip(run, channel).await?;
            start(run, channel).await
        }
        Chore::ReceiveAnew { channel } => {
            receive_anew(run, channel).await?;
            start(run, channel).await
        }
        Chore::Acknowledge { channel, on } => acknowledge(run, channel, *on).await,
        Chore::WaitForAcks { acks: 0 } => semi_sync::disable(run, semi_sync::Waiting::LetGo).await,
        Chore::WaitForAcks { acks } => semi_sync::enable(run, *acks).await,
        Chore::Pair { channel, options } => point::pair(run, channel, options).await,
        Chore::Mark { name } => place::mark(run, name).await,
        Chore::FindPlace { behind } => place::find(run, behind.as_ref()).await,
        Chore::Stand { channel } => coordinates::stand(run, channel).await,
        Chore::GoOn { channel, until: (file, position) } => {
            coordinates::go_on(run, channel, (file, *position)).await
        }
        Chore::PointAt { channel, options, file, position } => {
            point::point_at(run, channel, options, (file, *position)).await
        }
        Chore::RebuildWithout { channel, set } => {
            rebuild::without(run, channel, set).await?;
            start(run, channel).await
        }
        Chore::RenewAccount { channel, options } => point::renew_account(run, channel, options).await,
        Chore::Unpair { channel } => unpair(run, channel).await,
        Chore::CommitEmpty { set } => skip::commit_empty(run, set).await,
    }
}

/// Starts both threads and sees them run.
async fn start(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    sessions::alone(run).await?;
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

/// Stops both threads. MariaDB would delete at the next start what was received and not applied: that is applied first.
async fn stop(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
    if run.flavor() == Flavor::MariaDb && found.applier_running && !is_applied(&facts, found) {
        receiver::stop(run, name).await?;
        apply::drain(run, name, &GtidSet::empty(run.flavor())).await?;
    }
    Ok(done(run.change_all(&[run.words()?.verb("STOP", "", name)]).await?))
}

/// The co-primary took no writes: nothing that was received is worth keeping.
async fn unpair(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    if channel(&facts, name).is_none() {
        run.note("there is no such channel");
        return Ok(done(facts));
    }
    let words = run.words()?;
    Ok(done(run.change_all(&[words.verb("STOP", "", name), words.reset_all(name)]).await?))
}

/// Threads that stand stay so.
async fn delay(run: &mut Run<'_>, name: &str, seconds: u64) -> Result<StepEnd, StepEnd> {
    let facts = sessions::alone(run).await?;
    let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
    let (words, version) = (run.words()?, run.profile()?.version);
    let channel = literal(name);
    let change = match run.flavor() {
        Flavor::MySql if version.at_least((8, 0, 23)) => {
            format!("CHANGE REPLICATION SOURCE TO SOURCE_DELAY={seconds} FOR CHANNEL {channel}")
        }
        Flavor::MySql => format!("CHANGE MASTER TO MASTER_DELAY={seconds} FOR CHANNEL {channel}"),
        Flavor::MariaDb => format!("CHANGE MASTER {channel} TO MASTER_DELAY={seconds}"),
    };
    // MariaDB changes only what stands still.
    let thread = if run.flavor() == Flavor::MySql { "SQL_THREAD" } else { "" };
    let ran = found.applier_running;
    let mut statements = vec![words.verb("STOP", thread, name), change];
    statements.extend(ran.then(|| words.verb("START", thread, name)));
    Ok(done(run.change_all(&statements).await?))
}

/// Throws the relay log away. What was acknowledged and not applied may be nowhere else: that is never thrown away.
async fn receive_anew(run: &mut Run<'_>, name: &str) -> Result<(), StepEnd> {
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

/// Takes effect when the receiver connects anew.
async fn acknowledge(run: &mut Run<'_>, name: &str, on: bool) -> Result<StepEnd, StepEnd> {
    let mut profile = run.profile()?;
    if profile.semi_replica.is_none() {
        profile = run.renewed_profile().await?;
    }
    let Some(names) = profile.semi_replica else {
        if !on {
            run.note("no semi-sync replica plug-in is loaded");
            return Ok(done(run.facts().await?));
        }
        return Err(run.refuse(
            "the semi-sync replica plug-in is not loaded: INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'; where the server \
             answers 1290 it is a replica: set its super_read_only off for that moment",
        ));
    };
    let facts = sessions::alone(run).await?;
    let received = channel(&facts, name).is_some_and(|found| found.receiver != Receiver::Stopped);
    let switch = format!("SET GLOBAL {}_enabled={}", names.replica(), if on { "ON" } else { "OFF" });
    if !received {
        return Ok(done(run.change_all(&[switch]).await?));
    }
    receiver::stop(run, name).await?;
    run.change_all(&[switch]).await?;
    receiver::start(run, name).await?;
    let mut facts = run.facts().await?;
    while channel(&facts, name).is_none_or(|found| found.receiver != Receiver::Running) {
        if run.left() <= LOOK_AFTER * 2 {
            return Err(run.unknown("switched, but its receiver is not connected yet".to_owned()));
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.facts().await?;
    }
    Ok(done(facts))
}
