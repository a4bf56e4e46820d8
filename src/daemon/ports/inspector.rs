//! Tests the grants and logins that a failover needs on each watched server, at first and then at every
//! inventory interval. A failed inspection leaves the previous result in place.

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

/// Maximum number of concurrent inspections per node. Each needs two logins.
const MAX_CONCURRENT: usize = 8;
/// Timeout of one inspection.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Interval after an inspection that failed or found a missing grant, unless the inventory interval is
/// shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The permits that limit concurrent inspections.
#[derive(Debug, Clone)]
pub struct InspectionPermits(Arc<Semaphore>);

impl Default for InspectionPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CONCURRENT)))
    }
}

/// Inspects one server until it is dropped.
pub struct Inspector {
    interval: watch::Sender<Duration>,
    trigger: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for Inspector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inspector {
    /// Starts inspecting and sends the results to `events`.
    pub fn start(
        executor: Arc<Executor>,
        permits: InspectionPermits,
        target: ProbeTarget,
        interval: Duration,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Self {
        let (interval, mut interval_updates) = watch::channel(interval);
        let trigger = Arc::new(Notify::new());
        let triggered = trigger.clone();
        let work = async move {
            let (mut is_requested, mut timed_out) = (false, false);
            loop {
                let Ok(permit) = permits.0.acquire().await else { return };
                let began = Instant::now();
                // Inspections that hang must not pile up on the server.
                let found = match timed_out && executor.has_hung_reads(&target.address, TIMEOUT).await {
                    true => Err(SessionError::Silent { awaited: "answer", after: TIMEOUT }),
                    false => executor.inspect(&target.address, is_requested, TIMEOUT).await,
                };
                timed_out = matches!(found, Err(SessionError::Silent { awaited: "answer", .. }));
                drop(permit);
                let interval = *interval_updates.borrow_and_update();
                let next = match found {
                    Ok(found) => {
                        // Retry soon, so that an operator's fix shows up quickly.
                        let interval = if grants::missing(&found).is_empty() {
                            interval
                        } else {
                            RETRY_INTERVAL.min(interval)
                        };
                        let (server, address) = (target.server.clone(), target.address.clone());
                        let (ended, outcome) = (Instant::now(), Outcome::Inspected(found));
                        let event =
                            ProbeEvent { server, address, seq: 0, began, ended, fresh: true, outcome };
                        if events.send(event).await.is_err() {
                            return;
                        }
                        interval
                    }
                    Err(_) => RETRY_INTERVAL.min(interval),
                };
                is_requested = tokio::select! {
                    () = triggered.notified() => true,
                    () = tokio::time::sleep(next) => false,
                    Ok(()) = interval_updates.changed() => false,
                };
            }
        };
        Self { interval, trigger, task: tokio::spawn(work).abort_handle() }
    }

    /// Inspects now.
    pub fn inspect_now(&self) {
        self.trigger.notify_one();
    }

    /// Changes the inspection interval.
    pub fn set_interval(&self, interval: Duration) {
        self.interval.send_if_modified(|current| std::mem::replace(current, interval) != interval);
    }
}
