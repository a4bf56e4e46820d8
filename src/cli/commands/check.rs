//! `quorate check`: lists what would hinder a failover, each finding with its fix.

use super::{ask, topology};
use crate::{
    Printer,
    connect::Session,
    error::{CliError, EXIT_FOUND},
    json,
    show::style::Style,
};
use quorate_proto::v1 as pb;

/// Runs the checks and prints the findings. Returns an error with exit code 5 if there are any.
pub async fn run(session: &mut Session, out: &Printer, target: String) -> Result<(), CliError> {
    let response = ask!(session, topology, check, pb::CheckRequest { target, own: false })?;
    out.print(|| json::derive(&response), |paint| as_text(&response, paint))?;
    match response.findings.len() {
        0 => Ok(()),
        1 => Err(CliError::new(EXIT_FOUND, "FOUND", "1 problem to fix")),
        many => Err(CliError::new(EXIT_FOUND, "FOUND", format!("{many} problems to fix"))),
    }
}

/// Formats the findings by server. Each fix is on a line of its own, so that it can be copied.
fn as_text(response: &pb::CheckResponse, paint: Style) -> String {
    let mut text = String::new();
    let mut last = None;
    for finding in &response.findings {
        let title: &str = if finding.server.is_empty() { "nodes" } else { &finding.server };
        if last.replace(title) != Some(title) {
            text.push_str(&format!("{}\n", paint.bold(title)));
        }
        let nodes: Vec<String> = finding.nodes.iter().map(u64::to_string).collect();
        let by = match finding.nodes.len() == response.nodes.len() {
            true => String::new(),
            false if finding.server.is_empty() => {
                paint.dim(&format!(" (reported by node {})", nodes.join(", ")))
            }
            false => paint.dim(&format!(" (seen by node {} only)", nodes.join(", "))),
        };
        let check = paint.warn(&finding.check);
        let mend = finding.mend.replace('\n', "\n    ");
        text.push_str(&format!("  {check}: {}{by}\n    {mend}\n", finding.text));
    }
    let nodes: Vec<String> = response.nodes.iter().map(u64::to_string).collect();
    let summary = format!("servers checked: {}, from nodes {}", response.servers.len(), nodes.join(", "));
    if !response.warnings.is_empty() {
        text.push_str(&format!("{}\n", paint.bold("Warnings:")));
    }
    for warning in &response.warnings {
        let server = if warning.server.is_empty() { String::new() } else { format!("{}: ", warning.server) };
        let check = paint.warn(&warning.check);
        text.push_str(&format!("  {check}: {server}{}\n", warning.text));
        text.extend(warning.mend.lines().map(|line| format!("    {line}\n")));
    }
    match response.findings.is_empty() {
        true if response.warnings.is_empty() => {
            format!("{text}{}: {summary}\n", paint.good("no problems found"))
        }
        true => format!("{text}no problems found apart from the warnings: {summary}\n"),
        false => text + &paint.dim(&format!("{summary}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_finding_has_its_statement_on_a_line_of_its_own() {
        let finding = |server: &str, text: &str, nodes: &[u64]| pb::Finding {
            check: "grants".into(),
            server: server.into(),
            text: text.into(),
            mend: "GRANT RELOAD ON *.* TO 'quorate'@'%'".into(),
            nodes: nodes.to_vec(),
        };
        let findings =
            vec![finding("db1:3306", "it lacks RELOAD", &[1, 2]), finding("db1:3306", "it is odd", &[2])];
        let response = pb::CheckResponse {
            findings,
            servers: vec!["db1:3306".into()],
            nodes: vec![1, 2],
            warnings: vec![],
        };
        let text = as_text(&response, Style(false));
        assert_eq!(
            text,
            "db1:3306\n  grants: it lacks RELOAD\n    GRANT RELOAD ON *.* TO 'quorate'@'%'\n  grants: it is odd (seen by node 2 only)\n    GRANT RELOAD ON *.* TO 'quorate'@'%'\nservers checked: 1, from nodes 1, 2\n"
        );
        assert!(
            as_text(&pb::CheckResponse { findings: vec![], ..response }, Style(false))
                .contains("no problems found")
        );
    }
}
