//! Lists and ends the sessions of applications on a server that is no longer the primary.

use std::collections::BTreeSet;

use super::sessions::{self, KILL_POLL_INTERVAL};
use crate::batch::StepRun;
use quorate_core::{
    plan::sessions::{Listing, Selection},
    step::StepEnd,
};
use quorate_model::{gtid::GtidSet, server::Flavor};
use quorate_session::literal;

/// The global privileges of administrators and backups. Quorate sees other accounts' only if it may read `mysql.*`.
const PRIVILEGES: &str =
    "'SUPER','RELOAD','SYSTEM_USER','CONNECTION_ADMIN','CONNECTION ADMIN','BACKUP_ADMIN'";
/// The names under which backup tools introduce themselves.
const BACKUP_PROGRAMS: &str = "'mysqldump','mysqlpump','mysqlbackup','mysqlsh','mydumper','xtrabackup'";
/// The condition under which MySQL logs temporary tables.
const MYSQL_LOGS_TEMPORARY_TABLES: &str =
    "(@@global.binlog_format='STATEMENT' OR @@global.binlog_format='MIXED' AND VERSION() LIKE '5.%')";

/// Returns a query whose result is 0 if the binlog of a primary cannot have a temporary table that is still open.
pub fn may_log_temporary_tables(flavor: Flavor) -> String {
    match flavor {
        Flavor::MySql => format!("SELECT {MYSQL_LOGS_TEMPORARY_TABLES}"),
        Flavor::MariaDb => "SELECT VARIABLE_VALUE>0 FROM information_schema.GLOBAL_STATUS \
                            WHERE VARIABLE_NAME='COM_CREATE_TEMPORARY_TABLE'"
            .to_owned(),
    }
}

/// Returns a query that counts the temporary tables which a replica keeps for its source's sessions. It first waits
/// for the replica to reach `position`, and yields NULL if that takes longer than a second.
pub fn replicated_temporary_tables(position: &GtidSet) -> String {
    let (function, schema) = match position {
        GtidSet::MySql(_) => ("WAIT_FOR_EXECUTED_GTID_SET", "performance_schema"),
        GtidSet::MariaDb(_) => ("MASTER_GTID_WAIT", "information_schema"),
    };
    let wait = match position.is_empty() {
        true => "0".to_owned(),
        false => format!("{function}({},1)", literal(&position.position().to_string())),
    };
    format!(
        "SET @late={wait}; SELECT IF(@late=0,MAX(CAST(VARIABLE_VALUE AS UNSIGNED)),NULL) FROM {schema}.global_status \
         WHERE VARIABLE_NAME IN ('Slave_open_temp_tables','Replica_open_temp_tables')"
    )
}

/// Ends the selected sessions of applications, provided that the server is read-only. `spared` are patterns of user
/// names.
pub(crate) async fn end(
    run: &mut StepRun<'_>,
    spared: &[String],
    selection: &Selection,
) -> Result<Listing, StepEnd> {
    let (facts, listed) = (run.facts().await?, list(run, spared).await?);
    let mut remaining: BTreeSet<u64> = listed.iter().map(|(id, _)| *id).collect();
    let is_selected = |(id, is_idle): &&(u64, bool)| match selection {
        Selection::Idle(ids) => *is_idle && ids.contains(id),
        _ => true,
    };
    let selected: Vec<u64> = listed.iter().filter(is_selected).map(|(id, _)| *id).collect();
    let is_handover = *selection == Selection::AllBeforeHandover;
    let would_log = !is_handover && !remaining.is_empty() && has_logged_temporary_tables(run).await?;
    // On MariaDB, killing one waiting session would confirm the commits of those that are spared.
    let would_confirm = run.flavor() == Flavor::MariaDb && facts.semi_sync.source_waiting > Some(0);
    if selected.is_empty() || !facts.read_only || would_log || would_confirm {
        return Ok(Listing::new(facts, 0, remaining, would_log));
    }
    let killed = sessions::kill(run, &selected).await?;
    let gone: Vec<u64> = selected.into_iter().filter(|id| !killed.not_allowed.contains(id)).collect();
    remaining.retain(|id| !gone.contains(id));
    if is_handover && !gone.is_empty() {
        wait_until_gone(run, &gone).await?;
    }
    Ok(Listing::new(run.facts().await?, killed.count, remaining, false))
}

/// Returns the connection id of each session of an application, and whether it is idle.
///
/// A session on the Unix socket has no port in its host, and no address that moves would take it along.
async fn list(run: &mut StepRun<'_>, spared: &[String]) -> Result<Vec<(u64, bool)>, StepEnd> {
    let (own, replication) = (run.own_users()?, literal(&run.credentials()?.replication.user));
    let has = |privileges: &str| {
        format!(
            "EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES u \
             WHERE LOCATE(CONCAT('''',p.USER,'''@'),u.GRANTEE)=1 AND u.PRIVILEGE_TYPE IN ({privileges}))"
        )
    };
    let is_application = match run.flavor() {
        Flavor::MySql => format!("NOT {}", has(PRIVILEGES)),
        // A pool that ignores `read_only` would go on writing to the former primary.
        Flavor::MariaDb => format!("(NOT {} OR {})", has(PRIVILEGES), has("'READ_ONLY ADMIN','SUPER'")),
    };
    let mut sql = format!(
        "SELECT p.ID AS id, p.COMMAND='Sleep' AS is_idle FROM information_schema.PROCESSLIST p \
         WHERE p.HOST LIKE '%:%' AND p.USER NOT IN ('system user','event_scheduler','unauthenticated user',{own},{replication}) \
         AND p.COMMAND NOT IN ('Daemon','Connect','Killed','Binlog Dump','Binlog Dump GTID','Register Slave','Register Replica') \
         AND COALESCE(p.INFO,'') NOT LIKE 'SELECT /*!40001 SQL_NO_CACHE */%' \
         AND {is_application}"
    );
    for pattern in spared {
        sql += &format!(" AND p.USER NOT LIKE {}", literal(pattern));
    }
    if run.flavor() == Flavor::MySql && run.profile()?.performance_schema {
        // The locks of LOCK INSTANCE FOR BACKUP and FLUSH TABLES WITH READ LOCK.
        sql += &format!(
            " AND p.ID NOT IN (SELECT PROCESSLIST_ID FROM performance_schema.session_connect_attrs \
             WHERE ATTR_NAME='program_name' AND ATTR_VALUE IN ({BACKUP_PROGRAMS})) \
             AND p.ID NOT IN (SELECT COALESCE(t.PROCESSLIST_ID,0) FROM performance_schema.metadata_locks m \
             JOIN performance_schema.threads t ON t.THREAD_ID=m.OWNER_THREAD_ID \
             WHERE m.OBJECT_TYPE IN ('BACKUP LOCK','GLOBAL') AND m.LOCK_TYPE='SHARED')"
        );
    }
    let sets = run.query(&sql).await?;
    let rows = sets.first().into_iter().flat_map(|set| set.rows());
    Ok(rows.filter_map(|row| Some((row.number("id")?, row.switch("is_idle")?))).collect())
}

/// Returns whether a session has a temporary table whose end the server would log. On MariaDB none can be left: the
/// fence of a failover ends every session, a switchover ends them if there may be one, and none is logged while the
/// server is read-only.
async fn has_logged_temporary_tables(run: &mut StepRun<'_>) -> Result<bool, StepEnd> {
    if run.flavor() == Flavor::MariaDb {
        return Ok(false);
    }
    let sql = format!(
        "SELECT 1 FROM information_schema.INNODB_TEMP_TABLE_INFO WHERE {MYSQL_LOGS_TEMPORARY_TABLES} LIMIT 1"
    );
    Ok(run.query(&sql).await?.first().is_some_and(|set| set.first().is_some()))
}

/// Waits until killed sessions have left the process list, by when they have logged the end of their tables.
async fn wait_until_gone(run: &mut StepRun<'_>, ids: &[u64]) -> Result<(), StepEnd> {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    let sql = format!("SELECT 1 FROM information_schema.PROCESSLIST WHERE ID IN ({}) LIMIT 1", ids.join(","));
    while run.query(&sql).await?.first().is_some_and(|set| set.first().is_some()) {
        if run.time_left() <= KILL_POLL_INTERVAL {
            return Err(run.unknown("sessions that may have temporary tables have not ended yet".to_owned()));
        }
        run.sleep(KILL_POLL_INTERVAL).await;
    }
    Ok(())
}
