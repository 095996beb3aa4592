//! Notices a leader that is alive, but makes no progress (E-9, E-10).
//!
//! The tasks of this module run beside the keepalives, so they continue while the application's threads are blocked.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{sleep, timeout};

use super::catalog;
use super::election::Leadership;
use super::registry::health::{CHECK_INTERVAL, FAILURES_MIN, SUCCESSES_MIN, result_of, spawn_check};
use super::registry::{Health, HealthReport};
use super::waiter::Waiter;
use crate::client::Client;
use crate::clock::now_ms;
use crate::error::{Error, ErrorKind, Result};

/// Time in which the work of an unhealthy leader should end. A successor doesn't wait for longer.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// Time after which an unanswered ping is a stall.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The health check of one candidate.
pub(super) struct LeaderCheck {
    run: Box<dyn Fn() -> BoxFuture<'static, HealthReport> + Send + Sync>,
    /// Whether the check has ended a leadership, and has not recovered since.
    has_failed: AtomicBool,
}

impl fmt::Debug for LeaderCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderCheck").field("has_failed", &self.has_failed).finish_non_exhaustive()
    }
}

impl LeaderCheck {
    /// Wraps a check that runs on the caller's runtime, or on a thread of its own if there is none.
    pub fn new<F, H>(check: F) -> Self
    where
        F: Fn() -> H + Send + 'static,
        H: Future<Output: Into<HealthReport>> + Send + 'static,
    {
        let caller = Handle::try_current().ok();
        let check = Arc::new(Mutex::new(check));
        let run = move || run_alone(check.clone(), caller.clone()).boxed();
        Self { run: Box::new(run), has_failed: AtomicBool::new(false) }
    }

    /// Runs the check once, and returns the reason if it fails.
    async fn failure(&self) -> Option<String> {
        result_of((self.run)()).await.failure_of_leader()
    }

    /// Waits for enough failures in a row, and returns the reason of the last one.
    async fn until_unhealthy(&self) -> String {
        let mut failures = 0;
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(reason) = self.failure().await else {
                failures = 0;
                continue;
            };
            failures += 1;
            if failures == FAILURES_MIN {
                return reason;
            }
        }
    }

    /// Waits for enough successes in a row, if the check has ended the previous leadership.
    pub async fn until_recovered(&self, client: &Client, name: &str) -> Result<()> {
        if !self.has_failed.load(Ordering::Relaxed) {
            return Ok(());
        }

        let mut successes = 0;
        loop {
            // Fails once the client is closed.
            client.connections()?;
            successes = if self.failure().await.is_none() { successes + 1 } else { 0 };
            if successes == SUCCESSES_MIN {
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.has_failed.store(false, Ordering::Relaxed);
        tracing::info!(name, "health check passes, campaigning again");
        Ok(())
    }

    /// Starts a task that ends `leadership` when the check fails. The leadership must have a private session.
    pub fn guard(self: Arc<Self>, leadership: &Leadership) {
        let leader = leadership.waiter().clone();
        let dropped = leadership.dropped();
        leadership.session().connections().handle.spawn(async move {
            let mut dropped = pin!(dropped);
            let session = &leader.session;
            let reason = tokio::select! {
                biased;
                () = &mut dropped => return,
                _ = session.lost() => return,
                reason = self.until_unhealthy() => reason,
            };

            self.has_failed.store(true, Ordering::Relaxed);
            tracing::warn!(name = leader.name, reason, "leader resigns until its health check passes");
            let _ = timeout(session.ttl(), catalog::record_failure(&leader, &reason)).await;

            // The work learns of the loss first, so that it can end before a successor starts.
            let text = format!("leadership was given up: {reason}");
            session.give_up(Error::new(ErrorKind::SessionLost, text));
            let has_ended = timeout(STOP_GRACE, dropped).await.is_ok();
            session.abandon_lease();
            if !has_ended {
                tracing::error!(
                    name = leader.name,
                    "work of a former leader still runs, restart the process"
                );
            }
        });
    }
}

/// Runs the check once its previous run has ended, so that one which blocks ties up only one thread.
async fn run_alone<F, H>(check: Arc<Mutex<F>>, caller: Option<Handle>) -> HealthReport
where
    F: Fn() -> H + Send + 'static,
    H: Future<Output: Into<HealthReport>> + Send + 'static,
{
    let check = check.lock_owned().await;
    let (answer, answered) = oneshot::channel();
    // A task that cannot start drops its sender, as one that panics does.
    let _ = spawn_check(caller, async move {
        let running = (*check)();
        let report = result_of(running).await;
        let _ = answer.send(report);
    });
    answered.await.unwrap_or_else(|_| Health::Down.because("check ended without a result"))
}

impl Leadership {
    /// Reports this leader as stalled while a `ping` is overdue, without ending the leadership (E-10).
    ///
    /// A ping resolves once the event loop of the work has run, and must not block. Only one is pending at a time.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn report_stalls<P>(&self, ping: impl Fn() -> P + Send + 'static)
    where
        P: Future<Output = ()> + Send + 'static,
    {
        let mut record = StallRecord { leader: self.waiter().clone(), since_ms: None, is_confirmed: false };
        let dropped = self.dropped().shared();
        self.session().connections().handle.spawn(async move {
            // Only the waits end with the leadership. A write that is cancelled would leave the record unknown.
            while timeout(CHECK_INTERVAL, dropped.clone()).await.is_err() && record.leader.check().is_ok() {
                let sent_ms = now_ms();
                let answer = Box::pin(ping());
                let mut ended = futures_util::future::select(answer, dropped.clone());
                while timeout(STALLED_AFTER, &mut ended).await.is_err() {
                    record.report(sent_ms).await;
                }
                record.clear().await;
            }
        });
    }
}

/// A leader's report of its own stall. If a write fails, the next call repeats it.
struct StallRecord {
    leader: Waiter,
    /// Start of the stall that the store may show. Even a write that has failed may have been applied.
    since_ms: Option<i64>,
    is_confirmed: bool,
}

impl StallRecord {
    async fn report(&mut self, since_ms: i64) {
        if self.since_ms.is_none() {
            tracing::warn!(name = self.leader.name, "event loop of the leader is blocked");
            self.since_ms = Some(since_ms);
        }
        if !self.is_confirmed {
            self.is_confirmed = self.write(None, self.since_ms).await;
        }
    }

    async fn clear(&mut self) {
        self.is_confirmed = false;
        if self.since_ms.is_some() && self.write(self.since_ms, None).await {
            self.since_ms = None;
        }
    }

    /// Returns whether the store has accepted the request.
    async fn write(&self, old_ms: Option<i64>, new_ms: Option<i64>) -> bool {
        // Boxed, because each leader would otherwise pay for the size of this future.
        let outcome = Box::pin(catalog::record_stall(&self.leader, old_ms, new_ms)).await;
        tracing::debug!(?outcome, name = self.leader.name, "tried to update the stall of a leader");
        outcome.is_ok()
    }
}
