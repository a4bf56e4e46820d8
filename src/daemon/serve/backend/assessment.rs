//! Whether a cluster takes writes, as this node sees it.

use std::time::Duration;

use super::{NodeBackend, problems::is_large_fleet};
use quorate_core::plan::readiness::assessment::{Assessor, Writes};
use quorate_model::{address::Address, server::ClusterId, text::sanitize_text};

const QUERY_TIMEOUT: Duration = Duration::from_millis(400);
const TEXT_MAX: usize = 400;
/// Lists the sessions whose metadata locks block writers. MariaDB shows those only if it is configured to.
const LOCK_HOLDERS: &str = "SELECT GROUP_CONCAT(DISTINCT CONCAT(t.PROCESSLIST_ID,' (',t.PROCESSLIST_USER,'@',t.PROCESSLIST_HOST,')') \
    SEPARATOR ', ') FROM performance_schema.metadata_locks l JOIN performance_schema.threads t ON t.THREAD_ID=l.OWNER_THREAD_ID \
    WHERE l.LOCK_STATUS='GRANTED' AND t.NAME='thread/sql/one_connection' AND l.OBJECT_TYPE IN ('GLOBAL','COMMIT','TABLE') \
    AND l.LOCK_TYPE IN ('SHARED','SHARED_READ_ONLY','SHARED_NO_WRITE','SHARED_NO_READ_WRITE','EXCLUSIVE')";
/// Lists the clients that wait for no lock themselves, those with the oldest statement first.
const SUSPECTS: &str = "SELECT GROUP_CONCAT(CONCAT(ID,' (',USER,'@',HOST,', ',COMMAND,' for ',TIME,' s)') ORDER BY TIME DESC SEPARATOR ', ') \
    FROM (SELECT * FROM information_schema.PROCESSLIST WHERE COMMAND IN ('Query','Sleep','Execute') \
    AND USER NOT IN ('system user',SUBSTRING_INDEX(CURRENT_USER(),'@',1)) AND COALESCE(STATE,'') NOT LIKE 'Waiting for%lock' \
    ORDER BY TIME DESC LIMIT 3) p";

impl NodeBackend {
    pub(super) fn assess(&self, id: &ClusterId, wall_ms: u64) -> Writes {
        // In a large fleet, a cluster without a recovery and without any problem needs no second evaluation.
        let is_at_rest = self.raft.read(|state| {
            is_large_fleet(state)
                && state.clusters.get(id).is_some_and(|it| it.slot.is_none() && !it.is_read_only_by_request())
        });
        if is_at_rest && self.cached_problems(id).is_some_and(|problems| problems.is_empty()) {
            return Writes::Working;
        }
        let (probes, node, has_leader) =
            (self.local_probes(id), self.raft.node_id(), self.raft.heard_leader().is_some());
        self.raft.read(|state| match state.clusters.get(id) {
            Some(cluster) => Assessor { state, cluster, probes: &probes, node, has_leader, wall_ms }.writes(),
            None => Writes::Unknown("the cluster has been forgotten".into()),
        })
    }

    pub(super) async fn describe_lock_holders(&self, server: &Address) -> Option<String> {
        let sessions = async |sql| {
            let row =
                self.context.within(QUERY_TIMEOUT, self.context.ports.servers.query(server, sql)).await?;
            Some(sanitize_text(&row.ok()?.into_iter().next()??, TEXT_MAX))
        };
        Some(match sessions(LOCK_HOLDERS).await {
            Some(holders) => format!("A lock there is held by session {holders}"),
            None => format!("If a lock is the cause, suspect session {}", sessions(SUSPECTS).await?),
        })
    }
}
