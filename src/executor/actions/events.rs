//! Handles scheduled events when the primary changes. An event that arrives by replication is disabled on the
//! replica. When it is enabled on the new primary, that statement replicates and disables it on every
//! replica, including the old primary.
//!
//! On MariaDB, `read_only` does not stop an event whose definer has READ ONLY ADMIN, so such an event keeps
//! writing through a fence. A fence therefore sets running events to `SLAVESIDE_DISABLED`, without writing to
//! the binlog. That records this server as their originator, which is how they are found and enabled again if
//! it becomes writable. MySQL's `super_read_only` stops every event.

use std::time::Duration;

use tokio::time::Instant;

use super::sessions::{self, Client, KILL_POLL_INTERVAL};
use crate::batch::{BatchError, StepRun, done};
use quorate_core::{plan::events::status_changes, step::StepEnd};
use quorate_model::{
    facts::ServerFacts,
    inventory::{EventStatus, ScheduledEvent},
    server::Flavor,
};
use quorate_session::{
    ResultSet, literal,
    scheduled_events::{self, events as listed},
};

/// Lists the events that are enabled, if the scheduler is on.
const ENABLED_EVENTS: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, STATUS AS status, \
    CHARACTER_SET_CLIENT AS character_set, COLLATION_CONNECTION AS collation_name \
    FROM information_schema.EVENTS WHERE STATUS='ENABLED' AND @@event_scheduler='ON'";
/// Lists the events that a fence disabled on this server (MariaDB).
pub(super) const DISABLED_BY_FENCE: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, STATUS AS status, \
    CHARACTER_SET_CLIENT AS character_set, COLLATION_CONNECTION AS collation_name \
    FROM information_schema.EVENTS WHERE STATUS='SLAVESIDE_DISABLED' AND ORIGINATOR=@@server_id";
/// Restores the character set with which every session starts.
const RESET_CHARACTER_SET: &str =
    "SET SESSION character_set_client=utf8mb4, collation_connection=utf8mb4_general_ci";
/// Counts the events executed since a MariaDB server started, including those that this account cannot see.
/// Returns no row if the scheduler is off.
const EXECUTED_EVENTS_COUNT: &str = "SELECT VARIABLE_VALUE AS n FROM information_schema.GLOBAL_STATUS \
    WHERE VARIABLE_NAME='EXECUTED_EVENTS' AND @@event_scheduler='ON'";

/// Returns the privileges that Quorate's account needs to manage events.
fn grants(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => {
            "EVENT and SET_ANY_DEFINER (before 8.2 SET_USER_ID, on 5.7 SUPER), and from 8.0 on SYSTEM_USER for events of \
             accounts that have it"
        }
        Flavor::MariaDb => "EVENT, SET USER and BINLOG ADMIN",
    }
}

fn names<'a>(events: impl IntoIterator<Item = &'a ScheduledEvent>) -> String {
    events.into_iter().map(ScheduledEvent::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns whether Quorate's account can see every event, or `None` if its grants are unknown.
fn can_see_all_events(run: &StepRun<'_>) -> Option<bool> {
    let access = run.options.channels.known.get(&run.target().address)?;
    access.grants.as_ref().map(|grants| grants.has("EVENT"))
}

/// Returns whether the scheduler of the server's last source had an event to run, if that is known.
fn old_primary_ran_events(run: &StepRun<'_>) -> Option<bool> {
    let known = &run.options.channels.known;
    Some(known.get(&known.get(&run.target().address)?.channels.first()?.source)?.has_events)
}

/// Runs one `ALTER EVENT` for each event, in as few round trips as errors allow. Returns the events that were
/// refused, with the reason.
///
/// `ALTER EVENT` overwrites the event's character set and collation with the session's, so the session is
/// first set to those of the event. The SQL mode and the time zone are overwritten only together with the
/// body or the schedule.
async fn alter_each(
    run: &mut StepRun<'_>,
    events: &[ScheduledEvent],
    statement: impl Fn(&ScheduledEvent) -> String,
) -> Result<Vec<(ScheduledEvent, String)>, StepEnd> {
    // Statements are sent as UTF-8. In another character set the server would misread a name that is not ASCII.
    let (events, unencodable): (Vec<_>, Vec<_>) = events
        .iter()
        .partition(|event| event.character_set.starts_with("utf8") || statement(event).is_ascii());
    let why = |event: &ScheduledEvent| format!("its name cannot be encoded in {}", event.character_set);
    let mut refused: Vec<_> = unencodable.into_iter().map(|event| (event.clone(), why(event))).collect();
    let mut from = 0;
    while from < events.len() {
        let pairs = events[from..].iter().flat_map(|event| [character_set_of(event), statement(event)]);
        let batch: Vec<String> = pairs.chain([RESET_CHARACTER_SET.to_owned()]).collect();
        match run.change(&batch).await {
            Ok(_) => break,
            Err(BatchError::Statement(at, error)) => {
                run.query(RESET_CHARACTER_SET).await?;
                // Each event has two statements in the batch.
                from += at / 2;
                refused.extend(events.get(from).map(|event| ((*event).clone(), error.to_string())));
                from += 1;
            }
            Err(failure) => return Err(run.fail(failure)),
        }
    }
    Ok(refused)
}

fn character_set_of(event: &ScheduledEvent) -> String {
    let (character_set, collation) = (literal(&event.character_set), literal(&event.collation));
    format!("SET SESSION character_set_client={character_set}, collation_connection={collation}")
}

/// Returns the statements with which an operator sets the status and changes nothing else.
fn manual_statements(event: &ScheduledEvent, to: &str) -> String {
    format!("{}; {}", character_set_of(event), alter(event, to))
}

/// Returns the names of the events that were not refused, or `None` if there are none.
fn altered_names(events: &[ScheduledEvent], refused: &[(ScheduledEvent, String)]) -> Option<String> {
    let done = events.iter().filter(|event| !refused.iter().any(|(other, _)| other == *event));
    Some(names(done)).filter(|names| !names.is_empty())
}

/// Returns the `ALTER EVENT` statement. It names the definer, or the event would run with Quorate's
/// privileges from then on.
fn alter(event: &ScheduledEvent, to: &str) -> String {
    let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
    let (user, host) = event.definer.rsplit_once('@').unwrap_or((&event.definer, "%"));
    let (user, host) = (quoted(user), quoted(host));
    format!("ALTER DEFINER={user}@{host} EVENT {}.{} {to}", quoted(&event.database), quoted(&event.name))
}

/// Changes the events' status without writing to the binlog (MariaDB), and returns those that were refused.
/// If `may_log` is set, refused events are retried with binary logging. Replicas keep the events disabled
/// either way.
async fn alter_locally(
    run: &mut StepRun<'_>,
    events: &[ScheduledEvent],
    to: &str,
    may_log: bool,
) -> Result<Vec<(ScheduledEvent, String)>, StepEnd> {
    let without_binlog =
        |event: &ScheduledEvent| format!("SET STATEMENT sql_log_bin=0 FOR {}", alter(event, to));
    let refused = alter_each(run, events, without_binlog).await?;
    if refused.is_empty() || !may_log {
        return Ok(refused);
    }
    let to_retry: Vec<ScheduledEvent> = refused.into_iter().map(|(event, _)| event).collect();
    alter_each(run, &to_retry, |event| alter(event, to)).await
}

// ---- On a former primary (MariaDB).

/// Returns the queries that follow a fence in the same round trip. Their results go to [`stop`].
pub(super) fn fence_queries(run: &StepRun<'_>) -> Vec<&'static str> {
    let unseen = (can_see_all_events(run) == Some(false)).then_some(EXECUTED_EVENTS_COUNT);
    [ENABLED_EVENTS].into_iter().chain(unseen).collect()
}

/// Disables the enabled events, given the results of [`fence_queries`], and returns whether there were any.
/// `may_log` says that the next primary will still receive what is written to this server's binlog, so the
/// change may be logged.
pub(super) async fn stop(
    run: &mut StepRun<'_>,
    results: &[ResultSet],
    may_log: bool,
) -> Result<bool, StepEnd> {
    let events = results.first().map(listed).unwrap_or_default();
    if events.is_empty() {
        if results.get(1).is_some_and(any_executed) {
            run.note(invisible_events_warning());
        }
        return Ok(false);
    }
    let refused = alter_locally(run, &events, "DISABLE ON SLAVE", may_log).await?;
    if let Some(stopped) = altered_names(&events, &refused) {
        run.note(format!("disabled scheduled events: {stopped}"));
    }
    if let Some((_, why)) = refused.first() {
        run.note(format!(
            "these scheduled events are STILL RUNNING and can write despite read_only if their \
             definer has READ ONLY ADMIN: {} ({why}). Run SET GLOBAL event_scheduler=OFF, or grant {} \
             to Quorate's account",
            names(refused.iter().map(|(event, _)| event)),
            grants(Flavor::MariaDb)
        ));
    }
    Ok(true)
}

fn any_executed(result: &ResultSet) -> bool {
    result.first().and_then(|row| row.number::<u64>("n")).is_some_and(|n| n > 0)
}

fn invisible_events_warning() -> String {
    format!(
        "the server runs scheduled events that Quorate's account cannot see. If their definer has \
         READ ONLY ADMIN, they write despite read_only, even on a former primary. Grant {} to the \
         account, or run SET GLOBAL event_scheduler=OFF on every server but the primary",
        grants(Flavor::MariaDb)
    )
}

/// Returns a warning if the server runs events that a failover or switchover could not stop.
pub(super) async fn check_invisible_events(run: &mut StepRun<'_>) -> Result<Option<String>, StepEnd> {
    if run.flavor() == Flavor::MySql || can_see_all_events(run) != Some(false) {
        return Ok(None);
    }
    Ok(run
        .query(EXECUTED_EVENTS_COUNT)
        .await?
        .first()
        .is_some_and(any_executed)
        .then(invisible_events_warning))
}

/// Waits until no event is executing, because one that has already started keeps writing until it ends.
/// Returns the facts read afterwards.
pub(super) async fn wait_for_running_events(
    run: &mut StepRun<'_>,
    within: Duration,
) -> Result<ServerFacts, StepEnd> {
    let until = Instant::now() + within;
    while sessions::clients(run).await?.iter().any(Client::is_event) {
        if Instant::now() >= until || run.time_left() <= KILL_POLL_INTERVAL {
            return Err(run
                .unknown("a scheduled event is still executing and may write despite read_only".to_owned()));
        }
        run.sleep(KILL_POLL_INTERVAL).await;
    }
    run.facts().await
}

/// Enables the events that a fence had disabled, because the server is writable again.
pub(super) async fn reenable(run: &mut StepRun<'_>, stopped: &ResultSet) -> Result<(), StepEnd> {
    let events = listed(stopped);
    if events.is_empty() {
        return Ok(());
    }
    let refused = alter_locally(run, &events, "ENABLE", true).await?;
    run.note(match &refused[..] {
        [] => format!("re-enabled scheduled events: {}", names(&events)),
        [(event, why), ..] => format!(
            "{} of {} scheduled events that the fence disabled now RUN NOWHERE ({why}). To enable \
             the first, run: {}",
            refused.len(),
            events.len(),
            manual_statements(event, "ENABLE")
        ),
    });
    Ok(())
}

// ---- On a copy of the primary (MySQL).

/// Disables the enabled events without writing to the binlog. The scheduler is off, and `read_only` stays on. An
/// event that cannot be altered is only noted, because `super_read_only` keeps it from writing.
pub(super) async fn disable_on_copy(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let all = listed(&run.query(scheduled_events::EVENTS).await?.pop().unwrap_or_default());
    let is_enabled =
        |event: &ScheduledEvent| matches!(event.status, EventStatus::Running | EventStatus::SchedulerOff);
    let enabled: Vec<ScheduledEvent> = all.into_iter().filter(is_enabled).collect();
    if enabled.is_empty() {
        return Ok(done(run.facts().await?));
    }
    let to =
        if run.profile()?.version.at_least((8, 2, 0)) { "DISABLE ON REPLICA" } else { "DISABLE ON SLAVE" };
    let before = run.facts().await?;
    super::fence::own_writes::admit(run, &before).await?;
    run.change_all(&["SET SESSION sql_log_bin=0".to_owned()]).await?;
    let refused = alter_each(run, &enabled, |event| alter(event, to)).await;
    run.change_all(&["SET SESSION sql_log_bin=1".to_owned()]).await?;
    super::fence::own_writes::end(run, &before).await?;
    let facts = run.facts().await?;
    if let Some((event, why)) = refused?.first() {
        run.note(format!("scheduled events such as {event} stay enabled ({why})"));
    }
    Ok(done(facts))
}

// ---- On the new primary.

/// Gives each event that arrived by replication the status that it had on the old primary, whose events are
/// `on_old`. Changes none if the status of any of them is not known. Restarts a scheduler that has died.
pub(super) async fn enable(run: &mut StepRun<'_>, on_old: &[ScheduledEvent]) -> Result<StepEnd, StepEnd> {
    let result = run.query(scheduled_events::EVENTS).await?.pop().unwrap_or_default();
    let on_new = listed(&result);
    let scheduler_runs = result.first().and_then(|row| row.get("scheduler")) == Some("ON");
    if scheduled_events::has_dead_scheduler(&result) {
        start_scheduler(run).await?;
    }
    match status_changes(on_old, &on_new, scheduler_runs) {
        Ok(changes) => {
            let enabled = set_status(run, &changes.enable, "ENABLE", "enabled").await?;
            if enabled && changes.needs_scheduler && !scheduler_runs {
                start_scheduler(run).await?;
            }
            set_status(run, &changes.disable, "DISABLE", "disabled").await?;
        }
        Err(unknown) => run.note(format!(
            "no scheduled event was enabled, because the status of these on the old primary is not known: {}",
            unknown.join(", ")
        )),
    }
    if on_new.is_empty()
        && on_old.is_empty()
        && can_see_all_events(run) == Some(false)
        && old_primary_ran_events(run) != Some(false)
    {
        run.note(format!(
            "any scheduled events of the old primary now run nowhere, because Quorate's account \
             cannot see them. Grant it {}",
            grants(run.flavor())
        ));
    }
    Ok(done(run.facts().await?))
}

/// Alters the events and notes the result. Returns whether any was altered.
async fn set_status(
    run: &mut StepRun<'_>,
    events: &[ScheduledEvent],
    to: &str,
    status: &str,
) -> Result<bool, StepEnd> {
    let refused = alter_each(run, events, |event| alter(event, to)).await?;
    if let Some(altered) = altered_names(events, &refused) {
        run.note(format!("scheduled events {status}, as on the old primary: {altered}"));
    }
    if !refused.is_empty() {
        let statements =
            refused.iter().map(|(event, why)| format!("{} ({why})", manual_statements(event, to)));
        run.note(format!(
            "some scheduled events could not be {status} and RUN NOWHERE (Quorate's account needs \
             {}). Run on this server: {}",
            grants(run.flavor()),
            statements.collect::<Vec<_>>().join("; ")
        ));
    }
    Ok(refused.len() < events.len())
}

/// Starts the event scheduler. The statement also replaces a thread that has exited while the variable stayed on.
async fn start_scheduler(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    match run.change(&["SET GLOBAL event_scheduler=ON".to_owned()]).await {
        Ok(_) => run.note("started the event scheduler"),
        Err(BatchError::Statement(_, error)) => {
            run.note(format!(
                "the event scheduler is not running and could not be started ({error}). Run SET GLOBAL \
                 event_scheduler=ON"
            ));
        }
        Err(failure) => return Err(run.fail(failure)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_quoted() {
        let event = ScheduledEvent {
            database: "app".into(),
            name: "nightly`; DROP TABLE t".into(),
            definer: "root@10.0.%".into(),
            ..ScheduledEvent::default()
        };
        let sql = "ALTER DEFINER=`root`@`10.0.%` EVENT `app`.`nightly``; DROP TABLE t` ENABLE";
        assert_eq!(alter(&event, "ENABLE"), sql);
    }
}
