//! Scheduled events that do not run on a primary: they are still in the status that replication or a fence gave them,
//! or the scheduler has died.

use super::{MemberRow, server::ServerView};
use crate::analysis::{Class, Code, Repair, Severity};
use quorate_model::{
    inventory::{EventStatus, FiltersAndEvents, ScheduledEvent},
    policy::ScheduledEvents,
    server::Flavor,
};

/// Time that the leader is given to set the events of a new primary, in seconds.
const GRACE_S: u64 = 4;
/// The maximum number of events that the message names.
const NAMED_MAX: usize = 10;

pub(super) const ROWS: &[MemberRow] = &[MemberRow {
    code: Code::ScheduledEventsUnknown,
    class: Class::None,
    severity: Severity::Warning,
    repair: Repair::Nothing,
    describes: "scheduled events do not run on the primary, and an operator must decide whether they should",
    applies: |server| has_dead_scheduler(server) || !undecided(server).is_empty(),
    says: message,
}];

/// Returns the inventory of a primary that has been writable for long enough to have its events set.
fn settled_inventory<'a>(server: &ServerView<'a>) -> Option<&'a FiltersAndEvents> {
    let inventory = server.facts?.routine.as_ref().filter(|_| server.is_primary && !server.recovery_runs)?;
    (inventory.read_at_s?.saturating_sub(inventory.writable_since_s?) >= GRACE_S).then_some(inventory)
}

fn has_dead_scheduler(server: &ServerView<'_>) -> bool {
    settled_inventory(server).is_some_and(|inventory| inventory.has_dead_scheduler)
}

fn undecided<'a>(server: &ServerView<'a>) -> Vec<&'a ScheduledEvent> {
    let managed =
        settled_inventory(server).filter(|_| server.policy.scheduled_events != ScheduledEvents::Leave);
    let Some(inventory) = managed else { return Vec::new() };
    // A fence disables events on MariaDB, and a promotion by hand does not enable them again.
    let may_be_fenced = server.cluster.flavor == Flavor::MariaDb && server.cluster.epoch > 1;
    let is_undecided = |event: &&ScheduledEvent| match event.status {
        EventStatus::Replicated => true,
        EventStatus::StoppedHere => may_be_fenced,
        EventStatus::Running | EventStatus::SchedulerOff | EventStatus::Disabled => false,
    };
    inventory.events.iter().filter(is_undecided).collect()
}

fn message(server: &ServerView<'_>) -> String {
    if has_dead_scheduler(server) {
        return format!(
            "{} runs no scheduled events: event_scheduler is ON, but the scheduler's thread has exited. Run SET GLOBAL \
             event_scheduler=ON there",
            server.title()
        );
    }
    let events = undecided(server);
    let mut names: Vec<String> = events.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if events.len() > NAMED_MAX {
        names.push(format!("and {} more", events.len() - NAMED_MAX));
    }
    format!(
        "{} has scheduled events that run nowhere: {}. Quorate does not know whether they were enabled on the previous primary, or \
         could not set them. Run ALTER EVENT ... ENABLE or DISABLE for each, with its own definer and collation",
        server.title(),
        names.join(", ")
    )
}
