//! Keeps this release out of a group that is too old for a rolling upgrade, and tells the operator what to do.

use std::{collections::BTreeMap, future::pending, time::Duration};

use super::settings::raft_options;
use crate::base::context::NodeContext;
use quorate_config::Config;
use quorate_core::{
    migrate::{self, Obstacle},
    replicated::{State, state::FEATURE_LEVEL},
};
use quorate_model::upgrade::{self, Release};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the obstacle that the node's own configuration and data show. Only `hold_upgrade` can be one.
pub async fn check(config: &Config) -> std::io::Result<Option<Obstacle>> {
    if !config.hold_upgrade {
        return Ok(None);
    }
    let own = Release { version: env!("CARGO_PKG_VERSION").to_owned(), level: FEATURE_LEVEL, holds: true };
    let state = quorate_raft::peek_state(&raft_options(config)).await?;
    Ok(state.and_then(|state| migrate::obstacle(&state, &BTreeMap::from([(config.node_id, own)]))))
}

/// Returns once the voters show an obstacle, and never if the group reaches a level at which this release works.
pub(super) async fn found(context: &NodeContext) -> Obstacle {
    let mut reported = Vec::new();
    while !context.read(State::is_operational) {
        // Before a barrier, the level may be low only because this node is still replaying its log.
        if context.ports.log.read_barrier().await.is_ok() {
            let releases = context.releases_of_voters().await;
            if let Some(obstacle) = context.read(|state| migrate::obstacle(state, &releases)) {
                return obstacle;
            }
            let voters = context.ports.log.membership().voters;
            let silent: Vec<u64> = voters.into_iter().filter(|node| !releases.contains_key(node)).collect();
            if !silent.is_empty() && silent != reported && !context.read(State::is_operational) {
                tracing::warn!(
                    "nothing is failed over until the feature level has risen, which waits for {}; start it with this \
                     release, or run `quorate nodes remove`",
                    upgrade::name(&silent)
                );
            }
            reported = silent;
        }
        context.sleep(CHECK_INTERVAL).await;
    }
    pending().await
}
