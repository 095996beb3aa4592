//! Jobs, shards, views, STM, barriers and queues. The Rust client documents each call.
//!
//! Jobs, shards and consumers share one loop in each language: [`Claims::claim`], the work, [`Held::work_ended`] and
//! [`Held::finish`]. To stop, it calls [`Claims::drain`], cancels the remaining work, waits for it, and calls
//! [`Claims::leave`]. It should leave its last claim pending meanwhile, because that may still return a tick.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client as sdk;
use folkmoot_client::unstable::Candidate;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, detached, ffi_call, ffi_future};
use crate::health::{EventLoop, HealthCheck, LeaderCheck};
use crate::held::{Held, Resource};

impl Client {
    /// Checks the schedule, and returns the ticks that this replica will claim.
    pub fn job(
        &self,
        name: String,
        schedule: String,
        options: sdk::JobOptions,
    ) -> Result<Claims, BridgeError> {
        ffi_call(|| {
            // A binding cannot kill work, so the job allows no time for that.
            let kill_after = Duration::ZERO;
            let ticks = self.sdk()?.job(&name, &schedule, options, kill_after)?;
            Ok(Claims::new(Source::Work(ticks)))
        })
    }

    /// Returns the partitions that this member will own.
    pub fn shards(
        &self,
        name: String,
        partitions: u32,
        ttl: Option<Duration>,
    ) -> Result<Claims, BridgeError> {
        ffi_call(|| {
            let partitions = self.sdk()?.partitions(&name, partitions, ttl)?;
            Ok(Claims::new(Source::Work(partitions)))
        })
    }

    /// Returns the messages that this consumer will receive.
    pub fn consumer(&self, name: String, options: sdk::ReceiveOptions) -> Result<Claims, BridgeError> {
        ffi_call(|| {
            let messages = self.sdk()?.consumer(&name, options)?;
            Ok(Claims::new(Source::Work(messages)))
        })
    }

    /// Returns the leaderships that this process will win. [`Held::should_retry`] decides whether to claim the next.
    ///
    /// With a `check`, a leader resigns if that fails or its `event_loop` is blocked. Without one, a blocked loop is
    /// only reported.
    pub fn candidate(
        &self,
        name: String,
        options: sdk::AcquireOptions,
        check: Option<Arc<dyn HealthCheck>>,
        event_loop: Option<EventLoop>,
    ) -> Result<Claims, BridgeError> {
        ffi_call(|| {
            let candidate = self.sdk()?.candidate(&name, options);
            let source = match check {
                Some(check) => {
                    let check = LeaderCheck::new(check, event_loop);
                    Source::Election(candidate.health(move || check.clone().run()), None)
                }
                None => Source::Election(candidate, event_loop),
            };
            Ok(Claims::new(source))
        })
    }

    /// Returns the newest run of a job.
    pub async fn last_run(&self, name: String) -> Result<Option<sdk::JobRun>, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.last_run(&name).await?) }).await
    }

    /// Reads a prefix, and keeps it current.
    pub async fn view(&self, prefix: Bytes) -> Result<View, BridgeError> {
        ffi_future(async {
            let view = self.sdk()?.view(prefix).await?;
            Ok(View(Arc::new(OwnedByProcess::new(view))))
        })
        .await
    }

    /// Adds to a counter, and returns the sum.
    pub async fn increment(&self, key: Bytes, by: i64) -> Result<i64, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.increment(key, by).await?) }).await
    }

    /// Begins a transaction. See [`Stm::commit`] for the loop around its body.
    pub fn stm(&self) -> Result<Stm, BridgeError> {
        let run = sdk::Stm::begin(self.sdk()?);
        let slot = parking_lot::Mutex::new(Some(run));
        Ok(Stm(Arc::new(OwnedByProcess::new(slot))))
    }

    /// Closes a barrier. Returns false if it was closed already.
    pub async fn hold_barrier(&self, name: String) -> Result<bool, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.hold_barrier(&name).await?) }).await
    }

    /// Opens a barrier. Returns false if it was open already.
    pub async fn release_barrier(&self, name: String) -> Result<bool, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.release_barrier(&name).await?) }).await
    }

    /// Waits until a barrier is open.
    pub async fn wait_barrier(&self, name: String, timeout: Option<Duration>) -> Result<(), BridgeError> {
        ffi_future(async { Ok(self.sdk()?.wait_barrier(&name, timeout).await?) }).await
    }

    /// Waits until `count` participants have entered a double barrier. [`Held::finish`] waits until all have left.
    pub async fn enter_barrier(
        &self,
        name: String,
        count: u32,
        options: sdk::AcquireOptions,
    ) -> Result<Held, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.enter_barrier(&name, count, options).await?.into()) }).await
    }

    /// Appends a message to a queue, and returns its id.
    pub async fn enqueue(&self, name: String, value: Bytes) -> Result<String, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.enqueue(&name, value).await?) }).await
    }

    /// Waits for a message. [`Held::finish`] acknowledges it.
    pub async fn receive(&self, name: String, options: sdk::ReceiveOptions) -> Result<Held, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.claim_message(&name, options).await?.into()) }).await
    }
}

#[derive(Debug)]
enum Source {
    Work(sdk::unstable::Claims),
    /// A candidate, and the event loop whose stalls it reports.
    Election(Candidate, Option<EventLoop>),
}

impl Source {
    async fn claim(&mut self) -> Result<Held> {
        Ok(match self {
            Self::Work(claims) => claims.claim().await?.into(),
            Self::Election(candidate, event_loop) => {
                let won = candidate.campaign().await?;
                Held::new(Resource::leadership(won, event_loop.clone()))
            }
        })
    }
}

#[derive(Debug)]
struct Membership {
    source: Mutex<Source>,
    is_stopping: watch::Sender<bool>,
}

impl Membership {
    /// Ends the pending claim, which holds the lock, and all further ones.
    async fn stop(&self) -> MutexGuard<'_, Source> {
        self.is_stopping.send_replace(true);
        self.source.lock().await
    }
}

/// The ticks, partitions, messages or leaderships of one long-running recipe.
#[derive(Clone, Debug)]
pub struct Claims(Arc<OwnedByProcess<Membership>>);

impl Claims {
    fn new(source: Source) -> Self {
        let membership = Membership { source: source.into(), is_stopping: watch::Sender::new(false) };
        Self(Arc::new(OwnedByProcess::new(membership)))
    }

    /// Waits until further work may start, also through outages. Partitions move only while a call is pending.
    pub async fn claim(&self) -> Result<Held, BridgeError> {
        let Membership { source, is_stopping } = self.0.get()?;
        let mut is_stopping = is_stopping.subscribe();
        ffi_future(async {
            let closed = || BridgeError::closed("the recipe");
            if *is_stopping.borrow() {
                return Err(closed());
            }

            // The lock is held to the end, so that a drain also waits for the work of a claim in flight.
            let mut source = source.lock().await;
            tokio::select! {
                biased;
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
                held = source.claim() => return held,
            }
            let Source::Work(claims) = &mut *source else { return Err(closed()) };
            claims.claim_in_flight().await.map(Held::from).ok_or_else(closed)
        })
        .await
    }

    /// Stops claiming, and waits until the running work has ended or its grace has passed.
    pub async fn drain(&self) -> Result<(), BridgeError> {
        let membership = self.0.get()?;
        ffi_future(async {
            if let Source::Work(claims) = &mut *membership.stop().await {
                claims.drain().await;
            }
            Ok(())
        })
        .await
    }

    /// Leaves the job or group, which ends all claims.
    ///
    /// # Cancel safety
    /// As for [`Held::release`].
    pub fn leave(&self) -> impl Future<Output = Result<(), BridgeError>> + Send + use<> {
        let membership = self.0.clone();
        detached(async move {
            if let Source::Work(claims) = &mut *membership.get()?.stop().await {
                claims.leave().await;
            }
            Ok(())
        })
    }
}

/// All keys with a prefix, in memory.
#[derive(Clone, Debug)]
pub struct View(Arc<OwnedByProcess<sdk::View>>);

impl View {
    /// Returns a key, given with its prefix.
    pub fn get(&self, key: Bytes) -> Result<Option<sdk::KeyValue>, BridgeError> {
        Ok(self.0.get()?.get(key)?)
    }

    /// Returns all keys.
    pub fn snapshot(&self) -> Result<sdk::ViewSnapshot, BridgeError> {
        Ok(self.0.get()?.snapshot()?)
    }

    /// Waits until the view has reached `revision`, for at most `timeout`.
    pub async fn wait_for(&self, revision: i64, timeout: Option<Duration>) -> Result<(), BridgeError> {
        let timeout = timeout.unwrap_or(Duration::MAX);
        ffi_future(async { Ok(self.0.get()?.wait_for_within(revision, timeout).await?) }).await
    }

    /// Ends the watch. Later calls fail with `CLOSED`.
    pub fn stop(&self) {
        if let Ok(view) = self.0.get() {
            view.close();
        }
    }
}

/// The reads and writes of a transaction. After the commit, calls fail with `CLOSED`.
#[derive(Clone, Debug)]
pub struct Stm(Arc<OwnedByProcess<parking_lot::Mutex<Option<sdk::Stm>>>>);

impl Stm {
    /// Returns the current attempt of the transaction. Fails with `CLOSED` during and after the commit.
    fn run(&self) -> Result<sdk::Stm> {
        self.0.get()?.lock().clone().ok_or_else(|| BridgeError::closed("the transaction"))
    }

    /// Reads a value.
    pub async fn get(&self, key: Bytes) -> Result<Option<Bytes>, BridgeError> {
        ffi_future(async { Ok(self.run()?.get(key).await?) }).await
    }

    /// Stores a value at the commit.
    pub fn put(&self, key: Bytes, value: Bytes) -> Result<(), BridgeError> {
        self.run()?.put(key, value);
        Ok(())
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: Bytes) -> Result<(), BridgeError> {
        self.run()?.delete(key);
        Ok(())
    }

    /// Commits. After a conflict, backs off, starts anew and returns false: the body must run again.
    pub async fn commit(&self) -> Result<bool, BridgeError> {
        let run = self.run()?;
        let slot = self.0.get()?;
        *slot.lock() = None;

        let retry = ffi_future(async { Ok(run.commit().await?) }).await?;
        let is_committed = retry.is_none();
        *slot.lock() = retry;
        Ok(is_committed)
    }
}
