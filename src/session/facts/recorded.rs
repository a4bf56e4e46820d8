//! Parses recorded query results with the code that parses a live server's. For tests only.

use super::parse;
use crate::{
    ResultSet,
    dialect::{Part, Profile},
};
use quorate_model::{
    facts::ServerFacts,
    server::{Flavor, Version},
};

/// Parses a recorded inventory. The text has sections such as `== profile` and `== variables`. Each holds
/// rows of `Name: value` lines, and a line of `*` starts a row.
pub fn parse_recorded(flavor: Flavor, version: &str, text: &str) -> Result<ServerFacts, String> {
    let section = |name: &str| {
        let from = text.split(&format!("\n== {name}\n")).nth(1)?;
        Some(vertical(from.split("\n== ").next()?))
    };
    let profile = section("profile").ok_or("no section `profile`")?;
    let version: Version = version.parse().map_err(|error| format!("{error}"))?;
    let profile = Profile::new(flavor, version, &profile);
    let parts = profile.statements(true);
    let name = |part: Part| format!("{part:?}").to_ascii_lowercase();
    let mut present = Vec::new();
    let mut sets = Vec::new();
    for (part, sql) in parts {
        if let Some(set) = section(&name(part)) {
            present.push((part, sql));
            sets.push(set);
        }
    }
    parse::facts(&profile, &present, &sets).map_err(|error| error.to_string())
}

fn vertical(text: &str) -> ResultSet {
    let mut columns: Vec<String> = Vec::new();
    let mut rows: Vec<Vec<Option<String>>> = Vec::new();
    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        if line.starts_with('*') {
            rows.push(Vec::new());
        } else if let (Some((name, value)), Some(row)) = (line.split_once(':'), rows.last_mut()) {
            if row.len() >= columns.len() {
                columns.push(name.trim().to_owned());
            }
            row.push(Some(value.trim().to_owned()).filter(|value| value != "NULL"));
        }
    }
    ResultSet::new(columns, rows)
}
