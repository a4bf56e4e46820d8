//! A *latecomer* is a replica that a failover could not stop before its decision, usually because it was restarting.
//! While the candidate keeps the failover waiting, the stop is repeated, so that the latecomer can take over.
//!
//! Its reading joins the decision's inputs only with a new decision. It could otherwise make every other candidate look
//! worse than the present one, which was chosen without it.

use std::collections::BTreeMap;

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, StepPurpose},
    plan::choose::{self, DecisionInputs, ahead},
    refusal::Refusal,
    replicated::recovery::Recovery,
    step::{Step, StepEnd},
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// The interval between two attempts to stop a latecomer, and the wait for the candidate before the first.
const RETRY_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Latecomers {
    /// When the last stop failed, unless another is running.
    failed_at_ms: BTreeMap<ServerId, u64>,
    /// The readings after a stop that no decision has used yet.
    readings: BTreeMap<ServerId, ServerFacts>,
}

impl Latecomers {
    pub(super) fn on_stop_failed(&mut self, server: &ServerId, now_ms: u64) {
        self.failed_at_ms.insert(server.clone(), now_ms);
    }
}

impl PromotionMachine {
    /// Repeats the stops that are due, except on a replica that the recovery has given another source.
    pub(super) fn retry_failed_stops(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let (decision, mut due) = (self.current_decision(), self.recovery.revoked.clone());
        due.retain(|replica| {
            let server = &replica.target.server;
            let failed_at_ms = self.drain.latecomers.failed_at_ms.get(server);
            failed_at_ms
                .is_some_and(|at| context.now_ms >= self.stage_entered_ms.max(*at) + RETRY_INTERVAL_MS)
                && !decision.moves_early(server)
                && !self.ackers.moved.contains(server)
        });
        let stops = due.into_iter().map(|replica| {
            self.drain.latecomers.failed_at_ms.remove(&replica.target.server);
            self.stop_receiver(StepPurpose::StopLatecomer, replica, context)
        });
        stops.collect()
    }

    /// Handles the result of a repeated stop. The history has the first failure already.
    pub(super) fn on_latecomer_stopped(
        &mut self,
        step: &Step,
        end: &StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let server = &step.target.server;
        let Some(facts) = end.facts() else {
            self.drain.latecomers.on_stop_failed(server, context.now_ms);
            return Vec::new();
        };
        self.incomplete.observe(server, end);
        self.inputs.record_lock_check(server, end);
        // A replica by position would make the next decision work by position, and the two could not be compared.
        if self.by_position().is_some() || facts.channels.iter().all(|channel| channel.by_gtid) {
            self.drain.latecomers.readings.insert(server.clone(), facts.clone());
        }
        vec![Effect::Record(vec![self.step_record(context, step, end, began_ms)])]
    }

    pub(super) fn inputs_with_latecomers(&self) -> DecisionInputs {
        let mut inputs = self.inputs.clone();
        inputs.facts.extend(self.drain.latecomers.readings.clone());
        inputs
    }

    /// Tries `propose` with the latecomers' readings among the inputs, and then without them.
    pub(super) fn with_or_without_latecomers(
        &mut self,
        propose: impl Fn(&mut Self) -> Option<Effect>,
    ) -> Option<Effect> {
        self.with_latecomers(&propose).or_else(|| propose(self))
    }

    fn with_latecomers(&mut self, propose: impl FnOnce(&mut Self) -> Option<Effect>) -> Option<Effect> {
        if self.drain.latecomers.readings.is_empty() {
            return None;
        }
        let extended = self.inputs_with_latecomers();
        let before = std::mem::replace(&mut self.inputs, extended);
        let proposal = propose(self);
        match proposal {
            Some(_) => self.drain.latecomers.readings.clear(),
            None => self.inputs = before,
        }
        proposal
    }

    /// Abandons a decision that would lose a latecomer's transactions, if they can be kept or policy forbids their loss.
    /// Under semi-sync, the decision has already shown that no client saw them commit.
    pub(super) fn give_way_to_latecomer(&mut self, context: &Context<'_>) -> Option<Vec<Effect>> {
        if self.recovery.semi_sync.is_some() || self.by_position().is_some() {
            return None;
        }
        let (old, current) = (&self.recovery.old_primary, self.current_decision());
        let (server, ahead) = (self.drain.latecomers.readings.iter())
            .find_map(|(server, facts)| Some((server, ahead::transactions(old, &current, facts)?)))?;
        let latecomer = self.recovery.revoked.iter().find(|it| it.target.server == *server)?;
        let why = format!("{} is back and has more transactions ({ahead})", latecomer.target.address);
        let undecided = Recovery { decision: None, ..self.recovery.clone() };
        match choose::decide(context.state, &undecided, &self.inputs_with_latecomers()) {
            Ok(fresh) if fresh.must_hold.contains(&ahead) => {}
            Err(Refusal::PossibleDataLoss { .. }) => {}
            _ => return None,
        }
        // Only a new failover can let the same candidate fetch the transactions.
        Some(match self.with_latecomers(|machine| machine.propose_from_inputs(why.clone(), context)) {
            Some(next) => vec![next],
            None => self.start_undo(why, context),
        })
    }
}
