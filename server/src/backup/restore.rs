//! Reads the backups at a destination.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use folkmoot_core::auth::{self, Auth};
use folkmoot_core::env::{Engine, Family, ScanStep, WriteBatch};
use folkmoot_core::mvcc::copy::Change;
use folkmoot_storage::archive::{RestoreRow, Rewrite, read_archive};
use folkmoot_storage::restore::RestoreOptions;
use folkmoot_storage::{CreateOptions, DataDir, Origin, StorageError, store};
use sha2::{Digest as _, Sha256};

use super::capture::puts;
use super::catalogue::bump_above;
use super::catalogue::time;
use super::destination::{self, Destination, OUTAGE};
use super::envelope::{self, Key};
use super::loader::Loader;
use super::{BackupError, History, Object, Provenance, Replay, Result, Target};
use crate::config::Secret;

type Visit<'a> = dyn FnMut(Family, &[u8], &[u8]) -> Result<()> + 'a;

const REPEAT_REVOCATIONS: &str = "repeat the revocations of users and tokens";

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

    /// Adds keys after those of the files.
    pub fn with_keys(mut self, keys: &[Secret]) -> Self {
        self.keys.extend(keys.iter().map(|key| Key(key.expose().as_bytes().to_vec().into())));
        self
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

    /// Reads all of an object, and checks it on its own. `progress` receives the size of each piece.
    pub(super) fn verify(&self, history: &History, object: &Object, progress: &dyn Fn(u64)) -> Result<()> {
        self.read(history, object, progress, &mut |family, key, row| {
            if family == Family::Rev {
                Change::decode(key, row)?;
            }
            Ok(())
        })
    }

    /// Downloads and decodes an object, and calls `visit` for each row. Fails if its header does not match its name.
    pub(super) fn read(
        &self,
        history: &History,
        object: &Object,
        progress: &dyn Fn(u64),
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        let path = history.path(object);
        // The decoders pass on only the text of an error.
        let is_outage = Cell::new(false);
        let on_error = |error: &io::Error| is_outage.set(error.kind() == OUTAGE);
        let read = || -> Result<()> {
            let inner = self.destination.get(&path).inspect_err(on_error)?;
            let bytes = Counted { inner, progress, on_error: &on_error };
            let content = envelope::open(bytes, &self.keys, &object.to_string())?;
            let header = read_archive(content, visit)?.header;
            if header.revision != object.revision || header.applied.index.0 != object.point.index {
                return Err("content does not match the name".into());
            }
            Ok(())
        };
        read().map_err(|error| BackupError {
            is_outage: is_outage.get(),
            ..self.failed("load a backup", &path, error)
        })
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
        Ok(Plan {
            chain: history.chain(target)?,
            repository: self,
            history,
            target,
            later_users: None,
            warnings: Vec::new(),
        })
    }
}

struct Counted<'a> {
    inner: Box<dyn Read + 'a>,
    progress: &'a dyn Fn(u64),
    on_error: &'a dyn Fn(&io::Error),
}

impl Read for Counted<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(bytes).inspect_err(self.on_error)?;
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
    /// The users at the end of the history, if the target lies before that.
    later_users: Option<Auth>,
    warnings: Vec<String>,
}

impl Plan {
    /// Makes the restore leave out the access that was taken away later in the history. Reads the newest state for that.
    ///
    /// # Errors
    /// The destination fails. A damaged backup is no error, because it may be the reason for an earlier target.
    pub fn apply_later_revocations(&mut self) -> Result<()> {
        // The plan's history ends early if the URL names one object.
        let history = self.repository.list()?.into_iter().find(|history| history.name == self.history.name);
        let history = history.unwrap_or_default();
        let reached = self.chain.iter().rfind(|object| self.target.includes(object));
        let is_later = |index: u64| reached.is_none_or(|reached| reached.point.index < index);
        let newest = history.newest_restorable();
        let mut known_index = newest.map_or(0, |newest| newest.point.index);

        if let Some(newest) = newest.filter(|newest| is_later(newest.point.index)) {
            let (latest, failure) = Replay::new(&self.repository, &history).latest_users(&newest);
            self.later_users = latest.filter(|(index, _)| is_later(*index)).map(|(_, users)| users);
            if let Some(error) = failure {
                if error.is_outage {
                    return Err(error);
                }
                self.warnings.push(format!("{REPEAT_REVOCATIONS} from this backup on: {error}"));
                known_index = u64::MAX;
            }
        }
        if let Some(newest) = newest
            && history.objects.iter().any(|object| object.point.index > known_index)
        {
            let since = time(newest.time_ms);
            self.warnings
                .push(format!("{REPEAT_REVOCATIONS} since {since}, because a change file is missing"));
        }

        // Those may belong to other clusters, so their users don't apply. Credentials may be unable to list them.
        let all = self.repository.list_with_siblings().unwrap_or_default();
        let first = history.objects.first();
        let is_later_history = |other: &&History| {
            other.is_written()
                && other.objects.first() != first
                && other.last_written_ms() > history.last_written_ms()
        };
        if let Some(later) = all.iter().rfind(is_later_history) {
            self.warnings.push(format!("{REPEAT_REVOCATIONS} of later histories, such as {}", later.name));
        }
        Ok(())
    }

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
        if let Some(users) = &self.later_users {
            digest.update(users.revision().to_be_bytes());
        }
        digest.finalize().into()
    }

    /// Creates a member with the state at the target, and returns the size and origin of its rows, with warnings.
    /// Nothing is left after an error.
    pub(crate) fn restore(
        &self,
        dir: &Path,
        options: RestoreOptions,
        rewrite: &mut Rewrite<'_>,
    ) -> Result<(u64, Provenance, Vec<String>)> {
        DataDir::check_vacant(dir)?;
        let RestoreOptions { identity, engine, wal_dir } = options;
        let options = CreateOptions { identity, origin: Origin::Backup, wal_dir };

        let mut loaded = Ok(Default::default());
        let created = store::create(dir, options, engine, |engine| {
            loaded = self.load(engine).and_then(|provenance| {
                let warnings = self.revoke(engine)?;
                rewrite_rows(engine, rewrite)?;
                Ok((engine.usage().live_bytes, provenance, warnings))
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
        let mut loader = Loader::new(&self.repository, &self.history, self.target, engine);
        let mut applied = loader.full(&self.chain[0])?;
        for (previous, object) in self.chain.iter().zip(&self.chain[1..]) {
            loader.changes(previous, object, &mut applied)?;
            // The target lies within this file.
            if applied.revision < object.revision {
                break;
            }
        }

        let mut batch = WriteBatch::new();
        let provenance = loader.finish(&mut batch)?;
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
            ..provenance
        })
    }

    /// Applies the later revocations to the loaded users, and returns a warning for each.
    fn revoke(&self, engine: &dyn Engine) -> Result<Vec<String>> {
        let mut warnings = self.warnings.clone();
        let Some(later) = &self.later_users else { return Ok(warnings) };

        // A new row would hide that these users have lost theirs.
        auth::rows::check_complete(engine)?;
        let restored = auth::rows::load(engine)?;
        let (users, revocations) = restored.with_revocations_of(later);
        let mut batch = WriteBatch::new();
        auth::rows::put_changes(&restored, &users, &mut batch);
        engine.write(&batch)?;

        warnings.extend(revocations.iter().map(|what| format!("{what} later, which still applies")));
        Ok(warnings)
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
