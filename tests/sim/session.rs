//! A node's authenticated session on a server, used for steps and for one-off reads.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::oneshot, time::Instant};

use super::{
    fleet::{Account, Answer, ConnectResult, ServerNo, Statement},
    lines::LineNo,
    net::Endpoint,
    world::{POISON, Sim},
};

/// Why a session could not be opened, or a request got no response.
#[derive(Debug, Clone, PartialEq)]
pub enum SessionFailure {
    /// Nothing is listening.
    Refused,
    /// A wait timed out. The request may still take effect.
    Silent(String),
    /// The server, or this node, ended the connection.
    Closed(String),
    /// The server rejected the login.
    TurnedAway(ConnectResult),
}

impl std::fmt::Display for SessionFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused: nothing is listening on that port"),
            Self::Silent(what) => write!(f, "no {what} in time"),
            Self::Closed(why) => write!(f, "connection closed: {why}"),
            Self::TurnedAway(how) => write!(f, "login rejected: {how:?}"),
        }
    }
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
            None => end.waiting.push(tx),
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
        within: Duration,
    ) -> Result<Self, SessionFailure> {
        let until = Instant::now() + within;
        let (tx, rx) = oneshot::channel();
        let end = Arc::<Mutex<Ending>>::default();
        let line = sim.with(|world| {
            world.dial(Endpoint::Node(node), Some((node, boot)), server, account, move |_, end| {
                let _ = tx.send(end);
            })
        });
        let session = Self { handle: SessionHandle { sim: sim.clone(), line, end: end.clone() } };
        let dialled = sim
            .clock()
            .timeout_at(until, rx)
            .await
            .ok_or_else(|| SessionFailure::Silent("greeting".into()))?;
        match dialled.map_err(|_| SessionFailure::Closed("the process ended".into()))? {
            ConnectResult::Greeted(_) => {
                sim.with(|world| world.on_closed(line, move |_, why| finish(&end, &why)));
                Ok(session)
            }
            ConnectResult::Refused => Err(SessionFailure::Refused),
            rejection => Err(SessionFailure::TurnedAway(rejection)),
        }
    }

    /// Runs statements in one round trip.
    pub async fn run(
        &mut self,
        statements: Vec<Statement>,
        within: Duration,
    ) -> Result<Answer, SessionFailure> {
        let until = Instant::now() + within;
        if let Some(why) = self.handle.end_reason() {
            return Err(SessionFailure::Closed(why));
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
            Some(Err(why)) => Err(SessionFailure::Closed(why)),
            None => {
                // As with the real driver, a connection cannot be reused after a timeout.
                self.handle.close();
                Err(SessionFailure::Silent("answer".into()))
            }
        }
    }

    /// Returns a handle that can close the session.
    pub fn handle(&self) -> SessionHandle {
        self.handle.clone()
    }

    /// Returns the number of the session's connection.
    pub fn line_no(&self) -> LineNo {
        self.handle.line
    }

    /// Returns whether the session can still be used.
    pub fn is_open(&self) -> bool {
        self.handle.end_reason().is_none()
    }
}
