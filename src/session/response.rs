//! Sends a probe and parses the response without the driver, which spends most of its time on column
//! definitions that never change. Only the text protocol is supported, within the limits of the
//! [guard](super::guard).

use std::{borrow::Cow, cell::RefCell, mem::take, sync::Arc};

use mysql_common::{
    constants::{CapabilityFlags, StatusFlags},
    io::ParseBuf,
    packets::{
        CommonOkPacket, ErrPacket, OkPacketDeserializer, OkPacketKind, OldEofPacket, ResultSetTerminator,
    },
};

use super::{
    BatchResult, ResultSet, SessionError,
    guard::{self, FULL, ROWS_MAX, too_many_rows},
    rows::{Values, normalize_name},
    transport::Transport,
};

const COM_QUERY: u8 = 3;
const OK: u8 = 0x00;
const NULL: u8 = 0xfb;
const LOCAL_INFILE: u8 = 0xfb;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// The limits of a thread's cache of column names: its entries, and the bytes of one entry's names.
const CACHED_MAX: usize = 128;
const CACHED_BYTES_MAX: usize = 4_096;

/// The names of a result set's columns.
struct Columns {
    /// The names as the server spells them, each after its length.
    spelled: Box<[u8]>,
    normalized: Arc<[String]>,
}

thread_local! {
    static KNOWN_COLUMNS: RefCell<Vec<Columns>> = const { RefCell::new(Vec::new()) };
}

/// Runs `;`-separated statements. After `Err`, the session must not be used again.
pub(super) async fn query(
    transport: &mut Transport,
    capabilities: CapabilityFlags,
    sql: &str,
) -> Result<BatchResult, SessionError> {
    if sql.len() + 1 >= FULL {
        return Err(SessionError::Protocol("the statement is longer than 16 MiB".to_owned()));
    }
    let [a, b, c, _] = (sql.len() as u32 + 1).to_le_bytes();
    transport.send(&[&[a, b, c, 0, COM_QUERY], sql.as_bytes()].concat()).await?;
    let mut parser = ResponseParser::new(capabilities);
    while !transport.receive(|bytes| parser.feed(bytes)).await? {}
    BatchResult::new(parser.sets, parser.error)
}

/// The packet that a parser expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Result,
    /// A column definition, and how many are left including this one.
    Column(u64),
    EndOfColumns,
    Row,
    Nothing,
}

/// Parses one response, in pieces of any size.
struct ResponseParser {
    capabilities: CapabilityFlags,
    expected: Expected,
    sequence: u8,
    received_bytes: u64,
    /// The start of a packet whose rest has not arrived.
    incomplete: Vec<u8>,
    /// How many more rows and result sets are accepted.
    room: usize,
    /// The current result set's column names, in the format of [`Columns::spelled`].
    spelled: Vec<u8>,
    column_count: usize,
    values: Values,
    sets: Vec<ResultSet>,
    error: Option<SessionError>,
}

fn malformed(what: &str) -> SessionError {
    SessionError::from_violation(format!("a malformed {what}"))
}

impl ResponseParser {
    fn new(capabilities: CapabilityFlags) -> Self {
        Self {
            capabilities,
            expected: Expected::Result,
            sequence: 1,
            received_bytes: 0,
            incomplete: Vec::new(),
            room: ROWS_MAX,
            spelled: Vec::new(),
            column_count: 0,
            values: Values::default(),
            sets: Vec::new(),
            error: None,
        }
    }

    /// Parses the next bytes, and returns whether the response is complete.
    fn feed(&mut self, bytes: &[u8]) -> Result<bool, SessionError> {
        self.received_bytes += bytes.len() as u64;
        guard::check_response_size(self.received_bytes).map_err(SessionError::from_violation)?;
        if self.incomplete.is_empty() {
            self.incomplete = self.packets(bytes)?.to_vec();
        } else {
            let mut joined = take(&mut self.incomplete);
            joined.extend_from_slice(bytes);
            let parsed = joined.len() - self.packets(&joined)?.len();
            joined.drain(..parsed);
            self.incomplete = joined;
        }
        Ok(self.expected == Expected::Nothing && self.incomplete.is_empty())
    }

    /// Parses the complete packets in `bytes`, and returns the rest.
    fn packets<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8], SessionError> {
        while let Some((&[a, b, c, sequence], after_header)) = bytes.split_first_chunk::<4>() {
            let length = u32::from_le_bytes([a, b, c, 0]) as usize;
            if length == FULL {
                return Err(SessionError::from_violation("a packet longer than 16 MiB".to_owned()));
            }
            let Some((payload, rest)) = after_header.split_at_checked(length) else { break };
            self.packet(sequence, payload)?;
            bytes = rest;
        }
        Ok(bytes)
    }

    fn packet(&mut self, sequence: u8, payload: &[u8]) -> Result<(), SessionError> {
        let violation = |what: &str| Err(SessionError::from_violation(what.to_owned()));
        let is_in_order = sequence == self.sequence;
        self.sequence = sequence.wrapping_add(1);
        let has_end_of_columns = !self.capabilities.contains(CapabilityFlags::CLIENT_DEPRECATE_EOF);
        match (self.expected, payload.first().copied()) {
            (_, None) => violation("an empty packet"),
            // A server that ends a session says why at any time, with any sequence number.
            (expected, Some(ERROR)) => {
                let error = self.server_error(payload)?;
                if error.keeps_session() && (!is_in_order || expected == Expected::Nothing) {
                    return Err(SessionError::Closed(error.to_string()));
                }
                (self.error, self.expected) = (Some(error), Expected::Nothing);
                Ok(())
            }
            (Expected::Nothing, _) => violation("a packet after the end of its response"),
            _ if !is_in_order => violation("a packet out of order"),
            (Expected::Result, Some(OK)) => self.end_result::<CommonOkPacket>(payload, ResultSet::default()),
            (Expected::Result, Some(LOCAL_INFILE)) => violation("a request for a local file"),
            (Expected::Result, _) => self.begin_result(payload),
            (Expected::Column(left), _) => {
                self.expected = match left {
                    1 if has_end_of_columns => Expected::EndOfColumns,
                    1 => Expected::Row,
                    _ => Expected::Column(left - 1),
                };
                self.column(payload).ok_or_else(|| malformed("column definition"))
            }
            (Expected::EndOfColumns, Some(END)) => {
                self.expected = Expected::Row;
                Ok(())
            }
            (Expected::EndOfColumns, _) => violation("more columns than it announced"),
            // A row could start with this byte only if it were longer than one packet.
            (Expected::Row, Some(END)) => {
                let set = ResultSet::with_columns(normalized_columns(&self.spelled), take(&mut self.values));
                match has_end_of_columns {
                    true => self.end_result::<OldEofPacket>(payload, set),
                    false => self.end_result::<ResultSetTerminator>(payload, set),
                }
            }
            (Expected::Row, _) => {
                self.take_room()?;
                add_row(&mut self.values, payload, self.column_count).ok_or_else(|| malformed("row"))
            }
        }
    }

    fn begin_result(&mut self, payload: &[u8]) -> Result<(), SessionError> {
        let count = ParseBuf(payload).checked_eat_lenenc_int().filter(|count| *count > 0);
        let count = count.ok_or_else(|| malformed("column count"))?;
        guard::check_column_count(count).map_err(SessionError::from_violation)?;
        (self.column_count, self.expected) = (count as usize, Expected::Column(count));
        self.spelled.clear();
        self.spelled.reserve(self.column_count * 24);
        Ok(())
    }

    /// Notes a column's name, which follows its catalog, schema, table and original table.
    fn column(&mut self, payload: &[u8]) -> Option<()> {
        let mut fields = ParseBuf(payload);
        for _ in 0..4 {
            fields.checked_eat_lenenc_str()?;
        }
        let with_length = fields.0;
        fields.checked_eat_lenenc_str()?;
        self.spelled.extend_from_slice(&with_length[..with_length.len() - fields.len()]);
        Some(())
    }

    fn end_result<Kind: OkPacketKind>(&mut self, payload: &[u8], set: ResultSet) -> Result<(), SessionError> {
        let end = ParseBuf(payload).parse::<OkPacketDeserializer<Kind>>(self.capabilities);
        let status = end.map_err(|_| malformed("end of a result"))?.into_inner().status_flags();
        self.take_room()?;
        self.sets.push(set);
        let has_more = status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
        self.expected = if has_more { Expected::Result } else { Expected::Nothing };
        Ok(())
    }

    fn server_error(&self, payload: &[u8]) -> Result<SessionError, SessionError> {
        match ParseBuf(payload).parse::<ErrPacket<'_>>(self.capabilities) {
            Ok(ErrPacket::Error(error)) => Ok(mysql_async::Error::from(error).into()),
            _ => Err(malformed("error packet")),
        }
    }

    fn take_room(&mut self) -> Result<(), SessionError> {
        self.room = self.room.checked_sub(1).ok_or_else(too_many_rows)?;
        Ok(())
    }
}

/// Parses a row that must have exactly `count` values.
fn add_row(values: &mut Values, payload: &[u8], count: usize) -> Option<()> {
    let mut fields = ParseBuf(payload);
    values.reserve(count.min(payload.len()), payload.len());
    for _ in 0..count {
        match *fields.0.first()? {
            first @ (NULL | 0) => {
                fields.skip(1);
                values.push((first != NULL).then_some(""));
            }
            ERROR => return None,
            _ => values.push(Some(&text(fields.checked_eat_lenenc_str()?))),
        }
    }
    fields.is_empty().then_some(())
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    // Validating first is much faster for the usual, valid text.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Returns the normalized column names. All servers of one version send the same, so they are shared.
fn normalized_columns(spelled: &[u8]) -> Arc<[String]> {
    KNOWN_COLUMNS.with_borrow_mut(|known| {
        if let Some(columns) = known.iter().find(|columns| *columns.spelled == *spelled) {
            return columns.normalized.clone();
        }
        let mut names = ParseBuf(spelled);
        let names = std::iter::from_fn(|| names.checked_eat_lenenc_str());
        let normalized: Arc<[String]> = names.map(|name| normalize_name(&text(name))).collect();
        if known.len() == CACHED_MAX {
            known.clear();
        }
        if spelled.len() <= CACHED_BYTES_MAX {
            known.push(Columns { spelled: spelled.into(), normalized: normalized.clone() });
        }
        normalized
    })
}

#[cfg(test)]
mod tests;
