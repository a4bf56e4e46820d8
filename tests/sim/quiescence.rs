//! Detects that a healed run is quiescent, so that it can end early. Only heartbeats, probes, markers and client
//! writes would follow.
//!
//! A run is quiescent if nothing but acknowledged writes has happened for ten seconds, no rejoin task or
//! canary restart is pending, and the strict convergence check passes. Otherwise it runs to its scheduled
//! end.

use quorate_core::{
    step::{Action, ServerCommand},
    structure::rejoin_tasks::RejoinTaskStage,
};

use super::{
    check::{converges, desired_state},
    trace::Event,
    world::World,
};

/// Required quiet period. It is at least as long as any automatic retry: packets are retransmitted after 1.6
/// s, steps are retried after 2 s, and nodes poll each other every 10 s.
const QUIET_MS: u64 = 10_000;
/// A client write must have been acknowledged within this time.
const RECENT_WRITE_MS: u64 = 2_000;

impl World {
    /// Records the time of any event that does not occur in a quiescent run.
    pub fn record_activity(&mut self, event: &Event) {
        let is_routine = match event {
            Event::Acknowledged { .. } | Event::Compared { .. } => true,
            Event::StepBegan { step, .. } | Event::StepEnded { step, .. } => {
                matches!(step.action, Action::Tend(ServerCommand::Mark { .. }))
            }
            // These are part of every marker's step. Any other step also has a beginning and an end.
            Event::Opening { .. } | Event::Sent { .. } => self.group.state.policy.binlog_marks_ms > 0,
            _ => false,
        };
        if !is_routine {
            self.last_activity_at = self.now;
        }
    }

    pub fn is_quiescent(&self) -> bool {
        let state = &self.group.state;
        let waits = |stage: &RejoinTaskStage| !matches!(stage, RejoinTaskStage::Quarantined { .. });
        self.now >= self.last_activity_at + QUIET_MS
            && !state.rejoin_tasks.values().any(|order| waits(&order.stage))
            && state.clusters.values().all(|cluster| cluster.canary.as_ref().is_none_or(|w| w.settled))
            && state.drains.values().all(|drain| !drain.is_running())
            && state.drills.running.is_empty()
            && state.running_reseeds().next().is_none()
            && converges::check_strictly(self, RECENT_WRITE_MS).is_ok()
            && desired_state::check_semi_sync_restored(self).is_ok()
    }
}
