//! Decides which configuration a program receives, and which one counts as accepted (CF-4, CF-6, CF-22).
//!
//! A valid configuration from the store is the *target*. It is delivered in the reader's turn, is on trial until the
//! program confirms it, and is then accepted. Only an accepted configuration is cached, and reported as running.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::builder::{Rejection, Source};
use super::cache::RejectedRelease;
use super::fallback::UNPUBLISHED;
use super::feed::{Feed, Received, Update};
use super::reader::{Follower, Loaded, State};
use super::reporter::{Progress, Response};
use super::task::{Candidate, ConfigTask, First, Start};
use crate::error::{Error, Result};
use crate::metrics::meters::ReleaseMeter;
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{Phase, TrialKind};
use crate::recipes::config::secrets::{cipher, encryption};
use crate::runtime;

/// Time between two looks at the key file, while a release with encrypted secrets is invalid.
const KEY_FILE_INTERVAL: Duration = Duration::from_secs(1);

/// Numbers the rejections. A forked child continues the sequence that its readers have seen.
static REJECTIONS: AtomicU64 = AtomicU64::new(1);

/// A call of the program.
pub(super) enum Request<T> {
    Confirm(Arc<T>, Result<(), String>),
    /// The program has ended during its trial, and does not start again in this process.
    Abandon(Arc<T>, String),
    Retry,
}

/// A request, and the channel for whether another configuration has replaced a failed one.
pub(super) type Call<T> = (Request<T>, oneshot::Sender<bool>);

/// The program's state with the configuration that it has received last.
#[derive(PartialEq)]
enum Condition {
    OnTrial { was_failing: bool },
    Working,
    Failing(Failure),
}

#[derive(Clone, PartialEq)]
struct Failure {
    reason: String,
    /// Whether the program has worked until the newest configuration, which is therefore the likely cause.
    blames_release: bool,
}

/// Whether this reader has just received its turn.
#[derive(Clone, Copy, PartialEq)]
enum Turn {
    Granted,
    NotGranted,
}

pub(super) struct Delivery<T> {
    task: ConfigTask<T>,
    state: watch::Sender<State<T>>,
    current: Arc<ArcSwap<Loaded<T>>>,
    progress: watch::Sender<Progress>,

    /// The store's content; `None` before its first response.
    newest: Option<Received>,
    /// The configuration from `newest`, or the reason why it is invalid.
    target: Option<Result<Candidate<T>, String>>,
    /// The program's rejection of the target.
    rejection: Option<Failure>,
    is_too_large: bool,
    /// Digest of the key file before the last attempt to decrypt.
    key_digest: Option<String>,

    delivered: Candidate<T>,
    condition: Condition,
    accepted: Option<Candidate<T>>,
    /// Whether the program still has its first configuration, and that has passed a trial before.
    is_routine_start: bool,
    /// Whether an earlier process has rejected the newest release, and has worked with the cached values.
    has_inherited_stop: bool,
    may_fall_back: bool,
    /// See [`First::spare`].
    spare: Option<Candidate<T>>,
    /// Number of the current request for a turn. A grant is valid only for its request.
    turn: u64,
}

impl<T: DeserializeOwned + Send + Sync + 'static> Delivery<T> {
    /// Starts the tasks of a reader. Also returns a channel that closes after the first attempt to report.
    pub fn spawn(
        task: ConfigTask<T>,
        start: Start<T>,
        current: Arc<ArcSwap<Loaded<T>>>,
    ) -> Result<(Follower<T>, oneshot::Receiver<()>)> {
        let Start { feed, reporter, received, first } = start;
        let First { candidate: first, is_proven, rejection, spare } = first;
        let handle = task.client.connections()?.handle.clone();
        let is_stale = received.is_none();
        let (state, states) =
            watch::channel(State { loaded: first.loaded.clone(), returns: 0, rejected: None, is_stale });

        let progress = watch::Sender::default();
        // While this channel is full, the program's next call waits.
        let (call, calls) = mpsc::channel(1);

        let (started, reported) = oneshot::channel();
        // Without a reporter, `grants` and `stops` stay closed: their senders are dropped at once.
        let mut grants = watch::Sender::default().subscribe();
        let mut stops = watch::Sender::default().subscribe();
        if let Some(reporter) = reporter {
            grants = reporter.grants();
            stops = reporter.stops();
            // A stale reader has nothing to report yet, so dropping `started` closes `reported` at once.
            handle.spawn(reporter.run(progress.subscribe(), (!is_stale).then_some(started)));
        }

        let is_on_trial = task.confirms_manually;
        let condition =
            if is_on_trial { Condition::OnTrial { was_failing: false } } else { Condition::Working };
        let mut delivery = Self {
            state,
            current,
            progress: progress.clone(),
            newest: received,
            target: None,
            is_routine_start: is_proven,
            has_inherited_stop: false,
            rejection: None,
            is_too_large: false,
            key_digest: None,
            condition,
            accepted: (!is_on_trial).then(|| first.clone()),
            may_fall_back: first.loaded.source != Source::Fallback,
            spare,
            delivered: first,
            turn: 1,
            task,
        };
        delivery.inherit(rejection);

        let task = handle.spawn(delivery.run(feed, calls, grants, stops)).abort_handle();
        Ok((Follower { pid: runtime::pid(), states, task, progress, call }, reported))
    }

    /// Handles the store's updates, the program's calls, and the reporter's grants and stops, until the client or the
    /// reader is closed.
    async fn run(
        mut self,
        feed: Feed,
        mut calls: mpsc::Receiver<Call<T>>,
        mut grants: watch::Receiver<u64>,
        mut stops: watch::Receiver<String>,
    ) {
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
                Ok(()) = stops.changed() => {
                    let version = stops.borrow_and_update().clone();
                    self.task.remember_stop(version);
                }
                Ok(()) = grants.changed() => {
                    let is_granted = *grants.borrow_and_update() == self.turn;
                    self.advance(if is_granted { Turn::Granted } else { Turn::NotGranted });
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
            let is_stale = self.state.borrow().is_stale;
            self.receive(Received { is_stale, ..newest }).await;
        }
    }

    /// Removes decrypted secrets from a program's reason, which goes to the store and to the cache.
    fn without_secrets(&self, reason: String) -> String {
        self.task.seen_values.redact_secrets(reason)
    }

    /// Makes the store's new content the target, announces it if it is invalid, and delivers it if it is due.
    async fn receive(&mut self, received: Received) {
        let has_same_items = self.newest.as_ref().is_some_and(|newest| newest.layers == received.layers);
        let has_same_version = self.newest.as_ref().is_some_and(|newest| newest.version == received.version);
        // A new release ends the rejection of the previous one, and needs a new turn.
        if !(has_same_items && has_same_version) {
            // A process that has started during an outage receives the rejected release only now.
            let remembered = self.task.remembered(&received).filter(|_| self.newest.is_none());
            self.inherit(remembered);
            self.turn += 1;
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
            Err(error) => self.announce_rejection(received.revision(), error.clone()),
        }

        let is_stale = received.is_stale;
        self.target = Some(target.map_err(|error| error.message().to_owned()));
        self.newest = Some(received);
        self.advance(Turn::NotGranted);
        self.announce_stale(is_stale);
    }

    /// Builds the configuration from `received`. The validator receives the last good one as the previous one.
    async fn validate(&self, received: &Received) -> Result<Candidate<T>> {
        let last_good = self.accepted.as_ref().unwrap_or(&self.delivered);
        // A release for other readers, or the return to the running one, needs no validation.
        for known in [&self.delivered.loaded, &last_good.loaded] {
            if known.source == Source::Live && known.layers == received.layers {
                return Ok(Candidate::new(known.clone(), received.releases.clone()));
            }
        }
        self.task.load(received, Some(&last_good.loaded)).await
    }

    /// Returns the target, unless it is invalid or the program has rejected it.
    fn usable_target(&self) -> Option<&Candidate<T>> {
        self.target.as_ref()?.as_ref().ok().filter(|_| self.rejection.is_none())
    }

    /// Returns whether there is a usable target, and `candidate` has the same values.
    fn has_target_values(&self, candidate: &Candidate<T>) -> bool {
        self.usable_target().is_some_and(|target| target.loaded.has_same_values(&candidate.loaded))
    }

    fn is_on_trial(&self) -> bool {
        matches!(self.condition, Condition::OnTrial { .. })
    }

    /// Returns whether the program's last delivery is the accepted configuration itself, not only an equal one.
    fn is_delivered_accepted(&self) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| Arc::ptr_eq(&accepted.loaded, &self.delivered.loaded))
    }

    /// Delivers the target, which is the store's newest valid configuration, if the program may receive it now.
    fn advance(&mut self, turn: Turn) {
        let Some(target) = self.usable_target().cloned() else { return };
        let is_unchanged = self.has_target_values(&self.delivered);
        // The program already has these values from the store, so only the numbers of the releases can be new.
        if is_unchanged && self.delivered.loaded.source == Source::Live {
            let is_renumbered = self.delivered.releases != target.releases;
            self.delivered.releases = target.releases;
            // The cache must keep neither a secret in the clear nor a ciphertext for a retired key.
            let has_secrets = target.loaded.has_secrets || self.delivered.loaded.has_secrets;
            self.delivered.reencrypted = has_secrets.then_some(target.loaded);
            if is_renumbered && self.is_delivered_accepted() {
                self.task.store(&self.delivered, None);
                self.accepted = Some(self.delivered.clone());
            }
            return;
        }

        let is_due = if self.is_on_trial() {
            // Only a rollback interrupts a trial. Readers that start together are all on trial, without a turn.
            !is_unchanged && self.accepted.as_ref().is_some_and(|accepted| self.has_target_values(accepted))
        } else {
            // Equal values need no turn: they only replace those from the cache or a fallback.
            is_unchanged || turn == Turn::Granted || self.task.turns.is_none()
        };
        if is_due {
            self.deliver(target);
        }
    }

    /// Passes a configuration to the program. It is on trial if the program confirms manually, and else accepted at
    /// once.
    fn deliver(&mut self, candidate: Candidate<T>) {
        self.delivered = candidate;
        self.is_routine_start = false;
        // Invalidates a grant for the previous request.
        self.turn += 1;

        // A return to the accepted configuration is counted, because a program that has skipped the change before it
        // sees no difference, but must still confirm. Check this before `accept`, which makes it always true.
        let returns_to_accepted = self.is_delivered_accepted();
        if self.task.confirms_manually {
            let was_failing = matches!(self.condition, Condition::Failing(_));
            self.condition = Condition::OnTrial { was_failing };
        } else {
            self.accept();
        }

        self.current.store(self.delivered.loaded.clone());
        self.state.send_modify(|state| {
            state.loaded = self.delivered.loaded.clone();
            state.returns += u64::from(returns_to_accepted);
        });
    }

    /// Handles a call of the program. Returns whether another configuration has replaced a failed one.
    async fn serve(&mut self, request: Request<T>) -> bool {
        let mut is_replaced = false;
        match request {
            Request::Retry => self.set_rejection(None),
            Request::Abandon(value, reason) => self.abandon(&value, self.without_secrets(reason)),
            // Without manual confirmation, the delivery has already accepted it.
            Request::Confirm(..) if !self.task.confirms_manually => {}
            // The outcome is about an earlier delivery, which has already been replaced.
            Request::Confirm(value, outcome) if !Arc::ptr_eq(&value, &self.delivered.loaded.value) => {
                is_replaced = outcome.is_err();
            }
            Request::Confirm(_, Ok(())) => self.accept(),
            Request::Confirm(_, Err(reason)) => is_replaced = self.fail(self.without_secrets(reason)).await,
        }

        self.advance(Turn::NotGranted);
        // The program may withdraw as soon as it has the reply.
        self.report();
        is_replaced
    }

    /// Accepts the delivered configuration, and caches it if it is new.
    fn accept(&mut self) {
        // The program has failed with the fallback too, so the cause was not the release, and has now passed.
        if self.accepted.is_none() && matches!(self.condition, Condition::Failing(_)) {
            self.set_rejection(None);
        }

        let is_renumbered =
            self.accepted.as_ref().is_some_and(|before| before.releases != self.delivered.releases);
        let is_new = is_renumbered || !self.is_delivered_accepted();
        self.accepted = Some(self.delivered.clone());
        self.condition = Condition::Working;

        // A sibling that shares the cache may have replaced the values to which this program has returned.
        if is_new || self.rejection.is_some() {
            self.task.store(&self.delivered, self.rejected_release());
        }
        // Values from the cache are not stored again, but their success turns the rejection into a stop.
        if self.rejection.is_some() {
            self.task.remember(self.rejected_release());
        }
    }

    /// Rejects the target if `value` is its first trial, so that the next process begins with the cache.
    fn abandon(&mut self, value: &Arc<T>, reason: String) {
        let is_delivered = Arc::ptr_eq(value, &self.delivered.loaded.value);
        let is_first_trial = self.is_on_trial() && !self.is_routine_start;
        if is_delivered && is_first_trial && self.has_target_values(&self.delivered) {
            self.set_rejection(Some(Failure { reason, blames_release: true }));
        }
    }

    /// Handles a failure of the delivered configuration. Returns whether another one replaces it.
    async fn fail(&mut self, reason: String) -> bool {
        let is_target = self.has_target_values(&self.delivered);
        // An arm that finds a replacement returns early. Otherwise the program keeps its configuration, and the arm
        // yields whether the newest release is the likely cause of the failure.
        let blames_release = match &self.condition {
            Condition::Working => is_target,
            // The last search for a fallback has found none, perhaps because of an outage.
            Condition::Failing(_) if self.accepted.is_none() && self.may_fall_back => {
                let blames_release = false;
                if self.replace(&reason, blames_release).await {
                    return true;
                }
                false
            }
            Condition::Failing(failure) => failure.blames_release,
            &Condition::OnTrial { was_failing } => {
                let blames_release = !was_failing;
                if self.replace(&reason, blames_release).await {
                    return true;
                }
                // The earlier values fail too, so the next process has no reason to prefer them.
                self.task.remember(None);
                false
            }
        };
        self.condition = Condition::Failing(Failure { reason, blames_release });
        false
    }

    /// Delivers a replacement for the failed configuration. Returns whether there is one.
    async fn replace(&mut self, reason: &str, blames_release: bool) -> bool {
        let is_target = self.has_target_values(&self.delivered);
        let Some(replacement) = self.replacement().await else { return false };
        if is_target {
            self.set_rejection(Some(Failure { reason: reason.to_owned(), blames_release }));
        }
        self.deliver(replacement);
        true
    }

    /// Returns the configuration to try after a failed trial: the accepted one, if there is any. A program that has
    /// never worked gets a newer target, or else the cached configuration, or else that of another reader.
    async fn replacement(&mut self) -> Option<Candidate<T>> {
        if let Some(accepted) = &self.accepted {
            return (!accepted.loaded.has_same_values(&self.delivered.loaded)).then(|| accepted.clone());
        }

        // This rejection is from an earlier process. A newer program may need just that release.
        if self.may_fall_back && self.rejection.is_some() {
            self.set_rejection(None);
            // If that release differs from the failed values, it is the one further try.
            self.may_fall_back = self.has_target_values(&self.delivered);
        }
        // The program has never worked, so a newer release needs no turn.
        if let Some(target) = self.usable_target().filter(|_| !self.has_target_values(&self.delivered)) {
            return Some(target.clone());
        }

        // The cache and other readers are tried once. Only a search that finds nothing may be repeated.
        if !std::mem::take(&mut self.may_fall_back) || self.task.is_once {
            return None;
        }
        if let Some(cached) = self.task.load_cached().await
            && !cached.loaded.has_same_values(&self.delivered.loaded)
        {
            (self.task.notice)("newest release rejected, starting with the cached configuration");
            return Some(cached);
        }

        // Also if the cache has the failed values: a sibling that shares it may have accepted them.
        let fallback = self.task.load_fallback(&self.delivered.loaded.layers, self.spare.take()).await;
        self.may_fall_back = fallback.is_none();
        fallback
    }

    /// Replaces the program's rejection of the target by that of an earlier process, if there is one.
    fn inherit(&mut self, rejected: Option<RejectedRelease>) {
        self.has_inherited_stop = rejected.as_ref().is_some_and(|rejected| rejected.stops_release);
        let reason = rejected.and_then(|rejected| rejected.reason);
        self.rejection = reason.map(|reason| Failure { reason, blames_release: true });
    }

    /// Returns whether the program has worked. Otherwise its failure is no evidence against a release.
    fn has_worked(&self) -> bool {
        self.accepted.is_some() || self.has_inherited_stop
    }

    /// Sets the program's rejection of the target, and records a change in the cache for the next process.
    fn set_rejection(&mut self, rejection: Option<Failure>) {
        if self.rejection != rejection {
            self.rejection = rejection;
            self.has_inherited_stop = false;
            self.task.remember(self.rejected_release());
        }
    }

    /// Returns the rejection as the cache stores it; `None` unless the newest release is blamed for a failure.
    fn rejected_release(&self) -> Option<RejectedRelease> {
        let failure = self.rejection.as_ref().filter(|failure| failure.blames_release)?;
        Some(RejectedRelease {
            version: self.newest.as_ref()?.version.clone(),
            reason: Some(failure.reason.clone()),
            stops_release: self.has_worked(),
        })
    }

    /// Returns the response to the newest configuration, as far as there is evidence.
    fn response(&self) -> Response {
        let rejected = |reason: &str, blames_release: bool| Response::Rejected {
            reason: reason.to_owned(),
            stops_release: blames_release && self.has_worked(),
        };
        if let Some(Err(reason)) = &self.target {
            // An invalid configuration is always the fault of its release.
            return rejected(reason, true);
        }
        if let Some(failure) = &self.rejection {
            return rejected(&failure.reason, failure.blames_release);
        }
        match &self.condition {
            _ if !self.has_target_values(&self.delivered) => Response::Pending,
            Condition::OnTrial { .. } => Response::Pending,
            Condition::Working => Response::Accepted,
            Condition::Failing(failure) => rejected(&failure.reason, failure.blames_release),
        }
    }

    fn trial_kind(&self) -> TrialKind {
        if !self.is_routine_start || !self.is_on_trial() {
            TrialKind::Turn
        } else if self.has_target_values(&self.delivered) {
            TrialKind::RepeatsNewest
        } else {
            TrialKind::RepeatsEarlier
        }
    }

    /// Returns the releases with which a new reader may start.
    fn proven_releases(&self) -> Vec<i64> {
        // A cache or a fallback has passed an earlier trial, and a deployment may replace all readers during this one.
        let is_proven = self.is_routine_start || self.delivered.loaded.source != Source::Live;
        let has_worked = self.is_on_trial() && is_proven;
        let Candidate { loaded, releases, .. } = match &self.accepted {
            Some(accepted) => accepted,
            None if has_worked => &self.delivered,
            None => return Vec::new(),
        };

        let releases = releases.iter().zip(&self.task.namespaces).map(|(&release, namespace)| {
            let is_empty = loaded.layers.get(namespace).is_some_and(|items| items.is_empty());
            if release == 0 && is_empty { UNPUBLISHED } else { release }
        });
        releases.collect()
    }

    /// Passes the releases that the program has received last to the meters, of which each namespace has one.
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
        let response = self.response();

        let phase = match response {
            _ if self.is_on_trial() => Phase::Trial,
            Response::Pending => Phase::Waiting,
            _ => Phase::Settled,
        };
        let releases = self.accepted.as_ref().map(|accepted| accepted.releases.clone()).unwrap_or_default();

        self.progress.send_if_modified(|progress| {
            let next = Progress {
                revisions: newest.revisions.clone(),
                version: newest.version.clone(),
                releases,
                proven: self.proven_releases(),
                response,
                phase,
                trial: self.trial_kind(),
                turn: self.turn,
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
