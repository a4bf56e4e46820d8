//! Formats responses as text: trees, tables and sentences. These functions do no I/O.

pub mod assessment;
pub mod drill;
pub mod group;
pub mod layout;
pub mod lists;
pub mod recovery;
pub mod reseed;
pub(super) mod runbook;
pub mod servers;
pub mod status;
pub mod style;
pub mod tree;

pub use quorate_model::datetime::format_utc;
use quorate_proto::v1 as pb;

/// Returns a cluster's alias, or its id if it has no alias.
pub fn cluster_name<'a>(alias: &'a str, id: &'a str) -> &'a str {
    if alias.is_empty() { id } else { alias }
}

/// Returns whether a cluster is in observe mode, through the global setting or its own.
pub fn is_observed(settings: &pb::Settings, cluster_id: &str) -> bool {
    let own =
        settings.clusters.iter().filter(|own| own.cluster == cluster_id).flat_map(|own| &own.recoveries);
    settings.recoveries.iter().chain(own).any(|switch| !switch.enabled && switch.observe)
}

/// Returns `text`, or a dash if it is empty.
pub(crate) fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// Formats a table with a header row. The result contains layout markers, which [`fit::fit`] turns into
/// padding.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let cells: Vec<String> = cells.map(|cell| cell.replace(layout::MARKERS, " ")).collect();
        cells.join(&layout::COLUMN.to_string()) + "\n"
    };
    let mut text = format!("{}{}", layout::TABLE, line(&mut head.iter().copied()));
    for row in rows {
        text.push_str(&line(&mut row.iter().map(String::as_str)));
    }
    text
}

/// Formats the effects of a change.
pub fn changed(changed: &pb::Changed) -> String {
    let prefix =
        if changed.log_index == 0 { "dry run, nothing was changed; the result would be: " } else { "" };
    let line =
        |effect: &String| format!("{}{effect}\n", if effect.starts_with("warning: ") { "" } else { prefix });
    match changed.effects.is_empty() {
        true => format!("{prefix}done (log index {})\n", changed.log_index),
        false => changed.effects.iter().map(line).collect(),
    }
}
