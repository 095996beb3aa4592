//! Stores the position of the last applied log entry. It is a single row, written in the same batch as the changes that
//! the applied entries made. A second row marks the index of the last installed snapshot.
//!
//! Layout (little-endian): the schema as a u8; the index, term, revision, compacted revision, chain hash and cluster id
//! as 8 bytes each; then the voters and the learners, each as a u32 count followed by u64 ids.

use bytes::{Buf, BufMut};

use crate::env::{Engine, Family, WriteBatch};
use crate::error::Fatal;
use crate::raft::ConfState;
use crate::types::{ClusterId, LogIndex, MemberId, Term};

const KEY: &[u8] = b"applied";
const INSTALLED: &[u8] = b"installed";
/// Version of the layout of all rows. The numbers from 1 up to this one name the same layout; higher ones are rejected.
const SCHEMA: u8 = 3;

/// The applied position and related data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// Index of the last entry whose effects are in the engine.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// Current revision of the key store. Stored, because it cannot be derived from the rows left after a compaction.
    pub revision: i64,
    /// The compacted revision, -1 if there was no compaction.
    pub compact_revision: i64,
    /// Hash over all applied entries, their changes and their error responses. Equal on all members at the same
    /// index.
    pub chain_hash: u64,
    /// Cluster that the rows belong to.
    pub cluster_id: ClusterId,
    /// The voters and learners.
    pub conf_state: ConfState,
}

impl Applied {
    /// Skips `count` revisions, and returns the new revision; `None` if it would overflow. Unless `count` is 0, the
    /// history is compacted there, so that clients with revisions of a lost history reload instead of missing changes.
    pub fn bump_revision(&mut self, count: u64) -> Option<i64> {
        self.revision = self.revision.checked_add_unsigned(count)?;
        if count > 0 {
            self.compact_revision = self.revision;
        }
        Some(self.revision)
    }

    /// Writes the applied position to `rows`.
    pub fn write(&self, rows: &mut WriteBatch) {
        let mut value = Vec::with_capacity(64);
        value.put_u8(SCHEMA);
        value.put_u64_le(self.index.0);
        value.put_u64_le(self.term.0);
        value.put_i64_le(self.revision);
        value.put_i64_le(self.compact_revision);
        value.put_u64_le(self.chain_hash);
        value.put_u64_le(self.cluster_id.0);
        for members in [&self.conf_state.voters, &self.conf_state.learners] {
            value.put_u32_le(u32::try_from(members.len()).expect("a cluster has few members"));
            for id in members {
                value.put_u64_le(id.0);
            }
        }
        rows.put(Family::Meta, KEY, &value);
    }

    /// Reads the applied position; `None` if the engine is empty.
    pub fn load(engine: &dyn Engine) -> Result<Option<Self>, Fatal> {
        let Some(mut value) = engine.get(Family::Meta, KEY)? else { return Ok(None) };
        let damaged = || Fatal::Damaged("applied position cannot be decoded".into());
        let schema = value.try_get_u8().map_err(|_| damaged())?;
        if !(1..=SCHEMA).contains(&schema) {
            return Err(Fatal::UnknownSchema { schema, newest: SCHEMA });
        }
        if value.len() < 48 {
            return Err(damaged());
        }
        let index = LogIndex(value.get_u64_le());
        let term = Term(value.get_u64_le());
        let revision = value.get_i64_le();
        let compact_revision = value.get_i64_le();
        let chain_hash = value.get_u64_le();
        let cluster_id = ClusterId(value.get_u64_le());
        let mut members = || -> Option<Vec<MemberId>> {
            let count = (value.len() >= 4).then(|| value.get_u32_le())? as usize;
            (value.len() / 8 >= count).then(|| (0..count).map(|_| MemberId(value.get_u64_le())).collect())
        };
        let voters = members().ok_or_else(damaged)?;
        let learners = members().ok_or_else(damaged)?;
        let conf_state = ConfState { voters, learners };
        Ok(Some(Self { index, term, revision, compact_revision, chain_hash, cluster_id, conf_state }))
    }
}

/// Records that the state up to `index` was installed in one piece (from a snapshot, from a backup or at bootstrap)
/// rather than applied from the log. The log therefore does not need to contain the entries up to `index`.
pub fn mark_installed(rows: &mut WriteBatch, index: LogIndex) {
    rows.put(Family::Meta, INSTALLED, &index.0.to_le_bytes());
}

/// Returns the index that [`mark_installed`] last recorded, or 0.
pub fn load_installed(engine: &dyn Engine) -> Result<LogIndex, Fatal> {
    let Some(value) = engine.get(Family::Meta, INSTALLED)? else { return Ok(LogIndex(0)) };
    let bytes = value
        .as_ref()
        .try_into()
        .map_err(|_| Fatal::Damaged("marker of an installed snapshot cannot be decoded".into()))?;
    Ok(LogIndex(u64::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::MemoryEngine;

    fn applied() -> Applied {
        Applied {
            index: LogIndex(7),
            term: Term(2),
            revision: 9,
            compact_revision: -1,
            chain_hash: 77,
            cluster_id: ClusterId(5),
            conf_state: ConfState { voters: vec![MemberId(1), MemberId(2)], learners: vec![MemberId(3)] },
        }
    }

    #[test]
    fn the_applied_position_reads_back() {
        let engine = MemoryEngine::new();
        assert_eq!(Applied::load(&engine).unwrap(), None);
        let mut rows = WriteBatch::new();
        applied().write(&mut rows);
        engine.write(&rows).unwrap();
        assert_eq!(Applied::load(&engine).unwrap(), Some(applied()));
    }

    #[test]
    fn a_truncated_or_newer_row_is_refused() {
        let engine = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        applied().write(&mut rows);
        engine.write(&rows).unwrap();
        let whole = engine.get(Family::Meta, KEY).unwrap().unwrap();
        for length in 0..whole.len() {
            let mut rows = WriteBatch::new();
            rows.put(Family::Meta, KEY, &whole[..length]);
            engine.write(&rows).unwrap();
            assert!(Applied::load(&engine).is_err(), "cut at {length}");
        }
        let mut rows = WriteBatch::new();
        rows.put(Family::Meta, KEY, &[9]);
        engine.write(&rows).unwrap();
        assert!(Applied::load(&engine).unwrap_err().to_string().contains("schema=9"));
    }
}
