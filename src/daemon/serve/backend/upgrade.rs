//! Raises the feature level where `hold_upgrade` keeps the reconciler from doing so: when an operator finishes
//! an upgrade, and when a group is created.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{NodeBackend, submit_failure};
use crate::base::{context::NodeContext, group::SYSTEM_USER};
use quorate_api::backend::{Failure, GroupErrorKind};
use quorate_core::replicated::{
    Change, Outcome,
    state::{FEATURE_LEVEL, FIRST_FEATURE_LEVEL},
};
use quorate_model::upgrade::{NodeRelease, Release, Upgrade};
use quorate_proto::node::v1::{HelloRequest, HelloResponse, peer_client::PeerClient};
use quorate_raft::Raft;

/// How long a node may take to report its release.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between two attempts to raise the level of a new group.
const NEW_GROUP_INTERVAL: Duration = Duration::from_millis(100);
/// How long those attempts continue. Afterwards `nodes status` shows the group as held.
const NEW_GROUP_TIMEOUT: Duration = Duration::from_secs(60);

impl NodeBackend {
    /// Raises the feature level to that of the nodes' release, whether or not it is held.
    pub(super) async fn finish_upgrade(&self, by: &str) -> Result<String, Failure> {
        let upgrade = read_upgrade(&self.raft, &self.context).await;
        let refused = |why| Failure::Group { trouble: GroupErrorKind::Refused, why };
        let Some(level) = upgrade.finish().map_err(refused)? else {
            return Ok(format!("the upgrade is already finished; the feature level is {}", upgrade.level));
        };
        let submitted = self.context.group.submit(Change::raise_level_to(level), by, None).await;
        match submitted.map_err(submit_failure)? {
            (_, Outcome::Refused(refusal)) => Err(Failure::Refused(refusal)),
            _ => Ok(format!(
                "raised the feature level from {} to {level}; the nodes can no longer be rolled back",
                upgrade.level
            )),
        }
    }

    /// Raises the level of the group that this node has just created, if a node holds it. A new group has no
    /// earlier release to return to. Only its creator knows that it is new: in the log it looks like a group
    /// of the first release.
    pub(super) fn raise_level_of_new_group(&self) {
        let (raft, context) = (self.raft.clone(), self.context.clone());
        tokio::spawn(timeout(NEW_GROUP_TIMEOUT, async move {
            while context.read(|state| state.feature_level) == FIRST_FEATURE_LEVEL {
                let upgrade = read_upgrade(&raft, &context).await;
                if let Some(level) = upgrade.common_level() {
                    if !upgrade.is_held() || level <= upgrade.level {
                        return;
                    }
                    if context.group.submit(Change::raise_level_to(level), SYSTEM_USER, None).await.is_ok() {
                        return;
                    }
                }
                sleep(NEW_GROUP_INTERVAL).await;
            }
        }));
    }
}

/// Asks every node for its release.
async fn read_upgrade(raft: &Raft, context: &NodeContext) -> Upgrade {
    let membership = raft.membership();
    let ask = async |id: u64| {
        if id == raft.node_id() {
            return Some(own_release(context));
        }
        let mut peer = PeerClient::new(raft.peer_channel(id).ok()?);
        let hello = timeout(HELLO_TIMEOUT, peer.hello(HelloRequest::default())).await.ok()?.ok()?;
        Some(release_of(hello.get_ref()))
    };
    let node =
        async |id: u64| NodeRelease { id, is_voter: membership.voters.contains(&id), release: ask(id).await };
    let nodes = join_all(membership.nodes.keys().copied().map(node)).await;
    Upgrade { level: context.read(|state| state.feature_level), nodes }
}

pub(super) fn own_release(context: &NodeContext) -> Release {
    Release {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: FEATURE_LEVEL,
        holds: context.ports.host.holds_upgrade(),
    }
}

pub(super) fn release_of(hello: &HelloResponse) -> Release {
    // A node that holds the upgrade understates `feature_level`, and older nodes report nothing else.
    let level = hello.feature_level.max(hello.supported_level);
    Release { version: hello.version.clone(), level, holds: hello.holds_upgrade }
}
