//! Reads records at one revision, within a limit of memory.

use std::collections::{BTreeMap, BTreeSet};

use folkmoot_client::unstable::{GetOptions, is_over_limit, limit_reads};
use folkmoot_client::{Client, Compare, Error, Get, Is, KeyValue, Keys, Txn};

use super::layout::{Entry, Folder, Lock, Session, decode, record_bytes};
use super::plan::ranges_around;
use crate::limits::Permit;

/// The store's default limit.
const GETS_PER_TRANSACTION: usize = 128;
/// The store loads all values of a page, whatever their size. So pages grow only while they are small.
pub(super) const FIRST_PAGE_KEYS: usize = 64;
pub(super) const PAGE_GROWTH: usize = 4;
const PAGE_BYTES: usize = 256 << 10;

/// Records to read, by their keys below `--kv-prefix`. A repeated one counts again towards the limit, because it is
/// also repeated in the response.
#[derive(Debug, Default)]
pub struct Selection {
    pub keys: Vec<String>,
    /// Prefixes.
    pub ranges: Vec<String>,
}

impl Selection {
    pub fn add_entry(&mut self, name: &str) {
        self.keys.extend(Folder::OF_ENTRY.map(|folder| folder.key(name)));
    }

    /// Adds the locks below a prefix, so that those of ended sessions are released before its keys are listed or deleted.
    pub fn add_locks(&mut self, prefix: &str) {
        self.ranges.push(Folder::Locks.key(prefix));
    }
}

/// The selected records, and the sessions that hold their locks.
#[derive(Default)]
pub struct Snapshot {
    pub revision: i64,
    /// Estimated memory.
    pub bytes: usize,
    records: BTreeMap<String, KeyValue>,
    /// Bounds the number of large snapshots.
    pub(super) permit: Option<Permit>,
}

pub enum LoadError {
    TooLarge,
    Store(Error),
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        if is_over_limit(&error) { Self::TooLarge } else { Self::Store(error) }
    }
}

impl Snapshot {
    /// Reads at a revision, or with 0 at the current one.
    pub(super) async fn load(
        client: &Client,
        selection: &Selection,
        revision: i64,
        bytes_max: usize,
    ) -> Result<Self, LoadError> {
        let mut loader = Loader { client, bytes_max, snapshot: Self { revision, ..Self::default() } };
        loader.read_keys(&selection.keys).await?;
        for prefix in &selection.ranges {
            loader.read_prefix(prefix).await?;
        }

        let snapshot = &loader.snapshot;
        let holders = snapshot.locks().map(|(_, lock)| Folder::Sessions.key(&lock.session));
        let unread: BTreeSet<_> = holders.filter(|key| !snapshot.records.contains_key(key)).collect();
        loader.read_keys(&Vec::from_iter(unread)).await?;
        Ok(loader.snapshot)
    }

    pub fn record(&self, folder: Folder, name: &str) -> Option<&KeyValue> {
        self.records.get(&folder.key(name))
    }

    /// Returns the records of a folder with their names.
    pub fn records(&self, folder: Folder) -> impl Iterator<Item = (&str, &KeyValue)> {
        self.records.values().filter_map(move |record| Some((folder.name(&record.key)?, record)))
    }

    /// Returns the revision of the last change of a record; 0 if it is absent.
    pub fn modified_at(&self, folder: Folder, name: &str) -> i64 {
        self.record(folder, name).map_or(0, |record| record.mod_revision)
    }

    /// Returns the condition that a record is still as it was read.
    pub fn unchanged(&self, folder: Folder, name: &str) -> Compare {
        Compare::mod_revision(folder.key(name), Is::Equal, self.modified_at(folder, name))
    }

    pub fn entry(&self, name: &str) -> Option<Entry> {
        let value = self.record(Folder::Values, name)?;
        Some(Entry::assemble(name, value, |key| self.records.get(key)))
    }

    pub fn session(&self, id: &str) -> Option<Session> {
        self.record(Folder::Sessions, id).and_then(decode)
    }

    fn locks(&self) -> impl Iterator<Item = (&str, Lock)> {
        self.records(Folder::Locks).map(|(name, record)| (name, Lock::decode(record)))
    }

    /// Returns the names of the keys whose lock has outlived its session.
    pub fn orphans(&self) -> Vec<String> {
        let orphans = self.locks().filter(|(_, lock)| self.session(&lock.session).is_none());
        orphans.map(|(name, _)| name.to_owned()).collect()
    }
}

struct Loader<'a> {
    client: &'a Client,
    bytes_max: usize,
    snapshot: Snapshot,
}

impl Loader<'_> {
    /// Lets the first response decide the revision of all others.
    fn pin(&mut self, revision: i64) {
        if self.snapshot.revision == 0 {
            self.snapshot.revision = revision;
        }
    }

    fn keep(&mut self, record: KeyValue) -> Result<(), LoadError> {
        self.snapshot.bytes += record_bytes(&record);
        if self.snapshot.bytes > self.bytes_max {
            return Err(LoadError::TooLarge);
        }
        self.snapshot.records.insert(record.key_text().into_owned(), record);
        Ok(())
    }

    async fn read_keys(&mut self, keys: &[String]) -> Result<(), LoadError> {
        for batch in keys.chunks(GETS_PER_TRANSACTION) {
            let gets = batch.iter().map(|key| Get::new(key).at_revision(self.snapshot.revision));
            let reads = gets.fold(Txn::new(), Txn::and_then);
            let response = limit_reads(self.bytes_max, self.client.commit(reads)).await?;

            self.pin(response.header.revision);
            for record in (0..batch.len()).filter_map(|at| response.get(at)?.first()) {
                self.keep(record.clone())?;
            }
        }
        Ok(())
    }

    async fn read_prefix(&mut self, prefix: &str) -> Result<(), LoadError> {
        for range in ranges_around(prefix, std::iter::empty()) {
            self.read_range(&range).await?;
        }
        Ok(())
    }

    async fn read_range(&mut self, range: &Keys) -> Result<(), LoadError> {
        let (mut start, end) = range.bounds();
        let mut page_keys = FIRST_PAGE_KEYS;
        loop {
            let options = GetOptions {
                revision: self.snapshot.revision,
                limit: page_keys as i64,
                ..GetOptions::default()
            };
            let get = Get::new(Keys::range(start.clone()..end.clone())).options(options);
            let page = limit_reads(self.bytes_max, self.client.get(get)).await?;
            self.pin(page.header.revision);

            let mut page_bytes = 0;
            for record in page.kvs {
                page_bytes += record_bytes(&record);
                start = [&record.key[..], b"\0"].concat().into();
                self.keep(record)?;
            }

            if !page.more {
                return Ok(());
            }
            if page_bytes < PAGE_BYTES {
                page_keys *= PAGE_GROWTH;
            }
        }
    }
}
