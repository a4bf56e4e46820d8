//! The leader's task: collects the nodes' verdicts, starts urgent probe rounds, and starts and executes
//! recoveries and operations. All other background work belongs to the reconciler, which runs for the length
//! of the term.
//!
//! This is a single task with a bounded mailbox. It acts only while this node is the leader, and every action
//! is committed to the log first, where it may be refused.

mod admission;
mod backoff;
mod canary;
mod hooks;
mod operations;
mod outages;
pub mod ownership;
mod recoveries;
mod refusals;
pub mod start;
mod verdict_log;
pub mod verdicts;

pub use quorate_core::structure::ownership::replication_group_reason;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use self::{
    backoff::UndecidedFailovers,
    outages::OutageChecks,
    refusals::Refusals,
    verdict_log::VerdictLog,
    verdicts::{Renewal, VerdictTable},
};
use crate::{
    act::driver::RecoveryHandle,
    base::{context::NodeContext, group::SYSTEM_USER, ports::HookResult},
    lead::reconciler,
    observe::observer::ObserverHandle,
};
use quorate_core::{
    agreement::DatedVerdict,
    analysis::Verdict,
    plan::admission::Admission,
    reconcile,
    refusal::Refusal,
    replicated::{Change, Changed, Outcome, State, command::StartRecovery},
};
use quorate_model::server::ClusterId;
use quorate_raft::{Committed, Leadership, ProposeError};

/// Capacity of the leader task's mailbox.
const INBOX_CAPACITY: usize = 1_024;
/// The number of messages that are handled before failovers are admitted and other tasks get a turn.
const MESSAGES_PER_TURN: usize = 128;
/// Tick interval while a recovery is running or waiting.
const TICK_MS: u64 = 50;
/// Tick interval otherwise. It can be long, because a recovery always begins with a message or a log entry.
const IDLE_TICK: Duration = Duration::from_millis(250);

/// The time of a proposal, on the clocks that are needed to detect a late commit.
#[derive(Debug, Clone, Copy)]
pub struct ProposalTime {
    /// Monotonic time, used for permits: the commit confirms leadership as of this instant.
    at: Instant,
    /// CLOCK_BOOTTIME in milliseconds, so that a suspension of the machine counts as delay.
    boottime_ms: u64,
    /// The value of [`NodeContext::suspended_ms`] at that time.
    suspended_ms: u64,
}

impl ProposalTime {
    /// Returns the current time. Call it before reading the verdicts on which the proposal is based.
    pub fn current(context: &NodeContext) -> Self {
        let (boottime_ms, suspended_ms) = (context.boottime_ms(), context.suspended_ms());
        Self { at: Instant::now(), boottime_ms, suspended_ms }
    }

    /// Returns the time since the proposal, including suspensions of the machine.
    fn elapsed_ms(&self, context: &NodeContext) -> u64 {
        context.boottime_ms().saturating_sub(self.boottime_ms)
    }
}

/// A message to the leader's task.
pub enum Message {
    /// A node's verdict.
    Verdict {
        verdict: Verdict,
        /// The earliest time at which the verdict can have been reached, in milliseconds of this node's
        /// CLOCK_BOOTTIME. `None` if unknown.
        judged_ms: Option<u64>,
    },
    /// One node's part of an urgent probe round has ended.
    RoundEnded {
        cluster: ClusterId,
        /// When the round was started, in milliseconds of this node's CLOCK_BOOTTIME. No response is older.
        called_ms: u64,
        /// The node's verdict, if it returned a valid one.
        verdict: Option<Verdict>,
    },
    /// The proposal to start a recovery has completed.
    Started {
        cluster: ClusterId,
        proposed: ProposalTime,
        result: Result<Committed, ProposeError>,
        /// The reply channel, if an operator requested the start.
        reply: Option<StartReply>,
    },
    /// An operator's request to start a recovery, already validated.
    Operator {
        start: Box<StartRecovery>,
        /// The requesting user.
        by: String,
        /// The client's idempotency key.
        request_id: Option<String>,
        /// Receives the recovery's id or the error.
        reply: StartReply,
    },
    /// A detection hook or pre-failover hook has finished.
    Consent {
        cluster: ClusterId,
        /// The primary epoch for which the hook ran.
        epoch: u64,
        /// The hook's result.
        said: HookResult,
    },
    /// The event that reports a refused recovery was not committed, or its outcome is unknown.
    RefusalNotCommitted {
        cluster: ClusterId,
        /// The request id of the event's proposal.
        request: String,
    },
    /// The proposal to take over a recovery has completed.
    TakenOver {
        /// The recovery's id.
        id: u64,
        proposed: ProposalTime,
        result: Result<Committed, ProposeError>,
    },
    /// A query for the nodes' current verdicts on a cluster's primary.
    Evidence { cluster: ClusterId, reply: oneshot::Sender<Vec<DatedVerdict>> },
    /// The task that restarts a cluster's canary replica has finished.
    CanaryDone(ClusterId),
    /// A node's statement that its healthy verdicts still hold.
    Renewal(Renewal),
    /// The check whether this datacenter is lost has ended.
    OutageChecked(String),
}

/// The channel on which the requester of a recovery receives the result.
pub type StartReply = oneshot::Sender<Result<u64, StartError>>;

/// The reason why a requested recovery was not started.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum StartError {
    /// The state machine refused the start.
    #[error("{0}")]
    Refused(Refusal),
    /// The start was not committed, or its outcome is unknown.
    #[error("{0}")]
    NotCommitted(ProposeError),
}

/// The leader's mailbox.
#[derive(Clone)]
pub struct LeaderHandle {
    inbox: mpsc::Sender<Message>,
}

impl LeaderHandle {
    /// Sends a message, waiting if the mailbox is full.
    pub async fn send(&self, message: Message) {
        let _ = self.inbox.send(message).await;
    }

    /// Requests the start of a recovery. Returns `None` if the leadership ends before the outcome is known.
    pub(crate) async fn start_recovery(
        &self,
        start: Box<StartRecovery>,
        by: &str,
        request_id: Option<&str>,
    ) -> Option<Result<u64, StartError>> {
        let (reply, response) = oneshot::channel();
        self.send(Message::Operator {
            start,
            by: by.to_owned(),
            request_id: request_id.map(str::to_owned),
            reply,
        })
        .await;
        response.await.ok()
    }

    /// Returns the means by which the reconciler starts switchovers.
    fn for_reconciler(self) -> reconciler::StartSwitchover {
        Arc::new(move |start| {
            let leader = self.clone();
            Box::pin(async move {
                match leader.start_recovery(start, SYSTEM_USER, None).await {
                    Some(Ok(_)) => reconcile::Outcome::Done,
                    Some(Err(StartError::Refused(refusal))) => refusal.into(),
                    Some(Err(StartError::NotCommitted(_))) | None => reconcile::Outcome::Postponed,
                }
            })
        })
    }

    /// Returns the verdicts that the leader holds for a cluster.
    pub async fn evidence(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        let (reply, response) = oneshot::channel();
        self.send(Message::Evidence { cluster: cluster.clone(), reply }).await;
        response.await.unwrap_or_default()
    }

    /// Delivers a verdict of any node. It was reached no earlier than `judged_ms` on this node's
    /// CLOCK_BOOTTIME.
    pub async fn verdict(&self, verdict: Verdict, judged_ms: Option<u64>) {
        self.send(Message::Verdict { verdict, judged_ms }).await;
    }
}

/// Starts the task and returns its mailbox.
pub fn lead(context: NodeContext, observer: ObserverHandle) -> LeaderHandle {
    let (inbox, messages) = mpsc::channel(INBOX_CAPACITY);
    let spawner = context.clone();
    let leader = Leader {
        context,
        observer,
        inbox: inbox.clone(),
        leadership: Leadership::default(),
        verdicts: VerdictTable::default(),
        running_recoveries: BTreeMap::new(),
        awaiting_verdicts: BTreeMap::new(),
        takeovers: BTreeMap::new(),
        operations: BTreeMap::new(),
        canary_tasks: BTreeSet::new(),
        refusals: Refusals::default(),
        undecided: UndecidedFailovers::default(),
        peer_watermarks: BTreeMap::new(),
        hook_runs: hooks::HookRuns::default(),
        verdict_log: VerdictLog::default(),
        admission: Admission::default(),
        outage_checks: OutageChecks::default(),
        seen_index: None,
        active: BTreeSet::new(),
        concerned: BTreeSet::new(),
        next_tick_ms: 0,
        work: JoinSet::new(),
    };
    spawner.start(leader.run(messages));
    LeaderHandle { inbox }
}

struct Leader {
    context: NodeContext,
    observer: ObserverHandle,
    inbox: mpsc::Sender<Message>,
    leadership: Leadership,
    verdicts: VerdictTable,
    /// Recoveries that this node is executing, by cluster and id.
    running_recoveries: BTreeMap<ClusterId, BTreeMap<u64, RecoveryHandle>>,
    /// The id and the deadline of each cluster's recovery that waits for fresh verdicts before its takeover.
    awaiting_verdicts: BTreeMap<ClusterId, (u64, u64)>,
    /// Recoveries whose takeover is being committed, each with the reason to cancel it afterwards, if any.
    takeovers: BTreeMap<u64, Option<String>>,
    /// Operations that have a running worker, by cluster and id.
    operations: BTreeMap<ClusterId, BTreeMap<u64, AbortHandle>>,
    /// Clusters with a running task for their canary replica.
    canary_tasks: BTreeSet<ClusterId>,
    refusals: Refusals,
    undecided: UndecidedFailovers,
    /// The other voters' watermarks for the clusters whose failover is decided from the probes first.
    peer_watermarks: BTreeMap<ClusterId, crate::observe::observer::readiness::PeerWatermarks>,
    hook_runs: hooks::HookRuns,
    verdict_log: VerdictLog,
    admission: Admission,
    outage_checks: OutageChecks,
    /// The log index up to which changed clusters have been reconciled; `None` at the start of a term.
    seen_index: Option<u64>,
    /// The clusters with a recovery, an operation or an unfinished canary check. Each tick reconciles them.
    active: BTreeSet<ClusterId>,
    /// The clusters that the messages of this turn have concerned.
    concerned: BTreeSet<ClusterId>,
    next_tick_ms: u64,
    work: JoinSet<()>,
}

impl Leader {
    async fn run(mut self, mut messages: mpsc::Receiver<Message>) {
        let mut leadership = self.context.ports.log.leadership();
        let mut applied = self.context.ports.log.applied();
        loop {
            let tick = self.tick_interval();
            let message = tokio::select! {
                biased;
                Ok(()) = leadership.changed() => None,
                Some(message) = messages.recv() => Some(message),
                Ok(()) = applied.changed() => None,
                () = self.context.sleep(tick), if self.leadership.is_leader => None,
                else => return,
            };
            self.follow_leadership(*leadership.borrow_and_update());
            if let Some(message) = message {
                self.handle_message(message);
            }
            // Failures that are reported together are admitted together, in the order of their priority.
            for message in std::iter::from_fn(|| messages.try_recv().ok()).take(MESSAGES_PER_TURN) {
                self.handle_message(message);
            }
            if self.leadership.is_leader {
                self.reconcile();
            }
            if !messages.is_empty() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns how long to wait if nothing happens.
    fn tick_interval(&self) -> Duration {
        let now_ms = self.context.now_ms();
        let is_idle = self.active.is_empty() && self.admission.waiting() == 0;
        let until = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(now_ms));
        let tick = if is_idle { IDLE_TICK } else { until(self.next_tick_ms) };
        self.verdict_log.next_due_ms().map_or(tick, |due_ms| tick.min(until(due_ms)))
    }

    fn follow_leadership(&mut self, now: Leadership) {
        if (now.is_leader, now.term) == (self.leadership.is_leader, self.leadership.term) {
            return;
        }
        tracing::info!(
            term = now.term,
            leader = now.leader,
            is_leader = now.is_leader,
            "the group's leadership changed"
        );
        // Abort all work of the old term, including running statements. A new term starts without verdicts.
        for recovery in
            std::mem::take(&mut self.running_recoveries).into_values().flat_map(BTreeMap::into_values)
        {
            recovery.task.abort();
        }
        self.work.abort_all();
        self.verdicts = VerdictTable::default();
        self.awaiting_verdicts.clear();
        self.takeovers.clear();
        self.operations.clear();
        self.canary_tasks.clear();
        self.refusals = Refusals::default();
        self.undecided = UndecidedFailovers::default();
        self.peer_watermarks.clear();
        self.clear_hook_runs();
        self.verdict_log = VerdictLog::default();
        self.admission = Admission::default();
        self.outage_checks = OutageChecks::default();
        self.seen_index = None;
        self.active.clear();
        self.concerned.clear();
        self.leadership = now;
        if now.is_leader {
            self.context.ports.servers.drop_busy();
            let group = self.context.group.clone();
            self.work.spawn(self.context.task(async move {
                // If this fails, the first proposal tries again.
                let _ = group.start_log_clock(now.term).await;
            }));
            let leader = LeaderHandle { inbox: self.inbox.clone() };
            let reconcile = reconciler::run(
                self.context.clone(),
                self.observer.clone(),
                leader.for_reconciler(),
                now.term,
            );
            self.work.spawn(self.context.task(reconcile));
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Verdict { verdict, judged_ms } => self.on_verdict(verdict, judged_ms),
            Message::RoundEnded { cluster, called_ms, verdict } => {
                self.round_ended(&cluster, called_ms, verdict);
            }
            Message::Started { cluster, proposed, result, reply } => {
                self.on_start_committed(&cluster, proposed, result, reply);
            }
            Message::Operator { start, by, request_id, reply } => {
                let proposed = ProposalTime::current(&self.context);
                self.propose_start((*start, proposed), by, request_id, Some(reply))
            }
            Message::Consent { cluster, epoch, said } => self.on_hook_finished(&cluster, epoch, said),
            Message::RefusalNotCommitted { cluster, request } => {
                self.on_refusal_not_committed(&cluster, &request)
            }
            Message::TakenOver { id, proposed, result } => self.on_takeover_committed(id, proposed, result),
            Message::Evidence { cluster, reply } => {
                let _ = reply.send(self.verdicts.dated_verdicts(&cluster, self.context.boottime_ms()));
            }
            Message::CanaryDone(cluster) => {
                self.canary_tasks.remove(&cluster);
                self.concerned.insert(cluster);
            }
            Message::Renewal(renewal) => self.verdicts.renew(renewal),
            Message::OutageChecked(datacenter) => self.on_outage_checked(&datacenter),
        }
    }

    /// Starts and stops work in the clusters that log entries or messages have concerned, and at each tick in
    /// all active ones.
    fn reconcile(&mut self) {
        while self.work.try_join_next().is_some() {}
        let mut due = std::mem::take(&mut self.concerned);
        let seen_index = self.seen_index;
        let (changed, index) = self.context.read(|state| {
            let changed = match seen_index.map_or(Changed::All, |index| state.changed_since(index)) {
                Changed::Clusters(changed) => changed,
                Changed::All => state.clusters.keys().filter(|id| is_active(state, id)).cloned().collect(),
            };
            (changed, state.last_change_index())
        });
        self.seen_index = Some(index);
        due.extend(changed);
        let now_ms = self.context.now_ms();
        if now_ms >= self.next_tick_ms {
            self.next_tick_ms = now_ms + TICK_MS;
            due.extend(self.active.iter().cloned());
        }
        due.into_iter().for_each(|id| self.reconcile_cluster(id));
        self.admit();
        self.log_due_verdicts();
    }

    fn reconcile_cluster(&mut self, id: ClusterId) {
        self.stop_operations(&id);
        self.reconcile_recovery(&id);
        self.follow_undecided_failover(&id);
        self.start_operation_workers(&id);
        self.reconcile_canary(&id);
        self.release_place_if_done(&id);
        let (exists, is_active) =
            self.context.read(|state| (state.clusters.contains_key(&id), is_active(state, &id)));
        if !exists {
            self.on_primary_back(&id);
            self.verdict_log.forget_proposals(&id);
            self.verdicts.rounds.remove(&id);
        }
        match is_active || self.running_recoveries.contains_key(&id) {
            true => self.active.insert(id),
            false => self.active.remove(&id),
        };
    }

    /// Commits a change in the background. A failure is only logged; callers propose important changes again.
    fn commit_in_background(&mut self, change: Change) {
        let (group, term) = (self.context.group.clone(), self.leadership.term);
        self.work.spawn(self.context.task(async move {
            let name = change.name();
            match group.propose(term, change, SYSTEM_USER, None).await {
                Ok(Committed { outcome: Outcome::Refused(refusal), .. }) => {
                    tracing::info!(command = name, %refusal, "a background command was refused");
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::info!(command = name, %error, "a background command could not be committed")
                }
            }
        }));
    }
}

/// Returns whether the log has unfinished work in a cluster.
fn is_active(state: &State, id: &ClusterId) -> bool {
    state.clusters.get(id).is_some_and(|cluster| {
        cluster.active_recovery.is_some()
            || cluster.canary.as_ref().is_some_and(|check| !check.settled)
            || state.active_operations(id).next().is_some()
    })
}
