//! Raises `max_connections` so that an acker can connect, and restores it.

use crate::batch::{StepRun, done};
use quorate_core::step::StepEnd;

/// Sets the limit to `to` if it is `from`. Half of the server's files stay free for its tables and logs, because a
/// server that cannot open a binlog aborts.
pub(super) async fn set(run: &mut StepRun<'_>, from: u32, to: u32) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    let used = match facts.connections {
        Some((_, limit)) if limit == to => return Ok(done(facts)),
        Some((used, limit)) if limit == from => used,
        _ => return Err(run.refuse(format!("max_connections is no longer {from}"))),
    };
    if to < from && used >= to {
        return Err(
            run.refuse(format!("{used} sessions are open, so a limit of {to} would block new logins"))
        );
    }
    if to > from {
        let sets = run.query("SELECT @@open_files_limit AS files").await?;
        let files: u64 = sets.first().and_then(|set| set.first()?.number("files")).unwrap_or(0);
        if files < 2 * u64::from(to) {
            return Err(
                run.refuse(format!("open_files_limit is {files}, which is too low for {to} connections"))
            );
        }
    }
    let after = run.change_all(&[format!("SET GLOBAL max_connections={to}")]).await?;
    run.note(format!("max_connections is {to}"));
    Ok(done(after))
}
