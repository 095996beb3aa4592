//! Writes keys and events into buffers, from which `src/packed.ts` builds their objects. Building them here would take
//! a call of N-API for each field.
//!
//! All numbers are little-endian.
//! - A key: its create revision, mod revision, version and lease as `i64`, the lengths of key and value as `u32`, the
//!   key, and the value.
//! - An event: one byte of flags, the key, and the previous key if it has one.
//! - A batch: its revision as `i64`, the number of its events as `u32`, and the events.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::Buffer;

/// Keys and values are slices of a chunk, so one that the application keeps also keeps this much memory, at most.
const CHUNK_BYTES: usize = 32 << 10;
const KEY_HEADER_BYTES: usize = 40;
const IS_DELETE: u8 = 1;
const HAS_PREV: u8 = 2;

/// Buffers that each hold whole keys. A key above [`CHUNK_BYTES`] has one to itself.
#[derive(Default)]
pub struct Chunks {
    full: Vec<Buffer>,
    open: Vec<u8>,
}

impl Chunks {
    /// Returns whether the content has outgrown one chunk.
    pub fn has_full_chunk(&self) -> bool {
        !self.full.is_empty()
    }

    pub fn finish(mut self) -> Vec<Buffer> {
        self.close_chunk();
        self.full
    }

    fn close_chunk(&mut self) {
        if !self.open.is_empty() {
            self.open.shrink_to_fit();
            self.full.push(std::mem::take(&mut self.open).into());
        }
    }

    /// Returns the chunk for a part that must not be split.
    fn room_for(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.open.len() + bytes > CHUNK_BYTES {
            self.close_chunk();
        }
        self.open.reserve(bytes);
        &mut self.open
    }

    fn push_key(&mut self, kv: &bridge::KeyValue) {
        let chunk = self.room_for(KEY_HEADER_BYTES + kv.key.len() + kv.value.len());
        chunk.extend_from_slice(&kv.create_revision.to_le_bytes());
        chunk.extend_from_slice(&kv.mod_revision.to_le_bytes());
        chunk.extend_from_slice(&kv.version.to_le_bytes());
        chunk.extend_from_slice(&kv.lease.to_le_bytes());
        // The length of a gRPC message has 32 bits.
        chunk.extend_from_slice(&(kv.key.len() as u32).to_le_bytes());
        chunk.extend_from_slice(&(kv.value.len() as u32).to_le_bytes());
        chunk.extend_from_slice(&kv.key);
        chunk.extend_from_slice(&kv.value);
    }

    pub fn push_batch(&mut self, batch: &bridge::WatchBatch) {
        let chunk = self.room_for(size_of::<i64>() + size_of::<u32>());
        chunk.extend_from_slice(&batch.revision.to_le_bytes());
        chunk.extend_from_slice(&(batch.events.len() as u32).to_le_bytes());

        for event in &batch.events {
            let kind = if event.kind == bridge::EventKind::Delete { IS_DELETE } else { 0 };
            let flags = if event.prev.is_some() { kind | HAS_PREV } else { kind };
            self.room_for(1).push(flags);
            self.push_key(&event.kv);
            if let Some(prev) = &event.prev {
                self.push_key(prev);
            }
        }
    }
}

pub fn pack(kvs: impl IntoIterator<Item = bridge::KeyValue>) -> Vec<Buffer> {
    let mut chunks = Chunks::default();
    for kv in kvs {
        chunks.push_key(&kv);
    }
    chunks.finish()
}
