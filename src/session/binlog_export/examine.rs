//! Finds out from a server's binlogs what selected transactions change.

use super::{BinlogError, PATIENCE};
use crate::{
    Session,
    binlog_dump::{BinlogDump, EventPiece},
    binlog_event::*,
    binlog_export::{filter::GtidReader, statement},
};
use quorate_model::{
    binlog_export::ExportSelection,
    errant::{Effect, Examination, ExaminedTransaction},
    gtid::GtidSet,
};

/// The most transactions that one examination lists. The next one continues behind them.
const TRANSACTIONS_MAX: usize = 10_000;
/// The events that change nothing by themselves: `Intvar`, `Rand`, `User_var`, `Xid` and the two kinds of heartbeat.
const NEUTRAL_EVENTS: [u8; 6] = [5, 13, 14, 16, 27, 41];
/// The algorithm that a format description names if events end with a checksum.
const CRC32: u8 = 1;

impl Session {
    /// Reads the selected transactions, up to the first that changes data.
    pub async fn examine_transactions(
        mut self,
        selection: ExportSelection,
    ) -> Result<Examination, BinlogError> {
        let Some((file, preceding)) = self.first_binlog(&selection).await? else {
            return Ok(Examination { transactions: Vec::new(), missing: selection.wanted });
        };
        let mut examiner = Examiner::new(selection, &preceding);
        let mut dump = BinlogDump::start(&mut self, (&file, BinlogDump::FIRST_EVENT), PATIENCE).await?;
        while let Some(piece) = dump.next().await? {
            if let EventPiece::First(event) = piece
                && !examiner.push(&event).map_err(BinlogError::Unusable)?
            {
                return Ok(examiner.found);
            }
        }
        Ok(examiner.finish())
    }
}

/// The state of an examination between two events.
struct Examiner {
    selection: ExportSelection,
    gtids: GtidReader,
    /// The selected transactions that have not been purged or found yet.
    outstanding: GtidSet,
    /// On MariaDB, the last GTID of each domain so far.
    position: GtidSet,
    /// The length of the checksum at the end of each event.
    checksum: usize,
    /// Whether the current event belongs to the last transaction that was found.
    is_selected: bool,
    found: Examination,
}

impl Examiner {
    fn new(selection: ExportSelection, preceding: &GtidSet) -> Self {
        Self {
            gtids: GtidReader::new(preceding.flavor()),
            outstanding: selection.wanted.subtract(preceding),
            position: preceding.in_domains_of(preceding).position(),
            checksum: 0,
            is_selected: false,
            found: Examination { transactions: Vec::new(), missing: selection.within(preceding) },
            selection,
        }
    }

    /// Handles an event, or the first piece of a large one, and returns whether further events are needed.
    fn push(&mut self, event: &[u8]) -> Result<bool, String> {
        if let Some(gtid) = self.gtids.read(event)? {
            return Ok(self.begin_transaction(gtid));
        }
        let effect = match event[4] {
            kind if is_outside_transactions(kind) => {
                if kind == FORMAT_DESCRIPTION {
                    self.checksum = if event[event.len() - CHECKSUM - 1] == CRC32 { CHECKSUM } else { 0 };
                }
                self.is_selected = false;
                return Ok(!self.outstanding.is_empty());
            }
            _ if !self.is_selected => return Ok(true),
            kind if NEUTRAL_EVENTS.contains(&kind) => Effect::Nothing,
            QUERY => {
                let text = event.get(EVENT_HEADER..event.len() - self.checksum).and_then(query_statement);
                text.map_or(Effect::Data, |text| statement::effect(&String::from_utf8_lossy(text)))
            }
            _ => Effect::Data,
        };
        if let Some(transaction) = self.found.transactions.last_mut() {
            transaction.effect = transaction.effect.max(effect);
        }
        Ok(effect != Effect::Data)
    }

    fn begin_transaction(&mut self, gtid: GtidSet) -> bool {
        if self.outstanding.is_empty() || self.found.transactions.len() == TRANSACTIONS_MAX {
            return false;
        }
        let after = self.position.in_domains_of(&gtid);
        self.position = self.position.subtract(&after);
        self.position.merge(&gtid.in_domains_of(&gtid));
        self.is_selected = self.selection.includes(&gtid);
        if self.is_selected {
            self.outstanding = self.outstanding.subtract(&gtid);
            self.found.transactions.push(ExaminedTransaction { gtid, after, effect: Effect::Nothing });
        }
        true
    }

    /// Returns the result at the end of the last binlog.
    fn finish(mut self) -> Examination {
        self.found.missing.merge(&self.outstanding);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::server::Flavor;

    const ROWS: u8 = 23;

    fn event(kind: u8, server_id: u32, body: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, 0, kind][..], &server_id.to_le_bytes(), &[0; 10], body].concat()
    }

    fn gtid(domain: u32, server_id: u32, sequence: u64) -> Vec<u8> {
        event(MARIADB_GTID, server_id, &[&sequence.to_le_bytes()[..], &domain.to_le_bytes(), &[0]].concat())
    }

    fn query(text: &str) -> Vec<u8> {
        event(QUERY, 2, &[&[0; 14][..], text.as_bytes()].concat())
    }

    /// Returns each transaction as `AFTER>GTID EFFECT`, and the missing ones.
    fn examine(sets: [&str; 3], events: &[Vec<u8>]) -> (Vec<String>, String) {
        let [wanted, shared, preceding] = sets.map(|text| GtidSet::parse(Flavor::MariaDb, text).unwrap());
        let mut examiner = Examiner::new(ExportSelection { wanted, shared }, &preceding);
        let is_at_end = events.iter().all(|event| examiner.push(event).unwrap());
        let found = if is_at_end { examiner.finish() } else { examiner.found };
        let describe = |it: &ExaminedTransaction| format!("{}>{} {:?}", it.after, it.gtid, it.effect);
        (found.transactions.iter().map(describe).collect(), found.missing.to_string())
    }

    #[test]
    fn the_examination_ends_with_the_first_transaction_that_changes_data() {
        let events = [
            [gtid(0, 1, 8), event(ROWS, 1, b"")],
            [gtid(0, 2, 9), query("FLUSH PRIVILEGES")],
            [gtid(7, 2, 1), query("CREATE USER u")],
            [gtid(0, 2, 10), event(ROWS, 2, b"")],
            [gtid(0, 2, 11), query("FLUSH PRIVILEGES")],
        ];
        let (found, missing) = examine(["0-2-11,7-2-1", "0-1-8", "0-1-7"], &events.concat());
        assert_eq!(found, ["0-1-8>0-2-9 Nothing", ">7-2-1 Accounts", "0-2-9>0-2-10 Data"]);
        assert_eq!(missing, "");
    }

    #[test]
    fn what_is_purged_unlogged_or_unknown_is_not_called_harmless() {
        let flush = [gtid(0, 2, 9), query("FLUSH TABLES")];
        assert_eq!(examine(["0-2-9", "", "0-2-8"], &flush).1, "0-2-8");
        assert_eq!(examine(["0-2-9,3-2-1", "", ""], &flush).1, "3-2-1");
        assert_eq!(examine(["0-2-9", "", ""], &[gtid(0, 2, 9), event(200, 2, b"")]).0, [">0-2-9 Data"]);
    }
}
