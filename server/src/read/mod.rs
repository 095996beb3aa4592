//! Serves reads from the latest applied state that the core thread has published.
//!
//! Small reads run directly on the caller's runtime. Long ones run on a blocking thread, so that a client that lists
//! all keys does not delay other calls. [`NodeHandle::read_index`] decides when a linearizable read may run.

mod pieces;
mod prefetch;
mod stream;

use std::time::Instant;

use folkmoot_core::error::{Error, Failure};
use folkmoot_core::limits::{RESPONSE_BYTES_MAX, RESPONSE_KEY_BYTES};
use folkmoot_core::mvcc::request::sort_target;
use folkmoot_core::mvcc::{
    Compare, Listing, RangeRequest, RangeResponse, Reader, RequestOp, TxnRequest, TxnResponse,
};
use tonic::Status;

use crate::limits::{Client, Limit, WorkLength, exceeded, read_in_background};
use crate::member::NodeHandle;
use crate::wire::{CallError, Pieces, status};

use pieces::SizedListing;
pub use pieces::frame_lease_keys;
pub use stream::range_stream;

/// Maximum number of keys in a read that runs directly on the runtime. Such a read takes at most a few hundred
/// microseconds.
const LIGHT_KEYS_MAX: usize = 256;
/// Maximum total value size, in bytes, of a read that runs directly on the runtime, or without a turn for memory.
pub const LIGHT_BYTES_MAX: usize = 4 << 20;
/// Memory that a sort by value takes for excerpts of the values.
const VALUE_SORT_BYTES: usize = 8 << 20;
/// Estimated memory of a key in a sorted list that shares its keys with the index.
const SHARED_KEY_BYTES: usize = RESPONSE_KEY_BYTES / 2;
/// The memory limit is divided by this to give the largest response to a read-only transaction.
const TXN_MEMORY_DIVISOR: usize = 16;

/// Reads a range.
pub async fn range(node: &NodeHandle, request: RangeRequest) -> Result<RangeResponse, CallError> {
    wait_for_response_capacity().await;
    if is_light(node, &request) {
        return node.reader().range(&request).map_err(|failure| node.failed(failure));
    }

    let work_length = admit(node, &request).await;
    let result = read_in_background(work_length, node.reader(), move |reader| reader.range(&request)).await;
    result.map_err(|failure| node.failed(failure))
}

/// Returns whether a range reads a revision before the current one.
fn is_past(node: &NodeHandle, request: &RangeRequest) -> bool {
    request.revision > 0 && request.revision < node.reader().revision()
}

/// Waits until there is memory for the keys that a range lists. Returns how long the range takes.
async fn admit(node: &NodeHandle, request: &RangeRequest) -> WorkLength {
    let is_past = is_past(node, request);
    let in_key_order = request.is_in_key_order();
    let key_count = node.reader().records_examined(request);
    let limit = usize::try_from(request.limit).unwrap_or(0);
    // The number of keys that the read holds in memory at once. Current keys in key order need no list, because the
    // index has them.
    let listed_count = if request.count_only || (in_key_order && !is_past) {
        0
    } else if in_key_order && limit > 0 {
        limit
    } else if is_past {
        // An old revision may have had far more keys.
        usize::MAX
    } else {
        key_count
    };

    // Sorting by value reads all values.
    let sorts_values = request.sort_target == sort_target::VALUE;
    if sorts_values || WorkLength::of_walk(listed_count) == WorkLength::Long {
        let list_bytes = listed_count.saturating_mul(RESPONSE_KEY_BYTES).min(RESPONSE_BYTES_MAX);
        let sort_bytes = if sorts_values { VALUE_SORT_BYTES } else { 0 };
        node.budgets().large_response(list_bytes + sort_bytes).await;
    }

    if is_past || sorts_values { WorkLength::Long } else { WorkLength::of_walk(key_count) }
}

/// Returns the memory that `listing` takes beside the index. A list of a past revision has its own copies of the keys.
fn listing_bytes(request: &RangeRequest, listing: &Listing) -> usize {
    // Revision 0 means the current one.
    let has_copies = (1..listing.revision).contains(&request.revision);
    let mut bytes = 0;
    // A list of the current revision in key order takes no memory of its own.
    if has_copies || !request.is_in_key_order() {
        listing.each_record(&mut |_, [key_bytes, _]| {
            bytes += if has_copies { RESPONSE_KEY_BYTES + key_bytes } else { SHARED_KEY_BYTES };
        });
    }
    bytes
}

/// Response to a range request.
pub enum RangeOutput<A, P = Pieces> {
    /// The complete response.
    Whole(A),
    /// A long response, encoded while it is sent.
    Pieces(P),
}

/// Reads a range. A large response is returned as a stream of encoded chunks (`Pieces`) of one message.
pub async fn range_or_pieces(
    node: &NodeHandle,
    request: RangeRequest,
) -> Result<RangeOutput<RangeResponse>, Status> {
    if request.range_end.is_empty() {
        prefetch::with_other_gets(node.reader(), &request.key).await;
    }
    wait_for_response_capacity().await;

    let start = Instant::now();
    let response = read_range(node, request).await;
    node.metrics().range(start, response.is_ok());
    response
}

/// Reads a light range on this thread, and any other on a blocking thread once there is memory for it.
async fn read_range(node: &NodeHandle, request: RangeRequest) -> Result<RangeOutput<RangeResponse>, Status> {
    if is_light(node, &request) {
        let response = node.reader().range(&request).map_err(|failure| status(node.failed(failure)))?;
        return Ok(RangeOutput::Whole(response));
    }

    let work_length = admit(node, &request).await;
    let result = read_in_background(work_length, node.reader(), move |reader| read(reader, &request)).await;
    match result.map_err(|failure| status(node.failed(failure)))? {
        RangeOutput::Whole(response) => Ok(RangeOutput::Whole(response)),
        RangeOutput::Pieces(listing) => listing.into_pieces(node).map(RangeOutput::Pieces),
    }
}

/// Reads a range, or only lists it if the response is long enough to be sent in pieces. Blocks.
fn read(
    reader: &Reader,
    request: &RangeRequest,
) -> Result<RangeOutput<RangeResponse, SizedListing>, Failure> {
    let whole = match reader.list(request)?.map(|listing| SizedListing::new(request, listing)) {
        Some(listing) if listing.is_long() => return Ok(RangeOutput::Pieces(listing)),
        Some(listing) => listing.whole(reader),
        // Some requests cannot be listed, such as a count.
        None => reader.range(request),
    };
    let response = match whole {
        // A compaction removed a value after the keys were listed, so retry against the current state.
        Err(Failure::Request(Error::Compacted)) => reader.range(request)?,
        whole => whole?,
    };
    Ok(RangeOutput::Whole(response))
}

/// Runs a read-only transaction.
pub async fn txn(node: &NodeHandle, request: TxnRequest) -> Result<TxnResponse, CallError> {
    wait_for_response_capacity().await;
    node.metrics().txn_ranges.add(request.success.len().max(request.failure.len()) as u64);

    // Only a few large responses are built at a time. A response that may be small is tried first, without that wait.
    let as_small = if is_light_txn(node, &request) {
        Some(node.reader().txn_read_within(&request, LIGHT_BYTES_MAX))
    } else if ranges_of(&request).all(|range| has_few_keys(node, range)) {
        Some(txn_in_background(node, request.clone(), LIGHT_BYTES_MAX).await)
    } else {
        None
    };
    if let Some(result) = as_small
        && !is_too_large(&result)
    {
        return result.map_err(|failure| node.failed(failure));
    }

    // Unlike that of a range, this response is built and encoded as a whole.
    let memory_bytes = usize::try_from(node.limits().memory_bytes).unwrap_or(usize::MAX);
    let bytes_max = RESPONSE_BYTES_MAX.max(memory_bytes / TXN_MEMORY_DIVISOR);
    // The size is not known yet. With this estimate, at most two such responses are built at a time.
    let estimated_bytes = bytes_max / 2;
    node.budgets().large_response(estimated_bytes).await;

    let result = txn_in_background(node, request, bytes_max).await;
    if is_too_large(&result) {
        return Err(exceeded(Limit::Memory, memory_bytes));
    }
    result.map_err(|failure| node.failed(failure))
}

/// Runs a read-only transaction on a blocking thread. Fails if its response exceeds `bytes_max`.
async fn txn_in_background(
    node: &NodeHandle,
    request: TxnRequest,
    bytes_max: usize,
) -> Result<TxnResponse, Failure> {
    let read = move |reader: &Reader| reader.txn_read_within(&request, bytes_max);
    read_in_background(WorkLength::Long, node.reader(), read).await
}

fn is_too_large(result: &Result<TxnResponse, Failure>) -> bool {
    matches!(result, Err(Failure::Request(Error::ResponseTooLarge)))
}

/// Waits while the client has too many unread responses. Writes do not wait: their responses are small.
async fn wait_for_response_capacity() {
    if let Some(client) = Client::current() {
        client.wait_for_response_capacity().await;
    }
}

/// Returns the ranges in both branches of a transaction, without those of nested transactions.
fn ranges_of(txn: &TxnRequest) -> impl Iterator<Item = &RangeRequest> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
        RequestOp::Range(range) => Some(range),
        _ => None,
    })
}

/// Returns whether a range reads the current revision, and its keys fit [`LIGHT_BYTES_MAX`] without their values.
fn has_few_keys(node: &NodeHandle, range: &RangeRequest) -> bool {
    !is_past(node, range) && node.reader().records_examined(range) * RESPONSE_KEY_BYTES <= LIGHT_BYTES_MAX
}

/// Returns whether a read-only transaction may run directly on the runtime.
fn is_light_txn(node: &NodeHandle, txn: &TxnRequest) -> bool {
    let has_light_ranges = ranges_of(txn).all(|range| is_light(node, range));
    // A compare over a key range also scans keys.
    has_light_ranges && txn.compare.iter().all(|compare| is_light(node, &interval_of(compare)))
}

fn interval_of(compare: &Compare) -> RangeRequest {
    RangeRequest { key: compare.key.clone(), range_end: compare.range_end.clone(), ..RangeRequest::default() }
}

/// Returns whether a range may run directly on the runtime.
fn is_light(node: &NodeHandle, request: &RangeRequest) -> bool {
    let is_single_key = request.range_end.is_empty();
    if is_single_key {
        return true;
    }
    let is_current_revision = request.revision <= 0 || request.revision == node.reader().revision();
    if !is_current_revision {
        // Old revisions are read row by row from the engine, however few keys there are.
        return false;
    }
    // The index counts a range without walking it.
    request.count_only || node.reader().is_light(request, LIGHT_KEYS_MAX, LIGHT_BYTES_MAX)
}
