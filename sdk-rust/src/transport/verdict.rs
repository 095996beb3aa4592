//! The client's verdict on each member, from the results of its calls and streams.

use std::time::Duration;

use tonic::Status;

use super::connections::Connections;
use super::pool::Failure;
use super::status;
use crate::error::{Error, ErrorKind};

pub(super) const NO_RESPONSE: &str = "no response from the member in time";

impl Connections {
    /// Records that a member has responded, even with an error.
    pub fn succeeded(&self, index: usize) {
        self.pool.lock().succeeded(index);
    }

    /// Returns whether the member is suspected of being down, in which case it is tried last.
    pub fn is_suspect(&self, index: usize) -> bool {
        self.pool.lock().is_suspect(index)
    }

    /// Records that the connection to a member failed.
    pub fn failed(&self, index: usize) {
        self.record_failure(index, Failure::Broken);
    }

    /// Records that a member did not answer in time.
    pub fn silent(&self, index: usize) {
        self.record_failure(index, Failure::Silent);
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
    pub fn silent_for(&self, index: usize, waited: Duration) {
        self.silent(index);
        let cause = Error::new(ErrorKind::DeadlineExceeded, NO_RESPONSE).at(&self.link(index).name);
        self.log_unserved(index, waited, &cause);
    }

    /// Counts a failure of a member, and starts to probe it if it has become a suspect. With DNS endpoints, also
    /// triggers a lookup, and falls back to the members from DNS if all others fail.
    fn record_failure(&self, index: usize, failure: Failure) {
        let mut pool = self.pool.lock();
        let is_new_suspect = pool.failed(index, failure);
        let all_fail = pool.all_fail();
        // `roster` must be locked before `pool`.
        drop(pool);

        if is_new_suspect {
            self.handle.spawn(super::probe::follow(self.this.clone(), index));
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
