//! Runs the product's executor against the simulated servers, in virtual time and without network latency.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, pending, ready},
};
use quorate_core::step::{Step, StepEnd};
use quorate_executor::{ChannelConfig, Environment, Executor, ExecutorOptions, Permit};
use quorate_model::{
    address::Address,
    server::{Flavor, Version},
};
use quorate_session::{self as session, BatchResult, Disconnect, Link, SessionError, SessionOptions};
use test_support::fleet::{
    Account, Answer, ConnectResult, Fleet, OpenNet, ServerOutput, SessionNo, Statement, Ticket, sql::Batch,
};
use tokio::{runtime::Runtime, time::Instant};

/// The interval at which a session looks for its response.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The executors of the nodes of one script.
pub struct Executors {
    by_node: BTreeMap<u64, Executor>,
    /// Replaced executors. Their sessions stay open, like those of a node that was cut off.
    replaced: Vec<Executor>,
    servers: Servers,
    runtime: Runtime,
}

impl Executors {
    pub fn new() -> Self {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let servers = Servers { began: runtime.block_on(async { Instant::now() }), shared: Arc::default() };
        Self { by_node: BTreeMap::new(), replaced: Vec::new(), servers, runtime }
    }

    pub fn replace(&mut self, node: u64) {
        self.replaced.extend(self.by_node.remove(&node));
    }

    /// Returns what the servers have sent to other clients during steps.
    pub fn take_outputs(&mut self) -> Vec<ServerOutput> {
        mem::take(&mut self.servers.shared.lock().unwrap().outputs)
    }

    /// Returns the statements that the executors have sent since the last call.
    pub fn take_statements(&mut self) -> Vec<String> {
        mem::take(&mut self.servers.shared.lock().unwrap().statements)
    }

    /// Runs one step on the fleet, and advances the time to its end.
    pub fn run(
        &mut self,
        (fleet, now_ms): (&mut Fleet, &mut u64),
        node: u64,
        step: &Step,
        within_ms: u64,
    ) -> StepEnd {
        let (servers, within) = (&self.servers, Duration::from_millis(within_ms));
        mem::swap(fleet, &mut servers.shared.lock().unwrap().fleet);
        let end = self.runtime.block_on(async {
            tokio::time::advance(Duration::from_millis(*now_ms - servers.now_ms())).await;
            let executor = self.by_node.entry(node).or_insert_with(|| servers.executor(node));
            let end = match executor.open(&step.target, within).await {
                Ok(_) => {
                    executor.execute(&Permit::new("script", 1, 1, Instant::now(), within), step, within).await
                }
                Err(error) => error.into(),
            };
            *now_ms = servers.now_ms();
            servers.advance();
            end
        });
        mem::swap(fleet, &mut servers.shared.lock().unwrap().fleet);
        end
    }
}

/// The fleet while a step runs.
#[derive(Clone)]
struct Servers {
    began: Instant,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    fleet: Fleet,
    outputs: Vec<ServerOutput>,
    statements: Vec<String>,
    /// The sessions that executors have closed, until the fleet is notified.
    closed: Vec<SessionNo>,
}

impl Servers {
    fn executor(&self, node: u64) -> Executor {
        let account = session::Account::plain("quorate", "secret");
        let (group, replication, channels) = ("live".into(), account.clone(), ChannelConfig::default());
        let options = ExecutorOptions { group, node, account, replication, channels, nodes: vec![1] };
        Executor::in_environment(options, Arc::new(self.clone()))
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn advance(&self) {
        let Shared { fleet, outputs, closed, .. } = &mut *self.shared.lock().unwrap();
        closed.drain(..).for_each(|session| fleet.hang_up(session, self.now_ms()));
        fleet.advance(self.now_ms(), &mut OpenNet);
        outputs.extend(fleet.take_outputs());
    }

    fn response(&self, wanted: Ticket) -> Option<Answer> {
        self.advance();
        self.shared.lock().unwrap().outputs.iter().find_map(|output| match output {
            ServerOutput::Answered { ticket, answer, .. } if *ticket == wanted => Some(answer.clone()),
            _ => None,
        })
    }
}

impl Environment for Servers {
    fn connect<'a>(
        &'a self,
        address: &'a Address,
        _: &'a session::Account,
        _: &'a SessionOptions,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SessionError>> {
        self.advance();
        let fleet = &mut self.shared.lock().unwrap().fleet;
        let server = fleet.server_at(address).unwrap();
        let spec = fleet.server(server).spec.clone();
        let link: Result<Box<dyn Link>, _> =
            match fleet.connect(server, "node", Account::Executor, self.now_ms()) {
                ConnectResult::Greeted(session) => Ok(Box::new(DirectLink {
                    servers: self.clone(),
                    session,
                    greeting: (spec.flavor, spec.version),
                    settings: Some(Statement::LockWaitTimeout(1)),
                    is_in_sync: true,
                })),
                _ => Err(SessionError::Refused),
            };
        ready(link).boxed()
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        tokio::time::sleep_until(until).boxed()
    }

    /// Drops the task. The scripts need no keepalive.
    fn spawn(&self, _: BoxFuture<'static, ()>) {}

    fn offers_tls<'a>(
        &'a self,
        _: &'a Address,
        _: &'a session::Account,
        _: u64,
    ) -> BoxFuture<'a, Option<bool>> {
        ready(Some(true)).boxed()
    }

    fn accepts_replica<'a>(&'a self, _: &'a Address, _: &'a session::Account, _: u64) -> BoxFuture<'a, bool> {
        ready(true).boxed()
    }
}

struct DirectLink {
    servers: Servers,
    session: SessionNo,
    greeting: (Flavor, Version),
    /// The session settings, until they are sent with the first query.
    settings: Option<Statement>,
    /// Whether every request has had its response.
    is_in_sync: bool,
}

impl Drop for DirectLink {
    fn drop(&mut self) {
        self.servers.shared.lock().unwrap().closed.push(self.session);
    }
}

impl Link for DirectLink {
    fn flavor(&self) -> Flavor {
        self.greeting.0
    }

    fn version(&self) -> &Version {
        &self.greeting.1
    }

    fn offers_tls(&self) -> bool {
        false
    }

    fn is_open(&self) -> bool {
        self.is_in_sync && self.servers.shared.lock().unwrap().fleet.accepts_statements(self.session)
    }

    fn run_all<'a>(
        &'a mut self,
        sql: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<BatchResult, SessionError>> {
        self.servers.shared.lock().unwrap().statements.extend(sql.split("; ").map(str::to_owned));
        async move {
            let (batch, until) = (
                Batch::parse(self.settings.take().unwrap_or(Statement::Ping), sql),
                Instant::now() + timeout,
            );
            let (statements, now_ms) = (batch.statements.clone(), self.servers.now_ms());
            let ticket = self.servers.shared.lock().unwrap().fleet.send(self.session, statements, now_ms);
            while self.is_open() && Instant::now() < until {
                match self.servers.response(ticket) {
                    Some(answer) => return Ok(batch.result(answer)),
                    None => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
            self.is_in_sync = false;
            Err(SessionError::Silent { awaited: "answer", after: timeout })
        }
        .boxed()
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        pending().boxed()
    }

    fn disconnector(&self) -> Disconnect {
        Box::new(|| {})
    }

    fn ping(&mut self, timeout: Duration) -> BoxFuture<'_, Result<(), SessionError>> {
        async move { self.run_all("SELECT 1", timeout).await?.error.map_or(Ok(()), Err) }.boxed()
    }

    fn attach_driver(&mut self) -> BoxFuture<'_, Result<(), SessionError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn release_driver(&mut self) {}

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }

    fn as_session(&mut self) -> Option<&mut quorate_session::Session> {
        None
    }
}
