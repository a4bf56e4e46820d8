//! Formats the results of the mutants for the terminal and as Markdown.

use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf};

use anyhow::Result;

use super::{Catch, MutantResult};
use crate::paths;

/// Returns the terminal line for one mutant.
pub fn line(tried: &MutantResult) -> String {
    let ends: Vec<String> = tried
        .ends
        .iter()
        .map(|end| match end {
            Ok(Catch { by, after: Some((seeds, minutes)) }) => {
                format!("caught by {by} after {seeds} seeds ({minutes} simulated minutes)")
            }
            Ok(Catch { by, after: None }) => format!("caught by {by}"),
            Err(why) => format!("NOT CAUGHT: {why}"),
        })
        .collect();
    format!("{} ({}): {}", tried.planted.name, tried.planted.promise, ends.join("; "))
}

/// Writes the tables and returns their path. `all_checks` adds the table of mutants per check.
pub fn write(tried: &[MutantResult], checks: &[String], all_checks: bool) -> Result<PathBuf> {
    let mut text = String::from(
        "| mutant | breaks | injected bug | caught by | seeds | simulated minutes |\n|---|---|---|---|---|---|\n",
    );
    for one in tried {
        let planted = &one.planted;
        let row = |get: &dyn Fn(&Catch) -> String| {
            let cells = one.ends.iter().map(|end| end.as_ref().map_or_else(|why| format!("NOT: {why}"), get));
            cells.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
        };
        let (by, seeds, minutes) = (
            row(&|catch| catch.by.clone()),
            row(&|catch| catch.after.map(|(seeds, _)| seeds.to_string()).unwrap_or_default()),
            row(&|catch| catch.after.map(|(_, minutes)| minutes.to_string()).unwrap_or_default()),
        );
        writeln!(
            text,
            "| {} | {} | {} | {by} | {seeds} | {minutes} |",
            planted.name, planted.promise, planted.wrong
        )?;
    }
    if all_checks {
        text += &of_checks(tried, checks);
    }
    let file = paths::runs().join("mutants.md");
    std::fs::write(&file, text)?;
    Ok(file)
}

/// Returns a table of the mutants that make each check fail, quickest first.
fn of_checks(tried: &[MutantResult], checks: &[String]) -> String {
    let mut failed: BTreeMap<&str, Vec<(u64, &str)>> = BTreeMap::new();
    for one in tried {
        for (check, seeds) in &one.checks {
            failed.entry(check).or_default().push((*seeds, &one.planted.name));
        }
    }
    let mut text = String::from("\n| check | fails with these mutants (seeds needed) |\n|---|---|\n");
    for check in checks {
        let mut by = failed.remove(check.as_str()).unwrap_or_default();
        by.sort_unstable();
        let by: Vec<String> = by.into_iter().map(|(seeds, name)| format!("{name} ({seeds})")).collect();
        let by = if by.is_empty() { "NEVER".to_owned() } else { by.join(", ") };
        text += &format!("| {check} | {by} |\n");
    }
    text
}
