//! Grants for operations that change no role. The leader may send their statements from their start to their
//! end.

use super::{Event, Grant};

/// Returns a grant for each operation in `events`. An operation's id is the log index of its start.
pub fn operations(events: &[Event]) -> Vec<Grant> {
    let started = events.iter().filter(|event| event.kind == "operation_started");
    let grant = |start: &Event| {
        let name = format!("operation {}", start.index);
        let is_its_end =
            |event: &&Event| event.text.strip_prefix(&name).is_some_and(|rest| rest.starts_with(' '));
        let ended = events.iter().filter(|event| event.kind == "operation_ended").find(is_its_end);
        Grant::any(name.clone(), start.time_ms, ended.map_or(f64::INFINITY, |event| event.time_ms))
    };
    started.map(grant).collect()
}
