//! Formats whether the clusters take writes, which is the first thing on a screen.

use super::{cluster_name, style::Style};
use crate::duration::format_duration;
use quorate_model::datetime::format_utc;
use quorate_proto::v1 as pb;

/// The most clusters that are described in full.
const DESCRIBED_MAX: usize = 5;

/// Returns whether only an operator can end the outage that a refused failover has left.
pub fn is_refused(assessment: &pb::Assessment) -> bool {
    assessment.reason == "FAILOVER_REFUSED"
}

/// Formats one line if all clusters take writes, or else [`interruptions`].
pub fn headline(all: &[pb::Assessment], paint: Style) -> String {
    match !all.is_empty() && all.iter().all(|it| it.writes == "working") {
        true => format!("writes: {}\n", paint.good("working")),
        false => interruptions(all, paint),
    }
}

/// Formats the clusters that are not seen to take writes, each followed by an empty line.
pub fn interruptions(all: &[pb::Assessment], paint: Style) -> String {
    let affected: Vec<&pb::Assessment> = all.iter().filter(|it| it.writes != "working").collect();
    let mut text: String = affected.iter().take(DESCRIBED_MAX).map(|it| describe(it, paint) + "\n").collect();
    if let Some(more) = affected.len().checked_sub(DESCRIBED_MAX).filter(|more| *more > 0) {
        text += &format!("... and {more} more clusters; `quorate --json status` lists all\n\n");
    }
    text
}

fn describe(assessment: &pb::Assessment, paint: Style) -> String {
    let (name, why) = (cluster_name(&assessment.alias, &assessment.cluster), &assessment.why);
    let state = match (assessment.writes.as_str(), assessment.since_unix_ms) {
        ("down", Some(since)) => {
            let time = format_utc(since);
            let (time, _) = time.split_once('.').unwrap_or((&time, ""));
            paint.bad(&format!(
                "DOWN in {name} for {}{}, since {time} UTC",
                if assessment.may_be_longer { "at least " } else { "" },
                format_duration(assessment.down_for_ms)
            ))
        }
        ("down", None) => paint.bad(&format!("DOWN in {name}")),
        ("read_only", _) => paint.warn(&format!("off in {name}, by request")),
        _ => return format!("writes: {}: {why}\n", paint.warn(&format!("unknown in {name}"))),
    };
    let outlook = match assessment.ends_by_itself {
        true => format!("This should end by itself: Quorate is waiting for {}.", assessment.waiting_for),
        false => paint.bold("This will not end by itself."),
    };
    let mut text = format!("writes: {state}\n  {}: {why}.\n  {outlook}\n", assessment.reason);
    if !assessment.ways_out.is_empty() {
        text += "  Ways out, safest first:\n";
    }
    for (way, number) in assessment.ways_out.iter().zip(1..) {
        text += &match way.command.as_str() {
            "" => format!("  {number}. {}.\n", way.action),
            command => format!("  {number}. {}:\n       {}\n", way.action, paint.bold(command)),
        };
        text += &format!("     Cost: {}.\n", way.cost);
    }
    text
}
