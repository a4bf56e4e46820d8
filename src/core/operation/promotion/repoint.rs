//! The stage `Repoint`, which points the other replicas at the new primary.

use std::collections::BTreeSet;

use super::stages::{POINT_TIMEOUT_MS, SHORT_TIMEOUT_MS};
use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose},
    plan::choose::ahead,
    replicated::recovery::{Decision, Revoked},
    step::{Action, StepEnd},
};
use quorate_model::server::ServerId;

impl PromotionMachine {
    pub(super) fn start_repoint(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Repoint, context.now_ms);
        let decision = self.current_decision();
        let done: BTreeSet<ServerId> = self.repoint.repointed.clone();
        self.left_behind.extend(decision.special.left_alone.iter().cloned());
        let mut effects = Vec::new();
        for sibling in decision.siblings.iter().filter(|s| !done.contains(&s.target.server)) {
            match self.by_position().is_some() && sibling.target.server == self.recovery.old_primary.server {
                true => self.repoint.last = Some(sibling.clone()),
                false => effects.extend(self.read_or_repoint(&decision, sibling)),
            }
        }
        // Whether a channel that an operator has left behind may be removed is for the reconciler to check.
        self.repoint.old_channel_removed |= self.recovery.is_declared();
        if !self.repoint.old_channel_removed {
            let action = self.detach_action();
            effects.push(self.run(
                StepPurpose::RemoveOldChannel,
                decision.candidate,
                action,
                SHORT_TIMEOUT_MS,
            ));
        }
        if effects.is_empty() {
            return self.maybe_finish_repoint(context);
        }
        effects
    }

    fn read_or_repoint(&mut self, decision: &Decision, sibling: &Revoked) -> Option<Effect> {
        // A replica that this node has not read may be ahead of the new primary.
        let is_unread = !self.is_switchover() && !self.inputs.facts.contains_key(&sibling.target.server);
        match is_unread || self.is_leaking_fence(&sibling.target.server) {
            true => Some(self.run(
                StepPurpose::Repoint,
                sibling.target.clone(),
                Action::ReadFacts,
                SHORT_TIMEOUT_MS,
            )),
            false => self.repoint_unless_ahead(decision, sibling),
        }
    }

    /// Starts to point a replica at the new primary. A replica that is ahead of it is left behind instead,
    /// and gets a rejoin task that compares it with the primary and quarantines it.
    fn repoint_unless_ahead(&mut self, decision: &Decision, sibling: &Revoked) -> Option<Effect> {
        let server = &sibling.target.server;
        let facts = self.inputs.facts.get(server).filter(|_| !self.is_switchover());
        if let Some(ahead) =
            facts.and_then(|facts| ahead::transactions(&self.recovery.old_primary, decision, facts))
        {
            self.left_behind
                .insert(server.clone(), format!("it has transactions that the new primary lacks ({ahead})"));
            let seconds = decision.special.delay_to_restore(server)?;
            let restore = Action::RestoreDelay { channel: sibling.channel.clone(), seconds };
            return Some(self.run(StepPurpose::Repoint, sibling.target.clone(), restore, SHORT_TIMEOUT_MS));
        }
        Some(match self.recovery.semi_sync.is_some() && self.was_source(server) {
            true => self.run(
                StepPurpose::Repoint,
                sibling.target.clone(),
                Action::DisableSemiSyncSource,
                SHORT_TIMEOUT_MS,
            ),
            false => self.repoint_step(decision, sibling),
        })
    }

    /// Handles the second attempt to remove the new primary's stopped channel from the old primary. A
    /// backup's lock can block the first attempt, in `Commit`.
    pub(super) fn on_old_channel_removal_ended(
        &mut self,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        self.repoint.old_channel_removed = end.facts().is_some_and(|facts| facts.channels.is_empty());
        self.maybe_finish_repoint(context)
    }

    fn is_leaking_fence(&self, server: &ServerId) -> bool {
        *server == self.recovery.old_primary.server && self.fence_can_leak()
    }

    pub(super) fn maybe_finish_repoint(&mut self, context: &Context<'_>) -> Vec<Effect> {
        match self.repoint.awaits_commit
            || self.is_running(StepPurpose::Repoint)
            || self.is_running(StepPurpose::RemoveOldChannel)
        {
            true => Vec::new(),
            false => {
                let last = self.repoint.last.take();
                let step = last.and_then(|old| self.read_or_repoint(&self.current_decision(), &old));
                step.map_or_else(|| self.finish_succeeded(context), |step| vec![step])
            }
        }
    }

    /// Returns whether `server` is the old primary or a rejected candidate. Either may be enabled as a
    /// semi-sync source, which must be disabled before it is repointed.
    fn was_source(&self, server: &ServerId) -> bool {
        server == &self.recovery.old_primary.server
            || self.recovery.passed_over.iter().any(|passed| &passed.server == server)
    }

    fn repoint_step(&mut self, decision: &Decision, sibling: &Revoked) -> Effect {
        let old = sibling.target.server == self.recovery.old_primary.server;
        let replica_side = decision.replica_side_of(&sibling.target.server);
        // A former MariaDB primary has no `gtid_slave_pos`, or a stale one, so it resumes from the end of its
        // own binlog.
        let position = old.then(|| decision.must_hold.position().to_string());
        let channel = sibling.channel.clone();
        let action = self.point_at(&decision.candidate, &channel, replica_side, position);
        let actions =
            decision.preparatory_actions(&sibling.target.server, &channel).into_iter().chain([action]);
        // Repairs wait for the end of the recovery, so a replica that has failed as an acker gets only a short second
        // attempt. If that fails too, its rejoin task goes on trying.
        let has_failed = self.setbacks.failed_ackers.contains(&sibling.target.server);
        let timeout_ms = if has_failed { SHORT_TIMEOUT_MS } else { POINT_TIMEOUT_MS };
        self.run_in_order(
            StepPurpose::Repoint,
            sibling.target.clone(),
            actions.map(|action| (action, timeout_ms)).collect(),
        )
    }

    pub(super) fn on_repoint_step_ended(
        &mut self,
        server: &ServerId,
        action: &Action,
        end: StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let of_old_primary = end.facts().filter(|_| self.is_leaking_fence(server));
        if *action != Action::Fence
            && let Some(effects) = of_old_primary.and_then(|facts| self.on_old_primary_read(facts))
        {
            return effects;
        }
        let mut effects = Vec::new();
        let decision = self.current_decision();
        let sibling = decision.siblings.iter().find(|s| &s.target.server == server);
        let has_lost_own_writes = *server == self.recovery.old_primary.server
            && end.facts().is_some_and(|facts| {
                !facts.executed.missing_own_writes(&facts.identity, &decision.must_hold).is_empty()
            });
        match (action, end) {
            // No source sends them back, so its rejoin task must decide.
            _ if has_lost_own_writes => {
                self.left_behind.insert(server.clone(), "it has lost transactions of its own".into());
            }
            (Action::DisableSemiSyncSource, _) => {
                effects.extend(sibling.map(|sibling| self.repoint_step(&decision, sibling)));
            }
            (Action::ReadFacts, StepEnd::Done(report)) => {
                self.inputs.facts.extend(report.facts.map(|facts| (server.clone(), *facts)));
                effects.extend(sibling.and_then(|sibling| self.repoint_unless_ahead(&decision, sibling)));
            }
            // These are the last step only for a server that is ahead, which stays left behind.
            (Action::RestoreDelay { .. }, StepEnd::Done(_)) | (Action::Fence, _) => {}
            (_, StepEnd::Done(_)) => {
                self.repoint.repointed.insert(server.clone());
                self.left_behind.remove(server);
            }
            (_, end) => {
                self.left_behind.insert(server.clone(), end.to_string());
            }
        }
        effects.extend(self.maybe_finish_repoint(context));
        effects
    }
}
