//! `quorate errant`: lists the transactions that a server has and the primary lacks, with their origin, time
//! and tables.

use serde_json::{Value, json};

use super::{ask, client};
use crate::{
    cli::{
        CliError, Printer,
        connect::Session,
        show::{or_dash, paint::Paint, table, time},
        verbs::topology,
    },
    proto::v1 as pb,
};

/// Prints the errant transactions of one server, or of every server in a cluster.
pub async fn run(session: &mut Session, out: &Printer, target: String) -> Result<(), CliError> {
    let request = pb::GetClusterRequest { cluster: target.clone(), stale: session.stale };
    let cluster = ask!(session, topology, get_cluster, request)?;
    let is_single_server = cluster.members.iter().any(|member| member.address == target);
    let mut results = Vec::new();
    for member in cluster.members.iter().filter(|member| !is_single_server || member.address == target) {
        let ahead = member.live.as_ref().map(|live| live.gtid_ahead.clone());
        let details = match ahead.as_deref() {
            None => None,
            // When listing a whole cluster, trust the last probe. A server that was named is always read
            // again.
            Some("") if !is_single_server => None,
            Some(_) => {
                let request = pb::ListErrantRequest { server: member.address.clone(), stale: session.stale };
                Some(ask!(session, client, list_errant, request)?)
            }
        };
        results.push((member, ahead, details));
    }
    out.print(
        || {
            let server_json = |(member, ahead, details): &(
                &pb::Member,
                Option<String>,
                Option<pb::ListErrantResponse>,
            )| {
                let errant = details.as_ref().map(|details| details.set.clone()).or_else(|| ahead.clone());
                let transactions = details.iter().flat_map(|details| &details.transactions).map(transaction);
                json!({
                    "server": member.server, "address": member.address, "errant": errant,
                    "transactions": transactions.collect::<Vec<_>>(),
                    "unread": details.as_ref().map(|details| &details.unread).filter(|why| !why.is_empty()),
                })
            };
            results.iter().map(server_json).collect::<Vec<_>>().into()
        },
        |paint| {
            results
                .iter()
                .map(|(member, ahead, details)| text(member, ahead.as_deref(), details.as_ref(), paint))
                .collect()
        },
    )
}

fn transaction(errant: &pb::list_errant_response::Transaction) -> Value {
    json!({
        "gtid": errant.gtid, "time_unix_ms": errant.time_unix_ms, "server_id": errant.server_id, "written_on": errant.written_on,
        "connection": errant.connection, "tables": errant.tables, "statement": errant.statement,
    })
}

fn text(
    member: &pb::Member,
    ahead: Option<&str>,
    details: Option<&pb::ListErrantResponse>,
    paint: Paint,
) -> String {
    let name = &member.address;
    let Some(details) = details.filter(|details| !details.set.is_empty()) else {
        return match ahead {
            None => format!("{name}: unknown, the server is not responding\n"),
            Some(_) => format!("{name}: no errant transactions\n"),
        };
    };
    let mut text = format!("{name}: {}\n", paint.bad(&details.set));
    if !details.unread.is_empty() {
        text.push_str(&format!("  its binlogs could not be read: {}\n", details.unread));
    }
    if details.transactions.is_empty() {
        return text;
    }
    let row = |errant: &pb::list_errant_response::Transaction| {
        let origin = if errant.written_on.is_empty() {
            format!("server_id {}", errant.server_id)
        } else {
            errant.written_on.clone()
        };
        let connection = if errant.connection == 0 { String::new() } else { errant.connection.to_string() };
        vec![
            format!("  {}", errant.gtid),
            time(errant.time_unix_ms),
            origin,
            or_dash(&connection).to_owned(),
            or_dash(&errant.tables.join(", ")).to_owned(),
            errant.statement.clone(),
        ]
    };
    let rows: Vec<Vec<String>> = details.transactions.iter().map(row).collect();
    text + &table(&["  GTID", "WRITTEN (UTC)", "ON", "CONNECTION", "TABLES", "STATEMENT"], &rows)
}
