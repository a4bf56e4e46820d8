//! Every node's part of a standing order: a server that answers and takes writes, and is not the primary, is fenced at once, by
//! whoever hears it first.
//!
//! Each execution follows a read barrier (P1): a node that cannot reach the leader fences nobody.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use crate::{
    core::{
        operation::warrant::Warrant,
        plan::place::{self, Beside},
        replicated::{Change, StepRecord},
        step::{Action, Step, StepEnd},
        structure::orders::{Cause, OrderStage, StandingOrder},
    },
    mistake::{Mistake, planted},
    model::{facts::ServerFacts, server::ServerId},
    server::{driver::Driver, group::SELF, tools::Tools},
};

/// Bound of one attempt.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Bound of reading the primary beside which a server takes writes: a busy machine takes its time for a new connection.
const READ: Duration = Duration::from_secs(3);
/// A server that was not heard taking writes for so long begins anew, milliseconds.
const FORGOTTEN_MS: u64 = 5_000;

/// Fences servers that are no primaries.
#[derive(Clone)]
pub struct Fencer {
    tools: Tools,
    busy: Arc<Mutex<BTreeSet<ServerId>>>,
    /// Since when each server was heard taking writes beside a primary, and when last.
    beside: Arc<Mutex<BTreeMap<ServerId, (u64, u64)>>>,
}

impl Fencer {
    /// A fencer of this node.
    pub fn new(tools: Tools) -> Self {
        Self { tools, busy: Arc::default(), beside: Arc::default() }
    }

    /// A server answered that an order is about, or that takes writes and is not the primary.
    pub fn answered(&self, server: &ServerId, facts: &ServerFacts) {
        let writable = facts.writable();
        let Some(order) = self.tools.read(|state| state.order_of(server).cloned()) else {
            return self.takes_writes(server, facts);
        };
        if !writable && order.stage != OrderStage::Waiting || planted(Mistake::ReturnedPrimaryLeftWritable) {
            return;
        }
        // A replica that takes no writes has readers, whom a fence would cut off. One that is only offline has none: it is in the middle
        // of a fence, which may have been given up.
        let fence = !facts.read_only || order.cause == Cause::Replaced;
        self.once(server, move |this| async move {
            match fence {
                true => this.fence(order).await,
                false => this.advance(&order).await,
            }
        });
    }

    /// Does that about a server, unless something is being done about it.
    fn once<F: Future<Output = ()> + Send + 'static>(
        &self,
        server: &ServerId,
        work: impl FnOnce(Self) -> F + Send + 'static,
    ) {
        if !self.busy.lock().unwrap_or_else(PoisonError::into_inner).insert(server.clone()) {
            return;
        }
        let (this, server) = (self.clone(), server.clone());
        self.tools.start(async move {
            work(this.clone()).await;
            this.busy.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
        });
    }

    /// No order is about it yet: there is one as soon as the primary is seen to take writes as well.
    fn takes_writes(&self, server: &ServerId, facts: &ServerFacts) {
        let Some(beside) = self.tools.read(|state| place::beside(state, server, facts)) else { return };
        if self.heard_for_ms(server) < if beside.detached { place::DETACHED_FOR_MS } else { 0 } {
            return;
        }
        let id = server.clone();
        self.once(server, move |this| async move { this.order(&id, &beside).await });
    }

    fn heard_for_ms(&self, server: &ServerId) -> u64 {
        let now_ms = self.tools.now_ms();
        let mut heard = self.beside.lock().unwrap_or_else(PoisonError::into_inner);
        heard.retain(|_, (_, last)| now_ms.saturating_sub(*last) < FORGOTTEN_MS);
        let (since, last) = heard.entry(server.clone()).or_insert((now_ms, now_ms));
        *last = now_ms;
        now_ms.saturating_sub(*since)
    }

    async fn order(&self, server: &ServerId, beside: &Beside) {
        let read = self.tools.ports.servers.read(&beside.primary.address);
        let Some(Ok(primary)) = self.tools.within(READ, read).await else {
            return tracing::warn!(%server, "it takes writes, and the primary could not be read: it is left as it is");
        };
        let Some(change) = beside.order(server, &primary) else { return };
        match self.tools.group.submit(change, SELF, None).await {
            Ok((_, outcome)) => tracing::warn!(%server, ?outcome, "it takes writes beside the primary"),
            Err(error) => {
                return tracing::warn!(%server, %error, "it takes writes beside the primary, and no order is recorded yet");
            }
        }
        // The next look at it is a second away, and its clients write on.
        let _ = self.tools.ports.log.read_barrier().await;
        let order = self.tools.read(|state| state.order_of(server).cloned());
        if let Some(order) = order.filter(|order| order.stage == OrderStage::Waiting) {
            self.fence(order).await;
        }
    }

    async fn fence(&self, order: StandingOrder) {
        let driver = Driver::new(&self.tools, self.tools.leads().term, Warrant::Fence(order.id));
        let step = Step::new(order.target.clone(), Action::Fence);
        let began_ms = self.tools.now_ms();
        let end = match driver.step(step.clone(), ATTEMPT).await {
            Ok(end) => end,
            Err(_) if !driver.stands() => return,
            Err(why) => {
                return tracing::warn!(server = %order.target.address, %why, "it cannot be fenced by this node");
            }
        };
        tracing::warn!(order = order.id, step = %step, end = %end, "{}", order.cause.subject());
        if end.is_done() && order.stage == OrderStage::Waiting {
            self.advance(&order).await;
            self.record(&order, &step, &end, began_ms).await;
        }
    }

    /// What the fence did besides, and what it does not hold, belongs into the record of the recovery that it came from.
    async fn record(&self, order: &StandingOrder, step: &Step, end: &StepEnd, began_ms: u64) {
        let has_more = matches!(end, StepEnd::Done(report) if !report.note.is_empty());
        let Some(recovery) = order.of_recovery().filter(|_| has_more) else { return };
        let record = StepRecord {
            step: step.action.name().to_owned(),
            server: step.target.address.to_string(),
            node: self.tools.node_id(),
            outcome: end.to_string(),
            at_ms: self.tools.read(|state| {
                let started = state.recoveries.get(&recovery).map_or(0, |recovery| recovery.started_ms);
                state.log_time_ms.saturating_sub(started)
            }),
            took_ms: self.tools.now_ms().saturating_sub(began_ms),
        };
        let change = Change::RecordSteps { recovery, steps: vec![record] };
        if let Err(error) = self.tools.group.submit(change, SELF, None).await {
            tracing::info!(recovery, %error, %end, "what its fence met is not recorded");
        }
    }

    /// It is seen read-only.
    async fn advance(&self, order: &StandingOrder) {
        let change = Change::AdvanceOrder { order: order.id, stage: OrderStage::Fenced };
        if let Err(error) = self.tools.group.submit(change, SELF, None).await {
            tracing::warn!(order = order.id, %error, "its fencing is not recorded yet");
        }
    }
}
