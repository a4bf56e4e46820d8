//! One prober's connections, and the attempts that run on them.
//!
//! The persistent connection has three states:
//!
//! ```text
//!        probe due, or command            response
//!   Idle ------------------------> Busy -----------------> Idle
//!    |                              |  No response in 1 s: `Silent` is reported and new connections are tried.
//!    | connection closed            |  The first to succeed replaces this one, unless the late response comes first.
//!    v                              v connection closed
//!   None <--------------------------+
//!    | A new connection is tried at once and then at each interval. The first that responds becomes the persistent one.
//! ```

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::attempt::{Attempt, Finished, Login};
use quorate_session::{Deadline, Session, TransportHandle};

/// A probe without a response for this long is reported as silent.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// How long a stopping prober waits for a pending response, so that it can close the connection cleanly.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// A probe that is running on the persistent connection.
pub(super) struct PendingProbe {
    pub(super) seq: u64,
    pub(super) id: Option<u32>,
    pub(super) began: Instant,
    /// When the probe counts as silent. `None` once that has been reported.
    silent_at: Option<Deadline>,
    socket: TransportHandle,
    response: BoxFuture<'static, Box<Finished>>,
}

#[derive(Default)]
enum Persistent {
    #[default]
    None,
    Idle(Session),
    Busy(PendingProbe),
}

/// A running attempt on a new connection. It is a task of its own, so that a login continues while the prober
/// waits for room in its event channel.
struct FreshAttempt {
    seq: u64,
    urgent: bool,
    task: JoinHandle<Box<Finished>>,
}

impl Drop for FreshAttempt {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Something that happened on a prober's connections.
pub(super) enum Activity {
    Finished(Box<Finished>),
    /// The persistent connection closed while it was idle, with the reason.
    Closed(String),
}

#[derive(Default)]
pub(super) struct Connections {
    persistent: Persistent,
    /// Resolves when the persistent connection closes.
    closed: Option<BoxFuture<'static, String>>,
    /// The socket of the persistent connection, or of the last one.
    socket: Option<TransportHandle>,
    /// The running attempts on new connections: at most one scheduled and one urgent.
    fresh: Vec<FreshAttempt>,
}

impl Connections {
    /// Drives the attempts. After an activity on the persistent connection there is none, until the session
    /// is given back with [`Self::keep`].
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Activity> {
        let activity = match (&mut self.persistent, &mut self.closed) {
            (Persistent::Busy(probe), _) => probe.response.poll_unpin(cx).map(Activity::Finished),
            (Persistent::Idle(_), Some(closed)) => closed.poll_unpin(cx).map(Activity::Closed),
            _ => Poll::Pending,
        };
        if let Poll::Ready(activity) = activity {
            self.persistent = Persistent::None;
            if !matches!(&activity, Activity::Finished(finished) if finished.session.is_some()) {
                self.closed = None;
            }
            return Poll::Ready(activity);
        }
        for index in (0..self.fresh.len()).rev() {
            if let Poll::Ready(result) = Pin::new(&mut self.fresh[index].task).poll(cx) {
                self.fresh.remove(index);
                // An attempt fails to join only if it panicked. The schedule then starts another.
                if let Ok(finished) = result {
                    return Poll::Ready(Activity::Finished(finished));
                }
            }
        }
        Poll::Pending
    }

    pub(super) fn has_hung_up(&self) -> bool {
        self.socket.as_ref().is_some_and(TransportHandle::has_hung_up)
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.persistent, Persistent::Idle(_))
    }

    /// Returns whether there is a persistent connection that has not been reported as silent.
    pub(super) fn is_healthy(&self) -> bool {
        self.is_idle() || self.silent_at().is_some()
    }

    pub(super) fn is_logging_in(&self) -> bool {
        !self.fresh.is_empty()
    }

    /// Returns the sequence number of the running urgent attempt.
    pub(super) fn urgent_seq(&self) -> Option<u64> {
        self.fresh.iter().find(|fresh| fresh.urgent).map(|fresh| fresh.seq)
    }

    /// Returns when the running probe will count as silent.
    pub(super) fn silent_at(&self) -> Option<Instant> {
        let Persistent::Busy(probe) = &self.persistent else { return None };
        probe.silent_at.as_ref().map(Deadline::at)
    }

    /// Returns the probe on the persistent connection if it has just become overdue.
    pub(super) fn take_silence(&mut self, now: Instant) -> Option<&PendingProbe> {
        let Persistent::Busy(probe) = &mut self.persistent else { return None };
        let socket = &probe.socket;
        probe.silent_at.take_if(|deadline| deadline.has_expired(now, Some(socket)))?;
        Some(probe)
    }

    /// Starts `attempt` on the persistent connection, if that is idle.
    pub(super) fn start_on_persistent(&mut self, attempt: Attempt) {
        self.persistent = match std::mem::take(&mut self.persistent) {
            Persistent::Idle(session) => Persistent::Busy(PendingProbe {
                seq: attempt.seq,
                id: session.id(),
                began: attempt.began,
                silent_at: Some(Deadline::new(attempt.began + SILENT_AFTER)),
                socket: session.transport(),
                response: attempt.on_persistent(session).boxed(),
            }),
            other => other,
        };
    }

    pub(super) fn start_fresh(&mut self, attempt: Attempt, login: Login, urgent: bool) {
        self.fresh.push(FreshAttempt {
            seq: attempt.seq,
            urgent,
            task: tokio::spawn(attempt.on_fresh(login)),
        });
    }

    /// Takes the session of a finished attempt. A new session is kept only in place of an unhealthy one.
    pub(super) fn keep(&mut self, session: Session, fresh: bool) {
        if fresh && self.is_healthy() {
            tokio::spawn(session.close());
            return;
        }
        if fresh {
            self.closed = Some(session.ended().boxed());
            self.socket = Some(session.transport());
        }
        self.persistent = Persistent::Idle(session);
    }

    pub(super) fn abort_fresh(&mut self) {
        self.fresh.clear();
    }

    /// Aborts all running attempts, which closes their connections.
    pub(super) fn abort_all(&mut self) {
        self.abort_fresh();
        if !self.is_idle() {
            *self = Self::default();
        }
    }

    /// Closes the connection cleanly if that is quick, because the server counts a dropped connection as
    /// aborted.
    pub(super) async fn close(mut self) {
        self.abort_fresh();
        let session = match self.persistent {
            Persistent::Idle(session) => Some(session),
            Persistent::Busy(probe) => {
                timeout(SHUTDOWN_TIMEOUT, probe.response).await.ok().and_then(|finished| finished.session)
            }
            Persistent::None => None,
        };
        if let Some(session) = session {
            session.close().await;
        }
    }
}
