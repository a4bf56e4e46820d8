//! Checks that every refusal reason is documented and that every RPC has a comment, and generates
//! docs/refusals.md.

use crate::docs::{files, generated, read};

const PAGE: &str = "src/model/guide/refusals.md";
/// Reasons without an underscore, which could not otherwise be told apart from other upper-case strings.
const SHORT: [&str; 6] = ["DOWNTIME", "MAINTENANCE", "OUTDATED", "OVERLOADED", "INTERNAL", "QUEUED"];

/// Reasons are found as upper-case string literals in the files that create refusals.
#[test]
fn the_table_of_refusals_matches_the_code() {
    let source = files("src/api", ".rs").iter().map(read).collect::<String>()
        + &read("src/core/refusal.rs")
        + &read("src/daemon/lead/leader/admission.rs");
    let mut reasons: Vec<&str> = source
        .split('"')
        .filter(|word| word.contains('_') || SHORT.contains(word))
        .filter(|word| !word.is_empty() && word.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
        .collect();
    reasons.sort_unstable();
    reasons.dedup();
    let page = read(PAGE);
    let listed: Vec<&str> =
        page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    for reason in &reasons {
        assert!(listed.contains(reason), "{PAGE} lacks a line: | `{reason}` | what it means, what to do |");
    }
    for reason in &listed {
        assert!(reasons.contains(reason), "{PAGE} lists {reason}, which the code never returns");
    }
}

#[test]
fn the_reference_of_refusals_is_current() {
    let guide = read(PAGE);
    let mut text = String::new();
    for (reason, advice) in guide.lines().filter_map(|row| row.strip_prefix("| `")?.split_once("` | ")) {
        text += &format!("\n### {reason}\n\n{}", generated::wrap("", advice.trim_end_matches(" |")));
    }
    generated::part("docs/refusals.md", "reasons", &text);
}

/// The comments in the proto files are the API reference.
#[test]
fn every_rpc_has_a_comment() {
    for file in files("proto/quorate/v1", ".proto") {
        let text = read(&file);
        assert!(text.starts_with("//"), "{file} does not start with a comment");
        let mut above = "";
        for line in text.lines().map(str::trim) {
            let needs = line.starts_with("rpc ");
            assert!(!needs || above.starts_with("//"), "{file}: `{line}` has no comment");
            above = line;
        }
    }
}
