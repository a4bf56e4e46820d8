//! Drives one recovery: passes the state machine's effects to the executor and the Raft log, and feeds the
//! results back.
//!
//! A step runs only after a commit or a read barrier in the current term (its permit). When this node loses
//! leadership, the task and its steps are dropped. The outcome of those steps is unknown, and the next leader
//! cleans up after them.

use std::{collections::BTreeSet, time::Duration};

use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use super::proxies;
use crate::{
    core::{
        operation::promotion::{Context, Effect, Event, PromotionMachine, Stage},
        plan::choose::DecisionInputs,
        replicated::{Change, Recovery, StepRecord},
        step::{Action, Step, StepEnd},
    },
    daemon::{context::NodeContext, group::SYSTEM_USER, pause_point, ports::Delegation, watermarks},
    executor::Permit,
    mutant::{Mutant, is_injected},
};

/// Capacity of the state machine's event channel. A recovery has a few dozen steps at most.
const EVENT_CAPACITY: usize = 256;
/// Interval at which the state machine is advanced when no event arrives.
const TICK: Duration = Duration::from_millis(10);
/// Delay after which the step records of a rollback are committed. A rollback may run for hours, and
/// meanwhile operators need to see what blocks it.
const UNDO_FLUSH_DELAY: Duration = Duration::from_secs(1);
/// How long a commit in this term can stand in for a read barrier.
const CONFIRMATION_VALIDITY: Duration = Duration::from_millis(100);
/// Extra time allowed for the network round trip of a delegated step.
const DELEGATION_MARGIN: Duration = Duration::from_millis(200);

/// A handle to a recovery that this node is executing.
pub struct RecoveryHandle {
    /// Sends external events to the recovery, such as a cancellation or a response from the old primary.
    /// Dropping it stops the task.
    pub events: mpsc::Sender<Event>,
    /// The task, which finishes once no step is running. An interrupted step has its session closed and an
    /// unknown outcome.
    pub task: tokio::task::JoinHandle<()>,
}

/// Starts executing a recovery. `confirmed` is when this node proposed the entry that lets it execute the
/// recovery in `term`. `inputs` are the GTID sets known from earlier probes, and `resumed` says that the
/// recovery was taken over.
pub fn drive(
    context: NodeContext,
    recovery: Recovery,
    (term, confirmed): (u64, Instant),
    inputs: DecisionInputs,
    resumed: bool,
) -> RecoveryHandle {
    let (events, inbox) = mpsc::channel(EVENT_CAPACITY);
    let membership = context.ports.log.membership();
    context.ports.servers.set_nodes(membership.nodes.keys().copied().collect());
    let spawner = context.clone();
    let driver = RecoveryDriver {
        fencers: membership.voters,
        context,
        term,
        inputs,
        id: recovery.id,
        start_index: recovery.id,
        confirmed,
        events: events.clone(),
        work: JoinSet::new(),
        records: Vec::new(),
        oldest_record_at: None,
    };
    let task = spawner.start(driver.run(recovery, resumed, inbox));
    RecoveryHandle { events, task }
}

struct RecoveryDriver {
    context: NodeContext,
    term: u64,
    /// The GTID watermarks and other inputs for choosing a candidate that are known from earlier probes.
    inputs: DecisionInputs,
    /// The nodes that try to fence the old primary: all voters.
    fencers: BTreeSet<u64>,
    /// The recovery's id.
    id: u64,
    start_index: u64,
    /// When leadership of this term was last confirmed.
    confirmed: Instant,
    events: mpsc::Sender<Event>,
    work: JoinSet<()>,
    records: Vec<StepRecord>,
    /// When the oldest uncommitted step record was added.
    oldest_record_at: Option<Instant>,
}

impl RecoveryDriver {
    async fn run(mut self, recovery: Recovery, resumed: bool, mut inbox: mpsc::Receiver<Event>) {
        let policy = self.context.read(|state| state.policy_of(&recovery.cluster).clone());
        proxies::hold_before_fence(&self.context, &recovery, policy.switchover_pause_ms).await;
        let mut machine = PromotionMachine::new(recovery, policy, self.context.now_ms());
        let mut event = Event::Begin { resumed };
        let node = self.context.node_id();
        let mut peer_watermarks =
            Some(watermarks::fetch_from_peers(&self.context, &machine.recovery().cluster));
        pause_point::hold(node, "start", "after").await;
        loop {
            let stage = machine.stage();
            let effects = self.advance(&mut machine, event);
            if machine.stage() != stage {
                tracing::info!(recovery = self.id, from = ?stage, to = ?machine.stage(), "recovery moved to another stage");
            }
            if !self.execute_effects(effects, machine.stage()).await {
                break;
            }
            if let Some(peer_watermarks) = peer_watermarks.take() {
                // The first steps are already running. Their results are handled only after the other nodes'
                // watermarks are in.
                peer_watermarks
                    .await
                    .into_iter()
                    .for_each(|watermarks| self.inputs.merge_watermarks(watermarks));
            }
            event = tokio::select! {
                biased;
                Some(event) = inbox.recv() => event,
                () = self.context.sleep(TICK) => Event::Tick,
            };
            let is_flush_due = self.oldest_record_at.is_some_and(|since| since.elapsed() >= UNDO_FLUSH_DELAY);
            if is_flush_due && event == Event::Tick && machine.stage() == Stage::Undo {
                self.flush_records().await;
            }
        }
        self.flush_records().await;
        // Running fences and rollback steps are not awaited, so their outcome is unknown.
        self.work.shutdown().await;
    }

    fn advance(&self, machine: &mut PromotionMachine, event: Event) -> Vec<Effect> {
        let (node, now_ms) = (self.context.node_id(), self.context.now_ms());
        self.context.read(|state| {
            let context = Context { state, known: &self.inputs, node, fencers: &self.fencers, now_ms };
            machine.advance(event, &context)
        })
    }

    /// Executes `effects` and returns whether the recovery continues on this node. `stage` is the state
    /// machine's current stage.
    async fn execute_effects(&mut self, effects: Vec<Effect>, stage: Stage) -> bool {
        let has_steps =
            effects.iter().any(|e| matches!(e, Effect::Run { .. } | Effect::FenceEverywhere { .. }));
        if has_steps
            && !(self.confirm().await
                && (self.still_owns_recovery() || is_injected(Mutant::ForeignDriverGoesOn)))
        {
            return false;
        }
        // Start the steps first, so that a proposal from the same event runs concurrently with them instead
        // of delaying them.
        let (proposals, others): (Vec<Effect>, Vec<Effect>) =
            effects.into_iter().partition(|effect| matches!(effect, Effect::Propose(_)));
        for effect in others {
            match effect {
                Effect::Run { id, step, deadline_ms } => self.run_step(id, step, deadline_ms, stage),
                Effect::FenceEverywhere { step, deadline_ms } => self.fence_everywhere(step, deadline_ms),
                Effect::Record(records) => {
                    self.records.extend(records);
                    self.oldest_record_at.get_or_insert_with(Instant::now);
                }
                Effect::Over => return false,
                Effect::Propose(_) => unreachable!("proposals were filtered out above"),
            }
        }
        for effect in proposals {
            if let Effect::Propose(change) = effect
                && !self.propose(change).await
            {
                return false;
            }
        }
        true
    }

    /// Confirms leadership with a read barrier, unless it was confirmed just now. Returns whether this node
    /// is still the leader.
    async fn confirm(&mut self) -> bool {
        if self.confirmed.elapsed() <= CONFIRMATION_VALIDITY {
            return true;
        }
        match confirm_leadership(&self.context, self.term).await {
            Ok(began) => {
                self.confirmed = began;
                true
            }
            Err(why) => {
                tracing::warn!(
                    recovery = self.id,
                    why,
                    "cannot confirm leadership: this node stops executing the recovery, and the \
                     leader will resume it"
                );
                false
            }
        }
    }

    /// Returns whether the log still assigns the recovery to this node. It does not once another recovery has
    /// superseded this one, which can be shortly before this task is stopped.
    fn still_owns_recovery(&self) -> bool {
        let (node, term) = (self.context.node_id(), self.term);
        let is_owner = self
            .context
            .read(|state| state.recoveries.get(&self.id).is_some_and(|r| r.driven_by(node, term)));
        if !is_owner {
            tracing::warn!(
                recovery = self.id,
                "this node no longer owns the recovery and stops executing it"
            );
        }
        is_owner
    }

    fn permit(&self, deadline: Duration) -> Permit {
        Permit::new(self.id.to_string(), self.start_index, self.term, self.confirmed, deadline)
    }

    fn run_step(&mut self, id: u32, step: Step, deadline_ms: u64, stage: Stage) {
        let deadline = Duration::from_millis(deadline_ms);
        let permit = self.permit(deadline);
        let (context, events) = (self.context.clone(), self.events.clone());
        let node = self.context.node_id();
        self.work.spawn(self.context.task(async move {
            let began_ms = context.now_ms();
            let point = step_pause_point(&step.action, stage);
            pause_point::hold(node, point, "before").await;
            let end = run(&context, permit, step.clone(), deadline).await;
            pause_point::hold(node, point, "after").await;
            tracing::info!(step = %step, end = %end, took_ms = context.now_ms() - began_ms, "recovery step finished");
            // Sending fails only if the recovery has already ended on this node.
            let _ = events.send(Event::StepEnded { id, end, began_ms }).await;
        }));
    }

    fn fence_everywhere(&mut self, step: Step, deadline_ms: u64) {
        let me = self.context.node_id();
        for node in self.fencers.clone() {
            let (context, events, step) = (self.context.clone(), self.events.clone(), step.clone());
            let deadline = Duration::from_millis(deadline_ms);
            let (permit, id, term) = (self.permit(deadline), self.id, self.term);
            self.work.spawn(self.context.task(async move {
                pause_point::hold(me, "fence", "before").await;
                let end = match node == me {
                    true => run(&context, permit, step.clone(), deadline).await,
                    false => {
                        let step = step.clone();
                        let delegation = Delegation { recovery: id, term, step, within: deadline };
                        delegate(&context, node, delegation).await
                    }
                };
                pause_point::hold(me, "fence", "after").await;
                tracing::info!(node, step = %step, end = %end, "fence attempt on the old primary finished");
                let _ = events.send(Event::FenceEnded { node, end }).await;
            }));
        }
    }

    /// Commits a change and passes its outcome to the state machine. Returns whether the recovery continues
    /// on this node.
    async fn propose(&mut self, change: Change) -> bool {
        let node = self.context.node_id();
        let point = proposal_pause_point(&change);
        pause_point::hold(node, point, "before").await;
        if matches!(change, Change::FinishRecovery { .. }) {
            self.flush_records().await;
        }
        let began = Instant::now();
        let result = self.context.group.propose(self.term, change, SYSTEM_USER, None).await;
        pause_point::hold(node, point, "after").await;
        match result {
            Ok(committed) => {
                self.confirmed = began;
                // Must not block: this task is also the one that drains the channel.
                let sent = self.events.try_send(Event::Committed { outcome: committed.outcome });
                sent.is_ok()
            }
            Err(error) => {
                // Leadership was lost or the outcome is unknown. The next leader reads the log and continues.
                tracing::warn!(recovery = self.id, %error, "could not commit the recovery's next decision; the leader will resume the \
                     recovery from the log");
                false
            }
        }
    }

    /// Commits the pending step records. They are informational, so a failure does not stop the recovery.
    async fn flush_records(&mut self) {
        self.oldest_record_at = None;
        if self.records.is_empty() {
            return;
        }
        let change = Change::RecordSteps { recovery: self.id, steps: self.records.clone() };
        let write = self.context.group.propose(self.term, change, SYSTEM_USER, None);
        match self.context.within(Duration::from_secs(2), write).await {
            Some(Ok(_)) => self.records.clear(),
            // The records are kept for the next flush. If this one did commit, duplicates are better than a
            // gap.
            _ => tracing::warn!(recovery = self.id, "could not commit the recovery's step records"),
        }
    }
}

/// Confirms that this node is the leader in `term`, and returns when the confirmation began.
async fn confirm_leadership(context: &NodeContext, term: u64) -> Result<Instant, String> {
    let began = Instant::now();
    context.ports.log.read_barrier().await.map_err(|error| error.to_string())?;
    let leadership = context.leadership();
    match leadership.is_leader && leadership.term == term {
        true => Ok(began),
        false => Err(format!("this node is no longer the leader of term {term}")),
    }
}

/// Runs a step over a session that its permit covers. If the session is newer than the permit, leadership is
/// confirmed again. Otherwise a node that stalls here could connect after the next leader has verified that
/// none of this node's sessions remain on the server.
async fn run(context: &NodeContext, mut permit: Permit, step: Step, deadline: Duration) -> StepEnd {
    let until = Instant::now() + deadline;
    let since = match context.ports.servers.open(&step.target, deadline).await {
        Ok(since) => since,
        Err(why) => return StepEnd::Refused { why },
    };
    if since > permit.confirmed && is_injected(Mutant::SessionNotConfirmed) {
        permit.confirmed = since;
    }
    if since > permit.confirmed {
        match confirm_leadership(context, permit.term).await {
            Ok(began) => permit.confirmed = began,
            Err(why) => return StepEnd::Refused { why },
        }
    }
    let left = until.saturating_duration_since(Instant::now());
    context.ports.servers.run(permit, step, left).await
}

/// Asks another node to run a step of a committed recovery.
async fn delegate(context: &NodeContext, node: u64, delegation: Delegation) -> StepEnd {
    let limit = delegation.within + DELEGATION_MARGIN;
    match context.within(limit, context.ports.peers.delegate(node, delegation)).await {
        Some(Ok(end)) => end,
        Some(Err(why)) => StepEnd::Unknown { why: format!("node {node}: {why}") },
        None => StepEnd::Unknown { why: format!("node {node} did not respond in time") },
    }
}

/// Returns the name of a step's pause point, which the chaos harness uses.
fn step_pause_point(action: &Action, stage: Stage) -> &'static str {
    match action {
        Action::StopReceiver { .. } => "revoke",
        Action::Fence | Action::MakeReadOnly { .. } => "fence",
        Action::Drain { .. } => "drain",
        Action::ApplyRelayLog { .. } => "catch-up",
        Action::EnableSemiSyncSource { .. } => "ackers",
        Action::Detach { .. } => "detach",
        Action::MakeWritable { .. } => "writable",
        Action::VerifyWrite { .. } => "verify",
        Action::Point { .. } if stage == Stage::Ackers => "acker",
        Action::Point { .. } if stage == Stage::Repoint => "repoint",
        _ => "other",
    }
}

/// Returns the name of a proposal's pause point, which the chaos harness uses.
fn proposal_pause_point(change: &Change) -> &'static str {
    match change {
        Change::DecidePromotion { .. } | Change::NextCandidate { .. } => "decide",
        Change::RecordIntent { .. } => "intent",
        Change::Publish { .. } => "publish",
        Change::FinishRecovery { .. } => "finish",
        _ => "other",
    }
}
