//! Stops what the old primary of a switchover receives from its co-primary.
//!
//! A fence does not stop the applier. If the co-primary has writes of its own, such as a heartbeat, the old primary would
//! go on applying them after the candidate has caught up, and would then be ahead of its new source.

use super::{Context, Effect, PromotionMachine, Stage, StepPurpose};
use crate::{
    plan::preview::channel_from_co_primary,
    step::{Action, StepEnd},
};
use quorate_model::{facts::Receiver, gtid::GtidSet};

impl PromotionMachine {
    fn channel_from_co_primary(&self, context: &Context<'_>) -> Option<String> {
        let cluster = context.state.clusters.get(&self.recovery.cluster).filter(|_| self.is_switchover())?;
        channel_from_co_primary(cluster, self.recovery.to.as_ref())
    }

    /// Reads the old primary if it has such a channel.
    pub(super) fn read_co_primary_channel(&mut self, context: &Context<'_>) -> Option<Effect> {
        self.channel_from_co_primary(context)?;
        let (old, timeout_ms) = (self.recovery.old_primary.clone(), self.switchover_read_ms());
        Some(self.run(StepPurpose::StopCoPrimary, old, Action::ReadFacts, timeout_ms))
    }

    /// Stops the channel before writes pause, unless an operator has stopped one of its threads (P17). If a step fails,
    /// the switchover goes on, and reports the old primary as left behind if it is ahead after all.
    pub(super) fn on_co_primary_step_ended(&mut self, end: &StepEnd, context: &Context<'_>) -> Vec<Effect> {
        let is_running = |name: &String| {
            let channel = end.facts().and_then(|facts| facts.channel(name));
            channel.is_some_and(|channel| channel.receiver != Receiver::Stopped && channel.applier_running)
        };
        let is_due = self.stage == Stage::Fence && !self.switchover.stopped_co_primary_channel;
        let Some(channel) = self.channel_from_co_primary(context).filter(|name| is_due && is_running(name))
        else {
            return self.maybe_decide(context);
        };
        let (old, timeout_ms) = (self.recovery.old_primary.clone(), self.switchover_read_ms());
        self.switchover.stopped_co_primary_channel = true;
        self.touched.insert(old.server.clone());
        let until = GtidSet::empty(old.identity.flavor);
        let actions = [Action::StopReceiver { channel: channel.clone() }, Action::Drain { channel, until }];
        vec![self.run_in_order(StepPurpose::StopCoPrimary, old, actions.map(|it| (it, timeout_ms)).into())]
    }

    /// Returns the action that starts the channel again in a rollback. A new leader assumes that it was stopped.
    pub(super) fn restart_co_primary_channel(&self, context: &Context<'_>) -> Option<Action> {
        let was_stopped = self.resumed || self.switchover.stopped_co_primary_channel;
        let channel = self.channel_from_co_primary(context).filter(|_| was_stopped)?;
        Some(Action::StartReceiver { channel })
    }
}
