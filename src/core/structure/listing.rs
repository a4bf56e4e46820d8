//! Turns the replicas that a source lists into members.

use core::net::IpAddr;

use super::{Member, MemberState};
use quorate_model::{
    address::Address,
    facts::{ListedReplica, ServerFacts},
    server::ServerId,
};

/// Returns whether an address names the machine on which it is used.
pub fn is_loopback(address: &Address) -> bool {
    let ip = || address.host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    address.host == "localhost"
        || address.host.ends_with(".localhost")
        || address.host.starts_with("localhost.")
        || ip()
}

/// Returns the address at which other machines reach the server that the server at `reporter` reports as
/// `reported`.
pub fn externally_reachable(reported: &Address, reporter: &Address) -> Address {
    // Servers on this very machine may each have their own loopback address and the same port.
    let is_same_machine = is_loopback(reporter)
        && [reported, reporter].iter().all(|address| address.host.parse::<IpAddr>().is_ok());
    match is_loopback(reported) && !is_same_machine {
        true => Address::new(reporter.host.clone(), reported.port),
        false => reported.clone(),
    }
}

/// Returns whether `facts` come from the replica that a source lists. One that reports itself as `localhost`
/// may be anywhere.
pub fn is_listed(listed: &ListedReplica, facts: &ServerFacts) -> bool {
    let uuid = listed.server_uuid.as_ref().zip(facts.identity.server_uuid.as_ref());
    uuid.map_or(listed.server_id == facts.identity.server_id, |(listed, own)| listed == own)
}

/// Builds a member from one reading. `unique` names a server that has no UUID. The caller sets the source.
pub fn member_of(
    address: &Address,
    facts: &ServerFacts,
    datacenter: Option<String>,
    unique: impl Fn() -> String,
) -> Member {
    // P11: a MySQL server brings its own id. A MariaDB server is given one, which the log binds to its
    // identity.
    let server = match &facts.identity.server_uuid {
        Some(uuid) => ServerId(uuid.clone()),
        None => ServerId(format!("mdb-{}", unique())),
    };
    Member {
        server,
        identity: facts.identity.clone(),
        address: address.clone(),
        version: facts.version.text.clone(),
        source: None,
        channel: facts.channels.first().map(|c| c.name.clone()).unwrap_or_default(),
        channels: facts.channels.len() as u32,
        datacenter,
        state: MemberState::Normal,
    }
}
