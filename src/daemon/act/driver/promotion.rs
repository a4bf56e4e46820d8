//! Drives one recovery: passes the state machine's effects to the executor and the Raft log, and feeds the
//! results back.
//!
//! A step runs only after a commit or a read barrier in the current term (its permit). When this node loses
//! leadership, the task and its steps are dropped. The outcome of those steps is unknown, and the next leader
//! cleans up after them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::{
    sync::{Mutex, mpsc},
    task::JoinSet,
    time::Instant,
};

use super::{priority::Priority, proxies, temporary_tables::TemporaryTables};
use crate::base::{context::NodeContext, group::SYSTEM_USER, pause_point, ports::Delegation, watermarks};
use quorate_core::{
    analysis::Finding,
    mutant::{Mutant, is_injected},
    operation::{
        failure_streaks::Activity,
        promotion::{Context, Effect, Event, Interrupted, PromotionMachine, Stage},
    },
    plan::choose::DecisionInputs,
    replicated::{Change, Recovery, StepRecord, recovery::RecoveryKind},
    step::{Action, Step, StepEnd},
};
use quorate_executor::{Permit, is_releasing_write};
use quorate_model::server::{ClusterId, ServerId};

/// Capacity of the state machine's event channel. A recovery has a few dozen steps at most.
const EVENT_CAPACITY: usize = 256;
/// Interval at which the state machine is advanced when no event arrives.
const TICK: Duration = Duration::from_millis(10);
/// Delay after which the step records of a rollback are committed. A rollback may run for hours, and
/// meanwhile operators need to see what blocks it.
const UNDO_FLUSH_DELAY: Duration = Duration::from_secs(1);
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
    context.group.note_confirmed(term, confirmed);
    let spawner = context.clone();
    let driver = RecoveryDriver {
        fencers: membership.voters,
        priority: Priority::new(&context),
        attempts: BTreeMap::new(),
        queues: BTreeMap::new(),
        old_primary: recovery.old_primary.server.clone(),
        unfencer: context.node_id(),
        delegated_step: None,
        stalled_ms: context.ports.host.stalled_ms(),
        context,
        term,
        inputs,
        id: recovery.id,
        cluster: recovery.cluster.clone(),
        start_index: recovery.id,
        confirmed,
        events: events.clone(),
        work: JoinSet::new(),
        records: Vec::new(),
        oldest_record_at: None,
        temporary_tables: None,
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
    old_primary: ServerId,
    /// The node through which a rollback unfences the old primary.
    unfencer: u64,
    /// The step that has ended last, if another node ran it, and that node.
    delegated_step: Option<(Step, u64)>,
    /// The recovery's id.
    id: u64,
    cluster: ClusterId,
    start_index: u64,
    /// When leadership of this term was last confirmed.
    confirmed: Instant,
    events: mpsc::Sender<Event>,
    work: JoinSet<()>,
    /// The steps that are running on this node.
    attempts: BTreeMap<Interrupted, Attempt>,
    /// Keeps the steps for each server in the order in which they were started.
    queues: BTreeMap<ServerId, Arc<Mutex<()>>>,
    priority: Priority,
    /// The total time for which this node had stalled when the deadlines were last extended.
    stalled_ms: u64,
    records: Vec<StepRecord>,
    /// When the oldest uncommitted step record was added.
    oldest_record_at: Option<Instant>,
    temporary_tables: Option<TemporaryTables>,
}

/// A running step, kept so that it can be repeated if this node stalls.
struct Attempt {
    step: Step,
    /// The stage that started the step.
    stage: Stage,
    began_ms: u64,
    until: Instant,
    /// When the leadership was confirmed for this attempt.
    confirmed: Instant,
    /// Whether an earlier attempt had an unknown outcome.
    may_have_run: bool,
    /// The node that runs the step, if that is not this one.
    via: Option<u64>,
}

impl RecoveryDriver {
    async fn run(mut self, recovery: Recovery, resumed: bool, mut inbox: mpsc::Receiver<Event>) {
        let policy = self.context.read(|state| state.policy_of(&recovery.cluster).clone());
        let mut peer_watermarks = Some(watermarks::fetch_from_peers(&self.context, &recovery.cluster));
        // A switchover reads replicas that are still receiving, so their watermarks must be taken first.
        if let Some(request) = peer_watermarks.take_if(|_| recovery.kind == RecoveryKind::Switchover) {
            request.await.into_iter().for_each(|watermarks| self.inputs.merge_watermarks(watermarks));
        }
        self.temporary_tables = TemporaryTables::suspect(&self.context, &recovery).await;
        proxies::hold_before_fence(&self.context, &recovery, policy.switchover_pause_ms).await;
        let mut machine = PromotionMachine::new(recovery, policy, self.context.now_ms());
        let mut event = Event::Begin { resumed };
        let node = self.context.node_id();
        pause_point::hold(node, "start", "after").await;
        loop {
            let stage = machine.stage();
            self.extend_deadlines_after_stall(&mut machine);
            if let Event::FenceEnded { end, .. } = &event
                && let Some(change) = self.context.read(|state| state.record_of_fence(self.id, end))
            {
                let context = self.context.clone();
                self.context.start(async move { super::record_reading(&context, change).await });
            }
            let effects = match self.take_interrupted(&mut machine, &mut event) {
                Some((work, attempt)) => {
                    if !self.confirm().await {
                        break;
                    }
                    self.start_attempt(work, attempt);
                    Vec::new()
                }
                None => self.with_machine_context(|context| machine.advance(event, context)),
            };
            if machine.stage() != stage {
                tracing::info!(cluster = %self.cluster, recovery = self.id, from = ?stage, to = ?machine.stage(), "recovery moved to another stage");
                self.priority.enter(machine.stage(), machine.recovery().kind).await;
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

    fn with_machine_context<T>(&self, call: impl FnOnce(&Context<'_>) -> T) -> T {
        let (node, now_ms) = (self.context.node_id(), self.context.now_ms());
        self.context
            .read(|state| call(&Context { state, known: &self.inputs, node, fencers: &self.fencers, now_ms }))
    }

    fn extend_deadlines_after_stall(&mut self, machine: &mut PromotionMachine) {
        let stall_ms = self.context.ports.host.stalled_ms().saturating_sub(self.stalled_ms);
        if stall_ms > 0 {
            self.stalled_ms += stall_ms;
            machine.exclude_stall(stall_ms, self.context.now_ms());
            self.attempts.values_mut().for_each(|attempt| attempt.until += Duration::from_millis(stall_ms));
        }
    }

    /// Returns the step to repeat if `event` reports that it failed while this node was stalled. Otherwise
    /// the event is meant for the state machine.
    fn take_interrupted(
        &mut self,
        machine: &mut PromotionMachine,
        event: &mut Event,
    ) -> Option<(Interrupted, Attempt)> {
        let (work, end) = match event {
            Event::StepEnded { id, end, .. } => (Interrupted::Step(*id), end),
            Event::FenceEnded { node, end } if *node == self.context.node_id() => (Interrupted::Fence, end),
            _ => return None,
        };
        let attempt = self.attempts.remove(&work)?;
        self.delegated_step = attempt.via.map(|node| (attempt.step.clone(), node));
        if work != Interrupted::Fence {
            self.record_attempt(machine.recovery(), &attempt, end);
        }
        if self.unfences(&attempt) && attempt.step.action == Action::KillPredecessors && !end.is_done() {
            self.choose_next_unfencer();
        }
        if let (true, StepEnd::Refused { why }) = (attempt.may_have_run, &*end) {
            *end = StepEnd::Unknown {
                why: format!("interrupted by a stall of this node, and then refused: {why}"),
            };
        }
        let repeats = !end.is_done()
            && !self.context.ports.host.ran_since(attempt.confirmed)
            && Instant::now() < attempt.until
            && self.with_machine_context(|context| machine.repeats(work, attempt.stage, context));
        repeats.then(|| {
            tracing::info!(cluster = %self.cluster, recovery = self.id, step = %attempt.step, %end, "repeating a recovery step after a stall of this node");
            (work, Attempt { may_have_run: matches!(end, StepEnd::Unknown { .. }), ..attempt })
        })
    }

    fn unfences(&self, attempt: &Attempt) -> bool {
        attempt.stage == Stage::Undo && attempt.step.target.server == self.old_primary
    }

    /// Lets the nodes take turns at unfencing: this one, and those that last reported the old primary as healthy.
    /// Another node's fence can have succeeded although this one cannot reach the server.
    fn choose_next_unfencer(&mut self) {
        let mut nodes: BTreeSet<u64> = self.context.read(|state| {
            let verdicts = state.verdicts.get(&self.cluster).into_iter().flatten();
            verdicts
                .filter(|(_, verdict)| verdict.finding == Finding::Healthy)
                .map(|(node, _)| *node)
                .collect()
        });
        nodes.insert(self.context.node_id());
        let next = nodes.iter().find(|node| **node > self.unfencer).or(nodes.first());
        self.unfencer = next.copied().unwrap_or(self.unfencer);
    }

    /// Records a step's result, so that a step that keeps failing or waiting raises an alert.
    fn record_attempt(
        &self,
        recovery: &Recovery,
        Attempt { step, stage, began_ms, .. }: &Attempt,
        end: &StepEnd,
    ) {
        let verb = if *stage == Stage::Undo { "roll back" } else { "continue" };
        let activity = Activity {
            cluster: Some(recovery.cluster.clone()),
            server: Some(step.target.address.to_string()),
            goal: format!("{verb} recovery {} at the step {step}", self.id),
        };
        self.context.record_attempt(activity, *began_ms, step.action.obstacle(end).as_deref());
    }

    /// Executes `effects` and returns whether the recovery continues on this node. `stage` is the state
    /// machine's current stage.
    async fn execute_effects(&mut self, effects: Vec<Effect>, stage: Stage) -> bool {
        let has_steps =
            effects.iter().any(|e| matches!(e, Effect::Run { .. } | Effect::FenceEverywhere { .. }));
        if has_steps && !self.confirm().await {
            return false;
        }
        // Proposals come last, so that they run concurrently with the steps instead of delaying them.
        let mut changes = Vec::new();
        for effect in effects {
            match effect {
                Effect::Run { id, step, deadline_ms } => {
                    self.start_attempt(Interrupted::Step(id), self.first_attempt(step, deadline_ms, stage));
                }
                Effect::FenceEverywhere { step, deadline_ms } => {
                    self.fence_everywhere(&step, deadline_ms, stage)
                }
                Effect::Record(mut records) => {
                    if let Some((step, node)) = self.delegated_step.take() {
                        let of_step = records.iter_mut().filter(|record| record.step == step.action.name());
                        of_step.for_each(|record| record.node = node);
                    }
                    self.records.extend(records);
                    self.oldest_record_at.get_or_insert_with(Instant::now);
                }
                Effect::Over => return false,
                Effect::Propose(change) => changes.push(change),
            }
        }
        changes.is_empty() || self.propose(changes).await
    }

    /// Confirms leadership, and returns whether this node may still send the recovery's steps.
    async fn confirm(&mut self) -> bool {
        match self.context.group.confirm_leadership(self.term, self.confirmed).await {
            Ok(began) => {
                self.confirmed = began;
                self.still_owns_recovery() || is_injected(Mutant::ForeignDriverGoesOn)
            }
            Err(why) => {
                tracing::warn!(
                    cluster = %self.cluster,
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
                cluster = %self.cluster,
                recovery = self.id,
                "this node no longer owns the recovery and stops executing it"
            );
        }
        is_owner
    }

    fn permit(&self, deadline: Duration) -> Permit {
        Permit::new(self.id.to_string(), self.start_index, self.term, self.confirmed, deadline)
    }

    fn first_attempt(&self, step: Step, deadline_ms: u64, stage: Stage) -> Attempt {
        let (began_ms, until) = (self.context.now_ms(), Instant::now() + Duration::from_millis(deadline_ms));
        Attempt { step, stage, began_ms, until, confirmed: self.confirmed, may_have_run: false, via: None }
    }

    /// Runs a step on this node under the current confirmation, and reports its result as an event.
    fn start_attempt(&mut self, work: Interrupted, attempt: Attempt) {
        let deadline = attempt.until.saturating_duration_since(Instant::now());
        let (mut permit, step, began_ms) = (self.permit(deadline), attempt.step.clone(), attempt.began_ms);
        let points = step_pause_points(&step.action, attempt.stage);
        let via =
            Some(self.unfencer).filter(|node| *node != self.context.node_id() && self.unfences(&attempt));
        let is_fence = attempt.stage == Stage::Fence && matches!(step.action, Action::MakeReadOnly { .. });
        let (temporary_tables, until) = (self.temporary_tables.clone().filter(|_| is_fence), attempt.until);
        self.attempts.insert(work, Attempt { confirmed: self.confirmed, via, ..attempt });
        let (context, events) = (self.context.clone(), self.events.clone());
        let (cluster, recovery) = (self.cluster.clone(), self.id);
        let queue = self.queues.entry(step.target.server.clone()).or_default().clone();
        self.work.spawn(self.context.task(async move {
            let node = context.node_id();
            hold_at(node, points, "before").await;
            let end = match (via, temporary_tables) {
                (None, None) => run(&context, (&mut permit, &queue), step.clone(), deadline).await,
                (None, Some(tables)) => {
                    let fence = run(&context, (&mut permit, &queue), step.clone(), deadline).await;
                    tables.end_behind(&context, (&permit, &step.target), fence, until).await
                }
                (Some(other), _) => {
                    let delegation = Delegation { recovery, term: permit.term, step: step.clone(), within: deadline };
                    delegate(&context, other, delegation).await
                }
            };
            hold_at(node, points, "after").await;
            let event = match work {
                Interrupted::Step(id) => {
                    let (server, took_ms) = (&step.target.address, context.now_ms() - began_ms);
                    tracing::info!(%cluster, recovery, %server, %step, %end, took_ms, "recovery step finished");
                    Event::StepEnded { id, end, began_ms }
                }
                Interrupted::Fence => fence_ended(&cluster, node, &step, end),
            };
            // Sending fails only if the recovery has already ended on this node.
            let _ = events.send(event).await;
        }));
    }

    fn fence_everywhere(&mut self, step: &Step, deadline_ms: u64, stage: Stage) {
        let me = self.context.node_id();
        for node in self.fencers.clone() {
            if node == me {
                self.start_attempt(Interrupted::Fence, self.first_attempt(step.clone(), deadline_ms, stage));
                continue;
            }
            let (context, events, step) = (self.context.clone(), self.events.clone(), step.clone());
            let (cluster, within) = (self.cluster.clone(), Duration::from_millis(deadline_ms));
            let delegation = Delegation { recovery: self.id, term: self.term, step: step.clone(), within };
            self.work.spawn(self.context.task(async move {
                pause_point::hold(me, "fence", "before").await;
                let end = delegate(&context, node, delegation).await;
                pause_point::hold(me, "fence", "after").await;
                let _ = events.send(fence_ended(&cluster, node, &step, end)).await;
            }));
        }
    }

    /// Commits changes and passes their outcomes to the state machine. They enter the log in this order, without
    /// waiting for each other. Returns whether the recovery continues on this node.
    async fn propose(&mut self, changes: Vec<Change>) -> bool {
        let node = self.context.node_id();
        let points = proposal_pause_points(&changes);
        hold_at(node, points, "before").await;
        if matches!(changes[..], [Change::FinishRecovery { .. }]) {
            self.flush_records().await;
        }
        let propose = |change| self.context.group.propose(self.term, change, SYSTEM_USER, None);
        let results = join_all(changes.into_iter().map(propose)).await;
        hold_at(node, points, "after").await;
        results.into_iter().all(|result| match result {
            // Must not block: this task is also the one that drains the channel.
            Ok(committed) => self.events.try_send(Event::Committed { outcome: committed.outcome }).is_ok(),
            Err(error) => {
                // Leadership was lost or the outcome is unknown. The next leader reads the log and continues.
                tracing::warn!(cluster = %self.cluster, recovery = self.id, %error, "could not commit the recovery's next decision; the leader will resume the \
                     recovery from the log");
                false
            }
        })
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
            _ => {
                tracing::warn!(cluster = %self.cluster, recovery = self.id, "could not commit the recovery's step records")
            }
        }
    }
}

fn fence_ended(cluster: &ClusterId, node: u64, step: &Step, end: StepEnd) -> Event {
    tracing::info!(%cluster, server = %step.target.address, node, step = %step, end = %end, "fence attempt on the old primary finished");
    Event::FenceEnded { node, end }
}

/// Runs a step over a session that its permit covers. If the session is newer than the permit, leadership is
/// confirmed again. Otherwise a node that stalls here could connect after the next leader has verified that
/// none of this node's sessions remain on the server.
///
/// The step holds the server's `queue` until it asks for the session. Otherwise a later step could overtake it
/// during that confirmation, and a rollback could start a receiver before the recovery has stopped it.
async fn run(
    context: &NodeContext,
    (permit, queue): (&mut Permit, &Mutex<()>),
    step: Step,
    deadline: Duration,
) -> StepEnd {
    // The commit that waits may be this node's test write, which keeps a new session from opening.
    if is_releasing_write(&step) {
        return context.ports.servers.run(permit.clone(), step, deadline).await;
    }
    let until = Instant::now() + deadline;
    let left = || until.saturating_duration_since(Instant::now());
    let Some(turn) = context.within(deadline, queue.lock()).await else {
        return StepEnd::Refused { why: format!("another step is still running on {}", step.target.address) };
    };
    let since = match context.ports.servers.open_for(&step, left()).await {
        Ok(since) => since,
        Err(error) => return error.into(),
    };
    if since > permit.confirmed && is_injected(Mutant::SessionNotConfirmed) {
        permit.confirmed = since;
    }
    if since > permit.confirmed {
        match context.group.confirm_leadership(permit.term, since).await {
            Ok(began) => permit.confirmed = began,
            Err(why) => return StepEnd::Refused { why },
        }
    }
    drop(turn);
    context.ports.servers.run(permit.clone(), step, left()).await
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

async fn hold_at(node: u64, points: &[&str], when: &str) {
    for point in points {
        pause_point::hold(node, point, when).await;
    }
}

/// Returns the names of a step's pause points, which the chaos harness uses.
fn step_pause_points(action: &Action, stage: Stage) -> &'static [&'static str] {
    match action {
        Action::StopReceiver { .. } => &["revoke"],
        Action::Fence | Action::MakeReadOnly { .. } => &["fence"],
        Action::Drain { .. } => &["drain"],
        Action::ApplyRelayLog { .. } => &["catch-up"],
        Action::EnableSemiSyncSource { .. } => &["ackers"],
        Action::Detach { .. } => &["detach"],
        Action::MakeWritable { .. } => &["writable"],
        Action::VerifyWrite { .. } => &["verify"],
        Action::Promote { .. } => &["detach", "writable", "verify"],
        Action::Point { .. } if stage == Stage::Ackers => &["acker"],
        Action::Point { .. } | Action::PointByPosition(_) if stage == Stage::Repoint => &["repoint"],
        _ => &[],
    }
}

/// Returns the names of the pause points of proposals that are sent together.
fn proposal_pause_points(changes: &[Change]) -> &'static [&'static str] {
    match changes {
        [Change::DecidePromotion { .. }, Change::RecordIntent { .. }] => &["decide", "drain", "intent"],
        [Change::DecidePromotion { .. } | Change::NextCandidate { .. }] => &["decide"],
        [Change::RecordIntent { .. }] => &["intent"],
        [Change::Publish { .. }] => &["publish"],
        [Change::FinishRecovery { .. }] => &["finish"],
        _ => &[],
    }
}
