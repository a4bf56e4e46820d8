//! Storage of the snapshot in chunks. Key `h` holds the header. A chunk's key is `c`, the snapshot's number
//! and the chunk's index.
//!
//! A new snapshot's chunks are durable before the header refers to them, and the header is durable before the
//! old chunks are removed. Once a snapshot has been saved, a complete one therefore exists at all times.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backend::{Batch, Tree, damaged};
use super::sync::Work;
use super::{Store, record};
use crate::runtime;
use crate::types::SnapshotMeta;

const HEADER_KEY: &[u8] = b"h";
const CHUNK_BYTES: usize = record::CONTENT_BYTES_MAX;

#[derive(Debug, Serialize, Deserialize)]
struct SnapshotHeader {
    number: u64,
    meta: SnapshotMeta,
    chunks: u32,
    bytes: u64,
    crc: u32,
}

impl Store {
    /// Durably replaces this node's snapshot. Does nothing if the stored one is at least as new, which can
    /// happen because building and receiving a snapshot may overlap.
    pub(crate) async fn save_snapshot(self: &Arc<Self>, meta: &SnapshotMeta, data: &Bytes) -> io::Result<()> {
        let _one_at_a_time = self.saving.lock().await;
        let (store, meta, content) = (self.clone(), meta.clone(), data.clone());
        let Some(head) = runtime::run_blocking(move || store.write_chunks(meta, &content)).await?? else {
            return Ok(());
        };
        self.flusher.flush(None).await?;
        let record = Batch::single(HEADER_KEY, record::encode(HEADER_KEY, &head)?);
        self.flusher.flush(Some(Work::Write(Tree::Snap, record))).await?;
        let store = self.clone();
        runtime::run_blocking(move || store.drop_chunks_except(head.number)).await?
    }

    /// Writes the chunks and returns their header, or `None` if the stored snapshot is at least as new.
    fn write_chunks(&self, meta: SnapshotMeta, data: &Bytes) -> io::Result<Option<SnapshotHeader>> {
        let old = self.snapshot_header()?;
        if old.as_ref().is_some_and(|old| old.meta.last_log_id >= meta.last_log_id) {
            return Ok(None);
        }
        let number = old.as_ref().map_or(1, |head| head.number + 1);
        let mut chunks = 0;
        for chunk in data.chunks(CHUNK_BYTES) {
            let key = chunk_key(number, chunks);
            self.backend.insert(Tree::Snap, &key, record::seal(&key, chunk)?)?;
            chunks += 1;
        }
        let crc = crc32fast::hash(data);
        Ok(Some(SnapshotHeader { number, meta, chunks, bytes: data.len() as u64, crc }))
    }

    /// Reads the snapshot, if there is one.
    pub fn snapshot(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let Some(head) = self.snapshot_header()? else { return Ok(None) };
        let mut data = Vec::with_capacity(usize::try_from(head.bytes).unwrap_or(0));
        for index in 0..head.chunks {
            let key = chunk_key(head.number, index);
            let value = self.backend.get(Tree::Snap, &key)?.ok_or_else(|| {
                damaged(format!("chunk {index} of {} of the snapshot is missing", head.chunks))
            })?;
            data.extend_from_slice(record::unseal(&key, &value)?);
        }
        if data.len() as u64 != head.bytes || crc32fast::hash(&data) != head.crc {
            return Err(damaged("the snapshot does not match its checksum".to_owned()));
        }
        Ok(Some((head.meta, Bytes::from(data))))
    }

    /// Removes what an interrupted save left behind.
    pub(super) fn drop_stray_chunks(&self) -> io::Result<()> {
        self.drop_chunks_except(self.snapshot_header()?.map_or(0, |head| head.number))
    }

    fn snapshot_header(&self) -> io::Result<Option<SnapshotHeader>> {
        self.backend.get(Tree::Snap, HEADER_KEY)?.map(|value| record::decode(HEADER_KEY, &value)).transpose()
    }

    fn drop_chunks_except(&self, number: u64) -> io::Result<()> {
        let kept = chunk_prefix(number);
        for pair in self.backend.all(Tree::Snap) {
            let (key, _) = pair?;
            if key != HEADER_KEY && !key.starts_with(&kept) {
                self.backend.remove(Tree::Snap, &key)?;
            }
        }
        Ok(())
    }
}

fn chunk_prefix(number: u64) -> [u8; 9] {
    let mut prefix = [b'c'; 9];
    prefix[1..].copy_from_slice(&number.to_be_bytes());
    prefix
}

fn chunk_key(number: u64, index: u32) -> [u8; 13] {
    let mut key = [0; 13];
    key[..9].copy_from_slice(&chunk_prefix(number));
    key[9..].copy_from_slice(&index.to_be_bytes());
    key
}
