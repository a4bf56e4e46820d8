//! Whether a switchover that no operator has requested would leave the cluster as well off as it is.

use super::{
    DecisionInputs, by_position::Positions, eligibility::eligible, last_resort::Drawbacks, location_obstacle,
};
use crate::{
    plan::{
        acker_placement,
        compatibility::{self, Incompatibility},
    },
    replicated::{Recovery, State},
    structure::{Cluster, Member},
};

/// Returns whether `member` is eligible, is no last resort, can serve the replicas, and would have enough ackers. `inputs`
/// has the facts of the primary and its direct replicas.
pub(crate) fn is_harmless(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    inputs: &DecisionInputs,
) -> bool {
    let is_by_position = Positions::read(state, cluster, recovery, (inputs, None)).is_some();
    let Ok(candidate) = eligible(state, cluster, recovery, member, inputs, is_by_position) else {
        return false;
    };
    let is_no_worse = |(replica, why): &(&Member, Incompatibility)| {
        let pair = inputs.facts.get(&replica.server).zip(inputs.facts.get(&recovery.old_primary.server));
        let now = pair.and_then(|(replica, primary)| compatibility::check(replica, primary).err());
        now.is_some_and(|now| now.stops_replication() || !why.stops_replication())
    };
    let others = inputs.facts.keys().filter(|server| **server != member.server);
    let ackers = others
        .filter_map(|server| cluster.members.get(server))
        .filter(|other| acker_placement::is_allowed(state, cluster, member, other));
    location_obstacle(state, recovery, member).is_none()
        && Drawbacks::assess(state, recovery, &candidate, inputs).weight() == 0
        && candidate.stranded.is_empty()
        && candidate.incompatible.iter().all(is_no_worse)
        && recovery.semi_sync.as_ref().is_none_or(|(acks, _)| ackers.count() >= *acks as usize)
}
