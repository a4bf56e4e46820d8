//! Formats the results of the mutants for the terminal and as Markdown.

use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf};

use anyhow::Result;

use super::{Catch, MutantResult};
use crate::paths;

/// Returns the terminal line for one mutant.
pub fn line(result: &MutantResult) -> String {
    let detections: Vec<String> = result
        .ends
        .iter()
        .map(|detection| match detection {
            Ok(Catch { by: detector, after: Some((seeds, minutes)) }) => {
                format!("caught by {detector} after {seeds} seeds ({minutes} simulated minutes)")
            }
            Ok(Catch { by: detector, after: None }) => format!("caught by {detector}"),
            Err(why) => format!("NOT CAUGHT: {why}"),
        })
        .collect();
    format!("{} ({}): {}", result.planted.name, result.planted.promise, detections.join("; "))
}

/// Writes the tables and returns their path. `all_checks` adds the table of mutants per check.
pub fn write(results: &[MutantResult], checks: &[String], all_checks: bool) -> Result<PathBuf> {
    let mut text = String::from(
        "| mutant | breaks | injected bug | caught by | seeds | simulated minutes |\n|---|---|---|---|---|---|\n",
    );
    for result in results {
        let mutant = &result.planted;
        let row = |get: &dyn Fn(&Catch) -> String| {
            let cells = result
                .ends
                .iter()
                .map(|detection| detection.as_ref().map_or_else(|why| format!("NOT: {why}"), get));
            cells.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
        };
        let (detector, seeds, minutes) = (
            row(&|found| found.by.clone()),
            row(&|found| found.after.map(|(seeds, _)| seeds.to_string()).unwrap_or_default()),
            row(&|found| found.after.map(|(_, minutes)| minutes.to_string()).unwrap_or_default()),
        );
        writeln!(
            text,
            "| {} | {} | {} | {detector} | {seeds} | {minutes} |",
            mutant.name, mutant.promise, mutant.wrong
        )?;
    }
    if all_checks {
        text += &of_checks(results, checks);
    }
    let file = paths::runs().join("mutants.md");
    std::fs::write(&file, text)?;
    Ok(file)
}

/// Returns a table of the mutants that make each check fail, quickest first.
fn of_checks(results: &[MutantResult], checks: &[String]) -> String {
    let mut failed: BTreeMap<&str, Vec<(u64, &str)>> = BTreeMap::new();
    for result in results {
        for (check, seeds) in &result.checks {
            failed.entry(check).or_default().push((*seeds, &result.planted.name));
        }
    }
    let mut text = String::from("\n| check | fails with these mutants (seeds needed) |\n|---|---|\n");
    for check in checks {
        let mut mutants = failed.remove(check.as_str()).unwrap_or_default();
        mutants.sort_unstable();
        let mutants: Vec<String> =
            mutants.into_iter().map(|(seeds, name)| format!("{name} ({seeds})")).collect();
        let mutants = if mutants.is_empty() { "NEVER".to_owned() } else { mutants.join(", ") };
        text += &format!("| {check} | {mutants} |\n");
    }
    text
}
