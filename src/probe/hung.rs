//! Keeps probes that hang from piling up on a server.
//!
//! A statement that waits for one of the server's mutexes stays there after its client has given up, and
//! `KILL` does not end it. With a full binlog disk the inventory hangs like this. With a full relay log disk
//! on MariaDB every probe does.

use std::time::Duration;

use quorate_session::{Scope, Session, SessionError};

/// The number of hung probes at which probing stops. A single hung probe may be a fault of that session
/// alone.
const HUNG_MAX: usize = 2;
/// The maximum number of ids that are kept. There are more than [`HUNG_MAX`] only if the process list itself
/// hangs.
const REMEMBERED_MAX: usize = 16;

/// Connection ids of one prober's sessions that left a probe unanswered.
#[derive(Debug, Clone, Default)]
pub(super) struct HungProbes(Vec<u32>);

impl HungProbes {
    pub(super) fn add(&mut self, id: u32) {
        if !self.0.contains(&id) && self.0.len() < REMEMBERED_MAX {
            self.0.push(id);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remove(&mut self, ended: &[u32]) {
        self.0.retain(|id| !ended.contains(id));
    }

    /// Returns the ids whose statements have ended, and forgets them. Queries the server only if the answer
    /// changes what [`Self::allow`] returns.
    pub(super) async fn refresh(
        &mut self,
        session: &mut Session,
        wanted: Scope,
        timeout: Duration,
    ) -> Result<Vec<u32>, SessionError> {
        if self.allow(wanted) == Some(wanted) {
            return Ok(Vec::new());
        }
        if session.version().is_binlog_server() {
            // A binlog server has no process list.
            return Ok(std::mem::take(&mut self.0));
        }
        let ids: Vec<String> = self.0.iter().map(u32::to_string).collect();
        // A restarted server gives the same ids to other sessions.
        let sql = format!(
            "SELECT ID AS id FROM information_schema.PROCESSLIST WHERE ID IN ({}) AND COMMAND IN ('Query','Killed') \
             AND TIME>=1 AND USER=SUBSTRING_INDEX(USER(),'@',1)",
            ids.join(",")
        );
        let sets = session.run(&sql, timeout).await?;
        let running: Vec<u32> =
            sets.iter().flat_map(|set| set.rows()).filter_map(|row| row.number("id")).collect();
        let ended: Vec<u32> = self.0.iter().copied().filter(|id| !running.contains(id)).collect();
        self.remove(&ended);
        Ok(ended)
    }

    /// Returns how much of `wanted` may be read, or `None` if no probe may be sent.
    pub(super) fn allow(&self, wanted: Scope) -> Option<Scope> {
        match self.0.len() {
            0 => Some(wanted),
            hung if hung < HUNG_MAX => Some(Scope { inventory: false, ..wanted }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_hung_probe_stops_inventories_and_two_stop_all_probes() {
        let all = Scope { inventory: true, commits: true, transaction_sizes: true };
        let mut hung = HungProbes::default();
        assert_eq!(hung.allow(all), Some(all));
        hung.add(7);
        hung.add(7);
        assert_eq!(hung.allow(all), Some(Scope { inventory: false, ..all }));
        hung.add(8);
        assert_eq!(hung.allow(Scope::default()), None);
        hung.remove(&[7, 8]);
        assert_eq!(hung.allow(all), Some(all));
    }
}
