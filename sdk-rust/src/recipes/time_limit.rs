//! Enforces the time limit of a tick or message in a task, because the work may block the caller's thread.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::waiter::Waiter;
use crate::error::{Error, ErrorKind, Result};

/// Time in which work must end after its time limit. Others then go on without it.
const STOP_MAX: Duration = Duration::from_secs(10);

/// The limit of each piece of work.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeLimit {
    /// Time from the start until the work must stop.
    run: Duration,
    /// Further time after which work that has not stopped loses its claim.
    stop: Duration,
}

impl TimeLimit {
    /// Checks a limit. `kill_after` is the time after which the caller kills work that it has stopped.
    pub fn of(limit: Option<Duration>, kill_after: Duration) -> Result<Option<Self>> {
        if limit == Some(Duration::ZERO) {
            return Err(Error::invalid("time limit must be greater than 0, omit it for no limit"));
        }
        Ok(limit.map(|run| Self { run, stop: kill_after.saturating_add(STOP_MAX) }))
    }
}

/// Supervises running work until it is dropped.
#[derive(Debug)]
pub(crate) struct Supervisor {
    /// Receives an error at the time limit.
    overdue: watch::Receiver<Option<Error>>,
    /// Dropping it ends the task.
    _supervised: watch::Receiver<()>,
}

impl Supervisor {
    /// Starts the task, which also runs `alongside`. If the work ignores its limit, `abandon` ends its claim with the
    /// given error.
    pub(super) fn start<F: Future<Output: Send> + Send + 'static>(
        holder: &Waiter,
        limit: Option<TimeLimit>,
        alongside: impl Future<Output = ()> + Send + 'static,
        abandon: impl FnOnce(String) -> F + Send + 'static,
    ) -> Self {
        let (report_overdue, overdue) = watch::channel(None);
        let (supervision, _supervised) = watch::channel(());

        let name = holder.name.clone();
        let enforcement = async move {
            let Some(limit) = limit else { return std::future::pending().await };
            sleep(limit.run).await;
            let text = format!("run exceeded its time limit time_limit={:?}", limit.run);
            let error = Error::new(ErrorKind::DeadlineExceeded, &text).with_maybe_applied(false);
            report_overdue.send_replace(Some(error));

            sleep(limit.stop).await;
            tracing::error!(name, "work ignores its time limit, and only others go on until it ends");
            // In a task of its own, so that the end of the work does not cancel the record.
            tokio::spawn(abandon(format!("work did not stop: {text}")));
        };

        holder.session.connections().handle.spawn(async move {
            tokio::select! {
                biased;
                () = supervision.closed() => {}
                _ = futures_util::future::join(alongside, enforcement) => {}
            }
        });
        Self { overdue, _supervised }
    }

    /// Fails after the time limit.
    pub fn check(&self) -> Result<()> {
        self.overdue.borrow().clone().map_or(Ok(()), Err)
    }

    /// Waits for the time limit.
    pub fn time_is_up(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut overdue = self.overdue.clone();
        async move {
            let error = overdue.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
            match error {
                Some(error) => error,
                // The channel closed without an error: the work has ended before its limit.
                None => std::future::pending().await,
            }
        }
    }

    /// Ends the task, so that it cannot record a second end. Fails if the work has exceeded its limit.
    pub fn end(self) -> Result<()> {
        self.check()
    }
}
