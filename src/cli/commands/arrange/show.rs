//! Formats operations as text.

use crate::{
    duration::format_duration,
    show::{cluster_name, format_utc, style::Style, table},
};
use quorate_proto::v1 as pb;

fn state(operation: &pb::Operation, paint: Style) -> String {
    match operation.state.as_str() {
        "done" => paint.good("done"),
        "undone" | "unfinished" => paint.bad(&operation.state),
        other => paint.warn(other),
    }
}

/// Formats a table of operations.
pub fn list(operations: &[pb::Operation], paint: Style) -> String {
    if operations.is_empty() {
        return "no operations\n".into();
    }
    let row = |operation: &pb::Operation| {
        vec![
            operation.id.to_string(),
            format_utc(operation.started_unix_ms),
            cluster_name(&operation.alias, &operation.cluster).to_owned(),
            state(operation, paint),
            format_duration(operation.took_ms),
            operation.requested_by.clone(),
            match operation.why.as_str() {
                "" => operation.wish.clone(),
                why => format!("{}: {why}", operation.wish),
            },
        ]
    };
    let rows: Vec<Vec<String>> = operations.iter().map(row).collect();
    table(&["ID", "STARTED (UTC)", "CLUSTER", "STATE", "TOOK", "BY", "REQUEST"], &rows)
}

/// Formats the warnings of a plan, one on each line.
pub fn notes(notes: &[String], paint: Style) -> String {
    notes.iter().map(|note| format!("{}: {note}\n", paint.warn("note"))).collect()
}

/// Formats one operation in full: its plan if it has not started, and otherwise its result.
pub fn details(operation: &pb::Operation, paint: Style) -> String {
    if operation.jobs.is_empty() && operation.id == 0 {
        return format!(
            "{}: nothing to do, this is already the case\n{}",
            operation.wish,
            notes(&operation.notes, paint)
        );
    }
    let mut text = match operation.id {
        0 => format!(
            "{}: plan for \"{}\"; nothing has been changed\n",
            cluster_name(&operation.alias, &operation.cluster),
            operation.wish
        ),
        id => format!(
            "operation {id}: {}: {} after {}\n",
            operation.wish,
            state(operation, paint),
            format_duration(operation.took_ms)
        ),
    };
    let row = |job: &pb::operation::Job| {
        let change = match job.to.as_str() {
            "" => job.text.clone(),
            to if job.from.is_empty() => format!("-> {to}"),
            to => format!("{} -> {to}", job.from),
        };
        vec![format!("  {}", job.stage), job.server.clone(), change]
    };
    if !operation.jobs.is_empty()
        && (operation.id == 0 || operation.state != "done" || operation.jobs.len() <= 20)
    {
        let rows: Vec<Vec<String>> = operation.jobs.iter().map(row).collect();
        text.push_str(&table(&["  STAGE", "SERVER", "CHANGE"], &rows));
    }
    text.push_str(&notes(&operation.notes, paint));
    if !operation.why.is_empty() {
        text.push_str(&format!("aborted: {}\n", operation.why));
    }
    for left in &operation.left {
        text.push_str(&paint.bad(&format!("{} could not be restored: {}\n", left.server, left.why)));
    }
    text
}
