//! Formats the overview of `quorate status`.

use super::{assessment, cluster_name, is_observed, or_dash, servers, style::Style, table};
use crate::{duration::format_duration, json::enum_name};
use quorate_proto::v1 as pb;

/// The most rows of one section, so that a large fleet still fits on about one screen.
const ROWS_MAX: usize = 10;

/// The responses that the overview is made from.
pub struct Status<'a> {
    pub assessments: &'a [pb::Assessment],
    pub group: &'a pb::GroupStatus,
    /// The problems of the nodes themselves.
    pub node_problems: &'a [pb::Problem],
    pub clusters: &'a [pb::Cluster],
    pub settings: &'a pb::Settings,
    /// The clusters were read from one node's local state, without a leader.
    pub stale: bool,
    /// Each cluster's servers are listed too.
    pub lists_servers: bool,
}

/// Formats the overview.
pub fn text(status: &Status<'_>, paint: Style) -> String {
    let mut sections = vec![assessment::headline(status.assessments, paint) + &nodes(status, paint)];
    if status.clusters.is_empty() {
        sections.push(super::lists::clusters(&[], status.settings, paint));
        sections.extend((!status.node_problems.is_empty()).then(|| problems(status, paint)));
        return sections.join("\n");
    }
    sections.push(clusters(status, paint));
    if status.lists_servers {
        sections.extend(status.clusters.iter().map(|cluster| servers::table(&cluster.members, paint)));
    }
    let settings = cooldowns(status.clusters) + &suspensions(status.clusters);
    sections.push(failover(status, paint) + &problems(status, paint) + &settings);
    sections.join("\n")
}

/// Returns whether a failure of the primary would start an automatic failover now: `on`, or the reason why not
/// (`running`, `observe`, `off`, `maintenance`, `downtime`, `cooldown`, `backoff` or `rate-limited`).
pub(crate) fn recovery_mode(cluster: &pb::Cluster, settings: &pb::Settings) -> &'static str {
    match cluster.paused.first().map(|refusal| refusal.reason.as_str()) {
        _ if cluster.recovery.is_some() => "running",
        _ if is_observed(settings, &cluster.cluster) => "observe",
        None => "on",
        Some("MAINTENANCE") => "maintenance",
        Some("DOWNTIME") => "downtime",
        Some("CLUSTER_BLOCKED") => "cooldown",
        Some("BACK_OFF") => "backoff",
        Some("FLEET_BREAKER") => "rate-limited",
        Some(_) => "off",
    }
}

/// Returns whether a fault, and not an operator's choice, keeps a cluster from failing over.
pub(super) fn has_fault(readiness: &pb::Readiness) -> bool {
    readiness.obstacles.iter().any(|obstacle| obstacle.severity == "warning")
}

/// Returns whether a cluster's primary would not be replaced.
fn is_unready(cluster: &pb::Cluster) -> bool {
    cluster.readiness.as_ref().is_some_and(|readiness| !readiness.ready)
}

fn name(cluster: &pb::Cluster) -> &str {
    cluster_name(&cluster.alias, &cluster.cluster)
}

fn nodes(status: &Status<'_>, paint: Style) -> String {
    let group = status.group;
    let leader = match group.leader {
        0 => paint.bad(&format!(
            "node {} sees no leader, so no failover is possible unless the others have one",
            group.answered_by
        )),
        id => format!("leader is node {id}"),
    };
    let mut text = format!("group {}: {leader}\n", paint.bold(&group.group));
    if status.stale {
        let note = format!("this is the local state of node {}, which may be out of date", group.answered_by);
        text.push_str(&format!("{}\n", paint.warn(&note)));
    }
    let row = |node: &pb::Node| {
        let role = enum_name(node.role().as_str_name(), "NODE_ROLE_");
        let role = if node.role() == pb::NodeRole::Unreachable { paint.bad(&role) } else { role };
        vec![node.id.to_string(), node.address.clone(), role, or_dash(&node.datacenter).to_owned()]
    };
    let rows: Vec<Vec<String>> = group.nodes.iter().map(row).collect();
    text + &table(&["NODE", "ADDRESS", "ROLE", "DATACENTER"], &rows)
}

/// Formats the table of clusters. Those that need attention come first.
fn clusters(status: &Status<'_>, paint: Style) -> String {
    let mut clusters: Vec<&pb::Cluster> = status.clusters.iter().collect();
    clusters.sort_by_cached_key(|cluster| {
        let worst = cluster.problems.iter().map(severity_rank).min();
        (worst.unwrap_or(u8::MAX), recovery_mode(cluster, status.settings) == "on" && !is_unready(cluster))
    });
    let row = |cluster: &&pb::Cluster| {
        let replicas = || cluster.members.iter().filter(|member| member.role() != pb::Role::Primary);
        let is_healthy = |member: &&pb::Member| {
            member.health.as_ref().is_some_and(|it| matches!(&*it.level, "good" | "note"))
        };
        let (healthy, total) = (replicas().filter(is_healthy).count(), replicas().count());
        let is_refused =
            status.assessments.iter().any(|it| it.cluster == cluster.cluster && assessment::is_refused(it));
        let health = format!("{healthy} of {total} ok");
        vec![
            name(cluster).to_owned(),
            primary(cluster, paint),
            if healthy < total { paint.warn(&health) } else { health },
            durability(cluster, paint),
            match recovery_mode(cluster, status.settings) {
                "on" | "running" | "backoff" if is_refused && status.group.leader != 0 => {
                    paint.bad("not ready")
                }
                "on" if status.group.leader == 0 => paint.bad("no leader"),
                "on" if is_unready(cluster) => paint.bad("not ready"),
                "on" => paint.good("on"),
                mode => paint.warn(mode),
            },
        ]
    };
    let rows: Vec<Vec<String>> = clusters.iter().take(ROWS_MAX).map(row).collect();
    table(&["CLUSTER", "PRIMARY", "REPLICAS", "DURABILITY", "AUTO-RECOVERY"], &rows)
        + &omitted(clusters.len(), "clusters")
}

fn primary(cluster: &pb::Cluster, paint: Style) -> String {
    let Some(member) = cluster.members.iter().find(|member| member.address == cluster.primary) else {
        return paint.bad("unknown");
    };
    match &member.live {
        Some(live) if live.fresh && live.writable => member.address.clone(),
        Some(live) if live.fresh => paint.bad(&format!("{} (read-only)", member.address)),
        _ if member.status == "unchecked" => paint.warn(&format!("{} (no probe)", member.address)),
        _ => paint.bad(&format!("{} (no reply)", member.address)),
    }
}

fn durability(cluster: &pb::Cluster, paint: Style) -> String {
    let durability = cluster.durability.clone().unwrap_or_default();
    let semi_sync = format!("semi-sync {}/{}", durability.acks, durability.ackers.len());
    match durability.mode.as_str() {
        "semi_sync" if durability.conditions.is_empty() => semi_sync,
        "semi_sync" => paint.warn(&format!("{semi_sync}, conditional")),
        "unprotected" => paint.warn("unprotected"),
        _ => "async".to_owned(),
    }
}

/// Formats the clusters whose primary would not be replaced, faults first.
fn failover(status: &Status<'_>, paint: Style) -> String {
    let clusters = status.clusters;
    if clusters.iter().any(|cluster| cluster.readiness.is_none()) {
        return String::new();
    }
    let mut lines = Vec::new();
    for cluster in clusters {
        // Its readiness says to wait while an attempt is running.
        let is_refused =
            status.assessments.iter().any(|it| it.cluster == cluster.cluster && assessment::is_refused(it));
        if is_refused && cluster.recovery.is_some() {
            lines.push((
                (false, false),
                format!("{}: {}: see `writes` above", name(cluster), paint.bad("not ready")),
            ));
            continue;
        }
        if let Some(answer) =
            cluster.readiness.as_ref().filter(|answer| answer.ready && !answer.unmatchable.is_empty())
        {
            let verdict = paint.warn("ready, but may leave replicas stopped");
            let (name, replicas) = (name(cluster), answer.unmatchable.join(", "));
            lines.push(((true, true), format!("{name}: {verdict}: {replicas}. Run `quorate check {name}`")));
        }
        for warning in
            cluster.readiness.iter().filter(|answer| answer.ready).flat_map(|answer| &answer.warnings)
        {
            lines.push((
                (true, true),
                format!("{}: {}: {warning}", name(cluster), paint.warn("ready, but at risk")),
            ));
        }
        let of_datacenter = cluster.datacenter_readiness.as_ref().filter(|_| !is_unready(cluster));
        let Some(readiness) = of_datacenter.or(cluster.readiness.as_ref()).filter(|answer| !answer.ready)
        else {
            continue;
        };
        let is_unknown = readiness.obstacles.iter().all(|obstacle| obstacle.reason == "NOT_PROBED");
        let verdict = match readiness.datacenter.as_str() {
            "" if has_fault(readiness) => paint.bad("not ready"),
            "" if is_unknown => paint.warn("unknown"),
            datacenter if is_unknown => {
                paint.warn(&format!("ready, but unknown for the loss of {datacenter}"))
            }
            "" => paint.warn("not ready"),
            datacenter => paint.warn(&format!("ready, but not for the loss of {datacenter}")),
        };
        let describe = |obstacle: &pb::FailoverObstacle| match obstacle.fix.as_str() {
            "" => obstacle.text.clone(),
            fix => format!("{}. {fix}", obstacle.text),
        };
        let reasons: Vec<String> = readiness.obstacles.iter().map(describe).collect();
        let rank = (of_datacenter.is_some(), !has_fault(readiness));
        lines.push((rank, format!("{}: {verdict}: {}", name(cluster), reasons.join(". Also, "))));
    }
    if lines.is_empty() {
        let spans_datacenters = clusters.iter().any(|cluster| cluster.datacenter_readiness.is_some());
        let also = if spans_datacenters { ", also for the loss of a primary's datacenter" } else { "" };
        return format!("failover: ready{also}\n");
    }
    lines.sort_by_key(|(rank, _)| *rank);
    section("failover", lines.into_iter().map(|(_, line)| line).collect(), "--json status")
}

fn severity_rank(problem: &pb::Problem) -> u8 {
    match problem.severity.as_str() {
        "critical" => 0,
        "warning" => 1,
        _ => 2,
    }
}

fn problems(status: &Status<'_>, paint: Style) -> String {
    let of_clusters = status.clusters.iter().flat_map(|cluster| &cluster.problems);
    let mut problems: Vec<&pb::Problem> = status.node_problems.iter().chain(of_clusters).collect();
    problems.sort_by_key(|problem| severity_rank(problem));
    let is_explained = |problem: &pb::Problem| {
        problem.code == "CannotFailOver"
            && status.clusters.iter().any(|cluster| cluster.cluster == problem.cluster && is_unready(cluster))
    };
    let line = |problem: &pb::Problem| {
        let code = paint.severity(&problem.severity, &format!("{} {}", problem.severity, problem.code));
        match cluster_name(&problem.alias, &problem.cluster) {
            "" => format!("{code}: {}", problem.text),
            cluster if is_explained(problem) => format!("{cluster}: {code}: see `failover` above"),
            cluster => format!("{cluster}: {code}: {}", problem.text),
        }
    };
    section("problems", problems.into_iter().map(line).collect(), "problems")
}

fn cooldowns(clusters: &[pb::Cluster]) -> String {
    let line = |block: &pb::Block| {
        let (cluster, id) = (cluster_name(&block.alias, &block.cluster), block.recovery);
        format!(
            "{cluster}: expires in {}; to end it now: `quorate ack {id} --comment ...`",
            format_duration(block.left_ms)
        )
    };
    section("cooldowns", clusters.iter().flat_map(|cluster| &cluster.blocks).map(line).collect(), "settings")
}

/// Formats the maintenance windows and downtimes, if there are any.
fn suspensions(clusters: &[pb::Cluster]) -> String {
    let line = |subject: &str, kind: &str, pause: &pb::Pause| {
        format!(
            "{subject}: {kind} by {}, expires in {}: {}",
            pause.by,
            format_duration(pause.left_ms),
            pause.why
        )
    };
    let mut lines = Vec::new();
    for cluster in clusters {
        lines.extend(cluster.maintenance.iter().map(|pause| line(name(cluster), "maintenance", pause)));
        for member in &cluster.members {
            lines.extend(member.downtime.iter().map(|pause| line(&member.address, "downtime", pause)));
        }
    }
    if lines.is_empty() { String::new() } else { section("maintenance and downtimes", lines, "settings") }
}

/// Formats a heading with its lines. `command` is the subcommand that lists all of them.
fn section(heading: &str, lines: Vec<String>, command: &str) -> String {
    if lines.is_empty() {
        return format!("{heading}: none\n");
    }
    let shown: String = lines.iter().take(ROWS_MAX).map(|line| format!("  {line}\n")).collect();
    format!("{heading}:\n{shown}{}", omitted(lines.len(), command))
}

fn omitted(total: usize, command: &str) -> String {
    match total.saturating_sub(ROWS_MAX) {
        0 => String::new(),
        count => format!("  ... and {count} more; `quorate {command}` lists all\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::layout::render;

    #[test]
    fn a_cluster_that_cannot_fail_over_says_why_within_80_columns() {
        let answer = |ready: bool, datacenter: &str| {
            let obstacle = pb::FailoverObstacle {
                text: "a semi-sync replica is down, and may be the only server with a write".into(),
                fix: "Bring it back".into(),
                severity: "warning".into(),
                ..Default::default()
            };
            let obstacles = if ready { Vec::new() } else { vec![obstacle] };
            Some(pb::Readiness { ready, obstacles, datacenter: datacenter.into(), ..Default::default() })
        };
        let show = |readiness, datacenter_readiness| {
            let clusters =
                [pb::Cluster { alias: "c".into(), readiness, datacenter_readiness, ..Default::default() }];
            let (group, settings) =
                (pb::GroupStatus { leader: 1, ..Default::default() }, pb::Settings::default());
            assert_eq!(recovery_mode(&clusters[0], &settings), "on");
            let status = Status {
                assessments: &[],
                group: &group,
                node_problems: &[],
                clusters: &clusters,
                settings: &settings,
                stale: false,
                lists_servers: false,
            };
            render(&text(&status, Style(false)), Some(80))
        };
        let output = show(answer(false, ""), answer(false, "east"));
        assert!(output.contains("not ready\n") && output.contains("c: not ready: a semi-sync"), "{output}");
        assert!(output.contains("Bring it back") && output.lines().all(|line| line.len() <= 80), "{output}");
        assert!(
            show(answer(true, ""), answer(false, "east")).contains("c: ready, but not for the loss of east")
        );
        assert!(show(answer(true, ""), None).contains("failover: ready\n"));
    }

    #[test]
    fn a_large_fleet_is_cut_short_with_its_worst_cluster_first() {
        let cluster = |number| pb::Cluster { alias: format!("c{number}"), ..Default::default() };
        let mut clusters: Vec<pb::Cluster> = (0..100).map(cluster).collect();
        clusters[70].problems.push(pb::Problem { severity: "critical".into(), ..Default::default() });
        let (group, settings) = (pb::GroupStatus::default(), pb::Settings::default());
        let status = Status {
            assessments: &[],
            group: &group,
            node_problems: &[],
            clusters: &clusters,
            settings: &settings,
            stale: false,
            lists_servers: false,
        };
        let output = render(&text(&status, Style(false)), None);
        assert!(output.contains("AUTO-RECOVERY\nc70 ") && output.contains("... and 90 more"), "{output}");
        assert!(output.lines().count() <= 24, "{output}");
    }
}
