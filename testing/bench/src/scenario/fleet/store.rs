//! The operations that the scenario needs from a registry, and the retries that all its clients share.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt as _;

use super::model::{Change, Id, Instance};
use super::programs::Agent;
use crate::scenario::Error;
use crate::wire::CallError;

pub const VOTERS: usize = 3;
/// The bounds of the SDK's backoff.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A client of a running cluster. Its members are the voters, and then the observer, if any.
pub trait Store: Send + Sync + 'static {
    const NAME: &str;

    /// Returns the index of the leader.
    async fn leader(&self) -> Result<usize, Error>;

    /// Starts a real agent.
    fn start_agent(&self, name: &str) -> Result<Agent, Error>;

    /// Registers a host with its residents.
    fn add_host(&self, host: usize) -> impl Future<Output = Result<(), Error>> + Send;

    /// Keeps the instances of a host registered.
    fn keep_host(&self, host: usize) -> impl Future<Output = ()> + Send;

    /// Replaces `keep_host` after a restart. Counts the host as restarted once that can remove no more instances.
    fn restart_host(self: Arc<Self>, host: usize) -> impl Future<Output = ()> + Send;

    /// Removes a host with its instances.
    async fn remove_host(&self, host: usize) -> Result<(), Error>;

    /// Makes one attempt to write a change.
    fn write(&self, instance: Instance, change: Change) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns the instances of a service, by a consistent read.
    fn list(&self, service: usize) -> impl Future<Output = Result<Vec<Id>, Error>> + Send;

    /// Runs the simulated agent of a host, without an end.
    fn simulate_agent(self: Arc<Self>, host: usize, services: Vec<usize>) -> impl Future<Output = ()> + Send;
}

/// Returns the members in the order in which a host tries them. The hosts of a failed member spread over the others.
pub fn members_for(host: usize, count: usize) -> impl Iterator<Item = usize> {
    let next = move |member: &usize| Some((member + rand::random_range(1..count)) % count);
    std::iter::successors(Some(host % count), next)
}

/// Exponential backoff with full jitter, as in the SDK.
#[derive(Debug, Default)]
pub struct Backoff {
    bound: Duration,
}

impl Backoff {
    pub async fn wait(&mut self) {
        self.wait_at_most(BACKOFF_MAX).await;
    }

    pub async fn wait_at_most(&mut self, limit: Duration) {
        self.bound = (self.bound * 2).clamp(BACKOFF_FIRST, limit);
        tokio::time::sleep(up_to(self.bound)).await;
    }
}

/// Returns a random time up to `bound`.
pub fn up_to(bound: Duration) -> Duration {
    bound.mul_f64(rand::rng().random_range(0.0..=1.0))
}

/// One connection to each member, for the writers. A connection that has broken is never used again, because killed
/// members stay down.
#[derive(Debug)]
pub struct Connections<C>(Mutex<VecDeque<(usize, C)>>);

impl<C: Clone> Connections<C> {
    pub fn new(connections: Vec<C>) -> Self {
        Self(Mutex::new(connections.into_iter().enumerate().collect()))
    }

    /// Makes a call on the next connection.
    pub async fn call<T, F>(&self, call: impl FnOnce(C) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (member, connection) = {
            let mut open = lock();
            let next =
                open.pop_front().ok_or_else(|| Error::InvalidRun("all connections have broken".into()))?;
            open.push_back(next.clone());
            next
        };

        let outcome = call(connection).await;
        if outcome.as_ref().is_err_and(CallError::is_transport) {
            lock().retain(|(other, _)| *other != member);
        }
        Ok(outcome?)
    }
}
