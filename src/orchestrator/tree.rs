//! Prints a topology tree exactly as orchestrator does, because scripts parse its lines.

use super::{
    instance::{Threads, is_fresh, sort_key},
    lookup, pseudo_gtid,
};
use quorate_proto::v1 as pb;

/// How the tree is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TreeFormat {
    /// Each server's status is in brackets.
    Plain,
    /// Each server's status is in columns.
    Tabulated,
    /// Each server's status is in brackets, followed by its tags.
    Tags,
}

/// Returns the whole tree. `has_markers` says whether Pseudo-GTID markers are written.
pub fn text(cluster: &pb::Cluster, has_markers: bool, tree_format: TreeFormat) -> String {
    let mut lines = Vec::new();
    let co_primaries = lookup::in_replication_loop(cluster);
    for member in in_order(cluster.members.iter()) {
        let is_co_primary = co_primaries.contains(&member.server.as_str());
        let is_root = !cluster.members.iter().any(|source| source.server == member.source_server);
        if is_root || is_co_primary {
            branch(
                cluster,
                member,
                usize::from(is_co_primary),
                (tree_format, has_markers, &co_primaries),
                &mut lines,
            );
        }
    }
    match tree_format {
        TreeFormat::Tabulated => columns(&lines),
        TreeFormat::Plain | TreeFormat::Tags => aligned(&lines),
    }
    .join("\n")
}

fn in_order<'a>(members: impl Iterator<Item = &'a pb::Member>) -> Vec<&'a pb::Member> {
    let mut members: Vec<&pb::Member> = members.collect();
    members.sort_by_key(|member| sort_key(&member.address));
    members
}

fn branch(
    cluster: &pb::Cluster,
    member: &pb::Member,
    depth: usize,
    (tree_format, has_markers, co_primaries): (TreeFormat, bool, &[&str]),
    lines: &mut Vec<String>,
) {
    let replicates = Threads::from_member(member).are_running() && is_fresh(member);
    let prefix = match (depth, replicates) {
        (0, _) => String::new(),
        (_, true) => "  ".repeat(depth - 1) + "+ ",
        (_, false) => "  ".repeat(depth - 1) + "- ",
    };
    let status_text = match tree_format {
        TreeFormat::Tabulated => format!("|{}", facts(cluster, member, has_markers).join("|")),
        TreeFormat::Plain | TreeFormat::Tags => format!(" {}", status(cluster, member, has_markers)),
    };
    let tags = match tree_format {
        TreeFormat::Tags => format!(" [{}]", tags(member)),
        TreeFormat::Plain | TreeFormat::Tabulated => String::new(),
    };
    lines.push(format!("{prefix}{}{status_text}{tags}", member.address));
    for replica in in_order(lookup::replicas(cluster, member)) {
        if !co_primaries.contains(&replica.server.as_str()) {
            branch(cluster, replica, depth + 1, (tree_format, has_markers, co_primaries), lines);
        }
    }
}

/// Returns a server's status fields in brackets.
pub fn status(cluster: &pb::Cluster, member: &pb::Member, has_markers: bool) -> String {
    let facts: Vec<String> =
        facts(cluster, member, has_markers).into_iter().filter(|fact| !fact.is_empty()).collect();
    format!("[{}]", facts.join(","))
}

fn tags(member: &pb::Member) -> String {
    let one = |(name, value): (&str, &str)| match value {
        "" => name.to_owned(),
        value => format!("{name}={value}"),
    };
    super::tags::user_tags(member).into_iter().map(one).collect::<Vec<_>>().join(",")
}

/// Returns a server's status fields: lag, status, version, `ro` or `rw`, binlog format and flags.
fn facts(cluster: &pb::Cluster, member: &pb::Member, has_markers: bool) -> Vec<String> {
    let none = pb::Live::default();
    let live = member.live.as_ref().unwrap_or(&none);
    let is_replica = !live.receiver.is_empty();
    let lag = match live.lag_s {
        _ if member.role() == pb::Role::Detached => "detached".to_owned(),
        _ if !live.fresh => "unknown".to_owned(),
        None if is_replica => "null".to_owned(),
        _ if is_replica && !Threads::from_member(member).are_running() => "null".to_owned(),
        lag => format!("{}s", lag.unwrap_or_default()),
    };
    // GTIDs are always on in MariaDB, so the flag only shows whether a replica uses them.
    let can_gtid = live.gtid_on && !member.version.contains("MariaDB");
    let gtid = match (live.by_gtid || can_gtid, super::errant::gtid_set(cluster, member).as_str()) {
        (false, _) => "",
        (true, "") if pseudo_gtid::is_by_position(member) => "",
        (true, "") => "GTID",
        (true, _) => "GTID:errant",
    };
    let extras = [
        if live.log_bin && live.log_replica_updates { ">>" } else { "" },
        gtid,
        if has_markers && pseudo_gtid::can_match(cluster, member) { "P-GTID" } else { "" },
        if live.semi_sync_source == Some(true) { "semi:master" } else { "" },
        if live.semi_sync_replica == Some(true) { "semi:replica" } else { "" },
        if member.downtime.is_some() { "downtimed" } else { "" },
    ];
    let extras: Vec<&str> = extras.into_iter().filter(|extra| !extra.is_empty()).collect();
    let binlog = if live.log_bin { live.binlog_format.as_str() } else { "nobinlog" };
    let writes = if live.read_only { "ro" } else { "rw" };
    let status = member.status.clone();
    vec![lag, status, member.version.clone(), writes.into(), binlog.into(), extras.join(",")]
}

/// Pads the lines so that their opening brackets are aligned.
fn aligned(lines: &[String]) -> Vec<String> {
    let begins = |line: &String| line.find('[').unwrap_or(line.len());
    let widest = lines.iter().map(begins).max().unwrap_or_default();
    let each = lines.iter().map(|line| {
        let (before, behind) = line.split_at(begins(line));
        format!("{before:widest$}{behind}")
    });
    each.collect()
}

/// Pads the cells of each column to the same width. The second column is right-aligned.
fn columns(lines: &[String]) -> Vec<String> {
    let rows: Vec<Vec<&str>> = lines.iter().map(|line| line.split('|').collect()).collect();
    let count = rows.iter().map(Vec::len).max().unwrap_or_default();
    let cell = |row: &Vec<&str>, column: usize| row.get(column).copied().unwrap_or_default().to_owned();
    let width = |column: usize| rows.iter().map(|row| cell(row, column).len()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..count).map(width).collect();
    let line = |row: &Vec<&str>| {
        let cells = widths.iter().enumerate().map(|(column, &width)| match column {
            1 => format!("{:>width$}", cell(row, column)),
            _ => format!("{:width$}", cell(row, column)),
        });
        cells.collect::<Vec<_>>().join("|")
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(host: &str, source: &str, role: pb::Role) -> pb::Member {
        let is_replica = !source.is_empty();
        let live = pb::Live {
            fresh: true,
            read_only: is_replica,
            lag_s: is_replica.then_some(0),
            receiver: if is_replica { "running".into() } else { String::new() },
            applier_running: is_replica.then_some(true),
            by_gtid: is_replica,
            gtid_on: true,
            log_bin: true,
            log_replica_updates: true,
            binlog_format: "ROW".into(),
            ..Default::default()
        };
        pb::Member {
            server: host.into(),
            address: format!("{host}:3306"),
            source_server: source.into(),
            source: if is_replica { format!("{source}:3306") } else { String::new() },
            version: "8.4.2".into(),
            status: "ok".into(),
            role: role.into(),
            live: Some(live),
            ..Default::default()
        }
    }

    fn cluster() -> pb::Cluster {
        let mut dead = member("db10", "db1", pb::Role::Replica);
        dead.status = "invalid".into();
        dead.live.as_mut().unwrap().fresh = false;
        let mut lags = member("db3", "db2", pb::Role::Replica);
        let live = lags.live.as_mut().unwrap();
        (live.lag_s, live.gtid_ahead) = (Some(70), "u:1-3".into());
        lags.status = "lag".into();
        lags.downtime = Some(pb::Pause::default());
        lags.tags =
            [("role", "backup"), ("old", ""), ("pool:web", "")].map(|(n, v)| (n.into(), v.into())).into();
        let primary = member("db1", "", pb::Role::Primary);
        let between = member("db2", "db1", pb::Role::Intermediate);
        pb::Cluster { members: vec![lags, primary, dead, between], ..Default::default() }
    }

    #[test]
    fn trees_match_orchestrators_output_exactly() {
        let lines = [
            "db1:3306     [0s,ok,8.4.2,rw,ROW,>>,GTID]",
            "- db10:3306  [unknown,invalid,8.4.2,ro,ROW,>>,GTID]",
            "+ db2:3306   [0s,ok,8.4.2,ro,ROW,>>,GTID]",
            "  + db3:3306 [70s,lag,8.4.2,ro,ROW,>>,GTID:errant,downtimed]",
        ];
        assert_eq!(text(&cluster(), false, TreeFormat::Plain), lines.join("\n"));
        let lines = [
            "db1:3306    |     0s|ok     |8.4.2|rw|ROW|>>,GTID                 ",
            "- db10:3306 |unknown|invalid|8.4.2|ro|ROW|>>,GTID                 ",
            "+ db2:3306  |     0s|ok     |8.4.2|ro|ROW|>>,GTID                 ",
            "  + db3:3306|    70s|lag    |8.4.2|ro|ROW|>>,GTID:errant,downtimed",
        ];
        assert_eq!(text(&cluster(), false, TreeFormat::Tabulated), lines.join("\n"));
        let tagged = text(&cluster(), false, TreeFormat::Tags);
        assert!(
            tagged.contains(",GTID] []\n") && tagged.ends_with("downtimed] [old,role=backup]"),
            "{tagged}"
        );
    }

    #[test]
    fn each_server_in_a_replication_loop_starts_a_tree() {
        let ring = ["db1", "db2"]
            .map(|host| member(host, if host == "db1" { "db2" } else { "db1" }, pb::Role::Intermediate));
        let below = member("db3", "db1", pb::Role::Replica);
        let cluster = pb::Cluster { members: [ring.to_vec(), vec![below]].concat(), ..Default::default() };
        let hosts: Vec<String> = text(&cluster, false, TreeFormat::Plain)
            .lines()
            .map(|line| line.split('[').next().unwrap().trim_end().to_owned())
            .collect();
        assert_eq!(hosts, ["+ db1:3306", "  + db3:3306", "+ db2:3306"]);
    }
}
