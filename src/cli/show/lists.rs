//! Formats clusters, problems, events, the policy, settings and discovery results.

use super::{cluster_name, format_utc, is_observed, or_dash, style::Style, table, tree};
use crate::{args::PolicyCommand, duration::format_duration};
use quorate_proto::v1 as pb;

/// Formats a table of clusters.
pub fn clusters(list: &[pb::ClusterSummary], settings: &pb::Settings, paint: Style) -> String {
    if list.is_empty() {
        return "no clusters yet; add one with `quorate discover HOST:PORT`\n".into();
    }
    let row = |cluster: &pb::ClusterSummary| {
        let problems = match cluster.problems.is_empty() {
            true => paint.good("none"),
            false => paint.bad(&cluster.problems.join(",")),
        };
        let mut notes = Vec::new();
        if cluster.blocked {
            notes.push(paint.warn("blocked"));
        }
        if is_observed(settings, &cluster.cluster) {
            notes.push(paint.warn("observe mode"));
        } else if !cluster.recoveries_enabled {
            notes.push(paint.warn("recoveries disabled"));
        }
        if let Some(id) = cluster.recovery {
            notes.push(paint.warn(&format!("recovery {id} running")));
        }
        if cluster.readiness.as_ref().is_some_and(super::status::has_fault) {
            notes.push(paint.bad("cannot fail over"));
        }
        if cluster.durability == "unprotected" {
            notes.push(paint.warn("unprotected"));
        }
        let primary = if cluster.primary.is_empty() { paint.bad("unknown") } else { cluster.primary.clone() };
        vec![
            cluster_name(&cluster.alias, &cluster.cluster).to_owned(),
            cluster.flavor.clone(),
            primary,
            cluster.primary_epoch.to_string(),
            cluster.members.to_string(),
            problems,
            notes.join(", "),
        ]
    };
    let rows: Vec<Vec<String>> = list.iter().map(row).collect();
    table(&["CLUSTER", "FLAVOR", "PRIMARY", "EPOCH", "MEMBERS", "PROBLEMS", ""], &rows)
}

/// Formats a table of problems.
pub fn problems(list: &[pb::Problem], paint: Style) -> String {
    if list.is_empty() {
        return "no problems\n".into();
    }
    let row = |problem: &pb::Problem| {
        let nodes: Vec<String> = problem.nodes.iter().map(u64::to_string).collect();
        vec![
            paint.severity(&problem.severity, &problem.severity),
            or_dash(cluster_name(&problem.alias, &problem.cluster)).to_owned(),
            problem.code.clone(),
            or_dash(&problem.server).to_owned(),
            or_dash(&nodes.join(",")).to_owned(),
            problem.text.clone(),
        ]
    };
    let rows: Vec<Vec<String>> = list.iter().map(row).collect();
    table(&["SEVERITY", "CLUSTER", "CODE", "SERVER", "SEEN BY", "DESCRIPTION"], &rows)
}

/// Formats an event as one line. If that is wider than the terminal, the text goes below the time.
pub fn event(event: &pb::Event, columns: Option<usize>, paint: Style) -> String {
    let kind = match event.kind.as_str() {
        "alert" | "quarantined" => paint.bad(&event.kind),
        "recovery_started" | "recovery_refused" | "blocked" | "fenced" | "problem_began" => {
            paint.warn(&event.kind)
        }
        "published" | "recovery_ended" | "rejoined" | "unblocked" | "problem_ended" => {
            paint.good(&event.kind)
        }
        _ => event.kind.clone(),
    };
    let pad = " ".repeat(17usize.saturating_sub(event.kind.len()));
    let server = if event.server.is_empty() { String::new() } else { format!(" {}", event.server) };
    let by = if event.by.is_empty() || event.by == "quorate" {
        String::new()
    } else {
        paint.dim(&format!(" (by {})", event.by))
    };
    let when = paint.dim(&format_utc(event.time_unix_ms));
    let head = format!(
        "{:>7} {when} {kind}{pad} {}",
        event.index,
        or_dash(cluster_name(&event.alias, &event.cluster))
    );
    let mut text = format!("{head}{server}: {}{by}\n", event.text);
    if let Some(columns) = columns.filter(|columns| super::style::width(text.trim_end()) > *columns) {
        let indent = " ".repeat(8);
        let subject = if server.is_empty() { String::new() } else { format!("{}: ", event.server) };
        text = format!("{head}\n{indent}");
        let body = format!("{subject}{}{by}", event.text);
        super::layout::push_words(body.split(' '), (indent.len(), indent.len(), columns), &mut text);
    }
    text
}

/// Formats the result of `discover`.
pub fn discovered(discovery: &pb::DiscoverResponse, dry_run: bool, paint: Style) -> String {
    let outcome = match (dry_run, discovery.adopted) {
        (true, true) => "would be added",
        (true, false) => "is already known",
        (false, true) => "added",
        (false, false) => "rescanned",
    };
    let name = paint.bold(cluster_name(&discovery.alias, &discovery.cluster));
    let mut text = format!("cluster {name} {outcome}, {} members\n", discovery.members.len());
    for member in &discovery.members {
        let indent = "  ".repeat(member.depth.min(tree::DEPTH_MAX) as usize + 1);
        text.push_str(&format!("{indent}{} {}\n", member.address, paint.dim(&member.version)));
    }
    for warning in &discovery.warnings {
        text.push_str(&format!("{} {warning}\n", paint.warn("warning:")));
    }
    let failover = match (&discovery.choices[..], discovery.automatic_failover) {
        ([], true) => "automatic; `quorate recoveries-enabled observe` prevents that\n".to_owned(),
        ([], false) => "not automatic; `quorate status` says why\n".to_owned(),
        (open, _) => format!("none without semi-sync, until you run one of these:\n{}", choices(open, paint)),
    };
    format!("{text}failover: {failover}")
}

/// Formats each choice as a command that can be copied, with its cost below it.
pub fn choices(choices: &[pb::WayOut], paint: Style) -> String {
    let line =
        |it: &pb::WayOut| format!("  {}\n    {}\n", it.command, paint.dim(&format!("cost: {}", it.cost)));
    choices.iter().map(line).collect()
}

/// Formats the policy, and shows the default beside each value that differs from it.
pub fn policy(document: &pb::PolicyDocument, verb: &PolicyCommand, paint: Style) -> String {
    let (keys, only_changed): (&[String], bool) = match verb {
        PolicyCommand::Get { keys, changed, .. } => (keys, *changed),
        _ => (&[], true),
    };
    let mut rows = Vec::new();
    for setting in &document.settings {
        let changed = setting.value != setting.default_value;
        if (!keys.is_empty() && !keys.contains(&setting.key)) || (only_changed && !changed) {
            continue;
        }
        let note =
            if changed { paint.warn(&format!("default {}", setting.default_value)) } else { String::new() };
        rows.push(vec![setting.key.clone(), setting.value.clone(), note]);
    }
    format!("policy version {}\n{}", document.version, table(&["KEY", "VALUE", ""], &rows))
}

/// Formats the policy of one cluster and marks its overrides.
pub fn cluster_policy(document: &pb::ClusterPolicyDocument, paint: Style) -> String {
    let policy = document.policy.clone().unwrap_or_default();
    let row = |setting: pb::Setting| {
        let note = match document.group_values.iter().find(|group| group.key == setting.key) {
            Some(group) => paint.warn(&format!("override; the group has {}", group.value)),
            None if setting.value != setting.default_value => {
                format!("from the group; default {}", setting.default_value)
            }
            None => String::new(),
        };
        vec![setting.key, setting.value, note]
    };
    let rows: Vec<Vec<String>> = policy.settings.into_iter().map(row).collect();
    format!(
        "policy version {}, cluster {}\n{}",
        policy.version,
        document.cluster,
        table(&["KEY", "VALUE", ""], &rows)
    )
}

/// Formats the failures recorded in observe mode.
pub fn observations(list: &[pb::Observation]) -> String {
    let format_one = |observation: &pb::Observation| {
        let cluster = cluster_name(&observation.alias, &observation.cluster);
        let decision = match observation.would_promote.as_str() {
            "" => format!("would not have promoted any server: {}", observation.why),
            candidate => format!("would have promoted {candidate}"),
        };
        let lost = if observation.lost.is_empty() {
            String::new()
        } else {
            format!(", losing {}", observation.lost)
        };
        let outcome = match (observation.ended, observation.new_primary.as_str()) {
            (false, _) => "the primary has not recovered or been replaced yet".to_owned(),
            (true, "") => format!("the primary recovered {} later", format_duration(observation.after_ms)),
            (true, new) => {
                format!("{new} was promoted outside Quorate {} later", format_duration(observation.after_ms))
            }
        };
        format!(
            "{} {cluster}: {} of {}\n  {decision}{lost}\n  {outcome}\n",
            format_utc(observation.seen_unix_ms),
            observation.code,
            observation.old_primary
        )
    };
    match list {
        [] => "no failures were recorded in observe mode\n".to_owned(),
        list => list.iter().map(format_one).collect(),
    }
}

/// Formats the settings that operators have made, one per line.
pub fn settings(settings: &pb::Settings) -> String {
    let mut lines = Vec::new();
    let switch = settings.recoveries.clone().unwrap_or_default();
    let why = if switch.why.is_empty() { String::new() } else { format!(": {}", switch.why) };
    lines.push(format!("automatic recoveries {} globally, by {}{why}", mode(&switch), switch.by));
    for cluster in &settings.clusters {
        let switch = cluster.recoveries.clone().unwrap_or_default();
        let name = cluster_name(&cluster.alias, &cluster.cluster);
        lines.push(format!(
            "automatic recoveries {} for cluster {name}, by {}: {}",
            mode(&switch),
            switch.by,
            switch.why
        ));
    }
    for downtime in &settings.downtimes {
        let pause = downtime.pause.clone().unwrap_or_default();
        let left = format_duration(pause.left_ms);
        lines.push(format!("downtime of {}, {left} left, by {}: {}", downtime.address, pause.by, pause.why));
    }
    for maintenance in &settings.maintenance {
        let pause = maintenance.pause.clone().unwrap_or_default();
        let left = format_duration(pause.left_ms);
        lines.push(format!(
            "maintenance of {}, {left} left, by {}: {}",
            cluster_name(&maintenance.alias, &maintenance.cluster),
            pause.by,
            pause.why
        ));
    }
    for lock in &settings.locks {
        let pause = lock.pause.clone().unwrap_or_default();
        let left = format_duration(pause.left_ms);
        lines.push(format!("lock on {}, {left} left, by {}: {}", lock.address, pause.by, pause.why));
    }
    for rule in &settings.rules {
        let left = rule.left_ms.map(|ms| format!(", {} left", format_duration(ms))).unwrap_or_default();
        lines.push(format!("promotion rule of {}: {}, by {}{left}", rule.address, rule.rule, rule.by));
    }
    for block in settings.blocks.iter().filter(|b| !b.lifted) {
        let left = format_duration(block.left_ms);
        lines.push(format!(
            "cooldown (block) of {}, class {}, {left} left, after recovery {}",
            cluster_name(&block.alias, &block.cluster),
            block.class,
            block.recovery
        ));
    }
    for tagged in &settings.tags {
        let mut tags: Vec<String> = tagged.tags.iter().map(|(name, value)| tag(name, value)).collect();
        tags.sort_unstable();
        lines.push(format!("tags of {}: {}", tagged.target, tags.join(", ")));
    }
    lines.join("\n") + "\n"
}

fn mode(switch: &pb::Switch) -> &'static str {
    match (switch.enabled, switch.observe) {
        (true, _) => "enabled",
        (false, true) => "in observe mode",
        (false, false) => "disabled",
    }
}

fn tag(name: &str, value: &str) -> String {
    if value.is_empty() { name.to_owned() } else { format!("{name}={value}") }
}
