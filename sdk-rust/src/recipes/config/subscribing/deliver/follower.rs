//! The channels between a read handle and the task that delivers to it.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use crate::error::Result;
use crate::recipes::config::subscribing::decide::loaded::Loaded;
use crate::recipes::config::subscribing::events::Rejection;
use crate::recipes::config::subscribing::report::reporter::Progress;
use crate::runtime;
use crate::transport::Connections;

/// A call of the application.
pub(crate) enum Request<T> {
    Confirm(Arc<T>, Result<(), String>),
    /// The application has ended during its health check period, and does not start again in this process.
    Abandon(Arc<T>, String),
    Retry,
}

/// A request, and the channel for whether another configuration has replaced a failed one.
pub(crate) type Call<T> = (Request<T>, oneshot::Sender<bool>);

pub(crate) struct State<T> {
    pub loaded: Arc<Loaded<T>>,
    /// Counts the returns to the accepted configuration. Each needs a confirmation, also from an application that has
    /// skipped the change before it.
    pub returns: u64,
    /// The most recently rejected update, with its sequence number.
    pub rejected: Option<(u64, Rejection)>,
    /// Whether the connection to the store is lost.
    pub is_stale: bool,
}

/// The task that follows the store in one process. Dropping it stops the task.
pub(crate) struct Follower<T> {
    pub pid: u32,
    pub states: watch::Receiver<State<T>>,
    pub task: tokio::task::AbortHandle,
    /// The reporter ends with its last sender.
    pub progress: watch::Sender<Progress>,
    /// The reporter's task, and the connections that it needs to delete its report.
    pub reporting: Option<(tokio::task::JoinHandle<()>, Arc<Connections>)>,
    pub call: mpsc::Sender<Call<T>>,
}

impl<T> Drop for Follower<T> {
    fn drop(&mut self) {
        if self.pid == runtime::pid() {
            self.task.abort();
            // If the client closed before the report is deleted, publishers would wait for this reader.
            if let Some((reporter, connections)) = self.reporting.take() {
                connections.spawn_cleanup(async move { drop(reporter.await) });
            }
        } else {
            std::mem::forget(self.reporting.take());
            // The last receiver would take a lock that a thread of the parent may have held during the fork.
            std::mem::forget((self.states.clone(), self.progress.clone(), self.call.clone()));
        }
    }
}
