//! The key store: the index, the revisions, and the changes that the engine has not stored yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::ages::Ages;
use super::gc;
use super::index::{Live, Tree};
use super::load::{Loaded, load};
use super::page_counts::PageCounts;
use super::pieces::{Deferred, Rows};
use super::quota::Quotas;
use super::range::View;
use super::reader::Reader;
use super::space::TurnoverCounter;
use super::txn::Txn;
use super::values::Values;
use super::versions::{Bookmark, Clock};
use crate::env::{Engine, EngineError, WriteBatch};
use crate::error::{Error, Failure, Fatal};
use crate::event::EventBatch;
use crate::limits::VALUE_CACHE_BYTES_DEFAULT;
use crate::mutant::mutant;
use crate::revision_meta::RevisionMeta;
use crate::types::{LeaseId, Revision};

/// Options of a store.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Memory for cached values, in bytes. Values that the engine has not stored yet stay in memory even above this
    /// limit.
    pub value_cache_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { value_cache_bytes: VALUE_CACHE_BYTES_DEFAULT }
    }
}

/// Numbers for metrics. Operations are counted since the start of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreCounts {
    /// Puts, including those in transactions.
    pub puts: u64,
    /// Bytes of keys and values in these puts.
    pub put_bytes: u64,
    /// Range deletions, plus one for each key deleted by a lease revocation.
    pub deletes: u64,
    /// Ranges read by transactions that may write.
    pub ranges: u64,
    /// Commands with more than one operation.
    pub txns: u64,
    /// Live keys.
    pub keys: usize,
    /// Estimated memory of the index of the live keys, in bytes, without cached values.
    pub index_bytes: usize,
    /// Memory of cached values, in bytes.
    pub value_bytes: usize,
}

/// Per-key index overhead beyond the record and the key bytes: allocator overhead and unused node capacity.
const KEY_OVERHEAD_BYTES: usize = 16;
/// Capacity that the queue of unstored changes keeps while it is empty.
const UNSTORED_CAPACITY_KEPT: usize = 8192;

/// State shared by the writer and the readers, behind one lock. The writer holds the lock for one command.
pub(super) struct State {
    pub tree: Tree,
    pub revision: i64,
    pub compact_revision: i64,
    /// The compact revision before the current one. Equal to `compact_revision` if unknown.
    pub previous_compact_revision: i64,
    /// The engine holds all changes up to this main revision.
    pub stored_revision: i64,
    /// The changes after `stored_revision`, oldest first. Deferred rows and the watch hub share them.
    pub unstored: VecDeque<Arc<EventBatch>>,
    pub values: Values,
    /// Whether an engine failure interrupted a command and left the state partly updated.
    pub broken: bool,
    /// Whether a snapshot install is replacing the engine's rows. Reads fail with `Timeout` until it finishes.
    pub closed: bool,
    /// Incremented before and after a snapshot replaces the rows. A read is invalid if the epoch changed while it ran.
    pub epoch: u64,
    /// Bytes of all live keys.
    pub key_bytes: usize,
    /// The live keys, counted by the revision of their last put.
    pub ages: Ages,
    /// The times of the revisions, as far as a search by time needs them.
    pub clock: Clock,
    /// Usage of the prefixes that have a quota.
    pub quotas: Mutex<Quotas>,
    /// Operation counters; [`Self::counts`] fills in the other fields.
    pub operations: StoreCounts,
}

impl State {
    pub fn check_whole(&self) -> Result<(), Failure> {
        if self.broken {
            let reason = "a command was interrupted, the key store is inconsistent";
            return Err(Fatal::Damaged(reason.into()).into());
        }
        if self.closed {
            // Clients retry a timeout, on this or another member.
            return Err(Error::Timeout.into());
        }
        Ok(())
    }

    /// Returns the numbers for metrics.
    pub fn counts(&self) -> StoreCounts {
        let keys = self.tree.len();
        StoreCounts {
            keys,
            index_bytes: self.key_bytes + keys * (size_of::<Live>() + KEY_OVERHEAD_BYTES),
            value_bytes: self.values.bytes(),
            ..self.operations
        }
    }

    /// Returns the view for reads between commands.
    pub fn view<'a>(&'a self, engine: &'a dyn Engine) -> View<'a> {
        View {
            engine,
            tree: &self.tree,
            unstored: &self.unstored,
            revision: self.revision,
            compact_revision: self.compact_revision,
            stored_revision: self.stored_revision,
            written: false,
        }
    }
}

pub(super) struct Shared {
    pub page_counts: Mutex<PageCounts>,
    pub engine: Arc<dyn Engine>,
    pub state: RwLock<State>,
    /// The newest write. It has its own lock, so that watch responses never wait for a command.
    pub bookmark: Mutex<Bookmark>,
    pub turnover: TurnoverCounter,
}

/// The keys and their history; owned by the thread that applies commands.
pub struct Store {
    pub(super) shared: Arc<Shared>,
    /// Buffer for row keys, reused by all commands.
    pub(super) scratch: Vec<u8>,
    pub(super) deferred: Deferred,
    /// Time and author of the current command.
    pub(super) revision_meta: Option<RevisionMeta>,
    /// Most work of the current command.
    pub(super) allowance_bytes: Option<usize>,
    /// See [`Self::set_kept_response_bytes`].
    pub(super) kept_response_bytes: usize,
    /// Whether a compaction must still be recorded by [`Self::record_compaction`].
    compaction_unrecorded: bool,
}

impl Store {
    /// Builds the index from the rows of `engine`, which must hold all changes up to `revision`.
    ///
    /// Pass the `revision` and `compact_revision` that were persisted with the rows, or 1 and -1 for a new store.
    ///
    /// # Errors
    /// The engine fails, a row is damaged or newer than `revision`, or `compact_revision` is above `revision`.
    pub fn open(
        engine: Arc<dyn Engine>,
        revision: i64,
        compact_revision: i64,
        options: Options,
    ) -> Result<Self, Fatal> {
        let Loaded { tree, key_bytes, ages } = load(engine.as_ref(), revision, compact_revision)?;
        let previous_compact_revision = gc::load_previous(engine.as_ref(), compact_revision)?;
        let revision = match mutant!("revision_is_derived_from_the_rows_left") {
            true => tree.iter().map(|live| live.mod_main).max().unwrap_or(1),
            false => revision,
        };
        let bookmark = Bookmark::load(engine.as_ref(), revision)?;
        let state = State {
            tree,
            revision,
            compact_revision,
            previous_compact_revision,
            stored_revision: revision,
            unstored: VecDeque::new(),
            values: Values::new(options.value_cache_bytes),
            broken: false,
            closed: false,
            epoch: 0,
            key_bytes,
            ages,
            clock: Clock::load(engine.as_ref(), bookmark.time_ms)?,
            quotas: Mutex::default(),
            operations: StoreCounts::default(),
        };
        let shared = Arc::new(Shared {
            page_counts: Mutex::default(),
            engine,
            state: RwLock::new(state),
            bookmark: Mutex::new(bookmark),
            turnover: TurnoverCounter::default(),
        });
        Ok(Self {
            shared,
            scratch: Vec::new(),
            deferred: Deferred::new(usize::MAX),
            revision_meta: None,
            allowance_bytes: None,
            kept_response_bytes: 0,
            compaction_unrecorded: false,
        })
    }

    /// Returns the engine that stores the rows.
    pub fn engine(&self) -> &dyn Engine {
        self.shared.engine.as_ref()
    }

    /// Stops all reads, because the engine's rows are about to be replaced. They resume with [`Self::reopen`].
    pub fn close(&mut self) {
        let mut state = self.shared.state.write();
        state.closed = true;
        state.epoch += 1;
    }

    /// Rebuilds the index from the engine's new rows and resumes reads.
    ///
    /// # Errors
    /// As [`Self::open`]. The store stays closed then.
    pub fn reopen(&mut self, revision: i64, compact_revision: i64, options: Options) -> Result<(), Fatal> {
        let Loaded { tree, key_bytes, ages } = load(self.engine(), revision, compact_revision)?;
        let previous_compact_revision = gc::load_previous(self.engine(), compact_revision)?;
        let bookmark = Bookmark::load(self.engine(), revision)?;
        let clock = Clock::load(self.engine(), bookmark.time_ms)?;
        self.compaction_unrecorded = false;
        let mut state = self.shared.state.write();
        *self.shared.bookmark.lock() = bookmark;
        let epoch = state.epoch + 1;
        let operations = state.operations;
        *state = State {
            quotas: state.quotas.get_mut().recounted(&tree),
            tree,
            revision,
            compact_revision,
            previous_compact_revision,
            stored_revision: revision,
            unstored: VecDeque::new(),
            values: Values::new(options.value_cache_bytes),
            broken: false,
            closed: false,
            epoch,
            key_bytes,
            ages,
            clock,
            operations,
        };
        Ok(())
    }

    /// Returns a handle for reads on any thread.
    pub fn reader(&self) -> Reader {
        Reader::new(self.shared.clone())
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.shared.state.read().revision
    }

    /// Returns the compacted revision, -1 if never compacted. Revisions below it cannot be read.
    pub fn compact_revision(&self) -> i64 {
        self.shared.state.read().compact_revision
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> usize {
        self.shared.state.read().tree.len()
    }

    /// Returns the memory used by cached values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.shared.state.read().values.bytes()
    }

    /// Starts a command and appends its rows to `rows`. Readers block until the [`Txn`] is committed or dropped.
    pub fn begin<'a>(&'a mut self, rows: &'a mut WriteBatch) -> Txn<'a> {
        Txn::new(self, rows)
    }

    /// Sets the time and the author of the next commands.
    pub fn set_revision_meta(&mut self, revision_meta: Option<RevisionMeta>) {
        self.revision_meta = revision_meta;
    }

    /// Limits the [work](super::work) of each of the next commands; `None` is no limit.
    pub fn set_allowance(&mut self, bytes: Option<usize>) {
        self.allowance_bytes = bytes;
    }

    /// Makes the next commands pick up to this many bytes for their response, even if no client of this member waits.
    pub fn set_kept_response_bytes(&mut self, bytes: usize) {
        self.kept_response_bytes = bytes;
    }

    /// If the leader's clock has stepped back since the last call, adds that to `rows`.
    pub fn record_clock_step(&mut self, rows: &mut WriteBatch) {
        self.shared.state.write().clock.record(rows);
    }

    /// Defers the rows of all changes that would go into a batch of `bytes` or more. From now on, a batch is complete
    /// only after [`Self::complete_rows`].
    pub(crate) fn set_piece_bytes(&mut self, bytes: usize) {
        self.deferred.piece_bytes = bytes;
    }

    /// Returns `batch` together with the rows that were deferred since the last call.
    pub(crate) fn complete_rows(&mut self, batch: WriteBatch) -> Rows {
        self.deferred.take(batch)
    }

    /// Hashes all rows since `batch` had the size and the store had the revision in `since`.
    pub(crate) fn hash_rows(&self, batch: &WriteBatch, since: (usize, i64), seed: u64) -> Result<u64, Fatal> {
        self.deferred.hash(self.engine(), batch, since, seed)
    }

    /// Discards the history below `revision`. Reads below it fail at once; [`super::gc`] deletes the rows later. The
    /// caller must persist the new compact revision, and call [`Self::record_compaction`] on the same batch.
    ///
    /// # Errors
    /// `Compacted` if `revision` is not above the compacted one, `FutureRev` if it is above the
    /// current one.
    pub fn compact(&mut self, revision: i64) -> Result<(), Error> {
        let mut state = self.shared.state.write();
        if revision <= state.compact_revision {
            return Err(Error::Compacted);
        }
        if revision > state.revision {
            return Err(Error::FutureRev);
        }
        state.previous_compact_revision = state.compact_revision;
        state.compact_revision = revision;
        self.compaction_unrecorded = true;
        Ok(())
    }

    /// If there was a compaction since the last call, adds the current and previous compact revisions to `rows`.
    /// `HashKV` checksums need both.
    pub fn record_compaction(&mut self, rows: &mut WriteBatch) {
        if std::mem::take(&mut self.compaction_unrecorded) {
            let state = self.shared.state.read();
            gc::put_compactions(rows, state.compact_revision, state.previous_compact_revision);
        }
    }

    /// Records that the engine holds all rows up to main revision `revision`.
    ///
    /// # Panics
    /// If `revision` is above the current one.
    pub fn stored(&mut self, revision: i64) {
        let mut state = self.shared.state.write();
        let state = &mut *state;
        assert!(
            revision <= state.revision,
            "stored revision exceeds the current one; stored={revision} revision={}",
            state.revision
        );
        state.stored_revision = state.stored_revision.max(revision);
        let count = state.unstored.partition_point(|batch| batch.revision <= revision);
        let events = state.unstored.range(..count).flat_map(|batch| &batch.events);
        let with_values = events
            .filter(|event| !event.kv.value.is_empty())
            .map(|event| (event.kv.key.clone(), Revision { main: event.kv.mod_revision, sub: event.sub }));
        state.values.stored(&mut state.tree, with_values);
        state.unstored.drain(..count);
        // A log replay grows the queue far more than client writes do.
        if state.unstored.is_empty() {
            state.unstored.shrink_to(UNSTORED_CAPACITY_KEPT);
        }
    }

    /// Loads the index entries of the first [`PREFETCH_KEYS_MAX`](super::PREFETCH_KEYS_MAX) keys into the CPU caches, faster than separate lookups
    /// would. Has no other effect.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.shared.state.read().tree.prefetch(keys);
    }

    /// Visits every key that is attached to a lease, in key order.
    pub fn for_each_leased(&self, mut visit: impl FnMut(LeaseId, &Bytes)) {
        let state = self.shared.state.read();
        for live in state.tree.iter() {
            if let Some(lease) = live.lease() {
                visit(lease, &live.content.to_key());
            }
        }
    }
}

/// Reason why a read returned no result.
pub(super) enum Miss {
    /// The row of a version is missing: compaction deleted it while an old snapshot was being read.
    Gone,
    /// An error for the client, or a failure that stops the member.
    Failure(Failure),
}

impl From<Error> for Miss {
    fn from(error: Error) -> Self {
        Self::Failure(error.into())
    }
}

impl From<Fatal> for Miss {
    fn from(fatal: Fatal) -> Self {
        Self::Failure(fatal.into())
    }
}

impl From<EngineError> for Miss {
    fn from(error: EngineError) -> Self {
        Self::Failure(error.into())
    }
}

impl Miss {
    /// Converts to a [`Failure`], treating a missing row as corruption. Use it only for reads that cannot race with
    /// compaction.
    pub fn or_damaged(self) -> Failure {
        match self {
            Self::Failure(failure) => failure,
            Self::Gone => Fatal::Damaged("value of a live version is missing from the engine".into()).into(),
        }
    }
}
