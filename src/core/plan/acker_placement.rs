//! Decides which replicas should not acknowledge commits: those in the primary's datacenter if semi-sync runs
//! across datacenters, and those that are drained.

use crate::{
    replicated::State,
    structure::{Cluster, Member, desired::SemiSyncGoal},
};
use quorate_model::{policy::Ackers, server::ServerId};

/// Returns whether `replica` may share the datacenter of `primary`. A replica in an unknown datacenter may. If
/// the primary's own datacenter is unknown, no replica is ruled out.
pub(crate) fn may_be_local(state: &State, primary: &Member, replica: &Member) -> bool {
    state
        .datacenter_of_member(primary)
        .is_some_and(|home| state.datacenter_of_member(replica).is_none_or(|datacenter| datacenter == home))
}

/// Returns whether the location of `replica` lets it acknowledge the commits of `primary`.
pub(crate) fn is_allowed(state: &State, cluster: &Cluster, primary: &Member, replica: &Member) -> bool {
    !cluster.desired.across_datacenters || !may_be_local(state, primary, replica)
}

/// Returns whether a drain takes this server out of the record of ackers. That is safe only if the server
/// cannot acknowledge after the restart that usually follows.
pub(crate) fn leaves_when_drained(state: &State, cluster: &Cluster, server: &ServerId) -> bool {
    state.policy_of(&cluster.id).semi_sync_ackers != Ackers::AsTheyAre
        && cluster.starts_without_acknowledging(server)
}

/// Returns whether a server is in downtime, and is therefore not made an acker.
pub(crate) fn is_drained(state: &State, cluster: &Cluster, server: &ServerId) -> bool {
    state.downtimes.contains_key(server) && leaves_when_drained(state, cluster, server)
}

/// Returns a finding and its fix if the cluster spans datacenters and should run semi-sync across them, with
/// `acks` acknowledgements.
pub(crate) fn advice(state: &State, cluster: &Cluster, acks: u32) -> Option<(String, String)> {
    let primary = cluster.primary_member()?;
    let home = state.datacenter_of_member(primary)?;
    let is_remote = |replica: &&Member| {
        replica.is_in_service() && !replica.is_binlog_server() && !may_be_local(state, primary, replica)
    };
    let remote = cluster.members.values().filter(is_remote).count() as u32;
    let acks_option = match acks.min(remote) {
        0 => return None,
        1 => String::new(),
        acks => format!(" --acks {acks}"),
    };
    Some((
        format!(
            "the cluster spans datacenters, but a commit need not leave the primary's ({home}). If that \
             datacenter is lost, writes may be lost or the failover may be refused"
        ),
        format!("quorate semi-sync on {}{acks_option} --across-datacenters", cluster.name()),
    ))
}

/// Returns the [`advice`] for a cluster as it is, unless an operator has chosen that mode or switched semi-sync off.
pub fn standing_advice(state: &State, cluster: &Cluster) -> Option<(String, String)> {
    let desired = &cluster.desired;
    let is_decided = desired.across_datacenters || desired.semi_sync == SemiSyncGoal::Off;
    let primary = cluster.primary_member()?;
    let is_local = |it: &Member| it.server != primary.server && may_be_local(state, primary, it);
    let is_remote_anyway = desired.semi_sync.acks().is_some() && !cluster.members.values().any(is_local);
    advice(state, cluster, desired.semi_sync.acks().unwrap_or(1)).filter(|_| !is_decided && !is_remote_anyway)
}
