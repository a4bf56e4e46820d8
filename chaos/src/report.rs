//! `cargo chaos report`: an HTML page that shows what happened in each run, built from the run's artefacts.
//!
//! The page is a single file without scripts or external resources. If a run's artefacts are gone, only its
//! record is shown.

mod event_lines;
mod html;
mod page;
mod timeline;

use crate::{harness_error::harness_failure, trace};
use anyhow::{Context, Result};
use clap::Args;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Arguments of `cargo chaos report`.
#[derive(Args)]
pub struct ReportArgs {
    /// A file written by `--json`, or the directory of one or more runs, such as target/chaos/failed
    path: PathBuf,
    /// HTML file to write [default: PATH with the extension .html]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

/// Writes the page.
pub fn command(args: &ReportArgs) -> Result<u8> {
    let traces = if args.path.is_dir() { in_directory(&args.path)? } else { of_records(&args.path)? };
    if traces.is_empty() {
        return Err(harness_failure(format!("no runs found in {}", args.path.display())));
    }
    let output = args.output.clone().unwrap_or_else(|| args.path.with_extension("html"));
    let title = args.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    std::fs::write(&output, page::page(&title, &traces)).with_context(|| output.display().to_string())?;
    println!("wrote a report of {} runs to {}", traces.len(), output.display());
    Ok(0)
}

/// Loads the trace of each record in `file`. If a run's artefacts are gone, its trace holds only the record.
fn of_records(file: &Path) -> Result<Vec<Value>> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let records: Vec<Value> = serde_json::from_str(&text).context("not a file of records")?;
    let dir = file.parent().unwrap_or(Path::new(""));
    let traces = records.into_iter().map(|record| {
        let artefacts = record["artefacts"].as_str().map(|artefacts| dir.join(artefacts));
        let trace = artefacts.and_then(|artefacts| read(&artefacts).ok());
        trace.unwrap_or_else(|| json!({"record": record}))
    });
    Ok(traces.collect())
}

fn in_directory(dir: &Path) -> Result<Vec<Value>> {
    if dir.join(trace::FILE).exists() {
        return Ok(vec![read(dir)?]);
    }
    let entries = std::fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let mut dirs: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    dirs.sort();
    dirs.retain(|dir| dir.join(trace::FILE).exists());
    dirs.iter().map(|dir| read(dir)).collect()
}

fn read(dir: &Path) -> Result<Value> {
    let file = dir.join(trace::FILE);
    let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    serde_json::from_str(&text).with_context(|| file.display().to_string())
}

/// Returns the name of a run, for headings.
fn name(record: &Value) -> String {
    let text = |key: &str| record[key].as_str().unwrap_or_default().to_owned();
    let variant = text("variant");
    let variant = if variant.is_empty() { String::new() } else { format!(" [{variant}]") };
    format!("{}{variant}, {}, run {}", text("scenario"), text("flavor"), record["run"])
}

/// Returns the CSS class of a run, judged from its record alone: failed, without a result, or passed.
fn class(record: &Value) -> &'static str {
    let broken = record["violations"].as_array().is_some_and(|violations| !violations.is_empty());
    match record["outcome"].as_str() {
        _ if broken => "broken",
        Some("failed") => "broken",
        Some("skipped" | "rig-failed") => "rig",
        _ => "passed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{flavor::Flavor, record::Record};

    #[test]
    fn runs_are_read_from_a_file_or_a_directory() {
        let dir = std::env::temp_dir().join(format!("quorate-report-{}", std::process::id()));
        let runs = dir.join("runs.json.d").join("kill-primary-mysql-1");
        std::fs::create_dir_all(&runs).unwrap();
        let mut record = Record::begin("kill-primary", Flavor::Mysql, 3, 1, 1);
        record.artefacts = Some("runs.json.d/kill-primary-mysql-1".into());
        let record = serde_json::to_value(&record).unwrap();
        let gone = Record::begin("flap", Flavor::Mysql, 3, 1, 1);
        let records = json!([record, gone]);
        std::fs::write(dir.join("runs.json"), records.to_string()).unwrap();
        std::fs::write(runs.join(trace::FILE), json!({"record": record, "rig": []}).to_string()).unwrap();
        let by_file = of_records(&dir.join("runs.json")).unwrap();
        assert_eq!(
            (by_file.len(), by_file[0]["rig"].is_array(), by_file[1]["rig"].is_null()),
            (2, true, true)
        );
        assert_eq!(in_directory(&dir.join("runs.json.d")).unwrap(), in_directory(&runs).unwrap());
        let args = ReportArgs { path: dir.join("runs.json"), output: None };
        assert_eq!(command(&args).unwrap(), 0);
        let page = std::fs::read_to_string(dir.join("runs.html")).unwrap();
        assert!(page.contains("kill-primary, mysql, run 1") && page.contains("flap, mysql, run 1"));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
