//! Applies a full backup and its change files to an engine.

use std::collections::BTreeMap;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::rows::has_head;
use folkmoot_core::env::{Engine, Family, MemoryEngine, ScanStep, WriteBatch};
use folkmoot_core::lease;
use folkmoot_core::mvcc::copy::{Change, describes_history};
use folkmoot_core::node::is_restored_row;
use folkmoot_core::types::LeaseId;
use folkmoot_storage::archive::RowSource as _;

use super::capture::{WHOLE, puts};
use super::{History, Object, Provenance, Repository, Result, Target};

/// Size at which restored rows are written.
const BATCH_BYTES: usize = 4 << 20;

pub(super) struct Loader<'a> {
    repository: &'a Repository,
    history: &'a History,
    target: Target,
    engine: &'a dyn Engine,
    has_keys: bool,
    progress: &'a dyn Fn(u64),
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

impl<'a> Loader<'a> {
    /// Loads the state at `target` into an empty engine.
    pub fn new(
        repository: &'a Repository,
        history: &'a History,
        target: Target,
        engine: &'a dyn Engine,
    ) -> Self {
        Self {
            repository,
            history,
            target,
            engine,
            has_keys: true,
            progress: &drop,
            leased: BTreeMap::new(),
            later: MemoryEngine::new(),
            provenance: Provenance::default(),
        }
    }

    /// Loads whole objects, and checks their keys without storing them. `progress` receives the size of each piece.
    pub fn without_keys(
        repository: &'a Repository,
        history: &'a History,
        engine: &'a dyn Engine,
        progress: &'a dyn Fn(u64),
    ) -> Self {
        Self { has_keys: false, progress, ..Self::new(repository, history, Target::Newest, engine) }
    }

    /// Adds the leases that the keys of a partly applied change file need. Returns the origin of the loaded rows.
    pub fn finish(self, batch: &mut WriteBatch) -> Result<Provenance> {
        for id in self.leased.into_values().flatten().map(lease::rows::key) {
            if self.engine.get(Family::Lease, &id)?.is_none() {
                // A lease that began and ended between two change files is in neither.
                let row = self.later.get(Family::Lease, &id)?;
                batch.put(Family::Lease, &id, &row.unwrap_or_else(|| lease::rows::substitute().into()));
            }
        }
        Ok(self.provenance)
    }

    /// Loads a full backup without the members and alarms of its cluster. Returns its applied position.
    pub fn full(&mut self, object: &Object) -> Result<Applied> {
        let mut batch = WriteBatch::new();
        self.repository.read(self.history, object, self.progress, &mut |family, key, row| {
            self.provenance.add_row(family, key, row);
            let is_kept = match family {
                Family::Rev => Change::decode(key, row).map(|_| self.has_keys)?,
                Family::Idx => self.has_keys,
                Family::Sys => is_restored_row(key),
                Family::Lease | Family::Meta => true,
            };
            if is_kept {
                batch.put(family, key, row);
            }
            write_if_large(self.engine, &mut batch)
        })?;
        self.engine.write(&batch)?;
        Ok(Applied::load(self.engine)?.ok_or("backup has no applied position")?)
    }

    /// Applies the change file `object` up to the target, and advances `applied`. `previous` precedes it in the chain.
    /// Its keys are applied revision by revision, its leases and users only if the target includes the whole file.
    pub fn changes(&mut self, previous: &Object, object: &Object, applied: &mut Applied) -> Result<()> {
        let target = self.target;
        let is_whole_file = target.includes(object);

        let mut is_past_target = false;
        let mut batch = WriteBatch::new();
        let mut tables = WriteBatch::new();
        let mut meta_rows = WriteBatch::new();
        let mut scratch = Vec::new();
        // Write the revisions as they arrive, and collect the other rows for later.
        self.repository.read(self.history, object, self.progress, &mut |family, key, row| {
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

            if self.has_keys {
                change.write(&mut batch, &mut scratch);
            }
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
