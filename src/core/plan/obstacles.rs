//! What forbids the start of a failover or switchover. The leader obeys this list, and every view shows it. Readiness adds
//! what would make one fail.
//!
//! The nodes' verdicts are no part of it, because a view asks what would happen once they agree.

use super::{external_change, proof, view::ClusterView};
use crate::{
    analysis::Class,
    refusal::Refusal,
    replicated::{RecoveryKind, State, recovery::Waiver},
    structure::{Cluster, Member, ownership::replication_group_reason},
};
use quorate_model::policy::OnWritableReplica;

/// Returns everything that forbids a recovery of this kind to start now.
pub fn obstacles(view: ClusterView<'_>, kind: RecoveryKind, waived: &[Waiver]) -> Vec<Refusal> {
    let mut all = recorded(view.state, view.cluster, kind, waived);
    all.extend(observed(view, kind));
    all
}

/// Returns the obstacles that the log alone shows.
pub fn recorded(state: &State, cluster: &Cluster, kind: RecoveryKind, waived: &[Waiver]) -> Vec<Refusal> {
    let is_failover = kind != RecoveryKind::Switchover;
    let all = [
        state.recovery_lock_refusal(cluster, kind),
        state.start_lock_refusal(cluster, kind),
        state.suspension_refusal(cluster).filter(|_| is_failover && !waived.contains(&Waiver::Disabled)),
        // An operator's failover can get its proof from the fence.
        proof::refusal(state, cluster).filter(|_| kind == RecoveryKind::Failover),
        state.rate_refusal(cluster, kind, Class::Primary, waived).filter(|_| is_failover),
    ];
    all.into_iter().flatten().collect()
}

/// Returns the obstacles that a node's probes show.
pub fn observed(view: ClusterView<'_>, kind: RecoveryKind) -> Vec<Refusal> {
    let all = [
        view.probes.only_observes.then_some(Refusal::OnlyObserves),
        promoted_by_hand(view).filter(|_| kind == RecoveryKind::Failover),
        elects_its_own_primary(view),
    ];
    all.into_iter().flatten().collect()
}

fn promoted_by_hand(view: ClusterView<'_>) -> Option<Refusal> {
    let is_promoted = |member: &&Member| {
        view.confirmed_facts(member)
            .is_some_and(|facts| external_change::is_promoted_by_hand(view.cluster, member, facts))
    };
    let promoted = &view.cluster.members.values().find(is_promoted)?.address;
    (view.policy().on_writable_replica != OnWritableReplica::Tell).then(|| {
        Refusal::Invalid(format!(
            "{promoted} is writable and has no source. If it is the primary now, run `quorate set-primary \
             {promoted}`; otherwise make it read-only"
        ))
    })
}

/// Group Replication and Galera do.
fn elects_its_own_primary(view: ClusterView<'_>) -> Option<Refusal> {
    let primary = view.cluster.primary_member()?;
    let group = view.last_facts(primary)?.replication_group.as_ref()?;
    Some(Refusal::Invalid(replication_group_reason(group, primary)))
}
