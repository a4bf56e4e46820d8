//! Matches the connections to a source's binlog with the servers that have made them.
//!
//! A source keeps a connection until it notices that the other end is gone, so a server can have several, or one while it is
//! not connected at all.

use std::collections::BTreeSet;

use super::observation::Observation;
use quorate_model::{
    facts::{DumpClient, ServerFacts},
    server::Identity,
};

/// By how much a connection must be older than a moment, because its start is known in whole seconds of another clock.
const CLOCK_MARGIN_S: u64 = 3;

fn announces(client: &DumpClient, server: &Identity) -> Option<bool> {
    Some(
        client
            .announced
            .as_ref()?
            .server_uuid
            .as_ref()
            .is_some_and(|uuid| server.server_uuid.as_ref() == Some(uuid)),
    )
}

/// Returns how many connections of `source` are known to bear this identity.
fn count_of(source: &ServerFacts, server: &Identity) -> usize {
    let announced = source.dump_clients.iter().flatten().filter(|it| announces(it, server) == Some(true));
    let listed = source.replicas.iter().flatten();
    let listed = listed.filter(|it| it.server_id == server.server_id && it.server_uuid == server.server_uuid);
    announced.count().max(listed.count())
}

/// Returns how many connections of `source` may acknowledge, and are not known to be those of `servers`. Returns `None` if they
/// have not been listed.
pub(crate) fn other_ackers(source: &ServerFacts, servers: &[&Identity]) -> Option<usize> {
    let (clients, counted) =
        (source.dump_clients.as_ref()?, source.semi_sync.source_clients.unwrap_or(0) as usize);
    let (possible, identified) = if clients.iter().all(|it| it.announced.is_some()) {
        let ackers = clients.iter().filter(|it| it.announced.as_ref().is_some_and(|it| it.is_semi_sync));
        let is_known = |client: &&DumpClient| servers.iter().any(|it| announces(client, it) == Some(true));
        (ackers.clone().count(), ackers.filter(is_known).count())
    } else {
        (clients.len(), servers.iter().map(|server| count_of(source, server)).sum())
    };
    Some(possible.max(counted).saturating_sub(identified))
}

/// Returns whether each connection that may bear a replica's identity had begun when that replica last heard from the source.
/// A copy of the server cannot have made such a connection, because a source admits each identity only once.
pub(crate) fn are_its_own(source: &Observation, (server, replica): (&Identity, &Observation)) -> bool {
    let heard_at_s = || {
        let (facts, age_ms) =
            (source.facts.as_ref()?, source.answered_ms?.saturating_sub(replica.source_heard_ms?));
        (facts.started_at_s? + facts.uptime_s?).checked_sub(age_ms.div_ceil(1_000) + CLOCK_MARGIN_S)
    };
    let clients = source.facts.as_ref().and_then(|facts| facts.dump_clients.as_ref());
    clients.zip(heard_at_s()).is_some_and(|(clients, heard_at_s)| {
        let mut possible = clients.iter().filter(|it| announces(it, server) != Some(false));
        possible.all(|it| it.began_at_s.is_some_and(|began_at_s| began_at_s <= heard_at_s))
    })
}

/// Names the binlog clients of `source` that are none of `members`. A client that shares its account with a member, and has not
/// said who it is, can only be narrowed down.
pub fn strangers(source: &ServerFacts, members: &[&ServerFacts]) -> BTreeSet<String> {
    let clients = source.dump_clients.as_deref().unwrap_or_default();
    let is_from_source = |id: Option<u32>| id.is_none_or(|id| id == source.identity.server_id);
    let channels =
        || members.iter().flat_map(|it| &it.channels).filter(|it| is_from_source(it.source_server_id));
    let known = match source.replicas {
        Some(_) => members.iter().map(|member| count_of(source, &member.identity)).sum(),
        None => channels().count(),
    };
    let is_stranger = |client: &&DumpClient| match client.announced {
        Some(_) => members.iter().all(|member| announces(client, &member.identity) == Some(false)),
        None => clients.len() > known && channels().all(|channel| channel.user != client.user),
    };
    let (certain, others): (Vec<_>, Vec<_>) = clients.iter().partition(is_stranger);
    let name = |client: &&DumpClient| format!("{}@{}", client.user, client.host);
    let mut names: BTreeSet<String> = certain.iter().map(name).collect();
    if others.len() > known {
        let suspects: BTreeSet<String> = others.iter().map(name).collect();
        names.insert(format!(
            "(one of {} connections from {})",
            others.len(),
            Vec::from_iter(suspects).join(", ")
        ));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::{
        facts::{Announcement, ListedReplica},
        server::Flavor,
    };

    /// Returns the strangers on a primary with two replicas and these connections, each with its account and its server.
    fn named(flavor: Flavor, connections: &[(&str, Option<u32>)]) -> Vec<String> {
        let [mut primary, two, three] = [1, 2, 3].map(|n| samples::facts(flavor, n));
        let listed = |it: &ServerFacts| ListedReplica {
            server_id: it.identity.server_id,
            address: None,
            server_uuid: it.identity.server_uuid.clone(),
        };
        let client = |(user, server): &(&str, Option<u32>)| DumpClient {
            user: (*user).into(),
            host: "10.0.0.7".into(),
            announced: (flavor == Flavor::MySql).then(|| Announcement {
                server_uuid: server.and_then(|n| samples::facts(flavor, n).identity.server_uuid),
                is_semi_sync: false,
            }),
            ..DumpClient::default()
        };
        primary.replicas = Some(vec![listed(&two), listed(&three)]);
        primary.dump_clients = Some(connections.iter().map(client).collect());
        strangers(&primary, &[&two, &three]).into_iter().collect()
    }

    #[test]
    fn only_strangers_are_named_whatever_the_members_hosts_are_called() {
        let (two, three) = (("repl", Some(2)), ("repl", Some(3)));
        for flavor in [Flavor::MySql, Flavor::MariaDb] {
            assert_eq!(named(flavor, &[two, three]), [""; 0]);
            assert_eq!(named(flavor, &[two, three, ("ghost", None)]), ["ghost@10.0.0.7"]);
        }
        assert_eq!(named(Flavor::MySql, &[two, three, three]), [""; 0], "a dead connection");
        assert_eq!(named(Flavor::MySql, &[two, three, ("repl", None)]), ["repl@10.0.0.7"]);
        let narrowed = ["(one of 3 connections from repl@10.0.0.7)"];
        assert_eq!(named(Flavor::MariaDb, &[two, three, ("repl", None)]), narrowed);
    }
}
