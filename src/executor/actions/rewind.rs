//! Undoes the tail of a server's binlogs, and sets its GTIDs back.
//!
//! The rows are undone in one unlogged transaction, together with a *mark*. A server finds a row by its key alone, so nothing
//! else would show whether that transaction has committed. The binlogs are reset only once the mark is there.

use super::{
    fence::{admin_lockout, own_writes},
    rebuild::reset_binlogs,
    semi_sync::guard_against_waiting,
    sessions,
};
use crate::{
    batch::{GUARD_ERROR, StepRun, describe_error, done},
    copy::guard,
};
use quorate_core::{
    mutant::{Mutant, is_injected},
    step::StepEnd,
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    rewind::{RewindEnd, TableRows, Tail, Undo},
    server::Flavor,
};
use quorate_session::{READ_ONLY_IS_OFF, ResultSet, binlog_state_variable, literal};

const MARKS: &str = "quorate.rewound";
const UNLOGGED: &str = "SET SESSION sql_log_bin=0";
const NO_SUCH_TABLE: [u16; 2] = [1049, 1146];
/// A lock wait timeout, a deadlock and a killed query.
const PASSING: [u16; 3] = [1205, 1213, 1317];
const COUNTERS: &str =
    "SHOW SESSION STATUS WHERE Variable_name IN ('Handler_delete','Handler_update','Handler_write')";
const WRITTEN_SINCE: &str = "it has taken a write since its binlogs were read";

pub(crate) async fn run(
    run: &mut StepRun<'_>,
    mark: &str,
    tail: &Tail,
    undo: Option<&Undo>,
) -> Result<RewindEnd, StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    if !facts.read_only || !facts.channels.is_empty() {
        return Err(run.refuse("the server is writable, or has a source"));
    }
    let mut refusal = None;
    if !has_mark(run, mark).await? && !is_injected(Mutant::RewindTakenForDone) {
        let Some(undo) = undo else { return Ok(RewindEnd::NotBegun) };
        refusal = undo_rows(run, &facts, (mark, tail, undo)).await?.err();
    }
    if refusal.is_some() {
        run.change_all(&["ROLLBACK".to_owned()]).await?;
    }
    own_writes::end(run, &facts).await?;
    // A commit that reports an error may have succeeded.
    if let Some(why) = refusal
        && !has_mark(run, mark).await?
    {
        return Ok(RewindEnd::Untouched(why));
    }
    set_gtids(run, &facts, tail).await
}

/// The lock waits for a transaction that is still about to set the mark.
async fn has_mark(run: &mut StepRun<'_>, mark: &str) -> Result<bool, StepEnd> {
    match run
        .send_unguarded(&format!("SELECT 1 FROM {MARKS} WHERE mark={} LOCK IN SHARE MODE", literal(mark)))
        .await?
    {
        Ok(sets) => Ok(sets.iter().any(|set| set.first().is_some())),
        Err(error) if error.code().is_some_and(|code| NO_SUCH_TABLE.contains(&code)) => Ok(false),
        Err(error) => Err(run.refuse(describe_error(&error))),
    }
}

/// Returns the state of the binlogs, and the statement that fails once it has changed.
async fn binlog_state(run: &mut StepRun<'_>) -> Result<(GtidSet, String), StepEnd> {
    let variable = binlog_state_variable(run.flavor());
    let sets = run.query(&format!("SELECT {variable}")).await?;
    let text = sets.first().and_then(|set| set.first()?.only());
    let state = text.and_then(|text| Some((GtidSet::parse(run.flavor(), text).ok()?, text)));
    let (state, text) = state.ok_or_else(|| run.refuse("the server shows no GTID state"))?;
    Ok((state, guard(&format!("{variable}={} AND NOT ({READ_ONLY_IS_OFF})", literal(text)))))
}

/// Undoes the rows. The inner error says why the server has refused that.
async fn undo_rows(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    (mark, tail, undo): (&str, &Tail, &Undo),
) -> Result<Result<(), String>, StepEnd> {
    let (state, mut is_unchanged) = binlog_state(run).await?;
    if state != tail.binlog_state {
        return Ok(Err(WRITTEN_SINCE.into()));
    }
    let is_mysql = run.flavor() == Flavor::MySql;
    own_writes::admit(run, facts).await?;
    if let Some(names) = run.profile()?.semi_source.filter(|_| is_mysql) {
        is_unchanged = format!("{}; {is_unchanged}", guard_against_waiting(run, names));
    }
    let create = format!("CREATE TABLE IF NOT EXISTS {MARKS} (mark VARBINARY(64) PRIMARY KEY) ENGINE=InnoDB");
    let insert = format!("INSERT INTO {MARKS} VALUES ({})", literal(mark));
    // That ends a lockout of administrators.
    let mut statements = Vec::from_iter((!is_mysql).then_some("SET GLOBAL read_only=ON"));
    statements.extend([UNLOGGED, "CREATE DATABASE IF NOT EXISTS quorate", &create]);
    statements.extend(undo.format.as_deref());
    // The format description has reset it.
    statements.extend(is_mysql.then_some("SET SESSION gtid_next='AUTOMATIC'"));
    statements.extend(["BEGIN", &insert, COUNTERS]);
    statements.extend(undo.statements.iter().map(String::as_str).chain([COUNTERS]));
    let mut counters = Vec::new();
    for statement in statements {
        match run.send_unguarded(statement).await? {
            Ok(sets) if statement == COUNTERS => counters.push(sets),
            Ok(_) => {}
            Err(error) if error.code().is_some_and(|code| PASSING.contains(&code)) => {
                return Err(run.refuse(describe_error(&error)));
            }
            Err(error) => {
                return Ok(Err(format!("it has refused to undo a change: {}", describe_error(&error))));
            }
        }
    }
    if !has_changed_all_rows(&counters, tail) {
        return Ok(Err("it has skipped some rows, as a replication filter makes it do".into()));
    }
    Ok(run.send_unguarded(&format!("{is_unchanged}; COMMIT")).await?.map(drop).map_err(|error| {
        match error.code() {
            Some(GUARD_ERROR) => WRITTEN_SINCE.into(),
            _ => describe_error(&error),
        }
    }))
}

/// Compares the session's counters before and after the undo with the tail. An update that moves a row to another
/// partition counts as a delete and a write.
fn has_changed_all_rows(counters: &[Vec<ResultSet>], tail: &Tail) -> bool {
    let [before, after] = counters else { return false };
    let count = |sets: &[ResultSet], name| {
        sets.iter()
            .flat_map(ResultSet::rows)
            .find(|row| row.get("variable_name") == Some(name))?
            .number::<u64>("value")
    };
    let counted = |name| {
        count(after, name).zip(count(before, name)).map_or(0, |(after, before)| after.saturating_sub(before))
    };
    let sum = |rows: fn(&TableRows) -> u64| tail.tables.iter().map(rows).sum::<u64>();
    counted("Handler_update") + counted("Handler_delete") >= sum(|it| it.updated + it.inserted)
        && counted("Handler_update") + counted("Handler_write") >= sum(|it| it.updated + it.deleted)
}

/// Resets the binlogs, and sets the GTIDs that the server keeps. A crash in between leaves an empty state.
async fn set_gtids(run: &mut StepRun<'_>, facts: &ServerFacts, tail: &Tail) -> Result<RewindEnd, StepEnd> {
    let (state, is_unchanged) = binlog_state(run).await?;
    if !(state == tail.binlog_state || state.is_empty() || state == tail.kept) {
        return Ok(RewindEnd::Diverged);
    }
    let mut statements = vec![is_unchanged, reset_binlogs(facts).to_owned()];
    match run.flavor() {
        Flavor::MySql => {
            statements.push(format!("SET GLOBAL gtid_purged={}", literal(&tail.kept.to_string())))
        }
        Flavor::MariaDb => {
            // The last entry of each domain counts as its newest.
            let position = tail.kept.position();
            let state = [tail.kept.subtract(&position).to_string(), position.to_string()].join(",");
            statements.push(format!("SET GLOBAL gtid_binlog_state={}", literal(state.trim_matches(','))));
            let set_position = format!("SET GLOBAL gtid_slave_pos={}", literal(&position.to_string()));
            statements.extend(admin_lockout::suspend_for(run, set_position).await?);
        }
    }
    match run.change_all(&statements).await?.executed == tail.kept {
        true => Ok(RewindEnd::Rewound),
        false => Ok(RewindEnd::Diverged),
    }
}

/// Drops the table of marks, which no other server has.
pub(super) async fn drop_mark(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let drop = format!("DROP TABLE IF EXISTS {MARKS}");
    let (before, mut statements) = (run.facts().await?, vec![UNLOGGED.to_owned()]);
    statements.extend(match run.flavor() {
        Flavor::MySql => vec![drop],
        Flavor::MariaDb => admin_lockout::suspend_for(run, drop).await?,
    });
    let dropped = async {
        own_writes::admit(run, &before).await?;
        let dropped = run.change_all(&statements).await;
        own_writes::end(run, &before).await?;
        dropped?;
        run.facts().await
    };
    let facts = dropped.await;
    run.close_session();
    facts.map(done)
}
