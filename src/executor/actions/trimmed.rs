//! Lets a crashed MariaDB primary fetch the transactions that it has trimmed from its binlog (`init_rpl_role=SLAVE`).
//!
//! A receiver accepts transactions with its own `server_id` only with `gtid_strict_mode` and the replica side of semi-sync.
//! Otherwise it skips them without an error (measured on 10.11). Both are therefore on while it fetches them. It stops
//! after the last one, so it acknowledges no new commit.

use std::time::Duration;

use super::{fence::admin_lockout, point::change::ChannelSettings, receiver::channel, semi_sync, sessions};
use crate::batch::{StepRun, done};
use quorate_core::{
    plan::rejoin::FATAL_SOURCE_ERRORS,
    step::{Finding, SourceOptions, StepEnd, StepReport},
};
use quorate_model::{facts::Receiver, gtid::GtidSet, server::Flavor};
use quorate_session::{ResultSet, literal};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time that is kept for restoring the settings.
const RESERVE: Duration = Duration::from_secs(5);

const EVIDENCE: &str = "SELECT @@sync_binlog=1 AND @@innodb_flush_log_at_trx_commit IN (1,3) AS is_durable, \
    @@gtid_strict_mode AS is_strict, @@rpl_semi_sync_slave_enabled AS acknowledges, \
    (SELECT VARIABLE_VALUE IN ('IDLE_SLAVE','ACTIVE_SLAVE') FROM information_schema.GLOBAL_STATUS \
    WHERE VARIABLE_NAME='RPL_STATUS') AS trims, \
    (SELECT VARIABLE_VALUE+0=0 FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME='BINLOG_BYTES_WRITTEN') AS is_unwritten";

/// Each column of [`EVIDENCE`] that must be true, with the reason for a refusal.
const CONDITIONS: [(&str, &str); 3] = [
    ("trims", "it does not run with init_rpl_role=SLAVE, so something else has removed them"),
    ("is_durable", "it does not sync every commit, so its tables may hold them"),
    ("is_unwritten", "it has written to its binlog since its start, and may have reused their GTIDs"),
];

pub(super) async fn refetch(
    run: &mut StepRun<'_>,
    name: &str,
    options: &SourceOptions,
    trimmed: &str,
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let trimmed = GtidSet::parse(Flavor::MariaDb, trimmed).map_err(|error| run.refuse(error.to_string()))?;
    let facts = sessions::kill_stale_sessions(run).await?;
    let evidence = run.query(EVIDENCE).await?;
    let is = |column: &str| {
        evidence.first().and_then(ResultSet::first).and_then(|row| row.switch(column)) == Some(true)
    };
    if let Some((_, why)) = CONDITIONS.iter().find(|(column, _)| !is(column)) {
        return Ok(give_up(why));
    }
    if facts.may_overstate_position() && !facts.logs_its_only_source() {
        return Ok(give_up("its gtid_slave_pos may count transactions that it has not applied"));
    }
    let settings = ChannelSettings::choose(run, options, channel(&facts, name)).await?;
    settings.refusal_reason().map_or(Ok(()), |why| Err(run.refuse(why)))?;
    if facts.semi_sync.source_enabled == Some(true) {
        semi_sync::disable(run, semi_sync::WaitingCommits::Refuse).await?;
    }
    let switch = |is_strict: bool, acknowledges: bool| {
        format!(
            "SET GLOBAL gtid_strict_mode={}, GLOBAL rpl_semi_sync_slave_enabled={}",
            u8::from(is_strict),
            u8::from(acknowledges)
        )
    };
    let mut statements = Vec::from_iter(channel(&facts, name).map(|_| syntax.control("STOP", "", name)));
    statements.extend(admin_lockout::admit(&profile));
    statements.extend([
        switch(true, true),
        format!("SET GLOBAL gtid_slave_pos={}", literal(&facts.executed.position().to_string())),
        settings.change_by_gtid(&profile, name, false),
        format!(
            "{} UNTIL master_gtid_pos={}",
            syntax.control("START", "", name),
            literal(&trimmed.to_string())
        ),
    ]);
    let fetched = match run.change_all(&statements).await {
        Ok(_) => wait_until_logged(run, name, &trimmed).await,
        Err(end) => Err(end),
    };
    // A channel that is left running would skip the rest.
    let mut restore =
        Vec::from_iter(channel(&run.facts().await?, name).map(|_| syntax.control("STOP", "", name)));
    restore.push(switch(is("is_strict"), is("acknowledges")));
    let facts = run.change_all(&restore).await?;
    if let Err(why) = fetched? {
        return Ok(give_up(why));
    }
    run.note(format!(
        "fetched the transactions up to {trimmed}, which its crash had trimmed from its binlog"
    ));
    Ok(done(facts))
}

fn give_up(why: &str) -> StepEnd {
    StepEnd::Done(StepReport { finding: Some(Finding::NotOnlyTrimmed(why.into())), ..StepReport::default() })
}

/// Waits until the server has logged the transactions, or returns why it never will. Its `gtid_slave_pos` would also
/// include skipped ones.
async fn wait_until_logged(
    run: &mut StepRun<'_>,
    name: &str,
    trimmed: &GtidSet,
) -> Result<Result<(), &'static str>, StepEnd> {
    loop {
        let facts = run.facts().await?;
        let sets = run.query("SELECT @@gtid_binlog_state").await?;
        let logged = sets.first().and_then(|set| GtidSet::parse(Flavor::MariaDb, set.first()?.only()?).ok());
        if logged.is_some_and(|logged| logged.contains(trimmed)) {
            return Ok(Ok(()));
        }
        let Some(found) = channel(&facts, name).filter(|found| found.applier_running) else {
            return Ok(Err("its SQL thread has skipped them or failed"));
        };
        match found.receiver_error.as_ref().filter(|_| found.receiver != Receiver::Running) {
            Some((code, _)) if FATAL_SOURCE_ERRORS.contains(code) => {
                return Ok(Err("the primary's binlogs no longer have them"));
            }
            Some((code, text)) => return Err(run.unknown(format!("the IO thread failed: {text} ({code})"))),
            None if run.time_left() < RESERVE => {
                return Err(run.unknown(format!("it is still fetching {trimmed}")));
            }
            None => run.sleep(POLL_INTERVAL).await,
        }
    }
}
