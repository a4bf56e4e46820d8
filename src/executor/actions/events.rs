//! Scheduled events at a change of roles. They come to a replica by replication, which leaves them disabled there. Enabled on the new
//! primary, the same statement reaches every replica, the old primary among them, and disables them there.
//!
//! MariaDB's `read_only` binds no event whose definer has READ ONLY ADMIN: it goes on writing behind a fence. So a fence puts what
//! runs to the same sleep, in no binlog. The server then stands as its origin: by that it is known, and woken where the same
//! server takes writes again. MySQL's `super_read_only` binds every event.

use std::time::Duration;

use tokio::time::Instant;

use super::sessions::{self, Client, LOOK_AFTER};
use crate::{
    core::{plan::events::status_changes, step::StepEnd},
    executor::batch::{Run, Stopped, done},
    model::{facts::ServerFacts, routine::ScheduledEvent, server::Flavor},
    session::{
        ResultSet, literal,
        scheduled_events::{self, events as listed},
    },
};

/// Those that run.
const RUNNING: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, STATUS AS status, \
    CHARACTER_SET_CLIENT AS character_set, COLLATION_CONNECTION AS collation_name \
    FROM information_schema.EVENTS WHERE STATUS='ENABLED' AND @@event_scheduler='ON'";
/// Those that a fence has put to sleep on this very server (MariaDB).
pub(super) const STOPPED_HERE: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, STATUS AS status, \
    CHARACTER_SET_CLIENT AS character_set, COLLATION_CONNECTION AS collation_name \
    FROM information_schema.EVENTS WHERE STATUS='SLAVESIDE_DISABLED' AND ORIGINATOR=@@server_id";
/// Restores the character set with which every session starts.
const OWN_CHARACTER_SET: &str =
    "SET SESSION character_set_client=utf8mb4, collation_connection=utf8mb4_general_ci";
/// How many have run on a MariaDB server since its start, whoever may see them; none where the scheduler is off.
const HAVE_RUN: &str = "SELECT VARIABLE_VALUE AS n FROM information_schema.GLOBAL_STATUS \
    WHERE VARIABLE_NAME='EXECUTED_EVENTS' AND @@event_scheduler='ON'";

/// What the account needs for all of this.
fn grants(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => {
            "EVENT and SET_ANY_DEFINER (before 8.2 SET_USER_ID), and SYSTEM_USER for events of accounts that have it"
        }
        Flavor::MariaDb => "EVENT, SET USER and BINLOG ADMIN",
    }
}

fn names<'a>(events: impl IntoIterator<Item = &'a ScheduledEvent>) -> String {
    events.into_iter().map(ScheduledEvent::to_string).collect::<Vec<_>>().join(", ")
}

/// Whether Quorate's account sees every event, as far as is known.
fn sees_all(run: &Run<'_>) -> Option<bool> {
    let access = run.options.channels.known.of(&run.target().address)?;
    access.grants.as_ref().map(|grants| grants.has("EVENT"))
}

/// Runs one `ALTER EVENT` for each event, in as few round trips as errors allow. Returns the events that were refused, with the reason.
///
/// `ALTER EVENT` overwrites the event's character set and collation with the session's, so the session takes on the event's first.
/// The SQL mode and the time zone are overwritten only together with the body or the schedule.
async fn each(
    run: &mut Run<'_>,
    events: &[ScheduledEvent],
    statement: impl Fn(&ScheduledEvent) -> String,
) -> Result<Vec<(ScheduledEvent, String)>, StepEnd> {
    // Statements are sent as UTF-8. In another character set the server would misread a name that is not ASCII.
    let (events, unspellable): (Vec<_>, Vec<_>) = events
        .iter()
        .partition(|event| event.character_set.starts_with("utf8") || statement(event).is_ascii());
    let why = |event: &ScheduledEvent| format!("its name cannot be sent in {}", event.character_set);
    let mut refused: Vec<_> = unspellable.into_iter().map(|event| (event.clone(), why(event))).collect();
    let mut from = 0;
    while from < events.len() {
        let pairs = events[from..].iter().flat_map(|event| [character_set_of(event), statement(event)]);
        let batch: Vec<String> = pairs.chain([OWN_CHARACTER_SET.to_owned()]).collect();
        match run.change(&batch).await {
            Ok(_) => break,
            Err(Stopped::At(at, error)) => {
                run.ask(OWN_CHARACTER_SET).await?;
                from += at / 2;
                refused.extend(events.get(from).map(|event| ((*event).clone(), error.to_string())));
                from += 1;
            }
            Err(stopped) => return Err(run.ended(stopped)),
        }
    }
    Ok(refused)
}

fn character_set_of(event: &ScheduledEvent) -> String {
    let (character_set, collation) = (literal(&event.character_set), literal(&event.collation));
    format!("SET SESSION character_set_client={character_set}, collation_connection={collation}")
}

/// Returns the statements with which an operator sets the status and changes nothing else.
fn by_hand(event: &ScheduledEvent, to: &str) -> String {
    format!("{}; {}", character_set_of(event), alter(event, to))
}

/// Those that were not refused, by name.
fn done_of(events: &[ScheduledEvent], refused: &[(ScheduledEvent, String)]) -> Option<String> {
    let done = events.iter().filter(|event| !refused.iter().any(|(other, _)| other == *event));
    Some(names(done)).filter(|names| !names.is_empty())
}

/// Without its definer named it would run with our rights from now on.
fn alter(event: &ScheduledEvent, to: &str) -> String {
    let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
    let (user, host) = event.definer.rsplit_once('@').unwrap_or((&event.definer, "%"));
    let (user, host) = (quoted(user), quoted(host));
    format!("ALTER DEFINER={user}@{host} EVENT {}.{} {to}", quoted(&event.database), quoted(&event.name))
}

/// Does that to them on this server alone (MariaDB), or, where that is not allowed and `may_log`, in its binlog: those that were
/// refused. Replicas know each as one that is not theirs to run, either way.
async fn alter_here(
    run: &mut Run<'_>,
    events: &[ScheduledEvent],
    to: &str,
    may_log: bool,
) -> Result<Vec<(ScheduledEvent, String)>, StepEnd> {
    let quietly = |event: &ScheduledEvent| format!("SET STATEMENT sql_log_bin=0 FOR {}", alter(event, to));
    let refused = each(run, events, quietly).await?;
    if refused.is_empty() || !may_log {
        return Ok(refused);
    }
    let again: Vec<ScheduledEvent> = refused.into_iter().map(|(event, _)| event).collect();
    each(run, &again, |event| alter(event, to)).await
}

// ---- On a server that is no primary any more (MariaDB).

/// What is asked behind a fence, in the same round trip, for [`stop`].
pub(super) fn questions(run: &Run<'_>) -> Vec<&'static str> {
    let unseen = (sees_all(run) == Some(false)).then_some(HAVE_RUN);
    [RUNNING].into_iter().chain(unseen).collect()
}

/// Stops what runs here, by the answers to [`questions`]; whether anything did. `may_log`: whoever is the primary next will hold what
/// is written here still.
pub(super) async fn stop(run: &mut Run<'_>, answers: &[ResultSet], may_log: bool) -> Result<bool, StepEnd> {
    let events = answers.first().map(listed).unwrap_or_default();
    if events.is_empty() {
        if answers.get(1).is_some_and(have_run) {
            run.note(unseen());
        }
        return Ok(false);
    }
    let left = alter_here(run, &events, "DISABLE ON SLAVE", may_log).await?;
    if let Some(stopped) = done_of(&events, &left) {
        run.note(format!("scheduled events that run here no more: {stopped}"));
    }
    if let Some((_, why)) = left.first() {
        run.note(format!(
            "{} GO ON RUNNING HERE, and write past read_only where their definer has READ ONLY ADMIN ({why}): SET GLOBAL \
             event_scheduler=OFF, or grant {} to Quorate's account",
            names(left.iter().map(|(event, _)| event)),
            grants(Flavor::MariaDb)
        ));
    }
    Ok(true)
}

fn have_run(answer: &ResultSet) -> bool {
    answer.first().and_then(|row| row.number::<u64>("n")).is_some_and(|n| n > 0)
}

fn unseen() -> String {
    format!(
        "scheduled events run here that Quorate's account may not see: those of a definer with READ ONLY ADMIN write past read_only, \
         on a former primary too. Grant {} to it, or SET GLOBAL event_scheduler=OFF on whoever is no primary",
        grants(Flavor::MariaDb)
    )
}

/// What a change of roles would not stop, in a sentence.
pub(super) async fn beyond_reach(run: &mut Run<'_>) -> Result<Option<String>, StepEnd> {
    if run.flavor() == Flavor::MySql || sees_all(run) != Some(false) {
        return Ok(None);
    }
    Ok(run.ask(HAVE_RUN).await?.first().is_some_and(have_run).then(unseen))
}

/// Waits until no event is at work: one that began before goes on writing to its end. The facts behind that.
pub(super) async fn see_ended(run: &mut Run<'_>, within: Duration) -> Result<ServerFacts, StepEnd> {
    let until = Instant::now() + within;
    while sessions::clients(run).await?.iter().any(Client::is_event) {
        if Instant::now() >= until || run.left() <= LOOK_AFTER {
            return Err(
                run.unknown("a scheduled event is still at work, and may write past read_only".to_owned())
            );
        }
        tokio::time::sleep(LOOK_AFTER).await;
    }
    run.facts().await
}

/// Wakes what a fence had put to sleep here: the server takes writes again.
pub(super) async fn wake(run: &mut Run<'_>, stopped: &ResultSet) -> Result<(), StepEnd> {
    let events = listed(stopped);
    if events.is_empty() {
        return Ok(());
    }
    let left = alter_here(run, &events, "ENABLE", true).await?;
    run.note(match &left[..] {
        [] => format!("scheduled events that run here again: {}", names(&events)),
        [(event, why), ..] => format!(
            "{} of {} scheduled events that were stopped here RUN NOWHERE ({why}): {}",
            left.len(),
            events.len(),
            by_hand(event, "ENABLE")
        ),
    });
    Ok(())
}

// ---- On the new primary.

/// Gives each event that arrived by replication the status that it had on the old primary, whose events are `on_old`. Changes nothing
/// if the status of any of them is not known.
pub(super) async fn enable(run: &mut Run<'_>, on_old: &[ScheduledEvent]) -> Result<StepEnd, StepEnd> {
    let answer = run.ask(scheduled_events::EVENTS).await?.pop().unwrap_or_default();
    let on_new = listed(&answer);
    let scheduler_runs = answer.first().and_then(|row| row.get("scheduler")) == Some("ON");
    match status_changes(on_old, &on_new, scheduler_runs) {
        Ok(changes) => {
            let enabled = set_status(run, &changes.enable, "ENABLE", "enabled").await?;
            if enabled && changes.needs_scheduler && !scheduler_runs {
                switch_on(run).await?;
            }
            set_status(run, &changes.disable, "DISABLE", "disabled").await?;
        }
        Err(unknown) => run.note(format!(
            "no scheduled event was enabled, because the status of these on the old primary is not known: {}",
            unknown.join(", ")
        )),
    }
    if on_new.is_empty() && on_old.is_empty() && sees_all(run) == Some(false) {
        run.note(format!(
            "scheduled events that ran on the old primary, if any did, run nowhere now: grant {} to Quorate's account, which does \
             not see them",
            grants(run.flavor())
        ));
    }
    Ok(done(run.facts().await?))
}

/// Alters the events and notes the result. Returns whether any was altered.
async fn set_status(
    run: &mut Run<'_>,
    events: &[ScheduledEvent],
    to: &str,
    status: &str,
) -> Result<bool, StepEnd> {
    let refused = each(run, events, |event| alter(event, to)).await?;
    if let Some(altered) = done_of(events, &refused) {
        run.note(format!("scheduled events {status}, as on the old primary: {altered}"));
    }
    if !refused.is_empty() {
        let each = refused.iter().map(|(event, why)| format!("{} ({why})", by_hand(event, to)));
        run.note(format!(
            "scheduled events that could not be {status} and RUN NOWHERE (Quorate's account needs {}); run here: {}",
            grants(run.flavor()),
            each.collect::<Vec<_>>().join("; ")
        ));
    }
    Ok(refused.len() < events.len())
}

/// Starts the event scheduler, which was running on the old primary.
async fn switch_on(run: &mut Run<'_>) -> Result<(), StepEnd> {
    match run.change(&["SET GLOBAL event_scheduler=ON".to_owned()]).await {
        Ok(_) => run.note("its event scheduler was off, and is on"),
        Err(Stopped::At(_, error)) => {
            run.note(format!("its event scheduler is OFF: SET GLOBAL event_scheduler=ON ({error})"));
        }
        Err(stopped) => return Err(run.ended(stopped)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_names() {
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
