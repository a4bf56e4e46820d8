//! Whether a cluster takes writes, as this node sees it.

use std::time::Duration;

use super::{NodeBackend, problems::is_large_fleet};
use quorate_core::plan::readiness::assessment::{Assessor, Holdup, Writes};
use quorate_model::{address::Address, server::ClusterId, text::sanitize_text};

const QUERY_TIMEOUT: Duration = Duration::from_millis(400);
const TEXT_MAX: usize = 400;
/// List the sessions whose locks another session waits for: metadata locks, which MariaDB shows only if it is configured
/// to, then row locks on MySQL 8.0 and later, then row locks elsewhere.
const LOCK_HOLDERS: [&str; 3] = [
    "SELECT GROUP_CONCAT(DISTINCT CONCAT(t.PROCESSLIST_ID,' (',t.PROCESSLIST_USER,'@',t.PROCESSLIST_HOST,')') SEPARATOR ', ') \
     FROM performance_schema.metadata_locks l JOIN performance_schema.threads t ON t.THREAD_ID=l.OWNER_THREAD_ID \
     JOIN performance_schema.metadata_locks w ON w.LOCK_STATUS='PENDING' AND w.OBJECT_TYPE=l.OBJECT_TYPE \
     AND w.OBJECT_SCHEMA<=>l.OBJECT_SCHEMA AND w.OBJECT_NAME<=>l.OBJECT_NAME AND w.OWNER_THREAD_ID<>l.OWNER_THREAD_ID \
     WHERE l.LOCK_STATUS='GRANTED' AND t.NAME='thread/sql/one_connection' AND l.OBJECT_TYPE IN ('GLOBAL','COMMIT','TABLE') \
     AND (w.LOCK_TYPE='EXCLUSIVE' \
     OR l.LOCK_TYPE IN ('SHARED','SHARED_READ_ONLY','SHARED_NO_WRITE','SHARED_NO_READ_WRITE','EXCLUSIVE'))",
    "SELECT GROUP_CONCAT(DISTINCT CONCAT(t.PROCESSLIST_ID,' (',t.PROCESSLIST_USER,'@',t.PROCESSLIST_HOST,')') SEPARATOR ', ') \
     FROM performance_schema.data_lock_waits w JOIN performance_schema.threads t ON t.THREAD_ID=w.BLOCKING_THREAD_ID \
     WHERE t.NAME='thread/sql/one_connection'",
    "SELECT GROUP_CONCAT(DISTINCT CONCAT(p.ID,' (',p.USER,'@',p.HOST,')') SEPARATOR ', ') \
     FROM information_schema.INNODB_LOCK_WAITS w JOIN information_schema.INNODB_TRX x ON x.trx_id=w.blocking_trx_id \
     JOIN information_schema.PROCESSLIST p ON p.ID=x.trx_mysql_thread_id WHERE p.USER<>'system user'",
];
/// Counts the SQL threads that wait for a lock.
const WAITING_APPLIERS: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE (USER='system user' OR HOST='') \
    AND (STATE LIKE 'Waiting for%lock' OR STATE IN ('Waiting for table flush','User lock') \
    OR ID IN (SELECT trx_mysql_thread_id FROM information_schema.INNODB_TRX WHERE trx_state='LOCK WAIT'))";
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
                && state
                    .clusters
                    .get(id)
                    .is_some_and(|it| it.active_recovery.is_none() && !it.is_read_only_by_request())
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

    pub(super) async fn read_holdup(&self, server: &Address) -> Holdup {
        let applier_waits = self.read_value(server, WAITING_APPLIERS).await.map(|count| count != "0");
        Holdup { applier_waits, holders: self.describe_lock_holders(server).await }
    }

    async fn read_value(&self, server: &Address, sql: &str) -> Option<String> {
        let row = self.context.within(QUERY_TIMEOUT, self.context.ports.servers.query(server, sql)).await?;
        Some(sanitize_text(&row.ok()?.into_iter().next()??, TEXT_MAX))
    }

    async fn describe_lock_holders(&self, server: &Address) -> Option<String> {
        for query in LOCK_HOLDERS {
            if let Some(holders) = self.read_value(server, query).await {
                return Some(format!("The lock is held by session {holders}"));
            }
        }
        let oldest = self.read_value(server, SUSPECTS).await?;
        Some(format!(
            "The server does not show who holds a lock, so check before you kill one of its oldest sessions: {oldest}"
        ))
    }
}
