//! Plans and starts the failovers and switchovers that operators request, directly or through a procedure.

mod planning;
mod reception;
mod schema_changes;
mod starting;

use std::time::Duration;

use super::leader::LeaderHandle;
use crate::{
    base::{context::NodeContext, group::SubmitError},
    observe::observer::ObserverHandle,
};
use quorate_api::backend::Failure;
use quorate_core::{
    plan::arrange::change_request::ClusterReading, refusal::Refusal, replicated::State, structure::Cluster,
};
use quorate_model::server::ClusterId;
use quorate_raft::ProposeError;

/// How long a request waits for a running automatic repair of its cluster, which might refuse it.
const REPAIR_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of times that the servers are read if automatic repairs keep outdating the result.
const READ_ATTEMPTS: u32 = 2;

/// The tasks of a node that a requested change of the primary needs.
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

    /// Runs `read`, if possible while no automatic repair is changing the cluster. The returned reading has no facts yet.
    pub(super) async fn between_repairs<T, F: Future<Output = T>>(
        &self,
        cluster: &ClusterId,
        read: impl Fn() -> F,
    ) -> Result<(ClusterReading, T), Refusal> {
        let no_repair = |state: &State| state.active_operations(cluster).all(|operation| !operation.each);
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.node.within(REPAIR_WAIT, self.node.wait_until(no_repair)).await;
            let reading = self.node.read(|state| ClusterReading::begin_now(state, cluster))?;
            let result = read().await;
            if attempts == READ_ATTEMPTS || self.node.read(|state| reading.is_free_of_repairs(state)) {
                return Ok((reading, result));
            }
        }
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
