//! Brings a replica to an exact binlog position: it stops receiving, and applies every complete transaction.
//!
//! Without GTIDs, only the relay log itself shows whether its rest is still to be applied, or is a transaction that
//! the source sent only in part. No replica acknowledges such a transaction, so it is discarded.

use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};

use super::{
    applier, apply,
    point::change,
    pseudo_gtid,
    receiver::{self, channel},
};
use crate::{
    batch::StepRun,
    binlog::{LogError, LogKind, listing, reader::Reader},
};
use quorate_core::{
    plan::applied::{is_applied, start_would_lose},
    step::{
        CoordinatePair, Coordinates, Finding, StepEnd, StepReport,
        position::{next_binlog_name, order, received},
    },
};
use quorate_model::facts::{Channel, Receiver, ServerFacts};
use quorate_session::literal;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of polls without progress after which the relay log is read.
const POLLS_BEFORE_READING: u32 = 5;
/// Time reserved before the deadline for the last response, so that the session survives.
const RESERVE: Duration = Duration::from_millis(100);

/// What the relay log holds beyond the applied position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rest {
    NoTransaction,
    /// A transaction has started. `has_begin` tells it from a single statement, which no commit follows.
    Incomplete {
        has_begin: bool,
    },
    Complete,
}

impl Rest {
    /// Returns the state after one more event. Whatever is unexpected counts as complete, and is never discarded.
    fn after(self, kind: &str, info: &str) -> Self {
        let begins = info.starts_with("BEGIN") || info.starts_with("XA START");
        match (self, kind) {
            (Self::NoTransaction, "Gtid" | "Anonymous_Gtid") => Self::Incomplete { has_begin: begins },
            (Self::Incomplete { has_begin: false }, "Query") if begins => {
                Self::Incomplete { has_begin: true }
            }
            (Self::Incomplete { has_begin: true }, "Query" | "Query_compressed")
                if info != "COMMIT" && info != "ROLLBACK" =>
            {
                self
            }
            (
                _,
                "Format_desc" | "Rotate" | "Stop" | "Previous_gtids" | "Gtid_list" | "Binlog_checkpoint"
                | "Start_encryption",
            ) => self,
            (Self::Incomplete { .. }, "Table_map" | "Rows_query" | "Intvar" | "RAND" | "User var") => self,
            (
                Self::Incomplete { has_begin: true },
                "Begin_load_query" | "Append_block" | "Execute_load_query",
            ) => self,
            (Self::Incomplete { .. }, _) if kind.contains("_rows") => self,
            _ => Self::Complete,
        }
    }
}

pub(super) fn existing(run: &StepRun<'_>, facts: &ServerFacts, name: &str) -> Result<Channel, StepEnd> {
    channel(facts, name).cloned().ok_or_else(|| run.refuse("the replication channel does not exist"))
}

async fn poll(run: &mut StepRun<'_>, waiting_for: &str) -> Result<ServerFacts, StepEnd> {
    if run.time_left() <= RESERVE {
        return Err(run.unknown(waiting_for.to_owned()));
    }
    run.sleep(POLL_INTERVAL).await;
    run.facts().await
}

/// Brings a server to an exact position, and reports it.
pub(super) async fn drain(
    run: &mut StepRun<'_>,
    name: &str,
    until: Option<&Coordinates>,
) -> Result<StepEnd, StepEnd> {
    if let Some(end) = until
        && run.facts().await?.channels.is_empty()
    {
        let is_at_end = pseudo_gtid::ends_at(run, end).await?;
        let why = (!is_at_end).then(|| format!("its binlogs do not end at {}:{}", end.0, end.1));
        return Ok(StepEnd::Done(StepReport::of_search(why.map(Finding::OtherBinlogEnd))));
    }
    receive(run, name, until).await?;
    apply(run, name, Exactness::BestEffort).await?;
    read_position(run, Some(name)).await
}

/// Stops the receiver, once it has reached `until` in its source's binlogs.
pub(super) async fn receive(
    run: &mut StepRun<'_>,
    name: &str,
    until: Option<&Coordinates>,
) -> Result<(), StepEnd> {
    if let Some(until) = until {
        let mut facts = run.facts().await?;
        while order(received(&existing(run, &facts, name)?)) < order(until) {
            if existing(run, &facts, name)?.receiver != Receiver::Running {
                return Err(StepEnd::Refused {
                    why: format!(
                        "its IO thread has not reached {}:{}, and is not connected",
                        until.0, until.1
                    ),
                });
            }
            facts = poll(run, "it is still receiving").await?;
        }
    }
    receiver::stop(run, name).await.map(drop)
}

/// What to do about an incomplete transaction that has changed a non-transactional table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exactness {
    /// Leave it, because a new source would send the same rows again.
    Required,
    /// Discard it with a note, because the cluster needs a primary.
    BestEffort,
}

/// Waits until every complete transaction is applied. The receiver must be stopped. Returns `None` if the data
/// matches no position.
pub(super) async fn apply(
    run: &mut StepRun<'_>,
    name: &str,
    exactness: Exactness,
) -> Result<Option<ServerFacts>, StepEnd> {
    let mut facts = run.facts().await?;
    let (mut last, mut idle_polls, mut was_started) = (None, 0, false);
    loop {
        let found = existing(run, &facts, name)?;
        if found.receiver != Receiver::Stopped {
            return Err(run.unknown("its IO thread was started again".into()));
        }
        if found.read_position == found.executed_position && is_applied(&facts, &found) {
            return Ok(Some(facts));
        }
        let is_idle =
            last.replace(found.executed_position.clone()).as_ref() == Some(&found.executed_position);
        idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        // A read that the deadline cuts off would hide why the step did not end.
        if idle_polls == POLLS_BEFORE_READING && run.time_left() > RESERVE * 2 || !found.applier_running {
            let mut tables = BTreeSet::new();
            match read_rest(run, &found, &mut tables).await? {
                Rest::Complete => {}
                _ if found.by_gtid && is_applied(&facts, &found) => return Ok(Some(facts)),
                Rest::Incomplete { .. } if !found.by_gtid => {
                    if cannot_roll_back(run, &tables).await? {
                        if exactness == Exactness::Required {
                            return Ok(None);
                        }
                        run.note("a non-transactional table keeps a part of a transaction, and may differ on other servers");
                    }
                    run.note("discarded a transaction that it had received only in part");
                    return match exactness {
                        // The next source replaces the relay log, which is needed until then to find the position.
                        Exactness::Required => roll_back(run, &found, facts).await.map(Some),
                        Exactness::BestEffort => discard_rest(run, &found, facts).await.map(Some),
                    };
                }
                Rest::NoTransaction if !found.by_gtid && *received(&found) != found.read_position => {
                    return discard_rest(run, &found, facts).await.map(Some);
                }
                _ => {}
            }
        }
        if !found.applier_running {
            if std::mem::replace(&mut was_started, true) || start_would_lose(run.flavor(), &facts, &found) {
                let error =
                    found.applier_error.map(|(code, text)| format!(": {text} ({code})")).unwrap_or_default();
                return Err(StepEnd::Refused { why: format!("the SQL thread is stopped{error}") });
            }
            run.change_all(&[run.syntax()?.control("START", "SQL_THREAD", name)]).await?;
        }
        apply::release_if_waiting(run, &facts).await?;
        facts = poll(run, "it is still applying its relay log").await?;
    }
}

/// Returns whether one of the tables, each named with its schema, is known not to be transactional.
async fn cannot_roll_back(run: &mut StepRun<'_>, tables: &BTreeSet<String>) -> Result<bool, StepEnd> {
    for (schema, table) in tables.iter().filter_map(|name| name.split_once('.')) {
        let sql = format!(
            "SELECT 1 FROM information_schema.TABLES t JOIN information_schema.ENGINES e ON e.ENGINE=t.ENGINE \
             WHERE t.TABLE_SCHEMA={} AND t.TABLE_NAME={} AND e.TRANSACTIONS='NO'",
            literal(schema),
            literal(table)
        );
        if run.query(&sql).await?.iter().any(|set| set.first().is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads the relay log from the applied position of `found` to the end of the first transaction, and collects the
/// tables of its row events.
async fn read_rest(
    run: &mut StepRun<'_>,
    found: &Channel,
    tables: &mut BTreeSet<String>,
) -> Result<Rest, StepEnd> {
    let status = run.query(&run.syntax()?.status(&found.name)).await?;
    let start = status.first().and_then(|set| set.first()).and_then(|row| {
        let applied = (row.get("relay_source_log_file")?.to_owned(), row.number("exec_source_log_pos")?);
        let start: Coordinates = (row.non_empty("relay_log_file")?.to_owned(), row.number("relay_log_pos")?);
        (applied == found.executed_position).then_some(start)
    });
    let Some((mut file, mut from)) = start else { return Ok(Rest::Complete) };
    let unreadable = |error| run.refuse(format!("its relay log cannot be read: {error}"));
    let mut reader =
        Reader::open(&run.options, &run.target().address, run.until).await.map_err(unreadable)?;
    let (kind, mut rest, mut last_end) = (LogKind::Relay(found.name.clone()), Rest::NoTransaction, 0);
    let rest = loop {
        let mut is_empty = true;
        let read = listing::read_file(&mut reader, &kind, (&file, from), &mut |event| {
            (rest, is_empty) = (rest.after(event.kind, event.info), false);
            let table = event.info.split_once('(').filter(|_| event.kind == "Table_map");
            tables.extend(table.and_then(|(_, name)| name.strip_suffix(')')).map(str::to_owned));
            // Only the events of a transaction have positions in the source's binlog.
            if Rest::NoTransaction.after(event.kind, "") != Rest::NoTransaction {
                last_end = event.end.unwrap_or(0);
            }
            if rest == Rest::Complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .await;
        match (read, next_binlog_name(&file)) {
            (Ok(ControlFlow::Continue(())), Some(next)) => (file, from) = (next, 4),
            (Ok(_), _) => break Rest::Complete,
            // The file does not exist, or cannot be read. MariaDB 11.4 reports no end inside a transaction.
            (Err(LogError::Permanent(_)), _) => {
                let has_all = last_end == 0 || last_end == found.read_position.1 % (1 << 32);
                break if is_empty && from == 4 && has_all { rest } else { Rest::Complete };
            }
            (Err(error), _) => return Err(unreadable(error)),
        }
    };
    reader.close().await;
    Ok(rest)
}

/// Returns whether the relay log has a complete transaction that the channel has not applied.
pub(super) async fn has_complete_transaction(
    run: &mut StepRun<'_>,
    found: &Channel,
) -> Result<bool, StepEnd> {
    Ok(read_rest(run, found, &mut BTreeSet::new()).await? == Rest::Complete)
}

/// Stops the applier, which rolls an incomplete transaction back.
async fn roll_back(
    run: &mut StepRun<'_>,
    found: &Channel,
    facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let facts = applier::abort(run, &found.name, facts).await?;
    let now = existing(run, &facts, &found.name)?;
    match (&now.read_position, &now.executed_position) == (&found.read_position, &found.executed_position) {
        true => Ok(facts),
        false => Err(run.unknown("its position changed while the SQL thread was being stopped".into())),
    }
}

/// Deletes the relay log, so that the channel continues at its executed position if its source ever returns.
async fn discard_rest(
    run: &mut StepRun<'_>,
    found: &Channel,
    facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let (name, profile) = (&found.name, run.profile()?);
    roll_back(run, found, facts).await?;
    let ((file, position), prefix) = (&found.executed_position, change::option_prefix(&profile));
    let parts = [format!("{prefix}_LOG_FILE={}", literal(file)), format!("{prefix}_LOG_POS={position}")];
    run.change_all(&[
        change::statement(&profile, name, &parts),
        run.syntax()?.control("START", "SQL_THREAD", name),
    ])
    .await
}

/// Returns the end of the server's own binlogs.
pub(super) async fn binlog_end(run: &mut StepRun<'_>) -> Result<Coordinates, StepEnd> {
    let sets = run.query(run.profile()?.binlog_status()).await?;
    let row = sets.first().and_then(|set| set.first());
    let end = row.and_then(|row| Some((row.non_empty("file")?.to_owned(), row.number("position")?)));
    end.ok_or_else(|| run.refuse("it writes no binlog"))
}

/// Reports the end of the server's own binlogs, and how far the channel `name` has applied its source's.
pub(super) async fn read_position(run: &mut StepRun<'_>, name: Option<&str>) -> Result<StepEnd, StepEnd> {
    let written = binlog_end(run).await?;
    let facts = run.facts().await?;
    let applied = match name {
        Some(name) => existing(run, &facts, name)?.executed_position,
        None => written.clone(),
    };
    let (facts, stand) = (Some(Box::new(facts)), Some(CoordinatePair { applied, written }));
    Ok(StepEnd::Done(StepReport { facts, stand, ..StepReport::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transaction_without_its_end_is_incomplete() {
        let cases = [
            ("Rotate,Format_desc,Previous_gtids", false),
            ("Anonymous_Gtid", true),
            ("Anonymous_Gtid,Query:BEGIN,Table_map,Write_rows,Rotate,Format_desc,Write_rows", true),
            ("Anonymous_Gtid,Query:BEGIN,Table_map,Write_rows,Xid,Anonymous_Gtid", false),
            ("Anonymous_Gtid,Query:BEGIN,Query:ROLLBACK TO `a`", true),
            ("Anonymous_Gtid,Query:BEGIN,Query:INSERT,Query:COMMIT", false),
            ("Anonymous_Gtid,Query:DROP TABLE t", false),
            ("Anonymous_Gtid,Transaction_payload", false),
            ("Anonymous_Gtid,Query:XA START X'1',Query:XA END X'1',XA_prepare", false),
            ("Gtid:BEGIN GTID 0-1-5,Intvar,Query:INSERT,Annotate_rows,Write_rows_v1", true),
            ("Gtid:GTID 0-1-5,Query_compressed:DROP TABLE t", false),
            ("Write_rows", false),
        ];
        for (events, expected) in cases {
            let parsed = events.split(',').map(|event| event.split_once(':').unwrap_or((event, "")));
            let rest = parsed.fold(Rest::NoTransaction, |rest, (kind, info)| rest.after(kind, info));
            assert_eq!(matches!(rest, Rest::Incomplete { .. }), expected, "{events}");
        }
    }
}
