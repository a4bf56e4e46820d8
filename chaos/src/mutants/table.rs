//! Formats the results of the mutants for the terminal and as Markdown.

use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf};

use anyhow::Result;

use super::{Detection, MutantResult};
use crate::paths;

/// Returns the terminal line for one mutant.
pub fn line(result: &MutantResult) -> String {
    let detections: Vec<String> = result
        .detections
        .iter()
        .map(|detection| match detection {
            Ok(Detection { detector, effort: Some((seeds, minutes)) }) => {
                format!("caught by {detector} after {seeds} seeds ({minutes} simulated minutes)")
            }
            Ok(Detection { detector, effort: None }) => format!("caught by {detector}"),
            Err(why) => format!("NOT CAUGHT: {why}"),
        })
        .collect();
    format!("{} ({}): {}", result.mutant.name, result.mutant.promise, detections.join("; "))
}

/// Writes the tables and returns their path. `all_checks` adds the table of mutants per check.
pub fn write(results: &[MutantResult], checks: &[String], all_checks: bool) -> Result<PathBuf> {
    let mut text = String::from(
        "| mutant | breaks | injected bug | caught by | seeds | simulated minutes |\n|---|---|---|---|---|---|\n",
    );
    for result in results {
        let mutant = &result.mutant;
        let row = |get: &dyn Fn(&Detection) -> String| {
            let cells = result
                .detections
                .iter()
                .map(|detection| detection.as_ref().map_or_else(|why| format!("NOT: {why}"), get));
            cells.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
        };
        let (detector, seeds, minutes) = (
            row(&|found| found.detector.clone()),
            row(&|found| found.effort.map(|(seeds, _)| seeds.to_string()).unwrap_or_default()),
            row(&|found| found.effort.map(|(_, minutes)| minutes.to_string()).unwrap_or_default()),
        );
        writeln!(
            text,
            "| {} | {} | {} | {detector} | {seeds} | {minutes} |",
            mutant.name, mutant.promise, mutant.wrong
        )?;
    }
    if all_checks {
        text += &table_by_check(results, checks);
    }
    let file = paths::runs().join("mutants.md");
    std::fs::write(&file, text)?;
    Ok(file)
}

/// Returns a table of the mutants that make each check fail, quickest first.
fn table_by_check(results: &[MutantResult], checks: &[String]) -> String {
    let mut failed: BTreeMap<&str, Vec<(u64, &str)>> = BTreeMap::new();
    for result in results {
        for (check, seeds) in &result.checks {
            failed.entry(check).or_default().push((*seeds, &result.mutant.name));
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
