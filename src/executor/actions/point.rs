//! Points a server at a source.

pub(super) mod change;
mod tls;

use std::time::Duration;

use self::change::ChannelSettings;
use super::{
    applier, apply, delay,
    fence::admin_lockout,
    offline_mode,
    receiver::{ReplicationSyntax, channel},
    reset, sessions, silent_source,
};
use crate::batch::{StepRun, done};
use quorate_core::{
    analysis::replica_evidence::is_connection_error,
    plan::applied::{has_delayed_relay_log, is_applied, start_would_lose},
    step::{SourceOptions, StepEnd},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::{Profile, literal};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The intervals between polls of a connecting receiver, which grow by half. A failover waits for it, and on a local
/// network MariaDB connects within 3 ms.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The offset of the first event in a binlog file.
const BINLOG_START: u64 = 4;
/// The source cannot send binlog events from the requested position.
const POSITION_NOT_IN_BINLOG: u32 = 1236;

/// Points the channel `name` at `options.source` by GTID and starts both threads.
pub(super) async fn point(
    run: &mut StepRun<'_>,
    name: &str,
    options: &SourceOptions,
    semi_sync: Option<bool>,
    wait: bool,
) -> Result<StepEnd, StepEnd> {
    let mut profile = run.profile()?;
    if semi_sync == Some(true) && profile.semi_replica.is_none() {
        profile = run.refresh_profile().await?;
    }
    if semi_sync == Some(true) && profile.semi_replica.is_none() {
        return Err(run.refuse("the semi-sync replica plugin is not loaded"));
    }
    let syntax = run.syntax()?;
    if wait && semi_sync.is_none() {
        run.watch_applier();
    }
    // A delayed STOP or CHANGE from another node could otherwise run after this step.
    let mut facts = sessions::kill_stale_sessions(run).await?;
    let mut settings = ChannelSettings::choose(run, options, channel(&facts, name)).await?;
    let already = channel(&facts, name).is_some_and(|channel| {
        is_pointed(&facts, channel, options, semi_sync) && settings.tls_is_satisfied_by(channel)
    });
    if already {
        run.note("it already replicates from that source");
        return Ok(done(facts));
    }
    if let Some(why) = settings.refusal_reason() {
        return Err(run.refuse(why));
    }
    let is_mariadb = run.flavor() == Flavor::MariaDb;
    // An applier that is inside an incomplete transaction blocks read-only until it has the new source.
    let may_block_read_only = options.gtid_slave_pos.is_none()
        && channel(&facts, name).is_some_and(|found| {
            found.applier_running
                && found.receiver != Receiver::Running
                && (!is_mariadb || is_applied(&facts, found))
        });
    if !may_block_read_only {
        facts = make_read_only(run, facts).await?;
    }
    let keeps_source = |found: &Channel| found.source == options.source && found.applier_running;
    // A rollback must not wait for the relay log of a replica that was never moved.
    let is_busy_in_place = |found: &Channel| {
        !wait && is_mariadb && found.by_gtid && keeps_source(found) && !is_applied(&facts, found)
    };
    match channel(&facts, name)
        .filter(|found| has_delayed_relay_log(&facts, found) || is_busy_in_place(found))
    {
        Some(found) if keeps_source(found) => {
            // Restarting only the receiver keeps the relay log, even if the source is down.
            let mut statements = silent_source::stop_statements(run, &facts, name)?;
            statements.extend(semi_sync_replica(&profile, semi_sync));
            statements.push(syntax.control("START", "IO_THREAD", name));
            if !wait {
                return Ok(done(silent_source::start(run, statements).await?));
            }
            facts = run.change_all(&statements).await?;
            return Ok(done(wait_connected(run, name, facts, &mut settings).await?));
        }
        Some(found) => {
            delay::check_can_resend(run, &options.source, &facts, found).await?;
            run.note(format!(
                "it keeps its delay of {} s and fetches the transactions that are not due yet again",
                found.delay_s
            ));
        }
        None => facts = protect_relay_log(run, &syntax, name, facts).await?,
    }
    change_source(run, (name, options), (semi_sync, wait), (&profile, settings), facts).await
}

/// Stops the channel, changes its source and starts it, once its relay log is safe.
async fn change_source(
    run: &mut StepRun<'_>,
    (name, options): (&str, &SourceOptions),
    (semi_sync, wait): (Option<bool>, bool),
    (profile, mut settings): (&Profile, ChannelSettings),
    mut facts: ServerFacts,
) -> Result<StepEnd, StepEnd> {
    let (syntax, is_mariadb) = (run.syntax()?, run.flavor() == Flavor::MariaDb);
    let before = channel(&facts, name);
    // A running applier keeps its relay log across CHANGE (MySQL 8.4 manual, 15.4.2.2). SOURCE_AUTO_POSITION
    // can only be set while the applier is stopped, and can be omitted if it is already on.
    let keep_applier =
        run.flavor() == Flavor::MySql && before.is_some_and(|c| c.by_gtid && c.applier_running);
    let ends_transaction =
        keep_applier && before.is_some_and(|found| applier::is_in_incomplete_transaction(run, &facts, found));
    if !keep_applier {
        applier::prepare_stop(run, name, &facts).await?;
    }
    let mut statements = Vec::new();
    if before.is_some() {
        statements.push(syntax.control("STOP", if keep_applier { "IO_THREAD" } else { "" }, name));
    }
    statements.extend(semi_sync_replica(profile, semi_sync));
    let becomes_replica = before.is_none() || options.gtid_slave_pos.is_some();
    statements.extend(admin_lockout::admit(profile).filter(|_| becomes_replica));
    statements.extend(gtid_slave_pos(run.flavor(), options, &facts));
    statements.push(settings.change_by_gtid(profile, name, keep_applier));
    statements.extend(settings.restore_filters(profile, name));
    statements.extend(transactions_writable(run));
    statements.push(syntax.control("START", "", name));
    if wait {
        facts = match (run.change(&statements).await, before) {
            // The change deletes the relay log of a stopped channel anyway.
            (Err(failure), Some(found)) if !keep_applier && reset::cannot_open_channel(&failure) => {
                run.note("the server could not open the channel's relay log, so the channel was reset");
                statements.splice(..0, reset::statements(run, found).await?);
                run.change_all(&statements).await?
            }
            (result, _) => result.map_err(|failure| run.fail(failure))?,
        };
        facts = wait_connected(run, name, facts, &mut settings).await?;
    } else {
        facts = silent_source::start(run, statements).await?;
    }
    // Skipped for an acker: its source counts it, and a failover is waiting for this step.
    if wait && semi_sync != Some(true) && (is_mariadb || ends_transaction) {
        facts = wait_for_first_response(run, name, facts, &mut settings).await?;
    }
    if wait {
        facts = make_read_only(run, facts).await?;
    }
    Ok(done(admit_readers(run, facts).await?))
}

/// Switches off the `offline_mode` that a fence has left on, now that the server is a read-only replica.
pub(super) async fn admit_readers(
    run: &mut StepRun<'_>,
    mut facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let may_open = !run.keeps_manual_state && !offline_mode::is_required(run);
    if facts.offline_mode == Some(true) && facts.super_read_only == Some(true) && may_open {
        facts = run.change_all(&["SET GLOBAL offline_mode=OFF".to_owned()]).await?;
        run.note("switched offline_mode off");
    }
    Ok(facts)
}

/// Makes a primary replicate from its co-primary, while it stays writable.
pub(super) async fn pair(
    run: &mut StepRun<'_>,
    name: &str,
    options: &SourceOptions,
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let facts = sessions::kill_stale_sessions(run).await?;
    let before = channel(&facts, name);
    if let Some(other) = before.filter(|found| found.source != options.source) {
        return Err(run.refuse(format!("it already replicates from {}", other.source)));
    }
    let is_answered = |found: &&Channel| run.flavor() != Flavor::MariaDb || !found.read_position.0.is_empty();
    if before
        .filter(is_answered)
        .is_some_and(|found| found.receiver == Receiver::Running && found.applier_running)
    {
        run.note("it already replicates from that source");
        return Ok(done(facts));
    }
    let mut settings = ChannelSettings::choose(run, options, before).await?;
    if let Some(why) = settings.refusal_reason() {
        return Err(run.refuse(why));
    }
    applier::prepare_stop(run, name, &facts).await?;
    let mut statements = Vec::new();
    statements.extend(before.map(|_| syntax.control("STOP", "", name)));
    let position = super::co_primary::start_position(run, &options.source).await?;
    if let Some((file, offset)) = &position {
        statements.push(settings.change_by_position(&profile, name, (file, *offset)));
    } else {
        // MariaDB requests what follows this position, which must not be older than the server's own writes.
        let set_position = "SET GLOBAL gtid_slave_pos=@@GLOBAL.gtid_binlog_pos".to_owned();
        statements.extend((run.flavor() == Flavor::MariaDb).then_some(set_position));
        statements.push(settings.change_by_gtid(&profile, name, false));
    }
    statements.push(syntax.control("START", "", name));
    let mut facts = run.change_all(&statements).await?;
    loop {
        let connected = poll_until_connected(run, name, facts, &mut settings).await;
        // A receiver counts as running before the source has accepted its position.
        let is_unanswered =
            |facts: &ServerFacts| channel(facts, name).is_some_and(|found| found.read_position.0.is_empty());
        if run.flavor() == Flavor::MariaDb && connected.as_ref().is_ok_and(is_unanswered) {
            if run.time_left() <= MAX_POLL_INTERVAL {
                return Err(
                    run.unknown("the IO thread is connected, but the source has not responded".to_owned())
                );
            }
            run.sleep(POLL_INTERVAL).await;
            facts = run.facts().await?;
            continue;
        }
        // The source refuses a position that it has not reached yet. The co-primary will catch up in a
        // moment.
        let is_ahead =
            connected.as_ref().is_err_and(|failure| failure.receiver_error == Some(POSITION_NOT_IN_BINLOG));
        if !is_ahead
            || position.is_some()
            || run.flavor() != Flavor::MariaDb
            || run.time_left() <= MAX_POLL_INTERVAL
        {
            return Ok(done(connected.map_err(|failure| failure.end)?));
        }
        run.sleep(POLL_INTERVAL).await;
        facts = run.change_all(&[syntax.control("START", "IO_THREAD", name)]).await?;
    }
}

/// Points a stopped replica at binlog coordinates of a new source.
pub(super) async fn point_at(
    run: &mut StepRun<'_>,
    name: &str,
    options: &SourceOptions,
    coordinates: (&str, u64),
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let facts = sessions::kill_stale_sessions(run).await?;
    let before = channel(&facts, name);
    if before.is_some_and(|found| found.receiver != Receiver::Stopped || found.applier_running) {
        return Err(run.refuse("replication is running, so its position could change"));
    }
    let mut settings = ChannelSettings::choose(run, options, before).await?;
    if let Some(why) = settings.refusal_reason() {
        return Err(run.refuse(why));
    }
    let statements =
        [settings.change_by_position(&profile, name, coordinates), syntax.control("START", "", name)];
    let facts = run.change_all(&statements).await?;
    Ok(done(wait_connected(run, name, facts, &mut settings).await?))
}

/// Gives a channel the replication account from this node's configuration file. Threads that were stopped on
/// purpose stay stopped.
pub(super) async fn renew_account(
    run: &mut StepRun<'_>,
    name: &str,
    options: &SourceOptions,
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let facts = sessions::kill_stale_sessions(run).await?;
    let Some(before) = channel(&facts, name).cloned() else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    let mut settings = ChannelSettings::choose(run, options, Some(&before)).await?;
    if !settings.renew().await {
        return Err(run.refuse(format!("{} rejects the configured replication account", options.source)));
    }
    if !before.applier_running && !is_applied(&facts, &before) {
        return Err(
            run.refuse("its SQL thread is stopped with unapplied relay log, which the change would delete")
        );
    }
    match has_delayed_relay_log(&facts, &before) {
        true => delay::check_can_resend(run, &options.source, &facts, &before).await?,
        false => drop(protect_relay_log(run, &syntax, name, facts).await?),
    }
    // MariaDB allows the change only with both threads stopped.
    let thread = if run.flavor() == Flavor::MySql { "IO_THREAD" } else { "" };
    // A receiver that stopped with an error, such as the old account being rejected, should run again.
    let receives = before.receiver != Receiver::Stopped || before.receiver_error.is_some();
    let mut statements =
        vec![syntax.control("STOP", thread, name), settings.change_security_options(&profile, name)];
    statements.extend(before.applier_running.then(|| syntax.control("START", "SQL_THREAD", name)));
    statements.extend(receives.then(|| syntax.control("START", "IO_THREAD", name)));
    let facts = run.change_all(&statements).await?;
    Ok(done(if receives { wait_connected(run, name, facts, &mut settings).await? } else { facts }))
}

/// Returns whether the channel already replicates as requested. A running receiver proves that its
/// credentials work.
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

/// Makes the server read-only, unless it is. A server that becomes a replica needs this first, so that no client
/// can write to it even briefly.
pub(super) async fn make_read_only(
    run: &mut StepRun<'_>,
    facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let statement = match run.flavor() {
        Flavor::MySql if facts.super_read_only != Some(true) => "SET GLOBAL super_read_only=ON",
        Flavor::MariaDb if !facts.read_only => "SET GLOBAL read_only=ON",
        _ => return Ok(facts),
    };
    run.change_all(&[statement.to_owned()]).await
}

/// Applies the relay log unless it will survive. CHANGE deletes it when both threads are stopped.
async fn protect_relay_log(
    run: &mut StepRun<'_>,
    syntax: &ReplicationSyntax,
    name: &str,
    facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let Some(found) = channel(&facts, name) else { return Ok(facts) };
    let survives = run.flavor() == Flavor::MySql && found.by_gtid && found.applier_running;
    if survives || (found.receiver == Receiver::Stopped && is_applied(&facts, found)) {
        return Ok(facts);
    }
    if start_would_lose(run.flavor(), &facts, found) {
        return Err(run.refuse(
            "both replication threads are stopped with unapplied relay log, which MariaDB would delete",
        ));
    }
    let mut statements = Vec::new();
    let stopped = !found.applier_running && !is_applied(&facts, found);
    let facts = match run.flavor() {
        // Both threads must never be stopped at once. If the applier fails again, the receiver keeps running.
        Flavor::MariaDb if stopped => {
            let received = found.received.clone();
            apply::start_applier(run, name, &received).await?
        }
        Flavor::MySql if stopped => {
            statements.push(syntax.control("START", "SQL_THREAD", name));
            facts
        }
        _ => facts,
    };
    let receives = channel(&facts, name).is_some_and(|found| found.receiver != Receiver::Stopped);
    if receives {
        statements.extend(silent_source::stop_statements(run, &facts, name)?);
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
        Ok(StepEnd::Done(report)) => report
            .facts
            .map(|facts| *facts)
            .ok_or_else(|| run.unknown("the server did not report its state".to_owned())),
        Ok(other) | Err(other) => {
            if receives && run.flavor() == Flavor::MySql {
                // The server was not moved, so let it receive again. Not on MariaDB, where that would delete
                // the unapplied relay log.
                let _ = run.change_all(&[syntax.control("START", "IO_THREAD", name)]).await;
            }
            Err(other)
        }
    }
}

/// Returns the statement that switches MySQL's `transaction_read_only` off, if it is on. Replication threads
/// inherit it when they start, and could then not write.
pub(super) fn transactions_writable(run: &mut StepRun<'_>) -> Option<String> {
    let known = run.options.channels.known.get(&run.target().address)?;
    let is_off = known.flavor == Flavor::MariaDb || known.setting("transaction_read_only") != Some("ON");
    if is_off {
        return None;
    }
    run.note("switched the global transaction_read_only off, because it would stop replication");
    Some("SET GLOBAL transaction_read_only=OFF".to_owned())
}

pub(super) fn semi_sync_replica(profile: &Profile, semi_sync: Option<bool>) -> Option<String> {
    let (names, on) = profile.semi_replica.zip(semi_sync)?;
    // Takes effect when the receiver reconnects (MySQL 8.4 manual, 19.4.10.2).
    Some(format!("SET GLOBAL {}_enabled={}", names.replica(), if on { "ON" } else { "OFF" }))
}

/// Returns the statement that sets `gtid_slave_pos` on a former MariaDB primary. Its position is empty or
/// stale, so it would fetch everything again.
///
/// The position comes from `facts`, read with the server read-only, its receiver stopped and its relay log
/// applied. The one in `options` may be older, because the applier may have run since.
fn gtid_slave_pos(flavor: Flavor, options: &SourceOptions, facts: &ServerFacts) -> Option<String> {
    options.gtid_slave_pos.as_ref().filter(|_| flavor == Flavor::MariaDb)?;
    let position = facts.executed.position().to_string();
    Some(format!("SET GLOBAL gtid_slave_pos={}", literal(&position)))
}

/// Waits until the receiver is connected. If it stops with an error or does not connect in time, the result
/// is *unknown*, because the server has been repointed and may still connect.
pub(super) async fn wait_connected(
    run: &mut StepRun<'_>,
    name: &str,
    facts: ServerFacts,
    settings: &mut ChannelSettings,
) -> Result<ServerFacts, StepEnd> {
    poll_until_connected(run, name, facts, settings).await.map_err(|failure| failure.end)
}

/// The reason why a receiver did not connect.
struct ConnectFailure {
    end: StepEnd,
    /// The error with which the receiver stopped, if it did.
    receiver_error: Option<u32>,
}

impl From<StepEnd> for ConnectFailure {
    fn from(end: StepEnd) -> Self {
        Self { end, receiver_error: None }
    }
}

/// Implements [`wait_connected`], and keeps the receiver's error code for callers that need it.
async fn poll_until_connected(
    run: &mut StepRun<'_>,
    name: &str,
    mut facts: ServerFacts,
    settings: &mut ChannelSettings,
) -> Result<ServerFacts, ConnectFailure> {
    let (mut interval, mut time_left_at_failure) = (FIRST_POLL_INTERVAL, None);
    loop {
        let Some(found) = channel(&facts, name) else {
            return Err(run.unknown("the replication channel no longer exists".to_owned()).into());
        };
        let error = found.receiver_error.clone().filter(|_| found.receiver != Receiver::Running);
        if let Some((code, _)) = &error
            && let Some(note) = settings.fall_back(*code).await
        {
            run.note(note);
            let (profile, syntax) = (run.profile()?, run.syntax()?);
            // MariaDB allows the change only with both threads stopped. That is safe, because its relay log
            // was applied before it was pointed and nothing has arrived since. On MySQL the applier may have
            // relay log left, and keeps running.
            let thread = if profile.flavor == Flavor::MySql { "IO_THREAD" } else { "" };
            let correct = settings.change_security_options(&profile, name);
            let statements =
                [syntax.control("STOP", thread, name), correct, syntax.control("START", thread, name)];
            facts = run.change_all(&statements).await?;
            continue;
        }
        let receiver_error = error.as_ref().map(|(code, _)| *code);
        let is_source_down = receiver_error.is_some_and(is_connection_error)
            && *time_left_at_failure.get_or_insert(run.time_left())
                > run.time_left() + settings.reconnect_wait();
        let error = error.map(|(code, text)| format!("{text} ({code})"));
        match found.receiver {
            Receiver::Running => return Ok(facts),
            Receiver::Stopped if error.is_some() => {
                let why = format!(
                    "the source was changed, but the IO thread stopped: {}",
                    error.unwrap_or_default()
                );
                return Err(ConnectFailure { end: run.unknown(why), receiver_error });
            }
            _ if is_source_down || run.time_left() <= interval => {
                let why = error.unwrap_or_else(|| "it is still connecting".to_owned());
                let why = format!("the source was changed, but the IO thread is not connected: {why}");
                return Err(run.unknown(why).into());
            }
            _ => run.sleep(interval).await,
        }
        interval = (interval * 3 / 2).min(MAX_POLL_INTERVAL);
        facts = run.facts().await?;
    }
}

/// Waits briefly for the source's first events, because a receiver counts as running before they arrive.
/// MariaDB's source may still respond that the requested transactions are purged. On MySQL, the header of the
/// source's binlog makes the applier roll back an incomplete transaction.
async fn wait_for_first_response(
    run: &mut StepRun<'_>,
    name: &str,
    mut facts: ServerFacts,
    settings: &mut ChannelSettings,
) -> Result<ServerFacts, StepEnd> {
    let is_mysql = run.flavor() == Flavor::MySql;
    let is_unanswered = |found: &Channel| {
        found.read_position.0.is_empty() || is_mysql && found.read_position.1 <= BINLOG_START
    };
    let max_interval = if is_mysql { MAX_POLL_INTERVAL * 4 } else { MAX_POLL_INTERVAL };
    let mut interval = POLL_INTERVAL;
    while channel(&facts, name).is_some_and(is_unanswered) && interval < max_interval.min(run.time_left()) {
        run.sleep(interval).await;
        interval *= 2;
        let current = run.facts().await?;
        facts = wait_connected(run, name, current, settings).await?;
    }
    Ok(facts)
}
