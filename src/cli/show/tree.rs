//! Formats a cluster as a tree. Scripts parse these lines, so their format is stable.
//!
//! ```text
//! db1:3306     [0s,ok,8.4.2,rw,ROW,>>,GTID]
//! + db2:3306   [0s,ok,8.4.2,ro,ROW,>>,GTID]
//!   + db3:3306 [2s,ok,8.4.2,ro,ROW,>>,GTID]
//! - db4:3306   [null,nonreplicating,8.4.2,ro,ROW,>>,GTID]
//! ```

use super::{cluster_name, layout, servers, style::Style};
use crate::duration::format_duration;
use quorate_orchestrator::pseudo_gtid;
use quorate_proto::v1 as pb;

/// The deepest level that is still indented further.
pub(crate) const DEPTH_MAX: u32 = 100;

/// Formats a summary line, the servers as a tree or a table, and the cluster's problems and cooldowns.
/// `has_markers` says whether its policy writes Pseudo-GTID markers.
pub fn cluster(cluster: &pb::Cluster, has_markers: bool, as_table: bool, paint: Style) -> String {
    let mut text = summary_line(cluster, paint);
    text += &if as_table {
        servers::table(&cluster.members, paint)
    } else {
        members(cluster, has_markers, paint)
    };
    for problem in &cluster.problems {
        let code = paint.severity(&problem.severity, &problem.code);
        text.push_str(&format!("{code}: {}\n", problem.text));
    }
    for block in &cluster.blocks {
        let line = format!(
            "blocked: automatic recovery resumes in {} (cooldown after recovery {}); to end it now: \
             `quorate ack {} --comment ...`",
            format_duration(block.left_ms),
            block.recovery,
            block.recovery
        );
        text.push_str(&format!("{}\n", paint.warn(&line)));
    }
    for refusal in cluster.paused.iter().filter(|r| r.reason != "CLUSTER_BLOCKED") {
        text.push_str(&format!("{}\n", paint.warn(&format!("no automatic recovery: {}", refusal.text))));
    }
    text
}

fn summary_line(cluster: &pb::Cluster, paint: Style) -> String {
    let durability = cluster.durability.clone().unwrap_or_default();
    let durable = match durability.mode.as_str() {
        "semi_sync" if !durability.conditions.is_empty() => format!(
            "semi-sync, waits for {} of {} replicas, {}",
            durability.acks,
            durability.ackers.len(),
            paint.warn("conditionally protected")
        ),
        "semi_sync" => {
            format!("semi-sync, waits for {} of {} replicas", durability.acks, durability.ackers.len())
        }
        "unprotected" => paint.warn(&format!("unprotected: {}", durability.why)),
        _ => "asynchronous".to_owned(),
    };
    let across = if durability.across_datacenters { ", across datacenters" } else { "" };
    let retired = match durability.retired.join(", ") {
        retired if retired.is_empty() => retired,
        retired => paint.warn(&format!(", retired: {retired}")),
    };
    let durable = format!("{durable}{across}{retired}");
    let running = cluster.recovery.map(|id| format!(", recovery {id} is running")).unwrap_or_default();
    let name = paint.bold(cluster_name(&cluster.alias, &cluster.cluster));
    let epoch = cluster.primary_epoch;
    format!("{name} ({}), primary epoch {epoch}, {durable}{running}\n", cluster.flavor)
}

/// Formats only the tree.
pub fn members(cluster: &pb::Cluster, has_markers: bool, paint: Style) -> String {
    let line = |member: &pb::Member| {
        let is_marked = has_markers && pseudo_gtid::can_match(cluster, member);
        let plain = |text: String| text.replace(layout::MARKERS, " ");
        let (name, fields) = (plain(name(member, paint)), plain(fields(member, is_marked, paint)));
        format!("{name}{}[{fields}]\n", layout::NARROW_COLUMN)
    };
    cluster.members.iter().map(line).collect()
}

fn name(member: &pb::Member, paint: Style) -> String {
    let address = match member.role() {
        pb::Role::Primary => paint.bold(&member.address),
        _ => member.address.clone(),
    };
    if member.depth == 0 {
        return address;
    }
    let sign = if matches!(member.status.as_str(), "ok" | "lag") { '+' } else { '-' };
    format!("{}{sign} {address}", "  ".repeat(member.depth.min(DEPTH_MAX) as usize - 1))
}

fn fields(member: &pb::Member, is_marked: bool, paint: Style) -> String {
    let status = match member.status.as_str() {
        "ok" => paint.good("ok"),
        "lag" => paint.warn("lag"),
        other => paint.bad(other),
    };
    let mut fields = vec![lag(member), status, member.version.clone()];
    match &member.live {
        Some(live) if live.fresh => fields.extend(live_fields(member, live, is_marked, paint)),
        // Values from an old probe may no longer be true.
        _ => fields.extend(["?".to_owned(), "?".to_owned()]),
    }
    fields.extend(extras(member, paint));
    fields.retain(|field| !field.is_empty());
    fields.join(",")
}

fn lag(member: &pb::Member) -> String {
    match &member.live {
        Some(live) if live.fresh && live.receiver.is_empty() => "0s".into(),
        Some(live) if live.fresh => live.lag_s.map_or("null".into(), |lag| format!("{lag}s")),
        _ => "unknown".into(),
    }
}

fn live_fields(member: &pb::Member, live: &pb::Live, is_marked: bool, paint: Style) -> Vec<String> {
    let mode = match (live.writable, member.role()) {
        (true, pb::Role::Primary) => "rw".to_owned(),
        (true, _) => paint.warn("rw"),
        (false, pb::Role::Primary) => paint.bad("ro"),
        (false, _) => "ro".to_owned(),
    };
    let format = match (live.log_bin, live.binlog_format.as_str()) {
        (false, _) => "nobinlog",
        (true, format) => format,
    };
    let mut fields = vec![mode, format.to_owned()];
    match (live.lag_by.as_str(), live.lag_by_why.is_empty()) {
        ("heartbeat" | "query", _) => fields.insert(0, format!("lag:{}", live.lag_by)),
        (_, false) => fields.insert(0, paint.warn("lag:server")),
        _ => {}
    }
    if live.log_bin && live.log_replica_updates {
        fields.push(">>".into());
    }
    if !live.gtid_ahead.is_empty() && live.gtid_on {
        fields.push(paint.bad("GTID:errant"));
    } else if live.gtid_on && !pseudo_gtid::is_by_position(member) {
        fields.push("GTID".into());
    }
    if is_marked && pseudo_gtid::is_by_position(member) {
        fields.push("P-GTID".into());
    }
    // A server that was just promoted still has a receiver in its last probe, but was read-only then.
    if member.role() == pb::Role::Primary && live.writable && !live.receiver.is_empty() {
        fields.push("co-primary".into());
    }
    if live.semi_sync_source == Some(true) {
        fields.push("semi:source".into());
    }
    if live.semi_sync_replica == Some(true) {
        fields.push("semi:replica".into());
    }
    fields
}

/// Returns the labels for a server's downtime, quarantine, fence and similar states.
pub fn extras(member: &pb::Member, paint: Style) -> Vec<String> {
    let mut extras = Vec::new();
    if member.downtime.is_some() {
        extras.push("downtimed".to_owned());
    }
    if member.channels > 1 {
        extras.push(paint.warn("multi-source"));
    }
    match member.state() {
        pb::MemberState::Rewinding => extras.push(paint.warn("rewinding")),
        _ if member.standing_order == "reseeding" => extras.push(paint.warn("reseeding")),
        _ if member.standing_order == "half_copied" => extras.push(paint.bad("half-copied")),
        pb::MemberState::Quarantined => extras.push(paint.bad("quarantined")),
        pb::MemberState::Replaced => extras.push(paint.warn("replaced")),
        pb::MemberState::Changed => extras.push(paint.bad("changed")),
        _ => {}
    }
    if !member.standing_order.is_empty()
        && !matches!(member.state(), pb::MemberState::Quarantined | pb::MemberState::Rewinding)
    {
        extras.push(paint.warn("fence"));
    }
    if member.fence_unknown {
        extras.push(paint.bad("fence unknown"));
    }
    extras
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_labelled_with_the_way_it_replicates() {
        for (by_gtid, has_markers, is_unmatchable, expected) in [
            (true, true, false, ",GTID]"),
            (false, true, false, ",P-GTID]"),
            (false, false, false, "nobinlog]"),
            (false, true, true, "nobinlog]"),
        ] {
            let live = pb::Live {
                fresh: true,
                gtid_on: true,
                by_gtid,
                receiver: "running".into(),
                ..Default::default()
            };
            let member = pb::Member { address: "db2".into(), live: Some(live), ..Default::default() };
            let unmatchable = Vec::from_iter(is_unmatchable.then(|| member.address.clone()));
            let readiness = Some(pb::Readiness { unmatchable, ..Default::default() });
            let cluster = pb::Cluster { members: vec![member], readiness, ..Default::default() };
            let line = members(&cluster, has_markers, Style(false));
            assert!(line.trim_end().ends_with(expected), "{line}");
        }
    }
}
