//! Decides when a probe runs, so that checks that hang delay no check that responds.
//!
//! A check waits only in a lane whose permits expire after a fixed time. Neither that wait nor any other shortage of
//! the agent is a failure of the instance.

use std::borrow::Cow;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::finding::{Failure, Finding};
use super::probe::{Attempt, Outcome};
use super::targets::is_special;
use super::{Probe, Targets};
use crate::limits::{FairQueue, Tenant, Width};
use crate::metrics::POSTPONED_PROBES;
use crate::os;

/// How long a probe may hold a permit in the lanes of new and of prompt checks.
const PROMPT_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a probe may hold a permit in the lane of slow checks. Consul's default timeout is 10 s.
const SLOW_TIME_MAX: Duration = Duration::from_secs(12);
/// Lookups of each lane. The subject is the host name.
const LOOKUPS: Width = Width { subject: 4, tenant: 16, all: 32 };
/// Number of the variants of [`Speed`].
const SPEEDS: usize = 5;
/// One lane for each [`Speed`], and one for overtime.
const LANES: usize = SPEEDS + 1;

/// The lane of a check, which follows from the duration of its last probe.
#[derive(Clone, Copy, PartialEq)]
enum Speed {
    New,
    Prompt,
    /// Slow, but its last success was prompt: the instance may have just frozen.
    Stalled,
    /// Slow, as its last success was.
    Slow,
    /// Slow, and its instance takes no requests. Such checks must not delay the removal of an instance that freezes.
    Failing,
}

/// The fair queues of a group of checks.
pub struct Lanes {
    /// By [`Speed`].
    probes: [FairQueue; SPEEDS],
    lookups: [FairQueue; SPEEDS],
    /// For probes that outlast a slow lane. These permits never expire, so no check waits for one.
    overtime: FairQueue,
}

impl Lanes {
    /// Creates lanes for this many running probes, but at least two in each.
    pub fn new(probes: usize) -> Self {
        let all = (probes / LANES).max(2);
        // One service can fill half of a lane, and one tenant three quarters.
        let width = Width { subject: all / 2, tenant: all * 3 / 4, all };
        Self {
            probes: [width; SPEEDS].map(FairQueue::new),
            lookups: [LOOKUPS; SPEEDS].map(FairQueue::new),
            overtime: FairQueue::new(width),
        }
    }

    /// Returns the runner of a new check.
    pub fn runner<'a>(&'a self, tenant: &'a Tenant, service: &'a str) -> Runner<'a> {
        Runner {
            lanes: self,
            tenant,
            service,
            speed: Speed::New,
            speed_when_slow: Speed::Failing,
            passes_slowly: false,
        }
    }
}

/// Runs the probes of one check.
pub struct Runner<'a> {
    lanes: &'a Lanes,
    tenant: &'a Tenant,
    service: &'a str,
    speed: Speed,
    /// The lane for this check while it is slow.
    speed_when_slow: Speed,
    /// Whether its last success was slow.
    passes_slowly: bool,
}

impl Runner<'_> {
    /// Sets the status of the check, which selects the lane of its slow probes.
    pub fn set_status(&mut self, status: Health) {
        // A check that is in a slow lane moves to the new one at once. Any other keeps its lane until a probe is slow.
        let is_slow = self.speed == self.speed_when_slow;
        self.speed_when_slow = match status {
            Health::Up | Health::Degraded if self.passes_slowly => Speed::Slow,
            Health::Up | Health::Degraded => Speed::Stalled,
            _ => Speed::Failing,
        };
        if is_slow {
            self.speed = self.speed_when_slow;
        }
    }

    /// Returns the result of a probe, or `None` if the agent could not run it to its end.
    pub(super) async fn run(&mut self, probe: &Probe, targets: &Targets, limit: Duration) -> Option<Finding> {
        let mut spent = Duration::ZERO;
        let result = self.follow(probe, targets, limit, &mut spent).await.transpose();

        // The duration selects the lane of the next probe. A probe that has used up a short `limit` is slow too.
        let is_prompt = spent < PROMPT_TIME_MAX.min(limit);
        self.speed = if is_prompt { Speed::Prompt } else { self.speed_when_slow };

        // There is no verdict if the probe got no permit, or if the agent itself lacked a resource.
        let verdict = result.and_then(|result| Finding::of(result, limit));
        if matches!(verdict, Some(Finding { health: Health::Up | Health::Degraded, .. })) {
            self.passes_slowly = !is_prompt;
        }
        if verdict.is_none() && POSTPONED_PROBES.is_worth_a_log_line() {
            tracing::warn!(
                service = self.service,
                "probe postponed, status kept; look for checks that hang, or raise --max-memory-bytes and ulimit -n"
            );
        }
        verdict
    }

    /// Runs a probe through its redirects. Each request takes its own permits and is tested against `targets`. All share
    /// `limit`, and add their time to `spent`. Returns `None` if a request was dropped for lack of a permit.
    async fn follow(
        &self,
        probe: &Probe,
        targets: &Targets,
        limit: Duration,
        spent: &mut Duration,
    ) -> Attempt<Option<(Health, String)>> {
        let stated_host = probe.target().map(|target| target.host);
        let mut probe = Cow::Borrowed(probe);
        loop {
            let mut ips = Vec::new();
            if let Some(target) = probe.target() {
                let (lookup, time) = self.look_up(&target.host, limit.saturating_sub(*spent)).await;
                *spent += time;
                ips = lookup.map_err(|error| Failure::explain("host name not resolved", error))?;
                // After a redirect, the instance chose this host, even if the operator wrote the check. It must not
                // reach special addresses, such as the link-local ones at which clouds serve credentials.
                if Some(target.host) != stated_host {
                    ips.retain(|ip| !is_special(*ip));
                }
            }

            let rest = limit.saturating_sub(*spent);
            // In an async block, the timeout starts only with the permit.
            let request = async { timeout(rest, Box::pin(probe.run(targets, &ips))).await };
            let (if_not_dropped, time) = self.with_permit(request).await;
            *spent += time;

            let Some(if_in_time) = if_not_dropped else { return Ok(None) };
            let Ok(outcome) = if_in_time else { return Err(io::Error::from(io::ErrorKind::TimedOut).into()) };
            match outcome? {
                Outcome::Done(health, output) => return Ok(Some((health, output))),
                Outcome::Redirect(next) => probe = Cow::Owned(Probe::Http(next)),
            }
        }
    }

    /// Returns the addresses of a host, and the time that the lookup took. `limit` starts with its permit.
    pub async fn look_up(&self, host: &str, limit: Duration) -> (io::Result<Vec<IpAddr>>, Duration) {
        if let Some(ips) = os::fixed_addresses(host) {
            return (Ok(ips), Duration::ZERO);
        }

        let permit = self.lanes.lookups[self.speed as usize].acquire(self.tenant, host).await;
        let start = Instant::now();
        let ips_or_error = timeout(limit, os::lookup(host, permit)).await;
        let ips_or_error = ips_or_error.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        (ips_or_error, start.elapsed())
    }

    /// Returns the result of `work` and the time for which it ran. When its permit expires, it moves to a slower lane. If
    /// that is full, it is dropped, and the result is `None`.
    async fn with_permit<T>(&self, work: impl Future<Output = T>) -> (Option<T>, Duration) {
        let Lanes { probes, overtime, .. } = self.lanes;
        let mut permit = probes[self.speed as usize].acquire(self.tenant, self.service).await;
        let start = Instant::now();
        let mut work = Box::pin(work);

        // Each move is the lifetime of a permit, and the lane that follows it. A slow check is past the first move.
        let moves = [(PROMPT_TIME_MAX, &probes[self.speed_when_slow as usize]), (SLOW_TIME_MAX, overtime)];
        let starts_slow = self.speed == self.speed_when_slow;
        let first_move = if starts_slow { 1 } else { 0 };
        for (length, next_lane) in moves.into_iter().skip(first_move) {
            if let Ok(result) = timeout(length, &mut work).await {
                return (Some(result), start.elapsed());
            }
            drop(permit);
            match next_lane.acquire(self.tenant, self.service).now_or_never() {
                Some(next) => permit = next,
                None => return (None, start.elapsed()),
            }
        }
        (Some(work.await), start.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const TENANT: &Tenant = &Tenant::Token(0);

    #[tokio::test]
    async fn hanging_probes_of_many_tenants_give_way_without_a_result() {
        let lanes = &Lanes::new(8);
        let slow = &lanes.probes[Speed::Failing as usize];
        let _full = (slow.acquire(&Tenant::Token(1), "").await, slow.acquire(&Tenant::Token(2), "").await);
        let hang = |token| async move {
            lanes.runner(&Tenant::Token(token), "").with_permit(std::future::pending::<()>()).await.0
        };
        let mut flood = join_all([3, 4].map(hang));
        assert!((&mut flood).now_or_never().is_none());

        let mut runner = lanes.runner(TENANT, "");
        assert!(runner.with_permit(async {}).now_or_never().is_none());
        runner.speed = Speed::Prompt;
        assert!(runner.with_permit(async {}).now_or_never().is_some());
        assert_eq!(flood.await, [None, None]);

        let passing = &lanes.probes[Speed::Slow as usize];
        let _also_full =
            (passing.acquire(&Tenant::Token(1), "").await, passing.acquire(&Tenant::Token(2), "").await);
        runner.set_status(Health::Up);
        let (result, _) = runner.with_permit(tokio::time::sleep(PROMPT_TIME_MAX * 3 / 2)).await;
        assert!(result.is_some(), "an instance that freezes must get its result");
    }

    #[tokio::test]
    async fn the_wait_for_a_lookup_is_no_failure() {
        let lanes = Lanes::new(8);
        let lookups = &lanes.lookups[Speed::New as usize];
        let _hung = join_all((0..LOOKUPS.subject).map(|_| lookups.acquire(TENANT, "127.1"))).await;

        let probe = Probe::Tcp("127.1:1".into());
        let limit = Duration::from_millis(1);
        let mut runner = lanes.runner(TENANT, "");
        assert!(timeout(50 * limit, runner.run(&probe, &Targets::Any, limit)).await.is_err());
    }
}
