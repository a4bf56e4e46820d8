//! Lets a replica skip errant transactions of its new source. The source would refuse a replica that asks for purged
//! ones, and the applier may stop at harmless ones that it has run itself.

use super::{applier, apply, fence::admin_lockout, receiver::channel, sessions, skip, source};
use crate::batch::{StepRun, done};
use quorate_core::{
    plan::applied::{is_applied, position_after_errant},
    step::StepEnd,
};
use quorate_model::{address::Address, errant::HarmlessRun, gtid::GtidSet, server::Flavor};
use quorate_session::literal;

const RESTORE_STRICT_MODE: &str = "SET GLOBAL gtid_strict_mode=ON";

/// Skips `errant` transactions of `from` that this server lacks: on MySQL all of them, and on MariaDB those that are
/// purged or in `runs`. A MariaDB channel is left stopped for the following `Point` step.
pub(super) async fn skip(
    run: &mut StepRun<'_>,
    name: &str,
    from: &Address,
    (errant, runs): (&GtidSet, &[HarmlessRun]),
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
    let purged = source.purged.filter(|purged| !purged.intersection(&lacking).is_empty());
    if purged.is_none() && runs.is_empty() {
        return Ok(done(facts));
    }
    if channel(&facts, name).is_some_and(|found| found.delay_s == 0 && !is_applied(&facts, found)) {
        apply::drain(run, name, &GtidSet::empty(Flavor::MariaDb)).await?;
        facts = run.facts().await?;
    }
    let is_replica = channel(&facts, name).is_some();
    // A former primary has no replication position, or a stale one.
    let position = if is_replica { replication_position(run).await? } else { facts.executed.position() };
    let mut after = position.clone();
    runs.iter().for_each(|harmless| harmless.skip(&mut after));
    after = purged.and_then(|purged| position_after_errant(&after, &purged, errant)).unwrap_or(after);
    if after == position {
        return Ok(done(facts));
    }
    // `gtid_strict_mode` refuses a position that is behind the server's own writes. A source ignores a domain that it does not
    // know, so there they can be added. Elsewhere the check is suspended for that one statement.
    let own = facts.executed.written_by(&facts.identity);
    after.merge(&own.subtract(&own.in_domains_of(&source.executed)));
    let after = after.position();
    let is_too_strict = own.at_or_before(&after) != own && !runs.is_empty() && is_strict(run).await?;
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
    statements.extend(is_too_strict.then(|| "SET GLOBAL gtid_strict_mode=OFF".to_owned()));
    statements.extend(admin_lockout::suspend_for(run, advance).await?);
    statements.extend(is_too_strict.then(|| RESTORE_STRICT_MODE.to_owned()));
    let result = run.change_all(&statements).await;
    if is_too_strict && result.is_err() {
        run.change_all(&[RESTORE_STRICT_MODE.to_owned()]).await?;
    }
    let facts = result?;
    run.note(format!("advanced gtid_slave_pos from {position} to {after}"));
    Ok(done(facts))
}

async fn is_strict(run: &mut StepRun<'_>) -> Result<bool, StepEnd> {
    let sets = run.query("SELECT @@GLOBAL.gtid_strict_mode AS is_strict").await?;
    Ok(sets.first().and_then(|set| set.first()?.only()) == Some("1"))
}

async fn replication_position(run: &mut StepRun<'_>) -> Result<GtidSet, StepEnd> {
    let sets = run.query("SELECT @@GLOBAL.gtid_slave_pos AS place").await?;
    let position =
        sets.first().and_then(|set| GtidSet::parse(Flavor::MariaDb, set.first()?.get("place")?).ok());
    position.ok_or_else(|| run.refuse("the server does not report gtid_slave_pos"))
}
