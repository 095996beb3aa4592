//! Batches the linearizable reads of one runtime into read-index requests.
//!
//! Reads that arrive while a read-index request is pending share the next request: under load, one request covers
//! hundreds of reads. A read never joins a request that was sent before it arrived, so every write acknowledged before
//! the read arrived is visible to the read.
//!
//! The core runs the read-index round with the other members; the reads themselves run elsewhere.

use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::node::{Input, Reply, Slot};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inbox::Inbox;
use super::reply_queue::{ReplyQueue, WaitEnd, submit};
use crate::counters::RuntimeMetrics;

/// Maximum time to wait for the pending request before sending the next one anyway. Overlapping requests are harmless:
/// if the core falls behind, it batches them itself, and each request has its own timeout.
const PENDING_MAX: Duration = Duration::from_millis(20);

/// The read batcher of one runtime.
pub struct ReadBatcher {
    reply_queue: Arc<ReplyQueue>,
    inbox: Arc<Inbox>,
    metrics: Arc<RuntimeMetrics>,
    waiting: Mutex<Vec<Slot>>,
    notify: Notify,
}

impl ReadBatcher {
    /// Creates the batcher of the runtime whose replies arrive through `reply_queue`.
    pub fn new(reply_queue: Arc<ReplyQueue>, inbox: Arc<Inbox>, metrics: Arc<RuntimeMetrics>) -> Self {
        Self { reply_queue, inbox, metrics, waiting: Mutex::default(), notify: Notify::new() }
    }

    /// Waits until a read of the published state is linearizable.
    pub async fn wait(&self) -> Result<Reply, WaitEnd> {
        let wait = self.reply_queue.wait();
        self.push(wait.slot());
        wait.await
    }

    /// Adds a read to the next batch. The first read of a batch wakes [`Self::work`].
    fn push(&self, slot: Slot) {
        let mut waiting = self.waiting.lock();
        waiting.push(slot);
        if waiting.len() == 1 {
            self.notify.notify_one();
        }
    }

    /// Sends read-index requests for all waiting reads; never returns. Run it as a task on the batcher's runtime.
    pub async fn work(self: Arc<Self>) {
        loop {
            // This task wakes after the tasks that are already runnable, which lets them add more reads to the batch.
            self.notify.notified().await;
            let slots = std::mem::take(&mut *self.waiting.lock());

            let batcher = Arc::clone(&self);
            let mut request = Box::pin(batcher.request_read_index(slots));
            if tokio::time::timeout(PENDING_MAX, &mut request).await.is_err() {
                // Let the slow request finish in its own task, so that the next batch need not wait for it.
                tokio::spawn(request);
            }
        }
    }

    /// Sends one read-index request, and ends the reads in `slots` with its result.
    async fn request_read_index(self: Arc<Self>, slots: Vec<Slot>) {
        let start = Instant::now();
        let wake = || self.inbox.wake();
        let input = |slot| Input::ReadIndex { slot };
        let result = submit(&self.reply_queue, &self.inbox, Instant::now(), wake, input).await;

        self.metrics.read_index(start.elapsed(), result.is_ok());
        self.reply_queue.end_all(&slots, &result);
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::error::Error;

    use super::*;

    struct Fixture {
        batcher: Arc<ReadBatcher>,
        reply_queue: Arc<ReplyQueue>,
        inbox: Arc<Inbox>,
    }

    impl Fixture {
        fn new() -> Self {
            let reply_queue = Arc::new(ReplyQueue::new(0));
            let inbox = Arc::new(Inbox::default());
            let metrics = Arc::new(RuntimeMetrics::new(false));
            let batcher = Arc::new(ReadBatcher::new(Arc::clone(&reply_queue), Arc::clone(&inbox), metrics));
            tokio::spawn(Arc::clone(&reply_queue).deliver());
            tokio::spawn(Arc::clone(&batcher).work());
            Self { batcher, reply_queue, inbox }
        }

        fn read(&self) -> tokio::task::JoinHandle<Result<Reply, WaitEnd>> {
            let batcher = Arc::clone(&self.batcher);
            tokio::spawn(async move { batcher.wait().await })
        }

        /// Waits until the core's inbox has at least one read-index request, and returns them all.
        async fn requests(&self) -> Vec<Slot> {
            let mut inputs = Vec::new();
            while inputs.is_empty() {
                tokio::task::yield_now().await;
                self.inbox.take(Instant::now(), &mut inputs);
            }
            let slot = |input: Input| match input {
                Input::ReadIndex { slot } => slot,
                other => panic!("{other:?}"),
            };
            inputs.into_iter().map(slot).collect()
        }

        fn reply(&self, slot: Slot, result: Result<Reply, Error>) {
            self.reply_queue.push(&mut vec![(slot, result)]);
        }
    }

    fn done(revision: i64) -> Result<Reply, Error> {
        Ok(Reply::Done { revision })
    }

    #[tokio::test]
    async fn reads_that_arrive_during_a_read_index_request_share_the_next_request() {
        let fixture = Fixture::new();
        let early: Vec<_> = (0..3).map(|_| fixture.read()).collect();
        let [first] = fixture.requests().await[..] else { panic!("one request for all reads") };
        let late: Vec<_> = (0..3).map(|_| fixture.read()).collect();
        tokio::task::yield_now().await;
        fixture.reply(first, done(1));
        for read in early {
            assert_eq!(read.await.expect("no panic"), Ok(Reply::Done { revision: 1 }));
        }
        let [second] = fixture.requests().await[..] else { panic!("one request for all reads") };
        fixture.reply(second, Err(Error::NoLeader));
        for read in late {
            assert_eq!(read.await.expect("no panic"), Err(WaitEnd::Failed(Error::NoLeader)));
        }
    }

    #[tokio::test]
    async fn an_unanswered_request_delays_the_next_only_briefly() {
        let fixture = Fixture::new();
        let stuck = fixture.read();
        let first = fixture.requests().await[0];
        let later = fixture.read();
        let second = fixture.requests().await[0];
        fixture.reply(second, done(2));
        assert_eq!(later.await.expect("no panic"), Ok(Reply::Done { revision: 2 }));
        assert!(!stuck.is_finished());
        fixture.reply(first, done(3));
        assert_eq!(stuck.await.expect("no panic"), Ok(Reply::Done { revision: 3 }));
    }

    #[tokio::test]
    async fn reads_fail_once_the_server_has_stopped() {
        let fixture = Fixture::new();
        fixture.inbox.close();
        assert_eq!(fixture.read().await.expect("no panic"), Err(WaitEnd::Failed(Error::Stopped)));
    }
}
