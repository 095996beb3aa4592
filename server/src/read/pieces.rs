//! Encodes a large range response incrementally while sending it. The response is still a single gRPC message: the
//! length prefix goes first, and each piece is read and encoded when the client is ready for it.

use bytes::{BufMut, Bytes, BytesMut};
use folkmoot_core::codec;
use folkmoot_core::error::Failure;
use folkmoot_core::limits::RESPONSE_KEY_BYTES;
use folkmoot_core::mvcc::{Listing, RangeRequest, RangeResponse, Reader};
use folkmoot_proto::etcdserverpb as pb;
use futures_util::stream::{StreamExt as _, iter, try_unfold};
use prost::Message as _;
use tonic::Status;

use super::listing_bytes;
use crate::limits::{Charge, DropInBackground, OngoingCall, WorkLength, current_usage, read_in_background};
use crate::member::NodeHandle;
use crate::wire::{PREFIX_BYTES, Pieces};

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
        let (mut records_bytes, mut record_count) = (0, 0);
        listing.each_record(&mut |kv, bytes| {
            records_bytes += codec::kv::record_wire_bytes(kv, bytes);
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
        let (listing, records_bytes) = (DropInBackground::new(self.listing), self.records_bytes);
        let head = pb::RangeResponse {
            header: node.header(listing.revision),
            more: listing.more,
            count: listing.count,
            kvs: Vec::new(),
        };
        let message_bytes = head.encoded_len() + records_bytes;
        let length = u32::try_from(message_bytes).map_err(|_| {
            Status::resource_exhausted(format!(
                "folkmoot: response too large for one message, read it in pages: bytes={message_bytes}"
            ))
        })?;
        let mut first = BytesMut::with_capacity(PREFIX_BYTES + head.encoded_len());
        first.put_u8(0);
        first.put_u32(length);
        // A `BytesMut` grows as needed.
        head.encode(&mut first).expect("the buffer has room");

        let (call, charge) = (OngoingCall::current(), current_usage().charge(self.memory_bytes));
        let rest = Remainder { node: node.clone(), call, listing, charge, records_bytes };
        Ok(Box::pin(iter([Ok(first.freeze())]).chain(try_unfold(rest, Remainder::next))))
    }
}

struct Remainder {
    node: NodeHandle,
    call: OngoingCall,
    listing: DropInBackground<Listing>,
    charge: Charge,
    /// Bytes still to be sent, out of the total declared in the length prefix.
    records_bytes: usize,
}

impl Remainder {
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
