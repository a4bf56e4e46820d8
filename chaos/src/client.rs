//! Database clients that are independent of Quorate. Each write inserts a row with a new id, and each
//! acknowledgement is recorded.
//!
//! - The main client writes every 5 ms to the server that acknowledged last. It has one task per server; when
//!   a write fails, every task tries its own server until one succeeds.
//! - With full evidence, two roaming clients each move to the next server whenever a write fails.
//! - With full evidence, each server also has a fixed client that never moves, like an application that
//!   missed the failover. `pin` makes the main client do the same for one server, at its higher rate.
//! - With full evidence, the sessions of [`mixed`] add what applications send besides single rows.
//!
//! A write without a response has an unknown outcome and never counts as acknowledged.

pub mod backpressure;
pub mod handle;
pub mod mixed;

use crate::{evidence_level::EvidenceLevel, server::Server, topology::Topology};
use backpressure::Backpressure;
use mixed::{LongTransactions, MixedState, Transaction};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// Write interval of the main client.
const MAIN_INTERVAL: Duration = Duration::from_millis(5);
/// Write interval of a roaming client.
const ROAMING_INTERVAL: Duration = Duration::from_millis(25);
/// Write interval of a fixed client.
const FIXED_INTERVAL: Duration = Duration::from_millis(50);
/// Number of roaming clients.
const ROAMERS: usize = 2;
/// Timeout of a write or connection attempt, after which the connection is dropped.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// What the clients send when full evidence is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Single rows, transactions of several statements, large transactions, DDL and an idle transaction.
    Mixed,
    /// The mixed workload, in which the scenario starts the large transaction.
    LargeOnRequest,
    /// The mixed workload without large transactions.
    NothingLarge,
    /// Single rows only.
    SingleRows,
}

/// One acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// Unique row id.
    pub id: i64,
    /// Number of the server that acknowledged it.
    pub server: usize,
    /// When the client sent the write.
    pub sent: Instant,
    /// When the acknowledgement came.
    pub at: Instant,
}

/// The running clients. Dropping this stops their tasks.
pub struct Client {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    mixed_tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    acks: Mutex<Vec<Ack>>,
    next_id: AtomicI64,
    /// Number of the server that the main client uses; 0 while it searches.
    current: AtomicUsize,
    /// Number of the server that the main client also keeps writing to; 0 for none.
    pinned: AtomicUsize,
    paused: AtomicBool,
    /// Whether the writers wait for a replica that lags.
    throttled: AtomicBool,
    stop: AtomicBool,
    /// Whether the clients slow down on an overloaded machine. Timing runs keep their pace.
    has_backpressure: bool,
    mixed: MixedState,
}

impl Client {
    /// Starts writing.
    pub fn start(topology: &Topology, evidence_level: EvidenceLevel) -> Client {
        let shared = Arc::new(Shared {
            next_id: AtomicI64::new(1),
            current: AtomicUsize::new(1),
            has_backpressure: evidence_level == EvidenceLevel::Full,
            ..Shared::default()
        });
        let mut tasks = JoinSet::new();
        for server in &topology.servers {
            tasks.spawn(run_main_client(
                shared.clone(),
                server.clone(),
                topology.scale_interval(MAIN_INTERVAL),
            ));
        }
        if evidence_level == EvidenceLevel::Full {
            for roamer in 0..ROAMERS {
                tasks.spawn(run_roaming_client(
                    shared.clone(),
                    topology.servers.clone(),
                    roamer,
                    topology.scale_interval(ROAMING_INTERVAL),
                ));
            }
            for server in &topology.servers {
                tasks.spawn(run_fixed_client(
                    shared.clone(),
                    server.clone(),
                    topology.scale_interval(FIXED_INTERVAL),
                ));
            }
        }
        Client { shared, tasks, mixed_tasks: JoinSet::new() }
    }

    /// Makes the workload mixed. The first large transaction begins after `first_large`; `None` means that there
    /// are none.
    pub fn add_mixed_sessions(
        &mut self,
        topology: &Topology,
        first_large: Option<Duration>,
        long: &Arc<LongTransactions>,
    ) {
        self.mixed_tasks = mixed::start(&self.shared, &topology.servers, first_large, long);
    }

    /// Returns a handle for further sessions.
    pub fn handle(&self) -> handle::ClientHandle {
        handle::ClientHandle(self.shared.clone())
    }

    /// Starts the next large transaction of the mixed workload now.
    pub fn request_large_transaction(&self) {
        self.shared.mixed.request_large();
    }

    /// Waits for the mixed workload's DDL statement in flight. No other begins until the guard is dropped.
    pub async fn hold_ddl(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.mixed.ddl.lock().await
    }

    /// Holds back every `COMMIT` and DDL statement until the guard is dropped. Single rows continue.
    pub async fn hold_commits(&self) -> tokio::sync::RwLockWriteGuard<'_, ()> {
        self.shared.mixed.committing.write().await
    }

    /// Returns the transactions that the mixed workload has begun so far.
    pub fn transactions(&self) -> Vec<Transaction> {
        self.shared.mixed.transactions()
    }

    /// Returns the acknowledgements of all single rows so far.
    pub fn acks(&self) -> Vec<Ack> {
        self.shared.acks().clone()
    }

    /// Returns the number of acknowledgements so far.
    pub fn count(&self) -> usize {
        self.shared.acks().len()
    }

    /// Returns whether the main client is searching for a writable server.
    pub fn is_searching(&self) -> bool {
        self.shared.current.load(Ordering::Relaxed) == 0
    }

    /// Returns the first write sent after `since` that a server other than `excluded` acknowledged.
    pub fn first_elsewhere(&self, excluded: usize, since: Instant) -> Option<Ack> {
        self.shared.acks().iter().find(|a| a.server != excluded && a.sent >= since).copied()
    }

    /// Keeps writing to this server whatever happens.
    pub fn pin(&self, server: usize) {
        self.shared.pinned.store(server, Ordering::Relaxed);
    }

    /// Suspends or resumes writing. A suspension waits for the commits of the mixed workload, which may be slow.
    pub async fn pause_writes(&self, paused: bool) {
        self.shared.paused.store(paused, Ordering::Relaxed);
        if paused {
            self.shared.mixed.wait_for_commits().await;
        }
    }

    /// Stops, waits for writes in flight, and returns the acknowledged single rows and the transactions of the
    /// mixed workload.
    pub async fn stop(mut self) -> (Vec<Ack>, Vec<Transaction>) {
        self.shared.stop.store(true, Ordering::Relaxed);
        while self.tasks.join_next().await.is_some() {}
        self.shared.mixed.wait_for_commits().await;
        self.mixed_tasks.shutdown().await;
        (self.acks(), self.transactions())
    }
}

impl Shared {
    fn acks(&self) -> std::sync::MutexGuard<'_, Vec<Ack>> {
        self.acks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_set(&self, flag: &AtomicBool) -> bool {
        flag.load(Ordering::Relaxed)
    }

    /// Waits until the main client writes to a server, and returns its number.
    async fn current_server(&self) -> usize {
        loop {
            match self.current.load(Ordering::Relaxed) {
                number if number != 0 && !self.is_suspended() => return number,
                _ => tokio::time::sleep(mixed::RETRY_INTERVAL).await,
            }
        }
    }

    fn is_paused(&self) -> bool {
        self.is_set(&self.paused) || self.is_set(&self.throttled)
    }

    fn is_suspended(&self) -> bool {
        self.is_paused() || self.is_set(&self.stop)
    }

    /// Inserts one row and returns whether it was acknowledged.
    async fn write(&self, server: usize, db: &mut crate::sql::Db, backpressure: &mut Backpressure) -> bool {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let sent = Instant::now();
        let acknowledged = db.exec(&insert_write(id)).await.is_ok();
        if acknowledged {
            self.acks().push(Ack { id, server, sent, at: Instant::now() });
            if self.has_backpressure {
                backpressure.after_write(sent.elapsed()).await;
            }
        }
        acknowledged
    }
}

/// Returns the statement that inserts the row `id`. The row holds the server's time, because MariaDB's binlog has
/// only whole seconds. `SYSDATE` also makes MariaDB log the row instead of the statement.
fn insert_write(id: i64) -> String {
    format!(
        "INSERT INTO app.writes (id, at_ms) VALUES ({id}, CAST(UNIX_TIMESTAMP(SYSDATE(3))*1000 AS SIGNED))"
    )
}

async fn run_main_client(shared: Arc<Shared>, server: Arc<Server>, every: Duration) {
    let me = server.number;
    let mut db = server.app(WRITE_TIMEOUT);
    // Log in before anything is measured, as an application's connection pool would.
    let _ = db.exec("SELECT 1").await;
    let (mut ticks, mut backpressure) = (ticks(every), Backpressure::default());
    while !shared.is_set(&shared.stop) {
        ticks.tick().await;
        let current = shared.current.load(Ordering::Relaxed);
        let elsewhere = current != me && current != 0 && shared.pinned.load(Ordering::Relaxed) != me;
        if elsewhere || shared.is_paused() {
            continue;
        }
        let (from, to) = if shared.write(me, &mut db, &mut backpressure).await { (0, me) } else { (me, 0) };
        let _ = shared.current.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }
}

async fn run_roaming_client(shared: Arc<Shared>, servers: Vec<Arc<Server>>, start: usize, every: Duration) {
    let mut sessions: Vec<_> = servers.iter().map(|server| server.app(WRITE_TIMEOUT)).collect();
    let mut current = start % servers.len();
    let (mut ticks, mut backpressure) = (ticks(every), Backpressure::default());
    while !shared.is_set(&shared.stop) {
        ticks.tick().await;
        if !shared.is_paused()
            && !shared.write(servers[current].number, &mut sessions[current], &mut backpressure).await
        {
            current = (current + 1) % servers.len();
        }
    }
}

async fn run_fixed_client(shared: Arc<Shared>, server: Arc<Server>, every: Duration) {
    let mut db = server.app(WRITE_TIMEOUT);
    let (mut ticks, mut backpressure) = (ticks(every), Backpressure::default());
    while !shared.is_set(&shared.stop) {
        ticks.tick().await;
        if !shared.is_paused() {
            shared.write(server.number, &mut db, &mut backpressure).await;
        }
    }
}

fn ticks(every: Duration) -> tokio::time::Interval {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Returns the longest time between two acknowledgements, from `since` on.
pub fn longest_gap(acks: &[Ack], since: Instant) -> Option<Duration> {
    let mut times: Vec<Instant> = acks.iter().map(|a| a.at).collect();
    times.sort();
    let from = times.iter().rposition(|t| *t <= since).unwrap_or(0);
    times.get(from..)?.windows(2).map(|pair| pair[1] - pair[0]).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(origin: Instant, server: usize, ms: u64) -> Ack {
        let at = origin + Duration::from_millis(ms);
        Ack { id: ms as i64, server, sent: at, at }
    }

    #[test]
    fn the_longest_gap_spans_the_moment_it_began() {
        let t = Instant::now();
        let acks = [ack(t, 1, 0), ack(t, 1, 900), ack(t, 1, 1000), ack(t, 2, 1080), ack(t, 2, 1085)];
        assert_eq!(longest_gap(&acks, t + Duration::from_millis(1010)), Some(Duration::from_millis(80)));
    }
}
