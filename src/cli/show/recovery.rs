//! Formats recoveries, plans and the output of `explain`.

use std::collections::BTreeSet;

use super::{
    cluster_name, format_utc,
    layout::{MARKERS, NARROW_COLUMN, optional},
    or_dash,
    style::Style,
    table,
};
use crate::{
    duration::format_duration,
    json::{kind_name, state_name},
};
use quorate_model::text::count;
use quorate_proto::v1 as pb;

fn state(record: &pb::RecoveryRecord, paint: Style) -> String {
    let name = state_name(record.state());
    match record.state() {
        pb::RecoveryState::Succeeded => paint.good(&name),
        pb::RecoveryState::Failed => paint.bad(&name),
        _ => paint.warn(&name),
    }
}

/// Returns why a recovery ended. A running recovery has a reason only while it is being rolled back.
fn reason(record: &pb::RecoveryRecord) -> String {
    match (record.state(), record.fence_unknown) {
        (pb::RecoveryState::Running, true) => {
            format!("rolling back, and the primary may still be read-only: {}", record.given_up)
        }
        (pb::RecoveryState::Running, false) if !record.given_up.is_empty() => {
            format!("rolling back: {}", record.given_up)
        }
        _ => record.reason.clone(),
    }
}

fn verdict(record: &pb::RecoveryRecord) -> &str {
    record.data_loss.as_ref().map_or("unknown", |loss| &loss.verdict)
}

/// Returns the end of a recovery's first line, which says whether data was lost.
fn data_loss_summary(record: &pb::RecoveryRecord, paint: Style) -> String {
    let summary = match verdict(record) {
        "pending" => return String::new(),
        "not_promoted" => "no server was promoted".to_owned(),
        "none" => paint.good("no acknowledged writes lost"),
        "lost" => {
            let least = record.data_loss.as_ref().map_or(0, |loss| loss.transactions);
            paint.bad(&format!("DATA LOST: at least {}", count(least, "transaction")))
        }
        _ => paint.warn("data loss unknown"),
    };
    format!("; {summary}")
}

/// Returns the name of a kind of recovery, for a sentence.
pub(crate) fn noun(kind: pb::Kind) -> String {
    if kind == pb::Kind::Forced { "forced failover".into() } else { kind_name(kind) }
}

/// Formats a table of recoveries.
pub fn list(records: &[pb::RecoveryRecord], paint: Style) -> String {
    if records.is_empty() {
        return "no recoveries\n".into();
    }
    let row = |record: &pb::RecoveryRecord| {
        vec![
            record.id.to_string(),
            format_utc(record.started_unix_ms),
            cluster_name(&record.alias, &record.cluster).to_owned(),
            kind_name(record.kind()),
            state(record, paint),
            match verdict(record) {
                "pending" | "not_promoted" => "-".to_owned(),
                "none" => "no".to_owned(),
                "lost" => paint.bad("YES"),
                _ => paint.warn("unknown"),
            },
            format_duration(record.took_ms),
            format!("{} -> {}", record.old_primary, or_dash(&record.new_primary)),
            or_dash(&record.code).to_owned(),
            if record.acknowledged.is_some() { "yes" } else { "no" }.to_owned(),
            reason(record),
        ]
    };
    let rows: Vec<Vec<String>> = records.iter().map(row).collect();
    table(
        &[
            "ID",
            "STARTED (UTC)",
            "CLUSTER",
            "KIND",
            "STATE",
            "DATA LOST",
            "TOOK",
            "PRIMARY",
            "CODE",
            "ACKED",
            "RESULT",
        ],
        &rows,
    )
}

/// Formats one recovery in full.
pub fn details(record: &pb::RecoveryRecord, paint: Style) -> String {
    details_in(record, &pb::RecoveryContext::default(), paint)
}

fn steps_table(steps: &[pb::StepRecord], paint: Style) -> String {
    let row = |step: &pb::StepRecord| {
        let outcome =
            if step.outcome.starts_with("done") { step.outcome.clone() } else { paint.bad(&step.outcome) };
        vec![
            format!("  +{} ms", step.at_ms),
            step.step.clone(),
            step.server.clone(),
            step.node.to_string(),
            format!("{} ms", step.took_ms),
            outcome,
        ]
    };
    let rows: Vec<Vec<String>> = steps.iter().map(row).collect();
    table(&["  AT", "STEP", "SERVER", &optional("NODE"), "TOOK", "OUTCOME"], &rows)
}

/// Like [`details`], with what was wrong before and what is wrong now.
pub(crate) fn details_in(record: &pb::RecoveryRecord, context: &pb::RecoveryContext, paint: Style) -> String {
    let mut text = format!(
        "{} {} of {}: {} after {}{}\n",
        noun(record.kind()),
        paint.bold(&record.id.to_string()),
        cluster_name(&record.alias, &record.cluster),
        state(record, paint),
        format_duration(record.took_ms),
        data_loss_summary(record, paint)
    );
    if (record.kind(), record.state()) == (pb::Kind::Switchover, pb::RecoveryState::Succeeded) {
        for left in &record.left_behind {
            text +=
                &format!("{} {} was not attached to the new primary\n", paint.bad("warning:"), left.address);
        }
    }
    let mut line = |label: &str, value: &str| {
        if !value.is_empty() {
            text.push_str(&format!("  {label:<12}{NARROW_COLUMN}{}\n", value.replace(MARKERS, " ")));
        }
    };
    for problem in &context.problems_before {
        line(
            "before",
            &format!("since {}, {}: {}", format_utc(problem.began_unix_ms), problem.code, problem.text),
        );
    }
    if context.outage_began_unix_ms > 0 {
        let earlier = format_duration(record.started_unix_ms.saturating_sub(context.outage_began_unix_ms));
        let doubt = if context.outage_start_known { "" } else { "; it may have begun earlier" };
        line(
            "outage",
            &format!(
                "first seen {}, {earlier} before the start{doubt}",
                format_utc(context.outage_began_unix_ms)
            ),
        );
    }
    line("primary", &format!("{} -> {}", record.old_primary, or_dash(&record.new_primary)));
    line("code", &record.code);
    line("started", &format_utc(record.started_unix_ms));
    line("requested by", &record.requested_by);
    line(if record.state() == pb::RecoveryState::Succeeded { "result" } else { "reason" }, &record.reason);
    if record.state() == pb::RecoveryState::Running {
        line("rolling back", &record.given_up);
    }
    if record.fence_unknown {
        let warning = format!(
            "outcome unknown: {} may be read-only, or become read-only when it responds again",
            record.old_primary
        );
        line("fence", &paint.bad(&warning));
    }
    match &record.data_loss {
        Some(loss) if record.state() == pb::RecoveryState::Succeeded => line("data loss", &loss.text),
        _ => line("at risk", &record.lost),
    }
    if !record.unprotected.is_empty() {
        line("unprotected", &paint.bad(&record.unprotected));
    }
    if let Some(ack) = &record.acknowledged {
        line("acknowledged", &format!("by {}: {}", ack.by, ack.comment));
    }
    for left in &record.left_behind {
        line("left behind", &format!("{}: {}", left.address, left.why));
    }
    for problem in &context.problems_now {
        line("wrong now", &format!("{}: {}", problem.code, problem.text));
    }
    for task in &context.tasks {
        line("to do", &task.text);
    }
    for verdict in &record.evidence {
        line("evidence", &verdict_line(verdict));
    }
    text.push_str(&candidates(&record.considered, paint));
    if !record.steps.is_empty() {
        text.push_str(&steps_table(&record.steps, paint));
    }
    text
}

fn candidates(considered: &[pb::Considered], paint: Style) -> String {
    let line = |candidate: &pb::Considered| {
        let sign = if candidate.chosen { paint.good("*") } else { " ".into() };
        format!("  {sign} {}: {}\n", candidate.address, candidate.why)
    };
    considered.iter().map(line).collect()
}

fn verdict_line(verdict: &pb::Witness) -> String {
    let age = verdict.age_ms.map(|ms| format!(", {ms} ms old")).unwrap_or_default();
    let hard = if verdict.hard { ", hard evidence" } else { "" };
    let role = if verdict.voter { "" } else { " (learner)" };
    let not_counted = if verdict.not_counted.is_empty() || verdict.finding == "healthy" {
        String::new()
    } else {
        format!(" [not counted: {}]", verdict.not_counted)
    };
    if verdict.finding.is_empty() {
        return format!("node {}{role} has not reported a verdict", verdict.node);
    }
    let finding = match verdict.finding.as_str() {
        "blind" => "cannot judge the primary".to_owned(),
        finding => format!("reports {finding}"),
    };
    let text = if verdict.text.is_empty() { String::new() } else { format!(": {}", verdict.text) };
    format!("node {}{role} {finding}{hard}{age}{text}{not_counted}", verdict.node)
}

/// Formats the plan of a failover or switchover.
pub fn plan(plan: &pb::Plan, paint: Style) -> String {
    let name = cluster_name(&plan.alias, &plan.cluster);
    let mut text = match plan.kind() {
        pb::Kind::Switchover => format!("if {name} were switched over now"),
        pb::Kind::Forced => format!("if {name} were failed over by force now"),
        _ => format!("if the primary of {name} ({}) died now", or_dash(&plan.old_primary)),
    };
    let operation = if plan.kind() == pb::Kind::Switchover { "switchover" } else { "failover" };
    let outcome = match plan.new_primary.as_str() {
        _ if !plan.blocked_by.is_empty() => paint.bad(&format!("the {operation} would be refused")),
        "" => paint.bad("no server would be promoted"),
        candidate => format!("{} would become primary", paint.bold(candidate)),
    };
    text.push_str(&format!(", {outcome}\n"));
    for refusal in &plan.blocked_by {
        text.push_str(&format!("  {} {} ({})\n", paint.bad("refused:"), refusal.text, refusal.reason));
    }
    if !plan.blocked_by.is_empty() && !plan.new_primary.is_empty() {
        text.push_str(&format!("if nothing forbade it, {} would be promoted as follows\n", plan.new_primary));
    }
    for warning in &plan.warnings {
        text.push_str(&format!("  {} {warning}\n", paint.warn("warning:")));
    }
    if !plan.considered.is_empty() {
        text.push_str("candidates\n");
        text.push_str(&candidates(&plan.considered, paint));
    }
    match plan.lost.as_str() {
        "" if plan.new_primary.is_empty() => {}
        _ if !plan.loss_doubt.is_empty() => text.push_str(&format!("data loss: unknown; {}\n", plan.loss_doubt)),
        "" => text.push_str("data loss: none, according to the latest probes\n"),
        lost => text.push_str(&format!(
            "data loss: at least {} ({lost}) had reached no usable replica at the latest probes; while replication runs, these are usually just in transit\n",
            count(plan.lost_transactions, "transaction")
        )),
    }
    let row = |step: &pb::PlannedStep| {
        vec![
            format!("  {}", step.stage),
            step.stage_name.clone(),
            step.step.clone(),
            step.server.clone(),
            step.text.clone(),
        ]
    };
    let rows: Vec<Vec<String>> = plan.steps.iter().map(row).collect();
    if !rows.is_empty() {
        text.push_str(&table(
            &["  STAGE", &optional("PURPOSE"), &optional("STEP"), "SERVER", "ACTION"],
            &rows,
        ));
    }
    text
}

/// Formats a table of which nodes reach each server, and whether each replica is connected to its source.
fn reachability(servers: &[pb::Reach], paint: Style) -> String {
    let nodes: BTreeSet<u64> =
        servers.iter().flat_map(|entry| &entry.nodes).map(|probe| probe.node).collect();
    if nodes.is_empty() {
        return String::new();
    }
    let row = |entry: &pb::Reach| {
        let node_cell = |node: &u64| match entry.nodes.iter().find(|probe| probe.node == *node) {
            Some(probe) if probe.answers => paint.good("yes"),
            Some(probe) => paint.bad(probe_result_label(&probe.how)),
            None => "?".to_owned(),
        };
        let source = match (entry.source.as_str(), entry.receiver.as_str()) {
            ("", _) => "-".to_owned(),
            (source, "running") => source.to_owned(),
            (source, "") => format!("{source}: ?"),
            (source, other) => format!("{source}: {}", paint.bad(other)),
        };
        let server = format!("  {}", entry.server);
        [server].into_iter().chain(nodes.iter().map(node_cell)).chain([source]).collect::<Vec<_>>()
    };
    let rows: Vec<Vec<String>> = servers.iter().map(row).collect();
    let names: Vec<String> = nodes.iter().map(|node| format!("NODE {node}")).collect();
    let head: Vec<&str> =
        ["  SERVER"].into_iter().chain(names.iter().map(String::as_str)).chain(["SOURCE"]).collect();
    format!("\nreachability\n{}", table(&head, &rows))
}

/// Shortens the description of a failed probe to one word for a table cell.
fn probe_result_label(description: &str) -> &'static str {
    let labels = [
        ("connection refused", "refused"),
        ("silent", "silent"),
        ("connection closed", "closed"),
        ("login failed", "login"),
        ("too many connections", "full"),
        ("shutting down", "stopping"),
        ("another server", "wrong-id"),
        ("not probed", "?"),
        ("not asked", "?"),
    ];
    labels.iter().find(|(long, _)| description.contains(long)).map_or("no", |(_, short)| short)
}

/// Formats the nodes' verdicts, whether a quorum agrees, what prevents a recovery, and the failover plan.
pub fn explain(explanation: &pb::ExplainResponse, paint: Style) -> String {
    let name = paint.bold(cluster_name(&explanation.alias, &explanation.cluster));
    let primary = if explanation.primary.is_empty() { "unknown" } else { &explanation.primary };
    let mut text = format!("{name}: primary {primary}, epoch {}\n\nverdicts\n", explanation.primary_epoch);
    for verdict in &explanation.witnesses {
        text.push_str(&format!("  {}\n", verdict_line(verdict)));
        for replica in &verdict.replicas {
            text.push_str(&format!("    {} {}\n", replica.address, replica.sign));
        }
    }
    text.push_str(&reachability(&explanation.reach, paint));
    let agreement = explanation.agreement.clone().unwrap_or_default();
    let agreed =
        if agreement.agreed { paint.bad("failure confirmed") } else { paint.good("no failure confirmed") };
    // Here, "no quorum" would read as if the nodes had lost theirs.
    let votes = agreement.text.trim_start_matches("no quorum: ");
    text.push_str(&format!("\nagreement\n  {agreed}: {votes}\n"));
    text.push_str("\nobstacles to an automatic recovery\n");
    if explanation.against.is_empty() && explanation.recovery.is_none() {
        text.push_str("  none\n");
    }
    if let Some(id) = explanation.recovery {
        text.push_str(&format!("  recovery {id} is running\n"));
    }
    for refusal in &explanation.against {
        text.push_str(&format!("  {} ({})\n", refusal.text, refusal.reason));
    }
    for task in &explanation.orders {
        let since =
            if task.recovery == 0 { String::new() } else { format!(" since recovery {}", task.recovery) };
        let (id, server, stage, what) = (task.id, &task.server, &task.stage, &task.text);
        text.push_str(&format!("\npending fence and rejoin {id}{since}\n  {server} {stage}: {what}\n"));
    }
    text.push('\n');
    match (&explanation.plan, &explanation.plan_refusal) {
        (Some(failover_plan), _) => text.push_str(&plan(failover_plan, paint)),
        (None, Some(why)) => text.push_str(&format!("no failover plan is available: {}\n", why.text)),
        (None, None) => {}
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_recovery_says_whether_data_was_lost() {
        for (verdict, transactions, ending) in [
            ("lost", 8, "; DATA LOST: at least 8 transactions"),
            ("unknown", 8, "; data loss unknown"),
            ("none", 8, "; no acknowledged writes lost"),
            ("not_promoted", 0, "; no server was promoted"),
            ("pending", 0, " after 0 ms"),
        ] {
            let data_loss = Some(pb::DataLoss { verdict: verdict.into(), transactions, text: "why".into() });
            let text = details(&pb::RecoveryRecord { data_loss, ..Default::default() }, Style(false));
            assert!(text.lines().next().unwrap().ends_with(ending), "{text}");
        }
    }

    #[test]
    fn a_refused_plan_does_not_promise_a_new_primary() {
        let allowed = pb::Plan { new_primary: "db2:3306".into(), ..Default::default() };
        assert!(plan(&allowed, Style(false)).contains("db2:3306 would become primary"));
        let refused = pb::Plan { blocked_by: vec![pb::Refusal::default()], ..allowed };
        let text = plan(&refused, Style(false));
        assert!(text.lines().next().unwrap().ends_with("the failover would be refused"), "{text}");
        assert!(!text.contains("would become primary"), "{text}");
    }
}
