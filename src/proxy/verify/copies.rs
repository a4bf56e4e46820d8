//! Looks on the replicas for what a primary in doubt has written. That ends a wait without a later commit, which a client
//! whose answers are held cannot make.

use std::{
    io,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{Gates, account::Account, gate::Gate, monitor::Monitor};
use quorate_model::{address::Address, gtid::GtidSet};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a replica's session is kept after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a primary had committed at some time after `began`.
#[derive(Debug, Clone)]
pub struct Written {
    pub began: Instant,
    pub gtids: GtidSet,
    /// The number of replicas that must acknowledge a commit.
    pub acks: usize,
}

/// A question to the replicas, and the gate that waits for their answers.
pub type Question = Option<(Weak<Gate>, Written)>;

/// Tells each gate that asks when this replica has its primary's transactions. Never returns.
pub async fn follow(replica: &Address, gates: &Arc<Gates>, account: &Account) {
    let (mut questions, mut session) = (gates.questions.subscribe(), None);
    questions.mark_changed();
    loop {
        if timeout(IDLE_TIMEOUT, questions.changed()).await.is_err() {
            session = None;
            drop(questions.changed().await);
        }
        let Some((gate, written)) = questions.borrow_and_update().clone() else { continue };
        while let Some(gate) =
            gate.upgrade().filter(|gate| gate.address != *replica && gate.has_doubted_answers())
        {
            match holds(&mut session, (replica, gates, account), &written.gtids).await {
                Ok(true) => {
                    gate.on_copy(replica, &written);
                    break;
                }
                Ok(false) => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(%replica, "cannot read the replica's transactions: {error}");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Returns whether a failover would have to keep these transactions because this replica has them.
async fn holds(
    session: &mut Option<Monitor>,
    (replica, gates, account): (&Address, &Gates, &Account),
    gtids: &GtidSet,
) -> io::Result<bool> {
    let mut monitor = match session.take() {
        Some(monitor) => monitor,
        None => Monitor::open(account, replica, gates.proxy_header()).await?.0,
    };
    let applied = timeout(QUERY_TIMEOUT, monitor.applied_as_acker()).await??;
    *session = Some(monitor);
    Ok(applied.is_some_and(|applied| applied.contains(gtids)))
}
