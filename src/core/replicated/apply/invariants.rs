//! Invariants that hold after every command. They are checked in release builds too: a violation is a bug in
//! Quorate, never bad input, and a node that continued would act on an undefined state.

use super::Context;
use crate::replicated::State;
use quorate_model::server::ClusterId;

impl State {
    /// Checks the clusters that the command changed. They are found through the events that it recorded.
    pub(super) fn assert_invariants(&self, context: &Context<'_>, log_time_before: u64) {
        assert!(self.log_time_ms >= log_time_before, "log time decreased in entry {}", context.index);
        let new_events = self.audit.iter().rev().take(context.part as usize);
        for cluster in new_events.filter_map(|entry| entry.cluster.as_ref()) {
            self.assert_cluster(cluster);
        }
    }

    fn assert_cluster(&self, id: &ClusterId) {
        let Some(cluster) = self.clusters.get(id) else { return };
        if let Some(recovery_id) = cluster.active_recovery {
            let holder = self.recoveries.get(&recovery_id);
            let is_held = holder.is_some_and(|recovery| recovery.running() && recovery.cluster == *id);
            assert!(
                is_held,
                "the recovery lock of cluster {id} is held by recovery {recovery_id}, which is not running there"
            );
        }
        if let Some(primary) = &cluster.primary {
            assert!(
                cluster.members.contains_key(primary),
                "primary {primary} of cluster {id} is not a member"
            );
        }
    }
}
