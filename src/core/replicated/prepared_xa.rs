//! Former MySQL primaries that hold prepared XA transactions.
//!
//! `XA COMMIT` succeeds despite `super_read_only`, and nothing but `offline_mode` keeps applications from sending it.
//! The applier is not affected, so the outcome on the new primary still arrives and ends the transaction. MariaDB
//! refuses the statement under `read_only`.

use serde::{Deserialize, Serialize};

use super::{Ending, Recovery, State, recovery::Waiver};
use crate::structure::{Cluster, rejoin_tasks::RejoinCause};
use quorate_model::server::{Flavor, ServerId};

/// The result of looking for unfinished transactions on a former primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct XaCheck {
    /// The id of the rejoin task or the switchover that made the server a former primary.
    pub demotion: u64,
    /// InnoDB's id of the newest one, while the server is kept offline. A restart keeps these ids, and the transactions
    /// that arrive by replication get higher ones.
    pub held_up_to: Option<u64>,
    /// Whether its fence had switched `offline_mode` on, which the server no longer shows once it is kept offline.
    #[serde(default)]
    pub was_fenced_offline: bool,
}

impl State {
    /// Returns the demotion after which a member has not been checked yet. A switchover has ruled such transactions
    /// out, unless an operator waived that.
    pub(crate) fn unchecked_demotion(&self, cluster: &Cluster, server: &ServerId) -> Option<u64> {
        if cluster.flavor != Flavor::MySql || cluster.primary.as_ref() == Some(server) {
            return None;
        }
        let is_waived = |recovery: &&Recovery| {
            recovery.old_primary.server == *server
                && recovery.ending == Some(Ending::Succeeded)
                && recovery.waived.contains(&Waiver::PreparedXa)
        };
        let task = self.rejoin_task_of(server).filter(|task| task.cause == RejoinCause::Replaced);
        let switchover = self.recoveries_of(&cluster.id).next_back().filter(is_waived);
        let demotion = task.map(|task| task.id).max(switchover.map(|recovery| recovery.id))?;
        self.xa_checks.get(server).is_none_or(|check| check.demotion < demotion).then_some(demotion)
    }

    /// Returns whether a server is kept in `offline_mode` for its prepared transactions.
    pub fn is_offline_for_xa(&self, server: &ServerId) -> bool {
        self.xa_checks.get(server).is_some_and(|check| check.held_up_to.is_some())
    }
}
