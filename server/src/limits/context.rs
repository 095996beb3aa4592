//! The context of a request: its connection, method, user, permit and timings.
//!
//! A request has one [`RequestContext`]. It is task-local while the handler runs, and then moves into the body of the
//! response. If it is dropped before the call has a status, the call counts as cancelled, as in etcd.

use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::write_id::WriteId;
use http::{HeaderMap, Response};
use tonic::Code;
use tracing::Level;

use super::call_queue::QueuePermit;
use super::client::{CallPermit, Client};
use super::report::RequestReport;
use super::usage::{Charge, Usage};
use crate::counters::{BusyClock, Metrics, RequestSpan, RuntimeMetrics, Stages, Traces};
use crate::wire::{Method, PREFIX_BYTES, ResponseBody, initial_code};

/// Send time is measured only for responses of at least this size. Smaller ones fit in the client's flow-control
/// window.
const TIMED_BYTES_MIN: usize = 64 << 10;

tokio::task_local! {
    static CURRENT: RefCell<Option<RequestContext>>;
}

/// The state of one request.
pub struct RequestContext {
    pub(super) client: Arc<Client>,
    /// Taken when the call first runs background work.
    pub permit: Option<CallPermit>,
    /// Held while a large response is built.
    pub(super) response_permit: Option<Arc<QueuePermit>>,
    /// The authenticated user.
    pub user: Option<Arc<str>>,
    /// The tenant that is charged for the request, once its credentials are verified.
    pub tenant: Option<Arc<str>>,
    /// The id of a put, a deletion or a transaction, until its command takes it.
    pub write_id: Option<Box<WriteId>>,
    /// The encoded request, for log lines; empty unless it belongs to the `KV` service.
    pub request: Bytes,
    /// Memory of the decoded request, until the response begins.
    pub charge: Option<Charge>,
    /// Memory of large headers, until the call ends.
    pub headers_charge: Option<Charge>,
    /// Whether a command was passed to the core, and may take effect.
    pub(super) has_proposed: bool,
    stages: Stages,
    /// Counters of the runtime; `None` for work on a part of a response, which is not a request of its own.
    metrics: Option<Arc<RuntimeMetrics>>,
    /// The method, until the status of the call is counted.
    method: Option<Method>,
    /// Start of the call, if its duration is recorded.
    arrived: Option<Instant>,
    /// While the handler runs: its start, and the duration from which it is reported as slow.
    handling: Option<(Instant, Duration)>,
    span: Option<Box<RequestSpan>>,
    /// Whether the client reset the stream or disconnected before it had sent the whole request.
    pub is_abandoned: bool,
}

impl RequestContext {
    /// Creates the context of a request, which counts as open on its connection until the context is dropped.
    pub fn open(client: Arc<Client>, metrics: &Arc<RuntimeMetrics>) -> Self {
        client.usage().begin_call();
        let mut context = Self::of_part(client, None);
        context.metrics = Some(Arc::clone(metrics));
        context
    }

    /// Creates a context for work that continues after the handler, such as the next part of a stream.
    pub(super) fn of_part(client: Arc<Client>, permit: Option<CallPermit>) -> Self {
        Self {
            client,
            permit,
            response_permit: None,
            user: None,
            tenant: None,
            write_id: None,
            request: Bytes::new(),
            charge: None,
            headers_charge: None,
            has_proposed: false,
            stages: Stages::default(),
            metrics: None,
            method: None,
            arrived: None,
            handling: None,
            span: None,
            is_abandoned: false,
        }
    }

    /// Runs `work` with this context as the current one.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        // Deliberately not an `async fn`: the resulting future would store `work` twice.
        CURRENT.scope(RefCell::new(Some(self)), work)
    }

    /// Like [`Self::run`], for synchronous work.
    pub(super) fn step<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(RefCell::new(Some(self)), work)
    }

    /// Passes the current context to `access`, which must not call this function again. Returns `None` outside a client
    /// call, and once its response has begun.
    pub fn with<T>(access: impl FnOnce(&mut Self) -> T) -> Option<T> {
        CURRENT.try_with(|current| current.borrow_mut().as_mut().map(access)).ok()?
    }

    /// Takes the current context for the response, and releases the resources of the handler.
    ///
    /// # Panics
    /// If there is no current context.
    pub fn take() -> Self {
        let mut context = CURRENT.with(RefCell::take).expect("a request has one response");
        context.charge = None;
        context.request = Bytes::new();
        context
    }

    /// Returns the counters of the connection.
    pub fn usage(&self) -> &Arc<Usage> {
        self.client.usage()
    }

    /// Counts the request as a call of `method`.
    pub fn begin(&mut self, method: Method) {
        let Some(metrics) = &self.metrics else { return };
        metrics.calls.methods[method as usize].started.increment();

        let is_timed = metrics.calls.handling.is_some();
        self.method = Some(method);
        self.arrived = is_timed.then(Instant::now);
    }

    /// Records that the call passes a command to the core. Returns the address of the client.
    pub fn propose(&mut self) -> Option<IpAddr> {
        self.has_proposed = true;
        self.client.peer().map(|peer| peer.ip().to_canonical())
    }

    /// Counts sent messages and their bytes.
    pub fn sent(&self, (count, bytes): (u64, u64)) {
        let Some(method) = self.method else { return };
        let Some(metrics) = &self.metrics else { return };

        metrics.calls.methods[method as usize].sent.add(count);
        metrics.calls.sent_bytes.add(bytes);
    }

    /// Counts the status of the call, unless it has one already.
    pub fn end(&mut self, code: Code) {
        let Some(method) = self.method.take() else { return };
        let Some(metrics) = &self.metrics else { return };

        // tonic reports an abandoned request as `INTERNAL` or `UNKNOWN`, which alerts take for the member's fault.
        let code = if self.is_abandoned { Code::Cancelled } else { code };
        metrics.calls.methods[method as usize].handled[code as usize].increment();
        if let Some(start) = self.arrived
            && let Some(handling) = &metrics.calls.handling
        {
            handling[method as usize].observe(start.elapsed());
        }
    }

    /// Records the start of the handler. The call is reported as slow if it takes at least `slow`.
    pub fn handle(&mut self, traces: Option<&Traces>, headers: &HeaderMap, slow: Duration) {
        self.span = traces.and_then(|traces| traces.start(self.method?.path(), headers));
        self.handling = Some((Instant::now(), slow));
    }

    /// Reports the request as answered. If the response is large, the report is stored in the response's extensions and
    /// logged once the response has been sent. For a watch or keepalive stream, the report covers only the stream's
    /// setup.
    pub fn answered(&mut self, response: &mut Response<ResponseBody>) {
        self.response_permit = None;
        if !matches!(response.body(), ResponseBody::Message(_) | ResponseBody::Pieces(_)) {
            // A stream may stay open indefinitely.
            self.permit = None;
        }

        let is_large = match response.body() {
            ResponseBody::Message(framed) => framed.len() >= TIMED_BYTES_MIN,
            ResponseBody::Pieces(_) | ResponseBody::Messages(_) => true,
            _ => false,
        };

        let Some(mut report) = self.report(is_large) else { return };
        if let ResponseBody::Message(framed) = response.body() {
            report.message = Some(framed.slice(PREFIX_BYTES..));
        }
        report.code = initial_code(response);
        if is_large {
            response.extensions_mut().insert(Arc::new(report));
        }
    }

    /// Returns the report on the handler, which writes its log line when dropped. Returns `None` if no handler is
    /// running, or if neither the log nor a trace needs it. `may_become_slow` is set if sending the response is timed,
    /// too.
    fn report(&mut self, may_become_slow: bool) -> Option<RequestReport> {
        let (started, slow) = self.handling.take()?;
        let answered = Instant::now();
        let is_slow = answered - started >= slow;
        let is_needed = is_slow || may_become_slow || self.span.is_some() || tracing::enabled!(Level::DEBUG);
        if !is_needed {
            return None;
        }

        Some(RequestReport {
            method: self.method?,
            user: self.user.take(),
            sent_bytes: AtomicUsize::new(0),
            charge: self.usage().charge(self.request.len()),
            request: self.request.clone(),
            message: None,
            code: Code::Cancelled,
            stages: self.stages,
            started,
            answered,
            slow,
            span: self.span.take(),
        })
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        // The context of a part of a response has no metrics, and is not a call of its own.
        if self.metrics.is_some() {
            // A handler that is still running was cancelled. Dropping its report logs that.
            let may_become_slow = false;
            drop(self.report(may_become_slow));
            self.end(Code::Cancelled);
            self.usage().end_call();
        }
    }
}

/// Returns the counters of the current call's connection. Outside a client call, returns throwaway counters.
pub fn current_usage() -> Arc<Usage> {
    RequestContext::with(|call| Arc::clone(call.usage())).unwrap_or_default()
}

/// Times one stage of the current call. The time is recorded on drop, so it is counted even if the call is cancelled.
pub struct StageTimer {
    stage: fn(&mut Stages) -> &mut Duration,
    start: Instant,
}

impl StageTimer {
    /// Starts to measure the field that `stage` selects.
    pub fn start(stage: fn(&mut Stages) -> &mut Duration) -> Self {
        Self { stage, start: Instant::now() }
    }
}

impl Drop for StageTimer {
    fn drop(&mut self) {
        RequestContext::with(|call| *(self.stage)(&mut call.stages) += self.start.elapsed());
    }
}

/// Like [`StageTimer`], for the wait until a command is applied. Commands are written, synced and applied in batches,
/// so they have no timestamps of their own. The timer samples the [`BusyClock`] of each activity instead.
pub struct CommitTimer<'a> {
    clocks: [&'a BusyClock; 3],
    readings: [i64; 3],
    start: Instant,
}

impl<'a> CommitTimer<'a> {
    /// Measures a wait that begins at `start`.
    pub fn start(metrics: &'a Metrics, start: Instant) -> Self {
        let clocks = [&metrics.log.syncing, &metrics.log.writing, &metrics.core.applying];
        Self { clocks, readings: clocks.map(|clock| clock.nanos(start)), start }
    }

    /// Divides the wait until `now` among the stages: each gets the time that its clock was busy, and `quorum` the
    /// rest.
    fn add_to(&self, stages: &mut Stages, now: Instant) {
        // The threads work in parallel, so their busy times may add up to more than the wait. Cap the total at the
        // length of the wait.
        let mut left = now - self.start;
        // `clocks` has the same order, and `readings` has their values at the start of the wait.
        for (index, stage) in [&mut stages.sync, &mut stages.log, &mut stages.apply].into_iter().enumerate() {
            let busy = u64::try_from(self.clocks[index].nanos(now) - self.readings[index]).unwrap_or(0);
            let busy = Duration::from_nanos(busy).min(left);
            *stage += busy;
            left -= busy;
        }
        stages.quorum += left;
    }
}

impl Drop for CommitTimer<'_> {
    fn drop(&mut self) {
        RequestContext::with(|call| self.add_to(&mut call.stages, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use folkmoot_core::types::MemberId;

    #[test]
    fn a_write_is_charged_for_the_activities_that_overlap_its_wait() {
        let metrics = Metrics::new(MemberId(1), Duration::ZERO, false);
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        metrics.log.syncing.start(at(10));
        let timer = CommitTimer::start(&metrics, at(30));
        metrics.log.syncing.stop(at(35));
        metrics.log.writing.start(at(40));
        metrics.log.writing.stop(at(42));
        // This sync never ends.
        metrics.log.syncing.start(at(42));
        let mut stages = Stages::default();
        timer.add_to(&mut stages, at(100));
        assert_eq!(
            [stages.sync, stages.log, stages.apply, stages.quorum].map(|time| time.as_millis()),
            [63, 2, 0, 5]
        );
    }
}
