//! Formats recoveries, plans and the output of `explain`.

use std::collections::BTreeSet;

use super::{cluster_name, or_dash, paint::Paint, table, time};
use crate::{
    cli::{
        duration::spoken,
        json::{kind_name, state_name},
    },
    proto::v1 as pb,
};

fn state(record: &pb::RecoveryRecord, paint: Paint) -> String {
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
            format!("rolling back, fence outcome unknown: {}", record.given_up)
        }
        (pb::RecoveryState::Running, false) if !record.given_up.is_empty() => {
            format!("rolling back: {}", record.given_up)
        }
        _ => record.reason.clone(),
    }
}

/// Formats a table of recoveries.
pub fn list(records: &[pb::RecoveryRecord], paint: Paint) -> String {
    if records.is_empty() {
        return "no recoveries\n".into();
    }
    let row = |r: &pb::RecoveryRecord| {
        vec![
            r.id.to_string(),
            time(r.started_unix_ms),
            cluster_name(&r.alias, &r.cluster).to_owned(),
            kind_name(r.kind()),
            state(r, paint),
            spoken(r.took_ms),
            format!("{} -> {}", r.old_primary, or_dash(&r.new_primary)),
            or_dash(&r.code).to_owned(),
            if r.acknowledged.is_some() { "yes" } else { "no" }.to_owned(),
            reason(r),
        ]
    };
    let rows: Vec<Vec<String>> = records.iter().map(row).collect();
    table(
        &["ID", "STARTED (UTC)", "CLUSTER", "KIND", "STATE", "TOOK", "PRIMARY", "CODE", "ACKED", "REASON"],
        &rows,
    )
}

/// Formats one recovery in full.
pub fn whole(record: &pb::RecoveryRecord, paint: Paint) -> String {
    let mut text = format!(
        "{} {} of {}: {} after {}\n",
        kind_name(record.kind()),
        paint.bold(&record.id.to_string()),
        cluster_name(&record.alias, &record.cluster),
        state(record, paint),
        spoken(record.took_ms)
    );
    let mut line = |label: &str, value: &str| {
        if !value.is_empty() {
            text.push_str(&format!("  {label:<13}{value}\n"));
        }
    };
    line("primary", &format!("{} -> {}", record.old_primary, or_dash(&record.new_primary)));
    line("code", &record.code);
    line("started", &time(record.started_unix_ms));
    line("requested by", &record.requested_by);
    line("reason", &record.reason);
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
    line("lost", if record.lost.is_empty() { "nothing known" } else { &record.lost });
    if !record.unprotected.is_empty() {
        line("unprotected", &paint.bad(&record.unprotected));
    }
    if let Some(ack) = &record.acknowledged {
        line("acknowledged", &format!("by {}: {}", ack.by, ack.comment));
    }
    for left in &record.left_behind {
        line("left behind", &format!("{}: {}", left.address, left.why));
    }
    for witness in &record.evidence {
        line("evidence", &node_line(witness));
    }
    text.push_str(&candidates(&record.considered, paint));
    if !record.steps.is_empty() {
        let row = |step: &pb::StepRecord| {
            let outcome = if step.outcome.starts_with("done") {
                step.outcome.clone()
            } else {
                paint.bad(&step.outcome)
            };
            vec![
                format!("  +{} ms", step.at_ms),
                step.step.clone(),
                step.server.clone(),
                step.node.to_string(),
                format!("{} ms", step.took_ms),
                outcome,
            ]
        };
        let rows: Vec<Vec<String>> = record.steps.iter().map(row).collect();
        text.push_str(&table(&["  AT", "STEP", "SERVER", "NODE", "TOOK", "OUTCOME"], &rows));
    }
    text
}

fn candidates(considered: &[pb::Considered], paint: Paint) -> String {
    let line = |c: &pb::Considered| {
        let sign = if c.chosen { paint.good("*") } else { " ".into() };
        format!("  {sign} {}: {}\n", c.address, c.why)
    };
    considered.iter().map(line).collect()
}

fn node_line(verdict: &pb::Witness) -> String {
    let age = verdict.age_ms.map(|ms| format!(", {ms} ms old")).unwrap_or_default();
    let hard = if verdict.hard { ", hard evidence" } else { "" };
    let role = if verdict.voter { "" } else { " (learner)" };
    let not_counted = if verdict.not_counted.is_empty() {
        String::new()
    } else {
        format!(" [not counted: {}]", verdict.not_counted)
    };
    if verdict.finding.is_empty() {
        return format!("node {}{role} has not reported a verdict", verdict.node);
    }
    let finding = &verdict.finding;
    let text = if verdict.text.is_empty() { String::new() } else { format!(": {}", verdict.text) };
    format!("node {}{role} reports {finding}{hard}{age}{text}{not_counted}", verdict.node)
}

/// Formats the plan of a failover or switchover.
pub fn plan(plan: &pb::Plan, paint: Paint) -> String {
    let name = cluster_name(&plan.alias, &plan.cluster);
    let mut text = match plan.kind() {
        pb::Kind::Switchover => format!("if {name} were switched over now"),
        pb::Kind::Forced => format!("if {name} were failed over by force now"),
        _ => format!("if the primary of {name} ({}) died now", or_dash(&plan.old_primary)),
    };
    match plan.new_primary.as_str() {
        "" => text.push_str(&format!(", {}\n", paint.bad("nobody would be promoted"))),
        new => text.push_str(&format!(", {} would become primary\n", paint.bold(new))),
    }
    for refusal in &plan.blocked_by {
        text.push_str(&format!("  {} {} ({})\n", paint.bad("refused:"), refusal.text, refusal.reason));
    }
    for warning in &plan.warnings {
        text.push_str(&format!("  {} {warning}\n", paint.warn("warning:")));
    }
    if !plan.considered.is_empty() {
        text.push_str("candidates\n");
        text.push_str(&candidates(&plan.considered, paint));
    }
    match plan.lost.as_str() {
        "" => text.push_str("lost: nothing, as far as is known now\n"),
        lost => text.push_str(&format!(
            "lost: {lost}, which no replica held when it was last read; under writes, mostly what was on its way\n"
        )),
    }
    let row = |s: &pb::PlannedStep| {
        vec![format!("  {}", s.stage), s.stage_name.clone(), s.step.clone(), s.server.clone(), s.text.clone()]
    };
    let rows: Vec<Vec<String>> = plan.steps.iter().map(row).collect();
    if !rows.is_empty() {
        text.push_str(&table(&["  STAGE", "PURPOSE", "STEP", "SERVER", "ACTION"], &rows));
    }
    text
}

/// Formats a table of which nodes reach each server, and whether each replica is connected to its source.
fn reach(servers: &[pb::Reach], paint: Paint) -> String {
    let nodes: BTreeSet<u64> =
        servers.iter().flat_map(|entry| &entry.nodes).map(|probe| probe.node).collect();
    if nodes.is_empty() {
        return String::new();
    }
    let row = |entry: &pb::Reach| {
        let node_cell = |node: &u64| match entry.nodes.iter().find(|probe| probe.node == *node) {
            Some(probe) if probe.answers => paint.good("yes"),
            Some(probe) => paint.bad(in_short(&probe.how)),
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
fn in_short(description: &str) -> &'static str {
    let labels = [
        ("connection refused", "refused"),
        ("silent", "silent"),
        ("connection closed", "closed"),
        ("login failed", "login"),
        ("too many connections", "full"),
        ("shutting down", "stopping"),
        ("another server", "wrong-id"),
        ("not asked", "?"),
    ];
    labels.iter().find(|(long, _)| description.contains(long)).map_or("no", |(_, short)| short)
}

/// Formats the nodes' verdicts, whether a quorum agrees, what prevents a recovery, and the failover plan.
pub fn explain(explanation: &pb::ExplainResponse, paint: Paint) -> String {
    let name = paint.bold(cluster_name(&explanation.alias, &explanation.cluster));
    let primary = if explanation.primary.is_empty() { "unknown" } else { &explanation.primary };
    let mut text = format!("{name}: primary {primary}, epoch {}\n\nverdicts\n", explanation.primary_epoch);
    for verdict in &explanation.witnesses {
        text.push_str(&format!("  {}\n", node_line(verdict)));
        for replica in &verdict.replicas {
            text.push_str(&format!("    {} {}\n", replica.address, replica.sign));
        }
    }
    text.push_str(&reach(&explanation.reach, paint));
    let agreement = explanation.agreement.clone().unwrap_or_default();
    let agreed = if agreement.agreed {
        paint.bad("a quorum agrees on a failure")
    } else {
        paint.good("no quorum for a failure")
    };
    text.push_str(&format!("\nagreement\n  {agreed}: {}\n", agreement.text));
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
    for order in &explanation.orders {
        let since =
            if order.recovery == 0 { String::new() } else { format!(" since recovery {}", order.recovery) };
        let (id, server, stage, what) = (order.id, &order.server, &order.stage, &order.text);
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
