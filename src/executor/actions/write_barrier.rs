//! Keeps new writes from starting on a MariaDB server while a fence kills its waiting commits.
//!
//! One session waits for the acknowledgement on behalf of a whole commit group. Once it is killed, every other
//! member of the group gets an OK, and that includes a client that has joined since the sessions were listed.
//! A pending `SET GLOBAL read_only=ON` blocks new writes, but occupies a session, so it needs its own.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::sessions::KILL_POLL_INTERVAL;
use crate::{
    core::step::StepEnd,
    executor::batch::StepRun,
    session::{Purpose, Session, SessionError, SessionOptions, identity_condition},
};

/// The longest wait for the login, and then for the statement to start.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs `work` while no write can start. If the server accepts no login, clients cannot reconnect either, and
/// `work` runs without the barrier.
pub(super) async fn around<'run, 'step, Work: Future<Output = Result<StepEnd, StepEnd>>>(
    run: &'run mut StepRun<'step>,
    work: impl FnOnce(&'run mut StepRun<'step>) -> Work,
) -> Result<StepEnd, StepEnd> {
    let Ok(Ok((mut session, id))) = timeout(PATIENCE.min(run.time_left() / 2), connect(run)).await else {
        run.note("new writes were not blocked first, because a second login failed");
        return work(run).await;
    };
    run.check_permit()?;
    let within = run.time_left();
    let limit_s = within.as_secs() + 1;
    let sql = format!(
        "SET SESSION max_statement_time={limit_s}, lock_wait_timeout={limit_s}; SELECT ~0 + IF({},0,1); \
         SET GLOBAL read_only=ON",
        identity_condition(&run.target().identity)
    );
    run.changed = true;
    let barrier = async {
        // The fence sets read-only itself and reports any error.
        let _ = session.run(&sql, within).await;
        std::future::pending().await
    };
    let guarded = async move {
        wait_until_blocking(run, id).await?;
        work(run).await
    };
    tokio::select! {
        biased;
        never = barrier => never,
        result = guarded => result,
    }
}

/// Opens the second session and returns its connection id. The short `wait_timeout` keeps a statement that the
/// network has delayed from running long after the fence.
async fn connect(run: &mut StepRun<'_>) -> Result<(Session, u64), SessionError> {
    let options = SessionOptions::new(Purpose::Executor, run.options.node);
    let mut session = Session::open(&run.target().address, &run.options.account, &options).await?;
    let sets = session.run("SELECT CONNECTION_ID() AS id; SET SESSION wait_timeout=2", PATIENCE).await?;
    let id = sets.first().and_then(|set| set.first()?.number("id"));
    let id = id.ok_or_else(|| SessionError::Protocol("the server reported no connection id".to_owned()))?;
    Ok((session, id))
}

/// Waits until session `id` waits for the global read lock, or the server is read-only.
async fn wait_until_blocking(run: &mut StepRun<'_>, id: u64) -> Result<(), StepEnd> {
    let sql = format!(
        "SELECT 1 FROM DUAL WHERE CAST(@@global.read_only AS CHAR) NOT IN ('0','OFF') OR EXISTS \
         (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID={id} AND STATE LIKE 'Waiting for%lock')"
    );
    let until = Instant::now() + PATIENCE.min(run.time_left() / 2);
    while run.query(&sql).await?.first().is_none_or(|set| set.first().is_none()) {
        if Instant::now() >= until {
            run.note("new writes could not be confirmed to be blocked first");
            break;
        }
        tokio::time::sleep(KILL_POLL_INTERVAL).await;
    }
    Ok(())
}
