//! Request logging and tracing: a warning for each slow request, a debug line for every request, and trace spans.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::{HeaderMap, Response};
use tonic::Code;
use tracing::Level;

use super::log::timestamp;
use super::metrics::{CODES, METHODS, find_method, initial_code};
use super::stages::Stages;
use super::traces::RequestSpan;
use super::{LogThrottle, describe};
use crate::http::{PREFIX_BYTES, ResponseBody};
use crate::node::NodeHandle;
use crate::work::{Charge, current_request, current_usage};

/// Send time is measured only for responses of at least this size. Smaller ones fit in the client's flow-control
/// window.
const TIMED_BYTES_MIN: usize = 64 << 10;

/// Throttles slow-request warnings. On an overloaded member every request is slow, and logging each would add load.
static WARNINGS: LogThrottle = LogThrottle::new(100, Duration::from_secs(1));

/// A request in progress. If it is dropped before [`Self::answered`], it is reported as cancelled.
pub struct ObservedRequest<'a> {
    path: &'a str,
    /// The authenticated user.
    pub user: Option<Arc<str>>,
    started: Instant,
    slow: Duration,
    span: Option<Box<RequestSpan>>,
    is_answered: bool,
}

impl<'a> ObservedRequest<'a> {
    /// Starts observing the current call. The call is reported as slow if it takes at least `slow`.
    pub fn begin(node: &NodeHandle, path: &'a str, headers: &HeaderMap, slow: Duration) -> Self {
        let span = node.shared().traces.as_ref().and_then(|traces| traces.start(known_path(path)?, headers));
        Self { path, user: None, started: Instant::now(), slow, span, is_answered: false }
    }

    /// Reports the request as answered. If the response is large, the report is stored in the response's extensions and
    /// logged once the response has been sent. For a watch or keepalive stream, the report covers only the stream's
    /// setup.
    pub fn answered(mut self, response: &mut Response<ResponseBody>) {
        self.is_answered = true;
        let (message, is_large) = match response.body() {
            ResponseBody::Message(framed) => (Some(framed), framed.len() >= TIMED_BYTES_MIN),
            body => (None, matches!(body, ResponseBody::Pieces(_) | ResponseBody::Messages(_))),
        };
        let Some(mut report) = self.report(is_large) else { return };
        report.message = message.map(|framed| framed.slice(PREFIX_BYTES..));
        report.code = initial_code(response);
        if is_large {
            response.extensions_mut().insert(Arc::new(report));
        }
    }

    /// Returns `None` if neither the log nor a trace needs the report.
    fn report(&mut self, may_become_slow: bool) -> Option<RequestReport> {
        let answered = Instant::now();
        let is_slow = answered - self.started >= self.slow;
        if !(is_slow || may_become_slow || self.span.is_some() || tracing::enabled!(Level::DEBUG)) {
            return None;
        }
        let (request, stages) = current_request();
        Some(RequestReport {
            path: known_path(self.path)?,
            user: self.user.take(),
            sent_bytes: AtomicUsize::new(0),
            charge: current_usage().charge(request.len()),
            request,
            message: None,
            code: Code::Cancelled,
            stages,
            started: self.started,
            answered,
            slow: self.slow,
            span: self.span.take(),
        })
    }
}

impl Drop for ObservedRequest<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            drop(self.report(false));
        }
    }
}

fn known_path(path: &str) -> Option<&'static str> {
    find_method(path).map(|method| METHODS[method].path)
}

/// The report on an answered request. Dropping it writes the log line and ends the span.
pub struct RequestReport {
    path: &'static str,
    user: Option<Arc<str>>,
    /// The encoded request; empty unless it belongs to the `KV` service.
    request: Bytes,
    charge: Charge,
    /// The encoded response, if it was encoded in one piece.
    message: Option<Bytes>,
    /// Bytes of a large response that were passed to the transport.
    pub sent_bytes: AtomicUsize,
    code: Code,
    stages: Stages,
    started: Instant,
    answered: Instant,
    slow: Duration,
    span: Option<Box<RequestSpan>>,
}

impl Drop for RequestReport {
    fn drop(&mut self) {
        let now = Instant::now();
        let (took, stages) = (now - self.started, Stages { send: now - self.answered, ..self.stages });
        let peer = self.charge.usage().peer;
        if let Some(span) = self.span.take() {
            span.end(self.code, peer, &stages, took);
        }
        let size = |bytes: usize| if bytes == 0 { describe::UNKNOWN } else { bytes as i64 };
        let message = self.message.as_ref();
        // This is a macro because an event's level must be a constant. The fields up to and including "request content"
        // are named as in etcd's log.
        macro_rules! log {
            ($level:expr, $suppressed:expr) => {
                tracing::event!(
                    $level,
                    "start time" = timestamp(SystemTime::now() - took),
                    "time spent" = ?took,
                    remote = peer.map_or_else(String::new, |peer| peer.to_string()),
                    "response type" = self.path,
                    "request count" = describe::request_count(self.path),
                    "request size" = size(self.request.len()),
                    "response count" =
                        message.map_or(describe::UNKNOWN, |message| describe::response_count(self.path, message)),
                    "response size" = size(message.map_or(*self.sent_bytes.get_mut(), Bytes::len)),
                    "request content" = describe::content(self.path, &self.request),
                    user = self.user.as_deref(),
                    status = CODES[self.code as usize],
                    receive = ?stages.receive,
                    queue = ?stages.queue(took),
                    log = ?stages.log,
                    sync = ?stages.sync,
                    quorum = ?stages.quorum,
                    apply = ?stages.apply,
                    read = ?stages.read,
                    send = ?stages.send,
                    suppressed = $suppressed,
                    "request stats"
                )
            };
        }
        match (took >= self.slow).then(|| WARNINGS.admit()).flatten() {
            Some(suppressed) => log!(Level::WARN, suppressed),
            None => log!(Level::DEBUG, 0),
        }
    }
}
