//! Reads the servers for the plan of a reseed, and for each turn of its state machine.

use std::collections::BTreeMap;

use futures::future::join_all;

use crate::base::ports::{Servers, copier::Copier};
use quorate_core::{
    operation::reseed::ReadScope,
    plan::reseed::{Readings, rewind},
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    server::{Flavor, ServerId},
};
use quorate_session::keyring;

/// Reads what `scope` names. `recipient` need not be a member yet, and `donor` matters only for
/// [`ReadScope::Clone`] and [`ReadScope::Recipient`].
///
/// The slow readings come first, so that the recipient's is fresh when a copy starts. The primary comes last.
pub(crate) async fn read(
    servers: &dyn Servers,
    copier: &Copier,
    cluster: &Cluster,
    addresses: (&Address, Option<&Address>),
    scope: ReadScope,
) -> Readings {
    let (readings, uninspected) = read_with_errors(servers, copier, cluster, addresses, (scope, false)).await;
    uninspected.iter().for_each(|(_, why)| tracing::info!(cluster = cluster.name(), "{why}"));
    readings
}

/// Reads the servers for the plan of a rewind.
pub(crate) async fn read_for_rewind(
    servers: &dyn Servers,
    copier: &Copier,
    cluster: &Cluster,
    recipient: &Address,
) -> Readings {
    let mut readings = read(servers, copier, cluster, (recipient, None), ReadScope::Members).await;
    add_tail(copier, cluster, recipient, &mut readings).await;
    readings
}

/// Reads the recipient's tail, if it has errant transactions.
pub(super) async fn add_tail(
    copier: &Copier,
    cluster: &Cluster,
    recipient: &Address,
    readings: &mut Readings,
) {
    let selection =
        cluster.member_at(recipient).and_then(|member| rewind::selection(cluster, &member.server, readings));
    let (Some(selection), Ok(facts)) = (selection, &readings.recipient) else { return };
    readings.tail =
        Some(copier.tails.clone().tail(recipient.clone(), selection, facts.executed.clone()).await);
}

/// Reads the servers for an operator's request. Fails with the cause if the recipient or every other server responds
/// but cannot be inspected.
pub async fn read_for_request(
    servers: &dyn Servers,
    copier: &Copier,
    cluster: &Cluster,
    recipient: &Address,
) -> Result<Readings, String> {
    let (readings, mut uninspected) =
        read_with_errors(servers, copier, cluster, (recipient, None), (ReadScope::Cluster, true)).await;
    if readings.access.keys().any(|address| address != recipient) {
        uninspected.retain(|(address, _)| address == recipient);
    }
    let causes: Vec<String> = uninspected.into_iter().map(|(_, why)| why).collect();
    if causes.is_empty() || cluster.flavor != Flavor::MySql { Ok(readings) } else { Err(causes.join("; ")) }
}

/// Also returns the servers that responded but could not be inspected, each with a sentence that says why.
async fn read_with_errors(
    servers: &dyn Servers,
    copier: &Copier,
    cluster: &Cluster,
    (recipient, donor): (&Address, Option<&Address>),
    (scope, is_request): (ReadScope, bool),
) -> (Readings, Vec<(Address, String)>) {
    let credentials = cluster.credentials.as_deref();
    let is_mysql = cluster.flavor == Flavor::MySql;
    let is_primary = |member: &Member| cluster.primary.as_ref() == Some(&member.server);
    let others = || cluster.members.values().filter(|member| member.address != *recipient);
    let first: Vec<&Member> = match scope {
        ReadScope::Cluster | ReadScope::Members => {
            others().filter(|m| m.is_in_service() && !is_primary(m)).collect()
        }
        ReadScope::Clone | ReadScope::Recipient => {
            others().filter(|member| Some(&member.address) == donor).collect()
        }
        ReadScope::Tables | ReadScope::Nothing => Vec::new(),
    };
    let mut inspected = Vec::new();
    if matches!(scope, ReadScope::Cluster | ReadScope::Tables) {
        inspected.push(recipient);
    }
    if scope == ReadScope::Cluster {
        inspected.extend(others().filter(|m| m.is_in_service()).map(|member| &member.address));
    }
    let (mut member_reads, mut inspections) = (Vec::new(), Vec::new());
    for member in first {
        member_reads.push(read_member(servers, member));
    }
    for address in inspected {
        inspections.push(async move {
            (
                address.clone(),
                keyring::on_behalf_of(credentials, keyring::as_named(copier.executor.copy_access(address)))
                    .await,
            )
        });
    }
    let (access, members) = (join_all(inspections).await, join_all(member_reads).await);
    let mut readings = Readings {
        recipient: Err("it was not read".into()),
        members: members.into_iter().flatten().collect(),
        access: BTreeMap::new(),
        clone: None,
        tail: None,
        has_command: !copier.settings.command.is_empty(),
    };
    // A request for a recipient that could not be inspected is refused, so it need not wait for another timeout.
    let is_refused =
        is_request && access.iter().any(|(address, access)| address == recipient && access.is_err());
    if let (true, ReadScope::Cluster | ReadScope::Clone, Some(member)) =
        (is_mysql && !is_refused, scope, cluster.member_at(recipient))
    {
        readings.clone = copier.executor.clone_status(&member.target()).await.ok();
    }
    if matches!(scope, ReadScope::Cluster | ReadScope::Members | ReadScope::Tables | ReadScope::Recipient) {
        readings.recipient = keyring::on_behalf_of(credentials, keyring::as_named(servers.read(recipient)))
            .await
            .map_err(|error| error.to_string());
        if let Some(primary) = cluster.primary_member() {
            readings.members.extend(read_member(servers, primary).await);
        }
    }
    let mut uninspected = Vec::new();
    for (address, access) in access {
        let has_responded = match address == *recipient {
            true => readings.recipient.is_ok(),
            false => cluster
                .member_at(&address)
                .is_some_and(|member| readings.members.contains_key(&member.server)),
        };
        match access {
            Ok(access) => drop(readings.access.insert(address, access)),
            Err(why) if has_responded => {
                let why = format!("the plugins, grants and tables of {address} could not be read: {why}");
                uninspected.push((address, why));
            }
            Err(_) => {}
        }
    }
    (readings, uninspected)
}

async fn read_member(servers: &dyn Servers, member: &Member) -> Option<(ServerId, ServerFacts)> {
    let facts = servers.read(&member.address).await.ok()?;
    member.identity.matches(&facts.identity).then(|| (member.server.clone(), facts))
}
