//! Reads the backups at a destination.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::rows::has_head;
use folkmoot_core::env::{Engine, Family, MemoryEngine, ScanStep, WriteBatch};
use folkmoot_core::lease;
use folkmoot_core::mvcc::copy::{Change, describes_history};
use folkmoot_core::node::is_restored_row;
use folkmoot_core::types::LeaseId;
use folkmoot_storage::archive::{RestoreRow, Rewrite, RowSource as _, read_archive};
use folkmoot_storage::restore::RestoreOptions;
use folkmoot_storage::{CreateOptions, DataDir, Origin, StorageError, store};
use sha2::{Digest as _, Sha256};

use super::capture::{WHOLE, puts};
use super::catalogue::bump_above;
use super::destination::{self, Destination};
use super::envelope::{self, Key};
use super::{BackupError, History, Object, Provenance, Result, Target};

/// Size at which restored rows are written.
const BATCH_BYTES: usize = 4 << 20;

type Visit<'a> = dyn FnMut(Family, &[u8], &[u8]) -> Result<()> + 'a;

/// A destination and its keys. Its calls block, and must not run on an asynchronous runtime.
pub struct Repository {
    url: String,
    /// Name of the object, if the URL named one. `url` is then its folder.
    object: Option<String>,
    pub(super) destination: Box<dyn Destination>,
    pub(super) keys: Vec<Key>,
}

impl Repository {
    /// Reads the keys, and does not access the destination yet. The URL may also name one history or one object.
    ///
    /// # Errors
    /// The URL, a key file or a variable for S3 is invalid.
    pub fn new(url: &str, key_files: &[PathBuf]) -> Result<Self> {
        let keys = key_files.iter().map(|path| Key::load(path)).collect::<Result<_>>()?;
        let name = url.rsplit('/').next().filter(|name| Object::is_name(name));
        let url = name.and_then(|name| url.strip_suffix(name)).unwrap_or(url);
        let destination = destination::at(&url.parse()?)?;
        Ok(Self { destination, url: url.trim_end_matches('/').into(), object: name.map(String::from), keys })
    }

    /// Returns the URL of a path within the destination.
    pub fn url(&self, path: &str) -> String {
        if path.is_empty() { self.url.clone() } else { format!("{}/{path}", self.url) }
    }

    pub(super) fn failed(&self, action: &str, path: &str, error: impl std::fmt::Display) -> BackupError {
        format!("cannot {action}: {error}; url={}", self.url(path)).into()
    }

    pub(super) fn list(&self) -> Result<Vec<History>> {
        let listing = self.destination.list().map_err(|error| self.failed("list the backups", "", error))?;
        Ok(History::all(&listing))
    }

    /// Returns the histories that have backups, oldest first.
    ///
    /// # Errors
    /// The destination fails.
    pub fn histories(&self) -> Result<Vec<History>> {
        let mut histories = self.list()?;
        if let Some(name) = &self.object {
            // The URL is then the object's own folder, whose history has no name.
            histories.retain(|history| history.name.is_empty());
            for history in &mut histories {
                history.narrow_to(name);
            }
        }
        histories.retain(|history| !history.objects.is_empty());
        Ok(histories)
    }

    /// Returns the error for a destination without histories.
    pub fn no_backups(&self) -> BackupError {
        let advice = "pass the URL of --backup-to, or download a single snapshot and pass its path";
        let url = self.url(self.object.as_deref().unwrap_or_default());
        format!("no backups found: {advice}; url={url}").into()
    }

    /// Lists the whole destination, even if the URL names one history in it.
    fn list_with_siblings(&self) -> Result<Vec<History>> {
        match self.url.rsplit_once('/') {
            Some((parent, name)) if History::is_name(name) => Self::new(&format!("{parent}/"), &[])?.list(),
            _ => self.list(),
        }
    }

    /// Reads all of an object, and checks it. `progress` receives the size of each piece.
    ///
    /// # Errors
    /// The destination fails, no key fits, or the object is damaged.
    pub fn verify(&self, history: &History, object: &Object, progress: &dyn Fn(u64)) -> Result<()> {
        self.read(history, object, progress, &mut |family, key, row| {
            if family == Family::Rev {
                Change::decode(key, row)?;
            }
            Ok(())
        })
    }

    /// Downloads and decodes an object, and calls `visit` for each row. Fails if its header does not match its name.
    fn read(
        &self,
        history: &History,
        object: &Object,
        progress: &dyn Fn(u64),
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        let path = history.path(object);
        let read = || -> Result<()> {
            let bytes = Counted { inner: self.destination.get(&path)?, progress };
            let content = envelope::open(bytes, &self.keys, &object.to_string())?;
            let header = read_archive(content, visit)?.header;
            if header.revision != object.revision || header.applied.index.0 != object.point.index {
                return Err("content does not match the name".into());
            }
            Ok(())
        };
        read().map_err(|error| self.failed("load a backup", &path, error))
    }

    /// Selects the objects that lead to a state.
    ///
    /// # Errors
    /// The destination fails, has no history or several, or does not cover the target. The error lists the choices.
    pub fn plan(self, target: Target) -> Result<Plan> {
        let mut histories = self.histories()?;
        if histories.len() > 1 {
            let line = |history: &History| format!("\n  {}  {}", self.url(&history.name), history.summary());
            let lines: String = histories.iter().map(line).collect();
            return Err(format!(
                "destination has more than one history: restore from one of these URLs{lines}"
            )
            .into());
        }

        let history = histories.pop().ok_or_else(|| self.no_backups())?;
        Ok(Plan { chain: history.chain(target)?, repository: self, history, target })
    }
}

struct Counted<'a> {
    inner: Box<dyn Read + 'a>,
    progress: &'a dyn Fn(u64),
}

impl Read for Counted<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(bytes)?;
        (self.progress)(count as u64);
        Ok(count)
    }
}

/// A full backup, and the change files that lead from it to a target.
pub struct Plan {
    repository: Repository,
    history: History,
    chain: Vec<Object>,
    target: Target,
}

impl Plan {
    /// Returns the bump that takes the restored revision above all that the destination has seen, in any history.
    ///
    /// All members get the same result, until the restored cluster has begun its own history.
    ///
    /// # Errors
    /// The destination cannot be listed.
    pub fn revision_bump(&self) -> Result<u64> {
        let reached = self.chain.iter().rfind(|object| self.target.includes(object));
        let histories = self.repository.list_with_siblings()?;
        Ok(bump_above(&histories, reached.map_or(0, |object| object.revision)))
    }

    /// Returns a digest that is equal only for plans with the same result.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let mut digest = Sha256::new();
        for object in &self.chain {
            digest.update(object.to_string());
        }

        // The target affects the result only if it lies within an object.
        let cuts_an_object = !self.chain.iter().all(|object| self.target.includes(object));
        if cuts_an_object && let Target::Revision(cut) | Target::Time(cut) = self.target {
            digest.update(cut.to_be_bytes());
        }
        digest.finalize().into()
    }

    /// Creates a member with the state at the target, and returns the size and origin of its rows.
    /// Nothing is left after an error.
    pub(crate) fn restore(
        &self,
        dir: &Path,
        options: RestoreOptions,
        rewrite: &mut Rewrite<'_>,
    ) -> Result<(u64, Provenance)> {
        DataDir::check_vacant(dir)?;
        let RestoreOptions { identity, engine, wal_dir } = options;
        let options = CreateOptions { identity, origin: Origin::Backup, wal_dir };

        let mut loaded = Ok(Default::default());
        let created = store::create(dir, options, engine, |engine| {
            loaded = self.load(engine).and_then(|provenance| {
                rewrite_rows(engine, rewrite)?;
                Ok((engine.usage().live_bytes, provenance))
            });
            match &loaded {
                Ok(_) => Ok(()),
                Err(error) => Err(StorageError::Rewrite(error.to_string())),
            }
        });

        // A failure to load has also failed the creation, but is no error of the storage.
        let loaded = loaded?;
        created?;
        Ok(loaded)
    }

    /// Writes the state at the target into an empty engine, without the members and alarms of the old cluster.
    fn load(&self, engine: &dyn Engine) -> Result<Provenance> {
        let mut loader = Loader {
            plan: self,
            engine,
            leased: BTreeMap::new(),
            later: MemoryEngine::new(),
            provenance: Provenance::default(),
        };

        let mut applied = loader.full(&self.chain[0])?;
        for (previous, object) in self.chain.iter().zip(&self.chain[1..]) {
            loader.changes(previous, object, &mut applied)?;
            // The target lies within this file.
            if applied.revision < object.revision {
                break;
            }
        }

        let mut batch = WriteBatch::new();
        // A file that ends after the target contributes keys, but no leases. Add the leases that those keys need.
        for id in loader.leased.into_values().flatten().map(lease::rows::key) {
            if engine.get(Family::Lease, &id)?.is_none() {
                // A lease that began and ended between two change files is in neither.
                let row = loader.later.get(Family::Lease, &id)?;
                batch.put(Family::Lease, &id, &row.unwrap_or_else(|| lease::rows::substitute().into()));
            }
        }
        applied.write(&mut batch);
        engine.write(&batch)?;

        // A revision within a change file has no time in the catalogue.
        let as_of_ms = match self.target {
            Target::Time(time_ms) => Some(time_ms),
            target => self.chain.last().filter(|last| target.includes(last)).map(|last| last.time_ms),
        };
        Ok(Provenance {
            cluster_id: Some(applied.cluster_id.0),
            revision: applied.revision,
            as_of_ms,
            ..loader.provenance
        })
    }
}

/// Passes the rows of the families `sys` and `meta` through `rewrite`, and writes its output to the engine.
fn rewrite_rows(engine: &dyn Engine, rewrite: &mut Rewrite<'_>) -> Result<()> {
    let mut old_rows = WriteBatch::new();
    let mut batch = WriteBatch::new();
    for family in [Family::Sys, Family::Meta] {
        engine.scan(family, &[], None, &mut |key, value| {
            old_rows.put(family, key, value);
            ScanStep::Next
        })?;
    }

    for (family, key, value) in puts(&old_rows) {
        rewrite(RestoreRow::Row { family, key, value }, &mut batch)?;
    }
    rewrite(RestoreRow::End, &mut batch)?;
    Ok(engine.write(&batch)?)
}

struct Loader<'a> {
    plan: &'a Plan,
    engine: &'a dyn Engine,
    /// The keys that were restored from files which end after the target, with their leases.
    leased: BTreeMap<Vec<u8>, Option<LeaseId>>,
    /// The leases in those files.
    later: MemoryEngine,
    provenance: Provenance,
}

fn write_if_large(engine: &dyn Engine, batch: &mut WriteBatch) -> Result<()> {
    if batch.size_bytes() >= BATCH_BYTES {
        engine.write(batch)?;
        batch.clear();
    }
    Ok(())
}

impl Loader<'_> {
    /// Loads a full backup without the members and alarms of its cluster. Returns its applied position.
    fn full(&mut self, object: &Object) -> Result<Applied> {
        let mut batch = WriteBatch::new();
        let ignore_progress = |_bytes: u64| {};
        let Plan { repository, history, .. } = &self.plan;
        repository.read(history, object, &ignore_progress, &mut |family, key, row| {
            self.provenance.add_row(family, key, row);
            if family != Family::Sys || is_restored_row(key) {
                batch.put(family, key, row);
            }
            write_if_large(self.engine, &mut batch)
        })?;
        self.engine.write(&batch)?;
        Ok(Applied::load(self.engine)?.ok_or("backup has no applied position")?)
    }

    /// Applies the change file `object` up to the target, and advances `applied`. `previous` precedes it in the chain.
    /// Its keys are applied revision by revision, its leases and users only if the target includes the whole file.
    fn changes(&mut self, previous: &Object, object: &Object, applied: &mut Applied) -> Result<()> {
        let target = self.plan.target;
        let is_whole_file = target.includes(object);

        let mut is_past_target = false;
        let mut batch = WriteBatch::new();
        let mut tables = WriteBatch::new();
        let mut meta_rows = WriteBatch::new();
        let mut scratch = Vec::new();
        // Write the revisions as they arrive, and collect the other rows for later. `drop` ignores the progress.
        self.plan.repository.read(&self.plan.history, object, &drop, &mut |family, key, row| {
            if family != Family::Rev {
                let rows = if family == Family::Meta { &mut meta_rows } else { &mut tables };
                rows.put(family, key, row);
                return Ok(());
            }

            let change = Change::decode(key, row)?;
            if is_past_target {
                return Ok(());
            }

            let begins_revision = change.revision() != applied.revision;
            if begins_revision {
                if change.revision() - 1 != applied.revision {
                    return Err(format!("revisions are missing after {}", applied.revision).into());
                }
                if !is_whole_file && is_after(&change, previous, target)? {
                    is_past_target = true;
                    return Ok(());
                }
                applied.revision += 1;
            }

            change.write(&mut batch, &mut scratch);
            self.provenance.add_change(&change);
            if !is_whole_file {
                self.leased.insert(change.key().to_vec(), change.lease());
            }
            write_if_large(self.engine, &mut batch)
        })?;

        // The file's meta rows hold the applied position at its end.
        let meta = MemoryEngine::new();
        meta.write(&meta_rows)?;
        let end = meta.applied()?;
        let is_complete = applied.revision == object.revision && end.revision == object.revision;
        if !is_past_target && !is_complete {
            return Err(format!("change file lacks its last revisions; name={object}").into());
        }

        if is_whole_file {
            *applied = end;
            let replaces_all_tables = meta.get(Family::Meta, WHOLE)?.is_some();
            if replaces_all_tables {
                self.delete_tables(&mut batch)?;
            }
            change_tables(&tables, &mut batch);
            for (family, key, row) in puts(&meta_rows).filter(|(_, key, _)| describes_history(key)) {
                batch.put(family, key, row);
            }
        } else {
            // The leases and users of this file are those after the target. Keep them aside, without the deletions, for
            // restored keys whose lease is missing.
            let mut granted = WriteBatch::new();
            for (family, key, row) in puts(&tables).filter(|(.., row)| !row.is_empty()) {
                granted.put(family, key, row);
            }
            self.later.write(&granted)?;
        }

        // A member can save its tables before the scrub has found their damage. The store would then be open to all.
        let had_users = has_head(self.engine)?;
        self.engine.write(&batch)?;
        if had_users && !has_head(self.engine)? {
            let advice = "restore a time or a revision before it";
            return Err(format!(
                "change file is from a member that had lost its users: {advice}; name={object}"
            )
            .into());
        }
        Ok(())
    }

    /// Adds the deletion of all leases, users and roles, and of the format, to `batch`.
    fn delete_tables(&self, batch: &mut WriteBatch) -> Result<()> {
        for family in [Family::Lease, Family::Sys] {
            self.engine.scan(family, &[], None, &mut |key, _| {
                batch.delete(family, key);
                ScanStep::Next
            })?;
        }
        Ok(())
    }
}

/// Adds the rows of leases and users in a change file to `batch`. An empty row is a deletion.
fn change_tables(rows: &WriteBatch, batch: &mut WriteBatch) {
    for (family, key, row) in puts(rows) {
        if row.is_empty() { batch.delete(family, key) } else { batch.put(family, key, row) }
    }
}

/// Returns whether the revision that begins with `first` is after the target. It follows the object `previous`. Fails
/// for a revision without a time, unless `previous` has already reached the target time.
fn is_after(first: &Change<'_>, previous: &Object, target: Target) -> Result<bool> {
    Ok(match target {
        Target::Newest => false,
        Target::Revision(revision) => first.revision() > revision,
        Target::Time(time_ms) if first.time_ms().is_none() && previous.time_ms < time_ms => {
            return Err(format!("revision {} has no time, use --rev", first.revision()).into());
        }
        Target::Time(time_ms) => first.time_ms().is_none_or(|write_ms| write_ms.cast_signed() > time_ms),
    })
}
