//! Lets other sessions follow the main client, and add their writes to its record.

use super::{
    Ack, Shared, insert_write,
    mixed::{RETRY_INTERVAL, Transaction},
};
use crate::sql::Db;
use std::sync::{Arc, atomic::Ordering};
use std::time::Instant;

#[derive(Clone)]
pub struct ClientHandle(pub(super) Arc<Shared>);

impl ClientHandle {
    /// Waits until the main client writes to a server, and returns its number.
    pub async fn current_server(&self) -> usize {
        self.0.current_server().await
    }

    /// Returns the server that the main client uses, or `last` while it searches. Waits only while writing is suspended.
    pub async fn current_server_or(&self, last: usize) -> usize {
        while self.0.is_suspended() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        match self.0.current.load(Ordering::Relaxed) {
            0 => last,
            number => number,
        }
    }

    /// Holds the writers back until `work` has ended, as a shop's throttler does while a replica lags.
    pub async fn throttle_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.throttled.store(true, Ordering::Relaxed);
        let output = work.await;
        self.0.throttled.store(false, Ordering::Relaxed);
        output
    }

    pub fn is_throttled(&self) -> bool {
        self.0.is_set(&self.0.throttled)
    }

    /// Inserts one row, and returns whether it was acknowledged. The write is recorded with those of the mixed
    /// workload, because it may wait as long as they do.
    pub async fn write(&self, server: usize, db: &mut Db) -> bool {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        self.commit(id, server, db, &insert_write(id)).await
    }

    /// Inserts one row in an explicit transaction, and returns whether its `COMMIT` was acknowledged. After a failure
    /// the caller must drop the connection, because the transaction may be open.
    pub async fn write_in_transaction(&self, server: usize, db: &mut Db) -> bool {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        if db.exec("BEGIN").await.is_err() || db.exec(&insert_write(id)).await.is_err() {
            return false;
        }
        // The guard is not kept, because a pause of the writers must not wait for a commit that hangs.
        drop(self.0.mixed.committing.read().await);
        self.commit(id, server, db, "COMMIT").await
    }

    async fn commit(&self, id: i64, server: usize, db: &mut Db, sql: &str) -> bool {
        let sent = Instant::now();
        let ack = db.exec(sql).await.ok().map(|()| Ack { id, server, sent, at: Instant::now() });
        self.0.mixed.lock().push(Transaction { id, rows: 1, ack });
        ack.is_some()
    }
}
