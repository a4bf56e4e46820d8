//! Removes GTIDs from a MySQL replica by resetting its binlogs and setting `gtid_purged`.

use super::{applier, apply, channel::may_have_temporary_tables, receiver, reset, sessions};
use crate::batch::StepRun;
use quorate_core::step::{StepEnd, StepReport};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};
use quorate_session::literal;

/// Returns the statement that deletes all binlogs and their GTID state.
pub(super) fn reset_binlogs(facts: &ServerFacts) -> &'static str {
    let is_renamed = facts.identity.flavor == Flavor::MySql && facts.version.at_least((8, 2, 0));
    if is_renamed { "RESET BINARY LOGS AND GTIDS" } else { "RESET MASTER" }
}

/// Removes `set` from the executed GTID set. On success the caller may start replication.
pub(super) async fn remove_gtids(run: &mut StepRun<'_>, name: &str, set: &GtidSet) -> Result<(), StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    if facts.executed.is_empty() {
        return Err(run.refuse(
            "its GTID set is empty, so starting replication would apply everything again. The \
             leader's log contains the statement that restores it",
        ));
    }
    if set.subtract(&facts.executed_or_received()).contains(set) {
        return Ok(());
    }
    if facts.writable() {
        return Err(run.refuse("the server is writable"));
    }
    receiver::stop(run, name).await?;
    let syntax = run.syntax()?;
    run.watch_applier();
    let facts = match apply::drain(run, name, &GtidSet::empty(run.flavor())).await {
        Ok(StepEnd::Done(StepReport { facts: Some(facts), .. })) => facts,
        Ok(end) | Err(end) => return receiver::start(run, name).await.and(Err(end)),
    };
    if facts.channel(name).is_some_and(|found| applier::is_in_incomplete_transaction(run, &facts, found)) {
        receiver::start(run, name).await?;
        return Err(run.refuse("it is still receiving a transaction"));
    }
    let facts = run.change_all(&[syntax.control("STOP", "", name)]).await?;
    if may_have_temporary_tables(run).await {
        run.change_all(&[syntax.control("START", "", name)]).await?;
        let why = "a reset would drop the temporary tables of its source's sessions; try again when those have ended";
        return Err(StepEnd::Refused { why: why.into() });
    }
    let restore = format!("SET GLOBAL gtid_purged={}", literal(&facts.executed.subtract(set).to_string()));
    tracing::warn!(server = %run.target().address, restore, "resetting the server's GTID set; if this is interrupted, run the `restore` statement");
    let found = facts.channel(name).ok_or_else(|| run.refuse("the replication channel does not exist"))?;
    let [reset, keep_options] = reset::statements(run, found).await?;
    // One round trip, so that the server runs all statements even if this node dies. The relay log is reset
    // too, because it also remembers GTIDs.
    match run.change_all(&[reset, keep_options, reset_binlogs(&facts).to_owned(), restore]).await {
        Ok(_) => Ok(()),
        Err(end) => {
            // If the reset was refused before it changed the set, for example under a backup's lock, resume
            // replication.
            if run.facts().await?.executed.contains(&facts.executed) {
                run.change_all(&[syntax.control("START", "", name)]).await?;
            }
            Err(end)
        }
    }
}
