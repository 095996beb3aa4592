//! The rules of an HTTP request to a service: which instance gets it, which failures count against that instance, and
//! when another one is tried. Performs no I/O: an adapter sends the request with its own HTTP client, and reports what
//! it saw. Go's `httptransport` has the same rules.
//!
//! Invariant: a request that may have reached an instance is sent again only if it's repeatable.

use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use super::balance::Outcome;
use super::instance::Instance;
use super::subscribe::{Balancer, Pick};
use crate::error::{Error, ErrorKind, Result};

/// Longest wait for a connection. A machine that has failed stays registered until its TTL expires, and refuses none.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

const ATTEMPTS_DEFAULT: u32 = 3;
/// The least delay for which a server plausibly cuts off a caller.
const CALLER_DELAY_MIN: Duration = Duration::from_millis(100);
/// The ratio of a stall to the longest earlier pause of a stream.
const STALL_FACTOR: u32 = 2;
/// Shortens a cause in a message, because the instance may have chosen its text.
const CAUSE_CHARS_MAX: usize = 400;

const SWITCHING_PROTOCOLS: u16 = 101;
const SERVER_ERROR_MIN: u16 = 500;

/// What the rules need to know about a request.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    /// The method, in capitals.
    pub method: String,
    /// Whether it has an `Idempotency-Key` header that isn't empty.
    pub has_idempotency_key: bool,
    /// The key for [`Policy::RingHash`](super::Policy::RingHash).
    pub hash_key: Bytes,
    /// How many instances it tries at most; 3 by default.
    pub attempts: Option<NonZeroU32>,
}

impl HttpRequest {
    /// PUT and DELETE need the header too: the first attempt may still be applied, after the caller's next write.
    fn is_repeatable(&self) -> bool {
        self.has_idempotency_key || matches!(self.method.as_str(), "GET" | "HEAD" | "OPTIONS" | "TRACE")
    }
}

/// Why an attempt has ended without a complete response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpFailure {
    /// The connection or its TLS handshake failed or timed out, so nothing was sent.
    Unsent,
    /// The connection was cut, or the response was malformed.
    Broken,
    /// The caller's time limit has passed.
    Timeout,
    /// The caller has cancelled the request, or its own headers or body were at fault.
    Caller,
}

impl FromStr for HttpFailure {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "unsent" => Ok(Self::Unsent),
            "broken" => Ok(Self::Broken),
            "timeout" => Ok(Self::Timeout),
            "caller" => Ok(Self::Caller),
            _ => Err(Error::new(ErrorKind::InvalidArgument, format!("unknown failure value={name:?}"))),
        }
    }
}

impl HttpFailure {
    /// Attributes a timeout or a cut to the side for which the attempt has waited most of its time.
    fn is_caused_by_instance(self, elapsed: Duration, caller_time: Duration) -> bool {
        let is_caller_slower = caller_time >= elapsed.saturating_sub(caller_time);
        match self {
            Self::Unsent => true,
            Self::Broken => !is_caller_slower || caller_time < CALLER_DELAY_MIN,
            Self::Timeout => !is_caller_slower,
            Self::Caller => false,
        }
    }

    fn permits_retry(self, request: &HttpRequest) -> bool {
        match self {
            Self::Unsent => true,
            Self::Broken => request.is_repeatable(),
            Self::Timeout | Self::Caller => false,
        }
    }
}

/// The body of a response, at the moment when reading it failed.
#[derive(Clone, Debug)]
pub struct HttpBody {
    /// Whether the response has a `Content-Length` header.
    pub has_length: bool,
    /// The `Content-Type` header.
    pub content_type: String,
    /// How long the failed read has waited.
    pub pause: Duration,
    /// The longest wait of an earlier read.
    pub longest_pause: Duration,
}

impl HttpBody {
    /// Returns whether this is an endless response that hasn't stalled. A timeout is the usual end of one.
    fn is_live_stream(&self) -> bool {
        let may_be_quiet = self.content_type.starts_with("text/event-stream");
        may_be_quiet || (!self.has_length && self.pause <= self.longest_pause.saturating_mul(STALL_FACTOR))
    }
}

/// One request, from its first attempt to the end of the response's body.
///
/// Dropping it is a success once the response has begun. Otherwise rare failures would add up to five in a row for a
/// caller that never reads to the end.
#[derive(Debug)]
pub struct HttpCall {
    balancer: Balancer,
    request: HttpRequest,
    /// The current attempt, or `None` once the call has ended.
    pick: Option<Pick>,
    /// The addresses of the attempts that have failed.
    tried: Vec<String>,
    /// The time until the response began.
    latency: Option<Duration>,
}

impl HttpCall {
    /// Picks the instance for the first attempt.
    ///
    /// # Errors
    /// As for [`Balancer::pick`].
    pub fn start(balancer: &Balancer, request: HttpRequest) -> Result<Self> {
        let pick = balancer.pick_for(&request.hash_key)?;
        Ok(Self { balancer: balancer.clone(), request, pick: Some(pick), tried: Vec::new(), latency: None })
    }

    /// Returns the instance of the current attempt, or `None` once the call has ended.
    pub fn instance(&self) -> Option<&Instance> {
        self.pick.as_ref().map(Pick::instance)
    }

    /// Returns whether the request may be sent again after it has reached an instance.
    pub fn is_repeatable(&self) -> bool {
        self.request.is_repeatable()
    }

    /// Ends an attempt that has no response. Returns whether to try again, at the new [`HttpCall::instance`].
    ///
    /// `caller_time` is how long the caller has taken to produce the body, and `can_resend` whether the adapter still
    /// has all of it.
    pub fn failed(&mut self, failure: HttpFailure, caller_time: Duration, can_resend: bool) -> bool {
        let Some(pick) = self.pick.take() else { return false };
        self.tried.push(pick.addr());
        let elapsed = pick.elapsed();
        if failure.is_caused_by_instance(elapsed, caller_time) {
            pick.done_with(Outcome::Failure, elapsed);
        } else {
            pick.discard();
        }

        let attempts = self.request.attempts.map_or(ATTEMPTS_DEFAULT, NonZeroU32::get);
        if can_resend && self.tried.len() < attempts as usize && failure.permits_retry(&self.request) {
            self.pick = self.balancer.pick_untried(&self.request.hash_key, &self.tried);
        }
        self.pick.is_some()
    }

    /// Notes the start of the response, which is never retried. Returns whether the result depends on its body.
    pub fn responded(&mut self, status: u16) -> bool {
        self.latency = self.pick.as_ref().map(Pick::elapsed);
        if status >= SERVER_ERROR_MIN {
            self.end(Outcome::Failure);
        } else if status == SWITCHING_PROTOCOLS {
            self.end(Outcome::Success);
        }
        self.pick.is_some()
    }

    /// Ends a call whose response is incomplete. `caller_time` includes the time between the reads of the body.
    pub fn body_failed(&mut self, failure: HttpFailure, caller_time: Duration, body: &HttpBody) {
        let Some(pick) = &self.pick else { return };
        self.tried.push(pick.addr());
        let is_usual_end = failure == HttpFailure::Timeout && body.is_live_stream();
        let has_failed = !is_usual_end && failure.is_caused_by_instance(pick.elapsed(), caller_time);
        self.end(if has_failed { Outcome::Failure } else { Outcome::Success });
    }

    /// Ends the call, because the body is complete or the caller has lost interest. Further calls have no effect.
    pub fn finish(&mut self) {
        self.end(Outcome::Success);
    }

    /// Returns the message for the error of a call that has failed.
    pub fn describe(&self, service: &str, cause: &str) -> String {
        let cause: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
        format!("call failed service={service:?} tried={} error={cause:?}", self.tried.join(","))
    }

    fn end(&mut self, outcome: Outcome) {
        let Some(pick) = self.pick.take() else { return };
        match self.latency {
            Some(latency) => pick.done_with(outcome, latency),
            None => pick.discard(),
        }
    }
}

impl Drop for HttpCall {
    fn drop(&mut self) {
        self.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILURES: [HttpFailure; 4] =
        [HttpFailure::Unsent, HttpFailure::Broken, HttpFailure::Timeout, HttpFailure::Caller];

    #[test]
    fn lb_11_a_write_without_an_idempotency_key_is_retried_only_if_it_was_not_sent() {
        for method in ["POST", "PUT", "PATCH", "DELETE", "CONNECT", "PURGE", "get", ""] {
            let request = HttpRequest {
                method: method.to_owned(),
                has_idempotency_key: false,
                hash_key: Bytes::new(),
                attempts: None,
            };
            for failure in FAILURES {
                assert_eq!(failure.permits_retry(&request), failure == HttpFailure::Unsent, "{method}");
            }
        }
    }

    #[test]
    fn lb_12_a_cut_or_a_timeout_counts_against_the_slower_side() {
        let is_blamed = |failure: HttpFailure, elapsed_ms, caller_ms| {
            failure.is_caused_by_instance(Duration::from_millis(elapsed_ms), Duration::from_millis(caller_ms))
        };

        for failure in [HttpFailure::Broken, HttpFailure::Timeout] {
            assert!(is_blamed(failure, 1000, 400));
            assert!(!is_blamed(failure, 1000, 600));
        }
        assert!(is_blamed(HttpFailure::Broken, 60, 50), "no server cuts off a caller that soon");
        assert!(!is_blamed(HttpFailure::Caller, 1000, 0));
    }
}
