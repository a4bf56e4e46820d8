//! Removes what has expired in log time, and trims the histories to the limits in policy.

use super::Context;
use crate::{
    migrate::ApplyRule,
    replicated::{Ending, EventKind, Recovery, State, state::Cooldown},
    structure::Cluster,
};
use quorate_model::server::ClusterId;

/// How long a cooldown that was lifted early is kept: 30 days.
const LIFTED_KEPT_MS: u64 = 30 * 86_400_000;

impl State {
    /// Removes everything that has expired in log time.
    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        let now = self.log_time_ms;
        let due = self.clusters_with_expiries();
        let cooldowns = due.iter().flat_map(|id| self.cooldowns_of(id));
        let mut expired: Vec<(u64, ClusterId)> = cooldowns
            .filter(|cooldown| cooldown.lifted.is_none() && cooldown.until_ms <= now)
            .map(|cooldown| (cooldown.recovery, cooldown.cluster.clone()))
            .collect();
        expired.sort();
        for (recovery, cluster) in expired {
            self.cooldowns.remove(&recovery);
            let text = format!("the cooldown after recovery {recovery} has expired");
            self.audit(context, EventKind::Unblocked, Some(&cluster), None, Some(recovery), text);
        }
        due.iter().for_each(|id| self.expire_suspensions(id));
        if self.indexes.take_stale_locks() {
            let mut locks = std::mem::take(&mut self.locks);
            locks.retain(|server, _| self.cluster_of(server).is_some());
            self.locks = locks;
        }
        let window = self.policy.breaker_window_ms;
        while self.starts.front().is_some_and(|start| start.saturating_add(window) <= now) {
            self.starts.pop_front();
        }
        let kept_ms = self.outage_kept_ms();
        self.outages.retain(|_, outage| outage.confirmed_ms.saturating_add(kept_ms) > now);
    }

    /// Removes a cluster's expired maintenance window, and its members' expired downtimes, locks and rules.
    fn expire_suspensions(&mut self, id: &ClusterId) {
        let now = self.log_time_ms;
        self.indexes.touch(id);
        if self.maintenance.get(id).is_some_and(|window| window.until_ms <= now) {
            self.maintenance.remove(id);
        }
        for server in self.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.keys()) {
            if self.downtimes.get(server).is_some_and(|downtime| downtime.until_ms <= now) {
                self.downtimes.remove(server);
            }
            if self.locks.get(server).is_some_and(|lock| lock.pause.until_ms <= now) {
                self.locks.remove(server);
            }
            if self.rules.get(server).is_some_and(|rule| rule.until_ms.is_some_and(|until| until <= now)) {
                self.rules.remove(server);
            }
        }
    }

    /// Trims the audit log and the other histories. Returns whether a cluster has lost a record.
    pub(super) fn trim(&mut self) -> bool {
        while self.audit.len() as u64 > self.policy.audit_keep {
            self.audit.pop_front();
        }
        let problem_events = &mut self.problem_history.events;
        problem_events.drain(..problem_events.len().saturating_sub(self.policy.audit_keep as usize));
        let count = |state: &Self| state.operations.len() + state.recoveries.len() + state.cooldowns.len();
        let (before, keep) = (count(self), self.policy.recoveries_keep as usize);
        self.trim_operations(keep);
        self.trim_recoveries(keep);
        self.trim_lifted_cooldowns();
        count(self) < before
    }

    /// Removes the oldest finished operations beyond `keep`.
    fn trim_operations(&mut self, keep: usize) {
        let surplus = self.operations.len().saturating_sub(keep);
        let ended = self.operations.values().filter(|operation| operation.status.ended());
        let gone: Vec<u64> = ended.map(|operation| operation.id).take(surplus).collect();
        for operation in gone.iter().filter_map(|id| self.operations.remove(id)) {
            self.indexes.touch(&operation.cluster);
        }
    }

    /// Removes the oldest recoveries beyond `keep` that are no longer needed. From [`FLEET_LEVEL`] on, the
    /// newest `keep` always stay, however many older ones a mass failover has left in use.
    fn trim_recoveries(&mut self, keep: usize) {
        if self.recoveries.len() <= keep {
            return;
        }
        let last = match ApplyRule::RetentionByCluster.holds_at(self.feature_level) {
            true => self.recoveries.keys().nth_back(keep).copied().unwrap_or(0),
            false => u64::MAX,
        };
        let mut checked = None;
        while self.recoveries.len() > keep
            && let Some(id) = self.next_trim_candidate(checked).filter(|id| *id <= last)
        {
            checked = Some(id);
            self.indexes.drop_trim_candidate(id);
            if self.recoveries.get(&id).is_some_and(|recovery| !self.is_needed(recovery))
                && let Some(recovery) = self.recoveries.remove(&id)
            {
                self.cooldowns.remove(&id);
                self.recovery_notes.remove(&id);
                self.indexes.touch(&recovery.cluster);
            }
        }
    }

    /// Returns whether a recovery's record must stay. Repairs, hooks and the next recovery read the last one
    /// that ended in a cluster. One that has failed under the current primary says who may have later writes.
    fn is_needed(&self, recovery: &Recovery) -> bool {
        let cooldown = self.cooldowns.get(&recovery.id);
        if !ApplyRule::RetentionByCluster.holds_at(self.feature_level) {
            return recovery.running() || cooldown.is_some();
        }
        let last_ended = self.recoveries_of(&recovery.cluster).rfind(|other| !other.running());
        let has_failed_in_epoch =
            |cluster: &Cluster| recovery.ending == Some(Ending::Failed) && recovery.epoch == cluster.epoch;
        let is_last = last_ended.is_some_and(|last| last.id == recovery.id);
        recovery.running()
            || cooldown.is_some_and(|cooldown| cooldown.lifted.is_none())
            || is_last && self.clusters.contains_key(&recovery.cluster)
            || ApplyRule::UnfinishedPromotions.holds_at(self.feature_level)
                && self.clusters.get(&recovery.cluster).is_some_and(has_failed_in_epoch)
    }

    fn trim_lifted_cooldowns(&mut self) {
        let horizon = self.log_time_ms.saturating_sub(LIFTED_KEPT_MS);
        if !self.indexes.may_have_lift_before(horizon) {
            return;
        }
        let lifted_at = |cooldown: &Cooldown| cooldown.lifted.as_ref().map(|(_, _, at_ms)| *at_ms);
        self.cooldowns.retain(|_, cooldown| {
            let is_kept = lifted_at(cooldown).is_none_or(|at_ms| at_ms >= horizon);
            if !is_kept {
                self.indexes.touch(&cooldown.cluster);
            }
            is_kept
        });
        let oldest = self.cooldowns.values().filter_map(lifted_at).min();
        self.indexes.set_oldest_lift(oldest.unwrap_or(self.log_time_ms));
    }
}
