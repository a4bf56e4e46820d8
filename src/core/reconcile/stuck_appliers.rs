//! Notices appliers that get nowhere, as behind a report's lock. A failover would have to wait for such a replica if it
//! alone had acknowledged a commit, so it should not acknowledge while others can.

use std::collections::BTreeMap;

use super::ClusterView;
use crate::plan::applied::{applier_failure, is_applied};
use quorate_model::{
    facts::ServerFacts,
    server::{Flavor, ServerId},
};

/// How long an applier that has not failed must stand still with relay log left.
const STUCK_MS: u64 = 10_000;

/// The replicas that have relay log left, each with its applier's coordinates and the time from which it counts as stuck there.
#[derive(Debug, Default)]
pub(super) struct StuckAppliers(BTreeMap<ServerId, ((String, u64), u64)>);

impl StuckAppliers {
    pub(super) fn update(&mut self, view: &ClusterView<'_>) {
        let mut before = std::mem::take(&mut self.0);
        for (server, observation) in view.observations {
            let Some((position, has_failed)) = observation.facts.as_deref().and_then(position_with_work_left)
            else {
                continue;
            };
            let unchanged = before.remove(server).filter(|(then, _)| then == position && !has_failed);
            let stuck_at_ms = view.now_ms + if has_failed { 0 } else { STUCK_MS };
            self.0.insert(server.clone(), unchanged.unwrap_or_else(|| (position.clone(), stuck_at_ms)));
        }
    }

    pub(super) fn contains(&self, server: &ServerId, now_ms: u64) -> bool {
        self.0.get(server).is_some_and(|(_, stuck_at_ms)| now_ms >= *stuck_at_ms)
    }
}

/// Returns the applier's coordinates, and whether it has failed. A delay or an operator's stop is no fault. MariaDB would
/// lose the relay log of a failed applier if its receiver were restarted.
fn position_with_work_left(facts: &ServerFacts) -> Option<(&(String, u64), bool)> {
    let [channel] = &facts.channels[..] else { return None };
    let has_failed = facts.identity.flavor == Flavor::MySql && applier_failure(facts, channel).is_some();
    let should_advance = (channel.applier_running || has_failed) && channel.delay_s == 0;
    (should_advance && !is_applied(facts, channel)).then_some((&channel.executed_position, has_failed))
}
