//! `check`: what would hinder a failover, each with what mends it.

use serde_json::{Value, json};

use super::{ask, topology};
use crate::{
    cli::{
        Printer,
        connect::Session,
        error::{CliError, EXIT_FOUND},
        show::paint::Paint,
    },
    proto::v1 as pb,
};

/// Asks, prints, and ends with an exit code of its own where something was found.
pub async fn run(session: &mut Session, out: &Printer, target: String) -> Result<(), CliError> {
    let answer = ask!(session, topology, check, pb::CheckRequest { target, own: false })?;
    out.print(|| as_json(&answer), |paint| as_text(&answer, paint))?;
    match answer.findings.len() {
        0 => Ok(()),
        1 => Err(CliError::new(EXIT_FOUND, "FOUND", "1 thing to mend")),
        many => Err(CliError::new(EXIT_FOUND, "FOUND", format!("{many} things to mend"))),
    }
}

fn as_json(answer: &pb::CheckResponse) -> Value {
    let finding = |f: &pb::Finding| {
        let server = Some(&f.server).filter(|server| !server.is_empty());
        json!({"check": f.check, "server": server, "text": f.text, "mend": f.mend, "nodes": f.nodes})
    };
    json!({
        "findings": answer.findings.iter().map(finding).collect::<Vec<_>>(),
        "warnings": answer.warnings.iter().map(finding).collect::<Vec<_>>(),
        "servers": answer.servers, "nodes": answer.nodes,
    })
}

/// A paragraph a finding: what mends it stands on a line of its own, to be copied whole.
fn as_text(answer: &pb::CheckResponse, paint: Paint) -> String {
    let mut text = String::new();
    let mut last = None;
    for finding in &answer.findings {
        let title: &str = if finding.server.is_empty() { "nodes" } else { &finding.server };
        if last.replace(title) != Some(title) {
            text.push_str(&format!("{}\n", paint.bold(title)));
        }
        let nodes: Vec<String> = finding.nodes.iter().map(u64::to_string).collect();
        let by = match finding.nodes.len() == answer.nodes.len() {
            true => String::new(),
            false => paint.dim(&format!(" (seen by node {} only)", nodes.join(", "))),
        };
        let check = paint.warn(&finding.check);
        text.push_str(&format!("  {check}: {}{by}\n    {}\n", finding.text, finding.mend));
    }
    let nodes: Vec<String> = answer.nodes.iter().map(u64::to_string).collect();
    let looked = format!("{} servers looked at from nodes {}", answer.servers.len(), nodes.join(", "));
    if !answer.warnings.is_empty() {
        text.push_str(&format!("{}\n", paint.bold("Warnings:")));
    }
    for warning in &answer.warnings {
        let server = if warning.server.is_empty() { String::new() } else { format!("{}: ", warning.server) };
        let check = paint.warn(&warning.check);
        text.push_str(&format!("  {check}: {server}{}\n    {}\n", warning.text, warning.mend));
    }
    match answer.findings.is_empty() {
        true => format!("{text}{}: {looked}\n", paint.good("nothing to mend")),
        false => text + &paint.dim(&format!("{looked}\n")),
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
        let answer = pb::CheckResponse {
            findings,
            servers: vec!["db1:3306".into()],
            nodes: vec![1, 2],
            warnings: vec![],
        };
        let text = as_text(&answer, Paint(false));
        assert_eq!(
            text,
            "db1:3306\n  grants: it lacks RELOAD\n    GRANT RELOAD ON *.* TO 'quorate'@'%'\n  grants: it is odd (seen by node \
             2 only)\n    GRANT RELOAD ON *.* TO 'quorate'@'%'\n1 servers looked at from nodes 1, 2\n"
        );
        assert!(
            as_text(&pb::CheckResponse { findings: vec![], ..answer }, Paint(false))
                .contains("nothing to mend")
        );
    }
}
