//! Starts, stops, delays and resets one replication channel.

use std::time::Duration;

use super::{
    applier, apply, delay,
    point::change,
    receiver::{self, channel},
    relay_log, reset, sessions, source,
};
use crate::batch::{StepRun, done};
use quorate_core::{
    analysis::replica_evidence::is_connection_error,
    plan::applied::{
        delay_obstacle, has_delayed_relay_log, has_unlisted_relay_log, is_applied, needs_receiver,
        restart_would_lose, start_would_lose,
    },
    step::StepEnd,
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// Interval between two reads of threads that are starting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time in which an applier that had failed usually reaches the same transaction again.
const RELAPSE_WAIT: Duration = Duration::from_millis(300);
/// How often a replica is read while it applies what it had received when its receiver stopped.
const APPLY_POLLS: u32 = 100;
const KEEPS_ACKNOWLEDGED: &str = "its relay log contains unapplied commits that it acknowledged (semi-sync), and they may exist nowhere else";

/// Starts both threads and waits until they are running. A source that the receiver cannot reach is no failure of the start,
/// however few attempts the channel allows: the replica is then like any other whose source is down.
pub(super) async fn start(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let before = sessions::kill_stale_sessions(run).await?;
    let flavor = run.flavor();
    let would_lose =
        |it: &&Channel| start_would_lose(flavor, &before, it) || has_unlisted_relay_log(flavor, it);
    if let Some(found) = channel(&before, name).filter(would_lose) {
        check_may_delete_relay_log(run, &before, found).await?;
    }
    let start = [run.syntax()?.control("START", "", name)];
    let mut facts = match run.change(&start).await {
        Ok(facts) => facts,
        Err(failure) => {
            reset::after_failed_start(run, &before, name, failure).await?;
            run.change_all(&start).await?
        }
    };
    if channel(&before, name).is_some_and(|found| found.applier_error.is_some()) {
        run.sleep(RELAPSE_WAIT.min(run.time_left() / 2)).await;
        facts = run.facts().await?;
    }
    loop {
        let Some(found) = channel(&facts, name) else {
            return Err(run.refuse("the replication channel does not exist"));
        };
        if found.receiver == Receiver::Running && found.applier_running {
            return Ok(done(facts));
        }
        let errors = found.receiver_error.iter().chain(&found.applier_error);
        let errors: Vec<String> = errors.map(|(code, text)| format!("{text} ({code})")).collect();
        let stopped = found.receiver == Receiver::Stopped || !found.applier_running;
        // MySQL goes on trying a denied login, which fails the same way each time.
        let is_denied = found.receiver_error.as_ref().is_some_and(|(code, _)| change::DENIED.contains(code));
        if is_denied || stopped && !errors.is_empty() || run.time_left() <= POLL_INTERVAL * 2 {
            let why = if errors.is_empty() { "it is still connecting".to_owned() } else { errors.join("; ") };
            let mut codes = found.receiver_error.iter().map(|(code, _)| *code);
            let has_given_up = found.receiver == Receiver::Stopped;
            let is_waiting = found.applier_running && (!has_given_up || found.receiver_error.is_some());
            if is_waiting && codes.all(is_connection_error) {
                let next = if has_given_up { "has used up its attempts" } else { "keeps trying" };
                run.note(format!("the IO thread cannot reach {} yet, and {next}", found.source));
                return Ok(done(facts));
            }
            return Err(run.unknown(format!("replication was started, but is not running: {why}")));
        }
        run.sleep(POLL_INTERVAL).await;
        facts = run.facts().await?;
    }
}

/// Checks that the source can send again what a MariaDB replica has not applied.
pub(super) async fn check_may_delete_relay_log(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    found: &Channel,
) -> Result<(), StepEnd> {
    if found.applier_error.is_none() && has_delayed_relay_log(facts, found) {
        return delay::check_can_resend(run, &found.source, facts, found).await;
    }
    source::check_has_relay_log(run, facts, found).await.map_err(|why| {
        run.refuse(format!("this would delete relay log that is not applied yet, and {} {why}", found.source))
    })
}

/// Starts the applier. The caller has checked that the primary has whatever MariaDB deletes from the relay log.
pub(super) async fn start_applier(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let (facts, syntax) = (sessions::kill_stale_sessions(run).await?, run.syntax()?);
    // An `UNTIL` condition ends only with a new start.
    let is_limited = channel(&facts, name).is_some_and(|found| found.has_until_condition);
    let stop = is_limited.then(|| syntax.control("STOP", "SQL_THREAD", name));
    let statements: Vec<String> =
        stop.into_iter().chain([syntax.control("START", "SQL_THREAD", name)]).collect();
    Ok(done(run.change_all(&statements).await?))
}

/// Stops both threads. On MariaDB the relay log is applied first, because the next start would delete it. A
/// delayed replica must stop where it is, and keeps its relay log or fetches it again.
pub(super) async fn stop(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let mut facts = sessions::kill_stale_sessions(run).await?;
    let Some(found) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if found.receiver != Receiver::Stopped && needs_receiver(run.flavor(), &facts, found) {
        check_may_delete_relay_log(run, &facts, found).await?;
    }
    // A running receiver may add to the relay log until it has stopped.
    let may_get_more = found.receiver != Receiver::Stopped && found.by_gtid;
    let would_lose = run.flavor() == Flavor::MariaDb
        && found.applier_running
        && (may_get_more || !is_applied(&facts, found));
    if would_lose && found.delay_s == 0 {
        let by_gtid = found.by_gtid;
        receiver::stop(run, name).await?;
        let drained = match by_gtid {
            true => apply::drain(run, name, &GtidSet::empty(run.flavor())).await?.facts().cloned(),
            // The receiver may have stopped inside a transaction, and the applier then never reaches its position.
            false => relay_log::apply(run, name, relay_log::Exactness::Required).await?,
        };
        facts = drained.unwrap_or(facts);
    }
    applier::prepare_stop(run, name, &facts).await?;
    Ok(done(run.change_all(&[run.syntax()?.control("STOP", "", name)]).await?))
}

/// Removes the channel from a co-primary. The co-primary accepted no writes, so the relay log holds nothing
/// worth keeping.
pub(super) async fn unpair(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    if channel(&facts, name).is_none() {
        run.note("the replication channel does not exist");
        return Ok(done(facts));
    }
    applier::prepare_removal(run, name, &facts).await?;
    let syntax = run.syntax()?;
    Ok(done(run.change_all(&[syntax.control("STOP", "", name), syntax.reset_all(name)]).await?))
}

/// Sets the channel's delay. If the applier was stopped, nothing is started.
pub(super) async fn delay(run: &mut StepRun<'_>, name: &str, seconds: u64) -> Result<StepEnd, StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    let Some(found) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if found.delay_s == seconds {
        return Ok(done(facts));
    }
    if let Some(why) = delay_obstacle(run.flavor(), found) {
        return Err(run.refuse(why));
    }
    // MySQL keeps the relay log across the change only while the receiver runs.
    let is_stopped_on_mysql = run.flavor() == Flavor::MySql && found.receiver == Receiver::Stopped;
    // Without GTIDs, only a connected receiver shows that the source can send it again.
    let deletes_only_copy =
        is_stopped_on_mysql || run.flavor() == Flavor::MariaDb && found.receiver != Receiver::Running;
    if deletes_only_copy && !found.by_gtid && !is_applied(&facts, found) {
        return Err(run.refuse("this would delete its unapplied relay log; reconnect it to its source first"));
    }
    if restart_would_lose(run.flavor(), &facts, found) || has_unlisted_relay_log(run.flavor(), found) {
        check_may_delete_relay_log(run, &facts, found).await?;
    } else if is_stopped_on_mysql && found.by_gtid && !is_applied(&facts, found) {
        delay::check_can_resend(run, &found.source, &facts, found).await?;
    }
    let (syntax, change) = (run.syntax()?, delay::set_delay(run, found, seconds)?);
    // MariaDB allows the change only with both threads stopped.
    let thread = if run.flavor() == Flavor::MySql { "SQL_THREAD" } else { "" };
    let was_running = found.applier_running;
    applier::prepare_stop(run, name, &facts).await?;
    let mut statements = vec![syntax.control("STOP", thread, name), change];
    statements.extend(was_running.then(|| syntax.control("START", thread, name)));
    Ok(done(run.change_all(&statements).await?))
}

/// Discards the relay log. Refused if it contains acknowledged but unapplied transactions, which may exist
/// nowhere else.
pub(super) async fn discard_relay_log(run: &mut StepRun<'_>, name: &str) -> Result<(), StepEnd> {
    let mut facts = sessions::kill_stale_sessions(run).await?;
    if facts.semi_sync.replica_enabled == Some(true) {
        // Commits may wait while the receiver is stopped, so a backlog is applied first.
        let lags = |facts: &ServerFacts| {
            channel(facts, name).is_some_and(|found| found.lag_s > Some(1) && !is_applied(facts, found))
        };
        let reserve = run.time_left() / 2;
        while lags(&facts) {
            if run.time_left() <= reserve {
                return Err(run.refuse(KEEPS_ACKNOWLEDGED));
            }
            run.sleep(POLL_INTERVAL).await;
            facts = run.facts().await?;
        }
        let end = receiver::stop(run, name).await?;
        facts = end.facts().cloned().unwrap_or(facts);
        for _ in 0..APPLY_POLLS {
            if !channel(&facts, name).is_some_and(|found| found.applier_running && !is_applied(&facts, found))
            {
                break;
            }
            run.sleep(POLL_INTERVAL).await;
            facts = run.facts().await?;
        }
    }
    let Some(found) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if facts.semi_sync.replica_enabled == Some(true) && !is_applied(&facts, found) {
        receiver::start(run, name).await?;
        return Err(StepEnd::Refused { why: KEEPS_ACKNOWLEDGED.into() });
    }
    if let Err(end) = applier::prepare_stop(run, name, &facts).await {
        return receiver::start(run, name).await.and(Err(end));
    }
    let (syntax, [reset, restore]) = (run.syntax()?, reset::statements(run, found).await?);
    run.change_all(&[syntax.control("STOP", "", name)]).await?;
    // Changing a stopped channel deletes its relay log too.
    let statements = match may_have_temporary_tables(run).await {
        true => vec![restore, syntax.control("START", "", name)],
        false => vec![reset, restore],
    };
    run.change_all(&statements).await?;
    Ok(())
}

/// Returns whether a stopped replica may keep temporary tables for its source's sessions. A reset would drop them, and the
/// next statement that uses one would fail.
pub(super) async fn may_have_temporary_tables(run: &mut StepRun<'_>) -> bool {
    let status = run.query("SHOW GLOBAL STATUS LIKE '%_open_temp_tables'").await.ok();
    let open: Option<u64> = status.and_then(|sets| sets.first()?.first()?.number("value"));
    open != Some(0)
}
