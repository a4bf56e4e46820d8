//! Finds the position in a source's binlogs at which a replica without GTIDs must continue.
//!
//! Both logs contain the same Pseudo-GTID marker. That alone proves nothing, because a server may have skipped a
//! transaction or logged two in another order. So each of the replica's transactions after the marker, and the
//! last ones before it, must be found on the source in the same order. On MariaDB the GTID states must agree too
//! (`domains`).
//!
//! A *local* transaction was written on a replica, and is in only one of the two logs.

mod continuity;
mod domains;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::ControlFlow,
};

pub use self::{continuity::Ahead, domains::GtidStates};
use crate::{
    mutant::{Mutant, is_injected},
    step::Coordinates,
};
use quorate_model::gtid::GtidSet;

/// The number of transactions before the marker that are compared. MySQL's parallel applier reorders at most 512.
const BEFORE_MARKER_MAX: usize = 1_024;
/// The number of transactions after the marker that are kept in memory.
const AFTER_MARKER_MAX: usize = 1_000_000;
/// The number of earlier markers by which a source is recognized to be behind.
const EARLIER_MARKERS_MAX: usize = 16;

/// What is the same for a transaction in the logs of all servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// The `server_id` of the server that wrote it first.
    pub writer: u32,
    pub id: TransactionId,
}

/// The strongest identification of a transaction that a log offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionId {
    /// MariaDB's GTID.
    Gtid { domain: u32, sequence: u64 },
    /// MySQL's original commit timestamp, in microseconds.
    CommitTime(u64),
    /// A hash of the statements and rows, or of as much of them as could be read. Two transactions can share it.
    Content(u64),
}

/// One transaction of a binlog or a relay log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub start: Coordinates,
    pub fingerprint: Fingerprint,
    /// The name of the marker, if it writes one.
    pub marker: Option<String>,
}

/// The end of a replica's log: its last marker, and the transactions around that.
#[derive(Debug, Default)]
pub struct Tail {
    transactions: VecDeque<Fingerprint>,
    /// The last marker's name, and its index in `transactions`.
    marker: Option<(String, usize)>,
    earlier_markers: VecDeque<String>,
    is_too_long: bool,
    /// The start of the last transaction.
    pub last_start: Coordinates,
}

impl Tail {
    /// Appends the log's next transaction.
    pub fn push(&mut self, transaction: Transaction) {
        self.last_start = transaction.start;
        if transaction.marker.is_some() || self.marker.is_none() {
            self.transactions.drain(..self.transactions.len().saturating_sub(BEFORE_MARKER_MAX));
        }
        if let Some(name) = transaction.marker {
            let earlier = self.marker.replace((name, self.transactions.len()));
            self.earlier_markers.extend(earlier.map(|(name, _)| name));
            self.earlier_markers.drain(..self.earlier_markers.len().saturating_sub(EARLIER_MARKERS_MAX));
            self.is_too_long = false;
        }
        self.is_too_long |= self.transactions.len() > BEFORE_MARKER_MAX + AFTER_MARKER_MAX;
        if !self.is_too_long {
            self.transactions.push_back(transaction.fingerprint);
        }
    }

    /// Returns the name of the last marker, and the `server_id` of its writer.
    pub fn marker(&self) -> Option<(&str, u32)> {
        self.marker.as_ref().map(|(name, index)| (name.as_str(), self.transactions[*index].writer))
    }

    /// Returns whether `name` is one of the markers shortly before the last.
    pub fn has_earlier_marker(&self, name: &str) -> bool {
        self.earlier_markers.iter().any(|earlier| earlier == name)
    }

    /// Returns whether it has a transaction of the server with this `server_id`.
    pub fn has_writer(&self, writer: u32) -> bool {
        self.transactions.iter().any(|transaction| transaction.writer == writer)
    }
}

/// The servers whose transactions may be local, by `server_id`.
#[derive(Debug, Clone, Default)]
pub struct Writers {
    /// The replica. It discards its own transactions if a source sends them.
    pub replica: u32,
    /// The replica's old source, if nothing that it writes can reach the new one.
    pub old_source: Option<u32>,
    /// The new source.
    pub source: u32,
    /// The source of the new source.
    pub above_source: Option<u32>,
    /// Whether the new source is a donor, which must send no local transaction.
    pub is_donor: bool,
}

/// Why no position is the right one. It completes the sentence "it is not at the position of SOURCE, and ...".
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Mismatch {
    #[error("it has logged no recent Pseudo-GTID marker (policy binlog_marks_ms)")]
    NoMarker,
    #[error("it has logged more than {AFTER_MARKER_MAX} transactions since its last Pseudo-GTID marker")]
    TooLong,
    /// A source that still replicates may catch up.
    #[error("its last transactions are not in the recent binlogs of that server")]
    SourceBehind,
    #[error("the two have logged different transactions around their last Pseudo-GTID marker")]
    Different,
    #[error("the two have logged the GTID domains in different orders, so it would repeat or skip {0}")]
    DomainOrder(GtidSet),
    #[error("that server would also send transactions that it has written itself")]
    LocalWrites,
    #[error(
        "its channel does not continue where its binlog ends, as after a reload. Let it apply the next marker first"
    )]
    Repositioned,
    #[error(
        "its binlog ends with writes of its own, which may be a reload. Let it apply the next marker first"
    )]
    MayBeReloaded,
}

/// The position on the source that follows the replica's last transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Found {
    pub position: Coordinates,
    /// The last sequence number of each MariaDB domain and writer that was seen before the position.
    logged: BTreeMap<(u32, u32), u64>,
    /// The writers whose transactions the replica need not have.
    local_writers: BTreeSet<u32>,
    /// The first transaction that the source would send.
    next: Option<Fingerprint>,
}

/// The comparison of a replica's [`Tail`] with a source's binlogs, which it visits in order.
#[derive(Debug)]
pub struct Search<'a> {
    writers: &'a Writers,
    marker: &'a str,
    /// The writers whose transactions are left out of the replica's log.
    left_out: BTreeSet<u32>,
    /// The writers whose transactions only the source has.
    local_to_source: BTreeSet<u32>,
    replica_before: Vec<Fingerprint>,
    source_before: VecDeque<Fingerprint>,
    /// The marker and the transactions after it.
    expected: Vec<Fingerprint>,
    /// How many of `expected` the source has shown.
    matched: usize,
    /// Whether the source has written the marker and everything since, so that it was still the primary.
    is_source_primary: bool,
    logged: BTreeMap<(u32, u32), u64>,
    /// The start of the first transaction that the replica lacks.
    next: Option<(Coordinates, Fingerprint)>,
    mismatch: Option<Mismatch>,
}

impl<'a> Search<'a> {
    pub fn new(tail: &'a Tail, writers: &'a Writers) -> Result<Self, Mismatch> {
        let (marker, index) = tail.marker.as_ref().ok_or(Mismatch::NoMarker)?;
        if tail.is_too_long {
            return Err(Mismatch::TooLong);
        }
        let marker_writer = tail.transactions[*index].writer;
        let left_out: BTreeSet<u32> = [Some(writers.replica), writers.old_source]
            .into_iter()
            .flatten()
            .filter(|writer| *writer != marker_writer)
            .collect();
        let is_kept = |transaction: &Fingerprint| !left_out.contains(&transaction.writer);
        let local_to_source = [Some(writers.source), writers.above_source].into_iter().flatten();
        Ok(Self {
            writers,
            marker,
            local_to_source: local_to_source.filter(|writer| !tail.has_writer(*writer)).collect(),
            replica_before: tail.transactions.range(..index).copied().filter(is_kept).collect(),
            source_before: VecDeque::new(),
            expected: tail.transactions.range(index..).copied().filter(is_kept).collect(),
            left_out,
            matched: 0,
            is_source_primary: marker_writer == writers.source,
            logged: BTreeMap::new(),
            next: None,
            mismatch: None,
        })
    }

    /// Visits the source's next transaction, and says whether further ones are needed.
    pub fn visit(&mut self, transaction: &Transaction) -> ControlFlow<()> {
        self.is_source_primary &= self.matched == 0 || transaction.fingerprint.writer == self.writers.source;
        let outcome = match self.matched == self.expected.len() {
            false => self.compare(transaction).map(ControlFlow::Continue),
            true => self.check_later(transaction),
        };
        outcome.unwrap_or_else(|mismatch| {
            self.mismatch = Some(mismatch);
            ControlFlow::Break(())
        })
    }

    fn compare(&mut self, transaction: &Transaction) -> Result<(), Mismatch> {
        let fingerprint @ Fingerprint { writer, id } = transaction.fingerprint;
        if let TransactionId::Gtid { domain, sequence } = id {
            let last = self.logged.entry((domain, writer)).or_default();
            *last = sequence.max(*last);
        }
        if self.matched == 0 {
            if transaction.marker.as_deref() != Some(self.marker) {
                self.source_before.drain(..self.source_before.len().saturating_sub(BEFORE_MARKER_MAX));
                self.source_before.push_back(fingerprint);
                return Ok(());
            }
            self.compare_before_marker()?;
        }
        let is_replicas_own = writer == self.writers.replica && self.left_out.contains(&writer);
        if self.matched > 0 && (is_replicas_own || self.local_to_source.contains(&writer)) {
            return Ok(());
        }
        let expected = self.expected[self.matched];
        self.matched += 1;
        match fingerprint == expected || is_injected(Mutant::TransactionsOnlyCounted) {
            true => Ok(()),
            false => Err(Mismatch::Different),
        }
    }

    /// Compares as many transactions as both logs have shown. Either server may have had other sources then, so only
    /// writers that occur in both logs count.
    fn compare_before_marker(&self) -> Result<(), Mismatch> {
        let of_replica: BTreeSet<u32> = self.replica_before.iter().map(|it| it.writer).collect();
        let of_source: BTreeSet<u32> = self.source_before.iter().map(|it| it.writer).collect();
        let is_shared = |it: &&Fingerprint| of_replica.contains(&it.writer) && of_source.contains(&it.writer);
        let replica = self.replica_before.iter().rev().filter(is_shared);
        match replica.zip(self.source_before.iter().rev().filter(is_shared)).all(|(one, other)| one == other)
        {
            true => Ok(()),
            false => Err(Mismatch::Different),
        }
    }

    /// Checks a transaction that the source would send to the replica.
    fn check_later(&mut self, transaction: &Transaction) -> Result<ControlFlow<()>, Mismatch> {
        let Transaction { start, fingerprint, .. } = transaction;
        self.next.get_or_insert_with(|| (start.clone(), *fingerprint));
        // The source has logged in parts what the replica has logged as one transaction.
        let is_repeated =
            !matches!(fingerprint.id, TransactionId::Content(_)) && self.expected.last() == Some(fingerprint);
        let old_source = self.writers.old_source.filter(|writer| self.left_out.contains(writer));
        if is_repeated || old_source == Some(fingerprint.writer) {
            return Err(Mismatch::Different);
        }
        let is_local = fingerprint.writer == self.writers.source
            && !self.is_source_primary
            && !is_injected(Mutant::DonorsOwnWritesCopied);
        match (self.writers.is_donor, is_local) {
            (true, true) => Err(Mismatch::LocalWrites),
            (is_donor, _) if is_donor || old_source.is_some() => Ok(ControlFlow::Continue(())),
            _ => Ok(ControlFlow::Break(())),
        }
    }

    /// Returns the position. `end` is where the source's binlogs end.
    pub fn finish(self, end: &Coordinates) -> Result<Found, Mismatch> {
        self.mismatch.map_or(Ok(()), Err)?;
        if self.matched < self.expected.len() {
            return Err(Mismatch::SourceBehind);
        }
        Ok(Found {
            next: self.next.as_ref().map(|(_, fingerprint)| *fingerprint),
            position: self.next.map_or_else(|| end.clone(), |(start, _)| start),
            logged: self.logged,
            local_writers: &self.left_out | &self.local_to_source,
        })
    }
}
