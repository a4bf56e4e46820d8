//! Parses the results of one reading into `ServerFacts`. A value that the server did not return is `None`. An
//! invalid value is an error if decisions depend on it.

use super::{binlog_clients, channels, replication_group};
use crate::{
    ResultSet, Row, SessionError,
    dialect::{Part, Profile},
    rows::switch,
};
use quorate_model::{
    address::Address,
    facts::{SemiSync, ServerFacts},
    gtid::GtidSet,
    ownership::OwnershipMarker,
    server::{Flavor, Identity, Version},
    text::{is_uuid, sanitize_text},
};

/// The longest name that is kept. User names have up to 32 characters on MySQL and 128 on MariaDB, and host
/// names 255.
pub(super) const NAME_MAX: usize = 255;

/// The maximum number of node hosts that are listed.
const HOSTS_MAX: usize = 9;

/// The result sets of one reading, looked up by the [`Part`] that produced them.
pub(super) struct PartResults<'a> {
    flavor: Flavor,
    parts: &'a [(Part, String)],
    sets: &'a [ResultSet],
}

impl<'a> PartResults<'a> {
    pub(super) fn new(flavor: Flavor, parts: &'a [(Part, String)], sets: &'a [ResultSet]) -> Self {
        Self { flavor, parts, sets }
    }

    pub(super) fn get(&self, part: Part) -> Option<&'a ResultSet> {
        self.sets.get(self.parts.iter().position(|(p, _)| *p == part)?)
    }

    pub(super) fn gtids(&self, text: &str) -> Result<GtidSet, SessionError> {
        GtidSet::parse(self.flavor, text).map_err(|error| SessionError::Protocol(error.to_string()))
    }
}

/// Returns the number of sessions and their limit.
pub(super) fn connections(results: &PartResults<'_>) -> Option<(u32, u32)> {
    let limit = results.get(Part::Variables)?.first()?.number("max_connections");
    Status(results.get(Part::Status)).number("threads_connected").zip(limit)
}

/// Parses the results of the statements in `parts`.
pub(super) fn facts(
    profile: &Profile,
    parts: &[(Part, String)],
    sets: &[ResultSet],
) -> Result<ServerFacts, SessionError> {
    let missing = |what: &str| SessionError::Protocol(format!("the server returned no {what}"));
    // A missing result set would be read as an empty one, making a replica look as if it had no source.
    if sets.len() != parts.len() {
        let what = format!("the server returned {} results for {} statements", sets.len(), parts.len());
        return Err(SessionError::Protocol(what));
    }
    let results = PartResults::new(profile.flavor, parts, sets);
    let variables =
        results.get(Part::Variables).and_then(ResultSet::first).ok_or_else(|| missing("variables"))?;
    let status = Status(results.get(Part::Status));
    let needed = |name: &str| variables.switch(name).ok_or_else(|| missing(name));
    let version: Version = variables
        .get("version")
        .ok_or_else(|| missing("version"))?
        .parse()
        .map_err(|error| SessionError::Protocol(format!("{error}")))?;
    let gtids = |name: &str| results.gtids(variables.get(name).unwrap_or_default());
    let (executed, purged) = match profile.flavor {
        Flavor::MySql => (gtids("gtid_executed")?, Some(gtids("gtid_purged")?)),
        Flavor::MariaDb => (gtids("gtid_binlog_state")?, before_the_oldest_binlog(&results)),
    };
    let (started_at_s, uptime_s) = status.start_and_uptime(variables.number("now_s"));
    let mut facts = ServerFacts {
        identity: identity(profile.flavor, &variables)?,
        version,
        started_at_s,
        uptime_s,
        reports_as: reports_as(&variables),
        read_only: read_only(&variables).ok_or_else(|| missing("read_only"))?,
        super_read_only: variables.switch("super_read_only"),
        offline_mode: variables.switch("offline_mode"),
        gtid_on: profile.flavor == Flavor::MariaDb || variables.get("gtid_mode") == Some("ON"),
        executed,
        purged,
        log_bin: needed("log_bin")?,
        log_replica_updates: needed("log_replica_updates")?,
        binlog_format: Some(variables.sanitized("binlog_format", NAME_MAX))
            .filter(|format| !format.is_empty()),
        semi_sync: semi_sync(profile.flavor, &variables, &status),
        connections: connections(&results),
        channels: channels::read(&results)?,
        replicas: binlog_clients::replicas(&results),
        dump_clients: binlog_clients::dump_clients(&results),
        durability: durability(profile, &variables),
        claims: results.get(Part::Claims).map(|set| {
            let by_sessions = results.get(Part::Keepers).and_then(marker_from_sessions);
            ownership_markers(set).into_iter().chain(by_sessions).collect()
        }),
        routine: None,
        offers_tls: None,
        has_innodb_binlog: profile.has_innodb_binlog,
        replica_connections: status.number("slave_connections"),
        unacknowledged_commits: status
            .semi(["source", "master"], "no_tx")
            .and_then(|text| text.trim().parse().ok()),
        replication_group: results
            .get(Part::ReplicationGroup)
            .zip(profile.replication_group)
            .and_then(|(set, kind)| replication_group::read(kind, set)),
    };
    facts.routine = super::inventory::read(profile, &results, &facts);
    if profile.flavor == Flavor::MariaDb {
        add_replica_position(&mut facts, gtids("gtid_replica_pos")?);
    }
    Ok(facts)
}

/// Adds MariaDB's `gtid_slave_pos` to facts whose executed set is the binlog state. The part that may be unapplied
/// counts only as received. A domain that the binlog lacks usually came with a backup, and counts as executed.
fn add_replica_position(facts: &mut ServerFacts, mut position: GtidSet) {
    if facts.may_overstate_position()
        && facts.logs_its_only_source()
        && let (GtidSet::MariaDb(reported), GtidSet::MariaDb(logged)) = (&position, &facts.executed)
    {
        let unapplied = GtidSet::MariaDb(reported.ahead_of(logged));
        position = position.subtract(&unapplied);
        facts.channels[0].received.merge(&unapplied);
    }
    facts.executed.merge(&position);
}

/// Parses the flush settings. The InnoDB-based binlog ignores `sync_binlog`, and is as durable as the tables.
fn durability(profile: &Profile, row: &Row<'_>) -> Option<(u32, u32)> {
    let sync_binlog = if profile.has_innodb_binlog { 1 } else { row.number("sync_binlog")? };
    // MariaDB's 3 syncs whenever 1 does, and once more.
    Some((
        sync_binlog,
        row.number("innodb_flush_log_at_trx_commit").map(|flush| if flush == 3 { 1 } else { flush })?,
    ))
}

/// Returns the GTID position at the start of the oldest binlog. The event's text looks like
/// `[0-1-100,1-2-7]`.
fn before_the_oldest_binlog(results: &PartResults<'_>) -> Option<GtidSet> {
    let list = results.get(Part::Purged)?.rows().find(|row| row.get("event_type") == Some("Gtid_list"))?;
    results.gtids(list.get("info")?.strip_prefix('[')?.strip_suffix(']')?).ok()
}

/// Status variables, looked up by name in any case.
struct Status<'a>(Option<&'a ResultSet>);

impl Status<'_> {
    fn text(&self, name: &str) -> Option<&str> {
        let row = self.0?.rows().find(|row| row.get("name").is_some_and(|n| n.eq_ignore_ascii_case(name)))?;
        row.get("value")
    }

    fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.text(name)?.trim().parse().ok()
    }

    /// Returns the time that the server noted at its start, and its uptime unless its clock is now behind that time.
    /// The clock comes from the same statement, because it could step between two.
    fn start_and_uptime(&self, earlier_now_s: Option<u64>) -> (Option<u64>, Option<u64>) {
        let now_s: Option<u64> = self.0.and_then(|set| set.first()?.number("now_s")).or(earlier_now_s);
        // Servers print a negative uptime as an unsigned number.
        let uptime_s = self.number::<i64>("uptime").or_else(|| self.number("uptime").map(u64::cast_signed));
        let started_at_s =
            now_s.zip(uptime_s).map(|(now, up)| now.saturating_add_signed(up.saturating_neg()));
        (started_at_s, uptime_s.and_then(|up| u64::try_from(up).ok()))
    }

    /// Returns a semi-sync status variable under its new or its old name.
    fn semi(&self, roles: [&str; 2], suffix: &str) -> Option<&str> {
        let is_wanted = |name: &str| {
            let rest = strip_prefix_in_any_case(name, "rpl_semi_sync_")?;
            let rest = roles.iter().find_map(|role| strip_prefix_in_any_case(rest, role))?;
            Some(rest.strip_prefix('_')?.eq_ignore_ascii_case(suffix))
        };
        self.0?.rows().find(|row| row.get("name").and_then(is_wanted) == Some(true))?.get("value")
    }
}

fn strip_prefix_in_any_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Parses the identity. A missing identifier would match any server, so those that the flavor always has are
/// required.
fn identity(flavor: Flavor, variables: &Row<'_>) -> Result<Identity, SessionError> {
    let missing = |what: &str| SessionError::Protocol(format!("the server returned no {what}"));
    let server_uuid = uuid(variables, "server_uuid");
    if flavor == Flavor::MySql && server_uuid.is_none() {
        return Err(missing("server_uuid"));
    }
    // The value is `unknown` if the host has no network card to derive it from.
    let server_uid = variables.non_empty("server_uid").filter(|uid| *uid != "unknown");
    Ok(Identity {
        flavor,
        server_uuid,
        server_id: variables.number("server_id").ok_or_else(|| missing("server_id"))?,
        server_uid: server_uid.map(|uid| sanitize_text(uid, NAME_MAX)),
    })
}

/// Returns the column's value in lower case, if it is a UUID.
pub(super) fn uuid(row: &Row<'_>, name: &str) -> Option<String> {
    row.non_empty(name).filter(|text| is_uuid(text)).map(str::to_ascii_lowercase)
}

/// Parses `read_only`. MariaDB 12 made it an enumeration in which every value but `OFF` refuses ordinary
/// writes.
fn read_only(variables: &Row<'_>) -> Option<bool> {
    let text = variables.non_empty("read_only")?;
    Some(switch(text).unwrap_or(true))
}

fn reports_as(variables: &Row<'_>) -> Option<Address> {
    let host = variables.non_empty("report_host").or_else(|| variables.non_empty("hostname"))?;
    let port =
        variables.number("report_port").filter(|port| *port != 0).or_else(|| variables.number("port"))?;
    Address::from_reported(host, port)
}

fn semi_sync(flavor: Flavor, variables: &Row<'_>, status: &Status<'_>) -> SemiSync {
    let source_enabled = variables.switch("semi_source_enabled");
    SemiSync {
        source_enabled,
        source_status: status.semi(["source", "master"], "status").and_then(switch),
        source_timeout_ms: variables.number("semi_source_timeout"),
        source_wait_no_replica: variables.switch("semi_source_wait_no_replica"),
        source_wait_for: match flavor {
            Flavor::MySql => variables.number("semi_source_wait_for"),
            Flavor::MariaDb => source_enabled.map(|_| 1),
        },
        source_clients: status
            .semi(["source", "master"], "clients")
            .and_then(|text| text.trim().parse().ok()),
        source_waiting: status
            .semi(["source", "master"], "wait_sessions")
            .and_then(|text| text.trim().parse().ok()),
        source_after_sync: variables
            .non_empty("semi_source_wait_point")
            .map(|point| point.eq_ignore_ascii_case("AFTER_SYNC")),
        replica_enabled: variables.switch("semi_replica_enabled"),
        replica_status: status.semi(["replica", "slave"], "status").and_then(switch),
    }
}

fn marker_from_sessions(set: &ResultSet) -> Option<OwnershipMarker> {
    let hosts: Vec<String> = set.rows().map(|row| row.sanitized("host", NAME_MAX)).take(HOSTS_MAX).collect();
    (!hosts.is_empty()).then(|| OwnershipMarker::by_sessions(&hosts.join(", ")))
}

fn ownership_markers(set: &ResultSet) -> Vec<OwnershipMarker> {
    let claim =
        |row: Row<'_>| OwnershipMarker::from_table(row.get("name")?, row.get("says").unwrap_or_default());
    set.rows().filter_map(claim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::parse_recorded;

    const REPLICA: &str = include_str!("../../../tests/answers/mariadb-10.11.19-replica.txt");

    #[test]
    fn a_position_beyond_the_binlog_is_only_received_while_a_channel_by_position_has_a_backlog() {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        for (by_gtid, backlog, logs, filtered, executed) in [
            (false, 9, true, false, "0-1-2,5-1-3"),
            (true, 9, true, false, "0-1-12,5-1-3"),
            (false, 0, true, false, "0-1-12,5-1-3"),
            (false, 9, false, false, "0-1-12,5-1-3"),
            (false, 9, true, true, "0-1-12,5-1-3"),
        ] {
            let mut facts = parse_recorded(Flavor::MariaDb, "10.11.19", REPLICA).unwrap();
            (facts.executed, facts.log_replica_updates) = (set("0-1-2"), logs);
            let channel = &mut facts.channels[0];
            (channel.by_gtid, channel.filtered, channel.received) = (by_gtid, filtered, set(""));
            channel.read_position.1 += backlog;
            add_replica_position(&mut facts, set("0-1-12,5-1-3"));
            assert_eq!((facts.executed_or_received(), facts.executed), (set("0-1-12,5-1-3"), set(executed)));
        }
    }
}
