//! Response streams.

use std::future::Future;

use folkmoot_core::auth::{Auth, Caller};
use folkmoot_core::error::Error;
use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, try_unfold};
use tokio::sync::watch;
use tonic::{Status, Streaming};

use crate::limits::{Charge, current_usage, too_large};
use crate::member::NodeHandle;
use crate::wire::{ResponseStream, UNDECODABLE, status, undecodable};

/// Maximum number of requests processed concurrently per stream. Beyond this, the client gets backpressure.
const IN_FLIGHT_MAX: usize = 4096;

/// Responds to a stream's requests in order. Up to [`IN_FLIGHT_MAX`] requests are processed concurrently, so that they
/// can share one round trip between members. The stream ends when the client has closed its side, at the first error,
/// or when the server stops.
pub fn respond_in_order<Q, A, F, W>(
    node: &NodeHandle,
    requests: Streaming<Q>,
    respond: F,
) -> ResponseStream<A>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Fn(Q) -> W + Send + 'static,
    W: Future<Output = Result<A, Status>> + Send + 'static,
{
    let stopping = node.lifecycle().stopping();
    let call = OrderedResponses {
        requests,
        respond,
        stopping,
        in_flight: FuturesOrdered::new(),
        charge: current_usage().charge(0),
        end: None,
    };
    Box::pin(try_unfold(call, |mut call| async move {
        let response = call.next().await?;
        Ok(response.map(|response| (response, call)))
    }))
}

/// Ends a stream with an error as soon as `check` rejects the caller. `check` runs before each response, and after each
/// change to users, roles or permissions.
pub fn while_permitted<A: Send + 'static>(
    node: &NodeHandle,
    caller: &Caller,
    responses: ResponseStream<A>,
    check: impl Fn(&Auth, &Caller) -> Result<(), Error> + Send + Sync + 'static,
) -> ResponseStream<A> {
    let guarded = (node.clone(), caller.clone(), responses, check);
    Box::pin(try_unfold(guarded, |(node, caller, mut responses, check)| async move {
        let next = tokio::select! {
            next = responses.next() => check(&node.authenticator().load(), &caller).map(|()| next),
            error = node.authenticator().until_denied(|state| check(state, &caller)) => Err(error),
        };
        let Some(response) = next.map_err(status)? else { return Ok(None) };
        Ok(Some((response?, (node, caller, responses, check))))
    }))
}

struct OrderedResponses<Q, F, W: Future> {
    requests: Streaming<Q>,
    respond: F,
    stopping: watch::Receiver<bool>,
    in_flight: FuturesOrdered<W>,
    /// Memory of `in_flight`.
    charge: Charge,
    /// The stream's final result, returned after the last response. Set when the server stops reading requests.
    end: Option<Result<(), Status>>,
}

impl<Q, A, F, W> OrderedResponses<Q, F, W>
where
    F: Fn(Q) -> W,
    W: Future<Output = Result<A, Status>>,
{
    /// Returns the next response, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<A>, Status> {
        loop {
            // Charge the memory of the pending futures to the connection.
            self.charge.set(self.in_flight.len() * size_of::<W>());
            // `end` is set once no more requests are read, and holds the status with which the stream will end.
            if self.in_flight.is_empty()
                && let Some(end) = &mut self.end
            {
                // All responses are sent. An error is returned only once.
                return std::mem::replace(end, Ok(())).map(|()| None);
            }

            let accepts_requests = self.end.is_none() && self.in_flight.len() < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                Some(response) = self.in_flight.next(), if !self.in_flight.is_empty() => return response.map(Some),
                request = self.requests.message(), if accepts_requests => match request {
                    Ok(Some(request)) => self.in_flight.push_back((self.respond)(request)),
                    Ok(None) => self.end = Some(Ok(())),
                    Err(failure) => self.end = Some(Err(stream_status(failure))),
                },
                _ = self.stopping.wait_for(|stopping| *stopping), if self.end.is_none() => {
                    self.end = Some(Err(status(Error::Stopped)));
                }
            }
        }
    }
}

/// The parts of tonic's error message for an oversized request: before, between and after its two numbers.
const TONIC_TOO_LARGE: [&str; 3] =
    ["Error, decoded message length too large: found ", " bytes, the limit is: ", " bytes"];

/// Translates tonic's "too large" and "cannot decode" errors into etcd's wording; `None` for any other status.
pub fn in_etcds_words(status: &Status) -> Option<Status> {
    match status.code() {
        tonic::Code::OutOfRange => {
            let [before, between, after] = TONIC_TOO_LARGE;
            let numbers = status.message().strip_prefix(before)?.strip_suffix(after)?;
            let (length, limit) = numbers.split_once(between)?;
            Some(too_large(length.parse().ok()?, limit.parse().ok()?))
        }
        tonic::Code::Internal => {
            status.message().starts_with(UNDECODABLE).then(|| undecodable(status.message()))
        }
        _ => None,
    }
}

/// Rewrites an error from reading a request stream to match etcd's wording.
pub fn stream_status(failure: Status) -> Status {
    in_etcds_words(&failure).unwrap_or(failure)
}
