//! Plans and starts the failovers and switchovers that operators request, directly or through a procedure.

mod planning;
mod reception;
mod starting;

use super::leader::LeaderHandle;
use crate::daemon::{
    base::{context::NodeContext, group::SubmitError},
    observe::observer::ObserverHandle,
};
use crate::{
    api::backend::Failure,
    core::{refusal::Refusal, structure::Cluster},
    model::server::ClusterId,
    raft::ProposeError,
};

/// The tasks of a node that a requested change of the primary needs.
#[doc(hidden)]
#[derive(Clone)]
pub struct RoleChanges {
    pub node: NodeContext,
    pub observer: ObserverHandle,
    pub leader: LeaderHandle,
}

impl RoleChanges {
    fn cluster(&self, id: &ClusterId) -> Result<Cluster, Refusal> {
        self.node.read(|state| state.find_cluster(&id.0).cloned())
    }
}

pub(crate) fn submit_failure(error: SubmitError) -> Failure {
    match error {
        SubmitError::NoLeader => Failure::NotLeader { leader: None },
        SubmitError::Refused(ProposeError::NoQuorum) => Failure::NoQuorum,
        SubmitError::Refused(other) => Failure::Refused(Refusal::Invalid(other.to_string())),
        SubmitError::Unknown(what) => Failure::Unknown(what),
    }
}
