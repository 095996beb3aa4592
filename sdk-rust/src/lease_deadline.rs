//! Tracks whether a session's lease is still valid. Performs no I/O: the caller passes in the current time.
//!
//! Three invariants hold. A lost lease stays lost. The local deadline passes before the lease expires in the store,
//! because it is measured from when the last acknowledged keepalive was *sent*. Lock guards are notified of a loss
//! before watchers of the session state are.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};
use crate::holdings::Holdings;
use crate::metrics::meters;
use crate::{outage, runtime};

/// Reason why a session was lost.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum LostReason {
    /// No keepalive was acknowledged in time. Possible causes are a network partition, a store without a leader, or a
    /// long pause of this process.
    Expired,
    /// The store reported that the lease does not exist: it was revoked or has expired.
    LeaseGone,
    /// The store was replaced or restored from a backup.
    ClusterReset,
}

impl LostReason {
    /// Returns the value of the attribute `reason` in the metrics.
    fn label(self) -> &'static str {
        match self {
            Self::Expired => meters::EXPIRED,
            Self::LeaseGone => meters::LEASE_GONE,
            Self::ClusterReset => meters::CLUSTER_RESET,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Expired => "no keepalive was acknowledged in time",
            Self::LeaseGone => "the lease was revoked or has expired",
            Self::ClusterReset => "the store was replaced or restored",
        }
    }
}

/// State of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum SessionState {
    /// The store acknowledges the keepalives.
    Active,
    /// The keepalive stream has been down for more than 1 s, or no keepalive has been acknowledged for more than half
    /// the TTL. The session is still valid, but may soon be lost.
    Suspended,
    /// The session was lost, along with all its locks and leaderships.
    Lost(LostReason),
    /// The session was closed by this process.
    Closed,
}

impl SessionState {
    /// Returns whether this state is terminal.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Lost(_) | Self::Closed)
    }
}

const MARGIN_MIN: Duration = Duration::from_millis(200);
/// The margin is this part of the TTL: 2%.
const MARGIN_DIVISOR: u32 = 50;
/// A session is suspended if its keepalive stream is down for longer.
const DOWN_MAX: Duration = Duration::from_secs(1);
/// Explains a loss until a new login has a result.
const TOKEN_LOGIN_ENDED: &str = "the store has ended the login, check whether the API token was revoked";
/// The store ends a longer lease this long after the revocation of its API token.
pub(crate) const REVOKED_LEASE_TTL: Duration = Duration::from_secs(15);
/// What is left of that time once the client has found out, with a margin.
const AFTER_REVOCATION: Duration = Duration::from_secs(10);

/// Returns the deadline of a lease that was renewed at `sent`, with a safety margin for clock drift.
fn deadline_after(sent: BootInstant, ttl: Duration) -> BootInstant {
    let margin = MARGIN_MIN.max(ttl / MARGIN_DIVISOR);
    sent + ttl.saturating_sub(margin)
}

#[derive(Debug)]
struct Times {
    /// Earliest time at which the lease could expire.
    deadline: BootInstant,
    /// Send time of the last acknowledged keepalive.
    last_keepalive: BootInstant,
    /// When the keepalive stream went down, if it is down.
    down_since: Option<BootInstant>,
}

/// Validity and state of one lease.
#[derive(Debug)]
pub(crate) struct LeaseDeadline {
    pid: u32,
    pub lease: i64,
    pub ttl: Duration,
    /// Whether the client revokes the lease when the session is lost.
    pub revoke_on_loss: AtomicBool,
    /// Whether the keepalives bind the lease to their connection (S-13).
    pub is_bound: bool,
    /// Whether a recipe has opened the session, and replaces it after a loss.
    pub is_internal: bool,
    pub holdings: Holdings,
    /// Notified at each response to a keepalive.
    pub answered: Notify,
    times: Mutex<Times>,
    /// The reason for which the store has refused the keepalives since the last acknowledged one.
    refusal: Mutex<Option<String>>,
    lost: watch::Sender<Option<Error>>,
    state: watch::Sender<SessionState>,
}

impl LeaseDeadline {
    /// Creates the state of a lease that was requested at `sent`.
    pub fn new(lease: i64, ttl: Duration, sent: BootInstant) -> Self {
        let deadline = deadline_after(sent, ttl);
        Self {
            pid: runtime::pid(),
            lease,
            ttl,
            revoke_on_loss: AtomicBool::new(true),
            is_bound: false,
            is_internal: false,
            holdings: Holdings::default(),
            answered: Notify::new(),
            times: Mutex::new(Times { deadline, last_keepalive: sent, down_since: None }),
            refusal: Mutex::new(None),
            lost: watch::Sender::new(None),
            state: watch::Sender::new(SessionState::Active),
        }
    }

    /// Records the response to a keepalive sent at `sent`. `seconds` is the new TTL, or 0 if the lease does not exist.
    pub fn acknowledged(&self, sent: BootInstant, seconds: i64, now: BootInstant) {
        // This may be the only trace of a stall that has failed the requests of a child process.
        if now.since(sent) >= outage::SLOW_REQUEST {
            outage::record();
        }

        self.answered.notify_one();
        *self.refusal.lock() = None;
        if seconds <= 0 {
            return self.lose(LostReason::LeaseGone);
        }

        let ttl = Duration::from_secs(seconds.unsigned_abs());
        let mut times = self.times.lock();
        // An answer after the deadline does not make the session valid again.
        if now < times.deadline {
            times.deadline = times.deadline.max(deadline_after(sent, ttl));
            times.last_keepalive = times.last_keepalive.max(sent);
            times.down_since = None;
        }
        // `tick` takes this lock too.
        drop(times);

        self.tick(now);
    }

    /// Records why the store has refused the keepalive stream, which explains an expiry.
    pub fn refused(&self, reason: &str) {
        *self.refusal.lock() = Some(reason.to_owned());
    }

    /// Brings the deadline forward until the next acknowledgement, because the API token may be revoked (S-18).
    pub fn token_login_ended(&self, now: BootInstant) {
        if self.ttl > REVOKED_LEASE_TTL {
            let mut times = self.times.lock();
            times.deadline = times.deadline.min(now + AFTER_REVOCATION);
        }
        self.refusal.lock().get_or_insert_with(|| TOKEN_LOGIN_ENDED.to_owned());
    }

    /// Records that the keepalive stream has ended.
    pub fn stream_down(&self, now: BootInstant) {
        outage::record();
        self.times.lock().down_since.get_or_insert(now);
    }

    /// Re-evaluates the state as of `now`: lost after the deadline, suspended while keepalives go unacknowledged or
    /// their stream is down, and otherwise active.
    pub fn tick(&self, now: BootInstant) {
        let times = self.times.lock();
        let is_expired = now >= times.deadline;
        let silence_max = self.ttl / 2;
        let is_silent = now.since(times.last_keepalive) > silence_max;
        let is_down = times.down_since.is_some_and(|since| now.since(since) > DOWN_MAX);
        drop(times);

        if is_expired {
            return self.lose(LostReason::Expired);
        }

        let is_suspended = is_silent || is_down;
        if is_suspended && !self.state.borrow().is_final() {
            outage::record();
        }
        self.set_unless_final(if is_suspended { SessionState::Suspended } else { SessionState::Active });
    }

    /// Sets the state, unless the session is lost or closed. Notifies the watchers only of a change.
    fn set_unless_final(&self, state: SessionState) {
        self.state.send_if_modified(|current| {
            let changes = !current.is_final() && *current != state;
            if changes {
                *current = state;
            }
            changes
        });
    }

    /// Notifies the guards that the session is over. Returns false if it was over already.
    fn end_with(&self, error: Error) -> bool {
        self.lost.send_if_modified(|lost| {
            let is_first = lost.is_none();
            if is_first {
                *lost = Some(error);
            }
            is_first
        })
    }

    /// Marks the session as lost, unless it is over already. Notifies the guards first, and then the watchers of the
    /// state.
    pub fn lose(&self, reason: LostReason) {
        if self.state.borrow().is_final() {
            return;
        }
        outage::record();

        let refusal = self.refusal.lock().clone().filter(|_| reason == LostReason::Expired);
        let text = refusal.as_deref().unwrap_or(reason.text());
        let error =
            Error::new(ErrorKind::SessionLost, format!("the session is lost: {text} lease={:x}", self.lease));
        // Read before the guards are notified, because their holders then drop them.
        let held = self.holdings.describe();
        let is_first_to_end = self.end_with(error);
        if is_first_to_end {
            meters::count_loss(reason.label());
            self.log_loss(&held, text);
            self.state.send_replace(SessionState::Lost(reason));
        }
    }

    /// Logs a loss by the names of the recipes that were `held` (C-15).
    fn log_loss(&self, held: &[(&str, String)], reason: &str) {
        for (noun, name) in held {
            tracing::warn!(name, reason, "{noun} lost");
        }

        let lease = format!("{:x}", self.lease);
        if held.is_empty() && !self.is_internal {
            // The application may have attached keys to the lease, which has no other name.
            tracing::warn!(lease, reason, "session lost");
        } else {
            tracing::debug!(lease, reason, "session lost");
        }
    }

    /// Returns whether the session was lost, as opposed to active or closed.
    pub fn is_lost(&self) -> bool {
        self.lost.borrow().as_ref().is_some_and(|error| error.kind() == ErrorKind::SessionLost)
    }

    /// Marks the session as closed by this process.
    pub fn close(&self) {
        self.end_with(Error::new(ErrorKind::Closed, "the session is closed"));
        self.set_unless_final(SessionState::Closed);
    }

    /// Closes the session with `error` as the reason that its guards report. The caller revokes the lease.
    pub fn give_up(&self, error: Error) {
        self.revoke_on_loss.store(false, Ordering::Relaxed);
        self.end_with(error);
        self.set_unless_final(SessionState::Closed);
    }

    /// Returns an error if the session is over at `now`, even if no task has detected it yet.
    pub fn check(&self, now: BootInstant) -> Result<()> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }
        self.tick(now);
        match &*self.lost.borrow() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Returns the earliest time at which the lease could expire.
    pub fn instant(&self) -> BootInstant {
        self.times.lock().deadline
    }

    /// Returns the send time of the last acknowledged keepalive, or of the grant.
    pub fn renewed(&self) -> BootInstant {
        self.times.lock().last_keepalive
    }

    pub fn state(&self) -> SessionState {
        *self.state.borrow()
    }

    pub fn states(&self) -> watch::Receiver<SessionState> {
        self.state.subscribe()
    }

    /// Waits until the session is over, and returns the reason.
    pub async fn lost(&self) -> Error {
        let mut lost = self.lost.subscribe();
        match lost.wait_for(Option::is_some).await {
            Ok(error) => error.clone().expect("was waited for"),
            Err(_) => Error::closed("the session"),
        }
    }

    /// Returns whether the session was marked as lost or closed. Unlike [`Self::check`], it does not read the deadline.
    pub fn is_over(&self) -> bool {
        self.lost.borrow().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_nanos(millis * 1_000_000)
    }

    fn deadline() -> LeaseDeadline {
        LeaseDeadline::new(7, Duration::from_secs(10), at(1_000))
    }

    #[test]
    fn s_3_the_deadline_counts_from_the_send_time_less_a_margin() {
        let deadline = deadline();
        assert_eq!(deadline.instant(), at(10_800), "the margin is at least 200 ms");
        deadline.acknowledged(at(4_000), 10, at(6_000));
        assert_eq!(deadline.instant(), at(13_800), "counted from the request, not from the response");
        let long = LeaseDeadline::new(7, Duration::from_secs(100), at(0));
        assert_eq!(long.instant(), at(98_000), "the margin is 2 % of a long TTL");
    }

    #[test]
    fn s_18_only_a_revoked_token_shortens_a_long_deadline_and_only_until_the_next_acknowledgement() {
        let long = LeaseDeadline::new(7, Duration::from_secs(100), at(0));
        long.refused("permission denied");
        assert_eq!(long.instant(), at(98_000));

        long.token_login_ended(at(2_000));
        long.token_login_ended(at(3_000));
        assert_eq!(long.instant(), at(12_000));

        long.acknowledged(at(4_000), 100, at(4_100));
        assert_eq!(long.instant(), at(102_000));
    }

    #[test]
    fn s_3_an_older_acknowledgement_does_not_shorten_the_deadline() {
        let deadline = deadline();
        deadline.acknowledged(at(5_000), 10, at(5_100));
        deadline.acknowledged(at(4_000), 10, at(5_200));
        assert_eq!(deadline.instant(), at(14_800));
    }

    #[test]
    fn s_5_the_client_expires_the_session_and_a_late_acknowledgement_does_not_revive_it() {
        let deadline = deadline();
        assert!(deadline.check(at(10_799)).is_ok());
        assert_eq!(deadline.check(at(10_800)).unwrap_err().kind(), ErrorKind::SessionLost);
        deadline.acknowledged(at(10_700), 10, at(10_900));
        assert_eq!(deadline.check(at(10_900)).unwrap_err().kind(), ErrorKind::SessionLost);
        assert_eq!(deadline.state(), SessionState::Lost(LostReason::Expired));
    }

    #[test]
    fn s_5_an_acknowledgement_after_the_deadline_expires_the_session() {
        let deadline = deadline();
        deadline.acknowledged(at(10_700), 10, at(10_900));
        assert_eq!(deadline.state(), SessionState::Lost(LostReason::Expired));
    }

    #[test]
    fn s_7_half_a_ttl_of_silence_suspends_the_session_until_the_next_acknowledgement() {
        let deadline = deadline();
        deadline.tick(at(6_000));
        assert_eq!(deadline.state(), SessionState::Active);
        deadline.tick(at(6_001));
        assert_eq!(deadline.state(), SessionState::Suspended);
        assert!(deadline.check(at(6_001)).is_ok());
        deadline.acknowledged(at(6_001), 10, at(6_002));
        assert_eq!(deadline.state(), SessionState::Active);
    }

    #[test]
    fn s_7_a_second_without_a_keepalive_stream_suspends_the_session() {
        let deadline = deadline();
        deadline.stream_down(at(2_000));
        deadline.tick(at(3_000));
        assert_eq!(deadline.state(), SessionState::Active);
        deadline.tick(at(3_001));
        assert_eq!(deadline.state(), SessionState::Suspended);
    }

    #[test]
    fn a_keepalive_response_with_ttl_zero_means_the_lease_is_gone() {
        let deadline = deadline();
        deadline.acknowledged(at(2_000), 0, at(2_001));
        assert_eq!(deadline.state(), SessionState::Lost(LostReason::LeaseGone));
    }

    #[test]
    fn s_6_a_loss_notifies_guards_and_state_watchers() {
        let deadline = deadline();
        let states = deadline.states();
        let lost = deadline.lost.subscribe();
        deadline.lose(LostReason::ClusterReset);
        assert!(states.has_changed().unwrap() && lost.borrow().is_some());
        // `lose` notifies the guards before it updates the state, so `is_over` must not depend on the state.
        assert!(deadline.is_over());
    }

    #[test]
    fn a_closed_session_never_becomes_lost() {
        let deadline = deadline();
        deadline.close();
        deadline.lose(LostReason::Expired);
        assert_eq!(deadline.state(), SessionState::Closed);
        assert_eq!(deadline.check(at(1_001)).unwrap_err().kind(), ErrorKind::Closed);
    }
}
