//! One probe attempt, on the persistent connection or on a new one.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::hung::HungProbes;
use quorate_model::address::Address;
use quorate_session::{
    FactsReader, FileUsage, Purpose, ReadError, Reading, Resource, Scope, Session, SessionError,
    SessionOptions, keyring::Keyring,
};

/// The timeout for connecting and logging in on a new connection, and again for the probe's response.
const NEW_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the persistent connection waits for a late response. A frozen server that resumes answers the
/// pending probe at once.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A finished attempt. If `session` is present, it is usable and idle.
pub(super) struct Finished {
    pub(super) attempt: Attempt,
    pub(super) fresh: bool,
    pub(super) ended: Instant,
    pub(super) result: Result<Reading, ReadError>,
    /// The connection id of the session, if it was probed.
    pub(super) id: Option<u32>,
    pub(super) session: Option<Session>,
    /// The connection id of the session, if it left the probe unanswered.
    pub(super) hung: Option<u32>,
    /// Connection ids on which no probe hangs any more.
    pub(super) not_hung: Vec<u32>,
}

/// The inputs of an attempt.
pub(super) struct Attempt {
    pub(super) seq: u64,
    pub(super) began: Instant,
    /// A reference to the server's statements. The prober adopts it if the attempt succeeds.
    pub(super) reader: FactsReader,
    pub(super) scope: Scope,
    pub(super) hung: HungProbes,
    /// The highest connection id that the server had given this prober when the attempt began.
    pub(super) earlier_connection: Option<u32>,
}

/// What is needed to open a new connection.
pub(super) struct Login {
    pub(super) address: Address,
    pub(super) keyring: Arc<Keyring>,
    pub(super) node: u64,
    /// The interval between parallel connection attempts.
    pub(super) redial_interval: Duration,
    /// Whether a failover or a fence may be waiting for the result.
    pub(super) is_important: bool,
}

impl Login {
    async fn open(&self, reader: &mut FactsReader) -> Result<Session, SessionError> {
        let files = FileUsage::now();
        if !(files.has_room() || self.is_important && files.has_room_for_failover()) {
            return Err(Resource::Files.ran_out());
        }
        let options = SessionOptions {
            login_within: NEW_CONNECTION_TIMEOUT,
            dial_again: self.redial_interval,
            ..SessionOptions::new(Purpose::Probe, self.node)
        };
        let account = &self.keyring.for_server(&self.address)?.account;
        reader.set_user(&account.user);
        Ok(Session::open(&self.address, account, &options).await?.into_probing())
    }
}

impl Attempt {
    /// Probes on the persistent connection. Dropping the future closes the connection.
    pub(super) fn on_persistent(self, session: Session) -> impl Future<Output = Box<Finished>> {
        self.probe(session, false)
    }

    /// Probes on a new connection.
    pub(super) async fn on_fresh(mut self, login: Login) -> Box<Finished> {
        match login.open(&mut self.reader).await {
            Ok(session) => self.probe(session, true).await,
            Err(error) => self.finished(true, Err(error.into())),
        }
    }

    async fn probe(mut self, mut session: Session, fresh: bool) -> Box<Finished> {
        let timeout = if fresh { NEW_CONNECTION_TIMEOUT } else { LATE_RESPONSE_TIMEOUT };
        let (id, mut not_hung) = (session.id(), Vec::new());
        let mut finished = match self.read(&mut session, timeout, &mut not_hung).await {
            Some(result) => {
                let mut finished = self.finished(fresh, result);
                match finished.result {
                    Err(ReadError::Session(SessionError::Silent { .. })) => finished.hung = id,
                    _ => not_hung.extend(id),
                }
                let connections = finished.result.as_ref().ok().and_then(|reading| reading.facts.connections);
                match fresh && connections.is_some_and(|(used, limit)| used > limit) {
                    // This is the server's reserved connection, which the leader may need to make room.
                    true => Box::pin(session.close()).await,
                    false => finished.session = Some(session).filter(Session::is_in_sync),
                }
                finished
            }
            None => {
                let error = Box::pin(withhold(session)).await;
                self.finished(fresh, Err(error))
            }
        };
        (finished.id, finished.not_hung) = (id, not_hung);
        finished
    }

    fn finished(self, fresh: bool, result: Result<Reading, ReadError>) -> Box<Finished> {
        let ended = Instant::now();
        Box::new(Finished {
            attempt: self,
            fresh,
            ended,
            result,
            id: None,
            session: None,
            hung: None,
            not_hung: Vec::new(),
        })
    }

    /// Reads as much of the scope as the hung probes allow. Returns `None` if they allow nothing.
    async fn read(
        &mut self,
        session: &mut Session,
        timeout: Duration,
        not_hung: &mut Vec<u32>,
    ) -> Option<Result<Reading, ReadError>> {
        match self.hung.refresh(session, self.scope, timeout).await {
            Ok(ended) => *not_hung = ended,
            Err(error) => return Some(Err(error.into())),
        }
        self.scope = self.hung.allow(self.scope)?;
        Some(self.reader.read_scope(session, self.scope, timeout).await)
    }
}

/// Ends an attempt whose probe would hang like the earlier ones, with the same result and at the same pace as
/// if it had.
async fn withhold(session: Session) -> ReadError {
    session.close().await;
    tokio::time::sleep(NEW_CONNECTION_TIMEOUT).await;
    SessionError::Silent { awaited: "answer", after: NEW_CONNECTION_TIMEOUT }.into()
}
