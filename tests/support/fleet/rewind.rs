//! The statements of a rewind. Its row events are stood for by `BINLOG 'N'`, which undoes the entries from index N on.

use quorate_model::{
    binlog_export::ExportSelection,
    gtid::GtidSet,
    rewind::{Inexact, Tail, TailError, Undo},
};

use super::{
    Reply, SimServer, Statement, binlog,
    execute::{Progress, fail, ok},
    log::{Entry, Payload},
    statement::code,
};

/// A statement that only a rewind sends.
#[derive(Debug, Clone, PartialEq)]
pub enum Rewind {
    /// `SET SESSION sql_log_bin=0`.
    StopLogging,
    AskMark(String),
    AskState,
    /// Raises an error unless the server is read-only, and its binlogs have this state.
    GuardState(String),
    Mark(String),
    Undo(usize),
    Commit,
    DropMarks,
    ResetBinlogs,
    SetState(String),
}

impl Rewind {
    pub(super) fn changes_server(&self) -> bool {
        !matches!(self, Self::StopLogging | Self::AskMark(_) | Self::AskState | Self::GuardState(_))
    }
}

/// What a session without a binlog has not committed yet.
#[derive(Debug, Clone, Default)]
pub struct Unlogged {
    mark: Option<String>,
    undone_from: Option<usize>,
}

impl SimServer {
    /// Returns the tail of the binlogs, as the product reads it from the events.
    pub fn tail(&self, selection: &ExportSelection, executed: &GtidSet) -> Result<Tail, TailError> {
        let (entries, none) = (self.log.entries(), GtidSet::empty(self.flavor()));
        let is_errant = |entry: &Entry| entry.logged && selection.includes(&entry.txn.gtid);
        let from = (self.log.first()..entries.len()).find(|index| is_errant(&entries[*index]));
        let from = from.ok_or_else(|| Inexact::Missing(selection.wanted.clone()))?;
        let (mut kept, mut logged_errant) = (self.log.purged().clone(), none.clone());
        entries[..from].iter().for_each(|entry| kept.merge(&entry.txn.gtid));
        let mut last = &entries[from];
        for entry in &entries[from..] {
            if !matches!(entry.txn.payload, Payload::Rows(_) | Payload::Verified(..) | Payload::Update) {
                return Err(Inexact::Statement { gtid: entry.txn.gtid.clone(), verb: "CREATE".into() }.into());
            }
            if is_errant(entry) {
                logged_errant.merge(&entry.txn.gtid);
                last = entry;
            }
        }
        let file = |entry: &Entry| {
            let earlier =
                self.executed_at_start.iter().rfind(|(_, before)| !before.contains(&entry.txn.gtid));
            binlog::file_name(earlier.map_or(1, |(number, _)| *number))
        };
        Ok(Tail {
            executed: executed.clone(),
            errant: selection.wanted.clone(),
            logged_errant,
            after_gap: none,
            kept,
            binlog_state: self.log.executed().clone(),
            start: Some((file(&entries[from]), from as u32)),
            last_restart: Some(file(last)),
            has_returned_to_a_client: false,
            transactions: (entries.len() - from) as u64,
            tables: Vec::new(),
        })
    }

    /// Runs a statement of a rewind, or one that a session without a binlog runs differently.
    pub(super) fn rewind(&mut self, id: u64, statement: &Statement) -> Option<Progress> {
        let (is_refused, flavor) = (self.switches.super_read_only, self.flavor());
        let unlogged = &mut self.sessions.get_mut(&id)?.unlogged;
        let parse = |text: &str| GtidSet::parse(flavor, text).expect("the executor sends GTID sets");
        let statement = match (statement, unlogged.as_mut()) {
            (Statement::Rewind(Rewind::Mark(_) | Rewind::Undo(_) | Rewind::DropMarks), _) if is_refused => {
                return Some(fail(
                    code::READ_ONLY,
                    "The server is running with the --super-read-only option",
                ));
            }
            (Statement::Rewind(statement), _) => statement,
            (Statement::CreateProof(_), Some(_)) => return Some(ok()),
            (Statement::Rollback, Some(open)) => {
                *open = Unlogged::default();
                return Some(ok());
            }
            _ => return None,
        };
        self.facts_stale = true;
        match statement {
            Rewind::StopLogging => *unlogged = Some(Unlogged::default()),
            Rewind::AskMark(mark) => {
                return Some(Progress::Done(Reply::Holders(Vec::from_iter(
                    self.log.has_mark(mark).then_some(1),
                ))));
            }
            Rewind::AskState => {
                return Some(Progress::Done(Reply::Committed(Some(self.log.executed().clone()))));
            }
            Rewind::GuardState(state) if parse(state) == *self.log.executed() && self.switches.read_only => {}
            Rewind::GuardState(_) => return Some(fail(code::GUARD, "BIGINT UNSIGNED value is out of range")),
            Rewind::Mark(mark) if self.log.has_mark(mark) => {
                return Some(fail(code::DUPLICATE, "Duplicate entry"));
            }
            Rewind::Mark(mark) => unlogged.as_mut().expect("a mark is not logged").mark = Some(mark.clone()),
            Rewind::Undo(from) => unlogged.as_mut().expect("an undo is not logged").undone_from = Some(*from),
            Rewind::Commit => {
                if let Some(Unlogged { mark: Some(mark), undone_from: Some(from) }) =
                    unlogged.as_mut().map(std::mem::take)
                {
                    let undone = self.log.undo(from, mark).into_iter();
                    self.discarded
                        .extend(undone.map(|entry| (Statement::Rewind(Rewind::Undo(from)), entry.txn)));
                }
            }
            Rewind::DropMarks => self.log.drop_marks(),
            Rewind::ResetBinlogs => self.log.reset_to(GtidSet::empty(flavor)),
            Rewind::SetState(state) => self.log.reset_to(parse(state)),
        }
        Some(ok())
    }
}

/// Returns the statements that undo a tail of [`SimServer::tail`].
pub fn undo(tail: &Tail) -> Undo {
    Undo {
        format: None,
        statements: Vec::from_iter(tail.start.iter().map(|(_, from)| format!("BINLOG '{from}'"))),
    }
}
