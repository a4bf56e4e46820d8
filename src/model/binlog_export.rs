//! An export of transactions as a binlog file: which transactions it takes, and what it found.

use super::gtid::GtidSet;

/// The base of the `server_id` under which Quorate registers as a replica to list transactions. Real servers
/// use smaller ids.
pub const READER_SERVER_ID_BASE: u32 = 4_294_900_000;
/// The largest export. Positions in a binlog file have 32 bits.
pub const EXPORT_BYTES_MAX: u64 = 4 << 30;

/// The transactions to export: those in `wanted` that are not in `shared`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportSelection {
    pub wanted: GtidSet,
    /// The transactions that the cluster has too. A MariaDB set records only where a range ends, so there
    /// `shared` marks where the wanted ranges begin.
    pub shared: GtidSet,
}

impl ExportSelection {
    /// Returns whether the transaction with this GTID is selected.
    pub fn includes(&self, gtid: &GtidSet) -> bool {
        self.wanted.contains(gtid) && !self.shared.contains(gtid)
    }

    /// Returns the selected transactions that are in `set`.
    pub fn within(&self, set: &GtidSet) -> GtidSet {
        set.intersection(&self.wanted).subtract(&self.shared)
    }
}

/// The result of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportSummary {
    /// The number of transactions in the file. An export without transactions has no file.
    pub transactions: u64,
    pub bytes: u64,
    /// The selected transactions that are not in the server's binlogs. On MariaDB, each entry is the last
    /// transaction of a missing range.
    pub missing: GtidSet,
}

/// An item of a streamed export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportPart {
    /// The next bytes of the file.
    Data(Vec<u8>),
    /// The last item. A stream that ends without it is incomplete.
    End(ExportSummary),
}
