//! Keeps new writes from starting on a server while a fence ends its waiting commits.
//!
//! On MySQL that switches semi-sync off, and `offline_mode` does not keep privileged clients out. On MariaDB,
//! one session waits for the acknowledgement on behalf of a whole commit group. Once it is killed, every other
//! member of the group gets an OK, and that includes a client that has joined since the sessions were listed.
//! A request for the global read lock blocks new writes even while it waits, but needs a session of its own.
//! The lock changes nothing and ends with that session, so a late request cannot undo a later step.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::time::Instant;

use super::sessions::KILL_POLL_INTERVAL;
use crate::batch::StepRun;
use quorate_core::step::StepEnd;
use quorate_session::{Link, Purpose, SessionError, identity_condition};

/// The longest wait for the login, and then for the request to arrive.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs `work` while no write can start. If the lock cannot be requested, `work` runs without it, because a server
/// that is full of waiting commits would otherwise never be fenced. docs/learn/data-loss.md states the risk.
pub(super) async fn around<'run, 'step, T, Work: Future<Output = Result<T, StepEnd>>>(
    run: &'run mut StepRun<'step>,
    work: impl FnOnce(&'run mut StepRun<'step>) -> Work,
) -> Result<T, StepEnd> {
    let (options, until) = (run.options.clone(), Instant::now() + PATIENCE.min(run.time_left() / 2));
    let Some(Ok((mut session, id))) = options.before(until, connect(run)).await else {
        run.note("new writes were not blocked first, because a second login failed");
        return work(run).await;
    };
    run.check_permit()?;
    let within = run.time_left();
    // The timeouts release the lock if this node is cut off.
    let limit_s = within.as_secs() + 1;
    let sql = format!(
        "SET SESSION lock_wait_timeout={limit_s}, wait_timeout={limit_s}; SELECT ~0 + IF({},0,1); \
         FLUSH TABLES WITH READ LOCK",
        identity_condition(&run.target().identity)
    );
    let is_granted = &AtomicBool::new(false);
    let barrier = async {
        is_granted.store(session.run(&sql, within).await.is_ok(), Ordering::Relaxed);
        std::future::pending().await
    };
    let guarded = async move {
        wait_until_blocking(run, id, is_granted).await?;
        work(run).await
    };
    tokio::select! {
        biased;
        never = barrier => never,
        result = guarded => result,
    }
}

/// Opens the second session and returns its connection id.
async fn connect(run: &mut StepRun<'_>) -> Result<(Box<dyn Link>, u64), SessionError> {
    let mut session = run.options.connect(&run.target().address, Purpose::Executor).await?;
    let sets = session.run("SELECT CONNECTION_ID() AS id", PATIENCE).await?;
    let id = sets.first().and_then(|set| set.first()?.number("id"));
    let id = id.ok_or_else(|| SessionError::Protocol("the server reported no connection id".to_owned()))?;
    Ok((session, id))
}

/// Waits until session `id` has the global read lock or waits for it.
async fn wait_until_blocking(run: &mut StepRun<'_>, id: u64, is_granted: &AtomicBool) -> Result<(), StepEnd> {
    let waits = format!(
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID={id} AND STATE LIKE 'Waiting for%lock'"
    );
    let until = Instant::now() + PATIENCE.min(run.time_left() / 2);
    while !is_granted.load(Ordering::Relaxed) {
        if run.query(&waits).await?.first().is_some_and(|set| set.first().is_some()) {
            break;
        }
        if Instant::now() >= until {
            run.note("new writes could not be confirmed to be blocked first");
            return Ok(());
        }
        run.sleep(KILL_POLL_INTERVAL).await;
    }
    run.has_blocked_writes = true;
    Ok(())
}
