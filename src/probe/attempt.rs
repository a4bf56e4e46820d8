//! One look at a server, run as a task of its own so that nothing the prober does can cancel it half-way.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use super::hung::HungProbes;
use crate::{
    model::address::Address,
    session::{
        Account, FactsReader, Purpose, ReadError, Reading, Scope, Session, SessionError, SessionOptions,
    },
};

/// Bound of dialling and login of a fresh attempt, and then of its answer.
pub(super) const FRESH_WITHIN: Duration = Duration::from_secs(1);

/// How long a late answer is awaited on the held connection before that is given up: a frozen server that thaws
/// answers what it was asked before, at once.
pub(super) const LINGER: Duration = Duration::from_secs(60);

/// What an attempt goes over.
pub(super) enum Over {
    /// The held connection, lent to the attempt.
    Held(Session),
    /// A new one.
    Fresh,
}

/// A finished attempt; `session` is whole and idle, where there still is one.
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

/// What an attempt needs to know.
pub(super) struct Attempt {
    pub(super) seq: u64,
    pub(super) address: Address,
    pub(super) account: Arc<Account>,
    pub(super) node: u64,
    pub(super) reader: FactsReader,
    pub(super) scope: Scope,
    pub(super) hung: HungProbes,
    /// Pause before an unanswered connection request is sent again.
    pub(super) dial_again: Duration,
}

impl Attempt {
    /// Starts it. The result goes to `done`; aborting the task cuts its connection and sends nothing.
    pub(super) fn start(mut self, over: Over, done: mpsc::UnboundedSender<Finished>) -> AbortHandle {
        let began = Instant::now();
        tokio::spawn(async move {
            let (fresh, opened, within) = match over {
                Over::Held(session) => (false, Ok(session), LINGER),
                Over::Fresh => {
                    let options = SessionOptions {
                        login_within: FRESH_WITHIN,
                        dial_again: self.dial_again,
                        ..SessionOptions::new(Purpose::Probe, self.node)
                    };
                    (true, Session::open(&self.address, &self.account, &options).await, FRESH_WITHIN)
                }
            };
            let (mut hung, mut not_hung) = (None, Vec::new());
            let (result, session) = match opened {
                Ok(mut session) => {
                    let id = session.id();
                    match self.read(&mut session, within, &mut not_hung).await {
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
            // The prober may be gone; then the session ends with this message.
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
        within: Duration,
        not_hung: &mut Vec<u32>,
    ) -> Option<Result<Reading, ReadError>> {
        match self.hung.refresh(session, self.scope, within).await {
            Ok(ended) => *not_hung = ended,
            Err(error) => return Some(Err(error.into())),
        }
        self.scope = self.hung.allow(self.scope)?;
        Some(self.reader.read_scope(session, self.scope, within).await)
    }
}

/// Ends an attempt whose probe would hang like the earlier ones, with the same result and at the same pace as if it had.
async fn withhold(session: Session) -> ReadError {
    session.close().await;
    tokio::time::sleep(FRESH_WITHIN).await;
    SessionError::Silent { awaited: "answer", after: FRESH_WITHIN }.into()
}
