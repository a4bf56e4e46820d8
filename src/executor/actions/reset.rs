//! Resets a stopped channel, which deletes its relay log, without changing how it replicates.

use super::{point::change, source};
use crate::batch::{BatchError, StepRun};
use quorate_core::{plan::applied::can_resend, step::StepEnd};
use quorate_model::{
    facts::{Channel, ServerFacts},
    server::Flavor,
};

/// MariaDB's and MySQL's errors for a channel that cannot be opened. A crash can leave its position in a relay log that no
/// longer exists.
const CANNOT_OPEN_CHANNEL: [u16; 2] = [1201, 1872];

pub(super) fn cannot_open_channel(failure: &BatchError) -> bool {
    let BatchError::Statement(_, error) = failure else { return false };
    error.code().is_some_and(|code| CANNOT_OPEN_CHANNEL.contains(&code))
}

/// Returns the statement that resets a channel, and the one that gives it back the options which a reset changes. They
/// belong in one round trip.
pub(super) async fn statements(run: &mut StepRun<'_>, found: &Channel) -> Result<[String; 2], StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let prefix = change::option_prefix(&profile);
    let recorded = run
        .options
        .about_channels(&run.target().address, |known, it| known.state.replica_record(&it.server).relay);
    let mut kept = vec![format!("{prefix}_DELAY={}", recorded.unwrap_or_default().delay_of(found))];
    kept.extend(
        found.heartbeat_period_ms.map(|ms| format!("{prefix}_HEARTBEAT_PERIOD={:.3}", ms as f64 / 1000.0)),
    );
    if run.flavor() == Flavor::MariaDb && found.by_gtid {
        // A reset chooses `slave_pos`, and before 10.10 the beginning of the source's oldest binlog.
        let status = run.query(&syntax.status(&found.name)).await?;
        let is_current = status.first().and_then(|set| set.first()?.get("using_gtid")) == Some("Current_Pos");
        kept.push(format!("MASTER_USE_GTID={}", if is_current { "current_pos" } else { "slave_pos" }));
    }
    Ok([syntax.reset(&found.name), change::statement(&profile, &found.name, &kept)])
}

/// Resets the channel if its start has failed because it cannot be opened, so that the start can be repeated. Any other
/// `failure` ends the step.
pub(super) async fn after_failed_start(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    name: &str,
    failure: BatchError,
) -> Result<(), StepEnd> {
    // Only GTIDs say where to continue without the relay log.
    let Some(found) = facts.channel(name).filter(|it| it.by_gtid && cannot_open_channel(&failure)) else {
        return Err(run.fail(failure));
    };
    check_can_resend(run, facts, found).await.map_err(|why| {
        run.refuse(format!("it cannot open its relay log, which is kept because {} {why}", found.source))
    })?;
    let statements = statements(run, found).await?;
    run.change_all(&statements).await?;
    run.note("it could not open its relay log, so it fetches the transactions again");
    Ok(())
}

/// Checks that the source has whatever the relay log may hold. The error text is meant to follow its address.
async fn check_can_resend(run: &mut StepRun<'_>, facts: &ServerFacts, found: &Channel) -> Result<(), String> {
    if run.flavor() == Flavor::MariaDb {
        // After a crash, MariaDB shows too little of what it has received.
        let has_synced = run
            .options
            .about_channels(&found.source, |known, it| Some(known.state.has_synced_for(&it.server, found)));
        if has_synced != Some(true) {
            return Err(
                "is not known to have synced every commit, and may have lost what only this relay log has"
                    .into(),
            );
        }
        if !found.read_position.0.is_empty() {
            return source::check_has_relay_log(run, facts, found).await;
        }
    }
    can_resend(&source::read(run, &found.source).await?, facts, found)
}
