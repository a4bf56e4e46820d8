//! Checks that a channel continues where the replica's binlog ends.
//!
//! After a reload from a dump, the binlog still ends at the old position, while the data and the channel are at the
//! dump's. Once the channel has applied a transaction, the gap shows in the binlog. Until then, the new source must
//! send the same as the channel would get: as many transactions, and then the same marker.

use std::ops::ControlFlow;

use super::{Mismatch, Tail, Transaction};
use crate::mutant::{Mutant, is_injected};

/// The number of transactions that are read in search of a marker.
const TRANSACTIONS_MAX: usize = 100_000;

/// The transactions that follow a position in a log, up to and including the next marker.
#[derive(Debug, Default)]
pub struct Ahead {
    writers: Vec<u32>,
    marker: Option<String>,
    /// Whether the log is the primary's binlog, which no other log can be ahead of.
    pub is_complete: bool,
}

impl Ahead {
    /// Visits the next transaction, and says whether further ones are needed.
    pub fn visit(&mut self, transaction: Transaction) -> ControlFlow<()> {
        self.writers.push(transaction.fingerprint.writer);
        self.marker = transaction.marker;
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    pub fn is_full(&self) -> bool {
        self.marker.is_some() || self.writers.len() >= TRANSACTIONS_MAX
    }

    /// Returns the number of transactions that these primaries wrote.
    fn count(&self, primaries: &[u32]) -> usize {
        self.writers.iter().filter(|writer| primaries.contains(writer)).count()
    }

    fn marker_writer(&self) -> Option<u32> {
        self.marker.as_ref().and(self.writers.last().copied())
    }
}

impl Tail {
    /// Returns whether the channel continues where this tail ends, or `None` if too little of its log is there to tell.
    /// `offered` is what the new source would send, and must have been read before `expected`, which the channel would get.
    pub fn is_continued(&self, replica: u32, offered: &Ahead, expected: &Ahead) -> Option<bool> {
        let (last, writer) = self.marker()?;
        let primaries: Vec<u32> =
            [Some(writer), offered.marker_writer(), expected.marker_writer()].into_iter().flatten().collect();
        let (offers, expects) = (offered.count(&primaries), expected.count(&primaries));
        match (&offered.marker, &expected.marker) {
            _ if is_injected(Mutant::ChannelPositionIgnored) => Some(true),
            // A former primary's lagging partner returns its own transactions, which the channel discards.
            _ if writer == replica && expected.writers.contains(&replica) => None,
            (_, Some(marker)) if marker == last || self.has_earlier_marker(marker) => Some(false),
            (Some(one), Some(other)) => Some(one == other && offers == expects),
            (None, Some(_)) => Some(offers < expects),
            (None, None) if offers <= expects => Some(true),
            (_, None) => (expected.is_complete && !expected.is_full()).then_some(false),
        }
    }

    /// Decides on the result of [`Self::is_continued`]. Without one, the replica's own writes at the end of its binlog
    /// may be a reload.
    pub fn check_continuity(&self, is_continued: Option<bool>, replica: u32) -> Result<(), Mismatch> {
        let is_local = |writer: u32| writer == replica && self.marker().is_some_and(|(_, by)| by != replica);
        match is_continued {
            Some(false) => Err(Mismatch::Repositioned),
            None if self.transactions.back().is_some_and(|last| is_local(last.writer)) => {
                Err(Mismatch::MayBeReloaded)
            }
            _ => Ok(()),
        }
    }
}
