//! Decides which configuration an application receives, and which one counts as accepted (CF-4, CF-6, CF-22).
//!
//! A valid configuration from the store is the *target*. It is delivered in the reader's batch, is checked until the
//! application confirms it, and is then accepted. Only an accepted configuration is cached, and reported as running.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::follower::{Call, Follower, Request, State};
use super::start::{First, Start};
use crate::error::{Error, ErrorKind, Result};
use crate::metrics::meters::ReleaseMeter;
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{CheckKind, Phase};
use crate::recipes::config::rules::{self, Outcome, ReleaseState};
use crate::recipes::config::secrets::{cipher, encryption};
use crate::recipes::config::subscribing::decide::loaded::Loaded;
use crate::recipes::config::subscribing::decide::reason::Reason;
use crate::recipes::config::subscribing::decide::renames;
use crate::recipes::config::subscribing::decide::task::{Candidate, ConfigTask, Earlier};
use crate::recipes::config::subscribing::events::{Rejection, Source};
use crate::recipes::config::subscribing::read::feed::{Feed, Received, Update};
use crate::recipes::config::subscribing::report::reporter::Progress;
use crate::runtime;

/// Time between two looks at the key file, while a release with encrypted secrets is invalid.
const KEY_FILE_INTERVAL: Duration = Duration::from_secs(1);

/// Numbers the rejections. A forked child continues the sequence that its readers have seen.
static REJECTIONS: AtomicU64 = AtomicU64::new(1);

/// The application's state with the configuration that it has received last.
#[derive(PartialEq)]
enum Condition {
    /// In the health check period. It `is_routine` at a start with values that are known to work.
    Checking {
        was_failing: bool,
        is_routine: bool,
    },
    Working,
    Failing(Failure),
    /// It has exited during its first health check period, for this reason.
    Exited(Reason),
}

#[derive(Clone, PartialEq)]
struct Failure {
    reason: Reason,
    /// Whether the application has worked until the newest configuration, which is therefore the likely cause.
    blames_release: bool,
}

/// What the application has done with the target.
enum Attempt {
    /// It has not rejected it.
    Open,
    Rejected(Failure),
    /// It has taken its rejection back, and may try again although the release has failed.
    Retrying,
}

/// Whether this reader has just received a slot in a batch.
#[derive(Clone, Copy, PartialEq)]
enum Slot {
    Granted,
    NotGranted,
}

pub(crate) struct Delivery<T> {
    task: ConfigTask<T>,
    state: watch::Sender<State<T>>,
    current: Arc<ArcSwap<Loaded<T>>>,
    progress: watch::Sender<Progress>,

    /// The store's content; `None` before its first response.
    newest: Option<Received>,
    /// The configuration from `newest`, or the reason why it is invalid.
    target: Option<Result<Candidate<T>, Reason>>,
    attempt: Attempt,
    is_too_large: bool,
    /// Digest of the key file before the last attempt to decrypt.
    key_digest: Option<String>,

    delivered: Candidate<T>,
    condition: Condition,
    accepted: Option<Candidate<T>>,
    /// See [`First::earlier`].
    earlier: VecDeque<Earlier>,
    /// Whether the start has come to its last choice, the previous stable release.
    has_tried_previous: bool,
    /// Number of the current request for a slot. A grant is valid only for its request.
    ticket: u64,
}

impl<T: DeserializeOwned + Send + Sync + 'static> Delivery<T> {
    /// Starts the tasks of a reader. Also returns a channel that closes after the first attempt to report.
    pub fn spawn(
        task: ConfigTask<T>,
        start: Start<T>,
        current: Arc<ArcSwap<Loaded<T>>>,
    ) -> Result<(Follower<T>, oneshot::Receiver<()>)> {
        let Start { feed, reporter, received, first } = start;
        let First { candidate: first, is_routine, earlier } = first;
        let connections = task.client.connections()?;
        let handle = connections.handle.clone();
        let is_stale = received.is_none();
        let (state, states) =
            watch::channel(State { loaded: first.loaded.clone(), returns: 0, rejected: None, is_stale });

        let progress = watch::Sender::default();
        // While this channel is full, the application's next call waits.
        let (call, calls) = mpsc::channel(1);

        let (started, reported) = oneshot::channel();
        // Without a reporter, `grants` stays closed: its sender is dropped at once.
        let mut grants = watch::Sender::default().subscribe();
        let mut reporting = None;
        if let Some(reporter) = reporter {
            grants = reporter.grants();
            // A stale reader has nothing to report yet, so dropping `started` closes `reported` at once.
            let running = handle.spawn(reporter.run(progress.subscribe(), (!is_stale).then_some(started)));
            reporting = Some((running, connections));
        }

        let is_checking = task.confirms_manually;
        let condition = if is_checking {
            Condition::Checking { was_failing: false, is_routine }
        } else {
            Condition::Working
        };
        let delivery = Self {
            state,
            current,
            progress: progress.clone(),
            newest: received,
            target: None,
            attempt: Attempt::Open,
            is_too_large: false,
            key_digest: None,
            condition,
            accepted: (!is_checking).then(|| first.clone()),
            earlier,
            has_tried_previous: false,
            delivered: first,
            ticket: 1,
            task,
        };

        let task = handle.spawn(delivery.run(feed, calls, grants)).abort_handle();
        Ok((Follower { pid: runtime::pid(), states, task, progress, reporting, call }, reported))
    }

    /// Handles the store's updates, the application's calls, and the reporter's grants, until the client or the
    /// reader is closed.
    async fn run(mut self, feed: Feed, mut calls: mpsc::Receiver<Call<T>>, mut grants: watch::Receiver<u64>) {
        // The stream keeps an unfinished update while a call is served.
        let mut updates = pin!(stream::unfold(feed, |mut feed| async { Some((feed.next().await?, feed)) }));
        let mut meters: Vec<_> = self.task.namespaces.iter().map(|name| ReleaseMeter::new(name)).collect();
        if !self.task.is_once
            && let Some(received) = self.newest.clone()
        {
            self.receive(received).await;
        }

        loop {
            self.report();
            self.update_meters(&mut meters);
            tokio::select! {
                update = updates.next(), if !self.task.is_once => match update {
                    Some(Update::Received(received)) => self.receive(received).await,
                    Some(Update::Stale) => self.announce_stale(true),
                    Some(Update::TooLarge(error)) => self.announce_too_large(error),
                    None => return,
                },
                call = calls.recv() => {
                    let Some((request, reply)) = call else { return };
                    // The caller may have dropped its future.
                    let _ = reply.send(self.serve(request).await);
                }
                () = tokio::time::sleep(KEY_FILE_INTERVAL), if self.may_lack_key() => self.try_new_key().await,
                Ok(()) = grants.changed() => {
                    let is_granted = *grants.borrow_and_update() == self.ticket;
                    self.advance(if is_granted { Slot::Granted } else { Slot::NotGranted });
                }
            }
        }
    }

    /// Returns whether another key could make the target valid. A new key may arrive later than its release.
    fn may_lack_key(&self) -> bool {
        let is_invalid = matches!(self.target, Some(Err(_))) && !self.is_too_large;
        is_invalid
            && self.newest.iter().flat_map(|newest| newest.layers.values()).any(encryption::has_ciphertext)
    }

    fn read_key_digest(&self) -> Option<String> {
        let keys = cipher::read_key_file(&self.task.keys.key_file()?).ok()?;
        Some(ledger::digest(keys.as_bytes()))
    }

    /// Validates the newest release again if the key file has changed.
    async fn try_new_key(&mut self) {
        if self.read_key_digest() != self.key_digest
            && let Some(newest) = self.newest.clone()
        {
            self.attempt = Attempt::Retrying;
            let is_stale = self.state.borrow().is_stale;
            self.receive(Received { is_stale, ..newest }).await;
        }
    }

    /// Wraps the application's error about the delivered configuration.
    fn reason_from(&self, text: String) -> Reason {
        let error = Error::new(ErrorKind::Rejected, text);
        Reason::of_application("configuration could not be applied", error, &self.delivered.loaded.tree)
    }

    /// Makes the store's new content the target, announces it if it is invalid, and delivers it if it is due.
    async fn receive(&mut self, received: Received) {
        self.task.has_seen_secrets.fetch_or(received.may_have_secrets, Ordering::Relaxed);

        let has_same_items = self.newest.as_ref().is_some_and(|newest| newest.layers == received.layers);
        let has_same_version = self.newest.as_ref().is_some_and(|newest| newest.version == received.version);

        // Another reader has only changed the state of the release, which needs neither a validation nor a new
        // response.
        if let Some(newest) = &mut self.newest
            && has_same_items
            && has_same_version
            && !self.is_too_large
            && newest.statuses != received.statuses
            && newest.statuses.changed_at() == received.statuses.changed_at()
        {
            newest.statuses = received.statuses;
            self.advance(Slot::NotGranted);
            return self.announce_stale(received.is_stale);
        }

        // A new release ends the rejection of the previous one, and needs a new slot.
        if !(has_same_items && has_same_version) {
            self.attempt = Attempt::Open;
            self.ticket += 1;
            // A failure that began before this release is not its fault.
            if let Condition::Failing(failure) = &mut self.condition {
                failure.blames_release = false;
            }
        }

        self.key_digest = self.read_key_digest();
        let target = self.validate(&received).await;
        let was_too_large = std::mem::take(&mut self.is_too_large);

        // The same invalid items are announced only once.
        let is_announced = has_same_items && !was_too_large && matches!(self.target, Some(Err(_)));
        match &target {
            Ok(_) => _ = self.state.send_if_modified(|state| state.rejected.take().is_some()),
            Err(_) if is_announced => {}
            Err(reason) => self.announce_rejection(received.revision(), reason.for_process()),
        }

        let is_stale = received.is_stale;
        self.target = Some(target);
        self.newest = Some(received);
        self.advance(Slot::NotGranted);
        self.announce_stale(is_stale);
    }

    /// Builds the configuration from `received`. The validator receives the last good one as the previous one.
    async fn validate(&self, received: &Received) -> Result<Candidate<T>, Reason> {
        let last_good = self.accepted.as_ref().unwrap_or(&self.delivered);
        // A release for other readers, or the return to the running one, needs no validation.
        for known in [&self.delivered.loaded, &last_good.loaded] {
            if known.source == Source::Live && known.layers == received.layers {
                return Ok(Candidate::new(known.clone(), received.releases.clone()));
            }
        }
        let candidate = self.task.load(received, Some(&last_good.loaded)).await?;
        if self.is_one_release(received) {
            renames::check(&last_good.loaded, &candidate.loaded).map_err(Reason::own)?;
        }
        Ok(candidate)
    }

    /// Returns whether `received` differs from the last good configuration by one release, and by rejected ones.
    ///
    /// Several releases may each be right although they look wrong together. A retry says that the release is meant.
    fn is_one_release(&self, received: &Received) -> bool {
        let Some(before) = self.newest.as_ref().filter(|_| self.target.is_some()) else { return false };
        let was_invalid = matches!(self.target, Some(Err(_)));
        if before.layers == received.layers {
            return was_invalid && before.version == received.version;
        }
        let steps = received.releases.iter().zip(&before.releases).map(|(now, then)| now - then);
        let last_good = self.accepted.as_ref().unwrap_or(&self.delivered);
        let was_rejected = was_invalid || before.state() == ReleaseState::Failed;
        (was_rejected || self.has_target_values(last_good)) && steps.sum::<i64>() == 1
    }

    /// Returns the target, unless it is invalid or the application has rejected it.
    fn usable_target(&self) -> Option<&Candidate<T>> {
        self.target.as_ref()?.as_ref().ok().filter(|_| !matches!(self.attempt, Attempt::Rejected(_)))
    }

    /// Returns whether there is a usable target, and `candidate` has the same values.
    fn has_target_values(&self, candidate: &Candidate<T>) -> bool {
        self.usable_target().is_some_and(|target| target.loaded.has_same_values(&candidate.loaded))
    }

    fn is_checking(&self) -> bool {
        matches!(self.condition, Condition::Checking { .. })
    }

    /// Returns whether the application's last delivery is the accepted configuration itself, not only an equal one.
    fn is_delivered_accepted(&self) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| Arc::ptr_eq(&accepted.loaded, &self.delivered.loaded))
    }

    /// Delivers the target, which is the store's newest valid configuration, if the application may receive it now.
    fn advance(&mut self, slot: Slot) {
        let Some(target) = self.usable_target().cloned() else { return };
        let is_unchanged = self.has_target_values(&self.delivered);
        // The application already has these values from the store, so only the numbers of the releases can be new.
        if is_unchanged && self.delivered.loaded.source == Source::Live {
            let is_renumbered = self.delivered.releases != target.releases;
            self.delivered.releases = target.releases;
            // The cache must keep neither a secret in the clear nor a ciphertext for a retired key.
            let has_secrets = target.loaded.has_secrets || self.delivered.loaded.has_secrets;
            self.delivered.reencrypted = has_secrets.then_some(target.loaded);
            if is_renumbered && self.is_delivered_accepted() {
                self.task.store(&self.delivered);
                self.accepted = Some(self.delivered.clone());
            }
            return;
        }

        let is_due = if self.is_checking() {
            // Only a rollback interrupts a health check period. Readers that start together are all being checked,
            // without a slot.
            !is_unchanged && self.accepted.as_ref().is_some_and(|accepted| self.has_target_values(accepted))
        } else {
            let has_slot = slot == Slot::Granted || self.task.restart.is_none();
            // Equal values need no slot: they only replace those from the cache or the stable release.
            is_unchanged || (has_slot && self.stop_reason().is_none())
        };
        if is_due {
            self.deliver(target);
        }
    }

    /// Passes a configuration to the application. It is checked if the application confirms manually, and else accepted
    /// at once.
    fn deliver(&mut self, candidate: Candidate<T>) {
        self.delivered = candidate;
        // Invalidates a grant for the previous request.
        self.ticket += 1;

        // A return to the accepted configuration is counted, because an application that has skipped the change before
        // it sees no difference, but must still confirm. Check this before `accept`, which makes it always true.
        let returns_to_accepted = self.is_delivered_accepted();
        if self.task.confirms_manually {
            let was_failing = matches!(self.condition, Condition::Failing(_));
            self.condition = Condition::Checking { was_failing, is_routine: false };
        } else {
            self.accept();
        }

        self.current.store(self.delivered.loaded.clone());
        self.state.send_modify(|state| {
            state.loaded = self.delivered.loaded.clone();
            state.returns += u64::from(returns_to_accepted);
        });
    }

    /// Handles a call of the application. Returns whether another configuration has replaced a failed one.
    async fn serve(&mut self, request: Request<T>) -> bool {
        let mut is_replaced = false;
        match request {
            Request::Retry => self.take_back_rejection(),
            Request::Abandon(value, reason) => self.abandon(&value, self.reason_from(reason)),
            // Without manual confirmation, the delivery has already accepted it.
            Request::Confirm(..) if !self.task.confirms_manually => {}
            // The outcome is about an earlier delivery, which has already been replaced.
            Request::Confirm(value, outcome) if !Arc::ptr_eq(&value, &self.delivered.loaded.value) => {
                is_replaced = outcome.is_err();
            }
            Request::Confirm(_, Ok(())) => self.accept(),
            Request::Confirm(_, Err(reason)) => is_replaced = self.fail(self.reason_from(reason)).await,
        }

        self.advance(Slot::NotGranted);
        // The application may withdraw as soon as it has the reply.
        self.report();
        is_replaced
    }

    fn take_back_rejection(&mut self) {
        if matches!(self.attempt, Attempt::Rejected(_)) {
            self.attempt = Attempt::Retrying;
        }
    }

    /// Accepts the delivered configuration, and caches it if it is new.
    fn accept(&mut self) {
        // The application has failed with the fallback too, so the cause was not the release, and has now passed.
        if self.accepted.is_none() && matches!(self.condition, Condition::Failing(_)) {
            self.attempt = Attempt::Open;
        }

        let is_renumbered =
            self.accepted.as_ref().is_some_and(|before| before.releases != self.delivered.releases);
        let is_new = is_renumbered || !self.is_delivered_accepted();
        self.accepted = Some(self.delivered.clone());
        self.condition = Condition::Working;
        self.earlier.clear();

        // A sibling that shares the cache may have replaced the values to which this application has returned.
        if is_new || matches!(self.attempt, Attempt::Rejected(_)) {
            self.task.store(&self.delivered);
        }
    }

    /// Records an exit with `value`, unless that is known to work.
    fn abandon(&mut self, value: &Arc<T>, reason: Reason) {
        let is_delivered = Arc::ptr_eq(value, &self.delivered.loaded.value);
        let is_first_try = matches!(self.condition, Condition::Checking { is_routine: false, .. });
        if is_delivered && is_first_try && self.has_target_values(&self.delivered) {
            self.condition = Condition::Exited(reason);
        }
    }

    /// Handles a failure of the delivered configuration. Returns whether another one replaces it.
    async fn fail(&mut self, reason: Reason) -> bool {
        let is_target = self.has_target_values(&self.delivered);
        if let Condition::Checking { was_failing, .. } = self.condition
            && let Some(replacement) = self.replacement().await
        {
            if is_target {
                self.attempt = Attempt::Rejected(Failure { reason, blames_release: !was_failing });
            }
            self.deliver(replacement);
            return true;
        }

        // The previous release has failed too, so the cause lies elsewhere, and a command that still runs returns.
        let is_stable = self.newest.as_ref().is_some_and(|newest| newest.state() == ReleaseState::Stable);
        if self.accepted.is_none() && self.has_tried_previous && is_stable && !is_target {
            self.attempt = Attempt::Open;
        }

        let blames_release = match &self.condition {
            Condition::Working => is_target,
            Condition::Failing(failure) => failure.blames_release,
            Condition::Checking { .. } | Condition::Exited(_) => false,
        };
        self.condition = Condition::Failing(Failure { reason, blames_release });
        false
    }

    /// Returns the configuration to try after a failed health check period: the accepted one, or else the next choice
    /// of the start.
    async fn replacement(&mut self) -> Option<Candidate<T>> {
        if let Some(accepted) = &self.accepted {
            return (!accepted.loaded.has_same_values(&self.delivered.loaded)).then(|| accepted.clone());
        }
        if self.task.is_once {
            return None;
        }

        let mut next = self.task.next_earlier(&mut self.earlier).await;
        if next.is_none() {
            // The application has never worked, so it has nothing to lose, and needs no slot.
            next = self.usable_target().filter(|_| !self.has_target_values(&self.delivered)).cloned();
        }
        if next.is_none() && !std::mem::replace(&mut self.has_tried_previous, true) {
            let previous = Box::pin(self.task.previous(self.newest.as_ref()?)).await;
            next = previous.filter(|previous| !previous.loaded.has_same_values(&self.delivered.loaded));
        }

        let next = next?;
        (self.task.notice)(&format!("start failed, trying {}", next.describe()));
        Some(next)
    }

    /// Returns why the application must not try the newest release, if so.
    fn stop_reason(&self) -> Option<String> {
        let newest = self.newest.as_ref()?;
        let may_try = rules::may_try(newest.state(), self.accepted.is_some());
        newest.stop_reason().filter(|_| !may_try && !matches!(self.attempt, Attempt::Retrying))
    }

    /// Returns the application's own result with the newest configuration: what it proves, and the reason for a
    /// rejection.
    fn response(&self) -> (Option<Outcome>, Option<&Reason>) {
        let has_worked = self.accepted.is_some();
        let (outcome, is_evidence, reason) = match (&self.target, &self.attempt, &self.condition) {
            (Some(Err(reason)), ..) => (Outcome::Rejected, has_worked, reason),
            (_, Attempt::Rejected(failure), _) => {
                (Outcome::Rejected, has_worked && failure.blames_release, &failure.reason)
            }
            _ if !self.has_target_values(&self.delivered) => return (None, None),
            (.., Condition::Checking { .. }) => return (None, None),
            (.., Condition::Working) => return (Some(Outcome::Accepted), None),
            (.., Condition::Failing(failure)) => {
                (Outcome::FailedLater, failure.blames_release, &failure.reason)
            }
            // This process gets no second try, so the next one must begin with the earlier values.
            (.., Condition::Exited(reason)) => (Outcome::Rejected, !self.earlier.is_empty(), reason),
        };
        (is_evidence.then_some(outcome), Some(reason))
    }

    fn check_kind(&self) -> CheckKind {
        if !matches!(self.condition, Condition::Checking { is_routine: true, .. }) {
            CheckKind::Change
        } else if self.has_target_values(&self.delivered) {
            CheckKind::RepeatsNewest
        } else {
            CheckKind::RepeatsEarlier
        }
    }

    /// Passes the releases that the application has received last to the meters, of which each namespace has one.
    fn update_meters(&self, meters: &mut [ReleaseMeter]) {
        let is_stale = self.state.borrow().is_stale;
        for (index, meter) in meters.iter_mut().enumerate() {
            let release = self.delivered.releases.get(index).copied().unwrap_or(0);
            meter.update(release.max(0), is_stale);
        }
    }

    /// Passes the reader's state to the reporter, if it has changed. There is none before the store has responded.
    fn report(&self) {
        let Some(newest) = &self.newest else { return };
        let (outcome, reason) = self.response();

        // Each reason that reaches the store passes here, whether it ends up in a report or in a release's state.
        let may_leak = self.task.has_seen_secrets.load(Ordering::Relaxed) && !self.task.has_public_reasons;
        let mut rejection = reason.map(|reason| reason.for_store(may_leak));

        let phase = if self.is_checking() {
            Phase::Checking
        } else if outcome.is_some() || rejection.is_some() {
            Phase::Settled
        } else if let Some(reason) = self.stop_reason() {
            if self.progress.borrow().phase != Phase::Stopped {
                (self.task.notice)(&format!("release {reason}"));
            }
            rejection = Some(reason);
            Phase::Stopped
        } else {
            Phase::Waiting
        };
        let releases = self.accepted.as_ref().map(|accepted| accepted.releases.clone()).unwrap_or_default();

        self.progress.send_if_modified(|progress| {
            let next = Progress {
                revisions: newest.revisions.clone(),
                version: newest.version.clone(),
                releases,
                statuses: newest.statuses.clone().with_failures_only(),
                outcome,
                rejection,
                phase,
                unused: self.delivered.loaded.unused.clone(),
                check: self.check_kind(),
                ticket: self.ticket,
                is_withdrawn: progress.is_withdrawn,
            };
            let has_changed = *progress != next;
            *progress = next;
            has_changed
        });
    }

    /// Publishes whether the store is unreachable, if that has changed. The client logs the outage (C-15).
    fn announce_stale(&self, is_stale: bool) {
        self.state.send_if_modified(|state| {
            let has_changed = state.is_stale != is_stale;
            state.is_stale = is_stale;
            has_changed
        });
    }

    /// Announces a configuration that is too large to read, once until a readable one arrives.
    fn announce_too_large(&mut self, error: Error) {
        if !self.is_too_large {
            self.is_too_large = true;
            // The revision that made it too large is unknown.
            self.announce_rejection(self.delivered.loaded.revision, error);
        }
    }

    fn announce_rejection(&self, revision: i64, error: Error) {
        tracing::warn!(error = error.as_field(), "configuration rejected, keeping the last valid one");
        let number = REJECTIONS.fetch_add(1, Ordering::Relaxed);
        self.state.send_modify(|state| state.rejected = Some((number, Rejection { revision, error })));
    }
}
