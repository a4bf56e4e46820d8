//! Where nothing may happen, nothing may be sent: the servers' general logs say what was.

use crate::{check::permits::is_routine, gather, stage::Stage};
use anyhow::Result;

/// A violation for each changing statement that any server was sent, but for what is done for every cluster in a group's care.
pub fn accuse(stage: &mut Stage<'_>) -> Result<()> {
    for statement in gather::statements(&stage.topology)?.into_iter().filter(|sent| !is_routine(&sent.sql)) {
        let server = stage.topology.server(statement.server);
        stage.record.violations.push(format!("{server} was sent: {}", statement.sql));
    }
    Ok(())
}
