//! Shares the processor time of one listener among its tenants.
//!
//! The runtime polls ready tasks in order, so thousands of busy connections would put seconds before each step of a
//! heartbeat. Here each poll takes a permit. A flood thus waits in its tenant's queue, and that of the runtime stays
//! short.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;

use super::{Account, FairQueue, Width};

/// Time of polls after which a thread looks at its sockets and timers.
const SLICE: Duration = Duration::from_millis(1);
/// A task with this much debt is busy.
const BUSY_DEBT: Duration = Duration::from_micros(500);
/// Lets a second of rest repay any debt.
const DEBT_MAX: Duration = Duration::from_millis(10);
/// A rest repays this part of its duration.
const REST_DIVISOR: u32 = 100;

thread_local! {
    /// The used part of this thread's [`SLICE`].
    static USED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The queue of one listener. Clones share it.
#[derive(Clone)]
pub struct Processor(FairQueue);

impl Processor {
    pub fn new() -> Self {
        Self(FairQueue::new(Width::TWO_TENANTS))
    }

    /// Returns the throttle for one task of a connection.
    pub fn throttle<'a>(&'a self, account: &'a Account) -> Throttle<'a> {
        Throttle { queue: &self.0, account, debt: Duration::ZERO }
    }
}

/// Decides when one task is polled.
pub struct Throttle<'a> {
    queue: &'a FairQueue,
    account: &'a Account,
    /// Duration of the polls that no rest has repaid yet.
    debt: Duration,
}

impl Throttle<'_> {
    /// Returns whether the task has used much time recently.
    pub fn is_busy(&self) -> bool {
        self.debt >= BUSY_DEBT
    }

    /// Runs `task`, with one permit for each poll. It holds no permit while it waits.
    pub async fn run<F: Future + Unpin>(&mut self, mut task: F) -> F::Output {
        loop {
            if let Poll::Ready(output) = self.poll_with_permit(&mut task).await {
                return output;
            }

            // Polls add their duration to the debt, which marks the task as busy. Waiting repays a part of it.
            let start = Instant::now();
            next_wake_up().await;
            self.debt = self.debt.saturating_sub(start.elapsed() / REST_DIVISOR);
        }
    }

    /// Waits for a permit, polls `task` once, and adds the duration of the poll to the debt.
    async fn poll_with_permit<F: Future + Unpin>(&mut self, task: &mut F) -> Poll<F::Output> {
        // The applications of one host can be one tenant, so its modest connections overtake its busy ones.
        let lane = if self.is_busy() { "busy" } else { "modest" };
        let _permit = self.queue.acquire(&self.account.tenant(), lane).await;

        // Once this thread has polled for a whole slice, it yields, so that it serves its sockets and timers. After the
        // poll, this pause could swallow a wake-up of the task.
        if USED.get() >= SLICE {
            USED.set(Duration::ZERO);
            tokio::task::yield_now().await;
        }

        let start = Instant::now();
        let polled = poll_fn(|cx| Poll::Ready(task.poll_unpin(cx))).await;
        let duration = start.elapsed();

        USED.set(USED.get() + duration);
        self.debt = DEBT_MAX.min(self.debt + duration);
        polled
    }
}

/// Waits for a wake-up that another future of this task has arranged.
async fn next_wake_up() {
    // Pending on the first poll and ready on the second. It registers no waker.
    let mut state = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut state, Poll::Ready(()))).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::watch;

    use super::*;
    use crate::limits::{Capacity, ConnectionTable};

    const FLOOD: usize = 100;

    /// Returns the number of a flood's polls that precede the first one of a new connection from `host`.
    async fn polls_ahead(host: u8, polls_before: usize) -> usize {
        let capacity = Capacity { connections: 2 * FLOOD, bytes: 1 << 20, connection_bytes: 1 };
        let table = ConnectionTable::new("test", capacity);
        let processor = Processor::new();
        let polls = watch::Sender::new(0);

        let mut flood = tokio::task::JoinSet::new();
        for _ in 0..FLOOD {
            let connection = table.admit([127, 0, 0, 1].into()).await.unwrap();
            let processor = processor.clone();
            let polls = polls.clone();
            let work = poll_fn(move |cx| {
                std::thread::sleep(SLICE);
                polls.send_modify(|count| *count += 1);
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            });
            flood.spawn(async move {
                processor.throttle(&connection.account).run(work).await;
                drop(connection);
            });
        }

        let connection = table.admit([127, 0, 0, host].into()).await.unwrap();
        let start = *polls.subscribe().wait_for(|count| *count >= polls_before).await.unwrap();
        let other = tokio::spawn(async move {
            let count = pin!(async { *polls.borrow() });
            processor.throttle(&connection.account).run(count).await
        });
        other.await.unwrap() - start
    }

    #[tokio::test]
    async fn another_tenant_overtakes_a_flood_from_its_start() {
        assert!(polls_ahead(2, 1).await < FLOOD / 10);
    }

    #[tokio::test]
    async fn a_modest_connection_overtakes_the_busy_ones_of_its_tenant() {
        assert!(polls_ahead(1, 3 * FLOOD).await < FLOOD / 10);
    }
}
