//! Finds the replicas that members list at addresses which are not on record.

use crate::{
    replicated::State,
    structure::{
        Cluster, Member,
        listing::externally_reachable,
        recognise::{self, IdentityMatch},
    },
};
use quorate_model::{
    address::Address,
    facts::{ListedReplica, ServerFacts},
    server::ServerId,
};

/// The maximum number of listed addresses that are considered. A server's list of replicas may be arbitrarily
/// long.
const LISTED_MAX: usize = 1_000;

/// A replica that a member lists in `SHOW REPLICAS` at an address that is not on record.
pub struct Listed<'a> {
    pub entry: &'a ListedReplica,
    pub address: Address,
    pub source: &'a Member,
    pub source_facts: &'a ServerFacts,
    /// The member with this identity, if it stopped answering at its recorded address.
    pub moved: Option<&'a Member>,
}

/// Returns the replicas of `sources` that are new, or that are members which are gone from their addresses. An entry that
/// contradicts a member which still responds is left to `reconcile::duplicates`.
pub fn listed<'a>(
    (state, cluster): (&'a State, &'a Cluster),
    sources: impl Iterator<Item = (&'a Member, &'a ServerFacts)>,
    is_gone: impl Fn(&Member) -> bool,
) -> impl Iterator<Item = Listed<'a>> {
    let entries = sources
        .flat_map(|(source, facts)| facts.replicas.iter().flatten().map(move |entry| (source, facts, entry)));
    let listed = entries.filter_map(move |(source, source_facts, entry)| {
        let has_identity = |member: &&Member| match &entry.server_uuid {
            Some(uuid) => member.identity.server_uuid.as_ref() == Some(uuid),
            None => member.identity.server_id == entry.server_id,
        };
        let moved = cluster.members.values().find(has_identity);
        let is_wanted = match moved {
            Some(member) => is_gone(member),
            None => {
                let is_elsewhere = |uuid: &String| state.cluster_of(&ServerId(uuid.clone())).is_some();
                cluster.members.values().all(|member| member.identity.server_id != entry.server_id)
                    && !entry.server_uuid.as_ref().is_some_and(is_elsewhere)
            }
        };
        let address = externally_reachable(entry.address.as_ref().filter(|_| is_wanted)?, &source.address);
        state.member_at(&address).is_none().then_some(Listed { entry, address, source, source_facts, moved })
    });
    listed.take(LISTED_MAX)
}

/// Returns the record of a member that is gone from its address, if the replica that was read at `address` is that member.
pub fn at_new_address(
    cluster: &Cluster,
    member: &Member,
    address: &Address,
    facts: &ServerFacts,
) -> Option<Member> {
    let is_same = recognise::identify_by_marker(&cluster.id, &member.identity, facts)
        != IdentityMatch::Another
        && facts.channels.iter().any(|channel| cluster.source_of(channel).is_some());
    is_same.then(|| Member { identity: facts.identity.clone(), address: address.clone(), ..member.clone() })
}
