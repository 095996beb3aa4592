//! The memory engine: one copy-on-write map per column family.
//!
//! Reads and writes never touch the disk. A flush does: it rewrites a single file with all rows, in the backup archive
//! format. This is necessary because the Raft log is purged after a flush, and a member must not lose entries that it
//! has acknowledged.

use std::fs::{self, File};
use std::io::BufWriter;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use folkmoot_core::env::{Engine, EngineError, EngineUsage, Family, RowChange, ScanStep, WriteBatch};
use imbl::OrdMap;
use parking_lot::{Mutex, RwLock};

use super::{Database, EMPTY_BYTES, EngineKind, SPARE_BYTES, ViewCount, no_space};
use crate::archive::{self, RowSource};
use crate::engine::load::load_file;
use crate::error::{IoContext, StorageError};
use crate::files;

/// Estimated memory overhead per row, beyond its key and value, in bytes.
const ROW_OVERHEAD_BYTES: u64 = 160;
/// Size of the key length and value length fields that precede each row in an archive.
const LENGTHS_BYTES: usize = 8;

type Map = OrdMap<Bytes, Bytes>;

/// All rows. Cloning is cheap, because the maps are copy-on-write.
#[derive(Clone, Default)]
struct Rows {
    families: [Map; Family::ALL.len()],
    /// Total size of the rows when written to an archive.
    bytes: u64,
    views: ViewCount,
}

/// A database in memory.
pub struct MapEngine {
    path: PathBuf,
    rows: RwLock<Rows>,
    /// Held while the archive is written.
    saving: Mutex<()>,
}

impl MapEngine {
    /// Loads the archive in the directory `path`, or creates an empty one.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let engine = Self { path: path.to_owned(), rows: RwLock::default(), saving: Mutex::default() };
        let file = path.join(EngineKind::Memory.file_name());
        if !file.exists() {
            engine.save()?;
            return Ok(engine);
        }

        match load_file(&file, &engine) {
            Err(StorageError::Archive { reason, .. } | StorageError::ArchiveRead { reason, .. }) => {
                Err(StorageError::EngineDamaged { path: file, reason })
            }
            loaded => loaded.map(|()| engine),
        }
    }

    /// Replaces the archive atomically and durably with the current rows.
    fn save(&self) -> Result<(), StorageError> {
        let _saving = self.saving.lock();
        let path = self.path.join(EngineKind::Memory.file_name());
        let temp = path.with_extension("new");

        let file = File::create(&temp).context("create a file", &temp)?;
        let written = archive::write_rows(&*self.view(), &mut BufWriter::new(&file))
            .and_then(|()| file.sync_all().context("sync a file", &temp));
        if written.is_err() {
            files::remove(&temp)?;
            return written;
        }

        fs::rename(&temp, &path).context("rename a file", &path)?;
        files::sync_dir(&self.path)
    }
}

fn scan(map: &Map, from: &[u8], to: Option<&[u8]>, visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep) {
    let seek = |from: &[u8]| map.range::<_, [u8]>((Bound::Included(from), Bound::Unbounded));
    let mut rows = seek(from);
    while let Some((key, value)) = rows.next() {
        if to.is_some_and(|to| key[..] >= *to) {
            return;
        }
        match visit(key, value) {
            ScanStep::Next => {}
            ScanStep::Seek(target) => rows = seek(&target),
            ScanStep::Stop => return,
        }
    }
}

impl Engine for MapEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.rows.read().families[family as usize].get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let map = self.rows.read().families[family as usize].clone();
        scan(&map, from, to, visit);
        Ok(())
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        let size = |key: &[u8], value: &[u8]| (LENGTHS_BYTES + key.len() + value.len()) as u64;
        let mut rows = self.rows.write();
        for change in batch.iter() {
            let (RowChange::Put(family, key, _) | RowChange::Delete(family, key)) = change;
            let old = match change {
                RowChange::Put(_, _, value) => {
                    rows.bytes += size(key, value);
                    let map = &mut rows.families[family as usize];
                    map.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                RowChange::Delete(..) => rows.families[family as usize].remove(key),
            };
            rows.bytes -= old.map_or(0, |old| size(key, &old));
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.save().map_err(|error| match error {
            StorageError::NoSpace { .. } => no_space(),
            other => EngineError(other.to_string()),
        })
    }

    fn usage(&self) -> EngineUsage {
        let bytes = EMPTY_BYTES + self.rows.read().bytes;
        EngineUsage { total_bytes: bytes, live_bytes: bytes }
    }
}

impl Database for MapEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Memory
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn view(&self) -> Box<dyn RowSource + '_> {
        Box::new(self.rows.read().clone())
    }

    fn view_count(&self) -> u64 {
        self.rows.read().views.get()
    }

    fn compact_all(&self) -> Result<(), StorageError> {
        if !self.has_space_to_flush()? {
            return Err(super::write_error(&self.path, no_space()));
        }
        self.save()
    }

    fn memory_bytes(&self) -> u64 {
        let rows = self.rows.read();
        let count: u64 = rows.families.iter().map(|map| map.len() as u64).sum();
        rows.bytes + count * ROW_OVERHEAD_BYTES
    }

    /// The next flush may grow the file, and a second file must still fit beside it afterwards.
    fn rewrite_bytes(&self) -> Option<u64> {
        let _saving = self.saving.try_lock()?;
        let saved = fs::metadata(self.path.join(EngineKind::Memory.file_name())).map_or(0, |file| file.len());
        let bytes = self.usage().total_bytes;
        Some(bytes + bytes.saturating_sub(saved))
    }

    fn flush_bytes(&self) -> u64 {
        SPARE_BYTES + self.usage().total_bytes
    }
}

impl RowSource for Rows {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        scan(&self.families[family as usize], &[], None, visit);
        Ok(())
    }
}
