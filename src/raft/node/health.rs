//! Whether this node and its followers hold the log.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use super::Raft;
use crate::catch_up::{BEHIND_MAX, CatchUp};
use crate::gate::RESTORED_TEXT;

impl Raft {
    /// Returns the leader if it is known to have a quorum: this node, or the one whose heartbeats arrive.
    pub fn heard_leader(&self) -> Option<u64> {
        let pace = &self.inner.peers.pace;
        let is_leader = self.leadership().borrow().is_leader;
        match is_leader {
            true => pace.has_quorum().then(|| self.node_id()),
            false => pace.heard_leader(),
        }
    }

    /// Returns whether this node is an older copy, or hears a leader and has long lacked an entry that is committed.
    pub fn is_behind(&self) -> bool {
        self.inner.me.check_not_restored().is_err()
            || self.inner.peers.pace.heard_leader().is_some()
                && self.catch_up().overdue(self.behind_max()).is_some()
    }

    /// Returns why this node is not known to hold the log.
    pub fn doubt_about_log(&self) -> Option<&'static str> {
        if self.inner.me.check_not_restored().is_err() {
            return Some("this node's data directory was restored from an older copy");
        }
        if self.leadership().borrow().is_leader {
            return self.heard_leader().is_none().then_some("this node is the leader, but has no quorum");
        }
        match (self.catch_up().is_current(self.behind_max()), self.heard_leader()) {
            (true, _) => None,
            (false, Some(_)) => Some("this node lacks committed entries of the Raft log"),
            (false, None) => Some("this node hears no leader that has a quorum"),
        }
    }

    /// Returns the members that respond to this node as their leader but do not hold the log, each with the evidence.
    pub fn followers_without_log(&self) -> BTreeMap<u64, String> {
        let leadership = *self.leadership().borrow();
        let evidence = |id: u64| {
            if self.has_lost_entries(id) {
                return Some(RESTORED_TEXT.to_owned());
            }
            let index = self.inner.peers.contact(id).catch_up.overdue(self.behind_max())?;
            Some(format!("responds, but has not stored the committed log entry {index}"))
        };
        let members =
            self.membership().nodes.into_keys().filter(|id| leadership.is_leader && *id != self.node_id());
        members.filter_map(|id| Some((id, evidence(id)?))).collect()
    }

    /// Returns whether a member has lost entries that it acknowledged.
    pub(super) fn has_lost_entries(&self, id: u64) -> bool {
        let (term, contact) = (self.leadership().borrow().term, self.inner.peers.contact(id));
        contact.is_restored || contact.lost.is_some_and(|(lost_in, _)| lost_in == term)
    }

    fn catch_up(&self) -> CatchUp {
        *self.inner.shared.catch_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn behind_max(&self) -> Duration {
        BEHIND_MAX + self.inner.peers.pace.patience()
    }
}
