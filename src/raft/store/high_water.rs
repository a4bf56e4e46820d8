//! The high-water mark: the last log id and vote that were synced, stored outside the database.
//!
//! sled treats damage at the end of its file as a torn write and silently discards it, so the node could
//! forget a vote or an acknowledged entry. The high-water mark is written after each sync (without a sync of
//! its own), so it is never ahead of the durable data. A database that is behind it has lost data.

use std::io;

use super::backend::{MarkFile, damaged};
use crate::types::{LogId, Vote};

const MAGIC: u32 = 0x5152_4d31;
const COPY_BYTES: usize = 64;

/// Size of the file, which has two copies.
pub const BYTES: usize = COPY_BYTES * 2;

/// Newest log id and vote known to be durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HighWater {
    /// (term, index) of the last log entry.
    pub last: Option<(u64, u64)>,
    /// (term, node, committed) of the vote.
    pub vote: Option<(u64, u64, bool)>,
}

impl HighWater {
    /// Returns the fields of a log id that the high-water mark stores.
    pub(crate) fn log_fields(id: &LogId) -> (u64, u64) {
        (id.committed_leader_id().term, id.index())
    }

    /// Returns the fields of a vote that the high-water mark stores.
    pub(crate) fn vote_fields(vote: &Vote) -> (u64, u64, bool) {
        (vote.leader_id.term, vote.leader_id.voted_for, vote.committed)
    }

    fn encode(&self, sequence: u64) -> [u8; COPY_BYTES] {
        let (last_term, last_next) = self.last.map_or((0, 0), |(term, index)| (term, index + 1));
        let (vote_term, vote_node, committed) = self.vote.unwrap_or_default();
        let flags = u64::from(self.vote.is_some()) | u64::from(committed) << 1;
        let mut copy = [0; COPY_BYTES];
        copy[..4].copy_from_slice(&MAGIC.to_le_bytes());
        for (position, word) in
            [sequence, last_term, last_next, vote_term, vote_node, flags].into_iter().enumerate()
        {
            copy[8 + position * 8..16 + position * 8].copy_from_slice(&word.to_le_bytes());
        }
        let sum = crc32fast::hash(&copy[..COPY_BYTES - 4]);
        copy[COPY_BYTES - 4..].copy_from_slice(&sum.to_le_bytes());
        copy
    }

    fn decode(copy: &[u8]) -> Option<(u64, HighWater)> {
        let copy: &[u8; COPY_BYTES] = copy.try_into().ok()?;
        let (content, sum) = copy.split_last_chunk::<4>()?;
        if u32::from_le_bytes(*sum) != crc32fast::hash(content) || copy[..4] != MAGIC.to_le_bytes() {
            return None;
        }
        let word = |position: usize| {
            let bytes = copy[8 + position * 8..16 + position * 8].try_into().unwrap_or_default();
            u64::from_le_bytes(bytes)
        };
        let last = word(2).checked_sub(1).map(|index| (word(1), index));
        let vote = (word(5) & 1 == 1).then_some((word(3), word(4), word(5) & 2 == 2));
        Some((word(0), HighWater { last, vote }))
    }
}

/// The file of the high-water mark. Its two copies are written alternately, so a torn write leaves the older
/// value intact.
pub struct HighWaterFile {
    copies: Box<dyn MarkFile>,
    sequence: u64,
    mark: HighWater,
}

/// Returns the file content for a database that has no vote and no entries yet.
pub fn blank() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    for sequence in [1, 2] {
        let offset = copy_offset(sequence);
        bytes[offset..offset + COPY_BYTES].copy_from_slice(&HighWater::default().encode(sequence as u64));
    }
    bytes
}

fn copy_offset(sequence: usize) -> usize {
    sequence % 2 * COPY_BYTES
}

impl HighWaterFile {
    /// Reads the newest intact copy. Fails with `InvalidData` if neither copy is intact.
    pub fn open(copies: Box<dyn MarkFile>) -> io::Result<Self> {
        let bytes = copies.read()?;
        let newest =
            bytes.chunks(COPY_BYTES).filter_map(HighWater::decode).max_by_key(|(sequence, _)| *sequence);
        let (sequence, mark) =
            newest.ok_or_else(|| damaged("the high-water mark file has no intact copy"))?;
        Ok(HighWaterFile { copies, sequence, mark })
    }

    pub fn get(&self) -> HighWater {
        self.mark
    }

    /// Writes a new value. It becomes durable when the kernel writes it back, or with [`HighWaterFile::sync`].
    pub fn set(&mut self, mark: HighWater) -> io::Result<()> {
        self.sequence += 1;
        self.copies.write_at(&mark.encode(self.sequence), copy_offset(self.sequence as usize) as u64)?;
        self.mark = mark;
        Ok(())
    }

    /// Makes the newest value durable.
    pub fn sync(&self) -> io::Result<()> {
        self.copies.sync()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, OpenOptions};
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_torn_copy_leaves_the_older_value() {
        let folder = tempfile::tempdir().expect("tempdir");
        let open = || -> File {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(false);
            options.open(folder.path().join("mark")).expect("open")
        };
        open().write_all_at(&blank(), 0).expect("write");
        let read = || HighWaterFile::open(Box::new(open()));
        let mut file = read().expect("blank");
        assert_eq!(file.get(), HighWater::default());
        let older = HighWater { last: Some((3, 7)), vote: Some((4, 2, false)) };
        let newer = HighWater { last: Some((4, 0)), vote: Some((4, 2, true)) };
        file.set(older).expect("set");
        file.set(newer).expect("set");
        assert_eq!(read().expect("open").get(), newer);

        let torn = copy_offset(file.sequence as usize) as u64 + 20;
        open().write_all_at(&[0xff; 4], torn).expect("tear");
        assert_eq!(read().expect("open").get(), older);

        open().write_all_at(&[0xff; BYTES], 0).expect("tear both");
        assert_eq!(read().err().map(|e| e.kind()), Some(io::ErrorKind::InvalidData));
    }
}
