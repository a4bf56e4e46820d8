//! Persists the settings that a MySQL server must start with.

use crate::batch::{StepRun, done};
use quorate_core::{step::StepEnd, structure::boot_settings::BootSettings};
use quorate_session::SemiSyncNames;

/// Writes the settings to `mysqld-auto.cnf`. `PERSIST_ONLY` leaves the running server as it is.
pub(super) async fn persist(run: &mut StepRun<'_>, settings: &BootSettings) -> Result<StepEnd, StepEnd> {
    let profile = run.refresh_profile().await?;
    let assignment = |(name, value): (&str, String)| {
        let names = if name.starts_with("rpl_semi_sync_replica") {
            profile.semi_replica
        } else {
            profile.semi_source
        };
        let name = match names {
            Some(SemiSyncNames::Old) => name.replace("source", "master").replace("replica", "slave"),
            _ => name.to_owned(),
        };
        format!("SET PERSIST_ONLY {name}={value}")
    };
    let statements: Vec<String> = settings.variables().into_iter().map(assignment).collect();
    Ok(done(run.change_all(&statements).await?))
}
