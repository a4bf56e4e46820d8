//! Applies the commands that create a rejoin task and advance it: fenced, rejoining, and finally rejoined or
//! quarantined. The log calls a rejoin task an order, and stores the tasks in `State::rejoin_tasks`.

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    mutant::{Mutant, is_injected},
    refusal::{EPOCH, Refusal},
    replicated::{Ending, audit::EventKind, index::RecordKind, state::State},
    structure::{
        Durability, MemberState, Target,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage, quarantine_text},
    },
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Creates a rejoin task for a server, or returns its existing one. It is refused for the primary, during
    /// a recovery, and for a member that is out of service. A member whose identity changed can still be
    /// fenced if it is writable.
    pub(super) fn create_rejoin_task(
        &mut self,
        context: &mut Context<'_>,
        (id, epoch): (&ClusterId, u64),
        server: &ServerId,
        cause: RejoinCause,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        if cluster.epoch != epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: epoch, now: cluster.epoch });
        }
        // In observe mode another tool may be replacing the primary, so a server that becomes writable is
        // left alone.
        if self.is_observed(cluster)
            && let Some(observed) = self.suspension_refusal(cluster)
        {
            return Err(observed);
        }
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
        if cluster.primary.as_ref() == Some(server) {
            return Err(Refusal::Invalid(format!("{} is the primary", member.address)));
        }
        if let Some(existing) = self.rejoin_task_of(server) {
            return Ok(Applied { id: Some(existing.id), ..Applied::default() });
        }
        let may_be_fenced =
            cause == RejoinCause::Writable && matches!(member.state, MemberState::Changed { .. });
        if !member.is_in_service() && !may_be_fenced {
            return Err(Refusal::Invalid(format!("{} is not in service", member.address)));
        }
        let task = RejoinTask {
            id: context.index,
            cluster: id.clone(),
            target: member.target(),
            epoch,
            recovery: self
                .left_behind_by(id, epoch, server)
                .filter(|_| cause != RejoinCause::Writable)
                .unwrap_or(0),
            semi_sync: matches!(cluster.durability, Durability::SemiSync { .. }),
            stage: RejoinTaskStage::Waiting,
            since_ms: self.log_time_ms,
            cause,
        };
        let (address, recovery) = (task.target.address.to_string(), task.recovery_id());
        self.add_rejoin_task(task);
        self.audit(context, EventKind::Ordered, Some(id), Some(address), recovery, why.to_owned());
        Ok(Applied { id: Some(context.index), ..Applied::default() })
    }

    pub(super) fn add_rejoin_task(&mut self, task: RejoinTask) {
        self.indexes.add(RecordKind::RejoinTask, &task.cluster, task.id);
        self.rejoin_tasks.insert(task.id, task);
    }

    pub(super) fn remove_rejoin_tasks(&mut self, cluster: &ClusterId, server: &ServerId) {
        let tasks = self.rejoin_tasks_of(cluster).filter(|task| task.target.server == *server);
        for id in tasks.map(|task| task.id).collect::<Vec<_>>() {
            self.rejoin_tasks.remove(&id);
        }
    }

    /// Calls `update` for each rejoin task of a cluster.
    pub(super) fn update_rejoin_tasks(&mut self, cluster: &ClusterId, update: impl Fn(&mut RejoinTask)) {
        for id in self.rejoin_tasks_of(cluster).map(|task| task.id).collect::<Vec<_>>() {
            self.rejoin_tasks.entry(id).and_modify(&update);
        }
    }

    pub(super) fn advance_rejoin_task(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        stage: &RejoinTaskStage,
    ) -> Result<Applied, Refusal> {
        let Some(task) = self.rejoin_tasks.get_mut(&id) else {
            return Err(unknown("standing order", &id.to_string()));
        };
        let legal = matches!(
            (&task.stage, stage),
            (RejoinTaskStage::Waiting | RejoinTaskStage::Fenced, RejoinTaskStage::Fenced | RejoinTaskStage::Rejoining)
                | (
                    RejoinTaskStage::Waiting | RejoinTaskStage::Fenced | RejoinTaskStage::Rejoining,
                    RejoinTaskStage::Quarantined { .. }
                )
                // `Fenced` is not allowed here: a fence that finishes late would remove the server from the
                // recorded semi-sync replicas while it is being pointed at the primary.
                | (RejoinTaskStage::Rejoining, RejoinTaskStage::Rejoined | RejoinTaskStage::Waiting)
        );
        // A writable replica kept replicating, so making it read-only is all that it needs.
        let legal = legal
            || task.cause == RejoinCause::Writable
                && (&task.stage, stage) == (&RejoinTaskStage::Fenced, &RejoinTaskStage::Rejoined);
        if !legal {
            return Err(Refusal::Invalid(format!(
                "a rejoin task cannot go from {:?} to {stage:?}",
                task.stage
            )));
        }
        if &task.stage == stage {
            return Ok(Applied { id: Some(id), ..Applied::default() });
        }
        // No server is pointed at the primary while a recovery may replace that primary.
        let active_recovery = self.clusters.get(&task.cluster).and_then(|cluster| cluster.active_recovery);
        if let (Some(active_recovery), RejoinTaskStage::Rejoining | RejoinTaskStage::Rejoined) =
            (active_recovery, stage)
        {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: active_recovery });
        }
        task.stage = stage.clone();
        let task = task.clone();
        let has_failed =
            self.recoveries.get(&task.recovery).is_some_and(|r| r.ending == Some(Ending::Failed));
        let is_failed_candidate = task.cause == RejoinCause::Replaced
            && has_failed
            && ApplyRule::UnfinishedPromotions.holds_at(self.feature_level);
        let (kind, mut text) = stage_event(&task, is_failed_candidate);
        let decision = self.recoveries.get(&task.recovery).and_then(|recovery| recovery.decision.as_ref());
        if *stage == RejoinTaskStage::Rejoining && decision.is_some_and(|d| d.special.by_position.is_some()) {
            text =
                format!("{} rejoins if its position is found in the primary's binlogs", task.target.address);
        }
        self.update_member_for_stage(&task, stage);
        if *stage == RejoinTaskStage::Rejoining && !is_injected(Mutant::RejoiningAckerNotListed) {
            self.record_acker(context, &task);
        }
        let address = task.target.address.to_string();
        self.audit(context, kind, Some(&task.cluster), Some(address), task.recovery_id(), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Ends the downtime of a server that has become the primary. A downtime that was set for a replica must
    /// not prevent a later failover of the primary; an operator who wants that sets a new one.
    pub(super) fn end_downtime(&mut self, context: &mut Context<'_>, cluster: &ClusterId, primary: &Target) {
        // The first release kept the downtime, and the same log must produce the same state.
        if !ApplyRule::PromotionEndsDowntime.holds_at(self.feature_level) {
            return;
        }
        if let Some(downtime) = self.downtimes.remove(&primary.server) {
            let text = format!(
                "the downtime (set by {}: {}) ended because {} is now the primary",
                downtime.by, downtime.why, primary.address
            );
            let address = primary.address.to_string();
            self.audit(context, EventKind::Maintenance, Some(cluster), Some(address), None, text);
        }
    }

    /// Resets the tasks of servers that were being pointed at the previous primary, so that they are compared
    /// with the new one.
    pub(super) fn restart_rejoins(&mut self, cluster: &ClusterId) {
        self.update_rejoin_tasks(cluster, |task| {
            if task.stage == RejoinTaskStage::Rejoining {
                task.stage = RejoinTaskStage::Fenced;
            }
        });
    }

    /// Returns the servers that are being pointed at the primary. A list of ackers that was computed earlier
    /// must not drop them.
    pub(super) fn rejoining(&self, cluster: &ClusterId) -> Vec<ServerId> {
        let tasks = self
            .rejoin_tasks_of(cluster)
            .filter(|_| ApplyRule::RejoiningAckersKept.holds_at(self.feature_level));
        let rejoining = tasks.filter(|task| task.stage == RejoinTaskStage::Rejoining);
        rejoining.map(|task| task.target.server.clone()).collect()
    }

    /// Records the server as a semi-sync replica before it is pointed at the primary and can acknowledge
    /// (P6).
    fn record_acker(&mut self, context: &mut Context<'_>, task: &RejoinTask) {
        let Some(cluster) = self.clusters.get(&task.cluster) else { return };
        let durability = cluster.durability.clone().with_ackers([task.target.server.clone()]);
        let id = task.cluster.clone();
        let _ = self.set_durability(context, &id, &durability);
    }

    fn update_member_for_stage(&mut self, task: &RejoinTask, stage: &RejoinTaskStage) {
        if *stage == RejoinTaskStage::Rejoined {
            self.rejoin_tasks.remove(&task.id);
            if let Some(recovery) = self.recoveries.get_mut(&task.recovery) {
                // A server that has rejoined is no longer listed as left behind.
                let was_left = |(server, _): &(ServerId, String)| *server == task.target.server;
                recovery.left_behind.retain(|left| task.cause != RejoinCause::LeftBehind || !was_left(left));
            }
            if task.cause == RejoinCause::Writable {
                return;
            }
        }
        let Some(cluster) = self.clusters.get_mut(&task.cluster) else { return };
        if *stage == RejoinTaskStage::Rejoined {
            // A primary that had lost transactions rejoins a holder only after it has got them back.
            let own = cluster.history_losses.get(&task.target.server).zip(cluster.primary.as_ref());
            match ApplyRule::TrimmedServerAdoptsHistory.holds_at(self.feature_level)
                && own.is_some_and(|(it, to)| it.holders.contains(to))
            {
                true => cluster.adopt_primary_history(&task.target.server),
                false => cluster.join_primary_side(&task.target.server),
            }
        }
        let primary = cluster.primary.clone();
        let Some(member) = cluster.members.get_mut(&task.target.server) else { return };
        match stage {
            RejoinTaskStage::Rejoined => {
                member.state = MemberState::Normal;
                member.source = primary;
                member.channels = 1;
            }
            RejoinTaskStage::Quarantined { errant, why } => {
                member.state = MemberState::Quarantined { errant: errant.clone(), why: why.clone() };
            }
            _ => return,
        }
        cluster.generation += 1;
    }
}

/// Returns the kind and the text of the event for a task's stage. The text says what was done, and not how the server is
/// now: a replica may rejoin with errant transactions of its own, and its applier may fail a moment later.
fn stage_event(task: &RejoinTask, is_failed_candidate: bool) -> (EventKind, String) {
    let role =
        if is_failed_candidate { "the candidate of the failed recovery" } else { task.cause.subject() };
    let address = &task.target.address;
    match &task.stage {
        RejoinTaskStage::Waiting => (
            EventKind::Fenced,
            format!("{address} could not be pointed at the primary; it will be fenced and compared again"),
        ),
        RejoinTaskStage::Fenced => (EventKind::Fenced, format!("{address}, {role}, is fenced (read-only)")),
        RejoinTaskStage::Rejoining => (
            EventKind::Fenced,
            format!("{address} was compared with the primary and is rejoining the cluster"),
        ),
        RejoinTaskStage::Quarantined { errant, why } => (
            EventKind::Quarantined,
            format!("{address}, {role}, is quarantined: it {}", quarantine_text(errant, why)),
        ),
        RejoinTaskStage::Rejoined if task.cause == RejoinCause::Writable => {
            (EventKind::Rejoined, format!("{address} is read-only again, and stays in service"))
        }
        RejoinTaskStage::Rejoined => {
            (EventKind::Rejoined, format!("{address}, {role}, has rejoined the cluster"))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        replicated::{Change, Command, State, apply::Context},
        samples,
        structure::{
            Durability, Suspension,
            rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
        },
    };
    use quorate_model::server::Flavor;

    /// Returns the durability after the rejoin task of server 1 has advanced to `stage`. Server 2 is the
    /// primary.
    fn durability_after(before: Durability, stage: RejoinTaskStage) -> Durability {
        let state = state_after_advancing(before, stage, None);
        state.clusters.into_values().next().expect("one cluster").durability
    }

    fn state_after_advancing(
        before: Durability,
        stage: RejoinTaskStage,
        active_recovery: Option<u64>,
    ) -> State {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.primary = Some(samples::id(2));
        cluster.durability = before;
        cluster.active_recovery = active_recovery;
        let id = cluster.id.clone();
        let mut state = samples::state();
        state.clusters.insert(id.clone(), cluster);
        let task = RejoinTask {
            id: 7,
            cluster: id.clone(),
            target: samples::member(Flavor::MySql, 1).target(),
            epoch: 1,
            recovery: 6,
            semi_sync: true,
            stage: RejoinTaskStage::Fenced,
            since_ms: 0,
            cause: RejoinCause::Replaced,
        };
        state.rejoin_tasks.insert(7, task);
        advance(&mut state, 9, stage);
        state
    }

    fn advance(state: &mut State, index: u64, stage: RejoinTaskStage) {
        state.apply_entry(index, &command(Change::AdvanceRejoinTask { task: 7, stage }));
    }

    fn command(change: Change) -> Command {
        Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change }
    }

    /// A replica in downtime can be promoted as a last resort. If the downtime remained, its failure would
    /// not start a failover.
    #[test]
    fn a_promotion_ends_the_downtime_from_level_2_on() {
        for (level, downtimes_left) in [(1, 1), (2, 0)] {
            let mut state = State { feature_level: level, ..samples::state() };
            let downtime = Suspension { by: "anna".into(), why: "new disks".into(), until_ms: u64::MAX };
            state.downtimes.insert(samples::id(2), downtime);
            let tick = command(Change::Tick);
            let mut context = Context { index: 9, command: &tick, part: 0 };
            let primary = samples::member(Flavor::MySql, 2).target();
            state.end_downtime(&mut context, &samples::cluster(Flavor::MySql, 2).id, &primary);
            assert_eq!(
                (state.downtimes.len(), state.audit.len()),
                (downtimes_left, 1 - downtimes_left),
                "level {level}"
            );
        }
    }

    /// Regression test for simulation seed 7038708. A fence finished late and moved the task back to `Fenced`
    /// during the rejoin. The server was removed from the recorded semi-sync replicas, and then acknowledged
    /// rows that no other server had.
    #[test]
    fn a_late_fence_does_not_move_a_rejoining_task_back() {
        let mut state = state_after_advancing(Durability::Async, RejoinTaskStage::Rejoining, None);
        for (index, stage, expected) in [
            (10, RejoinTaskStage::Fenced, RejoinTaskStage::Rejoining),
            (11, RejoinTaskStage::Waiting, RejoinTaskStage::Waiting),
            (12, RejoinTaskStage::Fenced, RejoinTaskStage::Fenced),
        ] {
            advance(&mut state, index, stage);
            assert_eq!(state.rejoin_tasks[&7].stage, expected, "{index}");
        }
    }

    /// The recovery may replace the primary at any time.
    #[test]
    fn no_server_rejoins_during_a_recovery() {
        for (active_recovery, expected) in
            [(None, RejoinTaskStage::Rejoining), (Some(5), RejoinTaskStage::Fenced)]
        {
            let state = state_after_advancing(Durability::Async, RejoinTaskStage::Rejoining, active_recovery);
            assert_eq!(state.rejoin_tasks[&7].stage, expected, "{active_recovery:?}");
        }
    }

    /// The server can acknowledge as soon as it is pointed at the primary (simulation seed 113126).
    #[test]
    fn a_rejoining_server_is_recorded_as_an_acker_first() {
        let semi = |ackers: &[u32]| Durability::SemiSync {
            acks: 1,
            ackers: ackers.iter().map(|n| samples::id(*n)).collect(),
        };
        assert_eq!(durability_after(semi(&[3]), RejoinTaskStage::Rejoining), semi(&[1, 3]));
        let quarantined = RejoinTaskStage::Quarantined { errant: "x:1".into(), why: "t".into() };
        assert_eq!(durability_after(semi(&[3]), quarantined), semi(&[3]));
        assert_eq!(durability_after(Durability::Async, RejoinTaskStage::Rejoining), Durability::Async);
    }
}
