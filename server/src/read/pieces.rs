//! Encodes a large list of keys incrementally while sending it. The response is still a single gRPC message: the length
//! prefix goes first, and each piece is read and encoded when the client is ready for it.

use bytes::Bytes;
use folkmoot_core::codec;
use folkmoot_core::error::Failure;
use folkmoot_core::limits::RESPONSE_KEY_BYTES;
use folkmoot_core::mvcc::{Listing, RangeRequest, RangeResponse, Reader};
use folkmoot_proto::etcdserverpb as pb;
use futures_util::stream::{StreamExt as _, iter, try_unfold};
use prost::Message;
use tonic::Status;

use super::listing_bytes;
use crate::limits::{
    Charge, DropInBackground, OngoingCall, WorkLength, acquire_permit, current_usage, read_in_background,
};
use crate::member::NodeHandle;
use crate::wire::{Pieces, ResponseBody, frame_message};

/// Bytes of keys and values in one piece. A larger key-value pair is a piece of its own.
pub(super) const PIECE_BYTES: usize = 256 << 10;
/// Responses below this size in memory are encoded in one piece.
const RESPONSE_BYTES_MIN: usize = 4 << 20;

/// A listing (the records that a range matched, with values still to be read) and the records' encoded size in bytes.
pub struct SizedListing {
    listing: Listing,
    records_bytes: usize,
    record_count: usize,
    memory_bytes: usize,
}

impl SizedListing {
    /// Measures the records of a listing.
    pub fn new(request: &RangeRequest, listing: Listing) -> Self {
        let mut records_bytes = 0;
        let mut record_count = 0;
        listing.each_record(&mut |kv, key_and_value_bytes| {
            records_bytes += codec::kv::record_wire_bytes(kv, key_and_value_bytes);
            record_count += 1;
        });

        Self { memory_bytes: listing_bytes(request, &listing), listing, records_bytes, record_count }
    }

    /// Returns whether to send the response in pieces.
    pub fn is_long(&self) -> bool {
        self.records_bytes + self.record_count * RESPONSE_KEY_BYTES >= RESPONSE_BYTES_MIN
    }

    /// Reads the complete response.
    ///
    /// # Errors
    /// `Compacted` if a value was removed since the listing was made.
    pub fn whole(self, reader: &Reader) -> Result<RangeResponse, Failure> {
        self.listing.rest(reader)
    }

    /// Returns the response in pieces. The current call holds its concurrency permit until the last piece is sent.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if the response is longer than a gRPC message can be.
    pub fn into_pieces(self, node: &NodeHandle) -> Result<Pieces, Status> {
        let listing = DropInBackground::new(self.listing);
        let records_bytes = self.records_bytes;
        let head = pb::RangeResponse {
            header: node.header(listing.revision),
            more: listing.more,
            count: listing.count,
            kvs: Vec::new(),
        };
        let first = frame_head(&head, head.encoded_len() + records_bytes)?;

        let call = OngoingCall::current();
        let charge = current_usage().charge(self.memory_bytes);
        let rest = Remainder { node: node.clone(), call, listing, charge, records_bytes };
        Ok(Box::pin(iter([Ok(first)]).chain(try_unfold(rest, Remainder::next))))
    }
}

/// Encodes the response to `LeaseTimeToLive`, in pieces if its keys are large.
///
/// # Errors
/// `RESOURCE_EXHAUSTED` if the response is longer than a gRPC message can be.
pub async fn frame_lease_keys(mut response: pb::LeaseTimeToLiveResponse) -> Result<ResponseBody, Status> {
    let message_bytes = response.encoded_len();
    if message_bytes <= PIECE_BYTES {
        return Ok(ResponseBody::Message(frame_message(&response)));
    }

    // The list keeps its keys in memory even after they are deleted.
    let charge = current_usage().charge(message_bytes + size_of_val(&response.keys[..]));
    acquire_permit().await;

    let mut keys = std::mem::take(&mut response.keys).into_iter();
    let rest = std::iter::from_fn(move || {
        // Moves the charge into the closure, so that it lasts as long as the response.
        let _charge = &charge;
        encode_next_lease_keys(&mut keys).map(Ok)
    });
    let first = frame_head(&response, message_bytes)?;
    Ok(ResponseBody::Pieces(Box::pin(iter([Ok(first)]).chain(iter(rest)))))
}

/// Encodes the next piece of a lease's keys. Returns `None` if no key is left.
fn encode_next_lease_keys(keys: &mut impl Iterator<Item = Bytes>) -> Option<Bytes> {
    let mut piece = pb::LeaseTimeToLiveResponse::default();
    let mut bytes = 0;
    while bytes < PIECE_BYTES
        && let Some(key) = keys.next()
    {
        bytes += RESPONSE_KEY_BYTES + key.len();
        piece.keys.push(key);
    }
    (bytes > 0).then(|| piece.encode_to_vec().into())
}

/// Returns the first piece of a message of `message_bytes`: the gRPC prefix and `head`.
fn frame_head(head: &impl Message, message_bytes: usize) -> Result<Bytes, Status> {
    let length = u32::try_from(message_bytes).map_err(|_| {
        Status::resource_exhausted(format!(
            "folkmoot: response too large for one message, read it in pages: bytes={message_bytes}"
        ))
    })?;
    let not_compressed: &[u8] = &[0];
    Ok([not_compressed, &length.to_be_bytes(), &head.encode_to_vec()].concat().into())
}

/// The records of a response that are still to be sent.
struct Remainder {
    node: NodeHandle,
    call: OngoingCall,
    listing: DropInBackground<Listing>,
    charge: Charge,
    /// Bytes still to be sent, out of the total declared in the length prefix.
    records_bytes: usize,
}

impl Remainder {
    /// Returns the next piece and the remainder; `None` at the end. Fails if the pieces do not add up to the length
    /// that the message's prefix has declared.
    async fn next(self) -> Result<Option<(Bytes, Self)>, Status> {
        let Self { node, call, mut listing, charge, records_bytes } = self;
        let read = read_in_background(WorkLength::Short, node.reader(), move |reader| {
            let piece = encode_next(&mut listing, reader);
            (listing, piece)
        });
        // Run this in the call's context, so that each piece uses the call's permit.
        let (listing, piece) = call.run(read).await;
        let piece = piece.map_err(|failure| node.failed(failure))?;

        match records_bytes.checked_sub(piece.len()) {
            Some(0) if piece.is_empty() => Ok(None),
            Some(records_bytes) if !piece.is_empty() => {
                Ok(Some((piece, Self { node, call, listing, charge, records_bytes })))
            }
            _ => {
                tracing::error!("value size does not match its key record, aborted the response");
                Err(Status::data_loss("folkmoot: value size does not match its key record"))
            }
        }
    }
}

/// Encodes the next records. Protobuf allows this: the concatenated pieces form one valid message.
fn encode_next(listing: &mut Listing, reader: &Reader) -> Result<Bytes, Failure> {
    let kvs = listing.next(reader, PIECE_BYTES)?;
    Ok(codec::kv::records_to_wire(kvs).encode_to_vec().into())
}
