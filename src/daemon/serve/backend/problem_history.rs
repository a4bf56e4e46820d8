//! Records on the leader when problems begin and end. It records what `quorate problems` shows there.

use std::{ops::Bound, sync::Arc, time::Duration};

use tokio::{task::coop::consume_budget, time};

use super::{NodeBackend, problems::analysis_view};
use crate::{base::group::SYSTEM_USER, observe::observer::SETTLED_MS};
use quorate_core::{
    analysis::Severity,
    reconcile::problem_history::{Shown, Tracker},
    replicated::{
        Change,
        problems::{ProblemChange, ProblemEvent},
    },
};
use quorate_model::server::ClusterId;

/// The time between two rounds, each of which adds at most one entry to the log.
const INTERVAL: Duration = Duration::from_millis(500);
/// A round ends after this many clusters or changes. The next one continues there.
const CLUSTERS_MAX: usize = 500;
const CHANGES_MAX: usize = 100;

impl NodeBackend {
    /// Keeps the history current while this node is the leader. Never returns.
    pub(crate) async fn record_problems(self: Arc<Self>) {
        let (mut tracker, mut after) = (Tracker::default(), Bound::<ClusterId>::Unbounded);
        loop {
            time::sleep(INTERVAL).await;
            let leadership = self.context.leadership();
            if !leadership.is_leader {
                tracker = Tracker::default();
                continue;
            }
            let due: Vec<ClusterId> = self.raft.read(|state| {
                tracker.retain_known(state);
                let rest = state.clusters.range::<ClusterId, _>((after.as_ref(), Bound::Unbounded));
                let count = state.clusters.len().min(CLUSTERS_MAX);
                rest.chain(&state.clusters).take(count).map(|(id, _)| id.clone()).collect()
            });
            let mut changes = Vec::new();
            for id in due {
                changes.extend(self.problem_changes(&mut tracker, &id));
                after = Bound::Excluded(id);
                if changes.len() >= CHANGES_MAX {
                    break;
                }
                consume_budget().await;
            }
            if !changes.is_empty() {
                self.commit_problems(leadership.term, changes).await;
            }
        }
    }

    fn problem_changes(&self, tracker: &mut Tracker, id: &ClusterId) -> Vec<ProblemChange> {
        // An evaluation plans a failover, so a healthy cluster does not get one in every round.
        let is_healthy =
            self.cached_problems(id).is_some_and(|all| all.iter().all(|it| it.severity == Severity::Info));
        if is_healthy && !self.raft.read(|state| tracker.follows(state, id)) {
            return Vec::new();
        }
        let problems = self.recent_local_problems(id);
        let shown: Vec<Shown<'_>> = problems
            .iter()
            .filter_map(|it| Some((it.server.as_ref()?, it.code, it.severity, it.text.as_str())))
            .collect();
        let Some(snapshot) = self.views.probes(id) else { return Vec::new() };
        self.raft.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let mut view = analysis_view(state, cluster, &snapshot);
            // Until then, the problems that come from readiness are not listed.
            view.recoveries_running |= snapshot.now_ms.saturating_sub(snapshot.shape_since_ms) < SETTLED_MS;
            tracker.changes(state, &view, &shown)
        })
    }

    async fn commit_problems(&self, term: u64, changes: Vec<ProblemChange>) {
        let change = Change::RecordProblems { changes };
        let index = match self.context.group.propose(term, change, SYSTEM_USER, None).await {
            Ok(committed) => committed.index,
            Err(error) => return tracing::info!(%error, "could not record the problems that began or ended"),
        };
        let events: Vec<ProblemEvent> = self.raft.read(|state| {
            state.problem_events().iter().rev().take_while(|event| event.index >= index).cloned().collect()
        });
        for event in events.iter().rev() {
            tracing::warn!(cluster = %event.cluster, server = %event.address, event = event.kind(), "{}", event.text());
        }
    }
}
