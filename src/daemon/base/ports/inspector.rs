//! Tests the grants and logins that a failover needs on each watched server, at first and then at every
//! inventory interval, or less often in a large fleet. A failed inspection leaves the previous result in place.
//!
//! Where Pseudo-GTID is used, it also takes the binlog checkpoints from which a failover starts its searches.
//! Where lag is measured by a heartbeat table, it examines what each replica writes itself.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify, Semaphore, mpsc, watch},
    task::AbortHandle,
    time::Instant,
};

use quorate_core::analysis::checks::grants;
use quorate_executor::{Executor, OwnWrites};
use quorate_model::{access::Access, address::Address, gtid::GtidSet};
use quorate_probe::{Outcome, ProbeEvent, ProbeTarget};
use quorate_session::{FileUsage, Resource, SessionError};

/// Maximum number of concurrent inspections per node. Each needs two logins.
const MAX_CONCURRENT: usize = 8;
/// Timeout of one inspection.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Interval after an inspection that failed or found a missing grant or a refused account, unless the inventory interval is
/// shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between binlog checkpoints, and between the checks whether a server needs them.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const CHECKPOINT_POLICY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the examinations of a replica's own writes: while it writes, and at most while it does not.
const WRITER_INTERVAL: Duration = Duration::from_secs(3);
const NON_WRITER_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// An inspection costs as much as a minute of probes. So the intervals grow by one step for each this many
/// servers, up to the maximum factor.
const SERVERS_PER_STEP: usize = 100;
const MAX_FACTOR: usize = 15;

/// What the inspectors of all servers share.
#[derive(Debug)]
pub struct Inspections {
    permits: Semaphore,
    /// The factor by which intervals are stretched.
    factor: AtomicU32,
}

impl Default for Inspections {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT), factor: AtomicU32::new(1) }
    }
}

impl Inspections {
    pub(crate) fn set_server_count(&self, servers: usize) {
        self.factor.store(servers.div_ceil(SERVERS_PER_STEP).clamp(1, MAX_FACTOR) as u32, Ordering::Relaxed);
    }

    /// Waits until the server with this `turn` has no other connection of its inspector, and the node has room for one.
    async fn admit<'a>(&'a self, turn: &'a Mutex<()>) -> impl Sized + use<'a> {
        (turn.lock().await, self.permits.acquire().await)
    }

    /// Waits for `interval` times the factor, which may grow meanwhile.
    async fn wait(&self, interval: Duration) {
        let began = Instant::now();
        let due = || began + interval * self.factor.load(Ordering::Relaxed);
        while Instant::now() < due() {
            tokio::time::sleep_until(due()).await;
        }
    }
}

async fn inspect(
    executor: &Executor,
    address: &Address,
    is_requested: bool,
    timed_out: bool,
) -> Result<Arc<Access>, SessionError> {
    if !FileUsage::now().has_room_for_failover() {
        return Err(Resource::Files.ran_out());
    }
    // Inspections that hang must not pile up on the server.
    match timed_out && executor.has_hung_reads(address, TIMEOUT).await {
        true => Err(SessionError::Silent { awaited: "answer", after: TIMEOUT }),
        false => executor.inspect(address, is_requested, TIMEOUT).await,
    }
}

/// Takes checkpoints on one server, and requests an inspection whenever markers appear on it or vanish.
async fn take_checkpoints(
    executor: Arc<Executor>,
    inspections: Arc<Inspections>,
    target: ProbeTarget,
    (inspect, turn): (Arc<Notify>, Arc<Mutex<()>>),
) {
    loop {
        let is_wanted = target.server.as_ref().is_some_and(|server| executor.wants_checkpoints(server));
        if !is_wanted || !FileUsage::now().has_room_for_failover() {
            executor.forget_checkpoints(&target.address);
            inspections.wait(CHECKPOINT_POLICY_INTERVAL).await;
            continue;
        }
        let permit = inspections.admit(&turn).await;
        if Box::pin(executor.take_checkpoint(&target.address, TIMEOUT)).await {
            inspect.notify_one();
        }
        drop(permit);
        inspections.wait(CHECKPOINT_INTERVAL).await;
    }
}

/// Examines what one replica writes itself, and requests an inspection whenever `finding` changes.
async fn examine_own_writes(
    executor: Arc<Executor>,
    inspections: Arc<Inspections>,
    target: ProbeTarget,
    (finding, inspect, turn): (watch::Sender<Option<GtidSet>>, Arc<Notify>, Arc<Mutex<()>>),
) {
    let (mut known, mut interval) = (OwnWrites::default(), CHECKPOINT_POLICY_INTERVAL);
    loop {
        interval = match target.server.as_ref().and_then(|server| executor.heartbeat_table(server)) {
            None => {
                known = OwnWrites::default();
                CHECKPOINT_POLICY_INTERVAL
            }
            Some(_) if !FileUsage::now().has_room_for_failover() => WRITER_INTERVAL,
            Some(table) => {
                let _permit = inspections.admit(&turn).await;
                let examination = executor.examine_own_writes(&target.address, &table, &mut known, TIMEOUT);
                match Box::pin(examination).await {
                    true => WRITER_INTERVAL,
                    false => NON_WRITER_INTERVAL_MAX.min(2 * interval),
                }
            }
        };
        if finding.send_replace(known.beside_heartbeats().cloned()).as_ref() != known.beside_heartbeats() {
            inspect.notify_one();
        }
        inspections.wait(interval).await;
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
        inspections: Arc<Inspections>,
        target: ProbeTarget,
        interval: Duration,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Self {
        let (interval, mut interval_updates) = watch::channel(interval);
        let trigger = Arc::new(Notify::new());
        let (triggered, turn) = (trigger.clone(), Arc::new(Mutex::new(())));
        let checkpoints = take_checkpoints(
            executor.clone(),
            inspections.clone(),
            target.clone(),
            (trigger.clone(), turn.clone()),
        );
        let (finding, beside_heartbeats) = watch::channel(None);
        let own_writes = examine_own_writes(
            executor.clone(),
            inspections.clone(),
            target.clone(),
            (finding, trigger.clone(), turn.clone()),
        );
        let work = async move {
            let (mut is_requested, mut timed_out, mut is_first) = (false, false, true);
            loop {
                let permit = inspections.admit(&turn).await;
                let began = Instant::now();
                let found = Box::pin(inspect(&executor, &target.address, is_requested, timed_out)).await;
                timed_out = matches!(found, Err(SessionError::Silent { awaited: "answer", .. }));
                drop(permit);
                let interval = *interval_updates.borrow_and_update();
                let next = match found {
                    Ok(mut found) => {
                        if let Some(others) = &*beside_heartbeats.borrow() {
                            Arc::make_mut(&mut found).writes_beside_heartbeats = Some(others.clone());
                        }
                        // Retry soon, so that an operator's fix shows up quickly.
                        let interval = if grants::missing(&found).is_empty() && !found.rejects_replicas() {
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
                // Servers that were first inspected together must not stay together.
                let share = if std::mem::take(&mut is_first) { rand::random_range(0.25..1.0) } else { 1.0 };
                let next = next.mul_f64(share);
                is_requested = tokio::select! {
                    () = triggered.notified() => true,
                    () = inspections.wait(next) => false,
                    Ok(()) = interval_updates.changed() => false,
                };
            }
        };
        Self {
            interval,
            trigger,
            task: tokio::spawn(futures::future::join3(work, checkpoints, own_writes)).abort_handle(),
        }
    }

    /// Inspects now.
    pub(crate) fn inspect_now(&self) {
        self.trigger.notify_one();
    }

    /// Changes the inspection interval.
    pub(crate) fn set_interval(&self, interval: Duration) {
        self.interval.send_if_modified(|current| std::mem::replace(current, interval) != interval);
    }
}
