//! Scheduled events on a primary that are still in the status in which they arrived by replication.

use super::{MemberRow, server::ServerView};
use crate::analysis::{Class, Code, Repair, Severity};
use quorate_model::{
    inventory::{EventStatus, ScheduledEvent},
    policy::ScheduledEvents,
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
    applies: |server| !undecided(server).is_empty(),
    says: message,
}];

fn undecided<'a>(server: &ServerView<'a>) -> Vec<&'a ScheduledEvent> {
    let is_managed = server.is_primary
        && !server.recovery_runs
        && server.policy.scheduled_events != ScheduledEvents::Leave;
    let Some(inventory) = server.facts.and_then(|facts| facts.routine.as_ref()).filter(|_| is_managed) else {
        return Vec::new();
    };
    let times = inventory.writable_since_s.zip(inventory.read_at_s);
    if times.is_none_or(|(since_s, read_at_s)| read_at_s.saturating_sub(since_s) < GRACE_S) {
        return Vec::new();
    }
    inventory.events.iter().filter(|event| event.status == EventStatus::Replicated).collect()
}

fn message(server: &ServerView<'_>) -> String {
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
