//! The steps that prepare a server for a copy of another server's data, and that clean up afterwards.

use super::{
    applier, events,
    sessions::{self, KILL_POLL_INTERVAL, NO_SUCH_THREAD},
};
use crate::{
    batch::{BatchError, StepRun, done},
    copy::{CLONE_LOCK, set_donor_list},
};
use quorate_core::{operation::reseed::ReseedStep, step::StepEnd};
use quorate_model::copy::CloneSettings;
use quorate_session::literal;

pub(crate) async fn run(
    run: &mut StepRun<'_>,
    step: ReseedStep,
    before: Option<&CloneSettings>,
) -> Result<StepEnd, StepEnd> {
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
        ReseedStep::ResetPersisted => restore_statements(before),
        ReseedStep::DropRewindMark => return super::rewind::drop_mark(run).await,
        ReseedStep::DisableEvents => return events::disable_on_copy(run).await,
    };
    Ok(done(run.change_all(&statements).await?))
}

/// Returns the statements that undo what was persisted for CLONE's restart. If the earlier settings are not on
/// record, `read_only` stays persisted.
fn restore_statements(before: Option<&CloneSettings>) -> Vec<String> {
    let was_persisted =
        |name: &&str| before.map_or(*name == "read_only", |before| before.persisted.contains_key(*name));
    let added =
        CloneSettings::PERSISTED.map(|(name, _)| name).into_iter().filter(|name| !was_persisted(name));
    let mut statements: Vec<String> = added.map(|name| format!("RESET PERSIST IF EXISTS {name}")).collect();
    let overwritten = before.into_iter().flat_map(CloneSettings::overwritten);
    statements.extend(overwritten.map(|(name, value)| format!("SET PERSIST_ONLY {name}={}", literal(value))));
    let donor_list = before.and_then(|before| before.donor_list.as_deref());
    statements.extend(donor_list.map(set_donor_list));
    if before.is_some_and(|before| before.is_scheduler_on) {
        statements.push("SET GLOBAL event_scheduler=ON".to_owned());
    }
    statements
}

/// Kills the session that holds the CLONE lock, and waits until it is gone.
async fn kill_clone_session(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let query = format!("SELECT IS_USED_LOCK({}) AS id", literal(CLONE_LOCK));
    let mut killed = None;
    while let Some(id) = run.query(&query).await?.first().and_then(|set| set.first()?.number::<u64>("id")) {
        if killed.replace(id) == Some(id) {
            run.sleep(KILL_POLL_INTERVAL).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operators_persisted_settings_are_restored() {
        let persisted = [("skip_replica_start", "ON"), ("event_scheduler", "ON")];
        let persisted = persisted.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let before = CloneSettings { persisted, donor_list: Some("db9:3306".into()), is_scheduler_on: false };
        let sql = restore_statements(Some(&before)).join("; ");
        assert!(sql.contains("RESET PERSIST IF EXISTS read_only"), "{sql}");
        assert!(sql.contains("SET PERSIST_ONLY event_scheduler='ON'"), "{sql}");
        assert!(sql.ends_with("SET GLOBAL clone_valid_donor_list='db9:3306'"), "{sql}");
        assert!(!sql.contains("skip_replica_start"), "{sql}");
    }
}
