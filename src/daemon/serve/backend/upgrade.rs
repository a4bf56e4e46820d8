//! Raises the feature level when an operator finishes an upgrade that `hold_upgrade` holds.

use std::time::Duration;

use futures::future::join_all;

use super::{NodeBackend, submit_failure};
use crate::base::context::NodeContext;
use quorate_api::backend::{Failure, GroupErrorKind};
use quorate_core::{plan::proof, replicated::Outcome};
use quorate_model::upgrade::{NodeRelease, Upgrade, choice, refusal};
use quorate_raft::Raft;

/// How long a node may take to report its release.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// Raises the feature level to that of the nodes' release, whether or not it is held. If clusters would
    /// lose their failover, the operator must say whether they keep it.
    pub(super) async fn finish_upgrade(
        &self,
        keeps_failovers: Option<bool>,
        by: &str,
    ) -> Result<String, Failure> {
        let upgrade = read_upgrade(&self.raft, &self.context).await;
        let refused = |why| Failure::Group { trouble: GroupErrorKind::Refused, why };
        let Some(level) = upgrade.finish().map_err(refused)? else {
            return Ok(format!("the upgrade is already finished; the feature level is {}", upgrade.level));
        };
        let names = upgrade.undecided.join(", ");
        let (change, effect) = self.context.read(|state| match keeps_failovers {
            _ if names.is_empty() => Ok((state.raise_level_to(level), String::new())),
            None => Err(refused(refusal(&choice(&upgrade.undecided)))),
            Some(true) => Ok((
                state.raise_level_keeping_failovers(level),
                format!(". The policy failover_without_semi_sync is set for {names}"),
            )),
            Some(false) => Ok((state.raise_level_to(level), format!(". No longer failed over: {names}"))),
        })?;
        let submitted = self.context.group.submit(change, by, None).await;
        match submitted.map_err(submit_failure)? {
            (_, Outcome::Refused(refusal)) => Err(Failure::Refused(refusal)),
            _ => Ok(format!(
                "raised the feature level from {} to {level}; the nodes can no longer be rolled back{effect}",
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
    context.read(|state| Upgrade { level: state.feature_level, nodes, undecided: proof::undecided(state) })
}
