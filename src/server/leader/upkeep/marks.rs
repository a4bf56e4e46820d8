//! Marks in the binlogs of primaries whose replicas have no GTID, where policy asks for them: by those a replica finds its place below
//! another source.

use std::{sync::PoisonError, time::Duration};

use super::Pass;
use crate::{
    core::{
        operation::warrant::Warrant,
        step::{Action, Chore, Step},
        structure::{Cluster, Member},
    },
    server::{driver::Driver, observer::Seen},
};

/// Bound of writing one.
const WITHIN: Duration = Duration::from_secs(2);

impl Pass {
    /// Writes one where it is due. The cluster's record allows it, as a read barrier confirms.
    pub(super) async fn write_mark(&self, cluster: &Cluster, primary: &Member, seen: &Seen) {
        let every_ms = self.tools.read(|state| state.policy.binlog_marks_ms);
        let by_position = seen.observations.values().filter_map(|seen| seen.facts.as_ref());
        let by_position = by_position.flat_map(|facts| &facts.channels).any(|channel| !channel.by_gtid);
        if every_ms == 0 || !by_position || !self.is_mark_due(cluster, every_ms) {
            return;
        }
        let driver =
            Driver::new(&self.tools, self.term, Warrant::Primary(cluster.id.clone(), primary.server.clone()));
        let name = self.tools.ports.host.unique().replace('-', "");
        let step = Step::new(primary.target(), Action::Tend(Chore::Mark { name }));
        let Ok(end) = driver.step(step, WITHIN).await else { return };
        if !end.is_done() {
            tracing::info!(cluster = %cluster.id, %end, "no mark was written into its binlog");
        }
    }

    fn is_mark_due(&self, cluster: &Cluster, every_ms: u64) -> bool {
        let now_ms = self.tools.now_ms();
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let due = written.get(&cluster.id).is_none_or(|at| now_ms.saturating_sub(*at) >= every_ms);
        if due {
            written.insert(cluster.id.clone(), now_ms);
        }
        due
    }
}
