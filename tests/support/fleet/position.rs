//! The positions of a channel that replicates by binlog file and position, and its relay log as a file.

use std::sync::Arc;

use super::{
    binlog::{self, EVENT_BYTES, Event, FIRST_EVENT, HEADER_BYTES, Position},
    log::Txn,
};

/// The size of a transaction in a relay log.
const TRANSACTION_BYTES: u64 = 200;

/// A transaction in the relay log, with its place in the source's binlogs.
#[derive(Debug)]
struct Received {
    txn: Arc<Txn>,
    start: Position,
    end: Position,
    /// The length of the replica's history before it was applied.
    applied_at: usize,
}

/// How far a channel has got in its source's binlogs.
#[derive(Debug)]
pub struct Positions {
    /// The end of the last complete transaction that was received.
    pub read: Position,
    pub executed: Position,
    /// The position at which the applier stops.
    pub until: Option<Position>,
    /// The number of the relay log. There is one file, which is replaced whenever the relay log is discarded.
    relay_number: u32,
    received: Vec<Received>,
    /// How many of `received` are applied.
    applied: usize,
    /// The transaction of which only the first part has arrived.
    pub(super) part: Option<Arc<Txn>>,
}

impl Positions {
    pub(super) fn new(at: Position) -> Self {
        let received = Vec::new();
        Self { read: at, executed: at, until: None, relay_number: 1, received, applied: 0, part: None }
    }

    /// Returns the read position as the server shows it, which may be inside a transaction.
    pub(super) fn shown_read(&self, has_part: bool) -> Position {
        (self.read.0, self.read.1 + u64::from(has_part) * EVENT_BYTES)
    }

    /// Records a transaction that ends at `end`. One that the receiver drops is `None`.
    pub(super) fn receive(&mut self, txn: Option<&Arc<Txn>>, end: Position) {
        let start = std::mem::replace(&mut self.read, end);
        self.received.extend(txn.map(|txn| Received { txn: txn.clone(), start, end, applied_at: 0 }));
    }

    /// Passes rotations and dropped transactions up to the next transaction, and returns whether that changed anything.
    pub(super) fn skip_to_next(&mut self) -> bool {
        let next = self.received.get(self.applied).map_or(self.read, |next| next.start);
        // A rotation leads to the next file, past any offset that a crash has cut off the current one.
        let is_cut_off =
            |until: &Position| until.0 == self.executed.0 && until.0 < next.0 && *until > self.executed;
        let to = next.min(self.until.filter(|until| !is_cut_off(until)).unwrap_or(next)).max(self.executed);
        std::mem::replace(&mut self.executed, to) != to
    }

    pub(super) fn has_reached_until(&self) -> bool {
        self.until.is_some_and(|until| self.executed >= until)
    }

    /// Records that the next transaction was applied to a history of this length.
    pub(super) fn on_applied(&mut self, history_length: usize) {
        let received = &mut self.received[self.applied];
        (received.applied_at, self.executed) = (history_length, received.end);
        self.applied += 1;
    }

    /// Moves the executed position back after the server's history has shrunk to this length. The relay log is
    /// discarded at the next start.
    pub(super) fn loss(&mut self, history_length: usize) {
        let lost = self.received[..self.applied].iter().find(|it| it.applied_at >= history_length);
        self.executed = lost.map_or(self.executed, |lost| lost.start);
    }

    pub(super) fn discard_relay_log(&mut self) {
        *self = Self { relay_number: self.relay_number + 1, ..Self::new(self.executed) };
    }

    /// Returns the applier's position in the relay log.
    pub(super) fn in_relay_log(&self) -> Position {
        (self.relay_number, offset(self.applied))
    }

    /// Returns the events of the relay log and its size, or `None` if it has another number.
    pub(super) fn events(
        &self,
        number: u32,
        (has_gtids, has_part): (bool, bool),
    ) -> Option<(impl Iterator<Item = Event>, u64)> {
        let complete = self.received.iter().enumerate().flat_map(move |(index, it)| {
            binlog::events_of(&it.txn, has_gtids, offset(index), (it.start.1, it.end.1))
        });
        let end = offset(self.received.len());
        let part = self.part.as_ref().filter(|_| has_part).and_then(|txn| {
            binlog::events_of(txn, has_gtids, end, (self.read.1, u64::MAX)).into_iter().next()
        });
        let header = Event::of_file(FIRST_EVENT, "Format_desc", String::new());
        (number == self.relay_number).then(|| (std::iter::once(header).chain(complete).chain(part), end))
    }
}

fn offset(transactions: usize) -> u64 {
    HEADER_BYTES + transactions as u64 * TRANSACTION_BYTES
}
