//! Reads the requests of a stream. tonic's buffers keep the size of their largest message, and cannot be charged.

use bytes::Bytes;
use folkmoot_proto::framing::{PREFIX_BYTES, Prefix, UNCOMPRESSED};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use prost::Message as _;
use tonic::Status;

use super::messages::DiscoveryRequest;
use crate::limits::Charge;

const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The requests of a stream.
pub struct Requests {
    body: Incoming,
    /// The rest of the last frame.
    unread: Bytes,
    /// The start of one message, with its prefix.
    message: Vec<u8>,
    charge: Charge,
}

impl Requests {
    pub fn new(body: Incoming, charge: Charge) -> Self {
        Self { body, unread: Bytes::new(), message: Vec::new(), charge }
    }

    /// Returns the next request; `None` at the end of the stream. The future may be dropped; nothing is lost.
    pub async fn next(&mut self) -> Result<Option<DiscoveryRequest>, Status> {
        // Moves bytes from the frames of the body to `message`: first gRPC's prefix, then the length that it states.
        // Bytes of the next request stay in `unread`.
        while let missing @ 1.. = self.missing_bytes()? {
            if self.unread.is_empty() {
                match self.body.frame().await {
                    Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                    None if self.message.is_empty() => return Ok(None),
                    _ => return Err(Status::invalid_argument("request incomplete")),
                }
            }

            let piece = self.unread.split_to(missing.min(self.unread.len()));
            self.message.extend_from_slice(&piece);
            self.charge.set(self.message.capacity());
        }

        let message = std::mem::take(&mut self.message);
        self.charge.set(self.unread.len());
        let request = DiscoveryRequest::decode(&message[PREFIX_BYTES..]);
        request.map(Some).map_err(|error| Status::invalid_argument(format!("invalid request: {error}")))
    }

    /// Returns the number of bytes still to read: up to the end of the gRPC prefix or, once that is complete, up to the
    /// end of the message.
    fn missing_bytes(&self) -> Result<usize, Status> {
        let Some(Prefix { flag, length }) = Prefix::parse(&self.message) else {
            return Ok(PREFIX_BYTES - self.message.len());
        };
        if flag != UNCOMPRESSED {
            return Err(Status::unimplemented("compressed requests are not supported"));
        }

        if length > REQUEST_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "request too large limit_bytes={REQUEST_BYTES_MAX}"
            )));
        }
        Ok(PREFIX_BYTES + length - self.message.len())
    }
}
