//! Raises the feature level when an operator finishes an upgrade that `hold_upgrade` holds.

use std::time::Duration;

use futures::future::join_all;

use super::{NodeBackend, submit_failure};
use crate::base::context::NodeContext;
use quorate_api::backend::{Failure, GroupErrorKind};
use quorate_core::replicated::Outcome;
use quorate_model::upgrade::{NodeRelease, Upgrade};
use quorate_raft::Raft;

/// How long a node may take to report its release.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// Raises the feature level to that of the nodes' release, whether or not it is held.
    pub(super) async fn finish_upgrade(&self, by: &str) -> Result<String, Failure> {
        let upgrade = read_upgrade(&self.raft, &self.context).await;
        let refused = |why| Failure::Group { trouble: GroupErrorKind::Refused, why };
        let Some(level) = upgrade.finish().map_err(refused)? else {
            return Ok(format!("the upgrade is already finished; the feature level is {}", upgrade.level));
        };
        let change = self.context.read(|state| state.raise_level_to(level));
        let submitted = self.context.group.submit(change, by, None).await;
        match submitted.map_err(submit_failure)? {
            (_, Outcome::Refused(refusal)) => Err(Failure::Refused(refusal)),
            _ => Ok(format!(
                "raised the feature level from {} to {level}; the nodes can no longer be rolled back",
                upgrade.level
            )),
        }
    }
}

/// Asks every node for its release.
async fn read_upgrade(raft: &Raft, context: &NodeContext) -> Upgrade {
    let membership = raft.membership();
    let ask = |id: u64| context.release_of(id, HELLO_TIMEOUT);
    let node =
        async |id: u64| NodeRelease { id, is_voter: membership.voters.contains(&id), release: ask(id).await };
    let nodes = join_all(membership.nodes.keys().copied().map(node)).await;
    Upgrade { level: context.read(|state| state.feature_level), nodes }
}
