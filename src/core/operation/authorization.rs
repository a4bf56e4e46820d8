//! Authorizations for steps outside a promotion (P1). Each refers to replicated state, and is checked again
//! before every step, after a read barrier.

use std::fmt;

use super::stages::{self, NextWork};
use crate::{
    replicated::{State, reseed::ReseedStage},
    structure::Cluster,
};
use quorate_model::server::{ClusterId, ServerId};

/// The replicated state that authorizes a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authorization {
    /// The operation with this id, for as long as it has work left.
    Operation(u64),
    /// The pending fence with this id. Any node may fence its server, even while a recovery runs.
    Fence(u64),
    /// The rejoin task with this id. Its server may be pointed at this primary.
    Rejoin(u64, ServerId),
    /// The restart of the cluster's canary replica, with this id.
    Canary(ClusterId, u64),
    /// Follow-up work of the recovery with this id on the server that it promoted.
    Promoted(u64),
    /// Background work on this server, for as long as it is the cluster's primary.
    Primary(ClusterId, ServerId),
    /// Background work on this member, for as long as it has no pending fence or rejoin task.
    Member(ClusterId, ServerId),
    /// Enforcing the cluster's desired state on this member, for as long as it is not the primary.
    Replica(ClusterId, ServerId),
    /// The reseed with this id, for as long as it runs. Once its server is out of service, no recovery uses
    /// that server, so the two may run at the same time.
    Reseed(u64),
}

impl Authorization {
    /// Returns whether the authorization allows a step now. A running recovery excludes everything but
    /// fences.
    pub fn is_valid(&self, state: &State) -> bool {
        let without_recovery =
            |id: &ClusterId| state.clusters.get(id).filter(|cluster| cluster.active_recovery.is_none());
        let is_primary = |cluster: Option<&Cluster>, server: &ServerId| {
            cluster.is_some_and(|cluster| cluster.primary.as_ref() == Some(server))
        };
        match self {
            Self::Operation(id) => state
                .operations
                .get(id)
                .is_some_and(|operation| stages::next(state, operation) != NextWork::Over),
            Self::Fence(id) => (state.rejoin_tasks.get(id)).is_some_and(|task| {
                !is_primary(state.clusters.get(&task.cluster), &task.target.server)
                    && !state.may_be_chosen_again(task)
            }),
            Self::Rejoin(id, primary) => state
                .rejoin_tasks
                .get(id)
                .is_some_and(|task| is_primary(without_recovery(&task.cluster), primary)),
            Self::Canary(cluster, id) => without_recovery(cluster)
                .and_then(|cluster| cluster.canary.as_ref())
                .is_some_and(|canary| canary.id == *id),
            Self::Promoted(id) => state.recoveries.get(id).is_some_and(|recovery| {
                let cluster =
                    without_recovery(&recovery.cluster).filter(|cluster| cluster.epoch == recovery.epoch + 1);
                recovery
                    .decision
                    .as_ref()
                    .is_some_and(|decision| is_primary(cluster, &decision.candidate.server))
            }),
            Self::Primary(cluster, server) => is_primary(without_recovery(cluster), server),
            Self::Member(cluster, server) => {
                without_recovery(cluster).is_some() && state.rejoin_task_of(server).is_none()
            }
            Self::Replica(cluster, server) => {
                without_recovery(cluster).is_some() && !is_primary(without_recovery(cluster), server)
            }
            Self::Reseed(id) => state.reseeds.get(id).is_some_and(|reseed| {
                let cluster = match reseed.stage {
                    ReseedStage::LeavingSemiSync => without_recovery(&reseed.cluster),
                    _ => state.clusters.get(&reseed.cluster),
                };
                reseed.is_running() && cluster.is_some() && !is_primary(cluster, &reseed.server)
            }),
        }
    }

    /// Returns the index of the log entry that grants the authorization, or `None` if it follows from the
    /// cluster's current record.
    pub fn entry(&self) -> Option<u64> {
        match self {
            Self::Operation(id)
            | Self::Fence(id)
            | Self::Rejoin(id, _)
            | Self::Canary(_, id)
            | Self::Promoted(id)
            | Self::Reseed(id) => Some(*id),
            Self::Primary(..) | Self::Member(..) | Self::Replica(..) => None,
        }
    }

    /// Returns whether only the leader may use the authorization.
    pub fn is_leader_only(&self) -> bool {
        !matches!(self, Self::Fence(_))
    }

    /// Returns whether a running step is cancelled when this authorization is revoked.
    ///
    /// A rejoin is, because it may be waiting to connect to a primary that has since been replaced. So is a
    /// reseed, for which no recovery may wait. The restart of a canary replica must finish, or it could start a
    /// receiver that a recovery has just stopped.
    pub fn cancels_on_revoke(&self) -> bool {
        matches!(self, Self::Rejoin(..) | Self::Reseed(_))
    }
}

/// The label used in permits and log lines. The checkers of the simulation and of the chaos harness parse it.
impl fmt::Display for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operation(id) => write!(f, "operation {id}"),
            Self::Reseed(id) => write!(f, "reseed {id}"),
            Self::Fence(id) => write!(f, "pending fence {id}"),
            Self::Rejoin(id, _) => write!(f, "rejoin task {id}"),
            Self::Canary(_, id) => write!(f, "canary test {id}"),
            Self::Promoted(id) => write!(f, "follow-up of recovery {id}"),
            Self::Primary(cluster, _) | Self::Member(cluster, _) | Self::Replica(cluster, _) => {
                write!(f, "reconciling {cluster}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    #[test]
    fn recovery_revokes_all_but_fences_and_the_primary_is_never_fenced() {
        let name = ClusterId("c".into());
        let all = [
            Authorization::Fence(7),
            Authorization::Rejoin(7, id(1)),
            Authorization::Primary(name.clone(), id(1)),
            Authorization::Member(name.clone(), id(2)),
            Authorization::Member(name.clone(), id(3)),
        ];
        let validity = |active_recovery, primary| {
            let cluster =
                Cluster { active_recovery, primary: Some(id(primary)), ..samples::cluster(Flavor::MySql, 3) };
            let (clusters, rejoin_tasks) =
                ([(name.clone(), cluster)].into(), [(7, samples::rejoin_task(3))].into());
            let state = State { clusters, rejoin_tasks, ..samples::state() };
            all.each_ref().map(|authorization| authorization.is_valid(&state))
        };
        assert_eq!(validity(None, 1), [true, true, true, true, false]);
        assert_eq!(validity(Some(9), 1), [true, false, false, false, false]);
        assert_eq!(validity(None, 3), [false, false, false, true, false]);
    }
}
