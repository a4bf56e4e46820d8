//! Stops what the old primary of a switchover receives from its co-primary.
//!
//! A fence does not stop the applier. If the co-primary has writes of its own, such as a heartbeat, the old primary would
//! go on applying them after the candidate has caught up, and would then be ahead of its new source.

use super::{Context, Effect, PromotionMachine, StepPurpose};
use crate::{plan::preview::channel_from_co_primary, step::Action};
use quorate_model::gtid::GtidSet;

impl PromotionMachine {
    fn channel_from_co_primary(&self, context: &Context<'_>) -> Option<String> {
        let cluster = context.state.clusters.get(&self.recovery.cluster).filter(|_| self.is_switchover())?;
        channel_from_co_primary(cluster, self.recovery.to.as_ref())
    }

    /// Stops the channel before writes pause. If that fails, the switchover goes on, and reports the old primary as left
    /// behind if it is ahead after all.
    pub(super) fn stop_co_primary_channel(
        &mut self,
        timeout_ms: u64,
        context: &Context<'_>,
    ) -> Option<Effect> {
        let (channel, old) = (self.channel_from_co_primary(context)?, self.recovery.old_primary.clone());
        self.touched.insert(old.server.clone());
        let until = GtidSet::empty(old.identity.flavor);
        let actions = [Action::StopReceiver { channel: channel.clone() }, Action::Drain { channel, until }];
        Some(self.run_in_order(StepPurpose::StopCoPrimary, old, actions.map(|it| (it, timeout_ms)).into()))
    }

    /// Returns the action that reverses [`Self::stop_co_primary_channel`].
    pub(super) fn restart_co_primary_channel(&self, context: &Context<'_>) -> Option<Action> {
        let was_stopped = self.resumed || self.touched.contains(&self.recovery.old_primary.server);
        let channel = self.channel_from_co_primary(context).filter(|_| was_stopped)?;
        Some(Action::StartReceiver { channel })
    }
}
