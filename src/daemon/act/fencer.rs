//! Fences writable servers that are not the primary. This runs on every node, so that the first node to reach
//! such a server fences it at once.
//!
//! Each fence follows a read barrier (P1), so a node that cannot reach the leader fences nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use crate::{
    act::driver::{Driver, record_reading},
    base::{context::NodeContext, group::SYSTEM_USER},
};
use quorate_core::{
    mutant::{Mutant, is_injected},
    operation::{authorization::Authorization, failure_streaks::Activity},
    plan::{
        durability,
        placement::{self, WritableReplica},
    },
    replicated::{Change, StepRecord},
    step::{Action, Step, StepEnd},
    structure::rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::ServerId};

/// Timeout of one fence attempt.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for reading the primary when a second server is writable. A busy machine can be slow to accept a
/// connection.
const READ_PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);
/// If a server has not been seen writable for this long, its writable time is counted from zero again.
const WRITABLE_EXPIRY_MS: u64 = 5_000;
/// A fence of MySQL switches semi-sync off just before it sets `read_only`. If that has not followed in this time, a lock
/// blocks it, and privileged accounts can commit between the attempts.
const HALF_FENCED_MS: u64 = 500;

/// Fences servers that are not the primary.
#[derive(Clone)]
pub struct Fencer {
    context: NodeContext,
    /// The servers on which a fence, or the request for one, is in progress.
    busy: Arc<Mutex<BTreeSet<ServerId>>>,
    /// For each writable server that is not the primary, when it was first and last seen writable.
    seen_writable: Arc<Mutex<BTreeMap<ServerId, (u64, u64)>>>,
}

impl Fencer {
    pub fn new(context: NodeContext) -> Self {
        Self { context, busy: Arc::default(), seen_writable: Arc::default() }
    }

    /// Handles a probe response from a server that has a pending fence, or that is writable and not the
    /// primary.
    pub fn on_probe_response(&self, server: &ServerId, facts: &ServerFacts) {
        let writable = facts.writable();
        let Some(task) = self.context.read(|state| state.rejoin_task_of(server).cloned()) else {
            return self.on_unexpected_writer(server, facts);
        };
        if !writable && task.stage != RejoinTaskStage::Waiting
            || is_injected(Mutant::ReturnedPrimaryLeftWritable)
        {
            return;
        }
        if !facts.read_only
            && task.semi_sync
            && task.cause == RejoinCause::Replaced
            && durability::weakness(&facts.semi_sync).is_some()
            && (writable || self.writable_for_ms(server) >= HALF_FENCED_MS)
        {
            self.record_unprotected_writes(task.id);
        }
        // A read-only replica has readers, which a fence would disconnect. A server that is only in
        // `offline_mode` has none: it is halfway through a fence that may have been aborted.
        let needs_fence = !facts.read_only || task.cause == RejoinCause::Replaced;
        let blocking = self.context.read(|state| placement::channel_blocking_fence(state, server, facts));
        self.spawn_exclusive(server, move |this| async move {
            if let Some(channel) = blocking.filter(|_| this.context.leadership().is_leader) {
                this.remove_channel(&task, channel).await;
            }
            match needs_fence {
                true => this.fence(task).await,
                false => this.record_fenced(&task).await,
            }
        });
    }

    /// Records that a replaced primary can confirm writes that no replica has. The fence does not wait for this.
    fn record_unprotected_writes(&self, task: u64) {
        let group = self.context.group.clone();
        self.context.start(async move {
            if let Err(error) = group.submit(Change::RecordUnprotectedWrites { task }, SYSTEM_USER, None).await {
                tracing::warn!(task = task, %error, "could not record that the old primary is writable without semi-sync");
            }
        });
    }

    /// Spawns `work` for a server, unless other work on that server is running.
    fn spawn_exclusive<F: Future<Output = ()> + Send + 'static>(
        &self,
        server: &ServerId,
        work: impl FnOnce(Self) -> F + Send + 'static,
    ) {
        if !self.busy.lock().unwrap_or_else(PoisonError::into_inner).insert(server.clone()) {
            return;
        }
        let (this, server) = (self.clone(), server.clone());
        self.context.start(async move {
            work(this.clone()).await;
            this.busy.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
        });
    }

    /// Handles a writable server that has no pending fence. One is requested if the primary turns out to be
    /// writable too, or to wait for that fence.
    fn on_unexpected_writer(&self, server: &ServerId, facts: &ServerFacts) {
        let Some(second_writer) =
            self.context.read(|state| placement::writable_replica(state, server, facts))
        else {
            return;
        };
        if self.writable_for_ms(server) < if second_writer.detached { placement::DETACHED_FOR_MS } else { 0 }
        {
            return;
        }
        let (id, facts) = (server.clone(), facts.clone());
        self.spawn_exclusive(server, move |this| async move {
            this.request_fence(&id, &facts, &second_writer).await
        });
    }

    fn writable_for_ms(&self, server: &ServerId) -> u64 {
        let now_ms = self.context.now_ms();
        let mut writers = self.seen_writable.lock().unwrap_or_else(PoisonError::into_inner);
        writers.retain(|_, (_, last)| now_ms.saturating_sub(*last) < WRITABLE_EXPIRY_MS);
        let (since, last) = writers.entry(server.clone()).or_insert((now_ms, now_ms));
        *last = now_ms;
        now_ms.saturating_sub(*since)
    }

    async fn request_fence(&self, server: &ServerId, facts: &ServerFacts, second_writer: &WritableReplica) {
        let began_ms = self.context.now_ms();
        let read = self.context.ports.servers.read(&second_writer.primary.address);
        let Some(Ok(primary)) = self.context.within(READ_PRIMARY_TIMEOUT, read).await else {
            let why = "it is writable, but the primary cannot be read to confirm that it is a second writer";
            self.record_attempt(server, began_ms, Some(why));
            return tracing::warn!(%server, "a server other than the primary is writable, but is not fenced because the primary \
                 could not be read");
        };
        let Some(change) = self.context.read(|state| second_writer.task_in(state, (server, facts), &primary))
        else {
            return;
        };
        match self.context.group.submit(change, SYSTEM_USER, None).await {
            Ok((_, outcome)) => {
                let is_refused = matches!(outcome, quorate_core::replicated::Outcome::Refused(_));
                tracing::warn!(cluster = self.context.cluster_of(server), %server, is_refused, "a second server is writable besides the primary; requested its fence")
            }
            Err(error) => {
                return tracing::warn!(%server, %error, "a second server is writable besides the primary, but the request to fence it \
                     could not be committed");
            }
        }
        // Fence now: the next probe is a second away, and clients keep writing meanwhile.
        let _ = self.context.ports.log.read_barrier().await;
        let task = self.context.read(|state| state.rejoin_task_of(server).cloned());
        if let Some(task) = task.filter(|task| task.stage == RejoinTaskStage::Waiting) {
            self.fence(task).await;
        }
    }

    /// Tries to remove a channel that blocks the fence. The fence that follows reports whether it is still blocked.
    async fn remove_channel(&self, task: &RejoinTask, channel: String) {
        let driver =
            Driver::new(&self.context, self.context.leadership().term, Authorization::Fence(task.id));
        let until = GtidSet::empty(task.target.identity.flavor);
        let step = Step::new(task.target.clone(), Action::Detach { channel, until });
        if let Ok(end) = driver.step(step.clone(), FENCE_TIMEOUT).await {
            tracing::info!(cluster = %task.cluster, server = %task.target.address, task = task.id, %step, %end, "tried to remove a channel that blocks the fence");
        }
    }

    async fn fence(&self, task: RejoinTask) {
        let driver =
            Driver::new(&self.context, self.context.leadership().term, Authorization::Fence(task.id));
        let step = Step::new(task.target.clone(), Action::Fence);
        let began_ms = self.context.now_ms();
        let end = match driver.step(step.clone(), FENCE_TIMEOUT).await {
            Ok(end) => end,
            Err(_) if !driver.is_authorized() => return,
            Err(why) => {
                self.record_attempt(&task.target.server, began_ms, Some(&why.to_string()));
                return tracing::warn!(server = %task.target.address, %why, "this node could not fence the server");
            }
        };
        tracing::warn!(cluster = %task.cluster, server = %task.target.address, task = task.id, step = %step, end = %end, "fence attempt on {} finished", task.cause.subject());
        self.record_attempt(&task.target.server, began_ms, end.failure());
        if let Some(change) = self.context.read(|state| state.record_of_fence(task.recovery, &end)) {
            record_reading(&self.context, change).await;
        }
        if end.is_done() && task.stage == RejoinTaskStage::Waiting {
            self.record_fenced(&task).await;
            self.record(&task, &step, &end, began_ms).await;
        }
    }

    /// Records the result of an attempt, so that a fence that keeps failing raises an alert.
    fn record_attempt(&self, server: &ServerId, began_ms: u64, failure: Option<&str>) {
        let activity = self.context.read(|state| {
            let cluster = state.cluster_of(server)?;
            let address = cluster.members.get(server)?.address.to_string();
            let goal = format!("fence {address}");
            Some(Activity { cluster: Some(cluster.id.clone()), server: Some(address), goal })
        });
        if let Some(activity) = activity {
            self.context.record_attempt(activity, began_ms, failure);
        }
    }

    /// Adds the fence's notes (its side effects, and writers that it cannot stop) to the record of the
    /// recovery that required it.
    async fn record(&self, task: &RejoinTask, step: &Step, end: &StepEnd, began_ms: u64) {
        let has_notes = matches!(end, StepEnd::Done(report) if !report.note.is_empty());
        let Some(recovery) = task.recovery_id().filter(|_| has_notes) else { return };
        let record = StepRecord {
            step: step.action.name().to_owned(),
            server: step.target.address.to_string(),
            node: self.context.node_id(),
            result: Some(end.into()),
            outcome: end.to_string(),
            at_ms: self.context.read(|state| {
                let started = state.recoveries.get(&recovery).map_or(0, |recovery| recovery.started_ms);
                state.log_time_ms.saturating_sub(started)
            }),
            took_ms: self.context.now_ms().saturating_sub(began_ms),
        };
        let change = Change::RecordSteps { recovery, steps: vec![record] };
        if let Err(error) = self.context.group.submit(change, SYSTEM_USER, None).await {
            tracing::info!(recovery, %error, %end, "could not add the fence's result to the recovery record");
        }
    }

    /// Records in the log that the server is fenced.
    async fn record_fenced(&self, task: &RejoinTask) {
        let change = Change::AdvanceRejoinTask { task: task.id, stage: RejoinTaskStage::Fenced };
        if let Err(error) = self.context.group.submit(change, SYSTEM_USER, None).await {
            tracing::warn!(cluster = %task.cluster, server = %task.target.address, task = task.id, %error, "the server is read-only, but that could not be recorded in the log yet");
        }
    }
}
