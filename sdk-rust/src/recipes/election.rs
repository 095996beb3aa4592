//! Leader election among any number of candidates.
//!
//! # Guarantees
//! - There is at most one leader at a time, elected in first-come order. [`Election::campaign`] returns only
//!   after the store has confirmed the leadership in one transaction, so a candidate whose session expired while it
//!   waited is not elected.
//! - The fencing [`token`](Leadership::token) of a leader is greater than those of all earlier leaders. A transaction
//!   started with [`Leadership::txn`] is applied only while the leadership lasts.
//! - [`Election::observe`] reports the current leader, or that there is none. Connection failures may hide intermediate
//!   states, but never the latest one.
//!
//! # Limits
//! A leader that is paused for longer than its session TTL resumes unaware that it has lost the leadership. Resources
//! outside the store must therefore check the fencing token.
//!
//! # Keys
//! Each candidate stores its value under the key `<name>/<lease in hex>`, as Go's `concurrency.Election` and
//! `etcdctl elect` do. Every key under `<name>/` is therefore treated as part of the election.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::watch;

use super::fence::{FencedTxn, FencingToken};
use super::mutex::owner_or_default;
use super::wait_queue::{self, HeldLock, WaiterOptions};
use super::waiter::Waiter;
use super::{catalog, keys};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Put, Txn};
use crate::metrics::meters::{self, LeadershipMeter};
use crate::outage;
use crate::session::{Session, SessionState};
use crate::view::{PrefixView, ViewEvent};

/// Longest pause before a former leader campaigns again.
const CAMPAIGN_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The reason for a failure of a leader's work. The error itself may quote a secret.
const WORK_FAILED: &str = "its work ended with an error";

/// A handle to a named election. Creating it sends no request.
#[derive(Clone, Debug)]
pub struct Election {
    session: Session,
    name: String,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Leader {
    /// Key of the leader in the store.
    pub key: Bytes,
    /// Value that the leader has proclaimed.
    pub value: Bytes,
    /// Fencing token of the leader.
    pub token: i64,
    /// Revision at which the value was proclaimed.
    pub revision: i64,
}

impl From<&KeyValue> for Leader {
    fn from(kv: &KeyValue) -> Self {
        Self {
            key: kv.key.clone(),
            value: kv.value.clone(),
            token: kv.create_revision,
            revision: kv.mod_revision,
        }
    }
}

/// A change in an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum LeaderEvent {
    /// There is a new leader.
    Elected(Leader),
    /// The leader has proclaimed another value.
    Updated(Leader),
    /// There is no leader.
    Vacant {
        /// Revision at which this was observed.
        revision: i64,
    },
}

impl Session {
    /// Returns the election with this name, which must not be empty or end with a slash.
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election { session: self.clone(), name: name.into() }
    }
}

impl Client {
    /// Returns the leader of the election with this name, or `None`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn leader(&self, name: &str) -> Result<Option<Leader>> {
        keys::check_stored_name(name)?;
        Ok(self.get(keys::first(name)).await?.first().map(Leader::from))
    }

    /// Watches for leader changes in the named election, without becoming a candidate.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn observe(&self, name: &str) -> Result<Observer> {
        keys::check_stored_name(name)?;
        let view = PrefixView::open(self, keys::prefix(name)).await?;
        let mut observer = Observer { view, last: None, ready: VecDeque::new() };
        let is_first_event = true;
        observer.refresh(is_first_event);
        Ok(observer)
    }
}

impl Election {
    /// Campaigns with this value (`instance:pid` if empty), and waits until this process is the leader. There is no timeout.
    ///
    /// # Errors
    /// - [`SessionLost`](crate::ErrorKind::SessionLost) or [`Closed`](crate::ErrorKind::Closed): the session has
    ///   ended.
    /// - [`NotLeader`](crate::ErrorKind::NotLeader): another client deleted the key of this candidate.
    /// - [`Conflict`](crate::ErrorKind::Conflict): a key without a lease blocks the election.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidacy in the background. If the candidate has just won, it resigns.
    pub async fn campaign(&self, value: impl AsRef<[u8]>) -> Result<Leadership> {
        meters::announce_election(&self.name);
        let value = owner_or_default(self.session.client(), Bytes::copy_from_slice(value.as_ref()));
        let options = WaiterOptions { value, ..WaiterOptions::default() };
        let lock = wait_queue::acquire(&self.session, &self.name, options).await.map_err(not_leader)?;
        catalog::record_leader(lock.waiter()).await.map_err(not_leader)?;
        Ok(Leadership::new(lock))
    }

    /// Campaigns, runs `work` as the leader, and resigns.
    ///
    /// If the leadership is lost, `work` is dropped. A brief disconnection from the store does not interrupt `work`. To
    /// react to a disconnection, `work` can wait on [`Tenure::suspended`].
    ///
    /// # Errors
    /// As for [`Election::campaign`]. Also fails with [`NotLeader`](crate::ErrorKind::NotLeader) or
    /// [`SessionLost`](crate::ErrorKind::SessionLost) if the leadership is lost before `work` is done.
    ///
    /// # Cancel safety
    /// As for [`Election::campaign`]; `work` is dropped with the future.
    pub async fn run<T, F>(&self, value: impl AsRef<[u8]>, work: impl FnOnce(Tenure) -> F) -> Result<T>
    where
        F: Future<Output = T>,
    {
        self.campaign(value).await?.run(work).await
    }

    /// Calls [`Election::run`] in a loop until a fatal error occurs, usually the end of the session. Returns that
    /// error.
    ///
    /// Whenever its leadership ends, this candidate campaigns again after a random pause of up to 1 s. It also does so
    /// if its key was deleted by another client.
    ///
    /// # Cancel safety
    /// As for [`Election::run`].
    pub async fn run_repeatedly<F>(&self, value: impl AsRef<[u8]>, mut work: impl FnMut(Tenure) -> F) -> Error
    where
        F: Future<Output = ()>,
    {
        let value = value.as_ref();
        let mut backoff = Backoff::new(CAMPAIGN_PAUSE_MAX, CAMPAIGN_PAUSE_MAX);
        loop {
            match self.run(value, &mut work).await {
                Ok(()) => {}
                // Only the key was deleted. The session is alive, and can campaign again.
                Err(error) if error.kind() == ErrorKind::NotLeader => {}
                Err(error) => return error,
            }
            backoff.wait().await;
        }
    }

    /// Returns the current leader, or `None`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        self.session.client().leader(&self.name).await
    }

    /// Watches for leader changes in this election.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn observe(&self) -> Result<Observer> {
        self.session.client().observe(&self.name).await
    }
}

/// A handle to the current leadership, which [`Election::run`] passes to its `work` closure.
#[derive(Clone, Debug)]
pub struct Tenure {
    waiter: Waiter,
}

impl Tenure {
    /// See [`Leadership::record_failure`].
    pub(super) async fn record_failure(&self) {
        catalog::record_failure(&self.waiter, WORK_FAILED).await;
    }

    /// Returns the fencing token, which is greater than those of all earlier leaders.
    pub fn token(&self) -> FencingToken {
        self.waiter.token()
    }

    /// Returns an error if the session is over. Sends no request.
    pub fn check(&self) -> Result<()> {
        self.waiter.check()
    }

    /// Starts a transaction that is applied only while the leadership lasts.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(&self.waiter, ErrorKind::NotLeader)
    }

    /// Waits until the session is suspended (out of contact with the store) or has ended.
    ///
    /// While the session is suspended, the leadership is still valid but may soon be lost. Work that is slow to shut
    /// down should start winding down now.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn suspended(&self) {
        let mut states = self.waiter.session.watch_state();
        while let Some(SessionState::Active) = states.next().await {}
    }
}

/// A held leadership. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "a leadership that is dropped is resigned"]
pub struct Leadership {
    lock: HeldLock,
    /// Revision of the last `proclaim` write known to have been applied.
    proclaimed: tokio::sync::Mutex<i64>,
    meter: LeadershipMeter,
    /// See [`Leadership::dropped`].
    alive: watch::Sender<()>,
}

impl Leadership {
    /// Runs `work`, and resigns. A loss drops `work`.
    pub(super) async fn run<F: Future>(self, work: impl FnOnce(Tenure) -> F) -> Result<F::Output> {
        let work = work(Tenure { waiter: self.lock.waiter().clone() });
        self.lock.run("leadership", work).await.map_err(not_leader)
    }

    pub(super) fn new(lock: HeldLock) -> Self {
        let created = lock.waiter().created;
        let deadline = lock.waiter().session.deadline().clone();
        let meter = LeadershipMeter::won(&lock.waiter().name, move || !deadline.is_over());
        Self {
            lock: lock.logged_as("leadership"),
            proclaimed: tokio::sync::Mutex::new(created),
            meter,
            alive: watch::Sender::new(()),
        }
    }

    pub(super) fn waiter(&self) -> &Waiter {
        self.lock.waiter()
    }

    /// Waits until this value is dropped or has resigned, which shows that its work has ended.
    pub(super) fn dropped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut alive = self.alive.subscribe();
        async move {
            let _ = alive.changed().await;
        }
    }

    /// Returns the fencing token, which is greater than those of all earlier leaders.
    pub fn token(&self) -> FencingToken {
        self.lock.waiter().token()
    }

    /// Returns the session that holds the leadership.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn session(&self) -> &Session {
        &self.lock.waiter().session
    }

    pub(super) fn name(&self) -> &str {
        &self.lock.waiter().name
    }

    /// Returns the key of the leader in the store.
    pub fn key(&self) -> &Bytes {
        &self.lock.waiter().key
    }

    /// Returns an error if the session is over. Sends no request.
    pub fn check(&self) -> Result<()> {
        self.lock.waiter().check()
    }

    /// Starts a transaction that is applied only while the leadership lasts.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(self.lock.waiter(), ErrorKind::NotLeader)
    }

    /// Replaces the proclaimed value, without giving up the leadership.
    ///
    /// A delayed request never overwrites a later value.
    ///
    /// # Errors
    /// [`NotLeader`](crate::ErrorKind::NotLeader) if the key of the leader was deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<()> {
        let waiter = self.lock.waiter();
        waiter.check()?;

        let value = value.as_ref();
        let mut proclaimed = self.proclaimed.lock().await;
        loop {
            let unchanged = Compare::mod_revision(waiter.key.clone(), Is::Equal, *proclaimed);
            let put = Put::new(&waiter.key, value).lease(waiter.session.lease());
            let txn = Txn::new().when(waiter.fence()).when(unchanged);
            let txn = txn.and_then(put).or_else(Get::new(waiter.key.clone()));
            let response = waiter
                .session
                .client()
                .commit_idempotent(txn)
                .await
                .inspect_err(outage::record_if_refusal)?;
            if response.succeeded {
                *proclaimed = response.header.revision;
                return Ok(());
            }

            let own_key = response.get(0).and_then(|get| get.first());
            let Some(kv) = own_key.filter(|kv| kv.create_revision == waiter.created) else {
                let text = format!("leadership lost token={}", waiter.created);
                return Err(Error::new(ErrorKind::NotLeader, text));
            };

            // An earlier attempt modified the key, but its response was lost. That attempt may belong to this call or
            // to a previous one.
            *proclaimed = kv.mod_revision;
            if kv.value == value {
                return Ok(());
            }
        }
    }

    /// Waits until the leadership is lost, and returns the reason.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn lost(&self) -> Error {
        self.watch_lost().await
    }

    /// As [`Leadership::lost`], but the future does not borrow the leadership.
    ///
    /// It also completes after a resignation, because that deletes the key.
    pub fn watch_lost(&self) -> impl Future<Output = Error> + Send + use<> {
        let waiter = self.lock.waiter().clone();
        let is_lost = self.meter.is_lost.clone();
        async move {
            let why = waiter.lost().await;
            is_lost.store(true, Ordering::Relaxed);
            not_leader(why)
        }
    }

    /// Records that the leader's work has failed, for the problems and the timeline. Call it before resigning. `reason`
    /// is short, and never the message of an error. Has no effect after a loss, or without permission to write the
    /// index.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn record_failure(&self, reason: Option<&str>) {
        catalog::record_failure(self.lock.waiter(), reason.unwrap_or(WORK_FAILED)).await;
    }

    /// Resigns, and waits for the store to confirm. Returns false if another client had already deleted the leader's
    /// key.
    ///
    /// # Errors
    /// [`SessionLost`](crate::ErrorKind::SessionLost) if the session had already been lost.
    ///
    /// # Cancel safety
    /// If the future is dropped, the resignation continues in the background.
    pub async fn resign(self) -> Result<bool> {
        // The release can wait through an outage, but the application has stopped leading.
        drop(self.meter);
        self.lock.release().await
    }

    /// Keeps the leadership until the session ends.
    pub fn forget(self) {
        self.lock.waiter().session.keep_probe(self.meter.probe);
        self.lock.forget();
    }
}

/// Converts a `NotHeld` error to `NotLeader`.
fn not_leader(error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotHeld => error.with_kind(ErrorKind::NotLeader),
        _ => error,
    }
}

/// Watches an election for leader changes.
#[derive(Debug)]
pub struct Observer {
    view: PrefixView,
    last: Option<Leader>,
    ready: VecDeque<LeaderEvent>,
}

/// Returns the event that describes the change from `last` to `current`, if any. With `is_first_event`, an election
/// that has no leader is reported too.
fn change(
    last: Option<&Leader>,
    current: Option<&Leader>,
    revision: i64,
    is_first_event: bool,
) -> Option<LeaderEvent> {
    match (last, current) {
        (Some(last), Some(current)) if last == current => None,
        (Some(last), Some(current)) if last.token == current.token && last.key == current.key => {
            Some(LeaderEvent::Updated(current.clone()))
        }
        (_, Some(current)) => Some(LeaderEvent::Elected(current.clone())),
        (Some(_), None) => Some(LeaderEvent::Vacant { revision }),
        (None, None) => is_first_event.then_some(LeaderEvent::Vacant { revision }),
    }
}

impl Observer {
    /// Finds the leader, which has the oldest key in the view, and queues an event if it has changed. With
    /// `is_first_event`, also reports an election without a leader.
    fn refresh(&mut self, is_first_event: bool) {
        let current = self.view.values().min_by_key(|kv| kv.create_revision).map(Leader::from);
        self.ready.extend(change(self.last.as_ref(), current.as_ref(), self.view.revision(), is_first_event));
        self.last = current;
    }

    /// Waits for the next event. The first one is the current state.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<LeaderEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            if let ViewEvent::Change(_) = self.view.next().await? {
                let is_first_event = false;
                self.refresh(is_first_event);
            }
        }
    }

    /// Returns the events as a stream, which ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<LeaderEvent>> + Send + Unpin + use<> {
        crate::stream::endless(self, |observer| Box::pin(observer.next()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(token: i64, value: &str) -> Leader {
        Leader { key: format!("e/{token}").into(), value: value.to_owned().into(), token, revision: token }
    }

    #[test]
    fn e_5_the_initial_state_is_always_reported() {
        let a = leader(1, "a");
        let b = leader(2, "b");
        let a2 = leader(1, "a2");
        assert_eq!(change(None, None, 9, true), Some(LeaderEvent::Vacant { revision: 9 }));
        assert_eq!(change(None, None, 9, false), None);
        assert_eq!(change(None, Some(&a), 9, true), Some(LeaderEvent::Elected(a.clone())));
        assert_eq!(change(Some(&a), Some(&a), 9, false), None);
        assert_eq!(change(Some(&a), Some(&a2), 9, false), Some(LeaderEvent::Updated(a2)));
        assert_eq!(change(Some(&a), Some(&b), 9, false), Some(LeaderEvent::Elected(b)));
        assert_eq!(change(Some(&a), None, 9, false), Some(LeaderEvent::Vacant { revision: 9 }));
    }
}
