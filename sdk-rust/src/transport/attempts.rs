//! The attempts of a unary call: their timeouts, and which failures are retried.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::call::{CallOptions, HasHeader, Safety};
use super::connections::Connections;
use super::denial::NeedsPermissions;
use super::endpoint::{ChannelKind, Link};
use super::login::RENEWALS_MAX;
use super::pool::Verdict;
use super::revision_tracker::Freshness;
use super::status::{self, Fault};
use super::token::UsedToken;
use super::unary_channel::{self, Method, TimedOut};
use super::verdict::NO_RESPONSE;
use super::write_ids::{Next, ReturnsRecords, Write};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::outage::{self, RequestTimer};
use crate::runtime;
use crate::trace::{self, TraceParent};

/// Minimum time to wait for a member's response before the call is retried at another member.
pub(super) const ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// A serializable read fails after more stale responses than this for each member.
const STALE_ROUNDS_MAX: usize = 2;

impl Connections {
    /// Sends a unary call, retrying on other members if the options in `call` allow it.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request at the member. A write may still be applied.
    pub async fn unary<Q, R, F>(
        &self,
        call: CallOptions,
        message: Q,
        rpc: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<R>
    where
        Q: Clone,
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        if !call.outlives_client {
            self.check()?;
        }

        let send = |link: Arc<Link>, token: UsedToken, limit| {
            let mut request = Request::new(message.clone());
            self.secret.add_to(request.metadata_mut().as_mut());
            if let Some(token) = token {
                request.metadata_mut().insert(super::token::header_of(&token), (*token).clone());
            }
            if let Some(parent) = TraceParent::current()
                && let Ok(value) = parent.as_str().parse()
            {
                request.metadata_mut().insert(trace::HEADER, value);
            }
            let response = rpc(link.channel.clone(), request);
            async move {
                tokio::select! {
                    biased;
                    response = response => Ok(response.map(Response::into_inner)),
                    // The request may have reached the member, so assume that it was sent.
                    () = self.until_limit(limit) => Err(TimedOut { was_sent: true }),
                }
            }
        };

        let timer = RequestTimer::start();
        let response =
            runtime::within(&self.handle, self.attempts(call, ChannelKind::General, None, send)).await;
        timer.finish(response)
    }

    /// Like [`Self::unary`], but for KV requests, which use [`Link::kv_channel`].
    pub async fn unary_kv<R>(
        &self,
        call: CallOptions,
        method: Method,
        request: &(impl Message + NeedsPermissions + ReturnsRecords),
    ) -> Result<R>
    where
        R: HasHeader + Message + Default,
    {
        self.check()?;

        let message = unary_channel::framed(request);
        let write = (call.safety == Safety::Once).then(|| self.write_ids.begin(request.returns_records()));
        let write = write.as_ref();
        let send = |link: Arc<Link>, token, limit| {
            let message = message.clone();
            async move {
                let give_up = self.until_write_limit(limit, write);
                link.kv_channel.call(method, message, &token, &self.secret, write, give_up).await
            }
        };

        let timer = RequestTimer::start();
        let mut response =
            runtime::within(&self.handle, self.attempts(call, ChannelKind::Kv, write, send)).await;
        if write.is_some_and(Write::is_in_doubt) {
            response = response.map_err(in_doubt);
        }
        // Idempotent writes come from recipes, and include records that a role need not permit.
        if let Err(error) = &response
            && call.safety != Safety::Idempotent
        {
            outage::record_if_refusal(error);
        }
        timer.finish(response).map_err(|error| self.name_permissions(error, || request.permissions()))
    }

    /// Converts a status. A TLS port closes a plain connection without a reason, so the message adds that cause.
    /// Keeps the reason for a postponed login, for all calls that wait for it.
    pub(super) fn explain(&self, status: Status, link: &Link) -> Error {
        // A cluster id of 0 means that no member has ever responded to this client.
        let may_need_tls = status::was_connected(&status)
            && !status::was_sent_away(&status)
            && link.target.origin.starts_with("http://")
            && self.seen.cluster_id() == 0;
        let is_postponed_login = status::is_postponed_login(&status);
        let error = status::error(status, &link.name);
        if is_postponed_login {
            self.token.postponed(error.clone());
        }
        if !may_need_tls {
            return error;
        }

        let advice =
            "the port closed a plain connection; if it requires TLS, use https:// or set FOLKMOOT_CACERT";
        let text = format!("{advice}: {}", error.message());
        error.with_message(text)
    }

    /// Returns an error if the member has rejected the client certificate on every connection since `mark`.
    pub(super) fn certificate_refusal(&self, link: &Link, kind: ChannelKind, mark: u64) -> Option<Error> {
        let refusal = link.refusal_since(kind, mark)?;
        let has_had_response = self.seen.cluster_id() != 0;
        Some(if has_had_response { refusal.after_acceptance() } else { refusal })
    }

    /// Sends a call until it succeeds, fails for good or runs out of time.
    async fn attempts<R, F>(
        &self,
        call: CallOptions,
        kind: ChannelKind,
        write: Option<&Write<'_>>,
        send: impl Fn(Arc<Link>, UsedToken, AttemptLimit) -> F,
    ) -> Result<R>
    where
        R: HasHeader,
        F: Future<Output = Result<Result<R, Status>, TimedOut>>,
    {
        let mut retries = Retries::new(call, self.options.request_timeout);
        let mut revision_mark = self.seen.mark();
        loop {
            let now = Instant::now();
            if now >= retries.until {
                return Err(self.out_of_time(&retries, retries.last_error.clone()));
            }

            let index = match call.only {
                Some(index) => index,
                None => self.pick(retries.avoid).0,
            };
            let link = self.link(index);
            let token = self.token.current();
            // A repeat may get the response to the first attempt, whose revision later calls have passed.
            if !write.is_some_and(Write::is_in_doubt) {
                revision_mark = self.seen.mark();
            }
            let time_left = retries.until - now;
            let limit = self.attempt_limit(call, index, time_left);
            let connection_mark = link.mark(kind);

            let reply = send(link.clone(), token.clone(), limit).await;

            // Classify the failure, and record the member's health. A response leaves the iteration here.
            let fault;
            let error;
            let next;
            match reply {
                Ok(Ok(response)) => {
                    write.inspect(|write| write.answered());
                    if call.needs_leader() {
                        self.served(index);
                    } else {
                        self.responded(index);
                    }
                    match self.check_header(response.header(), revision_mark, call.consistency) {
                        Freshness::Fresh => return Ok(response),
                        Freshness::Stale => {
                            retries.stale_responses += 1;
                            if retries.stale_responses > STALE_ROUNDS_MAX * self.member_count() {
                                let text = "all members that responded lag behind earlier reads";
                                return Err(Error::new(ErrorKind::StaleRead, text).at(&link.name));
                            }
                            retries.avoid = Some(index);
                            retries.pause().await;
                            continue;
                        }
                        Freshness::Reset => {
                            return Err(Error::new(ErrorKind::ClusterReset, self.seen.last_reset())
                                .at(&link.name)
                                .with_maybe_applied(call.safety != Safety::Read));
                        }
                    }
                }
                Ok(Err(status)) => {
                    fault = status::fault(&status);
                    next = write.map(|write| write.failed(Some(&status), fault.may_have_written()));
                    let has_connection_failed = matches!(fault, Fault::NotSent | Fault::Broken);
                    if has_connection_failed {
                        self.failed(index);
                    } else {
                        self.responded(index);
                    }

                    // The connection may have failed because the member rejects the client certificate.
                    if has_connection_failed
                        && let Some(refusal) = self.certificate_refusal(&link, kind, connection_mark)
                    {
                        let refusal = refusal.with_maybe_applied(retries.is_in_doubt).caused_by(status);
                        // Retrying this member would fail the same way, but another member may trust the
                        // certificate's issuer.
                        if self.all_refuse(&mut retries.refusers, index) || call.only.is_some() {
                            return Err(refusal);
                        }
                        retries.failed_at(index, refusal);
                        retries.pause().await;
                        continue;
                    }
                    error = self.explain(status, &link);
                }
                Err(TimedOut { was_sent }) => {
                    let has_left_member = now.elapsed() < limit.timeout_of(write);
                    // An attempt that started just before the deadline does not count against the member.
                    let is_late_retry = retries.last_error.is_some() && time_left < ATTEMPT_MIN;
                    let has_no_effect = !was_sent || call.safety == Safety::Read;
                    if is_late_retry && has_no_effect && !has_left_member {
                        return Err(self.out_of_time(&retries, retries.last_error.clone()));
                    }

                    // A member that was left has its verdict already, and may have recovered since.
                    if !has_left_member {
                        self.timed_out(index);
                    }
                    let text = match was_sent {
                        true => NO_RESPONSE,
                        false => "member did not accept the request in time",
                    };
                    fault = if was_sent { Fault::Ambiguous } else { Fault::NotSent };
                    next = write.map(|write| write.failed(None, was_sent));
                    let kind =
                        if has_left_member { ErrorKind::Unavailable } else { ErrorKind::DeadlineExceeded };
                    error = Error::new(kind, text).at(&link.name);
                }
            }

            tracing::debug!(?fault, %error, "a call failed");
            if fault.is_unavailability() {
                self.log_unserved(index, now.elapsed(), &error);
            } else if call.needs_leader() {
                self.outage_log.served();
            }

            // An answer from the log ends the doubt about a write with an id.
            retries.is_in_doubt &= next.is_none_or(|next| next == Next::Repeat);
            if fault.may_have_written() && call.safety != Safety::Read {
                self.lost_responses.fetch_add(1, Ordering::AcqRel);
                retries.is_in_doubt = true;
            }

            match (fault, call.safety) {
                _ if next == Some(Next::NewId) => {}
                _ if next == Some(Next::Repeat) && fault != Fault::Token => {
                    // Another member may know the outcome, or have other limits.
                    retries.refused_repeats += usize::from(!fault.is_unavailability());
                    if retries.refused_repeats > self.member_count() {
                        return Err(error);
                    }
                    retries.failed_at(index, error);
                    retries.pause().await;
                }
                (Fault::Refused, _) => return Err(error),
                // A denial is final, unless the call was sent without a token although the client has credentials.
                (Fault::Denied, _) if !self.lacks_login(&token) => return Err(error),
                (Fault::Denied | Fault::Token, _) => {
                    self.log_in_for_retry(&mut retries, &token, fault, error).await?;
                }
                // The write may have been applied, and must not be applied twice.
                (Fault::Broken | Fault::Ambiguous, Safety::Once) => return Err(ambiguous(error)),
                (Fault::NotSent | Fault::Busy, _)
                | (Fault::Broken | Fault::Ambiguous, Safety::Read | Safety::Idempotent) => {
                    retries.failed_at(index, error);
                    retries.pause().await;
                }
            }
        }
    }

    /// Returns the error of a call that ran out of time. Prefers `last`, the most recent failure, which explains more than
    /// a timeout.
    fn out_of_time(&self, retries: &Retries, last: Option<Error>) -> Error {
        let is_in_doubt = retries.is_in_doubt;
        match self.token.postponement_since(retries.start).or(last) {
            Some(error) if error.kind() == ErrorKind::Unavailable => error.with_maybe_applied(is_in_doubt),
            Some(error) => error.with_kind(ErrorKind::DeadlineExceeded).with_maybe_applied(is_in_doubt),
            None => Error::new(ErrorKind::DeadlineExceeded, "timed out before the request was sent")
                .with_maybe_applied(false),
        }
    }

    /// Returns when to give up an attempt at the member `index`, if the call has the time `left`.
    fn attempt_limit(&self, call: CallOptions, index: usize, left: Duration) -> AttemptLimit {
        let (timeout, verdict) = if call.only.is_some() || self.member_count() == 1 {
            (left, None)
        } else if call.safety == Safety::Once {
            (left, Some(Verdict::Silent))
        } else {
            // If only this connection is dead, the member passes its checks. It must not use up the whole timeout.
            ((left / 2).max(ATTEMPT_MIN).min(left), Some(Verdict::Late))
        };
        AttemptLimit { index, timeout, verdict }
    }

    async fn until_limit(&self, AttemptLimit { index, timeout, verdict }: AttemptLimit) {
        match verdict {
            Some(verdict) => self.until_given_up(index, verdict, timeout).await,
            None => tokio::time::sleep(timeout).await,
        }
    }

    /// Like [`Self::until_limit`]. A write that can be repeated leaves a member that is only late.
    async fn until_write_limit(&self, limit: AttemptLimit, write: Option<&Write<'_>>) {
        let Some(write) = write.filter(|_| limit.verdict.is_some()) else {
            return self.until_limit(limit).await;
        };
        let start = Instant::now();
        self.until_given_up(limit.index, Verdict::Late, limit.timeout_of(Some(write))).await;

        let until = start + limit.timeout_of(Some(write));
        tokio::time::sleep_until(until.min(start + write.patience())).await;
        let verdict = if write.can_repeat() { Verdict::Late } else { Verdict::Silent };
        Box::pin(self.until_judged_or(limit.index, verdict, until)).await;
    }

    /// Renews the `token` with which an attempt has met `error`. Fails if another attempt would not help.
    async fn log_in_for_retry(
        &self,
        retries: &mut Retries,
        token: &UsedToken,
        fault: Fault,
        error: Error,
    ) -> Result<()> {
        retries.renewals += 1;
        if self.options.credentials.is_none() || retries.renewals > RENEWALS_MAX {
            return Err(error.with_kind(ErrorKind::AuthFailed));
        }

        match tokio::time::timeout_at(retries.until, self.renew_token(token)).await {
            Ok(login) => login?,
            Err(_) => return Err(self.out_of_time(retries, Some(error))),
        }
        // The login returned no token, so authentication is disabled and the denial has another cause.
        if fault == Fault::Denied && self.token.current().is_none() {
            return Err(error);
        }

        // The first new token is tried at once. Back off only if a new token has failed too.
        if retries.renewals > 1 {
            retries.pause().await;
        }
        Ok(())
    }

    /// Records that this member rejects the client certificate. Returns whether all members have done so.
    pub(super) fn all_refuse(&self, refusers: &mut BTreeSet<usize>, index: usize) -> bool {
        refusers.insert(index);
        refusers.len() >= self.member_count()
    }
}

/// When an attempt is given up.
#[derive(Clone, Copy)]
struct AttemptLimit {
    index: usize,
    timeout: Duration,
    /// The verdict on the member that ends the attempt before its timeout.
    verdict: Option<Verdict>,
}

impl AttemptLimit {
    /// A write that can be repeated keeps time for that, because a member with one dead connection passes its checks.
    /// It keeps less than a read: if all commits are slow, the repeat would take as long as the first attempt.
    fn timeout_of(self, write: Option<&Write<'_>>) -> Duration {
        let can_repeat = self.verdict.is_some() && write.is_some_and(Write::can_repeat);
        if can_repeat && self.timeout > 2 * ATTEMPT_MIN { self.timeout - ATTEMPT_MIN } else { self.timeout }
    }
}

/// The state of one call between its attempts.
struct Retries {
    start: Instant,
    /// Deadline of the call.
    until: Instant,
    backoff: Backoff,
    /// The member of the last failed attempt.
    avoid: Option<usize>,
    last_error: Option<Error>,
    stale_responses: usize,
    /// Refusals of a write with an id, after an attempt without an answer.
    refused_repeats: usize,
    /// Number of token renewals.
    renewals: u32,
    /// Whether the response to a write attempt was lost.
    is_in_doubt: bool,
    /// The members that have rejected the client certificate.
    refusers: BTreeSet<usize>,
}

impl Retries {
    fn new(call: CallOptions, request_timeout: Duration) -> Self {
        let start = Instant::now();
        Self {
            start,
            until: start + call.timeout.unwrap_or(request_timeout),
            backoff: call.ttl.map_or_else(Backoff::default, Backoff::within_ttl),
            avoid: None,
            last_error: None,
            stale_responses: 0,
            refused_repeats: 0,
            renewals: 0,
            is_in_doubt: false,
            refusers: BTreeSet::new(),
        }
    }

    fn failed_at(&mut self, index: usize, error: Error) {
        self.last_error = Some(error);
        self.avoid = Some(index);
    }

    /// Sleeps until the next attempt is due.
    fn pause(&mut self) -> tokio::time::Sleep {
        tokio::time::sleep_until(next_attempt(Instant::now(), self.backoff.next(), self.until))
    }
}

/// Returns when a pause ends. A long pause ends [`ATTEMPT_MIN`] before the deadline `until`, because the call would
/// otherwise fail without another attempt, although the store may have been back for seconds.
fn next_attempt(now: Instant, pause: Duration, until: Instant) -> Instant {
    let latest = if now + ATTEMPT_MIN < until { until - ATTEMPT_MIN } else { until };
    latest.min(now + pause)
}

/// Returns the error of a write whose result is not known.
fn ambiguous(error: Error) -> Error {
    match error.kind() {
        ErrorKind::DeadlineExceeded => error,
        _ => error.with_kind(ErrorKind::Ambiguous),
    }
}

/// Returns the error of a write with an unanswered attempt. Alone, the refusal of a repeat would read as "not applied".
fn in_doubt(last: Error) -> Error {
    let text = format!(
        "the write got no response and may be applied, read its keys before you retry; last attempt: {}",
        last.message()
    );
    ambiguous(last).with_message(text).with_maybe_applied(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_3_a_long_pause_leaves_time_for_another_attempt() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (now, pause, next) in [(0, 50, 50), (2000, 3200, 4000), (4000, 500, 4500), (4000, 5000, 5000)] {
            assert_eq!(next_attempt(at(now), Duration::from_millis(pause), at(5000)), at(next));
        }
    }
}
