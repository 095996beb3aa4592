//! Admission control: decides whether a write is proposed now, waits or is refused.
//!
//! | step | module | a write waits or is refused when |
//! |---|---|---|
//! | hard limits | [`checks`] | it's too large or anonymous, or the store has too many users or roles |
//! | leases | [`leases`] | it grants a lease, and its tenant has used up its share |
//! | fair queuing | [`fair_queuing`] | the write window is full |
//! | backpressure | [`backpressure`] | the watch hub or the engine is behind |
//! | rate limiting | [`rate_limiting`] | history fills the store faster than it's reclaimed |
//! | memory | [`checks`] | it adds a key or a lease while memory is low |
//! | quotas | [`prefix_quotas`] | its prefix is full, or the [quota of its service](service_quotas) |
//!
//! All of this happens before the log, so a refused write has no effect, and members with different limits can't diverge.

mod backpressure;
mod checks;
mod fair_queuing;
mod leases;
mod prefix_quotas;
mod rate_limiting;
mod service_quotas;

use std::time::Instant;

use folkmoot_core::auth::Caller;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;

use self::backpressure::Backpressure;
use self::fair_queuing::WriteQueue;
pub use self::leases::LeaseLimit;
use self::leases::{LeaseShares, PendingGrant};
pub(super) use self::prefix_quotas::{has_quotas, reserve};
use self::rate_limiting::Delay;
pub use self::rate_limiting::Space;
use self::service_quotas::ServiceQuotas;
use super::NodeHandle;
use crate::config::Settings;
use crate::limits::{Limit, QueuePermit, limited};
use crate::wire::CallError;

/// Largest cost of a small write, such as that of a lock or a registration.
const SMALL_WRITE_BYTES: usize = 16 << 10;

/// A command that asks to be proposed.
pub(super) struct Write<'a> {
    pub caller: &'a Caller,
    pub command: &'a Command,
    /// The key whose prefix is charged in the fair queue.
    pub key: &'a [u8],
    /// The command's size plus its estimated work.
    pub cost_bytes: usize,
    /// When the request timeout began.
    pub arrived: Instant,
}

/// What an admitted write holds until it's applied.
pub(super) struct WritePermit {
    _window: QueuePermit,
    _grant: Option<PendingGrant>,
}

/// The state of a member's admission control.
pub struct Admission {
    queue: WriteQueue,
    backpressure: Backpressure,
    space: Option<Space>,
    leases: LeaseShares,
    services: ServiceQuotas,
}

impl Admission {
    /// `backlog_bytes_max` may wait for the watch hub or the engine. `was_full` holds until the store is measured.
    pub(super) fn new(settings: &Settings, backlog_bytes_max: usize, was_full: bool) -> Self {
        Self {
            queue: WriteQueue::new(&settings.config),
            backpressure: Backpressure::new(backlog_bytes_max, settings.config.limits.pending_proposals),
            space: Space::new(settings, was_full),
            leases: LeaseShares::default(),
            services: ServiceQuotas::new(settings),
        }
    }

    /// Returns the fair queue of writes, for its metrics.
    pub fn queue(&self) -> &WriteQueue {
        &self.queue
    }

    /// Returns the quotas of services.
    pub fn services(&self) -> &ServiceQuotas {
        &self.services
    }

    /// Returns the state of `--compact-near-quota`; `None` if that is off.
    pub fn space(&self) -> Option<&Space> {
        self.space.as_ref()
    }

    /// Takes a write through every step except [`reserve`]. Returns the permit to hold until it is applied, or `None`
    /// for the member's own commands, which skip these steps.
    pub(super) async fn admit(
        &self,
        node: &NodeHandle,
        write: &Write<'_>,
    ) -> Result<Option<WritePermit>, CallError> {
        let Write { caller, command, .. } = *write;
        if *caller == Caller::Member {
            return Ok(None);
        }

        checks::check_sizes(node, command)?;
        // An anonymous command would be denied at apply time, but only after every member had written it to disk.
        if *caller == Caller::Anonymous
            && !command.kind.is_about_logins()
            && node.authenticator().is_enabled()
        {
            node.read_index().await?;
            node.authenticator().check_user(caller)?;
        }
        checks::check_count(node, command.kind)?;
        let grant = if command.kind == Kind::LeaseGrant { Some(self.leases.take(node)?) } else { None };

        let permit = self.wait(node, write).await?;
        checks::check_memory(node, command)?;
        Ok(Some(WritePermit { _window: permit, _grant: grant }))
    }

    /// Gives back the share of `--max-leases` that the current caller took with a grant.
    pub(super) fn release_lease(&self) {
        self.leases.release();
    }

    /// Waits until the fair queue, backpressure and the rate limit all let a write pass.
    async fn wait(&self, node: &NodeHandle, write: &Write<'_>) -> Result<QueuePermit, Error> {
        let mut was_throttled = false;
        loop {
            let permit = self.backpressure.acquire(node, &self.queue, write).await?;

            // The space is checked last, because the writes ahead in the queue use it up.
            let Some(space) = &self.space else { return Ok(permit) };
            let Some(delay) = space.delay(node, write.cost_bytes, was_throttled) else { return Ok(permit) };
            let is_put = checks::puts_any(write.command, &|_| true);
            if !is_put {
                return Ok(permit);
            }

            // Wait outside the write window, and then queue again.
            drop(permit);
            Box::pin(space.wait(node, delay, write.cost_bytes, latest_start(node, write.arrived))).await?;
            was_throttled |= delay == Delay::Throttle;
        }
    }
}

/// Returns the time after which a write is rejected instead of proposed. A write that started just before its
/// deadline would time out with an unknown outcome.
fn latest_start(node: &NodeHandle, arrived: Instant) -> Instant {
    arrived + node.settings().request_timeout * 3 / 4
}

/// Waits for `step` until the write's [`latest_start`], and then fails with `TooManyRequests`.
async fn before_deadline<T>(
    node: &NodeHandle,
    write: &Write<'_>,
    step: impl Future<Output = T>,
) -> Result<T, Error> {
    let deadline = latest_start(node, write.arrived);
    // Few writes wait, so the timer stays out of the future that every write carries.
    Box::pin(tokio::time::timeout_at(deadline.into(), step)).await.map_err(|_| refuse(Limit::WriteWindow))
}

/// Records that a write hit `limit`, and returns `TooManyRequests`.
fn refuse(limit: Limit) -> Error {
    limited(limit);
    Error::TooManyRequests
}
