//! The frames of the compressed protocol. The proxy uses them only towards clients.

use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BytesMut};
use flate2::{Compression, bufread::ZlibDecoder, write::ZlibEncoder};

use super::{HEADER, Malformed, PAYLOAD_MAX, header, put_header};

const FRAME_HEADER: usize = HEADER + 3;
/// A frame takes no further packet once it has this size.
const FRAME_MAX: usize = 64 << 10;
/// Less than this is sent as it is, because it fits into one network packet anyway.
const COMPRESSED_MIN: usize = 1 << 10;

#[derive(Debug, Default)]
pub struct Frames {
    /// Bytes that were received and not decoded yet.
    pub received: BytesMut,
    last_received: u8,
    next_sequence: u8,
    /// The sequence number of the next packet inside the frames.
    next_packet: u8,
    /// The start of a packet that cannot be sent yet.
    unsent: BytesMut,
}

impl Frames {
    /// Numbers the next frames as the response to a new command.
    pub fn begin_response(&mut self) {
        self.next_sequence = self.last_received.wrapping_add(1);
        self.next_packet = self.next_sequence;
    }

    /// Appends the content of the next frame, which is below 16 MiB. Returns the frame's size, if it has arrived.
    pub fn decode(&mut self, out: &mut BytesMut) -> Result<Option<usize>, Malformed> {
        let Some((length, sequence)) = header(&self.received) else { return Ok(None) };
        let Some(content) = self.received.get(FRAME_HEADER..FRAME_HEADER + length) else { return Ok(None) };
        let expected = (&self.received[HEADER..]).get_uint_le(3);
        if expected == 0 {
            out.extend_from_slice(content);
        } else {
            let mut plain = Vec::new();
            match ZlibDecoder::new(content).take(expected + 1).read_to_end(&mut plain) {
                Ok(length) if length as u64 <= expected => out.extend_from_slice(&plain),
                _ => return Err(Malformed("a compressed packet")),
            }
        }
        self.last_received = sequence;
        // A command that the client sends ahead starts at 0, and does not interrupt the current response.
        if sequence != 0 || self.next_sequence == 0 {
            self.begin_response();
        }
        self.received.advance(FRAME_HEADER + length);
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        Ok(Some(FRAME_HEADER + length))
    }

    /// Appends frames with the packets that are complete. Some drivers cannot read a packet from more than two.
    pub fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        self.unsent.extend_from_slice(plain);
        while let Some(packets) = self.take_packets() {
            for part in packets.chunks(PAYLOAD_MAX) {
                let compressed = compress(part);
                let (content, original) =
                    compressed.as_deref().map_or((part, 0), |content| (content, part.len()));
                put_header(out, content.len(), self.next_sequence);
                out.extend_from_slice(&original.to_le_bytes()[..3]);
                out.extend_from_slice(content);
                self.next_sequence = self.next_sequence.wrapping_add(1);
            }
        }
        if self.unsent.is_empty() {
            self.unsent = BytesMut::new();
        }
    }

    /// Takes and numbers the packets of the next frame. A server continues from the frame's number after each flush,
    /// and some drivers rely on that between two results.
    fn take_packets(&mut self) -> Option<BytesMut> {
        let mut end = 0;
        while let Some((length, _)) = header(&self.unsent[end..])
            && end < FRAME_MAX
            && end + HEADER + length <= self.unsent.len()
        {
            if end == 0 && length < FRAME_MAX {
                self.next_packet = self.next_sequence;
            }
            (self.unsent[end + 3], self.next_packet) = (self.next_packet, self.next_packet.wrapping_add(1));
            end += HEADER + length;
        }
        (end > 0).then(|| self.unsent.split_to(end))
    }
}

fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    let mut encoder =
        (plain.len() >= COMPRESSED_MIN).then(|| ZlibEncoder::new(Vec::new(), Compression::fast()))?;
    encoder.write_all(plain).ok()?;
    encoder.finish().ok().filter(|compressed| compressed.len() < plain.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> Result<BytesMut, Malformed> {
        let (mut frames, mut plain) = (Frames::default(), BytesMut::new());
        for piece in bytes.chunks(5) {
            frames.received.extend_from_slice(piece);
            while frames.decode(&mut plain)?.is_some() {}
        }
        Ok(plain)
    }

    #[test]
    fn frames_are_decoded_in_pieces_and_corrupt_ones_do_not_grow() {
        let (mut frames, mut plain, mut encoded) = (Frames::default(), Vec::new(), Vec::new());
        crate::protocol::put_packet(&mut plain, 0, &[&b"abc".repeat(FRAME_MAX / 2)]);
        plain.chunks(999).for_each(|piece| frames.encode(piece, &mut encoded));
        assert_eq!(frames.next_sequence, 1, "a packet stays in one frame");
        assert!(encoded.len() < plain.len() / 10);
        assert_eq!(decode(&encoded).unwrap(), plain);
        for at in 0..encoded.len() {
            let mut corrupt = encoded.clone();
            corrupt[at] ^= 0x55;
            assert!(decode(&corrupt).unwrap_or_default().len() <= plain.len());
        }
        encoded[HEADER..FRAME_HEADER].copy_from_slice(&[9, 0, 0]);
        assert!(decode(&encoded).is_err());
    }
}
