//! Ends a recovery whose candidate stopped responding or restarted after the point of no return.
//!
//! The ackers already replicate from that candidate. Left there, they would not count as replicas of the
//! recorded primary, so the next failover could neither confirm the failure nor promote one of them. They are
//! therefore pointed back, unless one of them may have acknowledged a write of the candidate. In that case the
//! old primary lacks a confirmed write, and must not get its ackers back.
//!
//! The end of the recovery lists the ackers that were pointed back. That is the only proof that no client has seen a
//! write of the candidate commit (`State::has_confirmed_nothing`).

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, StepPurpose, stages::SHORT_TIMEOUT_MS},
    replicated::recovery::{Ending, Revoked},
    step::{Action, Step, StepEnd},
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    server::ServerId,
};

/// The state of a recovery that is about to fail.
#[derive(Debug, Clone)]
pub(super) struct Abandonment {
    why: String,
    /// Whether an acker has a write of the candidate, may have lost one in a restart, or could not be read.
    may_have_acknowledged: bool,
}

impl PromotionMachine {
    /// Stops the ackers' receivers, so that the readings show all that they will ever acknowledge.
    pub(super) fn abandon_candidate(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        let ackers = self.current_decision().ackers;
        if ackers.is_empty() {
            return self.finish(Ending::Failed, why, context);
        }
        self.running.retain(|_, running| running.purpose != StepPurpose::Acker);
        // An acker of an earlier decision may have connected to the candidate after all.
        let is_listed = |server: &ServerId| ackers.iter().any(|acker| acker.target.server == *server);
        let is_other = |server: &&ServerId| **server != self.current_decision().candidate.server;
        let may_have_acknowledged = !self.ackers.moved.iter().filter(is_other).all(is_listed);
        self.commit.abandonment = Some(Abandonment { why, may_have_acknowledged });
        let stop = |Revoked { target, channel }| {
            self.run(StepPurpose::ReturnAcker, target, Action::StopReceiver { channel }, SHORT_TIMEOUT_MS)
        };
        ackers.into_iter().map(stop).collect()
    }

    pub(super) fn on_acker_return_ended(
        &mut self,
        step: &Step,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let (decision, is_waiting) = (self.current_decision(), self.is_running(StepPurpose::ReturnAcker));
        let unbroken = end.facts().filter(|facts| self.has_kept_running(&step.target.server, facts, context));
        let Some(abandonment) = &mut self.commit.abandonment else { return Vec::new() };
        let was_stop = matches!(step.action, Action::StopReceiver { .. });
        if was_stop {
            let written =
                unbroken.map(|facts| facts.executed_or_received().written_by(&decision.candidate.identity));
            abandonment.may_have_acknowledged |=
                written.is_none_or(|written| !decision.must_hold.contains(&written));
        } else if !end.is_done() {
            abandonment.why += &format!("; not rolled back: {step} {end}");
        } else if matches!(&step.action, Action::Point { options, .. } if options.source == self.recovery.old_primary.address)
        {
            self.repoint.repointed.insert(step.target.server.clone());
        }
        if is_waiting {
            return Vec::new();
        }
        let Abandonment { why, may_have_acknowledged } = abandonment.clone();
        if !was_stop {
            return self.finish(Ending::Failed, why, context);
        }
        let resume = |Revoked { target, channel }| {
            let options = self.original_source(&target.server, context);
            let action = match may_have_acknowledged {
                true => Action::StartReceiver { channel },
                false => Action::Point { channel, options, semi_sync_replica: None, wait: false },
            };
            self.run(StepPurpose::ReturnAcker, target, action, SHORT_TIMEOUT_MS)
        };
        decision.ackers.into_iter().map(resume).collect()
    }

    /// Returns whether an acker is known to be in the run in which it was pointed at the candidate. No start is recorded
    /// while a recovery runs, so the record serves a leader that has taken this one over.
    pub(super) fn has_kept_running(
        &self,
        server: &ServerId,
        now: &ServerFacts,
        context: &Context<'_>,
    ) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let recorded =
            cluster.and_then(|cluster| cluster.starts.servers.get(server)).map(|start| start.started_at_s);
        let read =
            self.inputs.facts.get(server).filter(|_| !self.resumed).and_then(|facts| facts.started_at_s);
        read.or(recorded).zip(now.started_at_s).is_some_and(|(then, now)| is_same_start(then, now))
    }
}
