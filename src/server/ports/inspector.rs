//! The inspection of each watched server: at once, and with each inventory. A failed one changes nothing of what is known.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, Semaphore, mpsc, watch},
    task::AbortHandle,
    time::Instant,
};

use crate::{
    core::analysis::checks::grants,
    executor::Executor,
    probe::{Outcome, ProbeEvent, ProbeTarget},
    session::SessionError,
};

/// Inspections of one node at a time: each takes two logins.
const AT_ONCE: usize = 8;
/// Bound of one.
const WITHIN: Duration = Duration::from_secs(3);
/// Pause after one that failed, or found a grant missing, where the inventory is not due sooner.
const AGAIN: Duration = Duration::from_secs(5);

/// The places for inspections.
#[derive(Debug, Clone)]
pub struct Places(Arc<Semaphore>);

impl Default for Places {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

/// Inspects one server until it is dropped.
pub struct Inspector {
    every: watch::Sender<Duration>,
    now: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for Inspector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inspector {
    /// Begins; what is found goes to `events`.
    pub fn start(
        executor: Arc<Executor>,
        places: Places,
        target: ProbeTarget,
        every: Duration,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Self {
        let (every, mut pause) = watch::channel(every);
        let now = Arc::new(Notify::new());
        let asked = now.clone();
        let work = async move {
            let (mut by_person, mut timed_out) = (false, false);
            loop {
                let Ok(place) = places.0.acquire().await else { return };
                let began = Instant::now();
                // Inspections that hang must not pile up on the server.
                let found = match timed_out && executor.has_hung_reads(&target.address, WITHIN).await {
                    true => Err(SessionError::Silent { awaited: "answer", after: WITHIN }),
                    false => executor.inspect(&target.address, by_person, WITHIN).await,
                };
                timed_out = matches!(found, Err(SessionError::Silent { awaited: "answer", .. }));
                drop(place);
                let every = *pause.borrow_and_update();
                let next = match found {
                    Ok(found) => {
                        // What is being mended is seen mended soon.
                        let every = if grants::missing(&found).is_empty() { every } else { AGAIN.min(every) };
                        let (server, address) = (target.server.clone(), target.address.clone());
                        let (ended, outcome) = (Instant::now(), Outcome::Inspected(found));
                        let event =
                            ProbeEvent { server, address, seq: 0, began, ended, fresh: true, outcome };
                        if events.send(event).await.is_err() {
                            return;
                        }
                        every
                    }
                    Err(_) => AGAIN.min(every),
                };
                by_person = tokio::select! {
                    () = asked.notified() => true,
                    () = tokio::time::sleep(next) => false,
                    Ok(()) = pause.changed() => false,
                };
            }
        };
        Self { every, now, task: tokio::spawn(work).abort_handle() }
    }

    /// Inspects now.
    pub fn now(&self) {
        self.now.notify_one();
    }

    /// Changes how often.
    pub fn set(&self, every: Duration) {
        self.every.send_if_modified(|now| std::mem::replace(now, every) != every);
    }
}
