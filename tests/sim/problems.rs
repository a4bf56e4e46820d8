//! What `quorate problems` would show. The simulated operator acts only on this, and checkers compare it with the truth.

use quorate_core::analysis::{
    Severity, members,
    problem::{Problem, View},
};

use super::world::World;

impl World {
    /// Returns the problems that the leader sees in the run's cluster.
    pub fn shown_problems(&self) -> Vec<Problem> {
        let state = &self.group.state;
        let actors =
            self.leader().and_then(|leader| self.nodes.get(&leader)?.process.as_ref()?.actors.as_ref());
        let Some((actors, cluster)) = actors.zip(state.clusters.values().next()) else { return Vec::new() };
        let Some(published) = actors.observer.views().get(&cluster.id) else { return Vec::new() };
        let view = View {
            cluster,
            observations: &published.seen.observations,
            policy: state.policy_of(&cluster.id),
            downtimes: &state.downtimes,
            rejoin_tasks: &state.rejoin_tasks,
            now_ms: published.seen.now_ms,
            urgent_round_done_ms: None,
            recoveries_running: cluster.active_recovery.is_some() || published.seen.settles,
            moving: &published.seen.moving,
        };
        [published.problems.clone(), members::problems(&view, None)].concat()
    }

    pub fn shows_critical_problem(&self) -> bool {
        self.shown_problems().iter().any(|problem| problem.severity == Severity::Critical)
    }
}
