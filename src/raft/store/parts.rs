//! Storage of an entry that is too large for one value: a header under the entry's key, followed by its
//! parts.
//!
//! An entry's key is its index (8 bytes), and the keys of its parts have 4 more bytes. The parts therefore
//! sort between their header and the next entry, and one batch writes them all. A part that no header refers
//! to was left by an interrupted removal. It is ignored, and removed when the database is opened.

use std::io;

use serde::{Deserialize, Serialize};

use super::backend::{Batch, Tree, damaged};
use super::{Store, record};

/// Size of one part, and of the largest entry that is stored as a single value.
const PART_BYTES: usize = record::CONTENT_BYTES_MAX;
/// First byte of a header. MessagePack never uses this byte, so a header cannot be mistaken for an entry.
const HEADER_TAG: u8 = 0xc1;

#[derive(Serialize, Deserialize)]
struct PartsHeader {
    parts: u32,
    bytes: u64,
    crc: u32,
}

/// Adds the encoded entry `content` at `index` to a batch, split into parts if necessary.
pub fn insert(batch: &mut Batch, index: u64, content: &[u8]) -> io::Result<()> {
    let key = index.to_be_bytes();
    if content.len() <= PART_BYTES {
        batch.insert(&key, record::seal(&key, content)?);
        return Ok(());
    }
    let mut parts = 0;
    for part in content.chunks(PART_BYTES) {
        let key = part_key(index, parts);
        batch.insert(&key, record::seal(&key, part)?);
        parts += 1;
    }
    let header = PartsHeader { parts, bytes: content.len() as u64, crc: crc32fast::hash(content) };
    let mut encoded = vec![HEADER_TAG];
    encoded.extend(rmp_serde::to_vec_named(&header).map_err(io::Error::other)?);
    batch.insert(&key, record::seal(&key, &encoded)?);
    Ok(())
}

/// Returns whether `key` is the key of an entry rather than of a part.
pub(crate) fn is_entry(key: &[u8]) -> bool {
    key.len() == size_of::<u64>()
}

/// Returns the log index of an entry's or a part's key.
pub fn index_of(key: &[u8]) -> io::Result<u64> {
    let index = key
        .first_chunk()
        .ok_or_else(|| damaged(format!("the log contains an invalid key of {} bytes", key.len())))?;
    Ok(u64::from_be_bytes(*index))
}

impl Store {
    /// Returns the encoded entry under `key`, reassembled from its parts if it has any.
    pub(super) fn entry_content(&self, key: &[u8], value: &[u8]) -> io::Result<Vec<u8>> {
        let content = record::unseal(key, value)?;
        let Some(header) = decode_header(key, content)? else { return Ok(content.to_vec()) };
        let index = index_of(key)?;
        let mut whole = Vec::new();
        for number in 0..header.parts {
            let key = part_key(index, number);
            let part = self.backend.get(Tree::Log, &key)?;
            let part =
                part.ok_or_else(|| damaged(format!("part {number} of log index {index} is missing")))?;
            whole.extend_from_slice(record::unseal(&key, &part)?);
        }
        if whole.len() as u64 != header.bytes || crc32fast::hash(&whole) != header.crc {
            return Err(damaged(format!(
                "the parts of log index {index} do not match their length or checksum"
            )));
        }
        Ok(whole)
    }

    /// Removes parts that no header refers to.
    pub(super) fn drop_stray_parts(&self) -> io::Result<()> {
        let mut counted = None;
        for pair in self.backend.all(Tree::Log) {
            let (key, value) = pair?;
            let index = index_of(&key)?;
            if is_entry(&key) {
                counted =
                    decode_header(&key, record::unseal(&key, &value)?)?.map(|header| (index, header.parts));
                continue;
            }
            let belongs_to =
                |(entry_index, parts): (u64, u32)| entry_index == index && *key < part_key(index, parts)[..];
            if !counted.is_some_and(belongs_to) {
                self.backend.remove(Tree::Log, &key)?;
            }
        }
        Ok(())
    }
}

fn decode_header(key: &[u8], content: &[u8]) -> io::Result<Option<PartsHeader>> {
    let Some((&HEADER_TAG, encoded)) = content.split_first() else { return Ok(None) };
    let header = rmp_serde::from_slice(encoded);
    header
        .map(Some)
        .map_err(|error| damaged(format!("the header at log key {key:02x?} cannot be decoded ({error})")))
}

fn part_key(index: u64, number: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::EntryPayload;
    use openraft::entry::RaftEntry;
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

    use super::*;
    use crate::store::log::LogStore;
    use crate::store::sync::SyncedByFlush;
    use crate::types::{Entry, LogId, Proposal};

    fn open(folder: &std::path::Path) -> Arc<Store> {
        Store::open(folder, Arc::new(SyncedByFlush), Box::new(())).expect("open").0
    }

    fn entry(index: u64, bytes: usize) -> Entry {
        let content: Vec<u8> = (0..bytes).map(|at| (at as u64 * 31 + index) as u8).collect();
        Entry::new(LogId::new_term_index(1, index), EntryPayload::Normal(Proposal::raw("0", &content)))
    }

    const SIZES: [usize; 6] = [10, PART_BYTES - 100, PART_BYTES, 200_000, 1_000_000, 10];

    async fn filled(folder: &std::path::Path) -> (Arc<Store>, LogStore) {
        Store::create(folder).expect("create");
        let store = open(folder);
        let mut log = LogStore::new(store.clone()).expect("log");
        let entries = SIZES.iter().zip(0..).map(|(bytes, index)| entry(index, *bytes));
        log.blocking_append(entries).await.expect("append");
        (store, log)
    }

    fn indexes(store: &Store) -> Vec<u64> {
        store.entries(.., usize::MAX).expect("entries").iter().map(Entry::index).collect()
    }

    #[tokio::test]
    async fn entries_of_any_size_are_read_truncated_and_purged() {
        let folder = tempfile::tempdir().expect("tempdir");
        let (store, mut log) = filled(folder.path()).await;
        for (bytes, index) in SIZES.iter().zip(0..) {
            let read = store.entries(index..=index, usize::MAX).expect("read");
            assert!(read == [entry(index, *bytes)], "index {index} is what was written");
        }
        log.truncate_after(Some(LogId::new_term_index(1, 3))).await.expect("truncate");
        store.flusher().flush(None).await.expect("flush");
        assert_eq!(store.last_log_id().expect("last").map(|id| id.index()), Some(3));
        log.blocking_append([entry(4, 100)]).await.expect("append where a large one was");
        log.purge(LogId::new_term_index(1, 2)).await.expect("purge");
        store.flusher().flush(None).await.expect("flush");
        assert_eq!(indexes(&store), [3, 4]);
        let keys = store.backend.all(Tree::Log).map(|pair| pair.expect("pair").0);
        let parts = keys.filter(|key| !is_entry(key)).count();
        // The entry is a little larger than its command.
        assert_eq!(parts, 200_100_usize.div_ceil(PART_BYTES), "only the parts of index 3 are left");
    }

    #[tokio::test]
    async fn stray_parts_are_removed_and_missing_ones_are_damage() {
        let folder = tempfile::tempdir().expect("tempdir");
        let (store, mut log) = filled(folder.path()).await;
        // Simulate an interrupted truncation, which removes the header before the parts.
        log.truncate_after(Some(LogId::new_term_index(1, 3))).await.expect("truncate");
        store.flusher().flush(None).await.expect("flush");
        let part = part_key(4, 0);
        store
            .backend
            .insert(Tree::Log, &part, record::seal(&part, b"a part").expect("seal"))
            .expect("insert");
        assert_eq!(store.last_log_id().expect("last").map(|id| id.index()), Some(3));
        drop((store, log));
        let store = open(folder.path());
        assert_eq!(indexes(&store), [0, 1, 2, 3]);
        assert!(store.backend.get(Tree::Log, &part_key(4, 0)).expect("get").is_none(), "removed");

        store.backend.remove(Tree::Log, &part_key(3, 1)).expect("remove");
        store.flusher().flush(None).await.expect("flush");
        drop(store);
        let error = Store::open(folder.path(), Arc::new(SyncedByFlush), Box::new(())).err().expect("damaged");
        assert!(format!("{error:?}").contains("part 1 of log index 3 is missing"), "{error:?}");
    }
}
