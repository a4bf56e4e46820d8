//! Finds servers that replicate under the identity of a member, as the copy of a replica's machine does.
//!
//! A source serves one replica of an identity at a time, so its count of semi-sync clients does not reveal such
//! a server. The evidence is one of these:
//!
//! - The source lists the identity at another address, and a second server with that identity responds there.
//! - The source lists the member's `server_id` with another `server_uuid`.
//! - The source has permanently ended the member's connection, and still lists the identity.
//! - The member keeps losing its connection although the source responds, because the two take turns.
//!
//! On MariaDB one of the two is connected for only a tenth of a second at a time, which the probes of a replica miss.
//! So the source's list is read whenever its count of replica connections rises. It then shows the identity twice.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClusterView,
    context::Context,
    dead_connections::UNANSWERED_MS,
    intent::{Response, Task},
    rules::Finding,
};
use crate::{
    analysis::observation::ProbeResult,
    plan::{durability, rejoin::FATAL_SOURCE_ERRORS},
    replicated::Change,
    structure::{Member, duplicates::Duplicate, listing::externally_reachable},
};
use quorate_model::{
    address::Address,
    facts::{Channel, ListedReplica, Receiver, ServerFacts, is_same_start},
    server::{Identity, ServerId},
};

/// How long a lost connection is remembered.
const WINDOW_MS: u64 = 15_000;
/// The number of lost connections within [`WINDOW_MS`] that shows two servers taking turns.
const TURNS: usize = 3;
/// Signs of a lost connection that are closer together than this count once.
const SAME_TURN_MS: u64 = 1_000;
/// MariaDB's error for a replica whose `server_id` another replica has taken.
const SAME_SERVER_ID: u32 = 4052;
/// How long a new replica connection is a reason to read the source's list.
const NEW_CONNECTION_MS: u64 = 1_000;

/// The connections that replicas have recently lost to a source that kept responding.
#[derive(Debug, Default)]
pub(super) struct Disconnects {
    /// The replicas that were not connected at the last pass.
    disconnected: BTreeSet<ServerId>,
    /// When each replica lost its connection.
    times_ms: BTreeMap<ServerId, Vec<u64>>,
    /// Each source's count of replica connections, and when it last changed.
    connections: BTreeMap<ServerId, (u64, Option<u64>)>,
    /// The last list that showed each replica's identity twice.
    overlaps: BTreeMap<ServerId, Overlap>,
}

/// A source's list of replicas at a moment when one connection was displacing another.
#[derive(Debug, PartialEq)]
struct Overlap {
    entries: Vec<ListedReplica>,
    /// The id of the newest dump thread, which tells one turn from the next.
    newest_connection: Option<u64>,
}

impl Overlap {
    fn find(source: &ServerFacts, identity: &Identity) -> Option<Self> {
        entries_of(source, identity).nth(1)?;
        Some(Self {
            entries: entries_of(source, identity).cloned().collect(),
            newest_connection: source.dump_clients.iter().flatten().map(|client| client.id).max(),
        })
    }
}

impl Disconnects {
    pub fn update(&mut self, view: &ClusterView<'_>) {
        let cluster = view.cluster;
        let facts_of = |server: &ServerId| {
            let observation = view.observations.get(server)?;
            let responds = matches!(observation.last_attempt, Some((_, ProbeResult::Answered)));
            observation.facts.as_deref().filter(|_| responds)
        };
        self.connections.retain(|server, _| cluster.members.contains_key(server));
        self.overlaps.retain(|server, _| cluster.members.contains_key(server));
        for member in cluster.members.values() {
            let (server, Some(facts)) = (&member.server, facts_of(&member.server)) else { continue };
            if let Some(count) = facts.replica_connections {
                let known = self.connections.entry(server.clone()).or_insert((count, None));
                if known.0 != count {
                    *known = (count, Some(view.now_ms));
                }
            }
            let Some(channel) = cluster.channel_of(member, facts) else { continue };
            let source = member.source.as_ref().and_then(facts_of);
            let is_cut = match channel.receiver {
                Receiver::Running => {
                    self.disconnected.remove(server);
                    false
                }
                _ => self.disconnected.insert(server.clone()) && was_cut_by_source(channel),
            };
            let overlap = source
                .and_then(|source| Overlap::find(source, &member.identity))
                .filter(|overlap| self.overlaps.get(server) != Some(overlap));
            let of_source = member.source.as_ref().and_then(|source| view.observations.get(source));
            let is_awaited = of_source
                .and_then(|it| it.ack_wait_since_ms)
                .is_some_and(|since_ms| view.now_ms >= since_ms + UNANSWERED_MS);
            let is_own_doing = is_awaited
                || cluster.active_recovery.is_some()
                || view.is_settling
                || view.moving.contains(server);
            if (is_cut || overlap.is_some()) && !is_own_doing && source.is_some() {
                let times_ms = self.times_ms.entry(server.clone()).or_default();
                // The replica's probe and the source's list may show the same turn.
                let is_counted = |at_ms: &u64| view.now_ms.saturating_sub(*at_ms) < SAME_TURN_MS;
                if !times_ms.last().is_some_and(is_counted) {
                    times_ms.push(view.now_ms);
                }
            }
            self.overlaps.extend(overlap.map(|overlap| (server.clone(), overlap)));
        }
        self.times_ms.retain(|_, times_ms| {
            times_ms.retain(|at_ms| view.now_ms.saturating_sub(*at_ms) < WINDOW_MS);
            !times_ms.is_empty()
        });
    }

    fn of(&self, server: &ServerId) -> &[u64] {
        self.times_ms.get(server).map_or(&[], Vec::as_slice)
    }

    /// Returns the entries that were listed together under a replica's identity, if it has recently lost its
    /// connection.
    fn overlapping(&self, server: &ServerId) -> &[ListedReplica] {
        let overlap = self.overlaps.get(server).filter(|_| self.times_ms.contains_key(server));
        overlap.map_or(&[], |overlap| &overlap.entries)
    }
}

/// Returns whether a receiver that is not connected may have been displaced by another server. It then waits to
/// reconnect without an error. A failed attempt to connect or log in shows a fault of the network or the source.
fn was_cut_by_source(channel: &Channel) -> bool {
    let is_waiting = channel.receiver == Receiver::Connecting && channel.receiver_error.is_none();
    is_waiting || was_ended_by_source(channel)
}

/// Returns whether the receiver's error is one that the source sends to a replica whose identity was taken.
fn was_ended_by_source(channel: &Channel) -> bool {
    let code = channel.receiver_error.as_ref().map(|(code, _)| *code);
    code.is_some_and(|code| FATAL_SOURCE_ERRORS.contains(&code) || code == SAME_SERVER_ID)
}

/// Returns whether the source has ended the receiver's connection with an error that stops it.
fn is_rejected(channel: &Channel) -> bool {
    channel.receiver == Receiver::Stopped && was_ended_by_source(channel)
}

/// Returns the entries of a source's list of replicas that have the member's `server_id` or `server_uuid`.
fn entries_of<'a>(source: &'a ServerFacts, identity: &Identity) -> impl Iterator<Item = &'a ListedReplica> {
    source.replicas.iter().flatten().filter(move |entry| {
        entry.server_id == identity.server_id
            || entry.server_uuid.is_some() && entry.server_uuid == identity.server_uuid
    })
}

/// Returns whether a listed replica has the member's `server_id`, and a UUID that is no member's.
fn has_other_uuid(cx: &Context<'_>, entry: &ListedReplica) -> bool {
    let is_member = |member: &Member| member.identity.server_uuid == entry.server_uuid;
    entry.server_uuid.is_some() && !cx.cluster.members.values().any(is_member)
}

/// Returns the listed address, unless it is one of the member's own or another member's.
fn other_address(
    cx: &Context<'_>,
    entry: &ListedReplica,
    member: &Member,
    source: &Member,
) -> Option<Address> {
    let reported = cx.fresh.get(&member.server).and_then(|facts| facts.reports_as.as_ref());
    let listed = entry.address.as_ref().filter(|listed| reported != Some(listed))?;
    Some(externally_reachable(listed, &source.address))
        .filter(|address| cx.cluster.member_at(address).is_none())
}

/// Returns the source from which a duplicate of the member may replicate, if there is a reason to look for one.
fn suspected_source<'a>(cx: &Context<'a>, member: &Member) -> Option<&'a Member> {
    let cluster = cx.cluster;
    if let Some(known) = cluster.duplicates.get(&member.server) {
        return cluster.members.get(&known.source).or(cluster.primary_member());
    }
    let channel = cluster.channel_of(member, cx.fresh.get(&member.server)?);
    let was_disconnected = !cx.history.disconnects.of(&member.server).is_empty();
    let is_suspected = |(source, facts): &(&Member, &ServerFacts)| {
        let is_own_source = member.source.as_ref() == Some(&source.server);
        let is_connected =
            is_own_source && channel.is_some_and(|channel| channel.receiver == Receiver::Running);
        // The list may be a minute old, so it only raises the suspicion.
        let is_contradicted = |entry: &ListedReplica| {
            has_other_uuid(cx, entry)
                || !is_connected && other_address(cx, entry, member, source).is_some()
                || is_own_source && channel.is_some_and(is_rejected)
        };
        is_own_source && was_disconnected || entries_of(facts, &member.identity).any(is_contradicted)
    };
    cx.members().find(is_suspected).map(|(source, _)| source)
}

/// Finds sources to which a replica has just connected. Their lists are read at once.
pub(super) fn new_connections(cx: &Context<'_>) -> Vec<Finding> {
    let is_recent = |at_ms: u64| cx.view.now_ms.saturating_sub(at_ms) < NEW_CONNECTION_MS;
    let changed =
        cx.history.disconnects.connections.iter().filter(|(_, (_, at_ms))| at_ms.is_some_and(is_recent));
    changed
        .map(|(source, (count, _))| {
            Finding::new(Task::Refresh(vec![source.clone()])).about(source).version(count)
        })
        .collect()
}

/// Finds members that may have a duplicate, or that have one on record. The source's list of replicas is read
/// again.
pub(super) fn suspect(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |member: &Member| {
        let read = Task::Read(vec![vec![suspected_source(cx, member)?.address.clone()]]);
        // The list shows the other server while the member is disconnected, so each disconnect starts a reading.
        Some(
            Finding::new(read)
                .about(&member.server)
                .version(cx.history.disconnects.of(&member.server).last()),
        )
    };
    cx.cluster.members.values().filter_map(finding).collect()
}

/// Records or clears a member's duplicate. If there is an address for it, the servers are read once more first.
pub(super) fn record(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let member = cx.cluster.members.get(&ServerId(subject.to_owned()))?;
    let (source, recorded) = (suspected_source(cx, member)?, cx.cluster.duplicates.get(&member.server));
    let read = |address: &Address| response.facts_at(address)?.as_ref().ok();
    let entries: Vec<&ListedReplica> =
        read(&source.address).into_iter().flat_map(|facts| entries_of(facts, &member.identity)).collect();
    let channel = cx.fresh.get(&member.server).and_then(|facts| cx.cluster.channel_of(member, facts));
    let disconnects = cx.history.disconnects.of(&member.server).len();
    let is_contested = disconnects >= TURNS
        || entries.iter().any(|entry| has_other_uuid(cx, entry) || channel.is_some_and(is_rejected));
    // One of the listed addresses may be the member's own under another name.
    let listed = entries.into_iter().chain(cx.history.disconnects.overlapping(&member.server));
    let addresses: BTreeSet<Address> = listed
        .filter_map(|entry| other_address(cx, entry, member, source))
        .chain(recorded.and_then(|recorded| recorded.address.clone()))
        .filter(|address| cx.cluster.member_at(address).is_none())
        .collect();
    // Reading an unreachable address takes seconds, so evidence that is sufficient is recorded first.
    let has_unread = addresses.iter().any(|address| response.facts_at(address).is_none());
    if has_unread && (recorded.is_some() || !is_contested) {
        let known = [source.address.clone(), member.address.clone()];
        return Some(Task::Read(vec![known.into_iter().chain(addresses).collect()]));
    }
    let is_duplicate = |other: &&ServerFacts| {
        let is_second =
            read(&member.address).map_or(recorded.is_some(), |own| is_another_process(own, other));
        is_second && replicates_as(other, &member.identity, source)
    };
    let other = addresses.iter().find_map(|address| Some((address, read(address).filter(is_duplicate)?)));
    // Without the primary's list, nothing shows that the other server has gone.
    let is_unclear = disconnects > 0 || read(&source.address).is_none() && cx.is_primary(&source.server);
    let duplicate = match other.is_some() || is_contested {
        true => Some(Duplicate {
            source: source.server.clone(),
            may_acknowledge: other.is_none_or(|(_, facts)| durability::has_replica_side(facts)),
            address: other
                .map(|(address, _)| address)
                .or(recorded
                    .and_then(|recorded| recorded.address.as_ref())
                    .filter(|known| addresses.contains(known)))
                .or(addresses.first())
                .cloned(),
        }),
        false => recorded.filter(|_| is_unclear).cloned(),
    };
    let (cluster, server) = (cx.cluster.id.clone(), member.server.clone());
    (duplicate.as_ref() != recorded)
        .then(|| Task::Propose(Change::RecordDuplicate { cluster, server, duplicate }))
}

/// Returns whether two readings come from two servers, and not from one server with two addresses.
fn is_another_process(one: &ServerFacts, other: &ServerFacts) -> bool {
    (&one.identity, &one.reports_as) != (&other.identity, &other.reports_as)
        || one.started_at_s.zip(other.started_at_s).is_some_and(|(one, other)| !is_same_start(one, other))
}

/// Returns whether a server receives, or tries to receive, from `source` under a part of this identity.
fn replicates_as(facts: &ServerFacts, identity: &Identity, source: &Member) -> bool {
    let shares_identity = facts.identity.server_id == identity.server_id
        || identity.server_uuid.is_some() && facts.identity.server_uuid == identity.server_uuid;
    let channel = facts.channel_from(&source.identity, &source.address, "");
    shares_identity && channel.is_some_and(|channel| channel.receiver != Receiver::Stopped)
}
