//! Pointing a server at a source.

pub(super) mod change;

use std::time::Duration;

use self::change::Given;
use super::{
    apply, delay,
    receiver::{Words, channel},
    sessions,
};
use crate::{
    core::{
        plan::applied::{has_delayed_relay_log, is_applied, start_would_lose},
        step::{SourceOptions, StepEnd},
    },
    executor::batch::{Run, done},
    model::{
        facts::{Channel, Receiver, ServerFacts},
        gtid::GtidSet,
        server::Flavor,
    },
    session::{Profile, literal},
};

/// First pause between two looks at a receiver that is connecting; doubles up to the second.
const LOOK_AFTER: Duration = Duration::from_millis(5);
const LOOK_AFTER_MAX: Duration = Duration::from_millis(100);

/// Points `name` at `options.source` by GTID and starts both threads.
pub(super) async fn point(
    run: &mut Run<'_>,
    name: &str,
    options: &SourceOptions,
    semi_sync: Option<bool>,
    wait: bool,
) -> Result<StepEnd, StepEnd> {
    let mut profile = run.profile()?;
    if semi_sync == Some(true) && profile.semi_replica.is_none() {
        profile = run.renewed_profile().await?;
    }
    if semi_sync == Some(true) && profile.semi_replica.is_none() {
        return Err(run.refuse("the semi-sync replica plug-in is not loaded"));
    }
    let words = run.words()?;
    // A stop that another node had sent, or another source, would land behind what is done here.
    let mut facts = sessions::alone(run).await?;
    let mut given = Given::choose(run.options.clone(), run.target(), options, channel(&facts, name)).await;
    let already = channel(&facts, name)
        .is_some_and(|channel| is_pointed(&facts, channel, options, semi_sync) && given.suits(channel));
    if already {
        run.note("it follows that source already");
        return Ok(done(facts));
    }
    if let Some(why) = given.forbidden() {
        return Err(run.refuse(why));
    }
    facts = make_read_only(run, facts).await?;
    match channel(&facts, name).filter(|found| has_delayed_relay_log(&facts, found)) {
        Some(found) if found.source == options.source && found.applier_running => {
            // Restarting only the receiver keeps the relay log, also where the source is dead.
            let mut statements = vec![words.verb("STOP", "IO_THREAD", name)];
            statements.extend(semi_sync_replica(&profile, semi_sync));
            statements.push(words.verb("START", "IO_THREAD", name));
            facts = run.change_all(&statements).await?;
            return Ok(done(if wait { wait_connected(run, name, facts, &mut given).await? } else { facts }));
        }
        Some(found) => {
            delay::check_can_resend(run, &options.source, &facts, found).await?;
            run.note(format!(
                "it keeps its delay of {} s, and receives again what is not due yet",
                found.delay_s
            ));
        }
        None => facts = settle_relay_log(run, &words, name, facts).await?,
    }

    let before = channel(&facts, name);
    // A running applier keeps its relay log over CHANGE (MySQL 8.4 manual, 15.4.2.2); SOURCE_AUTO_POSITION may be
    // given only while it is stopped, and need not be where it is on.
    let keep_applier =
        run.flavor() == Flavor::MySql && before.is_some_and(|c| c.by_gtid && c.applier_running);
    let mut statements = Vec::new();
    if before.is_some() {
        statements.push(words.verb("STOP", if keep_applier { "IO_THREAD" } else { "" }, name));
    }
    statements.extend(semi_sync_replica(&profile, semi_sync));
    statements.extend(gtid_slave_pos(run.flavor(), options, &facts));
    statements.push(given.change(&profile, name, keep_applier));
    statements.extend(transactions_writable(run));
    statements.push(words.verb("START", "", name));
    facts = run.change_all(&statements).await?;
    if wait {
        facts = wait_connected(run, name, facts, &mut given).await?;
    }
    // An acker is counted at its source, and a failover waits for it.
    if wait && semi_sync != Some(true) {
        facts = wait_served(run, name, facts, &mut given).await?;
    }
    if facts.offline_mode == Some(true) && facts.super_read_only == Some(true) {
        // A fence left it on; as a read-only replica the server may be seen again.
        facts = run.change_all(&["SET GLOBAL offline_mode=OFF".to_owned()]).await?;
        run.note("switched offline_mode off");
    }
    Ok(done(facts))
}

/// Lets a primary replicate from its co-primary, too. It goes on to take writes.
pub(super) async fn pair(run: &mut Run<'_>, name: &str, options: &SourceOptions) -> Result<StepEnd, StepEnd> {
    let (profile, words) = (run.profile()?, run.words()?);
    let facts = sessions::alone(run).await?;
    let before = channel(&facts, name);
    if let Some(other) = before.filter(|found| found.source != options.source) {
        return Err(run.refuse(format!("it replicates from {} already", other.source)));
    }
    if before.is_some_and(|found| found.receiver == Receiver::Running && found.applier_running) {
        run.note("it follows that source already");
        return Ok(done(facts));
    }
    let mut given = Given::choose(run.options.clone(), run.target(), options, before).await;
    if let Some(why) = given.forbidden() {
        return Err(run.refuse(why));
    }
    let mut statements = Vec::new();
    statements.extend(before.map(|_| words.verb("STOP", "", name)));
    // MariaDB asks for what follows this place. It may be no earlier than what it has written.
    let place = "SET GLOBAL gtid_slave_pos=@@GLOBAL.gtid_binlog_pos".to_owned();
    statements.extend((run.flavor() == Flavor::MariaDb).then_some(place));
    statements.extend([given.change(&profile, name, false), words.verb("START", "", name)]);
    let mut facts = run.change_all(&statements).await?;
    loop {
        let ended = wait_connected(run, name, facts, &mut given).await;
        // The co-primary has not come so far yet: it is a moment behind.
        let is_ahead = matches!(&ended, Err(StepEnd::Unknown { why }) if why.contains("(1236)"));
        if !is_ahead || run.flavor() != Flavor::MariaDb || run.left() <= LOOK_AFTER_MAX {
            return Ok(done(ended?));
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.change_all(&[words.verb("START", "IO_THREAD", name)]).await?;
    }
}

/// Points a stopped replica that replicates by file and position at a place of another source.
pub(super) async fn point_at(
    run: &mut Run<'_>,
    name: &str,
    options: &SourceOptions,
    place: (&str, u64),
) -> Result<StepEnd, StepEnd> {
    let (profile, words) = (run.profile()?, run.words()?);
    let facts = sessions::alone(run).await?;
    let before = channel(&facts, name);
    if before.is_some_and(|found| found.receiver != Receiver::Stopped || found.applier_running) {
        return Err(run.refuse("it replicates: where it stands would change"));
    }
    let mut given = Given::choose(run.options.clone(), run.target(), options, before).await;
    if let Some(why) = given.forbidden() {
        return Err(run.refuse(why));
    }
    let statements = [given.change_to(&profile, name, place), words.verb("START", "", name)];
    let facts = run.change_all(&statements).await?;
    Ok(done(wait_connected(run, name, facts, &mut given).await?))
}

/// Gives a channel the account of this node's file. Threads that stand stay so.
pub(super) async fn renew_account(
    run: &mut Run<'_>,
    name: &str,
    options: &SourceOptions,
) -> Result<StepEnd, StepEnd> {
    let (profile, words) = (run.profile()?, run.words()?);
    let facts = sessions::alone(run).await?;
    let Some(before) = channel(&facts, name).cloned() else {
        return Err(run.refuse("there is no such channel"));
    };
    let mut given = Given::choose(run.options.clone(), run.target(), options, Some(&before)).await;
    if !given.renew().await {
        return Err(run.refuse(format!("{} does not let the account of this node's file in", options.source)));
    }
    if !before.applier_running && !is_applied(&facts, &before) {
        return Err(run.refuse("its applier stands before relay log, which the change would delete"));
    }
    match has_delayed_relay_log(&facts, &before) {
        true => delay::check_can_resend(run, &options.source, &facts, &before).await?,
        false => drop(settle_relay_log(run, &words, name, facts).await?),
    }
    // MariaDB changes only what stands still.
    let thread = if run.flavor() == Flavor::MySql { "IO_THREAD" } else { "" };
    // A receiver that gave up on the old account is wanted to run.
    let receives = before.receiver != Receiver::Stopped || before.receiver_error.is_some();
    let mut statements = vec![words.verb("STOP", thread, name), given.correct(&profile, name)];
    statements.extend(before.applier_running.then(|| words.verb("START", "SQL_THREAD", name)));
    statements.extend(receives.then(|| words.verb("START", "IO_THREAD", name)));
    let facts = run.change_all(&statements).await?;
    Ok(done(if receives { wait_connected(run, name, facts, &mut given).await? } else { facts }))
}

/// Whether nothing needs doing. A running receiver proves that the credentials fit.
fn is_pointed(
    facts: &ServerFacts,
    channel: &Channel,
    options: &SourceOptions,
    semi_sync: Option<bool>,
) -> bool {
    let read_only = facts.read_only && facts.super_read_only != Some(false);
    channel.source == options.source
        && channel.by_gtid
        && channel.receiver == Receiver::Running
        && channel.applier_running
        && channel.heartbeat_period_ms.is_none_or(|period| period == options.heartbeat_ms)
        && read_only
        && facts.offline_mode != Some(true)
        && semi_sync.is_none_or(|on| facts.semi_sync.replica_enabled == Some(on))
        && semi_sync.is_none_or(|on| facts.semi_sync.replica_status.is_none_or(|status| status == on))
}

/// Read-only first: a client must not write to a replica for a moment.
async fn make_read_only(run: &mut Run<'_>, facts: ServerFacts) -> Result<ServerFacts, StepEnd> {
    let statement = match run.flavor() {
        Flavor::MySql if facts.super_read_only != Some(true) => "SET GLOBAL super_read_only=ON",
        Flavor::MariaDb if !facts.read_only => "SET GLOBAL read_only=ON",
        _ => return Ok(facts),
    };
    run.change_all(&[statement.to_owned()]).await
}

/// CHANGE deletes the relay log when both threads are stopped: what was received is applied first, or kept.
async fn settle_relay_log(
    run: &mut Run<'_>,
    words: &Words,
    name: &str,
    facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let Some(found) = channel(&facts, name) else { return Ok(facts) };
    let keeps = run.flavor() == Flavor::MySql && found.by_gtid && found.applier_running;
    if keeps || (found.receiver == Receiver::Stopped && is_applied(&facts, found)) {
        return Ok(facts);
    }
    if start_would_lose(run.flavor(), &facts, found) {
        return Err(
            run.refuse("both threads are stopped while relay log is not applied: MariaDB would delete it")
        );
    }
    let mut statements = Vec::new();
    let stopped = !found.applier_running && !is_applied(&facts, found);
    let facts = match run.flavor() {
        // Never both: an applier that stops again leaves the receiver as it was.
        Flavor::MariaDb if stopped => {
            let received = found.received.clone();
            apply::start_applier(run, name, &received).await?
        }
        Flavor::MySql if stopped => {
            statements.push(words.verb("START", "SQL_THREAD", name));
            facts
        }
        _ => facts,
    };
    let receives = channel(&facts, name).is_some_and(|found| found.receiver != Receiver::Stopped);
    if receives {
        statements.push(words.verb("STOP", "IO_THREAD", name));
    }
    let facts = match statements.is_empty() {
        true => facts,
        false => run.change_all(&statements).await?,
    };
    let Some(found) = channel(&facts, name) else { return Ok(facts) };
    if is_applied(&facts, found) || (run.flavor() == Flavor::MySql && found.applier_running && found.by_gtid)
    {
        return Ok(facts);
    }
    match apply::drain(run, name, &GtidSet::empty(run.flavor())).await {
        Ok(StepEnd::Done(report)) => {
            report.facts.map(|facts| *facts).ok_or_else(|| run.unknown("no facts".to_owned()))
        }
        Ok(other) | Err(other) => {
            if receives && run.flavor() == Flavor::MySql {
                // It is not pointed: it receives as it did. MariaDB would delete what the stopped applier has left.
                let _ = run.change_all(&[words.verb("START", "IO_THREAD", name)]).await;
            }
            Err(other)
        }
    }
}

/// MySQL's replication threads take the global default when they start, and could not write what they receive.
fn transactions_writable(run: &mut Run<'_>) -> Option<String> {
    let known = run.options.channels.known.of(&run.target().address)?;
    let is_off = known.flavor == Flavor::MariaDb || known.setting("transaction_read_only") != Some("ON");
    if is_off {
        return None;
    }
    run.note("switched its global transaction_read_only off: it would stop replication");
    Some("SET GLOBAL transaction_read_only=OFF".to_owned())
}

fn semi_sync_replica(profile: &Profile, semi_sync: Option<bool>) -> Option<String> {
    let (names, on) = profile.semi_replica.zip(semi_sync)?;
    // Takes effect when the receiver connects anew (MySQL 8.4 manual, 19.4.10.2).
    Some(format!("SET GLOBAL {}_enabled={}", names.replica(), if on { "ON" } else { "OFF" }))
}

/// A former primary has an empty or stale position, and would fetch everything again. It goes on from what it holds, by `facts`: it
/// is read-only, its receiver stands, and all that it received is applied. What it was read to hold when it was judged may be
/// less: its applier may have worked since.
fn gtid_slave_pos(flavor: Flavor, options: &SourceOptions, facts: &ServerFacts) -> Option<String> {
    options.gtid_slave_pos.as_ref().filter(|_| flavor == Flavor::MariaDb)?;
    let position = facts.executed.position().to_string();
    Some(format!("SET GLOBAL gtid_slave_pos={}", literal(&position)))
}

/// Waits until the receiver is connected. One that stopped for good, or does not connect in time, is *unknown*: the
/// server is pointed and goes on trying.
async fn wait_connected(
    run: &mut Run<'_>,
    name: &str,
    mut facts: ServerFacts,
    given: &mut Given,
) -> Result<ServerFacts, StepEnd> {
    let mut pause = LOOK_AFTER;
    loop {
        let Some(found) = channel(&facts, name) else {
            return Err(run.unknown("the channel is gone".to_owned()));
        };
        let error = found.receiver_error.clone().filter(|_| found.receiver != Receiver::Running);
        if let Some((code, _)) = &error
            && let Some(note) = given.instead(*code).await
        {
            run.note(note);
            let (profile, words) = (run.profile()?, run.words()?);
            // MariaDB changes only what stands still; all was applied before it was pointed, and nothing was received since. On MySQL
            // the applier may have relay log left, and goes on.
            let thread = if profile.flavor == Flavor::MySql { "IO_THREAD" } else { "" };
            let correct = given.correct(&profile, name);
            let statements = [words.verb("STOP", thread, name), correct, words.verb("START", thread, name)];
            facts = run.change_all(&statements).await?;
            continue;
        }
        let error = error.map(|(code, text)| format!("{text} ({code})"));
        match found.receiver {
            Receiver::Running => return Ok(facts),
            Receiver::Stopped if error.is_some() => {
                return Err(
                    run.unknown(format!("pointed, but the receiver stopped: {}", error.unwrap_or_default()))
                );
            }
            _ if run.left() <= pause => {
                let why = error.unwrap_or_else(|| "it is connecting".to_owned());
                return Err(run.unknown(format!("pointed, but the receiver is not connected: {why}")));
            }
            _ => tokio::time::sleep(pause).await,
        }
        pause = (pause * 2).min(LOOK_AFTER_MAX);
        facts = run.facts().await?;
    }
}

/// MariaDB's receiver says that it runs a moment before its source has answered, and the answer may be that what it asks for is purged.
/// One that is served knows the name of a binlog.
async fn wait_served(
    run: &mut Run<'_>,
    name: &str,
    mut facts: ServerFacts,
    given: &mut Given,
) -> Result<ServerFacts, StepEnd> {
    let is_unanswered = |found: &Channel| found.read_position.0.is_empty();
    let mut pause = LOOK_AFTER;
    while run.flavor() == Flavor::MariaDb
        && channel(&facts, name).is_some_and(is_unanswered)
        && pause < LOOK_AFTER_MAX.min(run.left())
    {
        tokio::time::sleep(pause).await;
        pause *= 2;
        let now = run.facts().await?;
        facts = wait_connected(run, name, now, given).await?;
    }
    Ok(facts)
}
