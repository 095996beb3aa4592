//! Wraps a response body to charge its unsent bytes to the connection's memory usage.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::Response;
use hyper::body::{Body, Frame, SizeHint};
use tonic::Status;

use super::body::ResponseBody;
use crate::observe::request::RequestReport;
use crate::work::{Charge, OpenCall};

/// Responses are not charged until they reach this size, because the fixed per-call estimate covers smaller ones.
const FREE_BYTES: usize = 4 << 10;

/// A response body whose call counts as open until the body is dropped.
pub struct SentBody {
    body: ResponseBody,
    call: OpenCall,
    /// Bytes passed to the transport so far.
    sent_bytes: usize,
    /// The request's log and trace record. It is emitted once this body and all its bytes have been dropped.
    report: Option<Arc<RequestReport>>,
}

impl SentBody {
    /// Wraps the body of the response to `call`.
    pub fn wrap(mut response: Response<ResponseBody>, call: OpenCall) -> Response<Self> {
        call.usage().answered.fetch_add(1, Relaxed);
        let report = response.extensions_mut().remove();
        response.map(|body| Self { body, call, report, sent_bytes: 0 })
    }

    fn track(&mut self, bytes: Bytes) -> Bytes {
        self.sent_bytes = self.sent_bytes.saturating_add(bytes.len());
        if self.sent_bytes < FREE_BYTES {
            return bytes;
        }
        if let Some(report) = &self.report {
            report.sent_bytes.store(self.sent_bytes, Relaxed);
        }
        Bytes::from_owner(Unsent {
            _charge: self.call.usage().charge(bytes.len()),
            _report: self.report.clone(),
            bytes,
        })
    }
}

/// Response bytes bundled with their memory charge, which is released when the transport has written and dropped them.
struct Unsent {
    bytes: Bytes,
    _charge: Charge,
    _report: Option<Arc<RequestReport>>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Body for SentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx).map_ok(|frame| frame.map_data(|bytes| self.track(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
