//! Follows a server's response while it is passed on, to find its end and its status.
//!
//! Rows and column definitions are skipped by their headers, whatever their size. Only the short packets that
//! end a result are collected and parsed.

use mysql_common::{constants::StatusFlags, io::ParseBuf, packets::StmtPacket};

use super::{HEADER, Malformed, PAYLOAD_MAX, header, put_packet};

/// The longest packet that is collected. An OK packet may carry a large GTID set.
const COLLECTED_MAX: usize = 1 << 20;
const OK: u8 = 0;
const LOCAL_INFILE: u8 = 0xfb;
const EOF: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// The capabilities of the client that determine the format of responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Format {
    /// `CLIENT_DEPRECATE_EOF`: results end with an OK packet, and no packet follows the column definitions.
    pub deprecates_eof: bool,
    /// `CLIENT_SESSION_TRACK`.
    pub tracks_session: bool,
}

/// The kind of response that a command gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// OK packets and result sets, as many as the status announces.
    Results,
    /// The response to `COM_STMT_PREPARE`. The client is given this statement id, or the server's if it is 0.
    Prepared(u32),
    /// Packets up to an EOF packet.
    Rows,
    /// A single packet that holds a string.
    Text,
    /// No response.
    Nothing,
}

/// The information that the proxy extracts from a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The last status. An error packet has none.
    pub status: Option<StatusFlags>,
    /// The text of the error that ended the response.
    pub error: Option<String>,
    pub error_code: Option<u16>,
    pub warnings: u16,
    /// The affected rows, if the last result was not a result set.
    pub affected_rows: Option<u64>,
    /// The number of rows in the last result set, if there was one.
    pub rows: Option<u64>,
    pub has_insert_id: bool,
    /// The number of results for which the server's state tracker reported a change.
    pub changes: u32,
    /// The last result ended with an OK packet.
    pub ends_with_ok: bool,
    /// The server's id of the prepared statement, and its number of parameters.
    pub prepared: Option<(u32, u16)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Result,
    Prepared(u32),
    /// This many column definitions are left, and rows follow.
    Columns(u64),
    ColumnsEof,
    Rows,
    /// This many packets are left in the response.
    Last(u32),
    Complete,
}

/// A response in progress.
#[derive(Debug)]
pub struct Response {
    format: Format,
    stage: Stage,
    /// The bytes of the current packet that have not been passed on yet.
    remaining: usize,
    /// The next packet continues the current one.
    is_continued: bool,
    has_begun: bool,
    wants_file: bool,
    /// The result holds output parameters. An OK packet follows, although MySQL's EOF packet does not announce it.
    has_parameters: bool,
    /// The sequence number before that of the client's next packet.
    pub(super) sequence: u8,
    /// The client has asked for a cursor, or reads from one.
    pub(super) may_have_cursor: bool,
    pub summary: Summary,
}

impl Response {
    pub fn new(shape: Shape, format: Format) -> Self {
        let stage = match shape {
            Shape::Results => Stage::Result,
            Shape::Prepared(id) => Stage::Prepared(id),
            Shape::Rows => Stage::Rows,
            Shape::Text => Stage::Last(1),
            Shape::Nothing => Stage::Complete,
        };
        let summary = Summary::default();
        Self {
            format,
            stage,
            remaining: 0,
            is_continued: false,
            has_begun: false,
            wants_file: false,
            has_parameters: false,
            sequence: 0,
            may_have_cursor: false,
            summary,
        }
    }

    pub fn is_complete(&self) -> bool {
        self.stage == Stage::Complete && self.remaining == 0 && !self.is_continued
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Returns whether the server has asked for the file of `LOAD DATA LOCAL` since the last call.
    pub fn take_file_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_file)
    }

    /// Appends to `out` what the client is to receive, and returns how much of `input` was used. The rest
    /// must be passed again.
    pub fn scan(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
        let (mut at, mut copied) = (0, 0);
        loop {
            let skipped = self.remaining.min(input.len() - at);
            at += skipped;
            self.remaining -= skipped;
            let Some((length, sequence)) = header(&input[at..]).filter(|_| !self.is_complete()) else {
                break;
            };
            let payload = &input[at + HEADER..];
            if !self.is_continued {
                let Some(&first) = payload.first().filter(|_| length > 0) else {
                    match length {
                        0 => return Err(Malformed("an empty packet")),
                        _ => break,
                    }
                };
                if self.must_collect(first, length) {
                    if length > COLLECTED_MAX {
                        return Err(Malformed("a status packet of more than 1 MiB"));
                    }
                    let Some(payload) = payload.get(..length) else { break };
                    if first == LOCAL_INFILE {
                        self.sequence = sequence;
                    }
                    if let Some(edited) = self.on_collected(payload)? {
                        out.extend_from_slice(&input[copied..at]);
                        put_packet(out, sequence, &[&edited]);
                        copied = at + HEADER + length;
                    }
                } else {
                    self.on_skipped();
                }
            }
            (self.remaining, self.is_continued, self.has_begun) =
                (HEADER + length, length == PAYLOAD_MAX, true);
        }
        out.extend_from_slice(&input[copied..at]);
        Ok(at)
    }

    /// Returns whether this status is that of a cursor with more rows. The cursor of a procedure also sets the flag,
    /// in the results that the procedure returns.
    pub(super) fn is_open_cursor(&self, status: StatusFlags) -> bool {
        self.may_have_cursor
            && status.contains(StatusFlags::SERVER_STATUS_CURSOR_EXISTS)
            && !status.intersects(
                StatusFlags::SERVER_MORE_RESULTS_EXISTS | StatusFlags::SERVER_STATUS_LAST_ROW_SENT,
            )
    }

    fn must_collect(&self, first: u8, length: usize) -> bool {
        match self.stage {
            // A row that starts like an EOF packet has a value of at least 16 MiB.
            Stage::Rows => first == ERROR || first == EOF && length < PAYLOAD_MAX,
            Stage::Columns(_) | Stage::Last(_) => first == ERROR,
            _ => true,
        }
    }

    fn on_skipped(&mut self) {
        self.stage = match self.stage {
            Stage::Columns(1) if self.format.deprecates_eof => Stage::Rows,
            Stage::Columns(1) => Stage::ColumnsEof,
            Stage::Columns(left) => Stage::Columns(left - 1),
            Stage::Last(1) => Stage::Complete,
            Stage::Last(left) => Stage::Last(left - 1),
            other => {
                *self.summary.rows.get_or_insert(0) += 1;
                other
            }
        };
    }

    /// Parses a packet. Returns the payload for the client if it differs.
    fn on_collected(&mut self, payload: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        match (self.stage, payload[0]) {
            (_, ERROR) => {
                self.summary.error_code = ParseBuf(&payload[1..]).checked_eat_u16_le();
                (self.summary.error, self.summary.status) = (Some(error_text(payload)), None);
                self.stage = Stage::Complete;
            }
            (Stage::Prepared(client_id), _) => return self.on_prepared(payload, client_id).map(Some),
            (Stage::Result, OK) => self.on_ok(payload)?,
            (Stage::Result | Stage::Rows, EOF) if self.format.deprecates_eof => self.on_ok(payload)?,
            (Stage::Result | Stage::Rows, EOF) => {
                let (warnings, status) = parse_eof(payload)?;
                self.end_result(status, warnings);
            }
            (Stage::ColumnsEof, EOF) => match parse_eof(payload)? {
                (warnings, status) if self.is_open_cursor(status) => self.end_result(status, warnings),
                (_, status) => {
                    self.has_parameters = status.contains(StatusFlags::SERVER_PS_OUT_PARAMS);
                    self.stage = Stage::Rows;
                }
            },
            (Stage::Result, LOCAL_INFILE) => self.wants_file = true,
            (Stage::Result, _) => {
                let columns = ParseBuf(payload).checked_eat_lenenc_int().filter(|columns| *columns > 0);
                self.stage = Stage::Columns(columns.ok_or(Malformed("a result without columns"))?);
                (self.summary.rows, self.summary.affected_rows) = (Some(0), None);
            }
            _ => return Err(Malformed("column definitions without an EOF packet")),
        }
        Ok(None)
    }

    fn on_prepared(&mut self, payload: &[u8], client_id: u32) -> Result<Vec<u8>, Malformed> {
        let prepared: StmtPacket =
            ParseBuf(payload).parse(()).map_err(|_| Malformed("a response to COM_STMT_PREPARE"))?;
        let packets = |count: u16| u32::from(count) + u32::from(count > 0 && !self.format.deprecates_eof);
        self.stage = match packets(prepared.num_params()) + packets(prepared.num_columns()) {
            0 => Stage::Complete,
            left => Stage::Last(left),
        };
        self.summary.prepared = Some((prepared.statement_id(), prepared.num_params()));
        self.summary.warnings = prepared.warning_count();
        let client_id = if client_id == 0 { prepared.statement_id() } else { client_id };
        Ok([&payload[..1], &client_id.to_le_bytes(), &payload[5..]].concat())
    }

    fn on_ok(&mut self, payload: &[u8]) -> Result<(), Malformed> {
        let ok = OkPacket::parse(payload).ok_or(Malformed("an OK packet"))?;
        if payload[0] == OK {
            self.summary.affected_rows = Some(ok.affected_rows);
            self.summary.has_insert_id |= ok.insert_id != 0;
        }
        self.end_result(ok.status, ok.warnings);
        self.summary.ends_with_ok = self.stage == Stage::Complete;
        Ok(())
    }

    fn end_result(&mut self, status: StatusFlags, warnings: u16) {
        let reports_change = status.contains(StatusFlags::SERVER_SESSION_STATE_CHANGED);
        (self.summary.status, self.summary.warnings) = (Some(status), warnings);
        self.summary.changes = self.summary.changes.saturating_add(reports_change.into());
        let has_more = std::mem::take(&mut self.has_parameters)
            || status.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
        self.stage = if has_more { Stage::Result } else { Stage::Complete };
    }
}

fn parse_eof(payload: &[u8]) -> Result<(u16, StatusFlags), Malformed> {
    let [_, low, high, status_low, status_high, ..] = *payload else {
        return Err(Malformed("an EOF packet"));
    };
    let status = StatusFlags::from_bits_retain(u16::from_le_bytes([status_low, status_high]));
    Ok((u16::from_le_bytes([low, high]), status))
}

/// Returns the code and the start of the message of an error packet.
pub fn error_text(payload: &[u8]) -> String {
    let [_, low, high, text @ ..] = payload else { return "an error without a code".to_owned() };
    let text = text.strip_prefix(b"#").and_then(|text| text.get(5..)).unwrap_or(text);
    let text = String::from_utf8_lossy(&text[..text.len().min(200)]);
    format!("error {}: {text}", u16::from_le_bytes([*low, *high]))
}

/// The start of an OK packet.
pub struct OkPacket {
    affected_rows: u64,
    insert_id: u64,
    pub status: StatusFlags,
    warnings: u16,
    /// Always `None`: the client gets the packet unchanged.
    pub for_client: Option<Vec<u8>>,
}

impl OkPacket {
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let mut rest = ParseBuf(payload.get(1..)?);
        let (affected_rows, insert_id) = (rest.checked_eat_lenenc_int()?, rest.checked_eat_lenenc_int()?);
        let status = StatusFlags::from_bits_retain(rest.checked_eat_u16_le()?);
        Some(Self {
            affected_rows,
            insert_id,
            status,
            warnings: rest.checked_eat_u16_le()?,
            for_client: None,
        })
    }
}
