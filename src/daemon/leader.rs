//! The leader's task: collects the nodes' verdicts, starts urgent probe rounds, and starts and executes
//! recoveries and operations. All other background work belongs to the reconciler, which runs for the length
//! of the term.
//!
//! This is a single task with a bounded mailbox. It acts only while this node is the leader, and every action
//! is committed to the log first, where it may be refused.

mod canary;
mod hooks;
mod operations;
pub mod ownership;
mod recoveries;
mod refusals;
pub mod start;
pub mod verdicts;

pub use crate::core::structure::ownership::left_to;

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
    refusals::Refusals,
    verdicts::{Gathered, Remembered},
};
use crate::{
    core::{
        agreement::DatedVerdict,
        analysis::Verdict,
        refusal::Refusal,
        replicated::{Change, Outcome, command::StartRecovery},
    },
    daemon::{
        context::Tools, discovery::Discovery, driver::Driven, group::SELF, observer::ObserverHandle,
        ports::Said, reconciler,
    },
    model::server::ClusterId,
    raft::{Committed, Leadership, ProposeError},
};

/// Capacity of the leader task's mailbox.
const INBOX: usize = 1_024;
/// Tick interval while a recovery is running or being resumed.
const TICK: Duration = Duration::from_millis(50);
/// Tick interval otherwise. It can be long, because a recovery always begins with a message or a log entry.
const CALM_TICK: Duration = Duration::from_millis(250);

/// The time of a proposal, on the clocks that are needed to detect a late commit.
#[derive(Debug, Clone, Copy)]
pub struct Proposed {
    /// Monotonic time, used for permits: the commit confirms leadership as of this instant.
    at: Instant,
    /// CLOCK_BOOTTIME in milliseconds, so that a suspension of the machine counts as delay.
    boottime_ms: u64,
    /// The value of [`Tools::suspended_ms`] at that time.
    suspended_ms: u64,
}

impl Proposed {
    /// Returns the current time. Call it before reading the verdicts on which the proposal is based.
    pub fn now(context: &Tools) -> Self {
        let (boottime_ms, suspended_ms) = (context.boottime_ms(), context.suspended_ms());
        Self { at: Instant::now(), boottime_ms, suspended_ms }
    }

    /// Returns the time since the proposal, including suspensions of the machine.
    fn elapsed_ms(&self, context: &Tools) -> u64 {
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
        proposed: Proposed,
        result: Result<Committed, ProposeError>,
        /// The reply channel, if an operator requested the start.
        reply: Option<Asked>,
    },
    /// An operator's request to start a recovery, already validated.
    Operator {
        start: Box<StartRecovery>,
        /// The requesting user.
        by: String,
        /// The client's idempotency key.
        request_id: Option<String>,
        /// Receives the recovery's id or the error.
        reply: Asked,
    },
    /// A detection hook or pre-failover hook has finished.
    Consent {
        cluster: ClusterId,
        /// The primary epoch for which the hook ran.
        epoch: u64,
        /// The hook's result.
        said: Said,
    },
    /// The event that reports a refused recovery was not committed, or its outcome is unknown.
    RefusalUntold {
        cluster: ClusterId,
        /// The request id of the event's proposal.
        request: String,
    },
    /// The proposal to take over a recovery has completed.
    TakenOver {
        /// The recovery's id.
        id: u64,
        proposed: Proposed,
        result: Result<Committed, ProposeError>,
    },
    /// A query for the nodes' current verdicts on a cluster's primary.
    Evidence { cluster: ClusterId, reply: oneshot::Sender<Vec<DatedVerdict>> },
    /// The task that restarts a cluster's canary replica has finished.
    WitnessDone(ClusterId),
    /// Ignored; kept for programs that were written against an earlier release.
    #[doc(hidden)]
    OrderDone(u64),
    /// Ignored, like `OrderDone`.
    #[doc(hidden)]
    UpkeepDone,
    /// Ignored, like `OrderDone`.
    #[doc(hidden)]
    RescuesDone,
}

/// The channel on which the requester of a recovery receives the result.
pub type Asked = oneshot::Sender<Result<u64, StartError>>;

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
    pub async fn tell(&self, message: Message) {
        let _ = self.inbox.send(message).await;
    }

    /// Returns the verdicts that the leader holds for a cluster.
    pub async fn evidence(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        let (reply, response) = oneshot::channel();
        self.tell(Message::Evidence { cluster: cluster.clone(), reply }).await;
        response.await.unwrap_or_default()
    }

    /// Delivers a verdict of any node. It was reached no earlier than `judged_ms` on this node's
    /// CLOCK_BOOTTIME.
    pub async fn verdict(&self, verdict: Verdict, judged_ms: Option<u64>) {
        self.tell(Message::Verdict { verdict, judged_ms }).await;
    }
}

/// Starts the task and returns its mailbox.
pub fn lead(context: Tools, observer: ObserverHandle, _discovery: Arc<Discovery>) -> LeaderHandle {
    let (inbox, messages) = mpsc::channel(INBOX);
    let spawner = context.clone();
    let leader = Leader {
        tools: context,
        observer,
        inbox: inbox.clone(),
        leadership: Leadership::default(),
        gathered: Gathered::default(),
        driven: BTreeMap::new(),
        gathering: BTreeMap::new(),
        takeovers: BTreeMap::new(),
        operations: BTreeMap::new(),
        witnesses: BTreeSet::new(),
        refusals: Refusals::default(),
        consents: hooks::Consents::default(),
        logged: BTreeMap::new(),
        remembered: Remembered::default(),
        work: JoinSet::new(),
    };
    spawner.start(leader.run(messages));
    LeaderHandle { inbox }
}

struct Leader {
    tools: Tools,
    observer: ObserverHandle,
    inbox: mpsc::Sender<Message>,
    leadership: Leadership,
    gathered: Gathered,
    /// Recoveries that this node is executing.
    driven: BTreeMap<u64, Driven>,
    /// Recoveries that wait for fresh verdicts before they are taken over, each with its deadline.
    gathering: BTreeMap<u64, u64>,
    /// Recoveries whose takeover is being committed, each with the reason to cancel it afterwards, if any.
    takeovers: BTreeMap<u64, Option<String>>,
    /// Operations that have a running worker.
    operations: BTreeMap<u64, AbortHandle>,
    /// Clusters with a running task for their canary replica.
    witnesses: BTreeSet<ClusterId>,
    refusals: Refusals,
    consents: hooks::Consents,
    /// For each cluster and node, the label of the last verdict proposed to the log, and when it was
    /// proposed.
    logged: BTreeMap<(ClusterId, u64), (String, u64)>,
    remembered: Remembered,
    work: JoinSet<()>,
}

impl Leader {
    async fn run(mut self, mut messages: mpsc::Receiver<Message>) {
        let mut leadership = self.tools.ports.log.leadership();
        let mut applied = self.tools.ports.log.applied();
        loop {
            let tick = self.tick();
            let message = tokio::select! {
                biased;
                Ok(()) = leadership.changed() => None,
                Some(message) = messages.recv() => Some(message),
                Ok(()) = applied.changed() => None,
                () = self.tools.sleep(tick), if self.leadership.is_leader => None,
                else => return,
            };
            self.follow_leadership(*leadership.borrow_and_update());
            if let Some(message) = message {
                self.hear(message);
            }
            if self.leadership.is_leader {
                self.tend();
            }
        }
    }

    fn tick(&self) -> Duration {
        let is_idle = self.driven.is_empty() && self.gathering.is_empty() && self.takeovers.is_empty();
        if is_idle { CALM_TICK } else { TICK }
    }

    fn follow_leadership(&mut self, now: Leadership) {
        if (now.is_leader, now.term) == (self.leadership.is_leader, self.leadership.term) {
            return;
        }
        tracing::info!(term = now.term, leader = ?now.leader, is_leader = now.is_leader, "Raft leadership changed");
        // Abort all work of the old term, including running statements. A new term starts without verdicts.
        for (_, driven) in std::mem::take(&mut self.driven) {
            driven.task.abort();
        }
        self.work.abort_all();
        self.gathered = Gathered::default();
        self.gathering.clear();
        self.takeovers.clear();
        self.operations.clear();
        self.witnesses.clear();
        self.refusals = Refusals::default();
        self.forget_consents();
        self.logged.clear();
        self.remembered = Remembered::default();
        self.leadership = now;
        if now.is_leader {
            self.tools.ports.servers.drop_busy();
            let leader = LeaderHandle { inbox: self.inbox.clone() };
            let reconcile = reconciler::run(self.tools.clone(), self.observer.clone(), leader, now.term);
            self.work.spawn(self.tools.task(reconcile));
        }
    }

    fn hear(&mut self, message: Message) {
        match message {
            Message::Verdict { verdict, judged_ms } => self.hear_verdict(verdict, judged_ms),
            Message::RoundEnded { cluster, called_ms, verdict } => {
                self.round_ended(&cluster, called_ms, verdict);
            }
            Message::Started { cluster, proposed, result, reply } => {
                self.started(&cluster, proposed, result, reply);
            }
            Message::Operator { start, by, request_id, reply } => {
                let proposed = Proposed::now(&self.tools);
                self.propose_start((*start, proposed), by, request_id, Some(reply))
            }
            Message::Consent { cluster, epoch, said } => self.hear_consent(&cluster, epoch, said),
            Message::RefusalUntold { cluster, request } => self.refusal_untold(&cluster, &request),
            Message::TakenOver { id, proposed, result } => self.taken_over(id, proposed, result),
            Message::Evidence { cluster, reply } => {
                let _ = reply.send(self.gathered.dated_verdicts(&cluster, self.tools.boottime_ms()));
            }
            Message::WitnessDone(cluster) => {
                self.witnesses.remove(&cluster);
            }
            Message::OrderDone(_) | Message::UpkeepDone | Message::RescuesDone => {}
        }
    }

    /// Starts and stops work according to the applied state and the elapsed time.
    fn tend(&mut self) {
        while self.work.try_join_next().is_some() {}
        self.stop_operations();
        self.tend_recoveries();
        self.tend_operations();
        self.tend_witnesses();
    }

    /// Commits a change in the background. A failure is only logged; callers propose important changes again.
    fn commit_aside(&mut self, change: Change) {
        let (group, term) = (self.tools.group.clone(), self.leadership.term);
        self.work.spawn(self.tools.task(async move {
            let name = change.name();
            match group.propose(term, change, SELF, None).await {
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
