//! Skips transactions: on MySQL by committing an empty one with the same GTID, on MariaDB by advancing
//! `gtid_slave_pos` or with the skip counter.

use super::{channel::check_may_delete_relay_log, fence::admin_lockout, receiver::channel, sessions};
use crate::batch::{BatchError, StepRun, done};
use quorate_core::step::StepEnd;
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};
use quorate_session::literal;

/// The number of empty transactions per round trip.
const BATCH_SIZE: usize = 100;

/// Skips the transaction on which the applier stopped. The caller restarts replication.
pub(super) async fn skip(run: &mut StepRun<'_>, name: &str) -> Result<(), StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    let Some(found) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    let Some((_, why)) = found.applier_error.clone().filter(|_| !found.applier_running) else {
        return Err(run.refuse("its SQL thread has not stopped with an error, so there is nothing to skip"));
    };
    if run.flavor() == Flavor::MariaDb && found.by_gtid {
        let (mut position, gtid) = next_in_relay_log(run, name).await?;
        // The receiver will request what follows the failed transaction.
        position.merge(&gtid);
        if !position.contains(&found.received) {
            check_may_delete_relay_log(run, &facts, found).await?;
        }
        let syntax = run.syntax()?;
        let position = format!("SET GLOBAL gtid_slave_pos={}", literal(&position.position().to_string()));
        let mut statements = vec![syntax.control("STOP", "", name)];
        statements.extend(admin_lockout::suspend_for(run, position).await?);
        run.change_all(&statements).await?;
        run.note(format!("skipped {gtid}: {why}"));
        return Ok(());
    }
    if run.flavor() == Flavor::MariaDb {
        // The counter applies to the session's default connection.
        let statements = [
            format!("SET SESSION default_master_connection={}", literal(name)),
            "SET GLOBAL sql_slave_skip_counter=1".to_owned(),
            "SET SESSION default_master_connection=''".to_owned(),
        ];
        run.change_all(&statements).await?;
        run.note(format!("skipped the failed transaction: {why}"));
        return Ok(());
    }
    let gtid = match gtid_in_error(&why) {
        Some(gtid) => gtid,
        None => read_failed_gtid(run, name).await?,
    };
    commit_empty_batch(run, std::slice::from_ref(&gtid)).await?;
    run.note(format!("skipped {gtid}: {why}"));
    Ok(())
}

/// Returns a MariaDB applier's position and the GTID of the next transaction in its relay log.
async fn next_in_relay_log(run: &mut StepRun<'_>, name: &str) -> Result<(GtidSet, GtidSet), StepEnd> {
    let parse = |text: &str| GtidSet::parse(Flavor::MariaDb, text).ok();
    let not_reported = "the server does not report which transaction failed";
    let sets = run.query("SELECT @@GLOBAL.gtid_slave_pos AS place; SHOW ALL SLAVES STATUS").await?;
    let rows: Vec<_> = sets.iter().flat_map(|set| set.rows()).collect();
    let applied = rows.iter().find_map(|row| parse(row.get("place")?));
    let channel = rows.iter().find(|row| row.get("connection_name") == Some(name));
    let at = channel
        .and_then(|row| Some((row.get("relay_log_file")?.to_owned(), row.number::<u64>("relay_log_pos")?)));
    let (Some(applied), Some((file, position))) = (applied, at) else { return Err(run.refuse(not_reported)) };
    let (name, file) = (literal(name), literal(&file));
    let sets = run.query(&format!("SHOW RELAYLOG {name} EVENTS IN {file} FROM {position} LIMIT 20")).await?;
    let gtid = sets.iter().flat_map(|set| set.rows()).find_map(|row| {
        let (_, gtid) = row.get("info")?.split_once("GTID ")?;
        parse(gtid.split_whitespace().next()?)
    });
    gtid.map(|gtid| (applied, gtid)).ok_or_else(|| run.refuse(not_reported))
}

/// Commits an empty transaction for each GTID in `set`. GTIDs that are already executed are no-ops.
pub(super) async fn commit_empty(run: &mut StepRun<'_>, set: &GtidSet) -> Result<StepEnd, StepEnd> {
    let gtids = expand_gtids(&set.to_string());
    for gtids in gtids.chunks(BATCH_SIZE) {
        commit_empty_batch(run, gtids).await?;
    }
    Ok(done(run.facts().await?))
}

/// Extracts the GTID from a worker's error message.
fn gtid_in_error(error: &str) -> Option<String> {
    let (_, rest) = error.split_once("transaction '")?;
    let (gtid, _) = rest.split_once('\'')?;
    is_single_gtid(gtid).then(|| gtid.to_owned())
}

fn is_single_gtid(gtid: &str) -> bool {
    let set = GtidSet::parse(Flavor::MySql, gtid);
    set.is_ok_and(|set| GtidSet::empty(Flavor::MySql).count_missing(&set) == 1)
}

/// Reads the GTID of the failed transaction from `performance_schema`, for errors that do not contain it.
async fn read_failed_gtid(run: &mut StepRun<'_>, name: &str) -> Result<String, StepEnd> {
    let profile = run.profile()?;
    if profile.is_before_mysql_8() && !profile.performance_schema {
        return Err(
            run.refuse("MySQL 5.7 reports which transaction failed only while performance_schema is on")
        );
    }
    let column = if profile.is_before_mysql_8() { "LAST_SEEN_TRANSACTION" } else { "APPLYING_TRANSACTION" };
    let sql = format!(
        "SELECT {column} AS gtid FROM performance_schema.replication_applier_status_by_worker \
         WHERE CHANNEL_NAME={} AND LAST_ERROR_NUMBER<>0",
        literal(name)
    );
    let sets = run.query(&sql).await?;
    let found = sets.iter().flat_map(|set| set.rows()).find_map(|row| row.get("gtid").map(str::to_owned));
    found
        .filter(|name| is_single_gtid(name))
        .ok_or_else(|| run.refuse("the server does not report which transaction failed; it may have no GTID"))
}

async fn commit_empty_batch(run: &mut StepRun<'_>, gtids: &[String]) -> Result<ServerFacts, StepEnd> {
    let mut statements = Vec::new();
    for gtid in gtids {
        let next = format!("SET SESSION gtid_next={}", literal(gtid));
        statements.extend([next, "BEGIN".to_owned(), "COMMIT".to_owned()]);
    }
    statements.push("SET SESSION gtid_next='AUTOMATIC'".to_owned());
    match run.change(&statements).await {
        Ok(facts) => Ok(facts),
        Err(failure) => {
            if matches!(failure, BatchError::Statement(..)) {
                // Otherwise this session's next commit would use that GTID.
                run.query("ROLLBACK; SET SESSION gtid_next='AUTOMATIC'").await?;
            }
            Err(run.fail(failure))
        }
    }
}

/// Expands a MySQL GTID set such as `uuid[:tag]:1-3:5,uuid:7` into single GTIDs.
fn expand_gtids(set: &str) -> Vec<String> {
    let mut gtids = Vec::new();
    for uuid_set in set.split(',') {
        let mut parts = uuid_set.trim().split(':');
        let mut source = parts.next().unwrap_or_default().to_owned();
        let uuid = source.clone();
        for part in parts {
            let (from, to) = part.split_once('-').unwrap_or((part, part));
            match (from.parse::<u64>(), to.parse::<u64>()) {
                (Ok(from), Ok(to)) => gtids.extend((from..=to).map(|number| format!("{source}:{number}"))),
                _ => source = format!("{uuid}:{part}"),
            }
        }
    }
    gtids
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn set_expands_into_single_gtids() {
        let names = expand_gtids(&format!("{A}:1-2:5,{A}:tag:7"));
        assert_eq!(names, [format!("{A}:1"), format!("{A}:2"), format!("{A}:5"), format!("{A}:tag:7")]);
        assert_eq!(expand_gtids(""), [""; 0]);
    }

    #[test]
    fn failed_gtid_is_parsed_from_a_worker_error() {
        let error = format!(
            "Coordinator stopped because there were error(s) in the worker(s). The most recent failure being: Worker 1 failed \
             executing transaction '{A}:23' at source log binlog.000002, end_log_pos 1020."
        );
        assert_eq!(gtid_in_error(&error), Some(format!("{A}:23")));
        assert_eq!(gtid_in_error("Worker 1 failed executing transaction 'ANONYMOUS' at"), None);
        assert_eq!(gtid_in_error("Duplicate entry"), None);
    }
}
