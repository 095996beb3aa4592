//! Writes changes at a fixed rate, and measures when some of them, the probes, reach DNS and Envoy.
//!
//! Each delay counts from the time at which the change was due, so a stalled store cannot hide behind a stalled writer.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::model::{Change, FOLLOWED, Fleet, GUEST_ADDRESS, Id, Instance, RESIDENTS};
use super::programs::{dig, healthy_endpoints, resolve};
use super::store::{Backoff, Store};
use super::tally::Tally;
use crate::scenario::Error;

const LIFE: [Change; 3] = [Change::Register, Change::Drain, Change::Deregister];
/// Time between two changes of an instance.
const STEP: Duration = Duration::from_secs(2);
/// A write or a probe is given up this long after it was due.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// A longer pause between the attempts of a write would count against the store.
const WRITE_PAUSE_MAX: Duration = Duration::from_millis(250);
/// The pause between two queries is this part of the delay so far, so that an outage causes no flood of them.
const POLL_DIVISOR: u32 = 10;
const POLL_MIN: Duration = Duration::from_millis(2);

/// A program that receives the probes.
#[derive(Debug, Clone, Copy)]
pub enum Consumer {
    Dns(SocketAddr),
    Envoy(SocketAddr),
}

pub struct Changes<S> {
    pub store: Arc<S>,
    pub tally: Arc<Tally>,
    pub consumers: Vec<Consumer>,
    pub stop: CancellationToken,
}

impl<S: Store> Changes<S> {
    /// Runs until `stop`, and then completes the changes that have begun.
    pub async fn run(self: Arc<Self>, fleet: Fleet) {
        let mut tasks = JoinSet::new();
        for service in 0..FOLLOWED {
            tasks.spawn(Arc::clone(&self).probe_service(service));
        }

        let interval = Duration::from_secs_f64(LIFE.len() as f64 / fleet.changes_per_s());
        let mut random = SmallRng::seed_from_u64(0);
        let mut due = Instant::now();
        while self.wait_for(due).await {
            let service = random.random_range(FOLLOWED..fleet.services());
            tasks.spawn(Arc::clone(&self).live(service, due));
            due += interval;
        }
        tasks.join_all().await;
    }

    /// Waits until a change is due. Returns `false` if the run stops before that.
    async fn wait_for(&self, due: Instant) -> bool {
        self.stop.run_until_cancelled(sleep_until(due.into())).await.is_some()
    }

    /// Writes the changes of one guest.
    async fn live(self: Arc<Self>, service: usize, mut due: Instant) {
        let instance = Instance { service, id: self.tally.guest(due) };
        for change in LIFE {
            if !self.wait_for(due).await {
                return;
            }
            self.write(instance, change, due).await;
            due += STEP;
        }
    }

    /// Retries a write until it succeeds or is too late.
    async fn write(&self, instance: Instance, change: Change, due: Instant) {
        let attempts = async {
            let mut backoff = Backoff::default();
            while let Err(error) = self.store.write(instance, change).await {
                self.tally.failed(&error);
                backoff.wait_at_most(WRITE_PAUSE_MAX).await;
            }
        };
        let is_written = timeout_at((due + DELAY_MAX).into(), attempts).await.is_ok();

        let mut counts = self.tally.counts();
        counts.until_written.record(due);
        counts.undelivered += usize::from(!is_written);
    }

    /// Adds and removes one guest in turn, in a service that the real agents follow.
    async fn probe_service(self: Arc<Self>, service: usize) {
        // In Envoy's count, a guest can stand in for a missing resident, and the probe then times out. So count first.
        for consumer in &self.consumers {
            if self.has_guest(*consumer, service).await.is_err() {
                self.tally.counts().failed_queries += 1;
            }
        }

        let mut due = Instant::now() + STEP * service as u32 / FOLLOWED as u32;
        loop {
            let instance = Instance { service, id: self.tally.guest(due) };
            for change in [Change::Register, Change::Deregister] {
                if !self.wait_for(due).await {
                    return;
                }
                self.probe(instance, change, due).await;
                due += STEP;
            }
        }
    }

    async fn probe(self: &Arc<Self>, instance: Instance, change: Change, due: Instant) {
        let service = instance.service;
        let expects_guest = change == Change::Register;

        // The queries begin before the write, so they also examine the answers during an outage.
        let mut arrivals = JoinSet::new();
        for consumer in &self.consumers {
            arrivals.spawn(Arc::clone(self).await_arrival(*consumer, service, expects_guest, due));
        }
        self.write(instance, change, due).await;
        arrivals.join_all().await;

        // `dig` confirms the changes of one service at each agent.
        if let Some(Consumer::Dns(dns)) = self.consumers.get(service) {
            let addresses = dig(*dns, service).await.unwrap_or_default();
            let agrees = addresses.len() == RESIDENTS + usize::from(expects_guest)
                && addresses.contains(&GUEST_ADDRESS) == expects_guest;
            let mut counts = self.tally.counts();
            counts.digs += 1;
            counts.digs_differing += usize::from(!agrees);
        }
    }

    async fn await_arrival(
        self: Arc<Self>,
        consumer: Consumer,
        service: usize,
        expects_guest: bool,
        due: Instant,
    ) {
        let start = Instant::now();
        loop {
            match self.has_guest(consumer, service).await {
                Ok(has_guest) if has_guest == expects_guest => break,
                Ok(_) => {}
                Err(_) => self.tally.counts().failed_queries += 1,
            }
            if due.elapsed() > DELAY_MAX {
                self.tally.counts().undelivered += 1;
                break;
            }
            sleep(POLL_MIN.max(start.elapsed() / POLL_DIVISOR)).await;
        }

        match consumer {
            Consumer::Dns(_) => self.tally.counts().until_dns.record(due),
            Consumer::Envoy(_) => self.tally.counts().until_envoy.record(due),
        }
    }

    /// Queries a consumer, records the residents that it lacks, and returns whether it has the guest.
    async fn has_guest(&self, consumer: Consumer, service: usize) -> Result<bool, Error> {
        match consumer {
            Consumer::Dns(dns) => {
                let addresses = resolve(dns, service).await?;
                self.tally.counts().vanished_in_dns.check(service, &residents(service, &addresses));
                Ok(addresses.contains(&GUEST_ADDRESS))
            }
            Consumer::Envoy(admin) => {
                let endpoints = healthy_endpoints(admin, service).await?;
                let vanished = &mut self.tally.counts().vanished_in_envoy[service];
                *vanished = RESIDENTS.saturating_sub(endpoints).max(*vanished);
                Ok(endpoints + *vanished > RESIDENTS)
            }
        }
    }
}

fn residents(service: usize, addresses: &[Ipv4Addr]) -> Vec<Id> {
    let all = (0..RESIDENTS).map(|slot| Id::Resident { slot });
    all.filter(|id| addresses.contains(&Instance { service, id: *id }.address())).collect()
}
