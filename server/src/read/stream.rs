//! Range responses in parts, for `KV.RangeStream`.
//!
//! All parts are read at the same revision. A part is read only after the client has consumed the previous one.

use folkmoot_core::codec;
use folkmoot_core::error::Failure;
use folkmoot_core::limits::RESPONSE_KEY_BYTES;
use folkmoot_core::mvcc::{Listing, RangeRequest, RangeResponse, Reader};
use folkmoot_core::types::KeyValue;
use folkmoot_proto::etcdserverpb as pb;
use futures_util::stream::{iter, unfold};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::pieces::PIECE_BYTES;
use super::{RangeOutput, admit, is_past, listing_bytes};
use crate::limits::{
    Charge, Client, DropInBackground, WorkLength, call_of_stream, current_usage, read_in_background,
};
use crate::member::NodeHandle;
use crate::wire::{ResponseStream, status};

/// Returns a range as a stream of messages. The last one carries header, count and `more`.
///
/// # Errors
/// The same errors as `KV.Range`.
pub async fn range_stream(
    node: NodeHandle,
    request: RangeRequest,
) -> Result<ResponseStream<pb::RangeStreamResponse>, Status> {
    // A read at a past revision, or one not sorted by key, keeps its whole result list in memory, so it needs a permit.
    let needs_permit = is_past(&node, &request) || !request.is_in_key_order();
    let permit = match Client::current().filter(|_| needs_permit) {
        Some(client) => Some(client.list_permit().await),
        None => None,
    };

    let work_length = admit(&node, &request).await;
    let read = read_in_background(work_length, node.reader(), move |reader| list(reader, &request));
    let (output, bytes) = read.await.map_err(|failure| status(node.failed(failure)))?;

    let held = Held { _permit: permit, _charge: current_usage().charge(bytes) };
    Ok(match output {
        RangeOutput::Pieces(listing) => listed(node, listing, held),
        RangeOutput::Whole(response) => split(node, response, held),
    })
}

/// Lists a range, or reads it in full if it cannot be listed. Also returns the memory of the result, in bytes.
fn list(
    reader: &Reader,
    request: &RangeRequest,
) -> Result<(RangeOutput<RangeResponse, Listing>, usize), Failure> {
    if let Some(listing) = reader.list(request)? {
        let bytes = listing_bytes(request, &listing);
        return Ok((RangeOutput::Pieces(listing), bytes));
    }

    let response = reader.range(request)?;
    let bytes = response.kvs.iter().map(|kv| RESPONSE_KEY_BYTES + kv.key.len() + kv.value.len()).sum();
    Ok((RangeOutput::Whole(response), bytes))
}

/// The permit and the charge for a list, which last as long as its stream.
struct Held {
    _permit: Option<OwnedSemaphorePermit>,
    _charge: Charge,
}

/// Part size, in bytes, for a client with many unread responses. Small parts limit memory use even with thousands of
/// streams. Pausing the streams instead could deadlock a client that reads them one after another.
const BACKLOG_PART_BYTES: usize = 16 << 10;

/// Returns the approximate size of the next part in bytes.
fn part_bytes(node: &NodeHandle) -> usize {
    let has_backlog = Client::current().is_some_and(|client| !client.has_part_capacity());
    let bytes = if has_backlog { BACKLOG_PART_BYTES } else { PIECE_BYTES };
    node.settings().config.max_request_bytes.min(bytes)
}

/// Streams a listing, and reads the values of each part when the client is ready for it.
fn listed(node: NodeHandle, listing: Listing, held: Held) -> ResponseStream<pb::RangeStreamResponse> {
    Box::pin(unfold(Some((node, DropInBackground::new(listing), held)), |state| async move {
        let (node, mut listing, held) = state?;
        let bytes_max = part_bytes(&node);
        let read = read_in_background(WorkLength::Short, node.reader(), move |reader| {
            let kvs = listing.next(reader, bytes_max);
            (listing, kvs)
        });
        // Take a permit per part, not per stream. Otherwise unread streams could hold all the permits and block the one
        // that the client is reading.
        let (listing, kvs) = call_of_stream(Client::current(), read).await;

        match kvs {
            Err(failure) => Some((Err(status(node.failed(failure))), None)),
            Ok(kvs) if listing.is_finished() => {
                let revision = listing.revision;
                let count = listing.count;
                let more = listing.more;
                Some((Ok(last_part(&node, RangeResponse { revision, kvs, more, count })), None))
            }
            Ok(kvs) => Some((Ok(part(&node, kvs)), Some((node, listing, held)))),
        }
    }))
}

/// Splits a response that had to be read in full into parts.
fn split(node: NodeHandle, response: RangeResponse, held: Held) -> ResponseStream<pb::RangeStreamResponse> {
    let bytes_max = part_bytes(&node);
    let RangeResponse { revision, kvs, more, count } = response;
    let mut left = kvs.into_iter().peekable();
    let mut is_finished = false;
    Box::pin(iter(std::iter::from_fn(move || {
        // Moves the permit and the charge into the closure, so that they last as long as the stream.
        let _held = &held;
        if is_finished {
            return None;
        }

        let mut kvs = Vec::new();
        let mut bytes = 0;
        while let Some(kv) = left.next_if(|_| bytes < bytes_max) {
            bytes += kv.key.len() + kv.value.len();
            kvs.push(kv);
        }

        is_finished = left.peek().is_none();
        let message = if is_finished {
            last_part(&node, RangeResponse { revision, kvs, more, count })
        } else {
            part(&node, kvs)
        };
        Some(Ok(message))
    })))
}

/// Returns a message with keys only. Header, count and `more` follow in the last one.
fn part(node: &NodeHandle, kvs: Vec<KeyValue>) -> pb::RangeStreamResponse {
    let part =
        codec::kv::range_to_wire(RangeResponse { kvs, ..RangeResponse::default() }, node.bare_header());
    pb::RangeStreamResponse { range_response: Some(pb::RangeResponse { header: None, ..part }) }
}

fn last_part(node: &NodeHandle, part: RangeResponse) -> pb::RangeStreamResponse {
    let header = node.header(part.revision);
    let part = codec::kv::range_to_wire(part, node.bare_header());
    pb::RangeStreamResponse { range_response: Some(pb::RangeResponse { header, ..part }) }
}
