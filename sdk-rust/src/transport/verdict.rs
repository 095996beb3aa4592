//! The client's one verdict on each member (C-2). Calls and streams report their results here, and wait here for the
//! moment to leave a member.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::connections::Connections;
use super::pool::{Failure, Pool, Verdict};
use super::status;
use crate::error::{Error, ErrorKind};

pub(super) const NO_RESPONSE: &str = "no response from the member in time";
/// Time without a response after which a request has its member checked.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// Interval of further checks, while a member that serves other requests is slow with one.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Connections {
    /// Records a response that a member can give without a quorum, such as an error.
    pub fn responded(&self, index: usize) {
        if self.pool.lock().responded(index) {
            self.pool_changed.notify_waiters();
        }
    }

    /// Records a response that only a member in touch with a quorum can give.
    pub fn served(&self, index: usize) {
        if self.pool.lock().served(index) {
            self.pool_changed.notify_waiters();
        }
        self.outage_log.served();
    }

    /// Checks a member in the background, if there is another one to use instead.
    pub fn doubt(&self, index: usize) {
        if self.member_count() > 1 {
            self.begin_check(index, false);
        }
    }

    /// Checks a member that another one has reported as silent.
    pub fn reported(&self, index: usize) {
        self.begin_check(index, true);
    }

    fn begin_check(&self, index: usize, is_reported: bool) {
        let Some(check) = self.pool.lock().begin_check(index, is_reported) else { return };
        // This ends the check that a report has replaced.
        self.pool_changed.notify_waiters();
        self.handle.spawn(super::probe::run(self.this.clone(), check));
    }

    /// Waits until the member has at least this verdict, and a better member is left.
    pub async fn until_judged(&self, index: usize, verdict: Verdict) {
        self.until_pool(|pool| pool.should_leave(index, verdict)).await;
    }

    /// Like [`Self::until_judged`], for a request that has just been sent, and for at most `timeout`. Has the member
    /// checked while the response is late. A prompt response costs only one timer.
    pub async fn until_given_up(&self, index: usize, verdict: Verdict, timeout: Duration) {
        let until = Instant::now() + timeout;
        sleep(timeout.min(LATE_AFTER)).await;

        Box::pin(self.until_judged_or(index, verdict, until)).await;
    }

    /// Has a member checked again and again, until it has this verdict or the time `until` has come.
    pub(super) async fn until_judged_or(&self, index: usize, verdict: Verdict, until: Instant) {
        while Instant::now() < until {
            self.doubt(index);
            let recheck_at = until.min(Instant::now() + RECHECK_INTERVAL);
            if timeout_at(recheck_at, self.until_judged(index, verdict)).await.is_ok() {
                return;
            }
        }
    }

    /// Awaits the response to a request that can be repeated. Returns `None` after `timeout`, or if the member is late.
    pub async fn unless_late<T>(
        &self,
        index: usize,
        timeout: Duration,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            response = response => Some(response),
            () = self.until_given_up(index, Verdict::Late, timeout) => None,
        }
    }

    pub(super) async fn until_pool(&self, condition: impl Fn(&Pool) -> bool) {
        loop {
            let changed = self.pool_changed.notified();
            if condition(&self.pool.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Records that the connection to a member failed.
    pub fn failed(&self, index: usize) {
        self.record_failure(index, Failure::Broken);
    }

    /// Records that a member did not answer in time.
    pub fn timed_out(&self, index: usize) {
        self.record_failure(index, Failure::TimedOut);
    }

    /// Reports to the outage log that a member has not served a request, after the time `waited`.
    pub(super) fn log_unserved(&self, index: usize, waited: Duration, cause: &Error) {
        // A close ends all streams, which says nothing about the store.
        if self.check_open().is_ok() {
            let members = self.pool.lock().in_use();
            self.outage_log.failed(index, &members, waited, cause);
        }
    }

    /// Reports to the outage log that a stream has ended with this status.
    pub fn log_stream_failure(&self, index: usize, status: &Status) {
        if status::fault(status).is_unavailability() {
            self.log_unserved(index, Duration::ZERO, &self.explain(status.clone(), &self.link(index)));
        }
    }

    /// Records that a member has not responded on a stream for the time `waited`.
    pub fn timed_out_after(&self, index: usize, waited: Duration) {
        self.timed_out(index);
        let cause = Error::new(ErrorKind::DeadlineExceeded, NO_RESPONSE).at(&self.link(index).name);
        self.log_unserved(index, waited, &cause);
    }

    /// Counts a failure of a member, and checks it if it has become a suspect. With DNS endpoints, also
    /// triggers a lookup, and falls back to the members from DNS if all others fail.
    fn record_failure(&self, index: usize, failure: Failure) {
        let mut pool = self.pool.lock();
        let is_new_suspect = pool.failed(index, failure);
        let all_fail = pool.all_fail();
        // `roster` must be locked before `pool`.
        drop(pool);

        if is_new_suspect {
            self.begin_check(index, false);
        }

        if self.has_names() {
            if all_fail {
                let mut roster = self.roster.lock();
                if roster.distrust_list() {
                    self.update_pool(&roster);
                }
            }
            self.lookup_trigger.notify_one();
        }
    }
}
