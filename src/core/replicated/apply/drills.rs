//! Applies the start, the phases and the end of a drill.

use super::{Applied, Context, members::unknown};
use crate::{
    analysis::Class,
    migrate::ApplyRule,
    refusal::{EPOCH, Refusal},
    replicated::{
        audit::EventKind,
        drill::{
            DRILLS_KEPT, Drill, DrillChange, DrillEnd, DrillPhase, DrillStart, DrillVerdict, PhaseResult,
            RunningDrill,
        },
        recovery::RecoveryKind,
        state::State,
    },
    structure::{Cluster, Switch},
};
use quorate_model::server::ClusterId;

impl State {
    /// Returns the refusal if other work is running in the cluster, or if automatic failovers are suspended
    /// there. A drill would disturb the former, and has no safety net during the latter.
    pub fn drill_refusal(&self, cluster: &Cluster) -> Option<Refusal> {
        let running = self.drills.running.get(&cluster.id);
        running
            .map(|running| Refusal::RecoveryLockHeld { what: "drill".into(), id: running.record.id })
            .or_else(|| self.recovery_lock_refusal(cluster, RecoveryKind::Switchover))
            .or_else(|| self.start_lock_refusal(cluster, RecoveryKind::Switchover))
            .or_else(|| self.drill_suspension(cluster))
            .or_else(|| self.block_refusal(cluster, Class::Primary))
    }

    /// Returns the suspension that refuses or stops a drill. Observe mode is none, because a drill is how an
    /// operator gains the trust to leave that mode.
    pub(crate) fn drill_suspension(&self, cluster: &Cluster) -> Option<Refusal> {
        let allows = |switch: &Switch| {
            switch.enabled || switch.observe && ApplyRule::DrillsWhileObserving.holds_at(self.feature_level)
        };
        self.suspension_refusal_unless(cluster, allows)
    }

    pub(super) fn record_drill(
        &mut self,
        context: &mut Context<'_>,
        cluster: &ClusterId,
        change: &DrillChange,
    ) -> Result<Applied, Refusal> {
        match change {
            DrillChange::Start(start) => self.start_drill(context, cluster, start)?,
            DrillChange::Resume { drill } => {
                self.running_drill_mut(cluster, *drill)?.resumed_wall_ms = context.command.wall_ms;
            }
            DrillChange::EndPhase { drill, result } => {
                let phases = &mut self.running_drill_mut(cluster, *drill)?.record.phases;
                if phases.last().is_none_or(|last| last.phase < result.phase) {
                    phases.push(result.clone());
                }
            }
            DrillChange::Finish { drill, verdict } => self.finish_drill(context, cluster, *drill, verdict)?,
        }
        Ok(Applied::default())
    }

    fn start_drill(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        start: &DrillStart,
    ) -> Result<(), Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if let Some(refusal) = self.drill_refusal(cluster) {
            return Err(refusal);
        }
        if cluster.epoch != start.epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: start.epoch, now: cluster.epoch });
        }
        let primary = cluster.primary_member().ok_or_else(|| unknown("primary", cluster.name()))?;
        let temporary = cluster.members.get(&start.temporary_primary);
        let temporary = temporary.ok_or_else(|| unknown("server", &start.temporary_primary.0))?;
        let record = Drill {
            id: context.index,
            by: context.command.by.clone(),
            primary: primary.address.to_string(),
            temporary_primary: temporary.address.to_string(),
            started_ms: self.log_time_ms,
            started_wall_ms: context.command.wall_ms,
            phases: vec![PhaseResult::new(DrillPhase::Check, start.check_ms, None)],
            end: None,
        };
        let text = format!(
            "drill {} started: switching over from {} to {} and back",
            record.id, record.primary, record.temporary_primary
        );
        let members = cluster.members.values();
        let running = RunningDrill {
            record,
            start: start.clone(),
            primary: primary.server.clone(),
            sources: members
                .filter_map(|member| Some((member.server.clone(), member.source.clone()?)))
                .collect(),
            durability: cluster.durability.clone(),
            resumed_wall_ms: context.command.wall_ms,
        };
        self.drills.running.insert(id.clone(), running);
        self.audit(context, EventKind::Maintenance, Some(id), None, None, text);
        Ok(())
    }

    fn finish_drill(
        &mut self,
        context: &mut Context<'_>,
        cluster: &ClusterId,
        id: u64,
        verdict: &DrillVerdict,
    ) -> Result<(), Refusal> {
        let mut record = self.running_drill_mut(cluster, id)?.record.clone();
        self.drills.running.remove(cluster);
        let primary = self.clusters.get(cluster).and_then(Cluster::primary_member);
        let primary = primary.map(|member| member.address.to_string()).unwrap_or_default();
        let (kind, mut text) = match &verdict.failure {
            None => (EventKind::Maintenance, format!("drill {id} passed")),
            Some(why) => (EventKind::Alert, format!("drill {id} failed: {why}; the primary is {primary}")),
        };
        if !verdict.restore_commands.is_empty() {
            text += &format!("; to restore the topology, run `{}`", verdict.restore_commands.join("` and `"));
        }
        record.end = Some(DrillEnd { verdict: verdict.clone(), primary, at_ms: self.log_time_ms });
        let history = self.drills.finished.entry(cluster.clone()).or_default();
        if verdict.failure.is_none() {
            history.last_passed_wall_ms = Some(context.command.wall_ms);
        }
        history.drills.push_back(record);
        if history.drills.len() > DRILLS_KEPT {
            history.drills.pop_front();
        }
        self.audit(context, kind, Some(cluster), None, None, text);
        Ok(())
    }

    fn running_drill_mut(&mut self, cluster: &ClusterId, id: u64) -> Result<&mut RunningDrill, Refusal> {
        let running = self.drills.running.get_mut(cluster).filter(|running| running.record.id == id);
        running.ok_or_else(|| unknown("running drill", &id.to_string()))
    }
}
