//! Lets a replica skip errant transactions that its new source has purged from its binlogs. The source would
//! otherwise refuse it.

use super::{applier, apply, fence::admin_lockout, receiver::channel, sessions, skip, source};
use crate::batch::{StepRun, done};
use quorate_core::{
    plan::applied::{is_applied, position_after_errant},
    step::StepEnd,
};
use quorate_model::{address::Address, gtid::GtidSet, server::Flavor};
use quorate_session::literal;

/// Skips the `errant` transactions that `from` has purged and this server lacks. On MySQL the caller
/// guarantees that all of them are purged. A MariaDB channel is left stopped for the following `Point` step.
pub(super) async fn skip_purged(
    run: &mut StepRun<'_>,
    name: &str,
    from: &Address,
    errant: &GtidSet,
) -> Result<StepEnd, StepEnd> {
    let mut facts = sessions::kill_stale_sessions(run).await?;
    let lacking = errant.subtract(&facts.executed_or_received());
    if lacking.is_empty() {
        return Ok(done(facts));
    }
    if run.flavor() == Flavor::MySql {
        run.note(format!("committed empty transactions for {lacking}"));
        return skip::commit_empty(run, &lacking).await;
    }
    let source = source::read(run, from).await.map_err(|why| run.refuse(format!("{from} {why}")))?;
    let Some(purged) = source.purged.filter(|purged| !purged.intersection(&lacking).is_empty()) else {
        return Ok(done(facts));
    };
    if channel(&facts, name).is_some_and(|found| found.delay_s == 0 && !is_applied(&facts, found)) {
        apply::drain(run, name, &GtidSet::empty(Flavor::MariaDb)).await?;
        facts = run.facts().await?;
    }
    let is_replica = channel(&facts, name).is_some();
    // A former primary has no replication position, or a stale one.
    let position = if is_replica { replication_position(run).await? } else { facts.executed.position() };
    let Some(after) = position_after_errant(&position, &purged, errant) else { return Ok(done(facts)) };
    let mut statements = Vec::new();
    if is_replica {
        applier::prepare_stop(run, name, &facts).await?;
        statements.push(run.syntax()?.control("STOP", "", name));
    }
    // A delayed applier may have advanced since the position was read. The guard statement then raises an
    // overflow error.
    let unchanged = format!("{} = @@GLOBAL.gtid_slave_pos", literal(&position.to_string()));
    statements.extend(is_replica.then(|| format!("SELECT ~0 + IF({unchanged},0,1)")));
    let advance = format!("SET GLOBAL gtid_slave_pos={}", literal(&after.to_string()));
    statements.extend(admin_lockout::suspend_for(run, advance).await?);
    let facts = run.change_all(&statements).await?;
    run.note(format!("advanced gtid_slave_pos from {position} to {after}"));
    Ok(done(facts))
}

async fn replication_position(run: &mut StepRun<'_>) -> Result<GtidSet, StepEnd> {
    let sets = run.query("SELECT @@GLOBAL.gtid_slave_pos AS place").await?;
    let position =
        sets.first().and_then(|set| GtidSet::parse(Flavor::MariaDb, set.first()?.get("place")?).ok());
    position.ok_or_else(|| run.refuse("the server does not report gtid_slave_pos"))
}
