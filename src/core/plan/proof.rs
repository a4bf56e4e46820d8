//! No proof, no failover (promise P22).
//!
//! A primary is replaced only with one of two proofs that the candidate has every confirmed write:
//!
//! - The old primary is fenced, and the candidate has everything that it has committed.
//! - Semi-sync has protected every commit that the candidate may lack. This module checks that it was in effect, and
//!   `choose` that the candidate has what the ackers have.
//!
//! Without either, the cluster waits for its primary, unless an operator has accepted the loss.

#[cfg(test)]
mod tests;

use super::{choose::DecisionInputs, opening};
use crate::{
    analysis::{Code, exposure::LastReading},
    migrate::OLDEST_LEVEL,
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{Change, Recovery, State, recovery::Waiver},
    structure::{Cluster, Durability, Member, desired::SemiSyncGoal},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// What the last probe of the primary to be replaced has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum PrimaryState {
    #[default]
    Unreachable,
    /// It responds, so it has not been shut down.
    Running,
    /// It confirms no further write, and lists every one that it has confirmed.
    Fenced,
}

impl PrimaryState {
    /// Classifies the primary by its facts, which are `None` if it does not respond.
    pub fn of(cluster: &Cluster, facts: Option<&ServerFacts>) -> Self {
        let Some(facts) = facts else { return Self::Unreachable };
        let may_have_lost_commits = cluster.unresolved_history_loss().is_some()
            || opening::has_returned(cluster, facts) && opening::wrote_unsynced(cluster);
        let is_quiet = facts.read_only && facts.semi_sync.source_waiting.unwrap_or(0) == 0;
        if is_quiet && !may_have_lost_commits { Self::Fenced } else { Self::Running }
    }
}

/// Returns whether the cluster is meant to run without semi-sync, or with one that can time out.
fn lacks_semi_sync(cluster: &Cluster) -> bool {
    !matches!(cluster.durability, Durability::SemiSync { .. })
        && !matches!(cluster.desired.semi_sync, SemiSyncGoal::On { .. })
}

/// Returns whether the cluster is not failed over until an operator makes one of the [`choices`]. A group that has not
/// finished its upgrade cannot record the second one, and fails over as before.
pub fn needs_choice(state: &State, cluster: &Cluster) -> bool {
    lacks_semi_sync(cluster)
        && !state.policy_of(&cluster.id).failover_without_semi_sync
        && state.feature_level > OLDEST_LEVEL
}

/// Returns the command that protects a cluster's writes, and the one that accepts their loss.
pub fn choices(cluster_name: &str) -> [String; 2] {
    [
        format!("quorate semi-sync on {cluster_name}"),
        format!("quorate policy set --cluster {cluster_name} failover_without_semi_sync=true"),
    ]
}

/// Returns the clusters that would no longer be failed over once the upgrade is finished.
pub fn losing_failover(state: &State) -> impl Iterator<Item = &Cluster> {
    let clusters = (state.feature_level == OLDEST_LEVEL).then(|| state.clusters.values());
    // A switch or a maintenance is temporary, and is common during an upgrade.
    let is_failed_over =
        |cluster: &Cluster| cluster.members.len() > 1 && state.filter_refusal(cluster).is_none();
    clusters.into_iter().flatten().filter(move |cluster| lacks_semi_sync(cluster) && is_failed_over(cluster))
}

/// Returns the names of the clusters of [`losing_failover`].
pub fn undecided(state: &State) -> Vec<String> {
    losing_failover(state).map(|cluster| cluster.name().to_owned()).collect()
}

impl State {
    /// Returns the change that raises the feature level, and lets the clusters of [`losing_failover`] keep theirs.
    pub fn raise_level_keeping_failovers(&self, level: u32) -> Change {
        let mut change = self.raise_level_to(level);
        if let Change::RaiseLevel { asynchronous, .. } = &mut change {
            asynchronous.extend(losing_failover(self).map(|cluster| cluster.id.clone()));
        }
        change
    }
}

/// Returns why the record alone rules out the failover of a primary that is not fenced.
pub fn refusal(state: &State, cluster: &Cluster) -> Option<Refusal> {
    let cause = match (&cluster.durability, cluster.desired.semi_sync) {
        (Durability::SemiSync { .. }, _) => return None,
        (_, SemiSyncGoal::On { .. }) if is_injected(Mutant::UnprotectedFailedOver) => return None,
        (_, SemiSyncGoal::On { .. }) => "the cluster is unprotected at the moment",
        _ if !needs_choice(state, cluster) || is_injected(Mutant::AsynchronousFailedOver) => return None,
        (_, SemiSyncGoal::BestEffort { .. }) => "the cluster's semi-sync can time out",
        (_, SemiSyncGoal::Unset | SemiSyncGoal::Off) => "the cluster has no semi-sync",
    };
    Some(unproven(cause))
}

/// Returns whether the primary's readings may rule out its failover, which is then better predicted than tried.
pub fn is_in_doubt(state: &State, cluster: &Cluster, inputs: &DecisionInputs) -> bool {
    state.recorded_exposure(cluster).is_some()
        || state.exposure(cluster, &inputs.marks).is_some_and(|it| it.last == LastReading::Waiting)
}

fn unproven(cause: &str) -> Refusal {
    Refusal::PossibleDataLoss {
        why: format!("{cause}, so nothing proves that a replica has every confirmed write"),
    }
}

/// What a failover would promote.
pub(super) struct Successor<'a> {
    pub member: &'a Member,
    /// The transactions that it will have.
    pub held: &'a GtidSet,
    /// Whether GTIDs show that it will have all that the old primary was last seen with.
    pub lacks_nothing: bool,
}

/// Checks that a failover has one of the two proofs, or needs none.
pub(super) fn check(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    successor: &Successor<'_>,
) -> Result<(), Refusal> {
    // A majority outweighs one node's reading, which may be from just before the end.
    let is_reported_dead = recovery.code.is_some_and(|code| code != Code::PrimaryCannotCommit);
    let primary = if is_reported_dead { PrimaryState::Unreachable } else { inputs.primary };
    if recovery.waived.contains(&Waiver::Loss) || primary == PrimaryState::Fenced && successor.lacks_nothing {
        return Ok(());
    }
    let exposure = state.exposure(cluster, &inputs.marks).filter(|_| recovery.semi_sync.is_some());
    // The failover that is resumed had its proof. What the primary has confirmed since must be on record, to be reported.
    if state.has_given_up_primary(cluster, successor.member)
        && (state.has_released_beyond(cluster, successor.held)
            || exposure.as_ref().is_none_or(|it| successor.held.contains(&it.released)))
    {
        return Ok(());
    }
    refusal(state, cluster).map_or(Ok(()), Err)?;
    let Some(exposure) = exposure else { return Ok(()) };
    let address = &recovery.old_primary.address;
    let missing = exposure.released.subtract(successor.held);
    match exposure.last {
        LastReading::Weakened => {
            Err(unproven(&format!("{address} was last seen writable without semi-sync")))
        }
        LastReading::Waiting
            if primary == PrimaryState::Unreachable && !is_injected(Mutant::ShutdownRuledOut) =>
        {
            Err(unproven(&format!(
                "commits on {address} were waiting for an acknowledgement, and a shutdown would have confirmed them"
            )))
        }
        _ if missing.is_empty() || is_injected(Mutant::ReleasedCommitsIgnored) => Ok(()),
        _ => Err(Refusal::PossibleDataLoss {
            why: format!(
                "{address} may have confirmed commits without an acknowledgement, and {} lacks {missing}",
                successor.member.address
            ),
        }),
    }
}
