//! Exports selected transactions from a server's binlogs as the bytes of one binlog file.

mod examine;
mod filter;
mod inverse;
mod statement;
mod tail;
mod undo;

use std::time::Duration;

use futures::{Stream, stream};

use self::filter::EventFilter;
pub use self::undo::binlog_state_variable;
use super::{Link, Session, SessionError, binlog_dump::BinlogDump, literal};
use quorate_model::{
    binlog_export::{EXPORT_BYTES_MAX, ExportPart, ExportSelection},
    gtid::GtidSet,
};

/// How long the server may stay silent during an export.
const PATIENCE: Duration = Duration::from_secs(30);
/// The largest part of the stream.
const PART_BYTES: usize = 256 << 10;
/// `ER_NO_BINARY_LOGGING`
const NO_BINARY_LOGGING: u16 = 1381;

/// Why binlogs could not be listed, exported or saved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BinlogError {
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The server has responded, but its data cannot be understood or stored.
    #[error("{0}")]
    Unusable(String),
}

impl BinlogError {
    /// Returns whether the server is down, out of reach or full, so that a later attempt can succeed.
    pub fn is_server_away(&self) -> bool {
        use SessionError::{Closed, Refused, ShuttingDown, Silent, TooManyConnections, Unreachable};
        matches!(
            self,
            Self::Session(
                Refused
                    | Unreachable(_)
                    | Silent { .. }
                    | Closed(_)
                    | ShuttingDown { .. }
                    | TooManyConnections { .. }
            )
        )
    }
}

impl Session {
    /// Returns the selected transactions as a stream of parts of a binlog file.
    pub async fn export_transactions(
        mut self,
        selection: ExportSelection,
    ) -> Result<impl Stream<Item = Result<ExportPart, BinlogError>> + Send + use<>, BinlogError> {
        let first = self.first_binlog(&selection).await?;
        let (dump, preceding) = match first {
            Some((file, preceding)) => {
                let dump = BinlogDump::start(&mut self, (&file, BinlogDump::FIRST_EVENT), PATIENCE).await;
                (Some(dump?), preceding)
            }
            None => (None, GtidSet::empty(self.flavor())),
        };
        let export = Export { dump, filter: EventFilter::new(selection, &preceding), _session: self };
        Ok(stream::try_unfold(Some(export), |export| async move {
            let Some(mut export) = export else { return Ok(None) };
            let part = export.next_part().await?;
            let rest = matches!(part, ExportPart::Data(_)).then_some(export);
            Ok(Some((part, rest)))
        }))
    }

    /// Returns the newest binlog that starts before all selected transactions, or else the oldest binlog,
    /// together with the transactions that precede it. Returns `None` if the server writes no binlog.
    async fn first_binlog(
        &mut self,
        selection: &ExportSelection,
    ) -> Result<Option<(String, GtidSet)>, SessionError> {
        let files = match self.binlog_files(PATIENCE).await {
            Err(error) if error.code() == Some(NO_BINARY_LOGGING) => return Ok(None),
            files => files?,
        };
        let Some(oldest) = files.first() else { return Ok(None) };
        let mut first = (oldest.clone(), (self as &mut dyn Link).preceding_gtids(oldest, PATIENCE).await?);
        let (mut low, mut high) = (1, files.len());
        while low < high {
            let middle = low.midpoint(high);
            let preceding = (self as &mut dyn Link).preceding_gtids(&files[middle], PATIENCE).await?;
            if selection.within(&preceding).is_empty() {
                (first, low) = ((files[middle].clone(), preceding), middle + 1);
            } else {
                high = middle;
            }
        }
        Ok(Some(first))
    }
}

impl dyn Link {
    /// Returns the transactions that were logged before a binlog, which its first events list.
    pub async fn preceding_gtids(&mut self, file: &str, timeout: Duration) -> Result<GtidSet, SessionError> {
        let sets = self.run(&format!("SHOW BINLOG EVENTS IN {} LIMIT 3", literal(file)), timeout).await?;
        let mut events = sets.iter().flat_map(|set| set.rows());
        let list =
            events.find(|event| matches!(event.get("event_type"), Some("Previous_gtids" | "Gtid_list")));
        let text = list.and_then(|event| event.get("info")).unwrap_or_default();
        GtidSet::parse(self.flavor(), text.trim_matches(['[', ']']))
            .map_err(|error| SessionError::Protocol(error.to_string()))
    }
}

/// A running export.
struct Export {
    /// `None` once no further events are needed.
    dump: Option<BinlogDump>,
    filter: EventFilter,
    /// The owner of the dump's socket.
    _session: Session,
}

impl Export {
    async fn next_part(&mut self) -> Result<ExportPart, BinlogError> {
        while let Some(dump) = self.dump.as_mut().filter(|_| self.filter.buffered() < PART_BYTES) {
            let needs_more = match dump.next().await? {
                Some(piece) => self.filter.push(&piece).map_err(BinlogError::Unusable)?,
                None => false,
            };
            if !needs_more {
                self.dump = None;
            }
            if self.filter.bytes() > EXPORT_BYTES_MAX {
                return Err(BinlogError::Unusable(format!(
                    "the transactions exceed the limit of {} GiB; copy the server's binlog files instead",
                    EXPORT_BYTES_MAX >> 30
                )));
            }
        }
        Ok(match self.filter.buffered() {
            0 => ExportPart::End(self.filter.summary()),
            _ => ExportPart::Data(self.filter.take(PART_BYTES)),
        })
    }
}
