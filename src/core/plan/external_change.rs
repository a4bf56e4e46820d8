//! Detects that the primary was changed manually, outside Quorate. The record follows the change if all
//! reachable members agree. An ambiguous state is reported and changes nothing.

use std::{collections::BTreeMap, sync::Arc};

use crate::structure::{Cluster, Member};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// How the observed primary compares with the recorded one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExternalChange {
    /// The observations show no change of the primary.
    Same,
    /// The observations differ from the record, but do not agree on a new primary.
    Unclear {
        /// A human-readable description.
        why: String,
    },
    /// All reachable members show that another member is the primary.
    Moved {
        /// The new primary.
        primary: ServerId,
        /// A human-readable description.
        why: String,
    },
}

/// Compares the record with the facts of the reachable members. Unreachable members are ignored, except that
/// nothing is concluded if the recorded primary is one of them.
pub fn detect(cluster: &Cluster, facts: &BTreeMap<ServerId, Arc<ServerFacts>>) -> ExternalChange {
    let Some(old) = cluster.primary_member() else { return ExternalChange::Same };
    let Some(old_facts) = facts.get(&old.server) else { return ExternalChange::Same };
    // Members of a replication group (Group Replication, Galera) may be writable at the same time, so they
    // are ignored.
    let others = || {
        let is_reachable = |m: &&Member| {
            m.server != old.server
                && facts.get(&m.server).is_some_and(|probed| probed.replication_group.is_none())
        };
        cluster.members.values().filter(is_reachable)
    };
    let roots: Vec<&Member> = others().filter(|m| is_writable_without_source(&facts[&m.server])).collect();
    let followed = |root: &Member| cluster.members.values().any(|m| follows(cluster, facts, m, root));
    if is_writable_without_source(old_facts) {
        // The recorded primary is intact. A detached replica counts as a second primary only once it has
        // replicas.
        let rival = roots.iter().find(|root| followed(root));
        return rival.map_or(ExternalChange::Same, |rival| {
            unclear(format!(
                "{} is writable and has replicas, while {} is writable too",
                rival.address, old.address
            ))
        });
    }
    let new = match roots[..] {
        [] => return ExternalChange::Same,
        [new] => new,
        _ => {
            let names: Vec<String> = roots.iter().map(|m| m.address.to_string()).collect();
            return unclear(format!("{} are writable and have no source", names.join(" and ")));
        }
    };
    if !new.is_in_service() {
        return unclear(format!("{} is writable but out of service; confirm it first", new.address));
    }
    let old_follows = follows(cluster, facts, old, new);
    if !old_follows && !old_facts.channels.is_empty() {
        return unclear(format!(
            "{} is writable, and {} does not replicate from it",
            new.address, old.address
        ));
    }
    if !old_follows && !old_facts.gtid_on {
        return unclear(format!(
            "{} is writable, and cannot be compared with {} without GTIDs; `quorate set-primary` can accept that",
            new.address, old.address
        ));
    }
    let only_old = facts[&new.server].executed.lost_since(&old_facts.executed);
    if !old_follows && !only_old.is_empty() {
        return unclear(format!(
            "{} is writable, but lacks {only_old}, which {} has; `quorate set-primary` can accept that",
            new.address, old.address
        ));
    }
    let in_service = |m: &&Member| m.server != new.server && m.is_in_service();
    if let Some(stray) = others().filter(in_service).find(|m| !follows(cluster, facts, m, new)) {
        return unclear(format!(
            "{} is writable, and {} is not seen replicating from it",
            new.address, stray.address
        ));
    }
    match followed(new) {
        true => ExternalChange::Moved {
            primary: new.server.clone(),
            why: format!(
                "changed outside Quorate: {} is writable and all reachable replicas replicate from \
                 it; {} {}",
                new.address,
                old.address,
                match (old_follows, old_facts.writable()) {
                    (true, true) => "does too, and IS NOT READ-ONLY",
                    (true, false) => "does too",
                    (false, _) => "is read-only and has no source",
                }
            ),
        },
        false => unclear(format!("{} is writable, but has no replicas", new.address)),
    }
}

/// Returns the member that has taken the place of an unreachable primary: it is the only writable one, has no
/// source, and every other reachable member in service replicates from it.
pub(crate) fn replacement<'a>(
    cluster: &'a Cluster,
    facts: &BTreeMap<ServerId, Arc<ServerFacts>>,
) -> Option<&'a Member> {
    let reachable = || cluster.members.values().filter(|member| facts.contains_key(&member.server));
    let writable: Vec<&Member> = reachable().filter(|member| facts[&member.server].writable()).collect();
    let [new] = writable[..] else { return None };
    let mut others = reachable().filter(|m| m.server != new.server && m.is_in_service()).peekable();
    let is_primary = is_promoted_by_hand(cluster, new, &facts[&new.server]) && others.peek().is_some();
    (is_primary && others.all(|other| follows(cluster, facts, other, new))).then_some(new)
}

/// Returns whether a former replica looks as if an operator has promoted it.
pub fn is_promoted_by_hand(cluster: &Cluster, member: &Member, facts: &ServerFacts) -> bool {
    cluster.primary.as_ref() != Some(&member.server)
        && member.is_in_service()
        && facts.replication_group.is_none()
        && is_writable_without_source(facts)
        && !cluster.was_found_writable(&member.server)
}

fn unclear(what: String) -> ExternalChange {
    ExternalChange::Unclear { why: format!("the primary may have been changed outside Quorate: {what}") }
}

fn is_writable_without_source(facts: &ServerFacts) -> bool {
    facts.channels.is_empty() && facts.writable()
}

/// Returns whether a member replicates from `root`, directly or through other members that are all reachable
/// and connected.
fn follows(
    cluster: &Cluster,
    facts: &BTreeMap<ServerId, Arc<ServerFacts>>,
    member: &Member,
    root: &Member,
) -> bool {
    let mut at = member;
    for _ in 0..cluster.members.len() {
        // Channels from outside the cluster are ignored.
        let channels = facts.get(&at.server).into_iter().flat_map(|probed| &probed.channels);
        let cluster_channels: Vec<_> =
            channels.filter_map(|c| Some((c.receiver, cluster.source_of(c)?))).collect();
        let [(Receiver::Running, source)] = cluster_channels[..] else { return false };
        if source.server == root.server {
            return true;
        }
        at = source;
    }
    false
}

#[cfg(test)]
mod tests;
