//! `quorate errant`: lists the transactions that a server has and the primary lacks, with their origin, time
//! and tables.

use serde_json::json;

use super::{ask, client};
use crate::{
    CliError, Printer,
    commands::topology,
    connect::Session,
    json,
    show::{format_utc, or_dash, style::Style, table},
};
use quorate_model::address::Address;
use quorate_proto::v1 as pb;

/// Prints the errant transactions of one server, or of every server in a cluster.
pub async fn run(session: &mut Session, out: &Printer, target: String) -> Result<(), CliError> {
    let request = pb::GetClusterRequest { cluster: target.clone(), stale: session.stale };
    let cluster = ask!(session, topology, get_cluster, request)?;
    let named = named_members(&cluster, &target);
    let is_named = !named.is_empty();
    let members = if is_named { named } else { cluster.members.iter().collect() };
    let mut results = Vec::new();
    for member in members {
        let ahead = last_probed(&cluster, member, is_named);
        let details = match ahead.as_deref() {
            Err(_) => None,
            // When listing a whole cluster, trust the last probe. A server that was named is always read
            // again.
            Ok("") if !is_named => None,
            Ok(_) => {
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
                Result<String, &str>,
                Option<pb::ListErrantResponse>,
            )| {
                let errant =
                    details.as_ref().map(|details| details.set.clone()).or_else(|| ahead.clone().ok());
                let mut details = json::derive(&details.clone().unwrap_or_default());
                json!({
                    "server": member.server, "address": member.address, "errant": errant,
                    "transactions": details["transactions"].take(), "unread": details["unread"].take(),
                })
            };
            results.iter().map(server_json).collect::<serde_json::Value>()
        },
        |paint| {
            results
                .iter()
                .map(|(member, ahead, details)| text(member, ahead, details.as_ref(), paint))
                .collect()
        },
    )
}

/// Returns the errant transactions that the last probes show, or why they cannot show any. A server that `is_named` is read
/// again, so its probes need not be fresh.
fn last_probed(cluster: &pb::Cluster, member: &pb::Member, is_named: bool) -> Result<String, &'static str> {
    let live =
        member.live.as_ref().filter(|live| live.fresh || is_named).ok_or("the server is not responding")?;
    let primary = cluster.members.iter().find(|member| member.role() == pb::Role::Primary);
    if !live.gtid_on && live.gtid_ahead.is_empty() {
        Err("its gtid_mode is not ON")
    } else if is_named || !live.gtid_ahead.is_empty() {
        Ok(live.gtid_ahead.clone())
    } else if member.channels > 1 {
        Err("it has several sources")
    } else if primary.and_then(|primary| primary.live.as_ref()).is_some_and(|live| live.fresh) {
        Ok(String::new())
    } else {
        Err("the primary is not responding")
    }
}

/// Returns the members that `target` names by address. The result is empty if it is the cluster's alias or id.
fn named_members<'a>(cluster: &'a pb::Cluster, target: &str) -> Vec<&'a pb::Member> {
    if target == cluster.alias || target == cluster.cluster {
        return Vec::new();
    }
    let is_named = |member: &&pb::Member| {
        let Ok(address) = member.address.parse::<Address>() else { return false };
        Address::parse_with_port(target, address.port)
            .is_ok_and(|named| named == address || named.is_short_for(&address))
    };
    cluster.members.iter().filter(is_named).collect()
}

fn text(
    member: &pb::Member,
    ahead: &Result<String, &str>,
    details: Option<&pb::ListErrantResponse>,
    paint: Style,
) -> String {
    let name = &member.address;
    let Some(details) = details.filter(|details| !details.set.is_empty()) else {
        return match ahead {
            Err(why) => format!("{name}: unknown, {why}\n"),
            Ok(_) => format!("{name}: no errant transactions\n"),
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
            format_utc(errant.time_unix_ms),
            origin,
            or_dash(&connection).to_owned(),
            or_dash(&errant.tables.join(", ")).to_owned(),
            errant.statement.clone(),
        ]
    };
    let rows: Vec<Vec<String>> = details.transactions.iter().map(row).collect();
    text + &table(&["  GTID", "WRITTEN (UTC)", "ON", "CONNECTION", "TABLES", "STATEMENT"], &rows)
}
