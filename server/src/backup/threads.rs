//! Runs calls to the destination on threads of their own, because they can't be cancelled.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::{BackupError, Result};

/// Starts a thread that no shutdown waits for, because the destination may hang.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name("backup".into()).spawn(work).map(drop)
}

/// Runs `work` on a new thread, and waits for its result.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    spawn(move || drop(sender.send(work())))?;
    receiver.await.map_err(panicked)?
}

/// Runs `work` on a new thread, and blocks for at most `limit`. The work may go on after a timeout.
pub(super) fn in_time<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = mpsc::channel();
    spawn(move || drop(sender.send(work())))?;
    receiver.recv_timeout(limit).map_err(|_| format!("backup did not finish in time timeout={limit:?}"))?
}

pub(super) fn panicked<E>(_: E) -> BackupError {
    "thread panicked".into()
}
