//! The kill matrix as a table, with a row for each pause point and a column for each fault.

use super::{COLUMNS, Case};
use crate::{
    record::{Outcome, Record},
    runner::Verdict,
};
use std::collections::BTreeMap;

/// Returns a Markdown table with each case's result or, if it passed, the time until the first write on the
/// new primary.
pub fn table<'a>(results: impl Iterator<Item = (&'a Case, &'a Record)>) -> String {
    let mut points = Vec::new();
    let mut cells: BTreeMap<(String, String), String> = BTreeMap::new();
    for (case, record) in results {
        if !points.contains(&case.point()) {
            points.push(case.point());
        }
        cells.insert((case.point(), case.column()), cell(record));
    }
    let columns: Vec<String> = COLUMNS
        .iter()
        .map(|(leader_fault, after)| {
            Case { step: "", before: true, leader_fault: *leader_fault, after: *after }.column()
        })
        .collect();
    let mut text = format!("| moment | {} |\n|---|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
    for point in points {
        let row = columns.iter().map(|column| cells.get(&(point.clone(), column.clone())));
        let row: Vec<&str> = row.map(|cell| cell.map_or("-", String::as_str)).collect();
        text += &format!("| {point} | {} |\n", row.join(" | "));
    }
    text
}

fn cell(record: &Record) -> String {
    let time = record.first_write_ms.map_or_else(|| "-".into(), |ms| format!("{:.1} s", ms / 1000.0));
    match record.verdict(&[Outcome::Recovered]) {
        Verdict::Passed => time,
        Verdict::NoResult if record.outcome == Outcome::Skipped => "skipped".into(),
        Verdict::NoResult => "harness failure".into(),
        Verdict::Broken if record.violations.is_empty() => format!("**{:?}**", record.outcome).to_lowercase(),
        Verdict::Broken => "**violation**".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{flavor::Flavor, kill_matrix::After, kill_matrix::LeaderFault};

    #[test]
    fn missing_cases_are_empty_and_failures_are_bold() {
        let record = |outcome, violations: Vec<String>| {
            let record = Record::begin("kill-matrix", Flavor::Mysql, 3, 1, 1);
            Record { outcome, violations, first_write_ms: Some(1234.0), ..record }
        };
        let case = |leader_fault, after| Case { step: "intent", before: true, leader_fault, after };
        let results = [
            (case(LeaderFault::Killed, After::LeaderReturns), record(Outcome::Recovered, vec![])),
            (case(LeaderFault::Killed, After::OthersFinish), record(Outcome::Recovered, vec!["lost".into()])),
            (case(LeaderFault::Killed, After::CutOff), record(Outcome::Skipped, vec![])),
            (case(LeaderFault::Frozen, After::LeaderReturns), record(Outcome::Failed, vec![])),
        ];
        let text = table(results.iter().map(|(case, record)| (case, record)));
        let row = text.lines().nth(2).unwrap();
        assert_eq!(row, "| intent:before | 1.2 s | **violation** | skipped | **failed** | - | - |");
    }
}
