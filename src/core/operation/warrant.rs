//! What in the log allows steps outside a promotion (P1), and for how long. It is asked anew before each step, behind a read barrier.

use std::fmt;

use super::stages::{self, Next};
use crate::{
    core::{replicated::State, structure::Cluster},
    model::server::{ClusterId, ServerId},
};

/// The reason of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warrant {
    /// The operation of this id, while it has something left to do.
    Operation(u64),
    /// The standing order of this id lets any node fence its server, also while a recovery runs.
    Fence(u64),
    /// The standing order of this id lets its server be pointed at this primary.
    Rejoin(u64, ServerId),
    /// The call of a cluster's witness, by its id.
    Witness(ClusterId, u64),
    /// What the recovery of this id left to do on the server that it promoted.
    Promoted(u64),
    /// The care of a cluster, on this primary.
    Primary(ClusterId, ServerId),
    /// The care of a cluster, on this member, which no standing order is about.
    Member(ClusterId, ServerId),
    /// The desired state of a cluster, on this member, as long as it is not the primary.
    Replica(ClusterId, ServerId),
}

impl Warrant {
    /// Whether it allows a step now. A recovery has its cluster for itself.
    pub fn stands(&self, state: &State) -> bool {
        let at_rest = |id: &ClusterId| state.clusters.get(id).filter(|cluster| cluster.slot.is_none());
        let leads = |cluster: Option<&Cluster>, server: &ServerId| {
            cluster.is_some_and(|cluster| cluster.primary.as_ref() == Some(server))
        };
        match self {
            Self::Operation(id) => {
                state.operations.get(id).is_some_and(|operation| stages::next(state, operation) != Next::Over)
            }
            Self::Fence(id) => (state.orders.get(id))
                .is_some_and(|order| !leads(state.clusters.get(&order.cluster), &order.target.server)),
            Self::Rejoin(id, primary) => {
                state.orders.get(id).is_some_and(|order| leads(at_rest(&order.cluster), primary))
            }
            Self::Witness(cluster, id) => at_rest(cluster)
                .and_then(|cluster| cluster.witness.as_ref())
                .is_some_and(|call| call.id == *id),
            Self::Promoted(id) => state.recoveries.get(id).is_some_and(|made| {
                let cluster = at_rest(&made.cluster).filter(|cluster| cluster.epoch == made.epoch + 1);
                made.decision.as_ref().is_some_and(|decision| leads(cluster, &decision.candidate.server))
            }),
            Self::Primary(cluster, server) => leads(at_rest(cluster), server),
            Self::Member(cluster, server) => at_rest(cluster).is_some() && state.order_of(server).is_none(),
            Self::Replica(cluster, server) => at_rest(cluster).is_some() && !leads(at_rest(cluster), server),
        }
    }

    /// Log index of the entry that it rests on; `None`: the record of the cluster as it is.
    pub fn entry(&self) -> Option<u64> {
        match self {
            Self::Operation(id)
            | Self::Fence(id)
            | Self::Rejoin(id, _)
            | Self::Witness(_, id)
            | Self::Promoted(id) => Some(*id),
            Self::Primary(..) | Self::Member(..) | Self::Replica(..) => None,
        }
    }

    /// Whether only the leader acts on it.
    pub fn is_the_leaders(&self) -> bool {
        !matches!(self, Self::Fence(_))
    }

    /// Whether a step under way is cut when it falls: a rejoin may wait for a connection to a primary that was replaced meanwhile. A
    /// witness's restart must end before a recovery stops that receiver.
    pub fn cuts_its_step(&self) -> bool {
        matches!(self, Self::Rejoin(..))
    }
}

/// As permits and logs name it.
impl fmt::Display for Warrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operation(id) => write!(f, "operation {id}"),
            Self::Fence(id) | Self::Rejoin(id, _) => write!(f, "order {id}"),
            Self::Witness(_, id) => write!(f, "witness {id}"),
            Self::Promoted(id) => write!(f, "sequel of recovery {id}"),
            Self::Primary(cluster, _) | Self::Member(cluster, _) | Self::Replica(cluster, _) => {
                write!(f, "care of {cluster}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::samples::{self, id},
        model::server::Flavor,
    };

    #[test]
    fn a_recovery_leaves_only_the_fence_and_a_new_primary_is_not_fenced() {
        let name = ClusterId("c".into());
        let all = [
            Warrant::Fence(7),
            Warrant::Rejoin(7, id(1)),
            Warrant::Primary(name.clone(), id(1)),
            Warrant::Member(name.clone(), id(2)),
            Warrant::Member(name.clone(), id(3)),
        ];
        let standing = |slot, primary| {
            let cluster = Cluster { slot, primary: Some(id(primary)), ..samples::cluster(Flavor::MySql, 3) };
            let (clusters, orders) = ([(name.clone(), cluster)].into(), [(7, samples::order(3))].into());
            let state = State { clusters, orders, ..State::default() };
            all.each_ref().map(|warrant| warrant.stands(&state))
        };
        assert_eq!(standing(None, 1), [true, true, true, true, false]);
        assert_eq!(standing(Some(9), 1), [true, false, false, false, false]);
        assert_eq!(standing(None, 3), [false, false, false, true, false]);
    }
}
