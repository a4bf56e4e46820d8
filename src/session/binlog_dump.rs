//! Receives a server's binlog events byte for byte. The driver is bypassed, because it limits the size of
//! events and of the whole response, and unpacks compressed transactions.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::time::timeout;

use super::{Session, SessionError, guard::FULL, transport::Transport};
use quorate_model::server::Flavor;

const COM_BINLOG_DUMP: u8 = 0x12;
/// The flag that ends the dump at the end of the last binlog.
const NON_BLOCKING: u8 = 1;
/// The flag with which MariaDB also sends the statements that caused row events.
const SEND_ANNOTATIONS: u8 = 2;
const PACKET_HEADER: usize = 4;

/// Declares that the reader understands checksums and MariaDB's GTID events.
const READER_CAPABILITIES: &str =
    "SET @master_binlog_checksum='NONE', @source_binlog_checksum='NONE', @mariadb_slave_capability=4";

/// A piece of a binlog event. An event of 16 MiB or more has several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventPiece {
    First(Bytes),
    Continuation(Bytes),
}

/// A running binlog dump.
pub struct BinlogDump {
    transport: Transport,
    packets: PacketReader,
    /// How long the server may stay silent.
    patience: Duration,
}

impl BinlogDump {
    /// The position of a binlog's first event.
    pub const FIRST_EVENT: u32 = 4;

    /// Requests all events from `position` in `file` to the end of the last binlog.
    pub async fn start(
        session: &mut Session,
        (file, position): (&str, u32),
        patience: Duration,
    ) -> Result<Self, SessionError> {
        session.run(READER_CAPABILITIES, patience).await?;
        let flags = match session.flavor() {
            Flavor::MySql => NON_BLOCKING,
            Flavor::MariaDb => NON_BLOCKING | SEND_ANNOTATIONS,
        };
        // With `server_id` 0 the reader is no replica, and cannot displace one.
        let server_id = 0_u32.to_le_bytes();
        let command =
            [&[COM_BINLOG_DUMP][..], &position.to_le_bytes(), &[flags, 0], &server_id, file.as_bytes()]
                .concat();
        let [a, b, c, _] = (command.len() as u32).to_le_bytes();
        let mut transport = session.take_transport()?;
        transport.send(&[&[a, b, c, 0][..], &command].concat()).await?;
        Ok(Self { transport, packets: PacketReader::default(), patience })
    }

    /// Returns the next piece of an event, or `None` at the end of the last binlog.
    pub async fn next(&mut self) -> Result<Option<EventPiece>, SessionError> {
        loop {
            match self.packets.take()? {
                Packet::Event(piece) => return Ok(Some(piece)),
                Packet::End => return Ok(None),
                Packet::Incomplete => {}
            }
            let received = self.transport.receive(|bytes| {
                self.packets.buffer.extend_from_slice(bytes);
                Ok(())
            });
            let silent = SessionError::Silent { awaited: "binlog", after: self.patience };
            timeout(self.patience, received).await.map_err(|_| silent)??;
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Packet {
    Event(EventPiece),
    End,
    Incomplete,
}

/// Splits the bytes of a dump into packets.
#[derive(Default)]
struct PacketReader {
    buffer: BytesMut,
    /// Whether the last packet announced a continuation.
    is_continued: bool,
}

impl PacketReader {
    fn take(&mut self) -> Result<Packet, SessionError> {
        let [a, b, c, _, ..] = self.buffer[..] else { return Ok(Packet::Incomplete) };
        let length = u32::from_le_bytes([a, b, c, 0]) as usize;
        if self.buffer.len() < PACKET_HEADER + length {
            return Ok(Packet::Incomplete);
        }
        self.buffer.advance(PACKET_HEADER);
        let payload = self.buffer.split_to(length).freeze();
        if std::mem::replace(&mut self.is_continued, length == FULL) {
            return Ok(Packet::Event(EventPiece::Continuation(payload)));
        }
        match &payload[..] {
            [0x00, ..] => Ok(Packet::Event(EventPiece::First(payload.slice(1..)))),
            [0xfe, ..] => Ok(Packet::End),
            [0xff, low, high, b'#', rest @ ..] if rest.len() >= 5 => {
                let (state, message) = rest.split_at(5);
                let (state, message) = (String::from_utf8_lossy(state), String::from_utf8_lossy(message));
                Err(SessionError::from_server(u16::from_le_bytes([*low, *high]), &state, &message))
            }
            _ => Err(SessionError::from_violation("a malformed packet in a binlog dump".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(reader: &mut PacketReader, payload: &[u8]) {
        reader.buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        reader.buffer.extend_from_slice(payload);
    }

    #[test]
    fn a_continuation_is_never_taken_for_an_end_or_an_error() {
        let mut reader = PacketReader::default();
        feed(&mut reader, &vec![0; FULL]);
        feed(&mut reader, &[0xfe, 1]);
        feed(&mut reader, &[0xfe, 0, 0, 0, 0]);
        assert!(
            matches!(reader.take(), Ok(Packet::Event(EventPiece::First(piece))) if piece.len() == FULL - 1)
        );
        assert_eq!(reader.take(), Ok(Packet::Event(EventPiece::Continuation(vec![0xfe, 1].into()))));
        assert_eq!(reader.take(), Ok(Packet::End));
        assert_eq!(reader.take(), Ok(Packet::Incomplete));
    }

    #[test]
    fn an_error_packet_becomes_the_servers_error() {
        let mut reader = PacketReader::default();
        feed(&mut reader, b"\xff\xd4\x04#HY000Could not find first log file name");
        assert_eq!(reader.take().unwrap_err().code(), Some(1236));
    }
}
