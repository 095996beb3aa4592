//! A held key that ends with more than its deletion: a tick, a partition, a message, or a place in a double barrier.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;

use super::acquire::in_time;
use super::barrier;
use super::fence::{FencedTxn, FencingToken};
use super::job::Run;
use super::message_queue::{Delivery, Rejection};
use super::wait_queue::HeldLock;
use super::waiter::Waiter;
use crate::error::{Error, ErrorKind, Result};
use crate::redaction::redact;
use crate::runtime;
use crate::session::Session;
use crate::trace::{self, TraceParent};

/// Pause before the work of a partition starts again.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Most characters of the error of a work that the store keeps.
const ERROR_CHARS_MAX: usize = 1000;

/// The subject of a [`Claim`]. Fields of other kinds of claim are zero or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ClaimInfo {
    /// Scheduled time of a tick, in milliseconds since 1970.
    pub time_ms: i64,
    /// Number of a partition, from 0.
    pub index: u32,
    /// Number of this attempt at a tick or message, from 1.
    pub attempt: u32,
    /// Id of a message.
    pub id: String,
    /// Content of a message.
    pub value: Bytes,
}

/// The kind of subject of a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ClaimKind {
    Tick,
    Partition,
    Message,
    Participant,
}

impl ClaimKind {
    /// Returns the word for the subject in errors.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Tick => "tick",
            Self::Partition => "partition",
            Self::Message => "message",
            Self::Participant => "place in the barrier",
        }
    }
}

#[derive(Debug)]
pub(super) enum Kind {
    Tick(Run),
    /// The channel closes when the partition must move.
    Partition(watch::Receiver<()>),
    Message(Delivery),
    /// `opened` is the revision at which all participants were present.
    Participant {
        opened: i64,
        cleanup: barrier::Cleanup,
        /// Longest wait for the others to leave.
        timeout: Option<Duration>,
    },
}

impl Kind {
    fn public(&self) -> ClaimKind {
        match self {
            Self::Tick(_) => ClaimKind::Tick,
            Self::Partition(_) => ClaimKind::Partition,
            Self::Message(_) => ClaimKind::Message,
            Self::Participant { .. } => ClaimKind::Participant,
        }
    }
}

/// A held tick, partition, message or place in a barrier, for language bindings. Dropping it releases it.
#[derive(Debug)]
pub struct Claim {
    pub(super) held: HeldLock,
    kind: Kind,
    info: ClaimInfo,
    /// Dropping it shows [`Claims`](super::claim_loop::Claims) that the work has ended.
    pub(super) working: Option<watch::Receiver<()>>,
}

impl Claim {
    pub(super) fn new(waiter: Waiter, kind: Kind, info: ClaimInfo) -> Self {
        let held = HeldLock::without_gate(waiter).logged_as(kind.public().noun());
        Self { held, kind, info, working: None }
    }

    /// Lets the work count as running until the result is dropped, also after the work has ended its own claim.
    pub fn working(&self) -> Option<watch::Receiver<()>> {
        self.working.clone()
    }

    /// Returns the subject.
    pub fn info(&self) -> &ClaimInfo {
        &self.info
    }

    /// Returns the kind of the subject.
    pub fn kind(&self) -> ClaimKind {
        self.kind.public()
    }

    /// Returns the session that holds the claim.
    pub fn session(&self) -> &Session {
        &self.held.waiter().session
    }

    /// Returns the fencing token.
    pub fn token(&self) -> FencingToken {
        self.held.waiter().token()
    }

    /// Starts a transaction that is applied only while the claim is held.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(self.held.waiter(), ErrorKind::NotHeld)
    }

    /// Fails if the session is over, the partition must move, or the work has reached its time limit. Sends no request.
    pub fn check(&self) -> Result<()> {
        self.session().check()?;
        match &self.kind {
            // The channel closes when the partition must move, and `has_changed` then fails.
            Kind::Partition(assigned) if assigned.has_changed().is_err() => Err(moved(self.info.index)),
            Kind::Tick(run) => run.supervisor.check(),
            Kind::Message(delivery) => delivery.supervisor.check(),
            _ => Ok(()),
        }
    }

    /// Waits until the work must stop, and returns the reason.
    pub async fn lost(&self) -> Error {
        self.watch_lost().await
    }

    /// As [`Claim::lost`], but the future does not borrow the claim.
    pub fn watch_lost(&self) -> impl Future<Output = Error> + Send + use<> {
        let waiter = self.held.waiter().clone();
        let index = self.info.index;
        match &self.kind {
            // The group already watches the keys of all partitions, so only the session is watched here. The channel
            // `assigned` closes when the partition must move.
            Kind::Partition(assigned) => {
                let mut assigned = assigned.clone();
                let must_move = async move { assigned.changed().map(|_| moved(index)).await };
                first_of(async move { waiter.session.lost().await }, must_move).boxed()
            }
            Kind::Tick(Run { supervisor, .. }) | Kind::Message(Delivery { supervisor, .. }) => {
                first_of(supervisor.time_is_up(), async move { waiter.lost().await }).boxed()
            }
            Kind::Participant { .. } => async move { waiter.lost().await }.boxed(),
        }
    }

    /// Returns the parent of the requests that end the claim. A loop's claims have none, because the loop outlives the
    /// span in which it was started.
    fn trace_parent(&self) -> Option<TraceParent> {
        TraceParent::current().filter(|_| self.working.is_none())
    }

    /// Releases the claim without a result. Returns whether it was still held.
    pub async fn release(self) -> Result<bool> {
        trace::with_parent(self.trace_parent(), Box::pin(self.give_up())).await
    }

    /// Releases the claim because its loop has stopped the work. Unlike a release, that costs a message no attempt.
    pub async fn interrupt(self) -> Result<bool> {
        match self.kind {
            Kind::Message(_) => self.held.release().await,
            _ => self.release().await,
        }
    }

    /// Makes [`Claim::finish`] move a message to the dead letters. Has no effect on other claims.
    pub fn reject(&self, reason: String) {
        if let Some(rejection) = self.rejection() {
            let _ = rejection.set(reason);
        }
    }

    pub(super) fn rejection(&self) -> Option<Rejection> {
        match &self.kind {
            Kind::Message(delivery) => Some(delivery.rejection.clone()),
            _ => None,
        }
    }

    async fn give_up(self) -> Result<bool> {
        if let Kind::Message(delivery) = self.kind {
            return delivery.release(self.held).await;
        }

        let was_held = self.held.release().await;
        if let Kind::Participant { cleanup, .. } = self.kind {
            cleanup.run().await;
        }
        was_held
    }

    /// Ends the claim after its work, which has failed if there is an `error`.
    ///
    /// Records a tick, releases a partition, acknowledges a message or gives it back, or waits until all have left a
    /// barrier. Failures of the first two are only logged, because their loops go on.
    ///
    /// # Cancel safety
    /// A record or an acknowledgement starts with this call, and continues if the future is dropped.
    pub fn finish(self, error: Option<String>) -> impl Future<Output = Result<()>> + Send + use<> {
        let connections = self.session().connections().clone();
        let (alive, cancelled) = watch::channel(());
        let task = if connections.is_forked() {
            None
        } else {
            Some(
                connections.handle.spawn(trace::with_parent(self.trace_parent(), self.end(error, cancelled))),
            )
        };

        runtime::within(&connections.handle, async move {
            // Dropping this future closes the channel, which ends the wait at a barrier.
            let _alive = alive;
            let Some(task) = task else { return Err(Error::forked()) };
            task.await.map_err(|error| Error::internal(format!("task failed: {error}")))?
        })
    }

    /// The task behind [`Claim::finish`]. `cancelled` closes when the caller drops that future.
    async fn end(self, error: Option<String>, mut cancelled: watch::Receiver<()>) -> Result<()> {
        match self.kind {
            Kind::Tick(run) => run.end(self.held, error).await,
            Kind::Partition(_) => {
                // After a loss or a move, the error only reports that the work was stopped.
                if let (Some(error), Ok(())) = (error, self.check()) {
                    let name = &self.held.waiter().name;
                    let index = self.info.index;
                    tracing::error!(name, index, error, "work of a partition failed, will start again");
                }

                // Keep the partition for a moment, so that its work does not restart in a tight loop.
                let _ = tokio::time::timeout(RESTART_DELAY, self.lost()).await;
                let released = self.release().await;
                tracing::debug!(?released, "partition released");
            }
            Kind::Message(delivery) => delivery.end(self.held, error).await?,
            Kind::Participant { opened, cleanup, timeout } => {
                let waiter = self.held.into_waiter();
                let leaving = barrier::leave(&waiter, opened);
                let left = tokio::select! {
                    left = in_time(timeout, "other participants have not left", leaving) => left,
                    _ = cancelled.changed() => Ok(()),
                };

                cleanup.run().await;
                left?;
            }
        }
        Ok(())
    }

    /// Runs `work`, and finishes with its result. A loss drops `work`, and so does the closing of `allowed`.
    pub(super) async fn run<E: std::fmt::Display>(
        self,
        work: impl Future<Output = Result<(), E>>,
        mut allowed: watch::Receiver<()>,
    ) {
        let ended = tokio::select! {
            biased;
            why = self.lost() => Some(Err(why.to_string())),
            _ = allowed.changed() => None,
            done = work => Some(done.map_err(|error| error.to_string())),
        };
        // The claim ends with its session at the latest, and the loop goes on.
        let _ = match ended {
            Some(result) => self.finish(result.err()).await,
            None => self.interrupt().await.map(drop),
        };
    }
}

/// Waits for one of two reasons to stop.
async fn first_of(preferred: impl Future<Output = Error>, other: impl Future<Output = Error>) -> Error {
    tokio::select! {
        biased;
        why = preferred => why,
        why = other => why,
    }
}

/// Returns the error of a work as the store keeps it: without secrets, and cut to length.
pub(super) fn for_store(error: &str) -> String {
    redact(error).chars().take(ERROR_CHARS_MAX).collect()
}

fn moved(index: u32) -> Error {
    Error::new(ErrorKind::NotHeld, format!("partition is no longer assigned to this member index={index}"))
}
