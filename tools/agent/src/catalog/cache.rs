//! The view on disk: a journal whose first batch has all services, and whose later ones have only the changes.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use serde::{Deserialize, Serialize};

use super::checkpoint::Checkpoint;
use super::coverage::{Followed, Source};
use super::{Entry, Namespace, Service, View};
use crate::disk::DataDir;
use crate::journal::{self, Batch, Extent};
use crate::metrics::{CACHE_FAILURES, INVALID_RECORDS};

/// The current records of a cache can be this many times larger than those in the store, because of escapes and
/// default values.
const CACHE_GROWTH_MAX: usize = 3;
/// No record within the limits of the registry has a larger entry.
const ENTRY_BYTES_MAX: usize = 4 << 20;

type Services = BTreeMap<String, Arc<Service>>;
/// The spellings of a name that is followed on demand.
type Checkpoints = BTreeMap<String, Option<Checkpoint>>;
/// By name in lower case.
type Watched = BTreeMap<String, Checkpoints>;

/// A line of the journal. `E` is an entry, or a reference to one.
#[derive(Serialize, Deserialize)]
enum Record<E> {
    /// Precedes the changes of its instances.
    Service {
        name: String,
        index: u64,
    },
    ForgetService {
        name: String,
    },
    Put(E),
    Remove {
        service: String,
        id: String,
    },
    /// Without spellings, the name is no longer followed.
    Watch {
        name: String,
        spellings: Checkpoints,
    },
    Position(Position),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    /// When the view was last known to be current.
    current_at: SystemTime,
    index: u64,
    names_index: u64,
    absent_index: u64,
}

/// The content of the journal. It shares all unchanged services and entries with the view.
pub(super) struct Saved {
    services: Services,
    watched: Watched,
    position: Position,
    extent: Extent,
}

impl Namespace {
    pub(crate) fn cache_path(&self, disk: &DataDir) -> PathBuf {
        // An agent that follows all services must never take some of them for the whole. No name has a slash.
        let mode = if self.demand.is_some() { "on-demand/" } else { "" };
        disk.views.file(&format!("{mode}{}={}", self.name, self.layout.namespace())).with_extension("jsonl")
    }

    /// Fills the view from its cache. Without a usable one, the view waits for the store.
    pub(crate) fn load(&self, path: &Path) {
        let bytes_max = self.bytes_max.saturating_mul(CACHE_GROWTH_MAX);
        let mut replay = Replay { bytes_max, ..Replay::default() };
        let extent = match journal::read(path, |line| replay.apply(line)) {
            Ok(extent) => extent,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                tracing::warn!(%error, ?path, "cannot use the cache, waiting for the store");
                return;
            }
        };

        if path.metadata().is_ok_and(|file| file.len() > extent.valid_bytes) {
            tracing::warn!(
                ?path,
                valid_bytes = extent.valid_bytes,
                "damaged or incomplete end of the cache skipped"
            );
        }
        // Each batch ends with a position, so without one the cache has no valid batch.
        let Some(position) = replay.position else { return };

        let mut view = View {
            index: position.index,
            names_index: position.names_index,
            absent_index: position.absent_index,
            stale_since: Some(position.current_at),
            is_ready: true,
            is_on_demand: self.demand.is_some(),
            has_dotted_names: self.layout.is_of_framework(),
            is_of_nodes: self.view.borrow().is_of_nodes,
            ..View::default()
        };
        let services = replay.services.into_iter().map(|(key, service)| (key, service.finish()));
        view.publish(services.collect());
        for (name, spellings) in replay.watched.clone() {
            let sources = spellings
                .into_iter()
                .map(|(spelling, checkpoint)| (spelling, Source { checkpoint, ..Source::default() }));
            let followed = Followed {
                is_read: true,
                stale_since: view.stale_since,
                sources: sources.collect(),
                ..Followed::default()
            };
            view.followed.insert(name, followed);
        }

        *self.saved.lock() =
            Some(Saved { services: view.services.clone(), watched: replay.watched, position, extent });
        self.view.send_replace(view);
    }

    /// Brings the cache up to date, and returns whether that succeeded. A failure is logged and counted.
    pub(crate) async fn save(self: &Arc<Self>, disk: &DataDir) -> bool {
        let namespace = Arc::clone(self);
        let path = self.cache_path(disk);
        let written = tokio::task::spawn_blocking(move || namespace.write_cache(&path)).await;
        let Err(error) = written.unwrap_or_else(|error| Err(error.into())) else { return true };

        CACHE_FAILURES.add(1);
        tracing::warn!(%error, namespace = self.name, "cannot write the cache to --data-dir, will retry");
        false
    }

    /// Appends the changes since the last save to the journal, or replaces it. Does nothing until the view is ready.
    fn write_cache(&self, path: &Path) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let view = self.view.borrow();
        if !view.is_ready {
            return Ok(());
        }

        let services = view.services.clone();
        let watched = watched(&view);
        let position = Position {
            current_at: view.stale_since_for(None).unwrap_or_else(SystemTime::now),
            index: view.index,
            names_index: view.names_index,
            absent_index: view.absent_index,
        };
        // The borrow would block updates of the view during the write.
        drop(view);

        // After a failure the content of the file is unknown, so the next attempt replaces it.
        let extent = match saved.take().filter(|old| old.extent.can_append(path)) {
            Some(old)
                if old.position == position
                    && old.watched == watched
                    && are_shared(&old.services, &services) =>
            {
                old.extent
            }
            Some(old) => journal::append(path, old.extent, |batch| {
                write_watches(batch, &old.watched, &watched)?;
                write_changes(batch, &old.services, &services, position)
            })?,
            None => journal::replace(path, |batch| {
                write_watches(batch, &Watched::new(), &watched)?;
                write_changes(batch, &Services::new(), &services, position)
            })?,
        };
        *saved = Some(Saved { services, watched, position, extent });
        Ok(())
    }
}

fn watched(view: &View) -> Watched {
    let mut watched = Watched::new();
    for (name, followed) in &view.followed {
        for (spelling, source) in &followed.sources {
            watched.entry(name.clone()).or_default().insert(spelling.clone(), source.checkpoint.clone());
        }
    }
    watched
}

/// Writes the records that lead from `old` to `new`.
fn write_watches(batch: &mut Batch, old: &Watched, new: &Watched) -> io::Result<()> {
    let dropped = old.keys().filter(|name| !new.contains_key(*name));
    let changed = new.keys().filter(|name| old.get(*name) != new.get(*name));
    for name in dropped.chain(changed) {
        let spellings = new.get(name).cloned().unwrap_or_default();
        batch.push(&Record::<&Entry>::Watch { name: name.clone(), spellings })?;
    }
    Ok(())
}

/// Returns whether both maps hold the very same services. The view copies what it changes, so their content is then
/// equal.
fn are_shared(old: &Services, new: &Services) -> bool {
    old.values().map(Arc::as_ptr).eq(new.values().map(Arc::as_ptr))
}

/// Writes the records that lead from `old` to `new`. The view copies what it changes, so an equal address means equal
/// content.
fn write_changes(batch: &mut Batch, old: &Services, new: &Services, position: Position) -> io::Result<()> {
    let mut push = |record: Record<&Entry>| batch.push(&record);
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        push(Record::ForgetService { name: key.clone() })?;
    }

    for (key, service) in new {
        let old_entries = match old.get(key) {
            Some(old) if Arc::ptr_eq(old, service) => continue,
            Some(old) => &old.entries[..],
            None => &[],
        };
        push(Record::Service { name: service.name.clone(), index: service.index })?;

        for Entry { instance, .. } in unshared(old_entries, &service.entries) {
            if service.position(&instance.service, &instance.id).is_err() {
                push(Record::Remove { service: instance.service.clone(), id: instance.id.clone() })?;
            }
        }
        for entry in unshared(&service.entries, old_entries) {
            push(Record::Put(entry))?;
        }
    }
    push(Record::Position(position))
}

/// Returns those of `entries` that are not among `others`.
fn unshared<'a>(entries: &'a [Arc<Entry>], others: &[Arc<Entry>]) -> impl Iterator<Item = &'a Entry> {
    let others: HashSet<_> = others.iter().map(Arc::as_ptr).collect();
    entries.iter().filter(move |entry| !others.contains(&Arc::as_ptr(entry))).map(Arc::as_ref)
}

/// The state after some records of a journal.
#[derive(Default)]
struct Replay {
    /// By name in lower case.
    services: BTreeMap<String, ReplayedService>,
    watched: Watched,
    position: Option<Position>,
    /// Length of the lines of the current entries.
    bytes: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct ReplayedService {
    name: String,
    index: u64,
    /// By service and id.
    entries: BTreeMap<(String, String), ReplayedEntry>,
}

struct ReplayedEntry {
    entry: Arc<Entry>,
    line_bytes: usize,
}

impl Replay {
    /// Applies one line of the journal. Fails if it is no record, or if the entries outgrow `bytes_max`.
    fn apply(&mut self, line: &[u8]) -> io::Result<()> {
        let record = serde_json::from_slice::<Record<Box<Entry>>>(line);
        match record.map_err(|_| io::Error::other("record has an unknown format"))? {
            Record::Service { name, index } => {
                let service = self.service(&name);
                service.name = name;
                service.index = index;
            }
            Record::ForgetService { name } => {
                let service = self.services.remove(&name).unwrap_or_default();
                self.bytes -= service.entries.values().map(|replayed| replayed.line_bytes).sum::<usize>();
            }
            Record::Put(entry) => self.put(*entry, line.len()),
            Record::Remove { service, id } => self.remove(&(service, id)),
            Record::Watch { name, spellings } if spellings.is_empty() => {
                self.watched.remove(&name);
            }
            Record::Watch { name, spellings } => {
                self.watched.insert(name, spellings);
            }
            Record::Position(position) => self.position = Some(position),
        }

        if self.bytes > self.bytes_max {
            return Err(io::Error::other("cache too large for --max-memory-bytes"));
        }
        Ok(())
    }

    fn service(&mut self, name: &str) -> &mut ReplayedService {
        self.services.entry(name.to_ascii_lowercase()).or_default()
    }

    /// Inserts or replaces an entry. It is built anew, because the journal does not hold its size.
    fn put(&mut self, saved: Entry, line_bytes: usize) {
        let key = (saved.instance.service.clone(), saved.instance.id.clone());
        self.remove(&key);

        let entry =
            Entry { create_index: saved.create_index, ..Entry::new(saved.instance, saved.index, saved.ip) };
        if entry.bytes <= ENTRY_BYTES_MAX {
            self.bytes += line_bytes;
            self.service(&key.0).entries.insert(key, ReplayedEntry { entry: Arc::new(entry), line_bytes });
        } else if INVALID_RECORDS.is_worth_a_log_line() {
            tracing::warn!(service = ?key.0, "cached record too large, skipped");
        }
    }

    fn remove(&mut self, key: &(String, String)) {
        if let Some(removed) = self.service(&key.0).entries.remove(key) {
            self.bytes -= removed.line_bytes;
        }
    }
}

impl ReplayedService {
    fn finish(self) -> Service {
        let entries: Vec<_> = self.entries.into_values().map(|replayed| replayed.entry).collect();
        let emptied = entries.is_empty().then(Instant::now);
        Service { name: self.name, index: self.index, entries, emptied, ..Service::default() }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use folkmoot_client::recipes::registry::Instance;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::super::tests::instances;
    use super::super::{Catalog, EMPTY_SERVICE_TIME};
    use super::*;

    fn restart(path: &Path, bytes_max: usize) -> Arc<Namespace> {
        let namespace = Catalog::within(&["default".into()], bytes_max, None).default_namespace().clone();
        namespace.load(path);
        namespace
    }

    fn content(namespace: &Namespace) -> String {
        let view = namespace.view.borrow();
        let services = Vec::from_iter(view.services.values().map(|one| (&one.name, one.index, &one.entries)));
        format!("{:?}", (view.is_ready, view.index, view.names_index, view.absent_index, services))
    }

    /// Changes the view, saves it, and returns the length of the file.
    fn save(namespace: &Namespace, path: &Path, change: impl FnOnce(&mut View)) -> usize {
        namespace.view.send_modify(|view| {
            change(view);
            view.is_ready = true;
        });
        namespace.write_cache(path).unwrap();
        path.metadata().unwrap().len() as usize
    }

    #[test]
    fn a_change_adds_one_record_also_after_a_restart_and_the_file_stays_bounded() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cache");
        let instance = |id: u32| Instance::new("a", "10.0.0.1:1").id(id.to_string());
        let whole =
            save(&restart(&path, usize::MAX), &path, |view| view.apply(1, (0..500).map(instance), &[]));

        let namespace = restart(&path, usize::MAX);
        assert_eq!(save(&namespace, &path, |_| ()), whole);
        for weight in 1..1000 {
            let length = save(&namespace, &path, |view| view.apply(1, [instance(0).weight(weight)], &[]));
            assert!(length < 3 * whole);
            assert!(weight > 1 || (100..1000).contains(&(length - whole)));
        }
        assert_eq!(content(&restart(&path, whole / CACHE_GROWTH_MAX + 10)), content(&namespace));
        assert!(!restart(&path, whole / 10).view.borrow().is_ready);

        fs::remove_file(&path).unwrap();
        save(&namespace, &path, |_| ());
        assert_eq!(content(&restart(&path, usize::MAX)), content(&namespace));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_cache_that_is_cut_or_damaged_at_any_byte_has_the_last_state_before_it(
            steps in vec((instances("[aAb]", 6), any::<bool>(), any::<bool>()), 1..8),
            damaged_at: Index,
            is_cut: bool,
        ) {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("cache");
            let mut namespace = restart(&path, usize::MAX);
            let mut states = BTreeMap::from([(0, content(&namespace))]);
            for (number, (instances, purges, restarts)) in (0..).zip(steps) {
                let length = save(&namespace, &path, |view| {
                    view.replace(1, instances);
                    view.set_ip("a", "host1", [10, 0, 1, number].into());
                    if purges {
                        view.purge(Instant::now() + EMPTY_SERVICE_TIME);
                    }
                });
                states.insert(length, content(&namespace));
                let restarted = restart(&path, usize::MAX);
                prop_assert_eq!(content(&restarted), content(&namespace));
                if restarts {
                    namespace = restarted;
                }
            }

            let mut bytes = fs::read(&path).unwrap();
            let at = damaged_at.index(bytes.len());
            if is_cut { bytes.truncate(at) } else { bytes[at] ^= 1 }
            fs::write(&path, bytes).unwrap();
            let namespace = restart(&path, usize::MAX);
            prop_assert_eq!(&content(&namespace), states.range(..=at).next_back().unwrap().1);

            save(&namespace, &path, |view| view.apply(1, [Instance::new("later", "10.0.0.1:1").id("1")], &[]));
            prop_assert_eq!(content(&restart(&path, usize::MAX)), content(&namespace));
        }
    }
}
