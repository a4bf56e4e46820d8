//! Keeps a MariaDB receiver stoppable while its source is silent.
//!
//! `STOP` waits for any connection attempt of the receiver. MariaDB 10 interrupts the attempt after 2 s. MariaDB 11
//! waits for its timeout, and meanwhile blocks every other change of the channel.

use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::{facts::ServerFacts, server::Flavor};

/// The timeout of the connection attempts of a receiver that is started towards a source that may be silent.
const CONNECT_TIMEOUT_S: u64 = 2;
/// How long a receiver that has just started gets to read its timeout.
const STARTUP_S: f64 = 0.1;

/// Returns the statements that stop a receiver. A semi-sync receiver first connects to its source once more, to
/// end its dump thread there. That courtesy is limited to a second instead of five.
pub(super) fn stop_statements(
    run: &StepRun<'_>,
    facts: &ServerFacts,
    name: &str,
) -> Result<Vec<String>, StepEnd> {
    let semi_sync = &facts.semi_sync;
    let acknowledges = semi_sync.replica_enabled == Some(true) || semi_sync.replica_status == Some(true);
    let limit = (run.flavor() == Flavor::MariaDb && acknowledges)
        .then(|| "SET GLOBAL rpl_semi_sync_slave_kill_conn_timeout=1".to_owned());
    Ok(limit.into_iter().chain([run.syntax()?.control("STOP", "IO_THREAD", name)]).collect())
}

/// Runs `statements`, the last of which starts a receiver whose source may be silent. The receiver keeps the
/// timeout that it reads at its start, so the global variable is restored in the same round trip.
pub(super) async fn start(
    run: &mut StepRun<'_>,
    mut statements: Vec<String>,
) -> Result<ServerFacts, StepEnd> {
    if !run.profile()?.version.waits_for_connection_attempts(run.flavor()) {
        return run.change_all(&statements).await;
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
            Err(run.fail(failure))
        }
    }
}
