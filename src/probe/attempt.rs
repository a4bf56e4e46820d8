//! One probe attempt. It runs as its own task, so that nothing in the prober's loop can cancel it halfway.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use super::hung::HungProbes;
use crate::{
    model::address::Address,
    session::{
        Account, FactsReader, Purpose, ReadError, Reading, Scope, Session, SessionError, SessionOptions,
    },
};

/// The timeout for connecting and logging in on a new connection, and again for the probe's response.
pub(super) const NEW_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the persistent connection waits for a late response. A frozen server that resumes answers the
/// pending probe at once.
pub(super) const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection that an attempt uses.
pub(super) enum AttemptConnection {
    /// The persistent connection, which is lent to the attempt.
    Persistent(Session),
    /// A new connection.
    Fresh,
}

/// A finished attempt. If `session` is present, it is usable and idle.
pub(super) struct Finished {
    pub(super) seq: u64,
    pub(super) fresh: bool,
    pub(super) inventory: bool,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) result: Result<Reading, ReadError>,
    pub(super) session: Option<Session>,
    pub(super) reader: FactsReader,
    /// The connection id of the session, if it left the probe unanswered.
    pub(super) hung: Option<u32>,
    /// Connection ids on which no probe hangs any more.
    pub(super) not_hung: Vec<u32>,
}

/// The inputs of an attempt.
pub(super) struct Attempt {
    pub(super) seq: u64,
    pub(super) address: Address,
    pub(super) account: Arc<Account>,
    pub(super) node: u64,
    pub(super) reader: FactsReader,
    pub(super) scope: Scope,
    pub(super) hung: HungProbes,
    /// The interval between parallel connection attempts.
    pub(super) redial_interval: Duration,
}

impl Attempt {
    /// Starts the attempt, which sends its result to `done`. Aborting the task closes its connection and
    /// sends nothing.
    pub(super) fn start(
        mut self,
        connection: AttemptConnection,
        done: mpsc::UnboundedSender<Finished>,
    ) -> AbortHandle {
        let began = Instant::now();
        tokio::spawn(async move {
            let (fresh, opened, timeout) = match connection {
                AttemptConnection::Persistent(session) => (false, Ok(session), LATE_RESPONSE_TIMEOUT),
                AttemptConnection::Fresh => {
                    let options = SessionOptions {
                        login_within: NEW_CONNECTION_TIMEOUT,
                        dial_again: self.redial_interval,
                        ..SessionOptions::new(Purpose::Probe, self.node)
                    };
                    (
                        true,
                        Session::open(&self.address, &self.account, &options).await,
                        NEW_CONNECTION_TIMEOUT,
                    )
                }
            };
            let (mut hung, mut not_hung) = (None, Vec::new());
            let (result, session) = match opened {
                Ok(mut session) => {
                    let id = session.id();
                    match self.read(&mut session, timeout, &mut not_hung).await {
                        Some(result) => {
                            match result {
                                Err(ReadError::Session(SessionError::Silent { .. })) => hung = id,
                                _ => not_hung.extend(id),
                            }
                            (result, Some(session).filter(Session::is_open))
                        }
                        None => (Err(withhold(session).await), None),
                    }
                }
                Err(error) => (Err(error.into()), None),
            };
            let (ended, inventory) = (Instant::now(), self.scope.inventory);
            let Self { seq, reader, .. } = self;
            // If the prober has stopped, dropping this message closes the session.
            let _ = done.send(Finished {
                seq,
                fresh,
                inventory,
                began,
                ended,
                result,
                session,
                reader,
                hung,
                not_hung,
            });
        })
        .abort_handle()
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
