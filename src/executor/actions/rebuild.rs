//! A MySQL replica's set of GTIDs, made anew without some names.

use super::{apply, receiver, sessions};
use crate::{core::step::StepEnd, executor::batch::Run, model::gtid::GtidSet, session::literal};

/// Where this ends well the server may be started.
pub(super) async fn without(run: &mut Run<'_>, name: &str, set: &GtidSet) -> Result<(), StepEnd> {
    let facts = sessions::alone(run).await?;
    if facts.executed.is_empty() {
        return Err(run.refuse(
            "its set of GTIDs is empty: started, it would apply everything again; the leader's log has the statement that restores it",
        ));
    }
    if set.subtract(&facts.in_hand()).contains(set) {
        return Ok(());
    }
    if facts.writable() {
        return Err(run.refuse("it takes clients' writes"));
    }
    receiver::stop(run, name).await?;
    let words = run.words()?;
    match apply::drain(run, name, &GtidSet::empty(run.flavor())).await {
        Ok(StepEnd::Done(_)) => {}
        Ok(end) | Err(end) => return receiver::start(run, name).await.and(Err(end)),
    }
    let facts = run.change_all(&[words.verb("STOP", "", name)]).await?;
    let restore = format!("SET GLOBAL gtid_purged={}", literal(&facts.executed.subtract(set).to_string()));
    tracing::warn!(server = %run.target().address, restore, "its set of GTIDs is made anew");
    let reset =
        if facts.version.at_least((8, 2, 0)) { "RESET BINARY LOGS AND GTIDS" } else { "RESET MASTER" };
    // In one round trip: the server goes on to the last, whatever becomes of this node. Its relay log remembers names, too.
    match run.change_all(&[words.reset(name), reset.to_owned(), restore]).await {
        Ok(_) => Ok(()),
        Err(end) => {
            // Refused before its set was touched, as under a backup's lock: it replicates as it did.
            if run.facts().await?.executed.contains(&facts.executed) {
                run.change_all(&[words.verb("START", "", name)]).await?;
            }
            Err(end)
        }
    }
}
