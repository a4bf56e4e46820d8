//! The frames of the compressed protocol. The proxy uses them only towards clients.

use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BytesMut};
use flate2::{Compression, bufread::ZlibDecoder, write::ZlibEncoder};

use super::{HEADER, Malformed, header, put_header};

const FRAME_HEADER: usize = HEADER + 3;
/// The most that is put into one frame.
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
    /// What has been sent of the current packet's length.
    length: Vec<u8>,
    /// The bytes that are left of the current packet's payload.
    remaining: usize,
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

    /// Appends the frames that carry `plain`.
    pub fn encode(&mut self, plain: &mut [u8], out: &mut Vec<u8>) {
        for part in plain.chunks_mut(FRAME_MAX) {
            self.renumber(part);
            let part = &*part;
            let compressed = compress(part);
            let (content, original) =
                compressed.as_deref().map_or((part, 0), |content| (content, part.len()));
            put_header(out, content.len(), self.next_sequence);
            out.extend_from_slice(&original.to_le_bytes()[..3]);
            out.extend_from_slice(content);
            self.next_sequence = self.next_sequence.wrapping_add(1);
        }
    }

    /// Numbers the packets of a frame. A server continues from the frame's number after each flush, and some drivers
    /// rely on that between two results.
    fn renumber(&mut self, frame: &mut [u8]) {
        let is_at_packet = self.remaining == 0 && self.length.is_empty();
        if is_at_packet && header(frame).is_some_and(|(length, _)| HEADER + length <= frame.len()) {
            self.next_packet = self.next_sequence;
        }
        let mut at = self.remaining;
        while let Some(byte) = frame.get_mut(at) {
            at += 1;
            if self.length.len() < 3 {
                self.length.push(*byte);
                continue;
            }
            (*byte, self.next_packet) = (self.next_packet, self.next_packet.wrapping_add(1));
            at += (&self.length[..]).get_uint_le(3) as usize;
            self.length.clear();
        }
        self.remaining = at - frame.len();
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
        let (mut plain, mut encoded) = (b"abc".repeat(FRAME_MAX / 3 + 9), Vec::new());
        Frames::default().encode(&mut plain, &mut encoded);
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
