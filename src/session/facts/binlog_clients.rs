//! Reads who is connected to a server's binlog, and under which identity.

use std::time::Duration;

use super::parse::{NAME_MAX, PartResults, uuid};
use crate::{
    Link, ResultSet, Row, SessionError,
    dialect::{Part, Profile},
};
use quorate_model::{
    address::Address,
    facts::{Announcement, DumpClient, ListedReplica, ServerFacts},
    server::Flavor,
};

/// A replica announces itself in user variables. Unlike the process list, this table also has a dump thread that a newer
/// connection has killed, and that cannot end while the disk hangs.
const ANNOUNCEMENTS: &str = "SELECT t.PROCESSLIST_ID AS id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host, \
    MAX(UNIX_TIMESTAMP()-t.PROCESSLIST_TIME) AS began_at_s, \
    MAX(IF(v.VARIABLE_NAME IN ('replica_uuid','slave_uuid'),LEFT(v.VARIABLE_VALUE,40),NULL)) AS replica_uuid, \
    IFNULL(MAX(v.VARIABLE_NAME IN ('rpl_semi_sync_replica','rpl_semi_sync_slave')),0) AS is_semi_sync \
    FROM performance_schema.threads t LEFT JOIN performance_schema.user_variables_by_thread v ON v.THREAD_ID=t.THREAD_ID \
    WHERE t.PROCESSLIST_COMMAND LIKE 'Binlog Dump%' GROUP BY 1,2,3";

pub(super) fn replicas(results: &PartResults<'_>) -> Option<Vec<ListedReplica>> {
    let replica = |row: Row<'_>| {
        let port = row.number("port").filter(|port| *port != 0);
        Some(ListedReplica {
            server_id: row.number("server_id")?,
            address: row
                .non_empty("host")
                .zip(port)
                .and_then(|(host, port)| Address::from_reported(host, port)),
            server_uuid: uuid(&row, "replica_uuid"),
        })
    };
    Some(results.get(Part::Replicas)?.rows().filter_map(replica).collect())
}

pub(super) fn dump_clients(results: &PartResults<'_>) -> Option<Vec<DumpClient>> {
    let without_port = |row: Row<'_>| {
        let client = dump_client(&row)?;
        let host = client.host.rsplit_once(':').map_or(&*client.host, |(host, _)| host).to_owned();
        Some(DumpClient { host, ..client })
    };
    Some(results.get(Part::DumpThreads)?.rows().filter_map(without_port).collect())
}

fn dump_client(row: &Row<'_>) -> Option<DumpClient> {
    let announcement = |is_semi_sync| Announcement { server_uuid: uuid(row, "replica_uuid"), is_semi_sync };
    Some(DumpClient {
        id: row.number("id")?,
        user: row.sanitized("user", NAME_MAX),
        host: row.sanitized("host", NAME_MAX),
        began_at_s: row.number("began_at_s"),
        announced: row.switch("is_semi_sync").map(announcement),
    })
}

/// Adds the lists to the facts of a reading that was no inventory.
pub(super) async fn list(
    session: &mut (dyn Link + 'static),
    profile: &Profile,
    facts: &mut ServerFacts,
    timeout: Duration,
) -> Result<(), SessionError> {
    let parts = profile.client_statements();
    let sql: Vec<&str> = parts.iter().map(|(_, sql)| sql.as_str()).collect();
    let sets = run_optional(session, &sql.join("; "), timeout).await?;
    let results = PartResults::new(profile.flavor, &parts, &sets);
    (facts.replicas, facts.dump_clients) = (replicas(&results), dump_clients(&results));
    Ok(())
}

/// Asks MySQL who each connection is. That takes a round trip only if its list of replicas does not explain them all.
pub(super) async fn identify(
    session: &mut (dyn Link + 'static),
    profile: &Profile,
    facts: &mut ServerFacts,
    timeout: Duration,
) -> Result<(), SessionError> {
    let (Some(listed), Some(clients)) = (&facts.replicas, &mut facts.dump_clients) else { return Ok(()) };
    let connections = clients.len().max(facts.semi_sync.source_clients.unwrap_or(0) as usize);
    if profile.flavor != Flavor::MySql || !profile.performance_schema || connections <= listed.len() {
        return Ok(());
    }
    let sets = run_optional(session, ANNOUNCEMENTS, timeout).await?;
    for found in sets.iter().flat_map(ResultSet::rows).filter_map(|row| dump_client(&row)) {
        match clients.iter_mut().find(|client| client.id == found.id) {
            Some(client) => client.announced = found.announced,
            None => clients.push(found),
        }
    }
    Ok(())
}

/// Runs statements that the server may refuse. Connections that are not identified count as strangers.
async fn run_optional(
    session: &mut (dyn Link + 'static),
    sql: &str,
    timeout: Duration,
) -> Result<Vec<ResultSet>, SessionError> {
    match session.run(sql, timeout).await {
        Err(error) if error.keeps_session() => Ok(Vec::new()),
        result => result,
    }
}
