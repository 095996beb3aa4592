//! The loop of [`Client::lead`] (E-8). All languages and the command line take its decisions from here.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::acquire::{AcquireOptions, in_private_session, in_time, log_end};
use super::catalog;
use super::declarations::list_lease;
use super::election::{Leadership, Tenure};
use super::leader_health::LeaderCheck;
use super::mutex::owner_or_default;
use super::registry::HealthReport;
use super::wait_queue::{self, WaiterOptions};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::clock::BootInstant;
use crate::error::{Error, Result};
use crate::lease_deadline::LeaseDeadline;
use crate::metrics::meters;
use crate::outage::{self, Acceptance, is_loss};
use crate::runtime;
use crate::session::{Session, SessionBuilder};
use crate::trace;

/// Length of a leadership after which the backoff between campaigns starts anew.
const STABLE_AFTER: Duration = Duration::from_secs(30);
const NOT_WON: &str = "election not won";

impl Client {
    /// Runs `work` as the leader of the election with this name, resigns, and returns its result.
    ///
    /// If the leadership is lost before the resignation, `work` is dropped, and runs again after the next election that
    /// this process wins. The same holds if `work` fails during an outage of the store, so it can use `?` on each call.
    ///
    /// # Errors
    /// Any other error of `work`, which is also logged; and those of [`Client::lock`].
    ///
    /// # Cancel safety
    /// As for [`Election::run`](crate::Election::run).
    pub async fn lead<T, E, F>(&self, name: &str, work: impl FnMut(Tenure) -> F) -> Result<T, E>
    where
        E: From<Error> + Debug,
        F: Future<Output = Result<T, E>>,
    {
        self.lead_with(name, AcquireOptions::default(), work).await
    }

    /// As [`Client::lead`], with options. The timeout applies to each campaign.
    pub async fn lead_with<T, E, F>(
        &self,
        name: &str,
        options: AcquireOptions,
        mut work: impl FnMut(Tenure) -> F,
    ) -> Result<T, E>
    where
        E: From<Error> + Debug,
        F: Future<Output = Result<T, E>>,
    {
        let mut candidate = self.candidate(name, options);
        loop {
            let leadership = candidate.campaign().await?;
            if let Ok(caller) = Handle::try_current() {
                leadership.report_stalls(move || caller.spawn(async {}).map(drop));
            }
            if let Some(outcome) = run_once(leadership, &mut work).await {
                return outcome;
            }
        }
    }

    /// As [`Client::lead_with`], but resigns when the health check `check` fails three times in a row.
    ///
    /// The check runs every 5 s while this process leads, on the caller's tokio runtime. `Up`, `Degraded` and
    /// `Starting` pass. Any other [`Health`](crate::recipes::registry::Health) fails, and so does a check that panics or
    /// takes over 3 s. `work` is then dropped. If it blocks its thread, a successor starts within 10 s all the same.
    ///
    /// The next campaign waits until the check has passed twice, so it must be able to pass while `work` isn't running.
    pub async fn lead_with_health<T, E, F, H>(
        &self,
        name: &str,
        options: AcquireOptions,
        check: impl Fn() -> H + Send + 'static,
        mut work: impl FnMut(Tenure) -> F,
    ) -> Result<T, E>
    where
        E: From<Error> + Debug,
        F: Future<Output = Result<T, E>>,
        H: Future<Output: Into<HealthReport>> + Send + 'static,
    {
        let mut candidate = self.candidate(name, options).health(check);
        loop {
            let leadership;
            (candidate, leadership) = candidate.campaign_in_background().await?;
            if let Some(outcome) = run_once(leadership, &mut work).await {
                return outcome;
            }
        }
    }

    /// Returns the campaigns of [`Client::lead`], for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn candidate(&self, name: &str, options: AcquireOptions) -> Candidate {
        Candidate::new(self.session_with_ttl(options.ttl), name, options.value, options.timeout)
    }
}

/// Runs `work` under one leadership. Returns its result, or `None` if it must run again.
async fn run_once<T, E, F>(leadership: Leadership, work: impl FnOnce(Tenure) -> F) -> Option<Result<T, E>>
where
    E: From<Error> + Debug,
    F: Future<Output = Result<T, E>>,
{
    let run = LeaderRun::of(&leadership);
    let mut was_lost = false;
    let recorded = |tenure: Tenure| record_if_failed(work(tenure.clone()), tenure);
    let error = match leadership.run(recorded).await {
        // The outer result is that of the leadership, and the inner one that of the work.
        Ok(Ok(done)) => return Some(Ok(done)),
        Ok(Err(error)) => error,
        Err(error) => {
            was_lost = is_loss(&error);
            error.into()
        }
    };

    if run.should_retry(was_lost, &format!("{error:?}")) { None } else { Some(Err(error)) }
}

/// Awaits the work of a leader, and records its failure while the leadership still lasts.
async fn record_if_failed<T, E>(work: impl Future<Output = Result<T, E>>, tenure: Tenure) -> Result<T, E> {
    let outcome = work.await;
    if outcome.is_err() {
        tenure.record_failure().await;
    }
    outcome
}

/// The campaigns of one process in one election.
#[derive(Debug)]
pub struct Candidate {
    open: SessionBuilder,
    name: String,
    value: Bytes,
    timeout: Option<Duration>,
    is_etcdctl: bool,
    /// Lease of the latest campaign; 0 before the first.
    lease: AtomicI64,
    last_won: Option<BootInstant>,
    backoff: Backoff,
    acceptance: Acceptance,
    check: Option<Arc<LeaderCheck>>,
}

impl Candidate {
    /// Creates a candidate that opens a session for each campaign.
    pub fn new(open: SessionBuilder, name: &str, value: Bytes, timeout: Option<Duration>) -> Self {
        Self {
            open,
            name: name.to_owned(),
            value,
            timeout,
            is_etcdctl: false,
            lease: AtomicI64::new(0),
            last_won: None,
            backoff: Backoff::default(),
            acceptance: Acceptance::default(),
            check: None,
        }
    }

    /// Campaigns as `etcdctl elect` does: in one session, without a default value or a record in the catalog.
    pub fn like_etcdctl(self) -> Self {
        Self { is_etcdctl: true, ..self }
    }

    /// Adds the health check of [`Client::lead_with_health`].
    pub fn health<F, H>(self, check: F) -> Self
    where
        F: Fn() -> H + Send + 'static,
        H: Future<Output: Into<HealthReport>> + Send + 'static,
    {
        Self { check: Some(Arc::new(LeaderCheck::new(check))), ..self }
    }

    /// Campaigns on a task, so that the checks also begin if the caller's thread is blocked when it wins.
    async fn campaign_in_background(mut self) -> Result<(Self, Leadership)> {
        let handle = self.open.client().connections()?.handle.clone();
        let campaign = async move {
            let won = self.campaign().await;
            won.map(|leadership| (self, leadership))
        };

        // Dropping the set cancels the campaign.
        let mut task = JoinSet::new();
        task.spawn_on(campaign, &handle);
        let ended = task.join_next().await.expect("the set has a task");
        ended.map_err(|error| Error::internal(format!("campaign task failed: {error}")))?
    }

    /// Waits for the leadership, also through outages. Backs off after a short leadership.
    pub async fn campaign(&mut self) -> Result<Leadership> {
        let client = self.open.client();
        if client.is_passive() && !self.is_etcdctl {
            let handle = client.connections()?.handle.clone();
            runtime::within(&handle, in_time(self.timeout, NOT_WON, client.stand_by_if_passive(&self.name)))
                .await?;
        }

        meters::announce_election(&self.name);
        if let Some(check) = &self.check {
            let handle = self.open.client().connections()?.handle.clone();
            let recovered = check.until_recovered(self.open.client(), &self.name);
            let recovered = in_time(self.timeout, "health check not passed", recovered);
            runtime::within(&handle, recovered).await.inspect_err(|error| log_end(&self.name, error))?;
        }
        match self.last_won {
            Some(won) if BootInstant::now().since(won) < STABLE_AFTER => self.backoff.wait().await,
            _ => self.backoff.reset(),
        }

        let Self { name, lease, .. } = &*self;
        let wait = |session: Session, value| async move {
            lease.store(session.lease(), Ordering::Relaxed);
            wait_queue::acquire(&session, name, WaiterOptions { value, ..WaiterOptions::default() }).await
        };
        // `etcdctl elect` campaigns in one session, without a default value or a record in the catalog.
        if self.is_etcdctl {
            let session = self.open.clone().private().open_or_revoke().await?;
            let lock = in_time(self.timeout, NOT_WON, wait(session, self.value.clone())).await?;
            return Ok(Leadership::new(lock));
        }

        let value = &self.value;
        let attempt = |session: Session| async move {
            list_lease(&session, name);
            let value = owner_or_default(session.client(), value.clone());
            let lock = wait(session, value).await?;
            catalog::record_leader(lock.waiter()).await?;
            Ok(Leadership::new(lock))
        };
        let winning =
            in_private_session(self.open.clone(), name, &self.acceptance, self.timeout, NOT_WON, attempt);
        let won = trace::detach(Box::pin(winning)).await;
        self.last_won = Some(BootInstant::now());
        let leadership = won.inspect_err(|error| log_end(&self.name, error))?;

        if let Some(check) = self.check.clone() {
            check.guard(&leadership);
        }
        Ok(leadership)
    }

    /// Ends a cancelled campaign now, for a process that would exit before the cleanup in the background.
    pub async fn withdraw(self) -> Result<()> {
        match self.lease.into_inner() {
            // No campaign has opened a session yet.
            0 => Ok(()),
            lease => self.open.client().lease_revoke(lease).await.map(drop),
        }
    }
}

/// One run of a leader's work.
#[derive(Debug)]
pub struct LeaderRun {
    client: Client,
    name: String,
    deadline: Arc<LeaseDeadline>,
    started: BootInstant,
}

impl LeaderRun {
    /// Starts a run under this leadership.
    pub fn of(leadership: &Leadership) -> Self {
        let client = leadership.session().client().clone();
        let deadline = leadership.session().deadline().clone();
        Self { client, name: leadership.name().to_owned(), deadline, started: BootInstant::now() }
    }

    /// Returns whether this process has met an outage that can explain a failure of the run.
    pub fn has_met_outage(&self) -> bool {
        outage::explains_failure(self.started)
    }

    /// Decides whether a run that has failed starts again, and logs that. `was_lost` says whether it lost the
    /// leadership. `failure` is its error, with the stack.
    ///
    /// Call it after resigning. An outage is noticed when a request fails or is slow. If the work gave up too early for
    /// that, the request to resign can still reveal the outage.
    pub fn should_retry(&self, was_lost: bool, failure: &str) -> bool {
        let name = &self.name;
        if self.client.connections().is_err() {
            // The application has closed its client.
            false
        } else if was_lost && self.deadline.is_lost() {
            // The session or the health check has logged the loss.
            true
        } else if was_lost {
            tracing::warn!(name, "leadership lost, campaigning again");
            true
        } else if self.has_met_outage() {
            tracing::warn!(name, error = %failure, "work of the leader failed during an outage, campaigning again");
            true
        } else {
            tracing::error!(name, error = %failure, "work of the leader failed, so it has resigned");
            false
        }
    }
}
