//! Keeps the record of a cluster's members current: their sources, versions, identities, addresses and
//! datacenters.

use std::collections::BTreeMap;

use super::{
    context::Context,
    intent::{Response, Task},
    rules::Finding,
};
use crate::{
    analysis::observation::ProbeResult,
    plan::{
        binlog_gap, channels,
        unrecorded::{self, Listed},
    },
    replicated::{Change, EventKind, audit::EventSubject},
    structure::{
        Cluster, Member, MemberState,
        listing::{is_listed, member_of},
        ownership,
        recognise::{self, IdentityMatch},
    },
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    server::{Flavor, Identity, ServerId},
    site::Site,
    text::sanitize_text,
};

/// A member that has not answered for this long is looked for at other addresses.
const MOVED_AFTER_MS: u64 = 10_000;
/// The longest error text of a server that is kept.
const ERROR_MAX: usize = 200;

fn update(cx: &Context<'_>, members: Vec<Member>, why: String) -> Task {
    let (cluster, generation) = (cx.cluster.id.clone(), cx.cluster.generation);
    Task::Propose(Change::UpdateMembers { cluster, generation, members, why })
}

/// Returns the identity of the other server that answered the last probe at a member's address.
fn other_identity_seen<'a>(cx: &Context<'a>, member: &Member) -> Option<&'a String> {
    match &cx.observation(&member.server)?.last_attempt {
        // An observation from before an operator confirmed that same server no longer counts.
        Some((_, ProbeResult::WrongIdentity { seen })) if *seen != member.identity.to_string() => Some(seen),
        _ => None,
    }
}

/// Returns the member in the state `Changed`, which records that the server `seen` now runs at its address.
/// Returns `None` for the primary and for a member that is already out of service.
fn mark_changed(cx: &Context<'_>, member: &Member, seen: &str) -> Option<Member> {
    let state = MemberState::Changed { what: format!("bound to {}, now {seen}", member.identity) };
    (member.is_in_service() && !cx.is_primary(&member.server)).then(|| Member { state, ..member.clone() })
}

/// Finds members whose source, version or identity differs from the record.
pub(super) fn changed(cx: &Context<'_>) -> Vec<Finding> {
    differences(cx, false)
}

/// Finds replicas that have no channel, or one from a former primary. The last probe of a server that has just rejoined shows
/// the same.
pub(super) fn detached(cx: &Context<'_>) -> Vec<Finding> {
    differences(cx, true)
}

fn differences(cx: &Context<'_>, of_detached: bool) -> Vec<Finding> {
    let cluster = cx.cluster;
    let differs = |member: &Member| {
        let observed = match (cx.fresh.get(&member.server), other_identity_seen(cx, member)) {
            (Some(facts), _) => as_observed(cx, member, facts),
            // A MariaDB server is read first: it may be the same server with another network card.
            (None, Some(seen)) if cluster.flavor == Flavor::MySql => mark_changed(cx, member, seen)?,
            (None, _) => return None,
        };
        let is_former = |source: &ServerId| {
            let left_by = cx.state.left_behind_by(&cluster.id, cluster.epoch, &member.server);
            left_by
                .and_then(|id| cx.state.recoveries.get(&id))
                .is_some_and(|it| it.old_primary.server == *source)
                || cluster.members.get(source).is_some_and(|it| it.is_replaced())
        };
        let is_detached = !cx.is_primary(&member.server)
            && (member.channels > 0 && observed.channels == 0
                || observed.source != member.source && observed.source.as_ref().is_some_and(is_former));
        (observed != *member && is_detached == of_detached)
            .then(|| (describe(cluster, member, &observed), observed))
    };
    let (why, members): (Vec<String>, Vec<Member>) = cluster.members.values().filter_map(differs).unzip();
    if members.is_empty() {
        return Vec::new();
    }
    vec![Finding::new(update(cx, members, why.join("; "))).version(cluster.generation)]
}

/// Returns the member's record, updated from its facts.
fn as_observed(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> Member {
    // A stopped channel that was not removed yet does not make the primary a replica.
    let channel = cx.cluster.channel_of(member, facts);
    let channel =
        channel.filter(|channel| !cx.is_primary(&member.server) || channel.receiver != Receiver::Stopped);
    let source =
        channel.and_then(|channel| cx.cluster.source_of(channel)).map(|source| source.server.clone());
    // A primary's channel, or a copy of it, may lead out of the cluster.
    let is_replica = !cx.is_primary(&member.server) && member.is_in_service();
    let is_own = |channel: &&Channel| is_replica || cx.cluster.source_of(channel).is_some();
    let was_never_replica = member.channel.is_empty() && cx.state.channel_setup(&member.server).is_none();
    let name_for_new_channel = || {
        let shared = channels::shared_name(cx.cluster.members.values()).filter(|_| was_never_replica);
        shared.unwrap_or_else(|| member.channel.clone())
    };
    Member {
        source: source.or(member.source.clone().filter(|_| channel.is_some())),
        channel: channel.filter(is_own).map_or_else(name_for_new_channel, |channel| channel.name.clone()),
        channels: channel.map_or(0, |_| facts.channels.len() as u32),
        version: facts.version.text.clone(),
        identity: facts.identity.clone(),
        ..member.clone()
    }
}

fn describe(cluster: &Cluster, before: &Member, now: &Member) -> String {
    let name = |source: &Option<ServerId>| {
        let address = source.as_ref().and_then(|s| cluster.members.get(s)).map(|m| m.address.to_string());
        address.unwrap_or_else(|| "no member of the cluster".into())
    };
    let address = &now.address;
    if let (true, MemberState::Changed { what }) = (before.state != now.state, &now.state) {
        return format!("a different server now runs at {address} ({what})");
    }
    if before.identity != now.identity {
        return format!(
            "{address} was recognised by its data; its identity is now {} (before: {})",
            now.identity, before.identity
        );
    }
    if before.source != now.source {
        return format!("{address} replicates from {} (before: {})", name(&now.source), name(&before.source));
    }
    if before.channels != now.channels {
        return format!("{address} has {} sources", now.channels);
    }
    if before.channel != now.channel {
        return format!("the channel of {address} is called `{}`", now.channel);
    }
    format!("{address} runs {}", now.version)
}

/// Finds members whose channels have other options than those on record.
pub(super) fn channel_options(cx: &Context<'_>) -> Vec<Finding> {
    let inspected = |member: &Member| cx.observation(&member.server)?.access.clone();
    let known = channels::Channels { state: cx.state, cluster: cx.cluster, inspected: &inspected };
    let changed = cx.cluster.members.values().filter_map(|member| {
        let seen = known.seen(member)?;
        let is_new =
            cx.state.channel_setup(&member.server).is_none_or(|recorded| recorded.differs_from(&seen));
        is_new.then(|| (member.server.clone(), seen))
    });
    let setups: std::collections::BTreeMap<_, _> = changed.collect();
    if setups.is_empty() {
        return Vec::new();
    }
    let change = Change::RecordChannels { cluster: cx.cluster.id.clone(), setups: setups.clone() };
    vec![Finding::new(Task::Propose(change)).version(setups)]
}

/// Finds members whose binlogs have another gap than the one on record.
pub(super) fn binlog_gaps(cx: &Context<'_>) -> Vec<Finding> {
    let read: Vec<&ServerFacts> = cx.fresh.values().map(AsRef::as_ref).collect();
    let all = (read.len() == cx.cluster.members.len()).then_some(&read[..]);
    let changed = |(server, facts): (&ServerId, &ServerFacts)| {
        let recorded = cx.state.binlog_gap(server);
        let gap = binlog_gap::observe(cx.state, cx.cluster, recorded, facts, all);
        (gap.as_ref() != recorded).then(|| {
            let change = Change::RecordGap { cluster: cx.cluster.id.clone(), server: server.clone(), gap };
            Finding::new(Task::Propose(change)).about(server).version(recorded)
        })
    };
    cx.fresh.iter().map(|(server, facts)| (server, facts.as_ref())).filter_map(changed).collect()
}

/// Finds MariaDB members at whose address a server with another identity answers.
pub(super) fn other_identity(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |member: &Member| {
        let version = (other_identity_seen(cx, member)?, &member.state);
        Some(
            Finding::new(Task::Read(vec![vec![member.address.clone()]]))
                .about(&member.server)
                .version(version),
        )
    };
    cx.cluster.members.values().filter(|_| cx.cluster.flavor == Flavor::MariaDb).filter_map(finding).collect()
}

/// Records the member's new identity if its data shows that it is the same server. Otherwise marks it as
/// changed.
pub(super) fn recognise(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let member = cx.cluster.members.get(&ServerId(subject.to_owned()))?;
    let facts = response.facts_at(&member.address)?.as_ref().ok();
    let is_same = |facts: &&ServerFacts| {
        recognise::identify_by_marker(&cx.cluster.id, &member.identity, facts) == IdentityMatch::Moved
    };
    let updated = match facts.filter(is_same) {
        Some(facts) => Some(Member { identity: facts.identity.clone(), ..member.clone() }),
        None => mark_changed(cx, member, other_identity_seen(cx, member)?),
    };
    match updated {
        Some(updated) => Some(update(cx, vec![updated.clone()], describe(cx.cluster, member, &updated))),
        None => facts.map(|_| Task::Fail(format!("a different server now runs at {}", member.address))),
    }
}

fn all_listed<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = Listed<'a>> {
    unrecorded::listed((cx.state, cx.cluster), cx.members(), |member| is_long_unreachable(cx, member))
}

fn is_long_unreachable(cx: &Context<'_>, member: &Member) -> bool {
    cx.observation(&member.server).is_some_and(|observation| {
        let has_failed =
            observation.last_attempt.as_ref().is_some_and(|(_, end)| *end != ProbeResult::Answered);
        let since_ms = observation.answered_ms.or(observation.watched_since_ms);
        has_failed && since_ms.is_some_and(|at_ms| cx.view.now_ms.saturating_sub(at_ms) >= MOVED_AFTER_MS)
    })
}

/// Finds listed replicas that are new, or that are members at a new address. Each is read before the list is
/// trusted.
pub(super) fn listed(cx: &Context<'_>) -> Vec<Finding> {
    let addresses: std::collections::BTreeSet<Address> =
        all_listed(cx).map(|listed| listed.address).collect();
    addresses
        .into_iter()
        .map(|address| Finding::new(Task::Read(vec![vec![address.clone()]])).about(address))
        .collect()
}

/// Records the server that answered at a listed address, if it is the listed one and replicates from the
/// member that lists it.
pub(super) fn adopt(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let listed = all_listed(cx).find(|listed| listed.address.to_string() == subject)?;
    let Response::Facts { read, unique } = response else { return None };
    let adopted = match (read.get(&listed.address)?, listed.moved) {
        (Err(why), _) => Err(NotAdopted::Unread(why.clone())),
        (Ok(facts), Some(member)) => at_new_address(cx, member, &listed.address, facts),
        (Ok(facts), None) => adopt_new_replica(cx, &listed, facts, unique),
    };
    Some(adopted.unwrap_or_else(|why| Task::Fail(format!("{}: {why}", listed.address))))
}

/// Why the server at a listed address is not recorded.
#[derive(Debug, thiserror::Error)]
enum NotAdopted {
    #[error("{0}")]
    Unread(String),
    #[error("it is not the server that was at {0}")]
    AnotherServer(Address),
    #[error("the server there is {found}, but its source lists server_id {listed_id}")]
    NotListed { found: Identity, listed_id: u32 },
    #[error("another group of nodes manages it: {marker} (group {group})")]
    OtherGroup { marker: String, group: String },
    #[error("it does not replicate from {0}, which lists it")]
    OtherSource(Address),
    #[error("it is already a member at another address")]
    AlreadyMember,
}

fn at_new_address(
    cx: &Context<'_>,
    member: &Member,
    address: &Address,
    facts: &ServerFacts,
) -> Result<Task, NotAdopted> {
    let now = unrecorded::at_new_address(cx.cluster, member, address, facts)
        .ok_or_else(|| NotAdopted::AnotherServer(member.address.clone()))?;
    Ok(update(cx, vec![now], format!("{} is at {address} now", member.address)))
}

fn adopt_new_replica(
    cx: &Context<'_>,
    listed: &Listed<'_>,
    facts: &ServerFacts,
    unique: String,
) -> Result<Task, NotAdopted> {
    let Listed { entry, address, source, source_facts, .. } = listed;
    if !is_listed(entry, facts) {
        return Err(NotAdopted::NotListed { found: facts.identity.clone(), listed_id: entry.server_id });
    }
    // An ownership marker that came by replication says nothing about who manages the replica.
    let replicated = source_facts.claims.as_deref().unwrap_or_default();
    let own_group = cx.state.group_id.as_deref().unwrap_or_default();
    let mut foreign = ownership::foreign_claims(own_group, facts.claims.as_deref().unwrap_or_default());
    if let Some(marker) = foreign
        .find(|marker| marker.is_table() && !replicated.iter().any(|known| known.has_same_owner(marker)))
    {
        return Err(NotAdopted::OtherGroup { marker: marker.says.clone(), group: marker.group.clone() });
    }
    let Some(channel) = facts.channel_from(&source_facts.identity, &source.address, "") else {
        return Err(NotAdopted::OtherSource(source.address.clone()));
    };
    let member = member_of(address, facts, cx.state.datacenter_of(address), || unique.clone());
    if cx.state.cluster_of(&member.server).is_some() {
        return Err(NotAdopted::AlreadyMember);
    }
    let member = Member { source: Some(source.server.clone()), channel: channel.name.clone(), ..member };
    Ok(update(cx, vec![member], format!("new replica {address}")))
}

/// Finds that policy has a query for the servers' datacenters. It runs for a new member at once, and then
/// with each inventory.
pub(super) fn datacenters(cx: &Context<'_>) -> Vec<Finding> {
    let Some(sql) = cx.policy.datacenter_query.clone() else { return Vec::new() };
    // A binlog server answers any query with the query's text.
    let asked = cx.cluster.members.values().filter(|member| !member.is_binlog_server());
    let addresses: Vec<Address> = asked.map(|member| member.address.clone()).collect();
    let task = Task::Query { addresses, sql };
    vec![Finding::new(task.clone()).version(task).every(cx.policy.inventory_interval_ms)]
}

/// Records the datacenters that have changed. A server that does not respond keeps its last datacenter.
pub(super) fn record_datacenters(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    let Response::Rows(rows) = response else { return None };
    let (mut sites, mut failure) = (BTreeMap::new(), None);
    for (address, row) in rows {
        let (member, known) = (cx.cluster.member_at(&address)?, cx.state.sites.get(&address.to_string()));
        match row.and_then(|row| Site::read(&row)) {
            Ok(site) if known != Some(&site) => drop(sites.insert(member.server.clone(), site)),
            Err(why) if known.is_none() => failure = failure.or(Some((address, why))),
            _ => {}
        }
    }
    if !sites.is_empty() {
        return Some(Task::Propose(Change::RecordSites { sites }));
    }
    // A wrong query fails on every server, so there is one alert for each change of the policy.
    let mut since_policy = cx.state.audit.iter().rev().take_while(|entry| entry.kind != EventKind::Policy);
    let (address, why) = failure
        .filter(|_| !since_policy.any(|entry| entry.subject == Some(EventSubject::DatacenterQueryFailed)))?;
    let text = format!(
        "{address} did not report its datacenter (policy datacenter_query): {}",
        sanitize_text(&why, ERROR_MAX)
    );
    let note =
        Change::Note { kind: EventKind::Alert, cluster: None, server: Some(address.to_string()), text };
    Some(Task::Propose(note.about(EventSubject::DatacenterQueryFailed)))
}
