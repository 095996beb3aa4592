//! Per-connection accounting: permits for long-running calls, and bytes of unread responses.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::limits;
use folkmoot_tls::{Certificate, Stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::background::WorkLength;
use super::context::RequestContext;
use super::limit::{Limit, limited};
use super::usage::{Charge, Purpose, Usage, unread_bytes};

/// Estimated memory of a long-running call, mostly for the list of its keys.
const LONG_CALL_BYTES: usize = 4 << 20;
/// One connection may use this fraction (1/n) of the limit on unread bytes.
const UNREAD_SHARES: usize = 4;
/// How often a connection that is over its limit checks whether other connections have freed capacity.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Resource accounting for one connection.
pub struct Client {
    usage: Arc<Usage>,
    /// Limit on the unread bytes of all connections.
    all_unsent_bytes_max: usize,
    certificate: Option<Certificate>,
    is_encrypted: bool,
    permits: Arc<Semaphore>,
    /// Permits for streams that hold their key list in memory. Separate from `permits`, because such a stream may also
    /// need one of those permits to produce its next part.
    list_permits: Arc<Semaphore>,
    first_in_queue: tokio::sync::Mutex<()>,
    yielding: tokio::sync::Mutex<()>,
}

/// Permit for one long-running call of a connection.
pub type CallPermit = Arc<(OwnedSemaphorePermit, Charge)>;

impl Client {
    /// Creates the accounting state for a plaintext connection. `peer` is the address shown in log lines.
    pub fn new(peer: Option<SocketAddr>) -> Arc<Self> {
        Self::with_identity(Usage::new(peer), limits::UNSENT_BYTES_MAX, None, false)
    }

    /// Creates the accounting state for a connection. `unread_bytes_max` is the limit across all connections.
    pub fn of_connection(usage: Arc<Usage>, unread_bytes_max: usize, stream: &Stream) -> Arc<Self> {
        Self::with_identity(usage, unread_bytes_max, stream.certificate().cloned(), stream.is_encrypted())
    }

    fn with_identity(
        usage: Arc<Usage>,
        all_unsent_bytes_max: usize,
        certificate: Option<Certificate>,
        is_encrypted: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            usage,
            all_unsent_bytes_max,
            certificate,
            is_encrypted,
            permits: Arc::new(Semaphore::new(limits::LONG_CALLS_PER_CONNECTION_MAX)),
            list_permits: Arc::new(Semaphore::new(limits::LONG_CALLS_PER_CONNECTION_MAX)),
            first_in_queue: tokio::sync::Mutex::default(),
            yielding: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the current call's `Client`; `None` outside a client call.
    pub fn current() -> Option<Arc<Self>> {
        RequestContext::with(|call| Arc::clone(&call.client))
    }

    /// Returns the address of the client.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.usage.peer
    }

    /// Returns the counters of the connection.
    pub fn usage(&self) -> &Arc<Usage> {
        &self.usage
    }

    /// Returns the client's certificate, verified in the handshake; `None` if the listener requires none.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Returns whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Takes a permit for a stream that holds its list in memory.
    pub async fn list_permit(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.list_permits).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Lets other connections run before an expensive step. Only one of this connection's calls proceeds per scheduler
    /// round.
    pub async fn yield_to_others(&self) {
        let _exclusive = self.yielding.lock().await;
        tokio::task::yield_now().await;
    }

    /// Waits for one of the connection's permits for long-running calls. Long work is also charged its estimated
    /// memory.
    async fn permit(&self, length: WorkLength) -> CallPermit {
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                limited(Limit::LongCalls);
                Arc::clone(&self.permits).acquire_owned().await.expect("the semaphore is never closed")
            }
        };

        let bytes = if length == WorkLength::Long { LONG_CALL_BYTES } else { 0 };
        Arc::new((permit, self.usage.charge(bytes)))
    }

    /// Returns whether the client's unread small responses are below the limit, so that another may be produced.
    pub fn has_response_capacity(&self) -> bool {
        self.usage.balance(Purpose::Response) < self.unsent_bytes_max()
    }

    /// Returns whether the client has few enough unread bytes for the next part of a stream to be full-sized.
    pub fn has_part_capacity(&self) -> bool {
        self.usage.balance(Purpose::Response) + self.usage.balance(Purpose::Stream) < self.unsent_bytes_max()
    }

    /// Waits until [`Self::has_response_capacity`] returns true.
    pub async fn wait_for_response_capacity(&self) {
        if self.has_response_capacity() {
            return;
        }
        limited(Limit::UnreadBytes);

        // Only one call at a time waits for the notification, so that a sent response does not wake them all.
        let _first = self.first_in_queue.lock().await;
        loop {
            // Subscribe before the check, so that no notification is lost between the two.
            let sent = self.usage.response_sent.notified();
            if self.has_response_capacity() {
                return;
            }
            // Other connections send no notification when they free capacity, so poll for it.
            let _ = tokio::time::timeout(CHECK_INTERVAL, sent).await;
        }
    }

    /// Returns this connection's limit on unread bytes. It drops to a minimum while the total across all connections is
    /// at or above their limit.
    fn unsent_bytes_max(&self) -> usize {
        match self.has_member_capacity() {
            true => self.all_unsent_bytes_max / UNREAD_SHARES,
            false => limits::UNSENT_BYTES_PER_CONNECTION_MIN,
        }
    }

    /// Returns whether the unread bytes of all connections are below their limit.
    pub fn has_member_capacity(&self) -> bool {
        unread_bytes() < self.all_unsent_bytes_max
    }
}

/// Runs the work for one part of a streamed response, with a permit of its own. `client` is the `Client` that was
/// [current](Client::current) when the call began.
pub async fn call_of_stream<F: Future>(client: Option<Arc<Client>>, work: F) -> F::Output {
    match client {
        Some(client) => RequestContext::of_part(client, None).run(work).await,
        None => work.await,
    }
}

/// Runs `work` as part of the current call. If the call is cancelled after it has proposed a command, the work continues
/// in a separate task. Earlier it is dropped, so that a client cannot leave memory behind in the write queue.
pub fn despite_cancellation<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    struct Unfinished<T: Send + 'static> {
        work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
        client: Option<Arc<Client>>,
        must_finish: bool,
    }

    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            if self.must_finish
                && let Some(work) = self.work.take()
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                runtime.spawn(call_of_stream(self.client.take(), work));
            }
        }
    }

    let mut guard = Unfinished { work: Some(Box::pin(work)), client: Client::current(), must_finish: false };
    poll_fn(move |cx| {
        // Without this line, the closure would capture single fields.
        let guard = &mut guard;
        let work = guard.work.as_mut().expect("taken only on drop");
        let result = work.as_mut().poll(cx);

        // Work outside a client call always finishes.
        guard.must_finish =
            result.is_pending() && RequestContext::with(|call| call.has_proposed).unwrap_or(true);
        result
    })
}

/// Like [`call_of_stream`], for synchronous work.
pub fn step_of_stream<T>(client: Option<&Arc<Client>>, work: impl FnOnce() -> T) -> T {
    match client {
        Some(client) => RequestContext::of_part(Arc::clone(client), None).step(work),
        None => work(),
    }
}

/// A call whose response is produced incrementally while being sent. It keeps its permit after its handler has
/// returned.
pub struct OngoingCall(Option<(Arc<Client>, Option<CallPermit>)>);

impl OngoingCall {
    /// Captures the current call. Outside a client call, the result is empty and does no accounting.
    pub fn current() -> Self {
        Self(RequestContext::with(|call| (Arc::clone(&call.client), call.permit.clone())))
    }

    /// Runs `work` in the context of the captured call.
    pub async fn run<F: Future>(&self, work: F) -> F::Output {
        match self.0.clone() {
            Some((client, permit)) => RequestContext::of_part(client, permit).run(work).await,
            None => work.await,
        }
    }
}

/// Returns the current call's permit, first waiting to acquire one if necessary; `None` outside a client call.
pub(super) async fn permit(length: WorkLength) -> Option<CallPermit> {
    let (client, permit) = RequestContext::with(|call| (Arc::clone(&call.client), call.permit.clone()))?;
    if permit.is_some() {
        return permit;
    }

    let permit = client.permit(length).await;
    RequestContext::with(|call| call.permit = Some(Arc::clone(&permit)));
    Some(permit)
}

/// Acquires the current call's permit. Call this before waiting for a resource shared with other connections; otherwise
/// the call could tie up that resource while it waits for a permit.
pub async fn acquire_permit() {
    permit(WorkLength::Short).await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::limits::{current_usage, in_background};

    fn call<F: Future>(client: Arc<Client>, work: F) -> impl Future<Output = F::Output> {
        call_of_stream(Some(client), work)
    }

    #[tokio::test]
    async fn a_long_call_holds_a_connection_permit_until_its_response_is_sent() {
        let client = Client::new(None);
        let response = || {
            call(Arc::clone(&client), async {
                in_background(WorkLength::Short, || ()).await;
                RequestContext::take()
            })
        };
        let mut unread = Vec::new();
        for _ in 0..limits::LONG_CALLS_PER_CONNECTION_MAX {
            unread.push(response().await);
        }
        let mut next = Box::pin(response());
        assert!(next.as_mut().now_or_never().is_none(), "all permits are taken");
        // Other connections and the member itself are not affected.
        call(Client::new(None), in_background(WorkLength::Short, || ())).await;
        in_background(WorkLength::Short, || ()).await;
        unread.pop();
        next.await;
    }

    #[tokio::test]
    async fn only_work_that_has_proposed_outlives_its_call_and_keeps_its_client() {
        let peer = Some(([10, 0, 0, 1], 1).into());
        for proposes in [true, false] {
            let (sender, finished) = tokio::sync::oneshot::channel();
            let work = async move {
                RequestContext::with(|call| call.has_proposed = proposes);
                tokio::task::yield_now().await;
                sender.send(current_usage().peer)
            };
            assert!(
                call(Client::new(peer), async { despite_cancellation(work).await }).now_or_never().is_none()
            );
            assert_eq!(finished.await.ok(), proposes.then_some(peer));
        }
    }

    #[tokio::test]
    async fn unread_responses_block_further_responses_on_their_connection() {
        // With this total, the connection's limit does not depend on the unread bytes of other tests.
        let client =
            Client::with_identity(Arc::default(), 4 * limits::UNSENT_BYTES_PER_CONNECTION_MIN, None, false);
        let response = || client.usage.charge_for(Purpose::Response, client.unsent_bytes_max() / 2);
        let one = response();
        client.wait_for_response_capacity().await;
        let two = response();
        let mut capacity = Box::pin(client.wait_for_response_capacity());
        assert!(capacity.as_mut().now_or_never().is_none());
        drop(one);
        capacity.await;
        drop(two);
        assert_eq!(client.usage.memory_bytes(), 0);
    }
}
