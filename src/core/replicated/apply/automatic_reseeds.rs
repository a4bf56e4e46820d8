//! Applies the commands that record the evidence for an automatic reseed, and that announce one.

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    refusal::Refusal,
    replicated::{
        State,
        reseed::{
            StartReseed,
            automatic::{Automatic, Hold},
        },
    },
    structure::rejoin_tasks::Unconfirmed,
};

impl State {
    pub(super) fn record_unconfirmed(&mut self, evidence: &Unconfirmed) -> Result<Applied, Refusal> {
        let task = self.rejoin_tasks.get(&evidence.task).cloned();
        let task = task.ok_or_else(|| unknown("standing order", &evidence.task.to_string()))?;
        let open: Vec<_> =
            self.rejoin_tasks_of(&task.cluster).map(|task| (task.id, task.target.server.clone())).collect();
        // A reseed replaces the task, and still needs the record.
        let outlasts_task = ApplyRule::EvidenceOutlastsTask.holds_at(self.feature_level);
        let recorded = &mut self.cluster_mut(&task.cluster)?.unconfirmed;
        recorded.retain(|server, earlier| {
            open.iter().any(|(id, of)| *id == earlier.task || outlasts_task && of == server)
        });
        recorded.insert(task.target.server, evidence.clone());
        Ok(Applied::default())
    }

    pub(super) fn start_automatic_reseed(
        &mut self,
        context: &mut Context<'_>,
        start: &StartReseed,
    ) -> Result<Applied, Refusal> {
        let task = self.rejoin_task_of(&start.member.server).ok_or(Hold::Unproven)?;
        let evidence = self.check_automatic_start(task)?.clone();
        if start.options.discard_unsaved || !task.target.identity.matches(&start.member.identity) {
            return Err(Hold::Unproven.into());
        }
        let due_ms = self.log_time_ms.saturating_add(self.policy_of(&start.cluster).auto_reseed_after_ms);
        self.start_reseed(context, start, Some(Automatic { evidence, due_ms }))
    }
}
