//! The steps that prepare a server for a copy of another server's data, and that clean up afterwards.

use super::{
    applier,
    sessions::{self, KILL_POLL_INTERVAL, NO_SUCH_THREAD},
};
use crate::{
    core::{operation::reseed::ReseedStep, step::StepEnd},
    executor::{
        batch::{BatchError, StepRun, done},
        copy::CLONE_LOCK,
    },
    session::literal,
};

pub(in crate::executor) async fn run(run: &mut StepRun<'_>, step: ReseedStep) -> Result<StepEnd, StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    let (profile, syntax) = (run.refresh_profile().await?, run.syntax()?);
    let channels = facts.channels.iter().map(|channel| channel.name.as_str());
    let replica_side = profile.semi_replica.map(|names| format!("{}_enabled", names.replica()));
    let statements: Vec<String> = match step {
        ReseedStep::StopReceiving => {
            let stop = channels.map(|name| syntax.control("STOP", "IO_THREAD", name));
            stop.chain(replica_side.map(|variable| format!("SET GLOBAL {variable}=OFF"))).collect()
        }
        ReseedStep::RemoveChannels => {
            for channel in &facts.channels {
                applier::prepare_removal(run, &channel.name, &facts).await?;
            }
            channels.flat_map(|name| [syntax.control("STOP", "", name), syntax.reset_all(name)]).collect()
        }
        ReseedStep::StopClone => {
            kill_clone_session(run).await?;
            vec!["SET GLOBAL super_read_only=ON".to_owned()]
        }
        ReseedStep::ResetPersisted => {
            let variables =
                replica_side.into_iter().flat_map(|variable| [variable, "skip_replica_start".to_owned()]);
            variables.map(|variable| format!("RESET PERSIST IF EXISTS {variable}")).collect()
        }
    };
    Ok(done(run.change_all(&statements).await?))
}

/// Kills the session that holds the CLONE lock, and waits until it is gone.
async fn kill_clone_session(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let query = format!("SELECT IS_USED_LOCK({}) AS id", literal(CLONE_LOCK));
    let mut killed = None;
    while let Some(id) = run.query(&query).await?.first().and_then(|set| set.first()?.number::<u64>("id")) {
        if killed.replace(id) == Some(id) {
            tokio::time::sleep(KILL_POLL_INTERVAL).await;
            continue;
        }
        match run.change(&[sessions::kill_connection(id)]).await {
            Err(BatchError::Statement(_, error)) if error.code() == Some(NO_SUCH_THREAD) => {}
            Err(error) => return Err(run.fail(error)),
            Ok(_) => {}
        }
    }
    Ok(())
}
