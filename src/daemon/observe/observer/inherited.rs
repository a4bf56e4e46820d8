//! Finds out, from the other members of its cluster, which GTIDs a restored MariaDB server has inherited (see
//! [`history`]).

use std::collections::BTreeMap;

use crate::base::ports::Servers;
use quorate_core::{analysis::observation::Observation, structure::Cluster};
use quorate_model::{
    facts::ServerFacts,
    gtid::{GtidSet, history},
    server::{Flavor, ServerId},
};

type Observations = BTreeMap<ServerId, Observation>;

/// Adds the inherited GTIDs to the result of a probe, and remembers them for all other readings of that server.
pub(crate) fn add_inherited_gtids(
    servers: &dyn Servers,
    cluster: &Cluster,
    observations: &Observations,
    server: &ServerId,
    facts: &mut ServerFacts,
) {
    if facts.identity.flavor != Flavor::MariaDb {
        return;
    }
    let member = cluster.members.get(server);
    let Some(member) = member.filter(|member| member.identity.matches_ignoring_uid(&facts.identity)) else {
        return;
    };
    let reported = facts.executed.clone();
    servers.complete(&member.address, facts);
    if let Some(inherited) = inherited(cluster, observations, server, facts, &reported) {
        servers.set_inherited(&member.target(), inherited);
        facts.executed = reported;
        servers.complete(&member.address, facts);
    }
}

/// Returns the GTIDs that `server` has inherited, or `None` while the primary has not been probed. `facts`
/// include what was inherited before, and `reported` does not.
fn inherited(
    cluster: &Cluster,
    observations: &Observations,
    server: &ServerId,
    facts: &ServerFacts,
    reported: &GtidSet,
) -> Option<GtidSet> {
    let last_facts = |server: &ServerId| observations.get(server)?.facts.as_deref();
    let primary = cluster.primary.as_ref()?;
    if primary != server {
        return Some(history::passed_by_replica(&facts.executed, &last_facts(primary)?.executed));
    }
    // The primary's own writes may be lost in a failover, so they are not remembered.
    let mut inherited = facts.executed.subtract(&reported.written_by(&facts.identity));
    // Only an inventory (the occasional full reading of a server) includes where the binlogs begin.
    let inventory = [Some(facts), last_facts(server)].into_iter().flatten().find(|f| f.routine.is_some());
    let restored_at = inventory.and_then(|facts| facts.routine.as_ref()?.binlogs_begin_after.as_ref());
    let purged = inventory.and_then(|facts| facts.purged.as_ref());
    for replica in cluster.replicas_of(server).filter_map(|member| last_facts(&member.server)) {
        // With a second source, a replica also holds transactions of another cluster.
        if replica.channels.len() <= 1 {
            let replica = (&replica.executed, &replica.identity);
            inherited.merge(&history::predating_primary(replica, &facts.executed, restored_at, purged));
        }
    }
    Some(inherited)
}
