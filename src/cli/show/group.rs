//! Formats the state of the Raft group.

use super::{or_dash, style::Style, table};
use crate::json::enum_name;
use quorate_proto::v1 as pb;

/// Formats the leader, a table of the nodes, and the progress of an upgrade.
pub fn status(group: &pb::GroupStatus, paint: Style) -> String {
    if !group.wiped.is_empty() {
        return format!("{}\n", group.wiped);
    }
    if !group.initialised {
        return format!(
            "node {} of group {} is not initialised.\nIf it has `peers`, its log says what it is waiting for.\n\
             Otherwise run `quorate nodes init 1=HOST:PORT ...`.\n",
            group.answered_by, group.group
        );
    }
    let leader = match group.leader {
        0 => paint.bad("no leader"),
        id => format!("leader is node {id}"),
    };
    let head = format!(
        "group {}: {leader}, term {}, log index {} (reported by node {})\n",
        paint.bold(&group.group),
        group.term,
        group.log_index,
        group.answered_by
    );
    let row = |n: &pb::Node| {
        let role = enum_name(n.role().as_str_name(), "NODE_ROLE_");
        let role = match n.role() {
            pb::NodeRole::Leader => paint.good(&role),
            pb::NodeRole::Unreachable => paint.bad(&role),
            _ => role,
        };
        vec![
            n.id.to_string(),
            n.address.clone(),
            role,
            if n.voter { "yes" } else { "no" }.to_owned(),
            n.applied.map_or("-".into(), |index| index.to_string()),
            or_dash(&n.datacenter).to_owned(),
            or_dash(&n.version).to_owned(),
            if n.feature_level == 0 { "-".to_owned() } else { n.feature_level.to_string() },
            or_dash(&n.incarnation).to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = group.nodes.iter().map(row).collect();
    let [applied, incarnation] = ["APPLIED", "INCARNATION"].map(super::layout::optional);
    head + &table(
        &["NODE", "ADDRESS", "ROLE", "VOTES", &applied, "DATACENTER", "VERSION", "LEVEL", &incarnation],
        &rows,
    ) + &group.upgrade.as_ref().map(upgrade).unwrap_or_default()
}

fn upgrade(status: &pb::UpgradeStatus) -> String {
    match status.next_step.as_str() {
        "" => format!("upgrade: {}\n", status.text),
        next => format!("upgrade: {}\nnext: {next}\n", status.text),
    }
}

/// Formats the result of `nodes init`.
pub fn initialised(response: &pb::InitResponse) -> String {
    let nodes: Vec<String> = response.nodes.iter().map(|n| format!("{}={}", n.id, n.address)).collect();
    format!("created group {} with {} nodes: {}\n", response.group, nodes.len(), nodes.join(" "))
}
