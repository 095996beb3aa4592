//! Builds the rows of a store from a database of etcd, and from the changes that follow it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{Read, Seek};
use std::path::Path;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::{self, Auth, EtcdAuth};
use folkmoot_core::env::{Engine, Family, RowChange, WriteBatch};
use folkmoot_core::lease;
use folkmoot_core::limits::LEASE_TTL_MAX;
use folkmoot_core::mvcc::builder::{RowBuilder, decode_revision_key};
use folkmoot_core::raft::ConfState;
use folkmoot_core::types::{ClusterId, LogIndex, Revision, Term};
use folkmoot_proto::etcdserverpb::AlarmMember;
use folkmoot_proto::mvccpb::KeyValue;
use prost::Message;

use super::bolt::Reader;
use super::{CLUSTER_BUCKETS, FENCE, Lease, refused};
use crate::archive::{RestoreRow, Rewrite};
use crate::engine::{BATCH_BYTES, write_error};
use crate::error::StorageError;

const NEWEST_VERSION: [u32; 2] = [3, 7];
const BUCKETS_MAX: usize = 1000;
/// The buckets that every database of etcd has.
const NEEDED_BUCKETS: [&str; 6] = ["key", "meta", "lease", "auth", "authUsers", "authRoles"];
/// A database without any of these buckets belongs to another program.
const TYPICAL_BUCKETS: [&str; 3] = ["key", "lease", "authUsers"];
/// Most bytes of a name or a key that a message shows.
const SHOWN_BYTES_MAX: usize = 64;
/// Limits of the rows that are kept to name the old cluster.
const MEMBERS_MAX: usize = 16;
const MEMBER_BYTES_MAX: usize = 64 << 10;
/// Seconds of the lease that replaces a missing one.
const MISSING_LEASE_TTL: i64 = 60;

/// An import in progress. Keys go to the engine at once. The other fields may change until [`Import::finish`].
#[derive(Default)]
pub struct Import<'a> {
    engine: Option<&'a dyn Engine>,
    builder: RowBuilder,
    batch: WriteBatch,
    /// The leases.
    pub leases: Vec<Lease>,
    /// The users and roles.
    pub auth: EtcdAuth,
    /// The compacted revision; -1 without a compaction.
    pub compact_revision: i64,
    /// Index of the last entry of etcd's log that the database includes.
    pub consistent_index: u64,
    /// Version of etcd's layout; empty before 3.6.
    pub storage_version: String,
    /// CRC-32C of all names, keys and values, as `etcdutl snapshot status` prints it.
    pub file_hash: u32,
    /// Whether the database has the fence, and so all writes of its cluster.
    pub is_fenced: bool,
    /// The members of the old cluster, each in etcd's JSON.
    pub members: Vec<Vec<u8>>,
    /// Whether the API server of Kubernetes has encrypted values, with a key that is not in the store.
    has_encrypted_values: bool,
    /// Findings that do not stop the import.
    pub warnings: Vec<String>,
}

impl<'a> Import<'a> {
    /// Reads a database into `engine`; without one, only checks it.
    ///
    /// # Errors
    /// `Etcd` if the file is damaged or too new. Any bytes give an error or a store that a member can open.
    pub fn read(file: impl Read + Seek, engine: Option<&'a dyn Engine>) -> Result<Self, StorageError> {
        let mut import = Self { engine, compact_revision: -1, ..Self::default() };
        let mut reader = Reader::open(file)?;
        if reader.has_one_meta {
            import
                .warnings
                .push("one meta page is damaged, so etcd's last transaction may be missing".into());
        }

        let buckets = read_buckets(&mut reader)?;
        for (name, bucket) in &buckets {
            import.file_hash = crc32c::crc32c_append(import.file_hash, name);
            let name = &*shown(name);
            if !NEEDED_BUCKETS.contains(&name) && !CLUSTER_BUCKETS.contains(&name) {
                import.warnings.push(format!("unknown bucket is left out bucket={name}"));
            }
            reader.rows(bucket, &mut |key, value| import.read_row(name, key, value))?;
        }

        let version = &import.storage_version;
        if is_too_new(version) {
            return Err(refused(format!(
                "a newer etcd wrote it, use a newer Folkmoot storageVersion={version}"
            )));
        }
        Auth::try_from(&import.auth).map_err(refused)?;
        Ok(import)
    }

    /// Adds a row of any bucket to the import, and to the hash of the file.
    fn read_row(&mut self, bucket: &str, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.file_hash = crc32c::crc32c_append(self.file_hash, key);
        self.file_hash = crc32c::crc32c_append(self.file_hash, value);

        let invalid = || refused(format!("row cannot be decoded bucket={bucket} key={}", shown(key)));
        if bucket != "key" {
            return self.read_other_row(bucket, key, value).ok_or_else(invalid);
        }
        let (revision, is_deletion) = decode_revision_key(key).ok_or_else(invalid)?;
        let kv = KeyValue::decode(value).map_err(|_| invalid())?;
        self.add(revision.main, revision.sub, &kv, is_deletion)
    }

    /// Reads a row of any bucket but `key`. Returns `None` if it cannot be decoded.
    fn read_other_row(&mut self, bucket: &str, key: &[u8], value: &[u8]) -> Option<()> {
        let number = || value.try_into().ok().map(u64::from_be_bytes);
        match (bucket, key) {
            ("lease", _) => {
                let lease = Lease::decode(value).ok()?;
                if lease.id == 0 || lease.id.to_be_bytes() != key {
                    return None;
                }
                self.leases.push(lease);
            }
            ("authUsers", _) => self.auth.users.push(Message::decode(value).ok()?),
            ("authRoles", _) => self.auth.roles.push(Message::decode(value).ok()?),
            ("auth", b"authEnabled") => self.auth.is_enabled = value != [0],
            ("auth", b"authRevision") => self.auth.revision = number()?,
            ("auth", _) => return None,
            ("meta", b"consistent_index") => self.consistent_index = number()?,
            ("meta", b"storageVersion") => self.storage_version = shown(value),
            ("meta", b"scheduledCompactRev" | b"finishedCompactRev") => {
                let (revision, _) = decode_revision_key(value)?;
                self.compact_revision = self.compact_revision.max(revision.main);
            }
            ("members", _) if self.members.len() < MEMBERS_MAX && value.len() <= MEMBER_BYTES_MAX => {
                self.members.push(value.to_vec());
            }
            ("alarm", _) if AlarmMember::decode(key).ok()?.member_id == FENCE => self.is_fenced = true,
            ("alarm", _) => {
                let alarm = AlarmMember::decode(key).ok()?;
                self.warnings.push(format!(
                    "alarm is left out alarm={} member={:x}",
                    alarm.alarm().as_str_name(),
                    alarm.member_id
                ));
            }
            _ => {}
        }
        Some(())
    }

    /// Adds the change with the number `sub` of a revision. Changes must ascend.
    pub fn add(
        &mut self,
        revision: i64,
        sub: u32,
        kv: &KeyValue,
        is_deletion: bool,
    ) -> Result<(), StorageError> {
        self.has_encrypted_values |= kv.value.starts_with(b"k8s:enc:");
        self.builder
            .add(&mut self.batch, Revision { main: revision, sub }, kv, is_deletion)
            .map_err(refused)?;
        if self.batch.size_bytes() >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Writes the batch to the engine, if there is one, and empties it.
    fn write(&mut self) -> Result<(), StorageError> {
        let written = self.engine.map_or(Ok(()), |engine| engine.write(&self.batch));
        self.batch.clear();
        written.map_err(|error| write_error(Path::new("db"), error))
    }

    /// Returns the revision of the store.
    pub fn revision(&self) -> i64 {
        self.builder.revision().max(self.compact_revision).max(1)
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> u64 {
        self.builder.key_count() as u64
    }

    /// Flushes the keys, reads them again, and returns their [hash](RowBuilder::etcd_hash).
    pub fn hash(&mut self, compact_revision: i64) -> Result<Option<u32>, StorageError> {
        self.write()?;
        let Some(engine) = self.engine else { return Ok(None) };
        engine.flush().map_err(|error| write_error(Path::new("db"), error))?;
        self.builder.etcd_hash(engine, compact_revision).map_err(refused)
    }

    /// Writes the remaining rows, and returns the warnings. `rewrite` works as in [`crate::restore::restore`].
    pub fn finish(mut self, rewrite: &mut Rewrite<'_>) -> Result<Vec<String>, StorageError> {
        let leases = self.complete_leases();
        if self.has_encrypted_values {
            self.warnings.push(
                "Kubernetes has encrypted some values, and their key is left out: keep the API server's \
                 --encryption-provider-config"
                    .into(),
            );
        }

        let mut rows = WriteBatch::new();
        for Lease { id, ttl, remaining_ttl } in leases.into_values() {
            let ttl = ttl.clamp(1, LEASE_TTL_MAX);
            let lease = lease::Lease::new(ttl, remaining_ttl.clamp(0, ttl), LogIndex(0));
            rows.put(Family::Lease, &id.to_be_bytes(), &lease::rows::encode(&lease));
        }
        let auth = Auth::try_from(&self.auth).map_err(refused)?;
        auth::rows::put_changes(&Auth::default(), &auth, &mut rows);
        self.applied(&rows).write(&mut rows);

        // As in a restore, leases are copied directly, and `rewrite` decides on the other rows.
        for change in rows.iter() {
            match change {
                RowChange::Put(Family::Lease, key, value) => self.batch.put(Family::Lease, key, value),
                RowChange::Put(family, key, value) => {
                    rewrite(RestoreRow::Row { family, key, value }, &mut self.batch)
                        .map_err(StorageError::Rewrite)?;
                }
                RowChange::Delete(..) => {}
            }
        }
        rewrite(RestoreRow::End, &mut self.batch).map_err(StorageError::Rewrite)?;

        self.write()?;
        Ok(self.warnings)
    }

    /// Returns the leases by their ids, with a short lease for each id that only keys have.
    fn complete_leases(&mut self) -> BTreeMap<i64, Lease> {
        let mut leases = BTreeMap::from_iter(self.leases.iter().map(|lease| (lease.id, *lease)));
        let mut missing = Vec::new();
        for id in self.builder.leases().map(|id| id.get()) {
            if let Entry::Vacant(entry) = leases.entry(id) {
                entry.insert(Lease { id, ttl: MISSING_LEASE_TTL, remaining_ttl: 0 });
                missing.push(id);
            }
        }

        if let Some(first) = missing.iter().min() {
            let text = format!(
                "keys have leases that etcd has lost, and expire {MISSING_LEASE_TTL} s after the start"
            );
            self.warnings.push(format!("{text} leases={} first={first:x}", missing.len()));
        }
        leases
    }

    /// Returns the applied position of the imported store: its revisions, before any log entry.
    fn applied(&self, leases_and_users: &WriteBatch) -> Applied {
        let revision = self.revision();
        let compact_revision = self.compact_revision;

        // Members that keep etcd's cluster id accept each other. This hash reveals it if they imported different states.
        let numbers = [revision, compact_revision, self.key_count().cast_signed()].map(i64::to_le_bytes);
        let hash = crc32c::crc32c(numbers.as_flattened());
        let hash = crc32c::crc32c_append(hash, leases_and_users.bytes_from(0));

        Applied {
            index: LogIndex(0),
            term: Term(0),
            revision,
            compact_revision,
            chain_hash: hash.into(),
            cluster_id: ClusterId(0),
            conf_state: ConfState::default(),
        }
    }
}

/// Returns the value of each bucket by its name, and checks that the buckets are those of etcd.
fn read_buckets(reader: &mut Reader<impl Read + Seek>) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StorageError> {
    let mut buckets = BTreeMap::new();
    reader.buckets(&mut |name, value| {
        buckets.insert(name.to_vec(), value.to_vec());
        if buckets.len() > BUCKETS_MAX { Err(refused("database has too many buckets")) } else { Ok(()) }
    })?;

    let has = |name: &str| buckets.contains_key(name.as_bytes());
    if !TYPICAL_BUCKETS.into_iter().any(has) {
        let first_names = buckets.keys().take(NEEDED_BUCKETS.len());
        let names = Vec::from_iter(first_names.map(|name| shown(name))).join(",");
        return Err(StorageError::NoSnapshot(format!(
            "found a bbolt database without etcd's data, such as raft.db of Consul, Nomad or Vault: pass a file \
             from etcdctl snapshot save; buckets={names}"
        )));
    }
    // Without this check, a damaged name would silently drop the leases, or disable authentication.
    if let Some(name) = NEEDED_BUCKETS.into_iter().find(|name| !has(name)) {
        return Err(refused(format!("database lacks a bucket of etcd bucket={name}")));
    }
    Ok(buckets)
}

/// Returns whether a storage version is above [`NEWEST_VERSION`]. A part that is not a number counts as the highest.
fn is_too_new(version: &str) -> bool {
    let major_and_minor = version.split_terminator('.').take(NEWEST_VERSION.len());
    major_and_minor.map(|number| number.parse().unwrap_or(u32::MAX)).gt(NEWEST_VERSION)
}

/// Returns the start of some bytes as escaped text, for a message.
fn shown(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string()
}
