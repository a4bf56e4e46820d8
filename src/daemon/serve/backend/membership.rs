//! Changes of the group's membership, and their entries in the audit log.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{NodeBackend, init_failure};
use quorate_api::backend::{Failure, GroupChange, GroupErrorKind};
use quorate_core::replicated::{Change, EventKind};
use quorate_model::address::Address;
use quorate_raft::ChangeError;

/// How long a change of the group waits for its audit entry. The change may be what the group needs in order
/// to commit again.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// Tells the operator if this node has moved, and the group does not know it.
    pub(crate) async fn warn_of_outdated_address(self: Arc<Self>) {
        let (id, address) = (self.raft.node_id(), self.raft.own_info().node_addr);
        if let Some(recorded) = self.raft.outdated_address().await {
            tracing::warn!(
                "the group knows this node by the address {recorded}, where it does not respond; if it has moved, run \
                 `quorate nodes replace {id} {id}={address}`"
            );
        }
    }

    /// Records the request, makes the change, and records a failure. The request is recorded first because a
    /// leader that hands over or removes itself cannot commit afterwards.
    pub(super) async fn change_group_audited(
        &self,
        change: GroupChange,
        by: &str,
    ) -> Result<String, Failure> {
        let action = describe(&change);
        self.audit_group_change(format!("requested to {action}"), by).await;
        let outcome = self.apply_group_change(change, by).await;
        match &outcome {
            Ok(result) => tracing::info!(by, result, "group membership changed"),
            // The node that the client contacted retries the request with the next leader.
            Err(Failure::NotLeader { .. } | Failure::NoQuorum) => {}
            Err(why) => {
                self.audit_group_change(format!("the request to {action} did not succeed: {why}"), by).await
            }
        }
        outcome
    }

    async fn audit_group_change(&self, text: String, by: &str) {
        tracing::info!(by, "group membership: {text}");
        let note = Change::Note { kind: EventKind::Group, cluster: None, server: None, text };
        if !matches!(timeout(AUDIT_TIMEOUT, self.context.group.submit(note, by, None)).await, Ok(Ok(_))) {
            tracing::warn!(by, "could not record a group membership change in the audit log");
        }
    }

    async fn apply_group_change(&self, change: GroupChange, by: &str) -> Result<String, Failure> {
        let raft = &self.raft;
        let identify = async |id: u64, address: &Address| {
            let found = raft.identify(id, &address.to_string()).await.map_err(init_failure)?;
            Ok::<_, Failure>(quorate_raft::NodeInfo { node_addr: address.to_string(), ..found.info })
        };
        match change {
            GroupChange::Add { id, address } => {
                let info = identify(id, &address).await?;
                raft.add_learner(id, info).await.map_err(change_failure)?;
                Ok(format!(
                    "node {id} at {address} was added as a learner; make it a voter with `quorate \
                     nodes make-voter {id}`"
                ))
            }
            GroupChange::MakeVoter { id } => {
                raft.make_voter(id).await.map_err(change_failure)?;
                Ok(format!("node {id} is now a voter"))
            }
            GroupChange::Remove { id } => {
                raft.remove(id).await.map_err(change_failure)?;
                Ok(format!("node {id} was removed; its id cannot be used again"))
            }
            GroupChange::Replace { old, id, address } if old == id => {
                let info = identify(id, &address).await?;
                Ok(match raft.move_member(id, info).await.map_err(change_failure)? {
                    true => format!("node {id} now has the address {address}"),
                    false => format!(
                        "node {id} was found at {address}, but the group has no leader yet; give this node the new \
                         address of another voter"
                    ),
                })
            }
            GroupChange::Replace { old, id, address } => {
                let info = identify(id, &address).await?;
                raft.replace(old, id, info).await.map_err(change_failure)?;
                Ok(format!("node {id} at {address} replaced node {old} as a voter"))
            }
            GroupChange::TransferLeader { to } => {
                let target = match to {
                    Some(to) => to,
                    None => raft.successor().await.map_err(change_failure)?,
                };
                raft.transfer_leader(target).await.map_err(change_failure)?;
                Ok(format!("node {target} is now the leader"))
            }
            GroupChange::FinishUpgrade { failover_without_semi_sync } => {
                self.finish_upgrade(failover_without_semi_sync, by).await
            }
        }
    }
}

fn describe(change: &GroupChange) -> String {
    match change {
        GroupChange::Add { id, address } => format!("add node {id} at {address} as a learner"),
        GroupChange::MakeVoter { id } => format!("make node {id} a voter"),
        GroupChange::Remove { id } => format!("remove node {id}"),
        GroupChange::Replace { old, id, address } if old == id => {
            format!("change the address of node {id} to {address}")
        }
        GroupChange::Replace { old, id, address } => format!("replace node {old} by node {id} at {address}"),
        GroupChange::TransferLeader { to: Some(to) } => format!("transfer the leadership to node {to}"),
        GroupChange::TransferLeader { to: None } => "transfer the leadership to another voter".to_owned(),
        GroupChange::FinishUpgrade { .. } => "finish the upgrade".to_owned(),
    }
}

fn change_failure(error: ChangeError) -> Failure {
    match error {
        ChangeError::NotLeader { leader } => Failure::NotLeader { leader },
        ChangeError::NoQuorum => Failure::NoQuorum,
        ChangeError::Unknown { what } => Failure::Unknown(what),
        ChangeError::Unfinished { .. } => Failure::Unknown(error.to_string()),
        ChangeError::Busy => Failure::Group { trouble: GroupErrorKind::Busy, why: error.to_string() },
        ChangeError::Refused { what } => Failure::Group { trouble: GroupErrorKind::Refused, why: what },
    }
}
