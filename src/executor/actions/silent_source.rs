//! Keeps a MariaDB receiver stoppable while its source is silent.
//!
//! `STOP` waits for any connection attempt of the receiver. MariaDB 10 interrupts the attempt after 2 s. MariaDB 11
//! waits for its timeout, and meanwhile blocks every other change of the channel.

use std::time::Duration;

use super::sessions::kill_connection;
use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::Flavor,
};

/// The timeout of the connection attempts of a receiver that is started towards a source that may be silent.
const CONNECT_TIMEOUT_S: u64 = 2;
/// How long a receiver that has just started gets to read its timeout.
const STARTUP_S: f64 = 0.1;
const LIMIT_LAST_ATTEMPT: &str = "SET GLOBAL rpl_semi_sync_slave_kill_conn_timeout=1";
/// How long a killed receiver gets to begin its last connection attempt.
const LAST_ATTEMPT_WAIT: Duration = Duration::from_millis(20);

fn acknowledges(facts: &ServerFacts) -> bool {
    facts.semi_sync.replica_enabled == Some(true) || facts.semi_sync.replica_status == Some(true)
}

/// Kills the connected semi-sync receiver of a MariaDB 10 replica that a failover is about to stop.
///
/// `STOP` interrupts what the receiver is doing when it arrives. After the kill, that is the last connection attempt (see
/// [`stop_statements`]), which would otherwise take a second. If the kill fails, `STOP` only takes longer.
pub(super) async fn prepare_stop(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    channel: &Channel,
) -> Result<(), StepEnd> {
    let helps = run.is_failover
        && channel.receiver == Receiver::Running
        && acknowledges(facts)
        && !run.profile()?.version.waits_for_connection_attempts(run.flavor());
    // The process list does not say to which channel a receiver belongs.
    if !helps || facts.channels.len() > 1 || run.outside.is_some() {
        return Ok(());
    }
    let list = "SELECT ID AS receiver_id FROM information_schema.PROCESSLIST \
                WHERE USER='system user' AND COMMAND='Slave_IO'";
    let sets = run.query(list).await?;
    let ids: Vec<u64> =
        sets.iter().flat_map(|set| set.rows()).filter_map(|row| row.number("receiver_id")).collect();
    let [id] = ids[..] else { return Ok(()) };
    match run.change(&[LIMIT_LAST_ATTEMPT.to_owned(), kill_connection(id)]).await {
        Ok(_) => run.sleep(LAST_ATTEMPT_WAIT).await,
        Err(BatchError::Statement(..)) => {}
        Err(failure) => return Err(run.fail(failure)),
    }
    Ok(())
}

/// Returns the statements that stop a receiver. A semi-sync receiver first connects to its source once more, to
/// end its dump thread there. That courtesy is limited to a second instead of five.
pub(super) fn stop_statements(
    run: &StepRun<'_>,
    facts: &ServerFacts,
    name: &str,
) -> Result<Vec<String>, StepEnd> {
    let limit =
        (run.flavor() == Flavor::MariaDb && acknowledges(facts)).then(|| LIMIT_LAST_ATTEMPT.to_owned());
    Ok(limit.into_iter().chain([run.syntax()?.control("STOP", "IO_THREAD", name)]).collect())
}

/// Runs `statements`, the last of which starts a receiver whose source may be silent. The receiver keeps the
/// timeout that it reads at its start, so the global variable is restored in the same round trip.
pub(super) async fn start(run: &mut StepRun<'_>, statements: Vec<String>) -> Result<ServerFacts, StepEnd> {
    try_start(run, statements).await.map_err(|failure| run.fail(failure))
}

/// Like [`start`], for a caller that handles a failed statement.
pub(super) async fn try_start(
    run: &mut StepRun<'_>,
    mut statements: Vec<String>,
) -> Result<ServerFacts, BatchError> {
    if !run.profile()?.version.waits_for_connection_attempts(run.flavor()) {
        return run.change(&statements).await;
    }
    let restore = "SET GLOBAL slave_net_timeout=@quorate_net_timeout".to_owned();
    let start = statements.pop();
    statements.extend([
        "SELECT CAST(@@GLOBAL.slave_net_timeout AS UNSIGNED) INTO @quorate_net_timeout".to_owned(),
        format!("SET GLOBAL slave_net_timeout=LEAST(@quorate_net_timeout,{CONNECT_TIMEOUT_S})"),
    ]);
    let lowered_from = statements.len();
    statements.extend(start.into_iter().chain([format!("SELECT SLEEP({STARTUP_S})"), restore.clone()]));
    match run.change(&statements).await {
        Ok(facts) => Ok(facts),
        Err(failure) => {
            if matches!(failure, BatchError::Statement(index, _) if index >= lowered_from) {
                run.change_all(&[restore]).await?;
            }
            Err(failure)
        }
    }
}
