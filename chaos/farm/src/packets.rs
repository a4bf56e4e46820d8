//! Packets of the MySQL client protocol.

use std::fmt::Display;
use std::io::Write;

/// LONG_PASSWORD, CONNECT_WITH_DB, PROTOCOL_41, TRANSACTIONS, SECURE_CONNECTION, MULTI_STATEMENTS,
/// MULTI_RESULTS, PS_MULTI_RESULTS, PLUGIN_AUTH, CONNECT_ATTRS and DEPRECATE_EOF.
const CAPABILITIES: u32 = 0x011f_a209;
const STATUS_AUTOCOMMIT: u16 = 2;
const STATUS_MORE_RESULTS: u16 = 8;
const HEADER_LENGTH: usize = 4;
/// The first byte of the packet that ends a result set.
const END_OF_ROWS: u8 = 0xfe;
/// The fixed part of a column definition: a nullable utf8mb4 string.
const STRING_COLUMN: [u8; 13] = [0x0c, 0xff, 0, 0, 4, 0, 0, 0xfd, 0, 0, 0x1f, 0, 0];

pub const COM_QUIT: u8 = 1;
pub const COM_QUERY: u8 = 3;
/// The version of every server.
pub const VERSION: &str = "9.7.4";

/// A complete packet in a buffer.
pub struct Packet<'a> {
    pub sequence: u8,
    pub payload: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Removes the first packet from `bytes`, if it is complete.
    pub fn take(bytes: &mut &'a [u8]) -> Option<Packet<'a>> {
        let ([a, b, c, sequence], rest) = bytes.split_first_chunk::<HEADER_LENGTH>()?;
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes([*a, *b, *c, 0]) as usize)?;
        *bytes = rest;
        Some(Packet { sequence: *sequence, payload })
    }

    /// Returns whether the packet ends the last result set of a response.
    pub fn ends_results(&self) -> bool {
        matches!(self.payload, [END_OF_ROWS, _, _, status, ..] if u16::from(*status) & STATUS_MORE_RESULTS == 0)
    }
}

/// The packets to be sent on a connection.
#[derive(Default)]
pub struct Output {
    pub bytes: Vec<u8>,
    /// The sequence number of the next packet.
    pub sequence: u8,
    /// Whether another result follows the one that is being written.
    pub more_results: bool,
}

impl Output {
    /// Appends a packet whose payload is written by `fill`.
    pub fn packet(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend([0, 0, 0, self.sequence]);
        self.sequence = self.sequence.wrapping_add(1);
        fill(&mut self.bytes);
        let length = (self.bytes.len() - start - HEADER_LENGTH) as u32;
        self.bytes[start..start + 3].copy_from_slice(&length.to_le_bytes()[..3]);
    }

    /// Appends the server's first packet.
    pub fn greeting(&mut self, connection_id: u32) {
        self.sequence = 0;
        self.packet(|to| {
            to.push(10);
            to.extend(VERSION.bytes().chain([0]));
            to.extend(connection_id.to_le_bytes());
            to.extend(b"scramble\0");
            to.extend((CAPABILITIES as u16).to_le_bytes());
            to.push(0xff);
            to.extend(STATUS_AUTOCOMMIT.to_le_bytes());
            to.extend(((CAPABILITIES >> 16) as u16).to_le_bytes());
            to.push(21);
            to.extend([0; 10]);
            to.extend(b"-is-constant\0caching_sha2_password\0");
        });
    }

    /// Appends the response to a login whose password is in the server's cache.
    pub fn login_accepted(&mut self) {
        self.packet(|to| to.extend([1, 3]));
        self.ok();
    }

    pub fn ok(&mut self) {
        self.status(0);
    }

    pub fn error(&mut self, code: u16, message: &str) {
        self.packet(|to| {
            to.push(0xff);
            to.extend(code.to_le_bytes());
            to.extend(b"#HY000");
            to.extend(message.as_bytes());
        });
    }

    /// Appends a result set with one row for each of `items`, whose cells are written by `fill`.
    pub fn result<T>(
        &mut self,
        columns: &[&str],
        items: impl IntoIterator<Item = T>,
        mut fill: impl FnMut(&mut Row<'_>, T),
    ) {
        self.packet(|to| to.push(columns.len() as u8));
        for name in columns {
            self.packet(|to| {
                to.extend(b"\x03def\0\0\0");
                to.push(name.len() as u8);
                to.extend(name.as_bytes());
                to.push(0);
                to.extend(STRING_COLUMN);
            });
        }
        for item in items {
            self.packet(|to| fill(&mut Row(to), item));
        }
        self.status(END_OF_ROWS);
    }

    /// Appends a result set with one row.
    pub fn row(&mut self, columns: &[&str], cells: &[&dyn Display]) {
        self.result(columns, [cells], |row, cells| row.values(cells));
    }

    /// Appends a result set without rows.
    pub fn no_rows(&mut self) {
        self.result(&["id"], None, |_, ()| ());
    }

    fn status(&mut self, first_byte: u8) {
        let status = STATUS_AUTOCOMMIT | if self.more_results { STATUS_MORE_RESULTS } else { 0 };
        self.packet(|to| {
            to.extend([first_byte, 0, 0]);
            to.extend(status.to_le_bytes());
            to.extend([0, 0]);
        });
    }
}

/// A row that is being written.
pub struct Row<'a>(&'a mut Vec<u8>);

impl Row<'_> {
    /// Appends a cell of less than 64 KiB.
    pub fn value(&mut self, value: impl Display) {
        let start = self.0.len();
        self.0.push(0);
        let _ = write!(self.0, "{value}");
        match self.0.len() - start - 1 {
            length @ 0..=250 => self.0[start] = length as u8,
            length => drop(self.0.splice(start..=start, [0xfc, length as u8, (length >> 8) as u8])),
        }
    }

    pub fn values(&mut self, values: &[&dyn Display]) {
        values.iter().for_each(|value| self.value(value));
    }

    pub fn null(&mut self) {
        self.0.push(0xfb);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_taken_only_when_it_is_complete() {
        let mut output = Output::default();
        output.ok();
        assert!(Packet::take(&mut &output.bytes[..output.bytes.len() - 1]).is_none());
        let mut bytes = &output.bytes[..];
        assert_eq!(Packet::take(&mut bytes).unwrap().payload.len(), 7);
        assert!(bytes.is_empty());
    }

    #[test]
    fn a_long_cell_gets_a_longer_length_prefix() {
        let mut bytes = Vec::new();
        Row(&mut bytes).values(&[&"ab", &"x".repeat(300)]);
        assert_eq!(bytes[..7], [2, b'a', b'b', 0xfc, 44, 1, b'x']);
        assert_eq!(bytes.len(), 306);
    }
}
