//! One runtime's requests to the core thread, and their replies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::error::Error;
use folkmoot_core::node::{Input, Reply, Slot};
use folkmoot_core::types::MemberId;
use tokio::sync::Notify;

use crate::counters::RuntimeMetrics;
use crate::member::inbox::Inbox;
use crate::member::read_batcher::ReadBatcher;
use crate::member::reply_queue::{ReplyQueue, WaitEnd, submit};
use crate::member::tasks::{FatalHandler, spawn_task};
use crate::wire::CallError;

/// One runtime's link to the core thread.
pub struct CoreLink {
    inbox: Arc<Inbox>,
    replies: Arc<ReplyQueue>,
    reads: Arc<ReadBatcher>,
    /// Notified when this runtime has added a request to the core's inbox.
    requested: Notify,
}

impl CoreLink {
    pub(super) fn new(inbox: Arc<Inbox>, replies: Arc<ReplyQueue>, metrics: Arc<RuntimeMetrics>) -> Self {
        let reads = Arc::new(ReadBatcher::new(Arc::clone(&replies), Arc::clone(&inbox), metrics));
        Self { inbox, replies, reads, requested: Notify::new() }
    }

    pub(super) fn spawn_tasks(self: Arc<Self>, fatal: &FatalHandler, timeout: Duration) {
        spawn_task("replies", fatal, Arc::clone(&self.replies).deliver());
        spawn_task("timeouts", fatal, Arc::clone(&self.replies).expire(timeout));
        spawn_task("reads", fatal, Arc::clone(&self.reads).work());

        // This task runs after the tasks that are already runnable, so their requests share one wake-up, one log entry
        // and one sync.
        spawn_task("core-wakes", fatal, async move {
            loop {
                self.requested.notified().await;
                self.inbox.wake();
            }
        });
    }

    /// Passes an input to the core that has no reply.
    pub fn notify(&self, input: Input) {
        self.inbox.complete(input);
    }

    /// Moves leadership to `target`.
    pub async fn transfer_leader(&self, target: MemberId) -> Result<(), CallError> {
        match self.submit(Instant::now(), |slot| Input::TransferLeader { slot, target }).await {
            Ok(_) => Ok(()),
            Err(WaitEnd::Failed(error)) => Err(CallError::Request(error)),
            Err(WaitEnd::Expired) => Err(CallError::Request(Error::LeaderTransferTimeout)),
        }
    }

    /// If this member is the leader, transfers leadership to the most suitable member.
    pub async fn step_down(&self) -> Result<(), CallError> {
        self.submit_with_timeout(|slot| Input::StepDown { slot }).await.map(|_| ())
    }

    pub(super) async fn submit_with_timeout(
        &self,
        input: impl FnOnce(Slot) -> Input,
    ) -> Result<Reply, CallError> {
        in_time(self.submit(Instant::now(), input).await)
    }

    /// Sends a request to the core and waits for the reply. The request timeout counts from `since`. The task
    /// `core-wakes` wakes the core thread, once for many requests.
    pub(super) async fn submit(
        &self,
        since: Instant,
        input: impl FnOnce(Slot) -> Input,
    ) -> Result<Reply, WaitEnd> {
        submit(&self.replies, &self.inbox, since, || self.requested.notify_one(), input).await
    }

    /// Joins the next read-index round, and waits until its index is applied.
    pub(super) async fn read_index(&self) -> Result<(), CallError> {
        in_time(self.reads.wait().await).map(|_| ())
    }

    /// Stops the core thread, which fails all pending requests.
    pub(super) fn close(&self) {
        self.inbox.close();
    }
}

/// Converts the end of a wait into the result of a call. An expired wait becomes `Timeout`.
fn in_time(result: Result<Reply, WaitEnd>) -> Result<Reply, CallError> {
    result.map_err(|end| match end {
        WaitEnd::Failed(error) => CallError::Request(error),
        WaitEnd::Expired => CallError::Request(Error::Timeout),
    })
}
