//! Serves reads on threads other than the writer's.
//!
//! A read holds the store's lock only to copy the matching records or, for larger reads, to take a snapshot of the
//! index. It then reads the values from the engine without the lock. A value can be missing if its key was overwritten
//! and compacted after the lock was released. In that case the read retries on the newer state. The last attempt holds
//! the lock throughout, so that no row can be deleted meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLockReadGuard;

use super::compare::{self, branch};
use super::index::{PREFETCH_KEYS_MAX, Tree};
use super::range::{self, View};
use super::request::{
    RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, sort_target,
};
use super::response::spend;
use super::rows;
use super::store::{Miss, Shared, State, StoreCounts};
use super::txn::check_txn_range;
use super::work::Allowance;
use crate::env::Engine;
use crate::error::{Error, Failure};
use crate::event::EventBatch;
use crate::types::KeyRange;

/// Number of attempts to read without the lock. One last attempt follows, which holds the lock.
const FREE_ATTEMPTS: usize = 3;
/// Maximum number of records copied under the lock. Larger reads take a snapshot of the index instead, which blocks the
/// writer for less time.
pub(super) const RECORDS_UNDER_LOCK: usize = 128;

/// A handle for reads on any thread. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(super) shared: Arc<Shared>,
    pub(super) engine: Arc<dyn Engine>,
}

impl Reader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let engine = Arc::clone(&shared.engine);
        Self { shared, engine }
    }

    /// Returns a copy of this reader whose engine is wrapped by `wrap`, for example to fail reads once the client has
    /// cancelled its request.
    pub fn through(&self, wrap: impl FnOnce(Arc<dyn Engine>) -> Arc<dyn Engine>) -> Self {
        Self { shared: Arc::clone(&self.shared), engine: wrap(Arc::clone(&self.engine)) }
    }

    pub(super) fn state(&self) -> Result<RwLockReadGuard<'_, State>, Failure> {
        let state = self.shared.state.read();
        state.check_whole()?;
        Ok(state)
    }

    /// Returns a number that grows before and after a snapshot replaces the rows.
    pub fn epoch(&self) -> u64 {
        self.shared.state.read().epoch
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.shared.state.read().revision
    }

    /// Returns the compacted revision, -1 if never compacted.
    pub fn compact_revision(&self) -> i64 {
        self.shared.state.read().compact_revision
    }

    /// Returns the revision up to which the engine holds all changes.
    pub fn stored_revision(&self) -> i64 {
        self.shared.state.read().stored_revision
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> usize {
        self.shared.state.read().tree.len()
    }

    /// Returns the store's counters, for metrics.
    pub fn counts(&self) -> StoreCounts {
        self.shared.state.read().counts()
    }

    /// Returns whether the `rev` rows with the keys `first..=last` hold the current values of at most `keys_max` keys.
    /// The result may be false although they do, and is false for malformed row keys.
    pub fn is_history(&self, first: &[u8], last: &[u8], keys_max: usize) -> bool {
        let (Ok(first), Ok(last)) = (rows::decode_rev_key(first), rows::decode_rev_key(last)) else {
            return false;
        };
        self.shared.state.read().ages.has_at_most(keys_max, first.main, last.main)
    }

    /// Returns the number of records that a range examines. Costs index look-ups, not a scan.
    pub fn records_examined(&self, request: &RangeRequest) -> usize {
        self.shared.state.read().view(self.engine.as_ref()).records_examined(request)
    }

    /// Returns whether a range at the current revision reads at most `keys_max` keys and `value_bytes_max` bytes of
    /// values. Examines at most `keys_max` keys and does not read from the engine.
    pub fn is_light(&self, request: &RangeRequest, keys_max: usize, value_bytes_max: usize) -> bool {
        let state = self.shared.state.read();
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let read = state.tree.count(&keys).min(range::keys_wanted(request));
        if read > keys_max {
            return false;
        }
        let value_bytes =
            state.tree.range(&keys).take(read).map(|live| live.value_bytes as usize).sum::<usize>();
        (request.keys_only && request.sort_target != sort_target::VALUE) || value_bytes <= value_bytes_max
    }

    /// Loads the index entries of these keys into the CPU caches, faster than separate lookups would. Has no other
    /// effect.
    pub fn prefetch(&self, keys: &[Bytes]) {
        for keys in keys.chunks(PREFETCH_KEYS_MAX) {
            self.shared.state.read().tree.prefetch(keys.iter().map(|key| &key[..]));
        }
    }

    /// Reads a range on the newest state of this member.
    ///
    /// # Errors
    /// `FutureRev`, `Compacted`.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        let engine = self.engine.as_ref();
        for _ in 0..FREE_ATTEMPTS {
            let state = self.state()?;
            let epoch = state.epoch;
            let view = state.view(engine);
            let at = view.resolve(request.revision)?;
            let reply = if at == state.revision && view.records_examined(request) <= RECORDS_UNDER_LOCK {
                let selected = view.select(request);
                drop(state);
                selected.and_then(|selected| range::fill(engine, request, selected))
            } else {
                let snapshot = match at < state.revision {
                    true => Snapshot::of_past(&view),
                    false => Snapshot::of(&view, at),
                };
                drop(state);
                snapshot.view(engine).range(request)
            };
            match reply {
                // A snapshot install replaced the rows during the read, so discard the result, whether it is a success
                // or an error.
                _ if self.epoch() != epoch => {}
                Ok(response) => {
                    // Compaction may have deleted rows during a read at a past revision.
                    if at < response.revision && at < self.compact_revision() {
                        return Err(Error::Compacted.into());
                    }
                    return Ok(response);
                }
                Err(Miss::Gone) => {}
                Err(Miss::Failure(failure)) => return Err(failure),
            }
        }
        self.state()?.view(engine).range(request).map_err(Miss::or_damaged)
    }

    /// Runs a read-only transaction ([`super::validate::is_read_only`]) against a single consistent state.
    ///
    /// # Errors
    /// `FutureRev`, `Compacted`; `KeyNotFound` for an operation other than a range.
    pub fn txn_read_only(&self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        self.txn_read_within(request, usize::MAX)
    }

    /// Like [`Self::txn_read_only`], but fails with `ResponseTooLarge` before it loads more than `bytes_max`.
    pub fn txn_read_within(&self, request: &TxnRequest, bytes_max: usize) -> Result<TxnResponse, Failure> {
        let engine = self.engine.as_ref();
        for _ in 0..FREE_ATTEMPTS {
            let state = self.state()?;
            let epoch = state.epoch;
            let oldest = oldest_revision(request).unwrap_or(state.revision);
            let snapshot = Snapshot::of(&state.view(engine), oldest);
            drop(state);
            match run(&snapshot.view(engine), request, bytes_max) {
                _ if self.epoch() != epoch => {}
                Ok(response) => {
                    let compact_revision = self.compact_revision();
                    if oldest_revision(request).is_some_and(|oldest| oldest < compact_revision) {
                        continue;
                    }
                    return Ok(response);
                }
                Err(Miss::Gone) => {}
                Err(Miss::Failure(failure)) => return Err(failure),
            }
        }
        let state = self.state()?;
        run(&state.view(engine), request, bytes_max).map_err(Miss::or_damaged)
    }
}

fn run(view: &View<'_>, request: &TxnRequest, mut bytes_left: usize) -> Result<TxnResponse, Miss> {
    let path = compare::choose(view, request, &mut Allowance::new(None))?;
    let succeeded = path.first().copied().unwrap_or(true);
    let mut ranges = Vec::new();
    for op in branch(request, succeeded) {
        let RequestOp::Range(range) = op else { return Err(Error::KeyNotFound.into()) };
        check_txn_range(view, range)?;
        ranges.push(range);
    }
    let mut responses = Vec::with_capacity(ranges.len());
    for request in ranges {
        let selected = range::arrange_by_value(view.engine, request, view.select(request)?)?;
        if !spend(&mut bytes_left, selected.bytes(request)) {
            return Err(Error::ResponseTooLarge.into());
        }
        responses.push(ResponseOp::Range(range::fill_arranged(view.engine, request, selected)?));
    }
    Ok(TxnResponse { revision: view.current(), succeeded, responses })
}

/// Returns the oldest revision requested by any range operation in either branch.
fn oldest_revision(request: &TxnRequest) -> Option<i64> {
    let named = |op: &RequestOp| match op {
        RequestOp::Range(range) if range.revision > 0 => Some(range.revision),
        _ => None,
    };
    request.success.iter().chain(&request.failure).filter_map(named).min()
}

/// Immutable copy of the state, for reads without the lock.
pub(super) struct Snapshot {
    tree: Tree,
    unstored: VecDeque<Arc<EventBatch>>,
    revision: i64,
    compact_revision: i64,
    stored_revision: i64,
}

impl Snapshot {
    /// Returns a snapshot for reads at the current revision and at revisions from `oldest` on.
    pub fn of(view: &View<'_>, oldest: i64) -> Self {
        // Reads of the current revision use the index, and reads of stored revisions use the engine. Only a read at a
        // past revision that has not reached the engine yet needs `unstored`.
        let needs_unstored = oldest < view.current() && view.current() > view.stored_revision;
        Self {
            tree: view.tree.clone(),
            unstored: if needs_unstored { view.unstored.clone() } else { VecDeque::new() },
            revision: view.revision,
            compact_revision: view.compact_revision,
            stored_revision: view.stored_revision,
        }
    }

    /// Returns a snapshot for reads of past revisions only. It has no index: those reads do not use it, and holding
    /// it would force the writer to copy nodes.
    pub fn of_past(view: &View<'_>) -> Self {
        Self { tree: Tree::default(), ..Self::of(view, 0) }
    }

    /// Returns the index of the live keys.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns a read view of this snapshot, with `written` set to false.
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
