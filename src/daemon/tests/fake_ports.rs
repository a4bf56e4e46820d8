//! Fake ports for node 1 of three. The state machine is the real one, commands are applied as soon as they
//! are proposed, other nodes never respond, and most steps never finish. Steps are recorded together with
//! whether this node owned their recovery.

mod servers;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::{self, BoxFuture, FutureExt as _};
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

pub(crate) use self::servers::REFUSED_COMMAND;
use crate::base::ports::{
    BatchReceipt, Delegation, HookResult, Host, Log, PeerError, Peers, Ports, VerdictBatch,
};
use quorate_config::Config;
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::watermarks::Watermarks,
    publish::Notification,
    replicated::{
        Change, Command, EventKind, OperationStatus, Outcome, Recovery, RecoveryKind, State,
        command::StartRecovery,
    },
    samples,
    step::StepEnd,
};
use quorate_model::{
    server::{ClusterId, Flavor},
    sinks::Destination,
};
use quorate_raft::{Committed, Leadership, Membership, NodeInfo, ProposeError, ReadError};
use quorate_web::metrics::Gauge;

/// The id of the node under test.
pub(crate) const ME: u64 = 1;
/// How long a test waits for an expected event, in virtual time.
const DEADLINE: Duration = Duration::from_secs(30);

/// The state behind the fake ports, which tests control and inspect.
pub struct FakePorts {
    state: Mutex<State>,
    leadership: watch::Sender<Leadership>,
    applied: watch::Sender<u64>,
    /// The name of the commands that block until they are released.
    held: Mutex<Option<&'static str>>,
    released: Notify,
    /// The name of the commands whose proposal fails with an unknown outcome.
    lost: Mutex<Option<&'static str>>,
    /// A command that another node commits right after the next command with the given name, or at the next
    /// read barrier.
    injected: Mutex<Option<(&'static str, Command)>>,
    /// Each step or driver started for a recovery, such as `drain of 11 in term 1`, and whether this node
    /// owned the recovery then.
    begun: Mutex<Vec<(String, bool)>>,
    /// The names of the steps that this node ran itself.
    ran: Mutex<Vec<String>>,
    step_started: Notify,
    opens_new_sessions: Mutex<bool>,
    /// Whether read barriers fail.
    pub is_cut_off: AtomicBool,
    /// How long the next read barrier takes.
    pub next_barrier_ms: AtomicU64,
    /// Whether the process has stalled unnoticed. The next step of an operation detects it.
    has_stalled: AtomicBool,
    stall_ended_at: Mutex<Option<Instant>>,
    next_unique_id: AtomicU64,
    began: Instant,
    suspended_ms: AtomicU64,
    /// The result of every hook. With `None`, hooks never finish.
    pub hook_result: Mutex<Option<HookResult>>,
    /// The commands that were run as pre-hooks, in order.
    pub hooks_run: Mutex<Vec<String>>,
}

impl FakePorts {
    /// Creates ports in which node 1 is the leader in term 1, with one healthy cluster of four servers.
    pub fn new() -> Arc<Self> {
        let voters = (1..=3).map(|n| (n, format!("i{n}"))).collect();
        let mut state = State { voters, ..samples::state() };
        let cluster = samples::cluster(Flavor::MySql, 4);
        state.clusters.insert(cluster.id.clone(), cluster);
        let fakes = Self {
            state: Mutex::new(state),
            leadership: watch::channel(Leadership::default()).0,
            applied: watch::channel(10).0,
            held: Mutex::new(None),
            released: Notify::new(),
            lost: Mutex::new(None),
            injected: Mutex::new(None),
            begun: Mutex::new(Vec::new()),
            ran: Mutex::new(Vec::new()),
            step_started: Notify::new(),
            opens_new_sessions: Mutex::new(false),
            is_cut_off: AtomicBool::new(false),
            next_barrier_ms: AtomicU64::new(0),
            has_stalled: AtomicBool::new(false),
            stall_ended_at: Mutex::new(None),
            next_unique_id: AtomicU64::new(0),
            began: Instant::now(),
            suspended_ms: AtomicU64::new(0),
            hook_result: Mutex::new(None),
            hooks_run: Mutex::default(),
        };
        fakes.become_leader(1);
        Arc::new(fakes)
    }

    pub fn ports(self: &Arc<Self>) -> Ports {
        Ports { log: self.clone(), peers: self.clone(), servers: self.clone(), host: self.clone() }
    }

    /// Makes this node the leader in `term`.
    pub(crate) fn become_leader(&self, term: u64) {
        self.set_leader(ME, term);
    }

    /// Makes `node` the leader in `term`.
    pub(crate) fn set_leader(&self, node: u64, term: u64) {
        self.leadership.send_replace(Leadership { term, leader: Some(node), is_leader: node == ME });
    }

    /// Simulates a suspension of the machine.
    pub(crate) fn suspend_machine(&self, for_ms: u64) {
        self.suspended_ms.fetch_add(for_ms, Ordering::Relaxed);
    }

    /// Makes every step open a new session, which takes a moment.
    pub(crate) fn require_new_sessions(&self) {
        *lock(&self.opens_new_sessions) = true;
    }

    /// Simulates a stall that invalidates the next step's permit.
    pub fn stall(&self) {
        self.has_stalled.store(true, Ordering::Relaxed);
    }

    /// Blocks commands with this name before they are applied.
    pub fn hold(&self, name: &'static str) {
        *lock(&self.held) = Some(name);
    }

    /// Makes proposals of commands with this name fail with an unknown outcome.
    pub fn lose(&self, name: &'static str) {
        *lock(&self.lost) = Some(name);
    }

    /// Ends the effect of `hold` and `lose`.
    pub fn release(&self) {
        *lock(&self.held) = None;
        *lock(&self.lost) = None;
        self.released.notify_waiters();
    }

    /// Makes node 2 commit `change` in term 2 right after the next command called `name`, before its proposer
    /// gets the result. With the name `read_barrier`, it commits before the next barrier returns.
    pub(crate) fn commit_after(&self, name: &'static str, change: Change) {
        *lock(&self.injected) = Some((name, command(2, 2, change)));
    }

    /// Applies a change as the current leader and returns its outcome.
    pub fn commit(&self, change: Change) -> Outcome {
        let Leadership { leader, term, .. } = *self.leadership.borrow();
        self.apply(&command(leader.expect("there is a leader"), term, change))
    }

    /// Returns everything started for recoveries so far, and the part of it for recoveries that this node did
    /// not own.
    pub(crate) fn started_work(&self) -> (Vec<String>, Vec<String>) {
        let begun = lock(&self.begun);
        let foreign = begun.iter().filter(|(_, is_owned)| !is_owned);
        (
            begun.iter().map(|(what, _)| what.clone()).collect(),
            foreign.map(|(what, _)| what.clone()).collect(),
        )
    }

    /// Returns the names of the steps that this node ran.
    pub fn ran(&self) -> Vec<String> {
        lock(&self.ran).clone()
    }

    /// Waits until a step or driver has started whose description begins with `what`.
    pub(crate) async fn wait_for_start(&self, what: &str) {
        let seen = async {
            loop {
                let notified = self.step_started.notified();
                if self.started_work().0.iter().any(|begun| begun.starts_with(what)) {
                    return;
                }
                notified.await;
            }
        };
        let in_time = timeout(DEADLINE, seen).await;
        assert!(in_time.is_ok(), "no {what} in {:?}", self.started_work().0);
    }

    /// Returns the texts of the refusal events in the audit log.
    pub fn refusals(&self) -> Vec<String> {
        let state = lock(&self.state);
        let refused = state.audit.iter().filter(|entry| entry.kind == EventKind::RecoveryRefused);
        refused.map(|entry| entry.text.clone()).collect()
    }

    /// Returns an operation's status.
    pub(crate) fn operation_status(&self, id: u64) -> OperationStatus {
        lock(&self.state).operations[&id].status.clone()
    }

    /// Waits until an operation has ended, and returns its status.
    pub(crate) async fn wait_for_operation(&self, id: u64) -> OperationStatus {
        let mut applied = self.applied.subscribe();
        let over = applied.wait_for(|_| self.operation_status(id).ended());
        assert!(matches!(timeout(DEADLINE, over).await, Ok(Ok(_))), "{:?}", self.operation_status(id));
        self.operation_status(id)
    }

    pub fn set_voters(&self, count: u64) {
        lock(&self.state).voters = (1..=count).map(|n| (n, format!("i{n}"))).collect();
    }

    /// Returns the id of the cluster's active recovery.
    pub fn active_recovery(&self) -> Option<u64> {
        lock(&self.state).clusters.values().find_map(|cluster| cluster.active_recovery)
    }

    pub fn recovery(&self, id: u64) -> Recovery {
        lock(&self.state).recoveries[&id].clone()
    }

    fn apply(&self, command: &Command) -> Outcome {
        let mut state = lock(&self.state);
        let index = *self.applied.borrow() + 1;
        let outcome = state.apply_entry(index, command);
        drop(state);
        self.applied.send_replace(index);
        outcome
    }

    fn apply_injected(&self, at: &'static str) {
        let injected = lock(&self.injected).take_if(|(name, _)| *name == at);
        if let Some((_, command)) = injected {
            self.apply(&command);
        }
    }

    fn record_started(&self, what: &str, recovery: u64, term: u64) {
        let is_owned = lock(&self.state).recoveries.get(&recovery).is_some_and(|r| r.driven_by(ME, term));
        lock(&self.begun).push((format!("{what} of {recovery} in term {term}"), is_owned));
        self.step_started.notify_waiters();
    }
}

/// Returns a command that starts a recovery of the sample cluster.
pub fn start(kind: RecoveryKind) -> StartRecovery {
    let cluster = samples::cluster(Flavor::MySql, 4);
    let evidence =
        if kind == RecoveryKind::Failover { vec![samples::dead(1), samples::dead(2)] } else { vec![] };
    StartRecovery {
        kind,
        cluster: cluster.id.clone(),
        class: quorate_core::analysis::Class::Primary,
        code: None,
        epoch: cluster.epoch,
        generation: cluster.generation,
        subject: samples::id(1),
        evidence,
        revoked: quorate_core::plan::revoked::select(&cluster, |_| false),
        semi_sync: None,
        waived: vec![],
        to: None,
        shown: None,
        kill_writers: false,
    }
}

fn command(node: u64, term: u64, change: Change) -> Command {
    Command { at_ms: 1_000, wall_ms: 0, node, term, by: "t".into(), request_id: None, change }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

impl Log for FakePorts {
    fn node_id(&self) -> u64 {
        ME
    }

    fn incarnation(&self) -> &str {
        "i1"
    }

    fn with_state(&self, reader: &mut dyn FnMut(&State)) {
        reader(&lock(&self.state));
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn membership(&self) -> Membership {
        let voters = BTreeSet::from([1, 2, 3]);
        let nodes = voters.iter().map(|node| (*node, NodeInfo::default())).collect();
        Membership { voters, nodes, ..Membership::default() }
    }

    fn propose(&self, term: u64, command: Command) -> BoxFuture<'_, Result<Committed, ProposeError>> {
        async move {
            let name = command.change.name();
            loop {
                let released = self.released.notified();
                if *lock(&self.held) != Some(name) {
                    break;
                }
                released.await;
            }
            if self.leadership.borrow().term != term {
                return Err(ProposeError::NotLeader { leader: None });
            }
            if *lock(&self.lost) == Some(name) {
                return Err(ProposeError::Unknown { what: "the majority is gone".into() });
            }
            let outcome = self.apply(&command);
            let index = *self.applied.borrow();
            self.apply_injected(name);
            Ok(Committed { index, term, outcome })
        }
        .boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>> {
        if self.is_cut_off.load(Ordering::Relaxed) {
            return future::ready(Err(ReadError::NoQuorum)).boxed();
        }
        self.apply_injected("read_barrier");
        let index = *self.applied.borrow();
        match self.next_barrier_ms.swap(0, Ordering::Relaxed) {
            0 => future::ready(Ok(index)).boxed(),
            ms => sleep(Duration::from_millis(ms)).map(move |()| Ok(index)).boxed(),
        }
    }

    fn leadership_now(&self) -> Leadership {
        *self.leadership().borrow()
    }

    fn applied_now(&self) -> u64 {
        *self.applied().borrow()
    }
}

/// Every request to another node fails.
impl Peers for FakePorts {
    fn urgent(
        &self,
        _node: u64,
        _cluster: ClusterId,
        _bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, PeerError>> {
        no_response()
    }

    fn delegate(&self, _node: u64, delegation: Delegation) -> BoxFuture<'static, Result<StepEnd, PeerError>> {
        self.record_started(delegation.step.action.name(), delegation.recovery, delegation.term);
        no_response()
    }

    fn watermarks(
        &self,
        _node: u64,
        _cluster: ClusterId,
    ) -> BoxFuture<'static, Result<Watermarks, PeerError>> {
        no_response()
    }

    fn repairable_problems(
        &self,
        _node: u64,
        _cluster: ClusterId,
    ) -> BoxFuture<'static, Result<RepairableProblems, PeerError>> {
        no_response()
    }

    fn release(&self, _node: u64) -> BoxFuture<'static, Result<quorate_model::upgrade::Release, PeerError>> {
        no_response()
    }

    fn submit(
        &self,
        _node: u64,
        _change: Change,
        _by: String,
        _request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), PeerError>> {
        no_response()
    }

    fn report_batch(&self, _: u64, _: VerdictBatch) -> BoxFuture<'static, Result<BatchReceipt, PeerError>> {
        no_response()
    }

    fn hold_clients(
        &self,
        _: u64,
        _: ClusterId,
        _: u64,
        _: u64,
    ) -> BoxFuture<'static, Result<bool, PeerError>> {
        no_response()
    }
}

fn no_response<T: Send + 'static>() -> BoxFuture<'static, Result<T, PeerError>> {
    future::ready(Err(PeerError::NoAnswer("no answer".to_owned()))).boxed()
}

impl Host for FakePorts {
    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64 + 1_000
    }

    fn boottime_ms(&self) -> u64 {
        self.now_ms() + self.suspended_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn unique(&self) -> String {
        format!("unique {}", self.next_unique_id.fetch_add(1, Ordering::Relaxed))
    }

    fn pauses(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    fn ran_since(&self, since: Instant) -> bool {
        lock(&self.stall_ended_at).is_none_or(|woke| woke <= since)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn ask(&self, program: &str, _question: Notification) -> BoxFuture<'static, HookResult> {
        lock(&self.hooks_run).push(program.to_owned());
        match lock(&self.hook_result).clone() {
            Some(result) => Box::pin(std::future::ready(result)),
            None => Box::pin(std::future::pending()),
        }
    }

    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }

    fn report_sources(&self) -> Option<(Config, Gauge)> {
        None
    }

    fn clock_id(&self) -> Option<u64> {
        None
    }

    fn pausing_ms(&self) -> u64 {
        0
    }

    fn stalled_ms(&self) -> u64 {
        0
    }

    fn defines(&self, _: &Destination) -> bool {
        true
    }

    fn holds_upgrade(&self) -> bool {
        false
    }

    fn spawn_on_fleet_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn spawn_on_control_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
}
