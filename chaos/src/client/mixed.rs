//! The sessions that make the workload mixed: transactions of several statements, large transactions, DDL, and a
//! session that is idle inside a transaction. All of them follow the main client to the server that it uses.
//!
//! A transaction inserts rows with one id into `app.parts`, and last a row with that id into `app.writes`. A DDL
//! statement creates a column whose name contains its id.

use super::{Ack, Shared, insert_write};
use crate::{server::Server, sql::Db};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, RwLock, RwLockReadGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The start of the name of each column that a DDL statement creates. The statement's id follows.
pub const DDL_COLUMN_PREFIX: &str = "write_";
/// The size of a large transaction.
pub const LARGE_BYTES: u64 = LARGE_PARTS as u64 * LARGE_PART_BYTES;

const SHORT_PARTS: usize = 3;
const LARGE_PARTS: usize = 24;
const LARGE_PART_BYTES: u64 = 1_000_000;
/// Time between the first two large transactions. It doubles each time, so that long runs fit into memory.
const LARGE_INTERVAL: Duration = Duration::from_secs(20);
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const DDL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_FOR: Duration = Duration::from_secs(3);
/// Timeout of one statement. It must cover the commit of a large transaction on a busy machine.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A transaction of several statements, or a DDL statement, that a session has begun.
#[derive(Clone, Copy, Debug)]
pub struct Transaction {
    pub id: i64,
    /// Number of rows that it inserts; 0 for DDL.
    pub rows: usize,
    /// `None` if it failed or its outcome is unknown.
    pub ack: Option<Ack>,
}

/// The state that the sessions share with the scenario.
#[derive(Default)]
pub struct MixedState {
    transactions: Mutex<Vec<Transaction>>,
    /// Held for reading during each commit.
    pub(super) committing: RwLock<()>,
    /// Held during each DDL statement.
    pub(super) ddl: tokio::sync::Mutex<()>,
    large_requested: Notify,
}

impl MixedState {
    /// Returns every transaction that was begun.
    pub fn transactions(&self) -> Vec<Transaction> {
        self.lock().clone()
    }

    /// Waits until the commits in flight have succeeded or failed.
    pub async fn wait_for_commits(&self) {
        drop(self.committing.write().await);
    }

    /// Starts the next large transaction now.
    pub fn request_large(&self) {
        self.large_requested.notify_one();
    }

    pub(super) fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Transaction>> {
        self.transactions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The switch for the idle and the large transactions. Quorate refuses a planned change of the primary while one of
/// them is open, so an operator lets them finish first.
#[derive(Default)]
pub struct LongTransactions {
    suspended: AtomicBool,
    /// Held for reading during each long transaction.
    open: RwLock<()>,
}

impl LongTransactions {
    /// Lets the open long transactions finish, and starts no further ones.
    pub async fn suspend(&self) {
        self.suspended.store(true, Ordering::Relaxed);
        drop(self.open.write().await);
    }

    /// Allows long transactions again.
    pub fn resume(&self) {
        self.suspended.store(false, Ordering::Relaxed);
    }

    fn is_suspended(&self) -> bool {
        self.suspended.load(Ordering::Relaxed)
    }

    /// Returns the guard of a long transaction, or `None` while they are suspended.
    async fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let open = self.open.read().await;
        (!self.is_suspended()).then_some(open)
    }
}

/// Starts the sessions. The first large transaction begins after `first_large`, or on request; `None` means that
/// there are none.
pub(super) fn start(
    shared: &Arc<Shared>,
    servers: &[Arc<Server>],
    first_large: Option<Duration>,
    long: &Arc<LongTransactions>,
) -> JoinSet<()> {
    let session = || Session {
        shared: shared.clone(),
        servers: servers.to_vec(),
        long: long.clone(),
        connection: None,
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(run_short_transactions(session()));
    tasks.spawn(run_idle_transactions(session()));
    tasks.spawn(run_ddl(session()));
    if let Some(delay) = first_large {
        tasks.spawn(run_large_transactions(session(), delay));
    }
    tasks
}

async fn run_short_transactions(mut session: Session) {
    loop {
        let id = session.begin(SHORT_PARTS + 1).await;
        session.transact(id, SHORT_PARTS, "'short'", Duration::ZERO).await;
        sleep(SHORT_INTERVAL).await;
    }
}

async fn run_idle_transactions(mut session: Session) {
    loop {
        if session.transact_long(1, "'idle'", IDLE_FOR).await.is_none() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn run_large_transactions(mut session: Session, mut delay: Duration) {
    // UUID() makes MariaDB log the rows. In its default format, it would otherwise log the short statement.
    let payload = format!("CONCAT(UUID(), REPEAT('x', {LARGE_PART_BYTES}))");
    let mut interval = LARGE_INTERVAL;
    loop {
        let _ = tokio::time::timeout(delay, session.shared.mixed.large_requested.notified()).await;
        session.transact_long(LARGE_PARTS, &payload, Duration::ZERO).await;
        (delay, interval) = (interval, interval * 2);
    }
}

/// Creates a table and adds a column to it, in turn.
async fn run_ddl(mut session: Session) {
    let (mut created, shared) = (None, session.shared.clone());
    loop {
        let id = session.begin(0).await;
        let running = shared.mixed.ddl.lock().await;
        let column = format!("{DDL_COLUMN_PREFIX}{id}");
        match created.take() {
            Some(table) => {
                session.commit(id, &format!("ALTER TABLE app.ddl_{table} ADD COLUMN {column} INT")).await;
            }
            None => {
                let create = format!("CREATE TABLE app.ddl_{id} ({column} INT PRIMARY KEY)");
                created = session.commit(id, &create).await.map(|()| id);
            }
        }
        drop(running);
        sleep(DDL_INTERVAL).await;
    }
}

/// An application's session. After any error it disconnects, which rolls back its transaction.
struct Session {
    shared: Arc<Shared>,
    servers: Vec<Arc<Server>>,
    long: Arc<LongTransactions>,
    /// The server's number, and the connection to it.
    connection: Option<(usize, Db)>,
}

impl Session {
    /// Runs [`Session::transact`] unless long transactions are suspended.
    async fn transact_long(&mut self, parts: usize, payload: &str, idle: Duration) -> Option<()> {
        let long = self.long.clone();
        let id = self.begin(parts + 1).await;
        let _open = long.enter().await?;
        self.transact(id, parts, payload, idle).await
    }

    /// Runs transaction `id`, which inserts `parts` rows with this SQL expression and is then idle for a while.
    /// Returns `None` unless the commit was acknowledged.
    async fn transact(&mut self, id: i64, parts: usize, payload: &str, idle: Duration) -> Option<()> {
        self.exec("BEGIN").await?;
        for part in 1..=parts {
            self.exec(&format!("INSERT INTO app.parts VALUES ({id}, {part}, {payload})")).await?;
        }
        let idle_until = Instant::now() + idle;
        while Instant::now() < idle_until && !self.long.is_suspended() {
            sleep(RETRY_INTERVAL).await;
        }
        self.exec(&insert_write(id)).await?;
        self.commit(id, "COMMIT").await
    }

    /// Waits until the main client writes to a server, moves there, and returns the id of a new transaction.
    async fn begin(&mut self, rows: usize) -> i64 {
        let number = self.shared.current_server().await;
        if self.connection.as_ref().is_none_or(|(server, _)| *server != number) {
            self.connection = Some((number, self.servers[number - 1].app(STATEMENT_TIMEOUT)));
        }
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        self.shared.mixed.lock().push(Transaction { id, rows, ack: None });
        id
    }

    /// Sends the statement that commits transaction `id`, and records its acknowledgement.
    async fn commit(&mut self, id: i64, sql: &str) -> Option<()> {
        let shared = self.shared.clone();
        let _committing = shared.mixed.committing.read().await;
        if shared.is_suspended() {
            self.connection = None;
            return None;
        }
        let sent = Instant::now();
        let server = self.exec(sql).await?;
        let ack = Ack { id, server, sent, at: Instant::now() };
        shared.mixed.lock().iter_mut().rfind(|transaction| transaction.id == id)?.ack = Some(ack);
        Some(())
    }

    /// Runs a statement, and returns the number of the server if it succeeded.
    async fn exec(&mut self, sql: &str) -> Option<usize> {
        let (server, mut db) = self.connection.take()?;
        db.exec(sql).await.ok()?;
        self.connection = Some((server, db));
        Some(server)
    }
}
