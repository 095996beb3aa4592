//! The loop of jobs, shards and consumers. It decides when work starts, and how long a stop waits for it.
//!
//! A language starts the work of each [`Claims::claim`], cancels it when the claim reports a loss, and passes its end to
//! [`Claim::finish`]. To stop, it starts the work of [`Claims::claim_in_flight`], calls [`Claims::drain`], cancels the
//! remaining work, and calls [`Claims::leave`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;

use super::acquire::log_end;
use super::claim::Claim;
use super::keys::{check_name, check_stored_name};
use super::membership::Membership;
use super::message_queue::{Consumer, ReceiveOptions};
use crate::client::Client;
use crate::error::Result;
use crate::runtime;
use crate::trace;

/// Longest time for which a stop waits for the outcome of a claim or a release.
const IN_FLIGHT_WAIT: Duration = Duration::from_secs(2);

/// The work that runs in this process, by the index of its claim. Ticks and messages have the index 0.
#[derive(Debug, Default)]
pub(super) struct Working(BTreeMap<u32, watch::Sender<()>>);

impl Working {
    /// Returns whether the work with this index still runs. Its claim holds a receiver, so the channel closes at its
    /// end.
    pub fn contains(&self, index: u32) -> bool {
        self.0.get(&index).is_some_and(|work| !work.is_closed())
    }

    /// Waits until the work of one of these indexes has ended; for ever if there is none.
    pub async fn any_ended(&self, indexes: Vec<u32>) {
        let ends: Vec<_> =
            indexes.iter().filter_map(|index| self.0.get(index)).map(|work| work.closed().boxed()).collect();
        if ends.is_empty() {
            std::future::pending::<()>().await;
        } else {
            select_all(ends).await;
        }
    }

    pub async fn all_ended(&self) {
        join_all(self.0.values().map(watch::Sender::closed)).await;
    }
}

#[derive(Debug)]
pub(super) enum Source {
    Group(Box<Membership>),
    Queue(ReceiveOptions, Consumer),
}

/// The ticks of a job, the partitions of a member or the messages of a consumer, for language bindings.
#[derive(Debug)]
pub struct Claims {
    client: Client,
    name: String,
    source: Source,
    working: Working,
    /// Time for which [`Claims::drain`] waits.
    grace: Duration,
    /// Whether a drain has waited in vain. A further one must not grant the grace again.
    has_grace_passed: AtomicBool,
}

impl Claims {
    pub(super) fn new(client: &Client, name: &str, source: Source, grace: Duration) -> Result<Self> {
        // Consumers must be able to empty a queue of any name.
        if matches!(source, Source::Queue(..)) {
            check_stored_name(name)?
        } else {
            check_name(name)?
        }
        Ok(Self {
            client: client.clone(),
            name: name.to_owned(),
            source,
            working: Working::default(),
            grace,
            has_grace_passed: AtomicBool::new(false),
        })
    }

    /// Waits for the next claim, also through outages and losses. Partitions move only while a call is pending.
    ///
    /// A tick, a message and each partition wait until their previous claim is finished or released, even if it is lost.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn claim(&mut self) -> Result<Claim> {
        let Self { client, name, source, working, .. } = self;
        client.stand_by_if_passive(name).await?;
        // These futures are large, and would otherwise lie on the stack of each caller.
        let claimed = match source {
            Source::Group(membership) => {
                trace::detach(Box::pin(membership.claim(client, name, working))).await
            }
            Source::Queue(options, consumer) => {
                working.all_ended().await;
                trace::detach(Box::pin(client.next_message(name, *options, Some(&*consumer)))).await
            }
        };

        let mut claim = claimed.inspect_err(|error| log_end(name, error))?;
        // The work of this index counts as running until the claim drops its receiver.
        let work = working.0.entry(claim.info().index).or_default();
        claim.working = Some(work.subscribe());
        Ok(claim)
    }

    /// Returns the tick that a dropped [`Claims::claim`] was about to win, if there is a grace in which to run it.
    ///
    /// The store counts a tick as started once it is claimed, so no other replica would run it (J-11).
    pub async fn claim_in_flight(&mut self) -> Option<Claim> {
        let Source::Group(membership) = &self.source else { return None };
        let mut is_claiming = membership.watch_claiming()?;
        if self.grace.is_zero() {
            return None;
        }

        let handle = self.client.connections().ok()?.handle.clone();
        let outcome = async {
            tokio::select! {
                biased;
                _ = is_claiming.wait_for(|is_claiming| !is_claiming) => None,
                claim = self.claim() => claim.ok(),
                () = tokio::time::sleep(IN_FLIGHT_WAIT) => None,
            }
        };
        runtime::within(&handle, outcome).await
    }

    /// Waits until all work has ended, or the grace has passed. The caller then cancels the work that still runs.
    pub async fn drain(&self) {
        // A closed client has lost all claims, so there is nothing to wait for.
        let Ok(connections) = self.client.connections() else { return };
        if self.grace.is_zero() || self.has_grace_passed.load(Ordering::Relaxed) {
            return;
        }

        let ended = async { tokio::time::timeout(self.grace, self.working.all_ended()).await };
        if runtime::within(&connections.handle, ended).await.is_err() {
            self.has_grace_passed.store(true, Ordering::Relaxed);
            tracing::warn!(name = self.name, grace = ?self.grace, "run has not ended within the grace, interrupting it");
        }
    }

    /// Leaves the job or group, which ends all claims at once. If the store is unreachable, they end after the TTL.
    pub async fn leave(&mut self) {
        match &mut self.source {
            Source::Group(membership) => membership.leave().await,
            // A message that is claimed during the stop must be given back before the process exits.
            Source::Queue(_, consumer) => briefly(&self.client, consumer.claims_in_flight.closed()).await,
        }
    }

    /// Runs `work` for each claim, until `stop` resolves. This is the loop for Rust.
    pub(super) async fn serve<T, E: Display, F: Future<Output = Result<(), E>>>(
        mut self,
        stop: impl Future<Output = T>,
        mut work: impl FnMut(&Claim) -> F,
    ) -> Result<T> {
        let mut stop = pin!(stop);
        let mut running = FuturesUnordered::new();
        let allowance = watch::Sender::new(());
        let stopped = loop {
            let claim = tokio::select! {
                biased;
                stopped = &mut stop => break stopped,
                never = drive(&mut running) => match never {},
                claim = self.claim() => claim?,
            };
            let work = work(&claim);
            running.push(claim.run(work, allowance.subscribe()));
        };

        if let Some(claim) = self.claim_in_flight().await {
            let work = work(&claim);
            running.push(claim.run(work, allowance.subscribe()));
        }
        tokio::select! {
            biased;
            never = drive(&mut running) => match never {},
            () = self.drain() => {}
        }
        // Cancels the work that has not ended within the grace.
        drop(allowance);
        briefly(&self.client, running.count()).await;
        self.leave().await;
        Ok(stopped)
    }
}

/// Waits for the store during a stop. If it doesn't answer, the claims end with their leases.
async fn briefly(client: &Client, request: impl Future) {
    if let Ok(connections) = client.connections() {
        let in_time = async { tokio::time::timeout(IN_FLIGHT_WAIT, request).await };
        let _ = runtime::within(&connections.handle, in_time).await;
    }
}

/// Polls all work, for as long as the caller waits for something else.
async fn drive(running: &mut FuturesUnordered<impl Future>) -> Infallible {
    while running.next().await.is_some() {}
    std::future::pending().await
}
