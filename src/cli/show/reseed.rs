//! Formats reseeds as text: their plan, their progress and their result.

use super::{
    cluster_name, format_utc,
    layout::wrap,
    style::{Style, sanitize},
    table,
};
use crate::duration::format_duration;
use quorate_proto::v1 as pb;

/// Moves the cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";
/// A pipe gets a line of progress whenever the copy has advanced by this many percent.
const PIPE_STEP_PERCENT: u64 = 10;
/// A pipe also gets a line if the progress has changed and this long has passed since the last line.
const PIPE_INTERVAL_MS: u64 = 30_000;

fn status(reseed: &pb::Reseed, paint: Style) -> String {
    match reseed.status.as_str() {
        "done" => paint.good("done"),
        "failed" => paint.bad("failed"),
        other => paint.warn(other),
    }
}

/// Returns what users call it.
pub fn noun(reseed: &pb::Reseed) -> &'static str {
    if reseed.method == "rewind" { "rewind" } else { "reseed" }
}

/// Returns the server, with its donor if it has one.
fn subject(reseed: &pb::Reseed) -> String {
    if reseed.donor.is_empty() {
        reseed.address.clone()
    } else {
        format!("{} from {}", reseed.address, reseed.donor)
    }
}

/// Formats the steps of a planned reseed, and what to know before confirming it.
pub fn plan(plan: &pb::Reseed) -> String {
    let cluster = cluster_name(&plan.alias, &plan.cluster);
    let mut text = format!("{cluster}: plan for {}ing {}\n", noun(plan), subject(plan));
    for (index, step) in plan.steps.iter().enumerate() {
        text += &format!("  {}. {step}\n", index + 1);
    }
    for donor in &plan.donors {
        let role = if donor.chosen { "donor" } else { "not the donor" };
        text += &format!("{} ({role}): {}\n", donor.address, donor.why);
    }
    plan.warnings.iter().for_each(|warning| text += &format!("warning: {warning}\n"));
    wrap(&text)
}

/// Formats a plan, or the state of a reseed. `with_history` adds its events.
pub fn details(reseed: &pb::Reseed, with_history: bool, paint: Style) -> String {
    if reseed.id == 0 {
        return plan(reseed) + "dry run: nothing has been changed\n";
    }
    let (status, took) = (status(reseed, paint), format_duration(reseed.took_ms));
    let mut text = format!("{} {} of {}: {status} after {took}\n", noun(reseed), reseed.id, subject(reseed));
    let activity = current_activity(reseed);
    // The last message repeats the status.
    text += &format!("  {}\n", activity.strip_prefix(&format!("{}: ", reseed.status)).unwrap_or(&activity));
    if reseed.status == "running" && reseed.cancel_requested {
        text += "  a cancellation has been requested\n";
    }
    if reseed.incomplete && reseed.status != "running" {
        text += &format!(
            "  {}\n",
            paint.bad("the server is half-copied: it is never promoted and gets no readers")
        );
    }
    if !reseed.unsaved.is_empty() {
        text += &format!("  transactions that could not be saved: {}\n", reseed.unsaved);
    }
    if !reseed.saved.is_empty() {
        text += &format!("errant transactions: {}\n", reseed.errant);
    }
    let mut text = wrap(&text);
    reseed.saved.iter().for_each(|file| text += &format!("  saved on node {}: {}\n", file.node, file.path));
    if with_history {
        text += &format!("started at {} UTC by {}\n", format_utc(reseed.started_unix_ms), reseed.by);
        reseed.events.iter().for_each(|event| text += &event_line(event));
    }
    text
}

fn event_line(event: &pb::reseed::Event) -> String {
    wrap(&format!("[{}] {}", format_duration(event.at_ms), event.text))
}

/// Returns the share of the data that has been copied, if the copy is running and its size is known.
fn percent(reseed: &pb::Reseed) -> Option<u64> {
    let percent = reseed.bytes_copied.saturating_mul(100).checked_div(reseed.bytes_total)?;
    is_copying(reseed).then_some(percent.min(100))
}

fn is_copying(reseed: &pb::Reseed) -> bool {
    reseed.status == "running" && reseed.stage == "copying"
}

fn current_activity(reseed: &pb::Reseed) -> String {
    let (copied, total) = (format_bytes(reseed.bytes_copied), format_bytes(reseed.bytes_total));
    match percent(reseed) {
        Some(percent) => format!("{percent}% ({copied} of {total}): {}", reseed.message),
        None if is_copying(reseed) && reseed.bytes_copied > 0 => format!("{copied}: {}", reseed.message),
        None => reseed.message.clone(),
    }
}

fn format_bytes(bytes: u64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, size)| bytes as f64 >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", bytes as f64 / size),
        None => format!("{bytes} B"),
    }
}

/// The progress report of one reseed. Each event gets a line. On a terminal the current activity is rewritten in
/// place below them; a pipe gets it now and then.
pub struct Progress {
    /// The width of the terminal, or `None` for a pipe.
    columns: Option<usize>,
    /// The last event that was printed. A record may drop old events, so their number does not identify it.
    last_event: Option<pb::reseed::Event>,
    /// The activity that a pipe last got: its text, its step of [`PIPE_STEP_PERCENT`] and its time.
    last_activity: (String, Option<u64>, u64),
}

impl Progress {
    pub fn new(columns: Option<usize>) -> Self {
        Self { columns, last_event: None, last_activity: Default::default() }
    }

    /// Returns the text that brings the report up to date.
    pub fn update(&mut self, reseed: &pb::Reseed) -> String {
        let printed = reseed.events.iter().rposition(|event| Some(event) == self.last_event.as_ref());
        let events: String =
            reseed.events.iter().skip(printed.map_or(0, |last| last + 1)).map(event_line).collect();
        self.last_event = reseed.events.last().cloned();
        let mut text = self.clear().to_owned() + &sanitize(&events, false);
        if reseed.status != "running" {
            return text;
        }
        let activity = current_activity(reseed);
        let line = sanitize(&format!("[{}] {activity}", format_duration(reseed.took_ms)), false).into_owned();
        let step = percent(reseed).map(|percent| percent / PIPE_STEP_PERCENT);
        let (last_text, last_step, last_ms) = &self.last_activity;
        let is_overdue = *last_text != activity && reseed.took_ms >= last_ms + PIPE_INTERVAL_MS;
        match self.columns {
            // A line that wraps could not be erased.
            Some(columns) => text.extend(line.replace('\n', " ").chars().take(columns.saturating_sub(1))),
            None if is_overdue || step.is_some() && step != *last_step => {
                text += &wrap(&line);
                self.last_activity = (activity, step, reseed.took_ms);
            }
            None => {}
        }
        text
    }

    /// Returns the text that erases the current activity from a terminal.
    pub fn clear(&self) -> &'static str {
        if self.columns.is_some() { ERASE_LINE } else { "" }
    }
}

/// Formats a table of reseeds.
pub fn list(reseeds: &[pb::Reseed], paint: Style) -> String {
    if reseeds.is_empty() {
        return "no reseeds\n".into();
    }
    let row = |reseed: &pb::Reseed| {
        let state = match (reseed.status.as_str(), percent(reseed)) {
            ("running", Some(percent)) => paint.warn(&format!("copying {percent}%")),
            ("running", None) => paint.warn(&reseed.stage.replace('_', " ")),
            _ => status(reseed, paint),
        };
        vec![
            reseed.id.to_string(),
            format_utc(reseed.started_unix_ms).chars().take("2026-01-31 12:34".len()).collect(),
            reseed.address.clone(),
            if reseed.donor.is_empty() { "(rewind)".to_owned() } else { reseed.donor.clone() },
            state,
            format_duration(reseed.took_ms),
        ]
    };
    let rows: Vec<Vec<String>> = reseeds.iter().map(row).collect();
    table(&["ID", "STARTED (UTC)", "SERVER", "DONOR", "STATE", "TOOK"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copying(percent: u64, events: &[&str]) -> pb::Reseed {
        pb::Reseed {
            status: "running".into(),
            stage: "copying".into(),
            message: "copying from db2:3306".into(),
            bytes_copied: percent * 20_000_000,
            bytes_total: 2_000_000_000,
            took_ms: percent * 10,
            events: events.iter().map(|text| pb::reseed::Event { at_ms: 5, text: (*text).into() }).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_pipe_gets_each_event_once_and_a_line_for_each_tenth() {
        let mut progress = Progress::new(None);
        let updates = [(1, &["a"][..]), (9, &["a"]), (12, &["a", "b"]), (13, &["b", "c"])];
        let text: String =
            updates.map(|(percent, events)| progress.update(&copying(percent, events))).concat();
        let expected = "[5 ms] a\n[10 ms] 1% (20.0 MB of 2.0 GB): copying from db2:3306\n[5 ms] b\n\
             [120 ms] 12% (240.0 MB of 2.0 GB): copying from db2:3306\n[5 ms] c\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_terminal_gets_one_line_that_is_rewritten_and_finally_erased() {
        let mut progress = Progress::new(Some(20));
        assert_eq!(
            progress.update(&copying(50, &["a\x1b[2J"])),
            "\r\x1b[K[5 ms] a\\u{1b}[2J\n[500 ms] 50% (1.0 G"
        );
        let done = pb::Reseed { status: "done".into(), ..copying(100, &["a\x1b[2J"]) };
        assert_eq!(progress.update(&done), ERASE_LINE);
    }
}
