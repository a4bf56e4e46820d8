//! Generates the tables in docs/reference/metrics.md from the names and help texts in the source.

use std::{collections::BTreeMap, fmt::Write};

use crate::docs::{files, generated, read};

const PAGE: &str = "docs/reference/metrics.md";

/// The labels of the metrics whose names start with each prefix. The first match applies.
const LABELS: &[(&str, &str)] = &[
    ("quorate_build_info", "`version`"),
    ("quorate_certificate_", "`port`"),
    ("quorate_cluster_failover_obstacles", "`cluster`, `reason`, `severity`"),
    ("quorate_cluster_problems", "`cluster`, `code`, `severity`"),
    ("quorate_cluster_", "`cluster`"),
    ("quorate_server_", "`cluster`, `server`"),
    ("quorate_raft_peer_", "`node`"),
    ("quorate_recoveries_ended_", "`cluster`, `kind`, `ending`"),
    ("quorate_recovery_phase_", "`cluster`, `phase`"),
    ("quorate_proxy_connections_total", "`listener`, `cluster`"),
    ("quorate_proxy_connections", "`listener`, `cluster`, `server`"),
    ("quorate_proxy_account_", "`cluster`"),
    ("quorate_proxy_held_", "`cluster`"),
    ("quorate_proxy_readings_", ""),
    ("quorate_proxy_verifying", "`cluster`"),
    ("quorate_proxy_certificate_", "`certificate`"),
    ("quorate_proxy_node_", "`node`"),
    ("quorate_proxy_primary_epoch", "`cluster`"),
    ("quorate_proxy_unmoved_", "`listener`, `cluster`, `reason`"),
    ("quorate_proxy_", "`listener`, `cluster`"),
];

/// Returns the type and the help text of each metric that a source file writes, by name. The help text is
/// either the argument after the name, or the last sentence before it if that argument is `help`.
fn metrics(file: &str) -> BTreeMap<String, (&'static str, String)> {
    let source = read(file);
    let lines = source.lines().take_while(|line| *line != "#[cfg(test)]");
    let code: String = lines.map(str::trim).filter(|line| !line.starts_with("//")).collect();
    // String literals are at the odd positions.
    let parts: Vec<&str> = code.split('"').collect();
    let (mut found, mut last_sentence) = (BTreeMap::new(), "");
    for (at, literal) in parts.iter().copied().enumerate().skip(1).step_by(2) {
        if literal.ends_with('.') {
            last_sentence = literal;
        } else if literal.starts_with("quorate_") {
            let kind = ["gauge", "counter", "histogram"]
                .into_iter()
                .find(|kind| parts[at - 1].ends_with(&format!("{kind}(")))
                .unwrap_or_else(|| panic!("{file}: the type of {literal} was not found"));
            let help = if parts[at + 1].trim() == "," { parts[at + 2] } else { last_sentence };
            found.insert(literal.to_owned(), (kind, help.replace(" See docs/problems.md.", "")));
        }
    }
    found
}

fn table(sources: &[String]) -> String {
    let all: BTreeMap<_, _> = sources.iter().flat_map(|file| metrics(file)).collect();
    assert!(all.len() > 5, "only {} metrics were found in {sources:?}", all.len());
    let mut table = "| metric | type | labels | meaning |\n|---|---|---|---|\n".to_owned();
    for (name, (kind, help)) in all {
        let labels = LABELS.iter().find(|(prefix, _)| name.starts_with(*prefix)).map_or("", |found| found.1);
        writeln!(table, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
    }
    table
}

#[test]
fn the_tables_of_metrics_are_current() {
    let mut node = files("src/web/metrics", ".rs");
    node.push("src/web/metrics.rs".to_owned());
    generated::part(PAGE, "node", &table(&node));
    generated::part(PAGE, "proxy", &table(&["src/proxy/http.rs".to_owned()]));
}
