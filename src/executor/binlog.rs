//! Reads the transactions of a server's binlogs or relay logs, to match a replica without GTIDs. It changes nothing,
//! and uses sessions of its own, because a read can end its session.
//!
//! A log can only be read forwards from a known event. The possible starts are the beginnings of the files and the
//! checkpoints that this node has taken (`checkpoints`), so a search goes back through the stretches between them.

pub(super) mod checkpoints;
mod dump;
pub(super) mod heartbeats;
pub(super) mod listing;
pub(super) mod marker;
pub(super) mod reader;

use std::ops::ControlFlow;

use self::{checkpoints::Checkpoint, reader::Reader};
use quorate_core::{
    analysis::position_scope::FILES_MAX,
    plan::binlog_match::{Tail, Transaction},
    step::{Coordinates, position::order},
};
use quorate_model::gtid::GtidSet;
use quorate_session::{BinlogDump, SessionError};

/// The largest binlog that is read only for the transactions before a marker in the next one.
const SMALL_FILE_BYTES: u64 = 64 << 20;
pub(super) const FIRST_EVENT: u64 = BinlogDump::FIRST_EVENT as u64;
/// The errors of a statement that was killed, or that has exceeded a time limit.
const INTERRUPTED: [u16; 4] = [1205, 1317, 1969, 3024];

/// Why a log could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogError {
    /// Another attempt would fail in the same way.
    #[error("{0}")]
    Permanent(String),
    #[error("{0}")]
    Transient(String),
}

impl From<SessionError> for LogError {
    fn from(error: SessionError) -> Self {
        match &error {
            SessionError::Server { code, .. } if !INTERRUPTED.contains(code) => {
                Self::Permanent(error.to_string())
            }
            SessionError::Protocol(_) => Self::Permanent(error.to_string()),
            _ => Self::Transient(error.to_string()),
        }
    }
}

/// The log that a scan reads, and the way in which it is fetched from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogKind {
    /// The binlogs, over the replication protocol.
    Binlog,
    /// The binlogs as text, in which they can be compared with a relay log.
    ListedBinlog,
    /// The applied part of the relay logs of this channel. Only their text can be read.
    Relay(String),
}

/// What is called for each transaction, until it breaks.
pub(super) type Visit<'v> = &'v mut (dyn FnMut(Transaction) -> ControlFlow<()> + Send);

/// One log of a server, up to the moment at which it was opened.
pub(super) struct Log {
    kind: LogKind,
    pub(super) end: Checkpoint,
    /// The names and sizes of the files, oldest first. The size of a relay log is unknown.
    files: Vec<(String, Option<u64>)>,
    /// The positions from which it can be read, newest first.
    starts: Vec<Checkpoint>,
}

impl Log {
    pub(super) async fn open(reader: &mut Reader<'_>, kind: LogKind) -> Result<Self, LogError> {
        let (end, files) = match &kind {
            LogKind::Relay(channel) => {
                let end = reader.relay_log_position(channel).await?;
                let files = reader.relay_logs(channel, &end.at.0, FILES_MAX).await?;
                (end, files)
            }
            _ => (reader.binlog_end().await?, reader.binlogs().await?),
        };
        let mut log = Self { kind, end, files, starts: Vec::new() };
        // A binlog may have been added since the end was read.
        log.files.retain(|(name, _)| order(&(name.clone(), 0)) <= order(&log.end.at));
        let recent = &log.files[log.files.len().saturating_sub(FILES_MAX)..];
        let mut starts = reader.checkpoints(&log.kind);
        starts.retain(|start| start.precedes(&log.end) && recent.iter().any(|(name, _)| *name == start.at.0));
        starts.extend(
            recent.iter().map(|(name, _)| Checkpoint { at: (name.clone(), FIRST_EVENT), state: None }),
        );
        starts.sort_by(|one, other| order(&other.at).cmp(&order(&one.at)));
        starts.dedup_by(|one, other| one.at == other.at);
        log.starts = starts;
        Ok(log)
    }

    /// Visits the transactions that start from `from` to before `until`.
    pub(super) async fn read(
        &self,
        reader: &mut Reader<'_>,
        (from, until): (&Coordinates, &Coordinates),
        visit: Visit<'_>,
    ) -> Result<(), LogError> {
        match &self.kind {
            _ if order(from) >= order(until) => Ok(()),
            LogKind::Binlog if reader.can_dump().await? => dump::read(reader, (from, until), visit).await,
            kind => listing::read(reader, kind, (from, until), visit).await,
        }
    }

    /// Searches backwards for the newest stretch with a marker for which `is_wanted` returns `Some`, as far as
    /// `not_before`. Returns a start from which that marker and some earlier transactions can be read, unless the
    /// stretch has only markers for which it returns `Some(false)`.
    pub(super) async fn start_before_marker(
        &self,
        reader: &mut Reader<'_>,
        is_wanted: &(dyn Fn(&str) -> Option<bool> + Sync),
        not_before: Option<&Coordinates>,
    ) -> Result<Option<&Checkpoint>, LogError> {
        let mut until = &self.end.at;
        for (index, start) in self.starts.iter().enumerate() {
            let from = not_before.filter(|limit| order(limit) > order(&start.at)).unwrap_or(&start.at);
            let mut found = None;
            self.read(reader, (from, until), &mut |transaction| {
                found = transaction.marker.as_deref().and_then(is_wanted).or(found);
                if found == Some(true) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })
            .await?;
            match found {
                Some(true) => return Ok(Some(self.earlier_start(index))),
                None if *from == start.at => until = from,
                _ => break,
            }
        }
        Ok(None)
    }

    /// Returns the start before the one at `index`, unless that would add a whole large file. A checkpoint is always
    /// left for an earlier start, because its GTID state may include the next few transactions.
    fn earlier_start(&self, index: usize) -> &Checkpoint {
        let start = &self.starts[index];
        let is_small = |earlier: &Checkpoint| {
            let size = self.files.iter().find(|(name, _)| *name == earlier.at.0).and_then(|(_, size)| *size);
            size.is_none_or(|size| size.saturating_sub(earlier.at.1) <= SMALL_FILE_BYTES)
        };
        let earlier = self.starts.get(index + 1);
        earlier.filter(|earlier| start.at.1 > FIRST_EVENT || is_small(earlier)).unwrap_or(start)
    }

    /// Returns the last marker, with the transactions around it. The tail has no marker if the log does not prove that
    /// they were applied.
    pub(super) async fn tail(&self, reader: &mut Reader<'_>) -> Result<Tail, LogError> {
        let (mut tail, mut marker_at) = (Tail::default(), None);
        if let Some(start) = self.start_before_marker(reader, &|_| Some(true), None).await? {
            self.read(reader, (&start.at, &self.end.at), &mut |transaction| {
                if transaction.marker.is_some() {
                    marker_at = Some(transaction.start.clone());
                }
                tail.push(transaction);
                ControlFlow::Continue(())
            })
            .await?;
        }
        match marker_at {
            Some(at) if self.may_be_unapplied(reader, &at).await? => Ok(Tail::default()),
            _ => Ok(tail),
        }
    }

    /// Returns whether a relay log from `position` on may have transactions that a restart has discarded. The files stay,
    /// and the applier continues in a new one. The channel's own position is the second witness.
    async fn may_be_unapplied(
        &self,
        reader: &mut Reader<'_>,
        position: &Coordinates,
    ) -> Result<bool, LogError> {
        let (LogKind::Relay(name), true) = (&self.kind, reader.discards_relay_log) else { return Ok(false) };
        let applied = reader.facts.channel(name).map(|channel| channel.executed_position.1 % (1 << 32));
        let (own, mut received) = (reader.facts.identity.server_id, None);
        for (file, from) in self.closed_files(position) {
            let mut is_rotated = false;
            let _ = listing::read_file(reader, &self.kind, (file, from), &mut |event| {
                is_rotated = event.kind == "Rotate" && event.server_id == own;
                if matches!(
                    event.kind,
                    "Xid" | "Query" | "Query_compressed" | "Transaction_payload" | "XA_prepare"
                ) {
                    received = event.end;
                }
                ControlFlow::Continue(())
            })
            .await?;
            if !is_rotated && (received.is_none() || received != applied) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the files from `position` up to the current one, each with the offset from which it counts.
    fn closed_files<'s>(&'s self, position: &'s Coordinates) -> impl Iterator<Item = (&'s String, u64)> {
        let files = self.files.iter().map(|(name, _)| name).skip_while(|name| **name != position.0);
        let closed = files.take_while(|name| **name != self.end.at.0);
        closed.map(|file| (file, if *file == position.0 { position.1 } else { FIRST_EVENT }))
    }

    /// Returns whether a binlog from `position` on ends without a rotation or a shutdown.
    pub(super) async fn has_crashed_since(
        &self,
        reader: &mut Reader<'_>,
        position: &Coordinates,
    ) -> Result<bool, LogError> {
        for (file, from) in self.closed_files(position) {
            let mut is_closed = false;
            let _ = listing::read_file(reader, &self.kind, (file, from), &mut |event| {
                is_closed = matches!(event.kind, "Rotate" | "Stop");
                ControlFlow::Continue(())
            })
            .await?;
            if !is_closed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the name of the oldest file.
    pub(super) fn oldest_file(&self) -> &str {
        self.files.first().map_or(&self.end.at.0, |(name, _)| name)
    }

    /// Returns whether the log has been written up to `position`, and still has that file.
    pub(super) fn reaches(&self, (file, position): &Coordinates) -> bool {
        self.files.iter().any(|(name, size)| name == file && size.is_some_and(|size| size >= *position))
    }

    /// Returns MariaDB's GTID state at one of the starts.
    pub(super) async fn state_at(reader: &mut Reader<'_>, start: &Checkpoint) -> Result<GtidSet, LogError> {
        match &start.state {
            Some(state) => Ok(state.clone()),
            None => reader.state_before(&start.at.0).await,
        }
    }
}
