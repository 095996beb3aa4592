//! Tracks the tasks of the transport, so that shutdown can abort them and wait for them to finish.

use std::future::Future;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

/// How long [`Tasks::stop`] waits for the tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The set of running tasks. After [`Self::stop`] no task is started.
pub(crate) struct Tasks {
    runtime: Handle,
    running: Mutex<Option<JoinSet<()>>>,
}

impl Tasks {
    pub fn new(runtime: Handle) -> Self {
        Self { runtime, running: Mutex::new(Some(JoinSet::new())) }
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Starts a task. [`Self::stop`] aborts it at its next await point.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.add(|running| {
            running.spawn_on(task, &self.runtime);
        });
    }

    /// Starts blocking work, which cannot be aborted. It must return promptly by itself once the async task that
    /// depends on it has ended.
    pub fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        self.add(|running| {
            running.spawn_blocking_on(work, &self.runtime);
        });
    }

    fn add(&self, start: impl FnOnce(&mut JoinSet<()>)) {
        let mut running = self.running.lock();
        // After `stop`, `running` is `None`: the new task is dropped on return, after the lock is released.
        if let Some(running) = running.as_mut() {
            while let Some(ended) = running.try_join_next() {
                report(ended);
            }
            start(running);
        }
    }

    /// Returns whether the transport is stopping or stopped.
    pub fn stopped(&self) -> bool {
        self.running.lock().is_none()
    }

    /// Aborts all tasks and waits up to `STOP_TIMEOUT` for them to finish. Must run on the runtime.
    pub async fn stop(&self) {
        let Some(mut running) = self.running.lock().take() else { return };
        running.abort_all();
        let all = async {
            while let Some(ended) = running.join_next().await {
                report(ended);
            }
        };
        if timeout(STOP_TIMEOUT, all).await.is_err() {
            tracing::warn!(tasks = running.len(), "peer transport stopped with unfinished disk operations");
            running.detach_all();
        }
    }
}

fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "task of the peer transport panicked, please report this");
    }
}
