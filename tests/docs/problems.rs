//! Checks that each problem code has a runbook, and generates its first line and the table of codes.

use std::fmt::Write;

use quorate::core::analysis::{Code, Repair, rows, unrepaired};

use crate::{generated, read};

const GUIDE: &str = "src/model/guide/problems.md";

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

fn sections() -> Vec<String> {
    read(GUIDE).lines().filter_map(|line| line.strip_prefix("### ")).map(str::to_owned).collect()
}

#[test]
fn each_runbook_starts_with_the_codes_description() {
    let sections = sections();
    for code in Code::ALL.iter().filter(|code| sections.contains(&code.to_string())) {
        let row = rows::code_info(*code);
        let severity = serde_json::to_value(row.severity).unwrap();
        let repaired = match (row.repair, unrepaired::why(*code)) {
            (_, Some(why)) => format!(", not repaired automatically ({why})"),
            (Repair::AdjustAckers | Repair::OpenPrimary, _) => {
                ", repaired automatically if policy allows".to_owned()
            }
            _ => ", repaired automatically".to_owned(),
        };
        let line =
            format!("*{}{repaired}:* {}.", capitalize(severity.as_str().unwrap()), capitalize(row.describes));
        generated::first_line(GUIDE, &format!("### {code}"), &line);
    }
}

#[test]
fn runbooks_and_problem_codes_match() {
    let named = sections();
    let codes: Vec<String> = Code::ALL.iter().map(Code::to_string).collect();
    for code in &codes {
        let runbooks = named.iter().filter(|name| *name == code).count();
        assert_eq!(
            runbooks, 1,
            "{code} needs exactly one section in {GUIDE} that says what it means and what to do"
        );
    }
    for name in &named {
        assert!(codes.contains(name), "{name} has a runbook but is not a problem code");
    }
}

#[test]
fn the_table_of_problem_codes_is_current() {
    let mut table = "| code | repaired | meaning |\n|---|---|---|\n".to_owned();
    for code in Code::ALL {
        let row = rows::code_info(*code);
        let repaired = match row.repair {
            Repair::Nothing => "",
            Repair::AdjustAckers | Repair::OpenPrimary => "policy ",
            _ => "yes ",
        };
        writeln!(table, "| `{code}` | {repaired}| {} |", row.describes).unwrap();
    }
    generated::part("docs/problems.md", "codes", &table);
}
