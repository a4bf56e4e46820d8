//! Lets active sessions move first, and keeps the logins of idle ones from reaching a new primary all at once.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures::future::AbortHandle;
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time::{sleep, timeout},
};

use super::link::Link;
use crate::route::Route;

/// How many idle sessions of a listener move at a time.
const IDLE_MOVES_MAX: usize = 2;
/// How many sessions of a listener log in on a new primary at a time. It is below the servers' default `back_log`.
const LOGINS_MAX: usize = 32;
/// How long the active sessions have the new primary to themselves.
const HEAD_START: Duration = Duration::from_millis(100);
/// The longest time that dormant sessions sleep while a promotion lasts.
const PROMOTION_WAIT: Duration = Duration::from_secs(2);
const WAKE_BATCH: usize = 8;

#[derive(Debug)]
pub struct Pacing {
    idle_moves: Semaphore,
    pub logins: Semaphore,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { idle_moves: Semaphore::new(IDLE_MOVES_MAX), logins: Semaphore::new(LOGINS_MAX) }
    }
}

impl Pacing {
    /// Waits until it is this session's turn, or until its client sends a command or leaves.
    pub(super) async fn wait_for_turn(&self, client: &mut Link) -> Option<SemaphorePermit<'_>> {
        let is_active = poll_fn(|context| match client.poll_disconnect(context) {
            Poll::Pending if client.buffers.inbox.is_empty() => Poll::Pending,
            _ => Poll::Ready(()),
        });
        tokio::select! {
            biased;
            () = is_active => None,
            turn = self.idle_moves.acquire() => turn.ok(),
        }
    }
}

/// Tells dormant sessions that their server was replaced, once the others have continued.
pub(crate) async fn wake_gradually(sessions: Vec<AbortHandle>, mut route: watch::Receiver<Route>) {
    drop(timeout(PROMOTION_WAIT, route.wait_for(|route| !route.groups.is_empty())).await);
    sleep(HEAD_START).await;
    for batch in sessions.chunks(WAKE_BATCH) {
        batch.iter().for_each(AbortHandle::abort);
        sleep(Duration::from_millis(1)).await;
    }
}
