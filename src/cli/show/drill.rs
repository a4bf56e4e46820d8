//! Formats drills as text.

use super::{
    cluster_name, format_utc,
    layout::{render, wrap},
    style::Style,
    table,
};
use crate::duration::format_duration;
use quorate_proto::v1 as pb;

/// The number of earlier drills beside which a drill is shown. More would not fit 80 columns.
const EARLIER_SHOWN: usize = 4;
/// The phases in order, by their names in the API, each with its label.
const PHASES: [(&str, &str); 6] = [
    ("check", "check"),
    ("switch_over", "switch over"),
    ("verify", "verify"),
    ("switch_back", "switch back"),
    ("restore", "restore replicas"),
    ("verify_again", "verify again"),
];

fn label(phase: &str) -> &str {
    PHASES.iter().find(|(name, _)| *name == phase).map_or(phase, |(_, label)| label)
}

fn state(drill: &pb::Drill, paint: Style) -> String {
    match drill.state.as_str() {
        "passed" => paint.good("passed"),
        "failed" => paint.bad("failed"),
        other => paint.warn(other),
    }
}

/// Formats what a drill would do. `plan` is that of its first switchover.
pub fn plan(plan: &pb::Plan) -> String {
    let pb::Plan { old_primary, new_primary, .. } = plan;
    let mut text = format!(
        "{} is ready for a drill; nothing has been changed. The drill would:\n  \
         1. switch over from {old_primary} to {new_primary}, which pauses writes\n  \
         2. verify every replica\n  \
         3. switch back to {old_primary}, which pauses writes again\n  \
         4. restore the topology, and verify every replica again\n",
        cluster_name(&plan.alias, &plan.cluster)
    );
    plan.warnings.iter().for_each(|warning| text += &format!("note: {warning}\n"));
    wrap(&text)
}

/// Formats the line that reports the end of a phase.
pub fn progress(phase: &pb::DrillPhase) -> String {
    let result = if phase.failure.is_empty() { "done" } else { "failed" };
    format!("{}: {result} after {}", label(&phase.name), format_duration(phase.took_ms))
}

/// Formats the result of a drill, and its phases beside those of `earlier` drills, newest first.
pub fn report(drill: &pb::Drill, earlier: &[pb::Drill], paint: Style) -> String {
    let pb::Drill { id, primary, temporary_primary, final_primary, .. } = drill;
    let (name, took) = (cluster_name(&drill.alias, &drill.cluster), format_duration(drill.took_ms));
    let mut text = format!("drill {id} of {name}: {} after {took}\n", state(drill, paint));
    text += &match drill.state.as_str() {
        "passed" => format!("  switched over from {primary} to {temporary_primary} and back\n"),
        "running" => format!("  switching over from {primary} to {temporary_primary} and back\n"),
        _ if final_primary == primary => {
            format!("  {}\n  the primary is {primary}, as before\n", drill.failure)
        }
        _ => format!("  {}\n  the primary is now {final_primary}, not {primary}\n", drill.failure),
    };
    let mut text = wrap(&text);
    if !drill.restore_commands.is_empty() {
        text += "  to restore the topology once these servers are healthy, run:\n";
        drill.restore_commands.iter().for_each(|command| text += &format!("    {command}\n"));
    }
    let drills: Vec<&pb::Drill> = [drill].into_iter().chain(earlier.iter().take(EARLIER_SHOWN)).collect();
    text + "\n" + &render(&phase_table(&drills, paint), None)
}

/// Formats a table with a column for each drill and a row for each phase.
fn phase_table(drills: &[&pb::Drill], paint: Style) -> String {
    let row = |label: &str, cell: &dyn Fn(&pb::Drill) -> String| -> Vec<String> {
        [label.to_owned()].into_iter().chain(drills.iter().map(|drill| cell(drill))).collect()
    };
    let mut rows = vec![
        row("date (UTC)", &|drill| started(drill, "2026-01-31".len())),
        row("result", &|drill| state(drill, paint)),
    ];
    for (name, label) in PHASES {
        if name == "restore" && drills.iter().all(|drill| phase(drill, name).is_none()) {
            continue;
        }
        rows.push(row(label, &|drill| match phase(drill, name) {
            Some(phase) if phase.failure.is_empty() => format_duration(phase.took_ms),
            Some(_) => paint.bad("failed"),
            None if drill.running_phase == name => paint.warn("running"),
            None => "-".into(),
        }));
        if name.starts_with("switch_") {
            rows.push(row("  write pause", &|drill| write_pause(drill, name)));
        }
    }
    let head = row("DRILL", &|drill| drill.id.to_string());
    table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows)
}

fn phase<'a>(drill: &'a pb::Drill, name: &str) -> Option<&'a pb::DrillPhase> {
    drill.phases.iter().find(|phase| phase.name == name)
}

fn write_pause(drill: &pb::Drill, name: &str) -> String {
    phase(drill, name).and_then(|phase| phase.write_pause_ms).map_or("-".into(), format_duration)
}

/// Returns the first `length` characters of the time at which the drill started.
fn started(drill: &pb::Drill, length: usize) -> String {
    format_utc(drill.started_unix_ms).chars().take(length).collect()
}

/// Formats a table of drills.
pub fn list(drills: &[pb::Drill], paint: Style) -> String {
    if drills.is_empty() {
        return "no drills; run one with `quorate drill CLUSTER`\n".into();
    }
    let row = |drill: &pb::Drill| {
        vec![
            drill.id.to_string(),
            started(drill, "2026-01-31 12:34".len()),
            cluster_name(&drill.alias, &drill.cluster).to_owned(),
            state(drill, paint),
            format_duration(drill.took_ms),
            format!("{}, {}", write_pause(drill, "switch_over"), write_pause(drill, "switch_back")),
        ]
    };
    let rows: Vec<Vec<String>> = drills.iter().map(row).collect();
    table(&["ID", "STARTED (UTC)", "CLUSTER", "RESULT", "TOOK", "WRITE PAUSES"], &rows)
}
