//! Makes a MySQL candidate roll back a transaction that the old primary sent only in part. This belongs to the
//! stage `Drain`.
//!
//! The candidate's applier waits for the rest of that transaction and keeps its row locks. It ignores `STOP` for
//! a minute, and the documented grants do not allow killing it. But it rolls back as soon as the relay log
//! continues with a new connection to any source. The candidate is therefore pointed, for a moment, at a replica
//! that has nothing to send to it.
//!
//! The promotion makes no second attempt. `Detach` waits briefly for an applier that it can kill. It leaves any
//! other running, and the channel is removed later.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose, stages::SHORT_TIMEOUT_MS},
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

/// Timeout for connecting the candidate to the other replica.
const CONNECT_TIMEOUT_MS: u64 = 1_500;

/// What a recovery has learned about transactions that arrived only in part.
#[derive(Debug, Clone, Default)]
pub(super) struct IncompleteTransactions {
    /// The transaction inside which each server's applier was found.
    seen: BTreeMap<ServerId, GtidSet>,
    /// One of those transactions that its server later listed as executed.
    executed: Option<GtidSet>,
    /// The candidates that were pointed at another replica.
    pub(super) redirected: BTreeSet<ServerId>,
}

impl IncompleteTransactions {
    /// Takes note of the result of a step on `server`.
    pub(super) fn observe(&mut self, server: &ServerId, end: &StepEnd) {
        self.seen.extend(end.incomplete_transaction().map(|gtid| (server.clone(), gtid.clone())));
        let executed = self
            .seen
            .get(server)
            .filter(|gtid| end.facts().is_some_and(|facts| facts.executed.contains(gtid)));
        self.executed = executed.cloned().or(self.executed.take());
    }

    pub(super) fn was_seen_on(&self, server: &ServerId) -> bool {
        self.seen.contains_key(server)
    }

    /// Returns a transaction that a server has executed although no server received all of it. MySQL logs the
    /// part that it cannot roll back under the transaction's GTID, so the GTID sets hide the difference.
    pub(super) fn kept_in_part(&self, complete: &GtidSet) -> Option<&GtidSet> {
        self.executed.as_ref().filter(|gtid| !complete.contains(gtid))
    }
}

impl PromotionMachine {
    /// Points the candidate at another replica if its drain, which ended with `end`, found an incomplete
    /// transaction. Returns `None` if there is nothing to do, or no suitable replica.
    pub(super) fn end_incomplete_transaction(
        &mut self,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Option<Effect> {
        let facts =
            end.facts().filter(|_| end.incomplete_transaction().is_some() && !self.is_switchover())?;
        let decision = self.current_decision();
        let source = self.source_with_nothing_new(facts, context)?;
        self.incomplete.redirected.insert(decision.candidate.server.clone()).then(|| {
            let point = self.point_at(&source, &decision.channel, None, None);
            self.run(StepPurpose::EndIncomplete, decision.candidate, point, CONNECT_TIMEOUT_MS)
        })
    }

    /// Returns the nearest replica that has a binlog, receives nothing, and has nothing that `candidate` lacks.
    fn source_with_nothing_new(&self, candidate: &ServerFacts, context: &Context<'_>) -> Option<Target> {
        let decision = self.current_decision();
        let is_suitable = |facts: &ServerFacts| {
            facts.log_bin
                && facts.gtid_on
                && facts.read_only
                && facts.channels.iter().all(|channel| channel.receiver == Receiver::Stopped)
                && candidate.executed.contains(&facts.executed_or_received())
        };
        let datacenter = context.state.datacenter_of(&decision.candidate.address);
        let siblings = decision.siblings.into_iter().map(|sibling| sibling.target);
        siblings
            .filter(|sibling| self.inputs.facts.get(&sibling.server).is_some_and(is_suitable))
            .min_by_key(|sibling| context.state.datacenter_of(&sibling.address) != datacenter)
    }

    /// Stops the candidate's receiver again, whether or not it has connected, and then repeats the drain.
    pub(super) fn on_incomplete_step_ended(&mut self, step: &Step, context: &Context<'_>) -> Vec<Effect> {
        match &step.action {
            _ if self.stage != Stage::Drain => Vec::new(),
            Action::Point { channel, .. } => {
                let stop = Action::StopReceiver { channel: channel.clone() };
                vec![self.run(StepPurpose::EndIncomplete, step.target.clone(), stop, SHORT_TIMEOUT_MS)]
            }
            _ => vec![self.drain_step(context)],
        }
    }
}
