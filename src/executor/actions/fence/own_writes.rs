//! Lets Quorate's own unlogged writes into a fenced MySQL server, which needs `super_read_only` to be off.
//!
//! That admits privileged clients too. So semi-sync is on meanwhile: the server has no replica, and their commits wait until a
//! fence disconnects them.

use super::fence;
use crate::{actions::semi_sync::enable_statements, batch::StepRun};
use quorate_core::step::StepEnd;
use quorate_model::{facts::ServerFacts, server::Flavor};

/// Turns `super_read_only` off. `read_only` stays on.
pub(in crate::actions) async fn admit(run: &mut StepRun<'_>, before: &ServerFacts) -> Result<(), StepEnd> {
    if run.flavor() != Flavor::MySql {
        return Ok(());
    }
    let (profile, acks) = (run.profile()?, before.semi_sync.source_wait_for.unwrap_or(1));
    let mut statements =
        profile.semi_source.map(|names| enable_statements(&profile, names, acks)).unwrap_or_default();
    statements.push("SET GLOBAL super_read_only=OFF".to_owned());
    run.change_all(&statements).await.map(drop)
}

/// Fences the server again, and turns semi-sync off unless it was on `before`.
pub(in crate::actions) async fn end(run: &mut StepRun<'_>, before: &ServerFacts) -> Result<(), StepEnd> {
    if run.flavor() != Flavor::MySql {
        return Ok(());
    }
    fence(run).await?;
    if let Some(names) = run.profile()?.semi_source.filter(|_| before.semi_sync.source_enabled != Some(true))
    {
        run.change_all(&[format!("SET GLOBAL {}_enabled=OFF", names.source())]).await?;
    }
    Ok(())
}
