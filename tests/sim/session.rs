//! A node's authenticated session on a server, used for steps and for one-off reads.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::oneshot, time::Instant};

use super::{
    fleet::sql::Batch,
    trace::{Event, PermitInfo},
};
use super::{
    fleet::{Account, Answer, ConnectResult, ServerNo, Statement},
    lines::LineNo,
    net::Endpoint,
    world::{POISON, Sim},
};
use futures::{FutureExt as _, future::BoxFuture};
use quorate_core::step::Step;
use quorate_executor::Permit;
use quorate_model::server::{Flavor, Version};
use quorate_session::{BatchResult, Disconnect, Link, SessionError, SessionOptions};

tokio::task_local! {
    /// The step that the current task runs, with its permit.
    pub static CURRENT_STEP: (Permit, Step);
}

/// Why a session ended, and the tasks waiting for that. Shared by all handles to the session.
#[derive(Default)]
struct Ending {
    reason: Option<String>,
    waiting: Vec<oneshot::Sender<String>>,
}

/// A handle that can close a session while another task uses it.
#[derive(Clone)]
pub struct SessionHandle {
    sim: Sim,
    line: LineNo,
    end: Arc<Mutex<Ending>>,
}

impl SessionHandle {
    /// Closes the session. Statements already sent may still be executed.
    pub fn close(&self) {
        let line = self.line;
        self.sim.defer(move |world| world.close_connection(line));
        finish(&self.end, "closed by this node");
    }

    /// Resolves when the session has ended.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let (tx, rx) = oneshot::channel();
        let mut end = self.end.lock().expect(POISON);
        match &end.reason {
            Some(why) => drop(tx.send(why.clone())),
            None => {
                end.waiting.retain(|waiting| !waiting.is_closed());
                end.waiting.push(tx);
            }
        }
        async move { drop(rx.await) }
    }

    /// Returns why the session ended, if it has.
    pub fn end_reason(&self) -> Option<String> {
        self.end.lock().expect(POISON).reason.clone()
    }
}

fn finish(end: &Mutex<Ending>, why: &str) {
    let mut end = end.lock().expect(POISON);
    end.reason.get_or_insert_with(|| why.to_owned());
    for waiting in end.waiting.drain(..) {
        let _ = waiting.send(why.to_owned());
    }
}

/// A session; ends when it is dropped.
pub struct SimSession {
    node: u64,
    server: ServerNo,
    greeting: (Flavor, Version),
    /// The session settings, until they are sent with the first query.
    settings: Option<Statement>,
    handle: SessionHandle,
}

impl Drop for SimSession {
    fn drop(&mut self) {
        self.handle.close();
    }
}

impl SimSession {
    /// Connects and logs in, with a timeout.
    pub async fn open(
        sim: &Sim,
        (node, boot): (u64, u64),
        server: ServerNo,
        account: Account,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let until = Instant::now() + options.login_within;
        let (tx, rx) = oneshot::channel();
        let end = Arc::<Mutex<Ending>>::default();
        let line = sim.with(|world| {
            world.dial(Endpoint::Node(node), Some((node, boot)), server, account, move |_, end| {
                let _ = tx.send(end);
            })
        });
        let settings = Some(Statement::LockWaitTimeout(options.lock_wait_s.into()));
        let greeting = sim.with(|world| {
            (world.fleet.server(server).flavor(), world.fleet.server(server).spec.version.clone())
        });
        let handle = SessionHandle { sim: sim.clone(), line, end: end.clone() };
        let session = Self { node, server, greeting, settings, handle };
        let dialled = sim
            .clock()
            .timeout_at(until, rx)
            .await
            .ok_or(SessionError::Silent { awaited: "greeting", after: options.login_within })?;
        match dialled.map_err(|_| SessionError::Closed("the process ended".into()))? {
            ConnectResult::Greeted(_) => {
                sim.with(|world| world.on_closed(line, move |_, why| finish(&end, &why)));
                Ok(session)
            }
            ConnectResult::Refused => Err(SessionError::Refused),
            rejection => Err(SessionError::Closed(format!("{rejection:?}"))),
        }
    }

    /// Runs statements in one round trip.
    pub async fn send(
        &mut self,
        statements: Vec<Statement>,
        within: Duration,
    ) -> Result<Answer, SessionError> {
        let until = Instant::now() + within;
        if let Some(why) = self.handle.end_reason() {
            return Err(SessionError::Closed(why));
        }
        let (tx, rx) = oneshot::channel();
        let line = self.handle.line;
        self.handle.sim.with(|world| world.query(line, statements, move |_, answer| drop(tx.send(answer))));
        let answered = async {
            tokio::select! {
                biased;
                answer = rx => answer.unwrap_or_else(|_| Err("the connection has ended".into())),
                () = self.handle.ended() => Err("the connection has ended".into()),
            }
        };
        match self.handle.sim.clock().timeout_at(until, answered).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(why)) => Err(SessionError::Closed(why)),
            None => {
                // As with the real driver, a connection cannot be reused after a timeout.
                self.handle.close();
                Err(SessionError::Silent { awaited: "answer", after: within })
            }
        }
    }

    /// Tells the checkers what is about to be sent, and on whose behalf.
    fn record(&self, statements: &[Statement]) {
        let (node, server, statements) = (self.node, self.server, statements.to_vec());
        self.handle.sim.with(|world| match CURRENT_STEP.try_with(Clone::clone) {
            Ok((permit, step)) => {
                // The executor's own judgement of the permit is under test.
                let has_run =
                    world.process(node).is_none_or(|process| process.tasks.ran_since(permit.confirmed));
                let (session, in_time) =
                    (world.session_of(self.handle.line), has_run && Instant::now() < permit.expires);
                let (permit, target, action) =
                    (PermitInfo::from(&permit), step.target.server, step.action.name());
                world.record_event(Event::Sent {
                    node,
                    server,
                    session,
                    permit,
                    in_time,
                    target,
                    action,
                    statements,
                });
            }
            Err(_) if statements.iter().any(Statement::changes_server) => {
                world.record_event(Event::SentOutsideStep { node, server, statements });
            }
            Err(_) => {}
        });
    }
}

impl Link for SimSession {
    fn flavor(&self) -> Flavor {
        self.greeting.0
    }

    fn version(&self) -> &Version {
        &self.greeting.1
    }

    fn offers_tls(&self) -> bool {
        true
    }

    fn is_open(&self) -> bool {
        self.handle.end_reason().is_none()
    }

    fn run_all<'a>(
        &'a mut self,
        sql: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<BatchResult, SessionError>> {
        async move {
            let batch = Batch::parse(self.settings.take().unwrap_or(Statement::Ping), sql);
            self.record(&batch.statements);
            // Like a real session, this one is closed if its caller stops waiting.
            let mut abandoned = CloseOnDrop(Some(self.handle.clone()));
            let answer = self.send(batch.statements.clone(), timeout).await?;
            abandoned.0 = None;
            Ok(batch.result(answer))
        }
        .boxed()
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.handle.ended().boxed()
    }

    fn disconnector(&self) -> Disconnect {
        let handle = self.handle.clone();
        Box::new(move || handle.close())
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

struct CloseOnDrop(Option<SessionHandle>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(SessionHandle::close);
    }
}
