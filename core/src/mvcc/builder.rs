//! Converts between the rows of keys and those of etcd's bucket `key`, outside a running store.

use std::ops::ControlFlow;

use folkmoot_proto::mvccpb::KeyValue;
use hashbrown::HashMap;

use super::hash::etcd_row;
use super::rows::{self, Version};
use crate::env::{Engine, Family, WriteBatch, for_each_row};
use crate::error::Fatal;
use crate::types::{LeaseId, Revision};

/// Largest revision of an import. It leaves room for all later ones.
pub const REVISION_MAX: i64 = 1 << 62;

/// The newest version of a live key. etcd's next row for the key lacks this information.
struct Live {
    revision: Revision,
    create_revision: i64,
    version: i64,
    lease: Option<LeaseId>,
}

/// Turns changes in ascending order into rows. It keeps each live key in memory, without its value.
#[derive(Default)]
pub struct RowBuilder {
    live: HashMap<Box<[u8]>, Live>,
    last: Revision,
    /// Rows with an empty key, which `etcdutl --bump-revision` leaves. They count only in etcd's hash.
    bumps: Vec<Revision>,
    scratch: Vec<u8>,
}

impl RowBuilder {
    /// Adds the rows of a put, or of a deletion, which needs only the key of `kv`.
    ///
    /// # Errors
    /// The reason, if the revisions do not ascend or contradict each other.
    pub fn add(
        &mut self,
        rows: &mut WriteBatch,
        revision: Revision,
        kv: &KeyValue,
        tombstone: bool,
    ) -> Result<(), String> {
        let is_plausible = kv.mod_revision == revision.main
            && (1..=revision.main).contains(&kv.create_revision)
            && (1..REVISION_MAX).contains(&kv.version);
        if revision <= self.last
            || !(1..REVISION_MAX).contains(&revision.main)
            || !(is_plausible || tombstone || kv.key.is_empty())
        {
            return Err(format!(
                "change of a key has invalid revisions revision={} sub={}",
                revision.main, revision.sub
            ));
        }
        self.last = revision;
        if kv.key.is_empty() {
            self.bumps.push(revision);
            return Ok(());
        }
        let key = &kv.key[..];
        let own = (kv.create_revision, kv.version, LeaseId::from_wire(kv.lease));
        let previous = match tombstone {
            true => self.live.remove(key),
            false => self
                .live
                .insert(key.into(), Live { revision, create_revision: own.0, version: own.1, lease: own.2 }),
        };
        let (create_revision, version, lease) = match &previous {
            Some(deleted) if tombstone => (deleted.create_revision, deleted.version, deleted.lease),
            // Compaction has removed the put.
            None if tombstone => (revision.main, 1, None),
            _ => own,
        };
        let prev = previous.map(|live| live.revision);
        let value = if tombstone { &[] } else { &kv.value[..] };
        let version = Version {
            revision,
            tombstone,
            create_revision,
            version,
            lease,
            prev,
            key,
            value,
            omitted_bytes: 0,
        };
        rows::put_version(rows, &mut self.scratch, &version, None);
        Ok(())
    }

    /// Returns the revision of the last change; 0 without one.
    pub fn revision(&self) -> i64 {
        self.last.main
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> usize {
        self.live.len()
    }

    /// Returns the lease of each live key that has one.
    pub fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.live.values().filter_map(|live| live.lease)
    }

    /// Returns etcd's `HashKV` at the last revision, from the rows in `engine`. Returns `None` without a live key:
    /// etcd's hash then depends on the progress of its compaction.
    ///
    /// # Errors
    /// The engine fails, or a row is damaged.
    pub fn etcd_hash(&self, engine: &dyn Engine, compact_revision: i64) -> Result<Option<u32>, Fatal> {
        let counts = |bump: &&Revision| bump.main > compact_revision || self.bumps.last() == Some(bump);
        let mut bumps = self.bumps.iter().filter(counts).peekable();
        let mut hash = crc32c::crc32c(b"key");
        let mut buffer = Vec::new();
        let mut outcome = Ok(());
        for_each_row(engine, Family::Rev, |key, row| {
            outcome = rows::decode_rev(key, row).map(|version| {
                buffer.clear();
                while let Some(bump) = bumps.next_if(|bump| **bump < version.revision) {
                    buffer.extend(revision_key(*bump));
                }
                let is_live =
                    || self.live.get(version.key).is_some_and(|live| live.revision == version.revision);
                if version.revision.main > compact_revision || is_live() {
                    etcd_row(&mut buffer, &version);
                }
                hash = crc32c::crc32c_append(hash, &buffer);
            });
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let hash = bumps.fold(hash, |hash, bump| crc32c::crc32c_append(hash, &revision_key(*bump)));
        outcome.map(|()| (!self.live.is_empty()).then_some(hash))
    }
}

/// Encodes a revision as etcd does.
pub fn revision_key(revision: Revision) -> Vec<u8> {
    [&revision.main.to_be_bytes()[..], b"_", &u64::from(revision.sub).to_be_bytes()].concat()
}

/// Decodes a revision of etcd, and whether it has the mark of a tombstone.
pub fn decode_revision_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (main, rest) = key.split_first_chunk()?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let revision =
        Revision { main: i64::from_be_bytes(*main), sub: u64::from_be_bytes(*sub).try_into().ok()? };
    (matches!(mark, b"" | b"t") && (0..REVISION_MAX).contains(&revision.main))
        .then_some((revision, !mark.is_empty()))
}

/// Converts a row of the family `rev`. Returns its main revision, and etcd's key and value, which lie in `buffer`.
///
/// # Errors
/// The row is damaged.
pub fn to_etcd<'a>(
    key: &[u8],
    row: &[u8],
    buffer: &'a mut Vec<u8>,
) -> Result<(i64, &'a [u8], &'a [u8]), Fatal> {
    let version = rows::decode_rev(key, row)?;
    buffer.clear();
    etcd_row(buffer, &version);
    let (key, value) = buffer.split_at(17 + usize::from(version.tombstone));
    Ok((version.revision.main, key, value))
}

/// Counts live keys in the rows of the family `idx`, which must come in order.
#[derive(Default)]
pub struct KeyCounter {
    /// The live keys so far.
    pub count: u64,
    last: Vec<u8>,
}

impl KeyCounter {
    /// Adds a row.
    pub fn add(&mut self, key: &[u8], row: &[u8]) {
        let escaped = &key[..key.len().saturating_sub(rows::REVISION_BYTES)];
        if escaped != self.last {
            escaped.clone_into(&mut self.last);
            self.count += u64::from(row.first().is_some_and(|flags| flags & rows::TOMBSTONE == 0));
        }
    }
}
