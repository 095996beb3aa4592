//! Builds the responses to write commands.
//!
//! Applying a command does not read the values that its answer needs. The member serving the client just picks out the
//! index records that belong in the response, and reads their values later, on another thread. Other members skip even
//! the picking, as does log replay. The cost of applying therefore depends only on what the command changes, and a
//! large response does not delay other writes.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::range::{self, Selected, View};
use super::reader::{RECORDS_UNDER_LOCK, Snapshot};
use super::request::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseOp, TxnResponse,
};
use super::store::{Miss, Shared};
use crate::error::{Error, Failure};
use crate::limits::{RESPONSE_BYTES_LIGHT, RESPONSE_BYTES_MAX, RESPONSE_KEY_BYTES};

/// A read inside a command that writes.
#[derive(Clone)]
pub(super) enum Read {
    /// A read of a few keys. Holds their index records.
    Records(RangeRequest, Selected),
    /// A read of many keys, or at a past revision. Holds a snapshot taken at this point in the command, and whether the
    /// command had already written anything.
    State(RangeRequest, Arc<Snapshot>, bool),
    /// Not available: this member is not serving the client, or the response exceeds its size limit.
    Dropped,
}

impl Read {
    fn complete(self, shared: &Shared, left: &mut usize) -> Result<RangeResponse, Miss> {
        let engine = shared.engine.as_ref();
        let (request, selected) = match self {
            Self::Records(request, selected) => (request, selected),
            Self::State(request, snapshot, written) => {
                let view = View { written, ..snapshot.view(engine) };
                let selected = view.select(&request)?;
                let at = view.resolve(request.revision)?;
                if at < view.current() && at < shared.state.read().compact_revision {
                    // Compaction may have deleted rows during the read.
                    return Err(Miss::Gone);
                }
                (request, selected)
            }
            Self::Dropped => return Err(Error::AppliedWithoutResponse.into()),
        };
        if !spend(left, selected.bytes(&request)) {
            return Err(Error::AppliedWithoutResponse.into());
        }
        range::fill(engine, &request, selected)
    }
}

/// Subtracts `bytes` from `left`. If `left` is too small, sets it to 0 and returns false.
pub(super) fn spend(left: &mut usize, bytes: usize) -> bool {
    let rest = left.checked_sub(bytes);
    *left = rest.unwrap_or(0);
    rest.is_some()
}

/// Picks the records that the response to one command contains.
pub(super) struct Picker {
    bytes_max: usize,
    left: usize,
    awaited: bool,
    /// Number of records picked one by one. Each may need a read from the engine.
    records: usize,
    light: bool,
    /// Snapshot shared by all reads at past revisions.
    past: Option<Arc<Snapshot>>,
    /// Snapshot shared by current-revision reads until the command's next write.
    current: Option<Arc<Snapshot>>,
}

impl Picker {
    /// Creates a picker. Unless this member is serving the client (`awaited`), it picks at most `kept_bytes`, and takes
    /// no snapshot.
    pub fn new(awaited: bool, kept_bytes: usize) -> Self {
        let bytes_max = if awaited { RESPONSE_BYTES_MAX } else { kept_bytes };
        Self { bytes_max, left: bytes_max, awaited, records: 0, light: true, past: None, current: None }
    }

    /// Picks the records of a range inside a transaction. Never fails: only the member serving the client picks
    /// records, so an error here would make its state diverge from that of the other members.
    pub fn range(&mut self, view: &View<'_>, request: &RangeRequest) -> Read {
        if self.left == 0 {
            return Read::Dropped;
        }
        let Ok(at) = view.resolve(request.revision) else { return Read::Dropped };
        let examined = view.records_examined(request);
        if at == view.current() && examined <= RECORDS_UNDER_LOCK {
            let Ok(selected) = view.select(request) else { return Read::Dropped };
            self.records += examined;
            // The keys are no longer needed, and would keep their whole log entry in memory.
            let options = RangeRequest { key: Bytes::new(), range_end: Bytes::new(), ..request.clone() };
            return match spend(&mut self.left, selected.bytes(request)) {
                true => Read::Records(options, selected),
                false => Read::Dropped,
            };
        }
        if !self.awaited {
            return Read::Dropped;
        }
        // A read at a past revision counts against the size limit later, when the response is completed.
        let cost = if at < view.current() { 0 } else { examined.saturating_mul(RESPONSE_KEY_BYTES) };
        if !spend(&mut self.left, cost) {
            return Read::Dropped;
        }
        self.light = false;
        let snapshot: &Arc<Snapshot> = if at < view.current() {
            self.past.get_or_insert_with(|| Arc::new(Snapshot::of_past(view)))
        } else {
            self.current.get_or_insert_with(|| Arc::new(Snapshot::of(view, at)))
        };
        Read::State(request.clone(), Arc::clone(snapshot), view.written)
    }

    /// Records that the command has changed keys, so that later ranges need a new snapshot.
    pub fn keys_changed(&mut self) {
        self.current = None;
    }

    /// Picks the record that a put is about to replace, if the client requested it.
    pub fn replaced(&mut self, view: &View<'_>, request: &PutRequest) -> Option<Read> {
        let key = || RangeRequest { key: request.key.clone(), ..RangeRequest::default() };
        request.prev_kv.then(|| self.range(view, &key()))
    }

    /// Picks the records that are about to be deleted, if the client requested them.
    pub fn deleted(&mut self, view: &View<'_>, request: &DeleteRangeRequest) -> Option<Read> {
        request.prev_kv.then(|| self.range(view, &request.interval()))
    }

    /// Returns the response with the picked records.
    pub fn finish<P>(self, shared: Arc<Shared>, epoch: u64, picked: P) -> LazyResponse<P> {
        let is_short = self.records <= 2 * RECORDS_UNDER_LOCK;
        let light = self.light && is_short && self.bytes_max - self.left <= RESPONSE_BYTES_LIGHT;
        let picked_bytes = if self.past.is_some() { RESPONSE_BYTES_MAX } else { self.bytes_max - self.left };
        LazyResponse { shared, epoch, light, picked, picked_bytes, bytes_max: RESPONSE_BYTES_MAX }
    }
}

/// Response to an applied command, before its values are read.
#[derive(Clone)]
pub struct LazyResponse<P> {
    shared: Arc<Shared>,
    epoch: u64,
    light: bool,
    picked: P,
    /// Memory that selecting the records can take.
    picked_bytes: usize,
    bytes_max: usize,
}

impl<P> fmt::Debug for LazyResponse<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LazyResponse").field("light", &self.light).finish_non_exhaustive()
    }
}

/// Always unequal, because the content is not read yet. The impl lets types that contain a response derive
/// `PartialEq`, to compare their errors.
impl<P> PartialEq for LazyResponse<P> {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

impl<P> LazyResponse<P> {
    /// Returns whether completing the response takes well below a millisecond.
    pub fn is_light(&self) -> bool {
        self.light
    }

    /// Returns a copy whose completion fails with `AppliedWithoutResponse` above `bytes_max`. Returns `None` if it could
    /// take more memory before it fails.
    pub fn within(&self, bytes_max: usize) -> Option<Self>
    where
        P: Clone,
    {
        (self.picked_bytes <= bytes_max).then(|| Self { bytes_max, ..self.clone() })
    }

    fn read<R>(self, read: impl FnOnce(P, &Shared, &mut usize) -> Result<R, Miss>) -> Result<R, Failure> {
        let mut left = self.bytes_max;
        match read(self.picked, &self.shared, &mut left) {
            // Installing a Raft snapshot replaced the engine's rows during the read.
            Ok(_) if left < RESPONSE_BYTES_MAX && self.shared.state.read().epoch != self.epoch => {
                Err(Error::AppliedWithoutResponse.into())
            }
            Ok(response) => Ok(response),
            Err(Miss::Gone) => Err(Error::AppliedWithoutResponse.into()),
            Err(Miss::Failure(failure)) => Err(failure),
        }
    }
}

/// The response to a deletion.
pub type LazyDeleteRange = LazyResponse<PickedDeletion>;

impl LazyDeleteRange {
    /// Returns the memory that the response holds, or `None` if it isn't light and may hold a snapshot.
    pub fn held_bytes(&self) -> Option<usize> {
        self.light.then_some(self.picked_bytes)
    }

    /// Reads the records of the response.
    ///
    /// # Errors
    /// `AppliedWithoutResponse` if no client was waiting when the command was applied, if the response is too
    /// large, or if a compaction or snapshot install has since removed its records.
    pub fn complete(self) -> Result<DeleteRangeResponse, Failure> {
        self.read(PickedDeletion::complete)
    }
}

/// The response to a transaction that writes.
pub type LazyTxn = LazyResponse<PickedTxn>;

impl LazyTxn {
    /// Returns the memory that the response holds, or `None` if it isn't light and may hold a snapshot.
    pub fn held_bytes(&self) -> Option<usize> {
        self.light.then(|| self.picked_bytes + self.picked.op_count() * size_of::<PickedOp>())
    }

    /// Reads the records of the response.
    ///
    /// # Errors
    /// `AppliedWithoutResponse` if no client was waiting when the command was applied, if the response is too
    /// large, or if a compaction or snapshot install has since removed its records.
    pub fn complete(self) -> Result<TxnResponse, Failure> {
        self.read(PickedTxn::complete)
    }
}

/// Records picked for the response to a deletion.
#[derive(Clone)]
pub struct PickedDeletion {
    pub(super) revision: i64,
    pub(super) deleted: i64,
    pub(super) prev: Option<Read>,
}

impl PickedDeletion {
    fn complete(self, shared: &Shared, left: &mut usize) -> Result<DeleteRangeResponse, Miss> {
        let prev = self.prev.map(|prev| prev.complete(shared, left)).transpose()?;
        let prev_kvs = prev.map_or_else(Vec::new, |prev| prev.kvs);
        Ok(DeleteRangeResponse { revision: self.revision, deleted: self.deleted, prev_kvs })
    }
}

/// Records picked for the response to a transaction.
#[derive(Clone)]
pub struct PickedTxn {
    pub(super) revision: i64,
    pub(super) succeeded: bool,
    pub(super) ops: Vec<PickedOp>,
}

impl PickedTxn {
    fn op_count(&self) -> usize {
        let nested = self.ops.iter().map(|op| if let PickedOp::Txn(txn) = op { txn.op_count() } else { 0 });
        self.ops.len() + nested.sum::<usize>()
    }

    fn complete(self, shared: &Shared, left: &mut usize) -> Result<TxnResponse, Miss> {
        let responses = self.ops.into_iter().map(|op| op.complete(shared, left)).collect::<Result<_, _>>()?;
        Ok(TxnResponse { revision: self.revision, succeeded: self.succeeded, responses })
    }
}

/// Records picked for one operation of a transaction.
#[derive(Clone)]
pub(super) enum PickedOp {
    Range(Read),
    /// Revision of the put, and the previous record.
    Put(i64, Option<Read>),
    DeleteRange(PickedDeletion),
    Txn(PickedTxn),
}

impl PickedOp {
    fn complete(self, shared: &Shared, left: &mut usize) -> Result<ResponseOp, Miss> {
        Ok(match self {
            Self::Range(read) => ResponseOp::Range(read.complete(shared, left)?),
            Self::Put(revision, prev) => {
                let prev = prev.map(|prev| prev.complete(shared, left)).transpose()?;
                ResponseOp::Put(PutResponse { revision, prev_kv: prev.and_then(|mut prev| prev.kvs.pop()) })
            }
            Self::DeleteRange(deletion) => ResponseOp::DeleteRange(deletion.complete(shared, left)?),
            Self::Txn(txn) => ResponseOp::Txn(txn.complete(shared, left)?),
        })
    }
}
