//! Applies a delayed replica's relay log ahead of time, and gives the replica its delay back.
//!
//! Both flavours delete the relay log when the delay of a stopped channel is changed, and MariaDB also when a
//! GTID channel is started with both threads stopped. They keep it if the statement names the applier's
//! position in the relay log, which is only allowed for a channel that replicates by binlog coordinates. The
//! channel goes back to GTID once the relay log is applied.

use std::time::Duration;

use super::{
    applier,
    apply::{release_if_waiting, wait_for},
    point::change,
    receiver::channel,
    sessions, source,
};
use crate::batch::{StepRun, done};
use quorate_core::{
    plan::applied::{can_resend, start_would_lose},
    step::StepEnd,
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::literal;

/// How long one step waits on the server for the applier.
const WAIT: Duration = Duration::from_millis(500);

/// Runs the applier without its delay and waits briefly for it to reach `until`. The reported facts show its
/// progress.
pub(super) async fn apply_relay_log(
    run: &mut StepRun<'_>,
    name: &str,
    until: &GtidSet,
) -> Result<StepEnd, StepEnd> {
    let facts = run.watch_applier().facts().await?;
    if facts.executed.contains(until) {
        return Ok(done(facts));
    }
    let Some(found) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if let Some((code, text)) = found.applier_error.as_ref().filter(|_| !found.applier_running) {
        return Err(run.refuse(format!("the SQL thread stopped: {text} ({code})")));
    }
    release_if_waiting(run, &facts).await?;
    let syntax = run.syntax()?;
    // The applier must be stopped again to restore the delay, so it must not enter an incomplete transaction.
    let incomplete = applier::incomplete_gtid(run, &facts, found);
    let start = match found.delay_s > 0 && found.receiver == Receiver::Stopped && !incomplete.is_empty() {
        true => {
            let thread = format!("SQL_THREAD UNTIL SQL_BEFORE_GTIDS={}", literal(&incomplete.to_string()));
            syntax.control("START", &thread, name)
        }
        false => syntax.control("START", "SQL_THREAD", name),
    };
    if found.delay_s > 0 || start_would_lose(run.flavor(), &facts, found) {
        if run.flavor() == Flavor::MariaDb {
            check_one_relay_log_position(run, &facts).await?;
        }
        applier::prepare_stop(run, name, &facts).await?;
        let change = stop_and_keep_relay_log(run, found, 0).await?;
        run.change_all(&[change, start]).await?;
        if found.delay_s > 0 {
            run.note(format!("suspended its replication delay of {} s", found.delay_s));
        }
    } else if !found.applier_running {
        run.change_all(&[start]).await?;
    }
    let facts = wait_for(run, until, WAIT.min(run.time_left() / 2)).await?;
    if !facts.executed.contains(until) {
        run.note("still applying");
    }
    Ok(done(facts))
}

/// Undoes [`apply_relay_log`]'s changes to the channel. The relay log is kept if it is not applied yet.
pub(super) async fn restore(run: &mut StepRun<'_>, name: &str, seconds: u64) -> Result<StepEnd, StepEnd> {
    let mut facts = sessions::kill_stale_sessions(run).await?;
    let Some(found) = channel(&facts, name).cloned() else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if found.delay_s == seconds && found.by_gtid {
        return Ok(done(facts));
    }
    if found.applier_running && found.delay_s == 0 && !facts.executed.contains(&found.received) {
        facts = wait_for(run, &found.received, run.time_left() / 2).await?;
    }
    applier::prepare_stop(run, name, &facts).await?;
    let syntax = run.syntax()?;
    let mut statements = Vec::new();
    // If the receiver is connected, the source can send the relay log again, but only from the position that it is given.
    let is_sent_again = found.receiver == Receiver::Running && !facts.may_overstate_position();
    if facts.executed.contains(&found.received) || is_sent_again {
        let change = format!("{}, {}", delay_option(run, seconds)?, gtid_option(run, true)?);
        statements.extend([syntax.control("STOP", "", name), change_statement(run, &found, &change)?]);
    } else {
        statements.push(stop_and_keep_relay_log(run, &found, seconds).await?);
        run.note(
            "it replicates by binlog coordinates, because going back to GTID would delete its relay log",
        );
    }
    statements
        .extend((found.receiver != Receiver::Stopped).then(|| syntax.control("START", "IO_THREAD", name)));
    statements.push(syntax.control("START", "SQL_THREAD", name));
    let facts = run.change_all(&statements).await?;
    run.note(format!("restored its replication delay of {seconds} s"));
    Ok(done(facts))
}

/// Returns the statement that sets a channel's delay.
pub(super) fn set_delay(run: &StepRun<'_>, channel: &Channel, seconds: u64) -> Result<String, StepEnd> {
    change_statement(run, channel, &delay_option(run, seconds)?)
}

fn change_statement(run: &StepRun<'_>, channel: &Channel, options: &str) -> Result<String, StepEnd> {
    let (profile, options) = (run.profile()?, vec![options.to_owned()]);
    Ok(change::partial_statement(&profile, &channel.name, options, channel.heartbeat_period_ms))
}

fn delay_option(run: &StepRun<'_>, seconds: u64) -> Result<String, StepEnd> {
    Ok(format!("{}_DELAY={seconds}", change::option_prefix(&run.profile()?)))
}

fn gtid_option(run: &StepRun<'_>, on: bool) -> Result<String, StepEnd> {
    Ok(match run.flavor() {
        Flavor::MySql => format!("{}_AUTO_POSITION={}", change::option_prefix(&run.profile()?), u8::from(on)),
        Flavor::MariaDb => format!("MASTER_USE_GTID={}", if on { "slave_pos" } else { "no" }),
    })
}

/// Stops both threads, and returns the statement that sets the delay without deleting the relay log.
async fn stop_and_keep_relay_log(
    run: &mut StepRun<'_>,
    channel: &Channel,
    seconds: u64,
) -> Result<String, StepEnd> {
    let (syntax, name) = (run.syntax()?, channel.name.as_str());
    let stopped = run.change_and_query(&[syntax.control("STOP", "", name)], &syntax.status(name)).await;
    let (_, status) = stopped.map_err(|failure| run.fail(failure))?;
    let position = status
        .first()
        .and_then(|row| Some((row.non_empty("relay_log_file")?, row.number::<u64>("relay_log_pos")?)));
    let Some((file, position)) = position else {
        return Err(run.refuse("the server does not report its position in the relay log"));
    };
    let (delay, gtid, file) = (delay_option(run, seconds)?, gtid_option(run, false)?, literal(file));
    change_statement(
        run,
        channel,
        &format!("{delay}, {gtid}, RELAY_LOG_FILE={file}, RELAY_LOG_POS={position}"),
    )
}

/// Refuses a parallel MariaDB applier with several domains. It stops at another position in each domain, and
/// without GTID it would apply some transactions twice.
async fn check_one_relay_log_position(run: &mut StepRun<'_>, facts: &ServerFacts) -> Result<(), StepEnd> {
    if !facts.executed_or_received().position().to_string().contains(',') {
        return Ok(());
    }
    let sets = run.query("SELECT @@GLOBAL.slave_parallel_threads AS threads").await?;
    match sets.first().and_then(|set| set.first()?.number::<u64>("threads")) {
        Some(0) => Ok(()),
        _ => Err(run.refuse("it applies several GTID domains in parallel, so its relay log cannot be kept")),
    }
}

/// Checks that `from` can send everything in the channel's relay log again, before that is deleted.
pub(super) async fn check_can_resend(
    run: &mut StepRun<'_>,
    from: &Address,
    facts: &ServerFacts,
    found: &Channel,
) -> Result<(), StepEnd> {
    let checked = source::read(run, from).await.and_then(|source| can_resend(&source, facts, found));
    checked.map_err(|why| {
        run.refuse(format!("this would delete relay log that is not applied yet, and {from} {why}"))
    })
}
