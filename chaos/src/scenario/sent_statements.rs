//! Uses the servers' general logs to check that the nodes sent no statement that changes a server.

use crate::{check::permits::is_routine, gather, test_env::TestEnv};
use anyhow::Result;

/// Records a violation for each changing statement that a server received, except the housekeeping that every
/// managed cluster gets.
pub fn check_no_changes_sent(env: &mut TestEnv<'_>) -> Result<()> {
    for statement in gather::statements(&env.topology)?.into_iter().filter(|sent| !is_routine(&sent.sql)) {
        let server = env.topology.server(statement.server);
        env.record.violations.push(format!("{server} was sent: {}", statement.sql));
    }
    Ok(())
}
