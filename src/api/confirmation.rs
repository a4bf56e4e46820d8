//! Binds a mutation to the plan that its caller has confirmed.
//!
//! A handler names what its plan assumes before it changes anything. A dry run returns a hash of that in a header, and
//! a request that brings another hash is refused. The header also lists the new primaries, because equally good replicas
//! overtake each other all the time, and the one that was shown is to be promoted.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock},
};

use tonic::{Code, Response, Status};

use crate::{backend::PlanView, dispatcher::request_id::fingerprint, status::status};
use quorate_core::{
    replicated::{Change, State},
    structure::Cluster,
};
use quorate_model::server::ServerId;
use quorate_proto::PLAN_HEADER;

/// The plan of one call.
#[derive(Clone, Default)]
pub struct Confirmation(Arc<Plans>);

#[derive(Default)]
struct Plans {
    /// The fingerprint of the request.
    request: String,
    /// The header that the caller has sent.
    confirmed: Option<String>,
    /// The header of the present plan.
    current: OnceLock<String>,
}

impl Confirmation {
    pub(crate) fn new(request: String, confirmed: Option<String>) -> Self {
        Self(Arc::new(Plans { request, confirmed, current: OnceLock::new() }))
    }

    /// Returns whether the caller has confirmed a plan, and it has not been compared yet.
    pub(crate) fn is_due(&self) -> bool {
        self.0.confirmed.is_some() && self.0.current.get().is_none()
    }

    /// Names what the plan assumes, and refuses the call if another plan was confirmed. Only the first call counts.
    pub(crate) fn bind(&self, assumed: impl Debug) -> Result<(), Status> {
        self.bind_with_successors(assumed, &[])
    }

    /// Like [`Self::bind`], with the position of the new primary among the members of each cluster.
    pub(crate) fn bind_with_successors(
        &self,
        assumed: impl Debug,
        positions: &[Option<usize>],
    ) -> Result<(), Status> {
        let current = self.0.current.get_or_init(|| {
            let hash = fingerprint(format!("{} {assumed:?}", self.0.request).as_bytes());
            positions
                .iter()
                .fold(hash, |text, at| format!("{text}.{}", at.map(|at| at.to_string()).unwrap_or_default()))
        });
        match self.0.confirmed.as_ref().is_none_or(|confirmed| confirmed == current) {
            true => Ok(()),
            false => Err(plan_changed()),
        }
    }

    /// Returns the new primary that the caller has confirmed for the `nth` cluster of the request.
    pub(crate) fn successor(&self, nth: usize, cluster: &Cluster) -> Option<ServerId> {
        let position = self.0.confirmed.as_ref()?.split('.').nth(nth + 1)?.parse().ok()?;
        cluster.members.keys().nth(position).cloned()
    }

    /// Adds the header of the plan to a response.
    pub(crate) fn label<T>(&self, mut response: Response<T>) -> Response<T> {
        if let Some(header) = self.0.current.get().and_then(|current| current.parse().ok()) {
            response.metadata_mut().insert(PLAN_HEADER, header);
        }
        response
    }
}

pub(crate) fn plan_changed() -> Status {
    let text = "the plan has changed since it was shown, so nothing was done; review the new one";
    status(Code::Aborted, "PLAN_CHANGED", text, Vec::new(), None)
}

/// Returns what the plan of a change of the primary assumes, and the position of its candidate among the members.
pub(crate) fn of_role_change(state: &State, cluster: &Cluster, plan: &PlanView) -> (String, Option<usize>) {
    let steps = plan.stages.iter().flat_map(|(_, steps)| steps);
    let servers = std::collections::BTreeSet::from_iter(steps.map(|step| &step.target.server));
    let assumed = (plan.epoch, state.policy_version, &plan.candidate, servers, &plan.left_alone, &plan.risks);
    (
        format!("{assumed:?}"),
        cluster.members.keys().position(|server| Some(server) == plan.candidate.as_ref()),
    )
}

/// Returns the record that a change replaces, unless its audit entries show it.
pub(crate) fn overwritten(state: &State, change: &Change) -> String {
    match change {
        Change::SetDowntime { server, .. } => format!("{:?}", state.downtimes.get(server)),
        Change::SetPromotionRule { server, .. } => format!("{:?}", state.rules.get(server)),
        Change::SetMaintenance { cluster, .. } => format!("{:?}", state.maintenance.get(cluster)),
        Change::ConfirmMember { server, .. } => {
            format!(
                "{:?}",
                state.cluster_of(server).and_then(|it| it.members.get(server)).map(|it| &it.state)
            )
        }
        Change::SetRecoveries { cluster, .. } | Change::ObserveRecoveries { cluster, .. } => {
            let own = cluster.as_ref().and_then(|id| state.clusters.get(id));
            format!("{:?}", own.map_or(&state.recoveries_switch, |cluster| &cluster.recoveries))
        }
        _ => String::new(),
    }
}
