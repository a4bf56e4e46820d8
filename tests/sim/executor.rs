//! The simulated `Servers` port of one node process. Like the product's session cache, it keeps one executor
//! session open to each server and lends it to one step at a time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use quorate::{
    core::{
        step::{Step, StepEnd},
        structure::Target,
    },
    daemon::ports::{Host, Probe, Servers},
    executor::Permit,
    model::{
        address::Address,
        facts::ServerFacts,
        server::{Identity, ServerId},
    },
    probe::{ProbeEvent, ProbeSettings, ProbeTarget},
    session::{ReadError, SessionError},
};
use tokio::{
    sync::{Mutex as Lock, MutexGuard, mpsc, watch},
    time::Instant,
};

use super::{
    clock::Clock,
    fleet::{
        Account, Answer, Reply, ServerNo, Statement,
        recipe::{self, Node, SessionLost, SessionState, Wire},
    },
    session::{SessionFailure, SessionHandle, SimSession},
    trace::{Event, PermitInfo},
    world::{POISON, Sim},
};

/// Group name used in session locks.
const GROUP: &str = "sim";
/// Idle sessions are pinged this often.
const PING_EVERY: Duration = Duration::from_secs(10);
/// Timeout for a ping, and for the first statements on a new session.
const PING_WITHIN: Duration = Duration::from_secs(1);
/// Retry interval while there is no session, or it lacks the session lock. It doubles with each failed login.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// Timeout for a one-off read of a server's facts.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

struct Opened {
    session: SimSession,
    state: SessionState,
    since: Instant,
}

#[derive(Default)]
struct Inner {
    opened: Option<Opened>,
    /// Number of consecutive failed logins.
    failed: u32,
}

/// The cached session to one server.
struct CachedSession {
    server: ServerNo,
    address: Address,
    inner: Lock<Inner>,
    handle: Mutex<Option<SessionHandle>>,
    /// Dropping this sender stops the keep-alive task.
    keep_alive: Mutex<Option<watch::Sender<()>>>,
}

/// [`Servers`] of one process.
#[derive(Clone)]
pub struct SimServers {
    sim: Sim,
    node: u64,
    boot: u64,
    host: Arc<dyn Host>,
    nodes: Arc<Mutex<Vec<u64>>>,
    sessions: Arc<Mutex<BTreeMap<ServerId, Arc<CachedSession>>>>,
}

impl SimServers {
    /// Creates the port with no open sessions.
    pub fn new(sim: Sim, node: u64, boot: u64, host: Arc<dyn Host>, nodes: Vec<u64>) -> Self {
        let nodes = Arc::new(Mutex::new(nodes));
        Self { sim, node, boot, host, nodes, sessions: Arc::default() }
    }

    fn cached_session(&self, target: &Target) -> Option<Arc<CachedSession>> {
        let server = self.sim.with(|world| world.server_at(&target.address))?;
        let mut sessions = self.sessions.lock().expect(POISON);
        let fresh = || {
            Arc::new(CachedSession {
                server,
                address: target.address.clone(),
                inner: Lock::default(),
                handle: Mutex::default(),
                keep_alive: Mutex::default(),
            })
        };
        let cached = sessions.entry(target.server.clone()).or_insert_with(fresh);
        if cached.address != target.address {
            cached.end();
            *cached = fresh();
        }
        Some(cached.clone())
    }

    fn recipe_node(&self) -> Node {
        Node { group: GROUP.into(), number: self.node, nodes: self.nodes.lock().expect(POISON).clone() }
    }

    /// Keeps a session open until the sender of `stop` is dropped.
    async fn keep_open(self, cached: Arc<CachedSession>, mut stop: watch::Receiver<()>) {
        loop {
            let (ended, pause) = self.ping_or_reconnect(&cached).await;
            tokio::select! {
                biased;
                _ = stop.changed() => return,
                () = ended => {}
                () = self.sim.clock().sleep(pause) => {}
            }
        }
    }

    async fn ping_or_reconnect(&self, cached: &CachedSession) -> (BoxFuture<'static, ()>, Duration) {
        let mut inner = cached.inner.lock().await;
        if let Some(opened) = inner.opened.as_mut().filter(|opened| opened.session.is_open()) {
            let response = match opened.state.predecessor {
                None => opened.session.run(vec![Statement::Ping], PING_WITHIN).await,
                Some(_) => opened.session.run(vec![take_session_lock(self.node)], PING_WITHIN).await,
            };
            match response {
                Ok(answer) => {
                    if let Some(Reply::SessionLockHolder(holder)) = answer.replies.first() {
                        let taken = opened.state.predecessor.is_some() && holder.is_none();
                        opened.since = if taken { Instant::now() } else { opened.since };
                        opened.state.predecessor = *holder;
                    }
                }
                Err(_) => inner.opened = None,
            }
        }
        if !inner.is_open() {
            inner.opened = None;
            match self.open(&mut inner, cached).await {
                Ok(()) => inner.failed = 0,
                Err(_) => inner.failed = inner.failed.saturating_add(1),
            }
        }
        let holds_lock = inner.opened.as_ref().is_some_and(|opened| opened.state.predecessor.is_none());
        let backoff = (RETRY_INTERVAL * 2u32.pow(inner.failed.min(8))).min(RETRY_INTERVAL_MAX);
        let pause = if holds_lock { PING_EVERY } else { backoff };
        let ended = match &inner.opened {
            Some(opened) => opened.session.handle().ended().boxed(),
            None => std::future::pending().boxed(),
        };
        (ended, pause)
    }

    async fn open(&self, inner: &mut Inner, cached: &CachedSession) -> Result<(), SessionFailure> {
        let owner = (self.node, self.boot);
        let mut session =
            SimSession::open(&self.sim, owner, cached.server, Account::Executor, PING_WITHIN).await?;
        *cached.handle.lock().expect(POISON) = Some(session.handle());
        let first = vec![Statement::LockWaitTimeout(1), take_session_lock(self.node), Statement::AskProfile];
        let answer = session.run(first, PING_WITHIN).await?;
        match &answer.replies[..] {
            [_, Reply::SessionLockHolder(holder), Reply::Profile(profile)] => {
                let state = SessionState {
                    profile: profile.clone(),
                    predecessor: *holder,
                    is_open: true,
                    cleared_in_term: None,
                    executed: None,
                    drained_at: None,
                };
                inner.opened = Some(Opened { session, state, since: Instant::now() });
                Ok(())
            }
            _ => Err(SessionFailure::Closed(format!("{answer:?} at login"))),
        }
    }

    async fn ready(
        self,
        cached: Arc<CachedSession>,
        identity: Identity,
        until: Instant,
    ) -> Result<Instant, String> {
        let mut inner = cached.wait(self.sim.clock(), until).await?;
        if !inner.is_open() {
            self.open_before(&mut inner, &cached, until).await?;
        }
        let opened = inner.opened.as_mut().ok_or("the session was closed")?;
        let mut wire = UnpermittedWire { clock: self.sim.clock(), session: &mut opened.session, until };
        let node = self.recipe_node();
        match recipe::end_predecessor(&mut wire, &node, &identity, &mut opened.state).await {
            Ok(true) => opened.since = Instant::now(),
            Ok(false) => {}
            Err(SessionLost(why)) => return Err(why),
        }
        Ok(opened.since)
    }

    async fn open_before(
        &self,
        inner: &mut Inner,
        cached: &CachedSession,
        until: Instant,
    ) -> Result<(), String> {
        inner.opened = None;
        match self.sim.clock().timeout_at(until, self.open(inner, cached)).await {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(format!("cannot connect to {}: {error}", cached.address)),
            None => Err(format!("timed out connecting to {}", cached.address)),
        }
    }

    async fn lend<'a>(
        &self,
        cached: &'a CachedSession,
        permit: &Permit,
        until: Instant,
    ) -> Result<MutexGuard<'a, Inner>, StepEnd> {
        let refused = |why: String| StepEnd::Refused { why };
        let inner = cached.wait(self.sim.clock(), until).await.map_err(refused)?;
        if !self.permitted(permit) {
            return Err(refused("the permit is no longer valid".to_owned()));
        }
        match inner.opened.as_ref().filter(|opened| opened.session.is_open()) {
            Some(opened) if opened.since <= permit.confirmed => Ok(inner),
            Some(_) => Err(refused(format!(
                "the session to {} was opened after the permit was confirmed",
                cached.address
            ))),
            None => Err(refused(format!("there is no open session to {}", cached.address))),
        }
    }

    /// Returns whether the permit is valid. As with the product's stall detector, a stall invalidates it.
    fn permitted(&self, permit: &Permit) -> bool {
        permit.is_unexpired(Instant::now()) && self.ran_since(permit.confirmed)
    }

    /// Returns whether the permit is valid, without using `Permit::is_unexpired`, which is under test.
    fn in_time(&self, permit: &Permit) -> bool {
        Instant::now() < permit.expires && self.ran_since(permit.confirmed)
    }

    fn ran_since(&self, since: Instant) -> bool {
        self.sim.with(|world| world.process(self.node).is_none_or(|process| process.tasks.ran_since(since)))
    }

    async fn run_step(self, permit: Permit, step: Step, deadline: Duration) -> StepEnd {
        let until = Instant::now() + deadline;
        let Some(cached) = self.cached_session(&step.target) else {
            return StepEnd::Refused { why: format!("no route to {}", step.target.address) };
        };
        let permit_info =
            PermitInfo { recovery: permit.recovery.clone(), log_index: permit.log_index, term: permit.term };
        self.note(|node| Event::StepBegan { node, step: step.clone(), permit: permit_info.clone() });
        let end = match self.lend(&cached, &permit, until).await {
            Ok(mut inner) => {
                let opened = inner.opened.as_mut().expect("lent with a session");
                let mut wire = StepWire {
                    servers: &self,
                    session: &mut opened.session,
                    server: cached.server,
                    permit: &permit,
                    permit_info: permit_info.clone(),
                    step: &step,
                    until,
                };
                let end = recipe::run(&mut wire, &self.recipe_node(), &mut opened.state, &step).await;
                if !opened.session.is_open() {
                    inner.opened = None;
                }
                end
            }
            Err(end) => end,
        };
        self.note(|node| Event::StepEnded {
            node,
            step: step.clone(),
            permit: permit_info,
            end: end.clone(),
        });
        end
    }

    fn note(&self, event: impl FnOnce(u64) -> Event) {
        let node = self.node;
        self.sim.with(|world| world.record_event(event(node)));
    }
}

fn take_session_lock(node: u64) -> Statement {
    Statement::TakeSessionLock(recipe::session_lock_name(GROUP, node))
}

impl Inner {
    fn is_open(&self) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.session.is_open())
    }
}

impl CachedSession {
    async fn wait(&self, clock: &Clock, until: Instant) -> Result<MutexGuard<'_, Inner>, String> {
        let waited = clock.timeout_at(until, self.inner.lock()).await;
        waited.ok_or_else(|| format!("another step is still running on {}", self.address))
    }

    fn close(&self) {
        if let Some(handle) = self.handle.lock().expect(POISON).take() {
            handle.close();
        }
    }

    fn end(&self) {
        *self.keep_alive.lock().expect(POISON) = None;
        self.close();
    }
}

/// A session in use by a step, with its permit and deadline.
struct StepWire<'a> {
    servers: &'a SimServers,
    session: &'a mut SimSession,
    server: ServerNo,
    permit: &'a Permit,
    permit_info: PermitInfo,
    step: &'a Step,
    until: Instant,
}

impl Wire for StepWire<'_> {
    async fn send(&mut self, statements: Vec<Statement>) -> Result<Answer, SessionLost> {
        let (line, in_time) = (self.session.line_no(), self.servers.in_time(self.permit));
        self.servers.sim.with(|world| {
            let session = world.session_of(line);
            world.record_event(Event::Sent {
                node: self.servers.node,
                server: self.server,
                session,
                permit: self.permit_info.clone(),
                in_time,
                target: self.step.target.server.clone(),
                action: self.step.action.name(),
                statements: statements.clone(),
            });
        });
        let left = self.until.saturating_duration_since(Instant::now());
        self.session.run(statements, left).await.map_err(|lost| SessionLost(lost.to_string()))
    }

    async fn sleep(&mut self, ms: u64) {
        self.servers.sim.clock().sleep(Duration::from_millis(ms)).await;
    }

    fn left_ms(&self) -> u64 {
        self.until.saturating_duration_since(Instant::now()).as_millis() as u64
    }

    fn permitted(&self) -> bool {
        self.servers.permitted(self.permit)
    }

    fn term(&self) -> u64 {
        self.permit.term
    }
}

/// A session in use between steps, for statements that need no permit.
struct UnpermittedWire<'a> {
    clock: &'a Clock,
    session: &'a mut SimSession,
    until: Instant,
}

impl Wire for UnpermittedWire<'_> {
    async fn send(&mut self, statements: Vec<Statement>) -> Result<Answer, SessionLost> {
        let left = self.until.saturating_duration_since(Instant::now());
        self.session.run(statements, left).await.map_err(|lost| SessionLost(lost.to_string()))
    }

    async fn sleep(&mut self, ms: u64) {
        self.clock.sleep(Duration::from_millis(ms)).await;
    }

    fn left_ms(&self) -> u64 {
        self.until.saturating_duration_since(Instant::now()).as_millis() as u64
    }

    fn permitted(&self) -> bool {
        true
    }

    fn term(&self) -> u64 {
        0
    }
}

impl Servers for SimServers {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        let process = (self.node, self.boot);
        Box::new(self.sim.with(|world| world.start_prober(process, target, settings, events)))
    }

    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let server = self.sim.with(|world| world.server_at(address));
        async move {
            let failed = |error: SessionFailure| match error {
                SessionFailure::Refused => SessionError::Refused,
                SessionFailure::Silent(_) => SessionError::Silent { awaited: "answer", after: READ_TIMEOUT },
                other => SessionError::Closed(other.to_string()),
            };
            let Some(server) = server else {
                return Err(SessionError::Unreachable("no such host".into()).into());
            };
            let process = (self.node, self.boot);
            let session = SimSession::open(&self.sim, process, server, Account::Probe, READ_TIMEOUT).await;
            let mut session = session.map_err(failed)?;
            let answer = session.run(vec![Statement::ReadFacts(true)], READ_TIMEOUT).await.map_err(failed)?;
            match answer.replies.into_iter().next() {
                Some(Reply::Facts(facts)) => Ok((*facts).clone()),
                other => Err(SessionError::Protocol(format!("{other:?}")).into()),
            }
        }
        .boxed()
    }

    fn prepare(&self, target: &Target) {
        let Some(cached) = self.cached_session(target) else { return };
        let mut keep_alive = cached.keep_alive.lock().expect(POISON);
        if keep_alive.is_none() {
            let (tx, rx) = watch::channel(());
            *keep_alive = Some(tx);
            let work = self.clone().keep_open(cached.clone(), rx);
            tokio::spawn(self.host.task(Box::pin(work)));
        }
    }

    fn forget(&self, server: &ServerId) {
        if let Some(cached) = self.sessions.lock().expect(POISON).remove(server) {
            cached.end();
        }
    }

    fn drop_all(&self) {
        for cached in self.sessions.lock().expect(POISON).values() {
            cached.close();
        }
    }

    fn drop_busy(&self) {
        for cached in self.sessions.lock().expect(POISON).values() {
            if cached.inner.try_lock().is_err() {
                cached.close();
            }
        }
    }

    fn set_nodes(&self, nodes: Vec<u64>) {
        *self.nodes.lock().expect(POISON) = nodes;
    }

    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, String>> {
        let until = Instant::now() + deadline;
        self.note(|node| Event::Opening { node, server: target.server.clone() });
        match self.cached_session(target) {
            Some(cached) => self.clone().ready(cached, target.identity.clone(), until).boxed(),
            None => std::future::ready(Err(format!("no route to {}", target.address))).boxed(),
        }
    }

    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd> {
        self.clone().run_step(permit, step, deadline).boxed()
    }
}
