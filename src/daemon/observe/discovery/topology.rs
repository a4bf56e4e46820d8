//! Turns the readings of a crawl into members, replication edges and a primary. Does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{DiscoverError, DiscoveredTopology, NotAdoptable, ServerReading, externally_reachable};
pub use quorate_core::structure::listing::member_of;
use quorate_core::{
    analysis::binlog_clients,
    plan::{channels, durability},
    replicated::State,
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts, is_same_start},
    server::{ClusterId, Flavor, ServerId},
};

/// Returns whether this server was already read under another address. Fails if two servers share an identity
/// or differ in flavor.
pub(super) fn is_already_read(
    read: &[ServerReading],
    address: &Address,
    facts: &ServerFacts,
) -> Result<bool, DiscoverError> {
    for (other, known) in read {
        if known.identity.flavor != facts.identity.flavor {
            return Err(DiscoverError::Mixed(other.clone(), address.clone()));
        }
        let same_uuid =
            known.identity.server_uuid.is_some() && known.identity.server_uuid == facts.identity.server_uuid;
        if !same_uuid && known.identity.server_id != facts.identity.server_id {
            continue;
        }
        if is_same_process(known, facts) {
            return Ok(true);
        }
        let what = match (&facts.identity.server_uuid, same_uuid) {
            (Some(uuid), true) => format!("server_uuid {uuid}"),
            _ => format!("server_id {}", facts.identity.server_id),
        };
        return Err(DiscoverError::Duplicate { what, first: other.clone(), second: address.clone() });
    }
    Ok(false)
}

/// Returns whether two readings with one identity come from one server.
pub(super) fn is_same_process(one: &ServerFacts, other: &ServerFacts) -> bool {
    one.reports_as == other.reports_as
        && one.started_at_s.zip(other.started_at_s).is_none_or(|(one, other)| is_same_start(one, other))
}

/// Builds the topology from the servers that were read. `unique` generates the ids of servers that have no
/// UUID.
pub(super) fn build_topology(
    seed: &Address,
    read: Vec<ServerReading>,
    unread: Vec<(Address, String)>,
    unique: &dyn Fn() -> String,
) -> Result<DiscoveredTopology, DiscoverError> {
    let flavor = read.first().map(|(_, f)| f.identity.flavor).unwrap_or(Flavor::MySql);
    let mut members: Vec<Member> =
        read.iter().map(|(address, facts)| member_of(address, facts, None, unique)).collect();
    let by_address: BTreeMap<Address, ServerId> =
        members.iter().map(|m| (m.address.clone(), m.server.clone())).collect();
    for (i, (address, facts)) in read.iter().enumerate() {
        let find_member = |is: &dyn Fn(&ServerFacts) -> bool| {
            read.iter().position(|(_, f)| is(f)).map(|at| members[at].server.clone())
        };
        let by_address_or_uuid = |c: &Channel| {
            let by_uuid =
                || find_member(&|f| c.source_uuid.is_some() && f.identity.server_uuid == c.source_uuid);
            by_address.get(&externally_reachable(&c.source, address)).cloned().or_else(by_uuid)
        };
        // A `server_id` is weak evidence: a source in another topology may have the same one.
        let by_server_id = |c: &Channel| {
            let id = c.source_server_id.filter(|id| *id != 0 && c.source_uuid.is_none())?;
            find_member(&|f| f.identity.server_id == id)
        };
        // If there are several sources, pick one that belongs to this topology.
        let edge = |source: &dyn Fn(&Channel) -> Option<ServerId>| {
            facts.channels.iter().find_map(|c| Some((source(c)?, c.name.clone())))
        };
        if let Some((source, channel)) = edge(&by_address_or_uuid).or_else(|| edge(&by_server_id)) {
            (members[i].source, members[i].channel) = (Some(source), channel);
        }
    }
    let (writer, remarks) = match primary_with_a_channel(&members, &read) {
        Some(at) => (Some(members[at].server.clone()), adopt_as_primary(&mut members[at], &read[at].1)),
        None => (None, Vec::new()),
    };
    check_replication_loop(&members, writer.as_ref())?;
    if let [(_, facts)] = &read[..]
        && !facts.writable()
        && facts.channels.is_empty()
        && facts.replication_group.is_none()
        && facts.replicas.iter().flatten().count() == 0
    {
        return Err(NotAdoptable::Alone(seed.clone()).into());
    }
    let primary = writer.or_else(|| primary(&members, &read));
    if let Some(name) = channels::shared_name(members.iter()) {
        members
            .iter_mut()
            .filter(|member| member.source.is_none() && member.channel.is_empty())
            .for_each(|it| it.channel.clone_from(&name));
    }
    let others = foreign_dump_clients(&read);
    let durability = primary.as_ref().and_then(|primary| {
        let facts =
            members.iter().zip(&read).map(|(m, (_, f))| (m.server.clone(), Arc::new(f.clone()))).collect();
        durability::observed(primary, &members, &facts)
    });
    Ok(DiscoveredTopology {
        writable_primary_started_at_s: read.iter().zip(&members).find_map(|((_, facts), member)| {
            facts.started_at_s.filter(|_| facts.writable() && primary.as_ref() == Some(&member.server))
        }),
        replication_group: read.iter().zip(&members).find_map(|((_, facts), member)| {
            facts.replication_group.clone().filter(|_| primary.as_ref() == Some(&member.server))
        }),
        flavor,
        members,
        primary,
        durability: durability.unwrap_or_default(),
        unread,
        others,
        remarks,
        claims: Vec::new(),
    })
}

impl DiscoveredTopology {
    /// Returns the recorded cluster that one of the members belongs to.
    pub(crate) fn recorded_cluster(&self, state: &State) -> Option<ClusterId> {
        let cluster = self.members.iter().find_map(|member| {
            let by_address = state.member_at(&member.address).map(|(cluster, _)| cluster);
            by_address.or_else(|| state.cluster_of(&member.server))
        });
        cluster.map(|cluster| cluster.id.clone())
    }

    /// Returns the discovered members that `cluster` lacks and whose source is recorded or also new. Binlog
    /// servers, their replicas and replicas without `report_host` are added this way, because no member lists
    /// them.
    pub fn members_missing_from(&self, state: &State, cluster: &Cluster) -> Vec<Member> {
        let on_record = |member: &Member| {
            let is_same = |known: &&Member| {
                known.address == member.address || known.identity.server_id == member.identity.server_id
            };
            cluster.members.values().find(is_same)
        };
        let is_new = |member: &&Member| {
            on_record(member).is_none()
                && state.member_at(&member.address).is_none()
                && state.cluster_of(&member.server).is_none()
        };
        let mut recorded_ids: BTreeMap<&ServerId, &ServerId> = self
            .members
            .iter()
            .filter_map(|member| Some((&member.server, &on_record(member)?.server)))
            .collect();
        let mut new = Vec::new();
        while let Some((member, source)) = self.members.iter().filter(is_new).find_map(|member| {
            let source = *recorded_ids.get(member.source.as_ref()?)?;
            (!recorded_ids.contains_key(&member.server)).then_some((member, source))
        }) {
            recorded_ids.insert(&member.server, &member.server);
            let datacenter = state.datacenter_of(&member.address);
            new.push(Member { source: Some(source.clone()), datacenter, ..member.clone() });
        }
        new
    }
}

/// Returns whether a server looks like a primary that still has a channel from its time as a replica: it is
/// writable, has replicas, and receives nothing.
pub(super) fn has_leftover_channel(facts: &ServerFacts) -> bool {
    facts.writable() && has_replicas(facts) && is_only_channel_stopped(facts)
}

pub(super) fn has_replicas(facts: &ServerFacts) -> bool {
    facts.replicas.iter().flatten().next().is_some() || facts.dump_clients.iter().flatten().next().is_some()
}

fn is_only_channel_stopped(facts: &ServerFacts) -> bool {
    matches!(&facts.channels[..], [channel] if channel.receiver == Receiver::Stopped)
}

/// Returns the index of the only writable server, if it is the primary although it has a replication channel.
/// That is the case for one side of a master-master pair, and for a server with a leftover channel.
fn primary_with_a_channel(members: &[Member], read: &[ServerReading]) -> Option<usize> {
    let writable: Vec<usize> = (0..read.len()).filter(|at| read[*at].1.writable()).collect();
    let [at] = writable[..] else { return None };
    let (writer, facts) = (&members[at], &read[at].1);
    let source = members.iter().position(|member| writer.source.as_ref() == Some(&member.server));
    if source == Some(at) {
        return None;
    }
    if source.is_some_and(|source| members[source].source.as_ref() == Some(&writer.server)) {
        return (facts.channels.len() == 1).then_some(at);
    }
    let has_replicas = members.iter().any(|member| member.source.as_ref() == Some(&writer.server));
    // If the source has or may have more transactions, it is a temporarily read-only primary and the writable server is a
    // stopped replica.
    let is_behind = source.is_some_and(|source| {
        let more = read[source].1.executed.subtract(&facts.executed);
        !facts.gtid_on || !more.subtract(&more.written_by(&facts.identity)).is_empty()
    });
    (has_replicas && is_only_channel_stopped(facts) && !is_behind).then_some(at)
}

/// Removes the edge of a stopped channel, which does not make the primary a replica. Returns what the
/// operator should know.
fn adopt_as_primary(member: &mut Member, facts: &ServerFacts) -> Vec<String> {
    let Some(channel) = facts.channels.first() else { return Vec::new() };
    let (address, source) = (&member.address, &channel.source);
    if channel.receiver != Receiver::Stopped {
        return vec![format!(
            "{address} and {source} replicate from each other; {address} is writable, so it is the primary"
        )];
    }
    (member.source, member.channels) = (None, 0);
    vec![format!(
        "{address} is the primary, but still has a stopped replication channel from {source}, which \
         would start when the server restarts. Remove it with RESET REPLICA ALL (MySQL 5.7: RESET SLAVE ALL)"
    )]
}

/// Returns the only server without a source. In a replication group (Group Replication, Galera), returns the
/// member that has replicas, or else the writable one.
fn primary(members: &[Member], read: &[ServerReading]) -> Option<ServerId> {
    let roots: Vec<(&Member, &ServerFacts)> = members
        .iter()
        .zip(read.iter().map(|(_, facts)| facts))
        .filter(|(_, f)| f.channels.is_empty())
        .collect();
    let id = |(member, _): &(&Member, &ServerFacts)| member.server.clone();
    if let [root] = &roots[..] {
        return Some(id(root));
    }
    if roots.iter().any(|(_, facts)| facts.replication_group.is_none()) {
        return None;
    }
    let has_replicas = |(root, _): &&(&Member, &ServerFacts)| {
        members.iter().any(|m| m.source.as_ref() == Some(&root.server))
    };
    let first = roots.iter().find(has_replicas).or_else(|| roots.iter().find(|(_, facts)| facts.writable()));
    first.map(id)
}

/// Returns the binlog clients that are not members.
fn foreign_dump_clients(read: &[ServerReading]) -> Vec<String> {
    let members: Vec<&ServerFacts> = read.iter().map(|(_, facts)| facts).collect();
    let named: BTreeSet<String> =
        members.iter().flat_map(|source| binlog_clients::strangers(source, &members)).collect();
    named.into_iter().collect()
}

/// Refuses a replication loop, except the one between `primary` and its co-primary.
fn check_replication_loop(members: &[Member], primary: Option<&ServerId>) -> Result<(), DiscoverError> {
    let replicas = members.iter().filter(|m| Some(&m.server) != primary);
    let source: BTreeMap<&ServerId, &ServerId> =
        replicas.filter_map(|m| m.source.as_ref().map(|s| (&m.server, s))).collect();
    let address = |id: &ServerId| {
        members.iter().find(|m| &m.server == id).expect("sources are members").address.clone()
    };
    for member in members {
        let mut path = vec![&member.server];
        let mut at = &member.server;
        while let Some(next) = source.get(at) {
            if path.contains(next) {
                let circle = path.iter().chain([next]).map(|id| address(id).to_string()).collect::<Vec<_>>();
                return Err(DiscoverError::Loop { first: address(next), circle: circle.join(" -> ") });
            }
            path.push(next);
            at = next;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{plan::durability::FOREVER_MS, samples, structure::Durability};

    /// Returns readings of a primary and two replicas, with or without semi-sync replication.
    fn topology(semi_sync: bool) -> Vec<(Address, ServerFacts)> {
        let mut read: Vec<_> =
            [1, 3, 2].map(|n| (samples::address(n), samples::facts(Flavor::MySql, n))).into();
        read[0].1.channels.clear();
        if semi_sync {
            let source = &mut read[0].1.semi_sync;
            source.source_enabled = Some(true);
            source.source_status = Some(true);
            source.source_wait_for = Some(1);
            source.source_timeout_ms = Some(FOREVER_MS);
            read[1..].iter_mut().for_each(|(_, facts)| facts.semi_sync.replica_enabled = Some(true));
        }
        read
    }

    #[test]
    fn a_cluster_is_adopted_with_the_durability_that_was_read() {
        let durability = |semi_sync: bool| {
            let read = topology(semi_sync);
            let seed = read[2].0.clone();
            build_topology(&seed, read, vec![], &|| unreachable!("MySQL servers bring their ids"))
                .expect("found")
                .durability
        };
        assert_eq!(durability(false), Durability::Async);
        let ackers = vec![samples::id(2), samples::id(3)];
        assert_eq!(durability(true), Durability::SemiSync { acks: 1, ackers });
    }

    /// Discovers servers 1 to 3 after the primary, server 1, was given a channel from `source`.
    fn with_channel(
        source: u32,
        receiver: Receiver,
        change: fn(&mut [ServerReading]),
    ) -> Result<DiscoveredTopology, DiscoverError> {
        let mut read = topology(false);
        read[0].1.channels = vec![Channel { receiver, ..samples::channel(Flavor::MySql, source as _) }];
        change(&mut read);
        build_topology(&samples::address(3), read, vec![], &|| unreachable!("MySQL servers bring their ids"))
    }

    #[test]
    fn the_writable_side_of_a_pair_is_the_primary() {
        let pair = with_channel(2, Receiver::Running, |_| {}).expect("adopted");
        assert_eq!((pair.primary, &pair.members[0].source), (Some(samples::id(1)), &Some(samples::id(2))));
        let both_writable: fn(&mut [ServerReading]) =
            |read| (read[2].1.read_only, read[2].1.super_read_only) = (false, None);
        let none_writable: fn(&mut [ServerReading]) = |read| read[0].1.read_only = true;
        assert!(matches!(with_channel(1, Receiver::Running, |_| {}), Err(DiscoverError::Loop { .. })));
        for change in [both_writable, none_writable] {
            assert!(matches!(with_channel(2, Receiver::Running, change), Err(DiscoverError::Loop { .. })));
        }
    }

    #[test]
    fn a_stopped_channel_does_not_make_the_primary_a_replica() {
        // From one of its replicas, and from a server that is gone.
        for source in [2, 9] {
            let found = with_channel(source, Receiver::Stopped, |_| {}).expect("adopted");
            assert_eq!((found.primary, &found.members[0].source), (Some(samples::id(1)), &None));
        }
    }

    #[test]
    fn a_stopped_writable_replica_is_not_taken_for_the_primary() {
        let found = with_channel(2, Receiver::Stopped, |read| {
            read[2].1.channels.clear();
            read[2].1.executed.merge(&samples::set(&format!("{}:1-5", samples::id(2).0)));
        });
        assert_eq!(found.expect("adopted").primary, Some(samples::id(2)));
    }

    /// Server 2 also replicates from server 9 of another topology, which has the same `server_id` as the
    /// primary.
    #[test]
    fn a_foreign_source_with_the_same_server_id_is_ignored() {
        let mut read: Vec<_> =
            [1, 2].map(|n| (samples::address(n), samples::facts(Flavor::MariaDb, n))).into();
        read[0].1.channels.clear();
        let own = Channel { name: "home".into(), ..samples::channel(Flavor::MariaDb, 1) };
        let foreign = Channel { source_server_id: Some(1), ..samples::channel(Flavor::MariaDb, 9) };
        read[1].1.channels = vec![foreign, own];
        let seed = read[0].0.clone();
        let names = std::cell::Cell::new(0);
        let unique = || {
            names.set(names.get() + 1);
            names.get().to_string()
        };
        let found = build_topology(&seed, read, vec![], &unique).expect("found");
        assert_eq!((found.members[1].channel.as_str(), found.members[1].channels), ("home", 2));
        assert_eq!(
            (&found.members[1].source, &found.primary),
            (&found.primary, &Some(found.members[0].server.clone()))
        );
    }

    /// Server 4 replicates from server 3, which replicates from the primary. Only servers 1 and 2 are on
    /// record, under other ids than the discovery gives them.
    #[test]
    fn unlisted_servers_are_added_below_their_recorded_source() {
        let mut read: Vec<_> =
            [4, 3, 1, 2].map(|n| (samples::address(n), samples::facts(Flavor::MariaDb, n))).into();
        read[0].1.channels = vec![samples::channel(Flavor::MariaDb, 3)];
        read[2].1.channels.clear();
        let names = std::cell::Cell::new(0);
        let found = build_topology(&samples::address(4), read, vec![], &|| {
            names.replace(names.get() + 1).to_string()
        })
        .unwrap();
        let new = found.members_missing_from(&samples::state(), &samples::cluster(Flavor::MariaDb, 2));
        let edges: Vec<_> =
            new.iter().map(|member| (member.identity.server_id, member.source.clone())).collect();
        assert_eq!(edges, [(3, Some(samples::id(1))), (4, Some(new[0].server.clone()))]);
    }
}
