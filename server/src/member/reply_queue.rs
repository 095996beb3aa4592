//! Delivers the core's replies to the requests that wait for them. Each runtime has one [`ReplyQueue`].
//!
//! A request takes a slot in its runtime's queue, sends the slot number to the core and waits. The core thread appends
//! all the replies from one loop iteration and notifies the runtime once; a task there then wakes the requests. A
//! thousand requests thus cost one cross-thread wake-up. A slot is reused as soon as its request is dropped; its
//! generation number keeps a late reply from reaching the next request.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use folkmoot_core::error::Error;
use folkmoot_core::node::{Input, Reply, Slot};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inbox::{Inbox, Refused};
use crate::limits::{Limit, limited};

/// Interval between scans for timed-out requests.
const EXPIRY_PERIOD: Duration = Duration::from_millis(250);

/// Reason why a request got no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitEnd {
    /// The core returned an error, or the server stopped.
    Failed(Error),
    /// The request timed out; it may still take effect.
    Expired,
}

/// The pending requests of one runtime, and the replies that were not delivered yet.
pub struct ReplyQueue {
    runtime: u8,
    waiters: Mutex<Waiters>,
    replies: Mutex<Vec<(Slot, Result<Reply, Error>)>>,
    notify: Notify,
}

#[derive(Default)]
struct Waiters {
    entries: Vec<Entry>,
    free: Vec<u32>,
    stopped: bool,
}

struct Entry {
    generation: u32,
    since: Instant,
    state: State,
}

#[expect(clippy::large_enum_variant, reason = "slots are reused, and a box would allocate for each reply")]
enum State {
    Free,
    Waiting(Option<Waker>),
    Ended(Result<Reply, WaitEnd>),
}

// A slot number consists of the runtime (8 bits), the generation (24 bits) and the index of the entry (32 bits).
const RUNTIME_SHIFT: u32 = 56;
const GENERATION_SHIFT: u32 = 32;
const GENERATION_MASK: u32 = 0x00ff_ffff;

fn slot(runtime: u8, generation: u32, index: u32) -> Slot {
    Slot(u64::from(runtime) << RUNTIME_SHIFT | u64::from(generation) << GENERATION_SHIFT | u64::from(index))
}

/// Returns the index of the runtime that a slot belongs to.
pub fn runtime_of(slot: Slot) -> usize {
    (slot.0 >> RUNTIME_SHIFT) as usize
}

fn generation_and_index(slot: Slot) -> (u32, usize) {
    let generation = (slot.0 >> GENERATION_SHIFT) as u32 & GENERATION_MASK;
    let index = slot.0 as u32 as usize;
    (generation, index)
}

impl ReplyQueue {
    /// Creates the queue of the runtime with this index.
    pub fn new(runtime: u8) -> Self {
        Self { runtime, waiters: Mutex::default(), replies: Mutex::default(), notify: Notify::new() }
    }

    /// Takes a slot for a request. Dropping the [`Wait`] frees it.
    pub fn wait(&self) -> Wait<'_> {
        self.wait_since(Instant::now())
    }

    /// Reserves a slot for the reply to a request whose timeout counts from `since`. Once the queue has stopped, the
    /// returned wait fails at once.
    fn wait_since(&self, since: Instant) -> Wait<'_> {
        let mut waiters = self.waiters.lock();
        let stopped = waiters.stopped;
        let index = waiters.take_free(since);

        let entry = &mut waiters.entries[index as usize];
        entry.since = since;
        entry.state = match stopped {
            false => State::Waiting(None),
            true => State::Ended(Err(WaitEnd::Failed(Error::Stopped))),
        };
        Wait { queue: self, slot: slot(self.runtime, entry.generation, index), taken: false }
    }

    /// Queues replies, and notifies the runtime if the queue was empty. Called by the core thread.
    pub fn push(&self, new: &mut Vec<(Slot, Result<Reply, Error>)>) {
        let mut replies = self.replies.lock();
        let was_empty = replies.is_empty();
        if was_empty {
            std::mem::swap(&mut *replies, new);
        } else {
            replies.append(new);
        }
        drop(replies);

        if was_empty {
            self.notify.notify_one();
        }
    }

    /// Ends the requests in these slots with the same result.
    pub fn end_all(&self, slots: &[Slot], result: &Result<Reply, WaitEnd>) {
        let mut waiters = self.waiters.lock();
        for slot in slots {
            waiters.end(*slot, result.clone());
        }
    }

    /// Delivers queued replies; never returns. Run it as a task on the queue's runtime.
    pub async fn deliver(self: Arc<Self>) {
        let mut replies = Vec::new();
        loop {
            self.notify.notified().await;
            std::mem::swap(&mut *self.replies.lock(), &mut replies);

            let mut waiters = self.waiters.lock();
            for (slot, result) in replies.drain(..) {
                waiters.end(slot, result.map_err(WaitEnd::Failed));
            }
        }
    }

    /// Ends requests older than `timeout`; never returns. Run it as a task on the queue's runtime.
    pub async fn expire(self: Arc<Self>, timeout: Duration) {
        let mut ticker = tokio::time::interval(EXPIRY_PERIOD);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticker.tick().await;
            self.expire_older(Instant::now(), timeout);
        }
    }

    fn expire_older(&self, now: Instant, timeout: Duration) {
        let mut waiters = self.waiters.lock();
        for entry in &mut waiters.entries {
            if now.duration_since(entry.since) >= timeout {
                entry.end(Err(WaitEnd::Expired));
            }
        }
    }

    /// Ends the pending requests with [`Error::Timeout`], because they may still take effect.
    pub fn abandon_pending(&self) {
        for entry in &mut self.waiters.lock().entries {
            entry.end(Err(WaitEnd::Failed(Error::Timeout)));
        }
    }

    /// Ends all pending and all future requests with [`Error::Stopped`].
    pub fn stop(&self) {
        let mut waiters = self.waiters.lock();
        waiters.stopped = true;
        for entry in &mut waiters.entries {
            entry.end(Err(WaitEnd::Failed(Error::Stopped)));
        }
    }
}

impl Waiters {
    /// Returns the index of a free entry. Adds an entry if none is free.
    fn take_free(&mut self, since: Instant) -> u32 {
        if let Some(index) = self.free.pop() {
            return index;
        }
        self.entries.push(Entry { generation: 0, since, state: State::Free });
        u32::try_from(self.entries.len() - 1).expect("requests of one process are fewer than 2^32")
    }

    /// Ends the request in `slot`. Ignores a late result, whose slot has a newer generation by now.
    fn end(&mut self, slot: Slot, result: Result<Reply, WaitEnd>) {
        let (generation, index) = generation_and_index(slot);
        if let Some(entry) = self.entries.get_mut(index)
            && entry.generation == generation
        {
            entry.end(result);
        }
    }

    /// Frees an entry. Its new generation keeps a late reply from reaching the next request.
    fn release(&mut self, index: usize) {
        let entry = &mut self.entries[index];
        entry.state = State::Free;
        entry.generation = (entry.generation + 1) & GENERATION_MASK;
        self.free.push(index as u32);
    }
}

impl Entry {
    /// Ends the request, unless it has ended or the slot is free.
    fn end(&mut self, result: Result<Reply, WaitEnd>) {
        let State::Waiting(waker) = &mut self.state else { return };
        let waker = waker.take();

        self.state = State::Ended(result);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A pending request: a future that returns the core's reply. Dropping it frees the slot.
pub struct Wait<'a> {
    queue: &'a ReplyQueue,
    slot: Slot,
    /// Whether `poll` has returned the result, and so has freed the slot.
    taken: bool,
}

impl Wait<'_> {
    /// Returns the slot number to send to the core.
    pub fn slot(&self) -> Slot {
        self.slot
    }
}

impl Future for Wait<'_> {
    type Output = Result<Reply, WaitEnd>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (_, index) = generation_and_index(self.slot);
        let mut waiters = self.queue.waiters.lock();
        match &mut waiters.entries[index].state {
            State::Waiting(Some(waker)) => waker.clone_from(cx.waker()),
            State::Waiting(waker @ None) => *waker = Some(cx.waker().clone()),
            state => {
                let State::Ended(result) = std::mem::replace(state, State::Free) else {
                    unreachable!("a wait is not polled after its end");
                };
                waiters.release(index);
                drop(waiters);
                self.taken = true;
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if !self.taken {
            let (_, index) = generation_and_index(self.slot);
            self.queue.waiters.lock().release(index);
        }
    }
}

/// Sends a request to the core and waits for the reply. `wake` must cause a call of [`Inbox::wake`]. The request
/// timeout counts from `since`.
///
/// # Errors
/// The core's own error; `TooManyRequests` if the inbox is full; `Stopped`; [`WaitEnd::Expired`].
pub async fn submit(
    reply_queue: &ReplyQueue,
    inbox: &Inbox,
    since: Instant,
    wake: impl FnOnce(),
    input: impl FnOnce(Slot) -> Input,
) -> Result<Reply, WaitEnd> {
    let wait = reply_queue.wait_since(since);
    match inbox.request(input(wait.slot())) {
        Ok(()) => {
            wake();
            wait.await
        }
        Err(Refused::Full) => {
            limited(Limit::PendingRequests);
            Err(WaitEnd::Failed(Error::TooManyRequests))
        }
        Err(Refused::Closed) => Err(WaitEnd::Failed(Error::Stopped)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(revision: i64) -> Result<Reply, Error> {
        Ok(Reply::Done { revision })
    }

    async fn with_delivery<T>(queue: &Arc<ReplyQueue>, story: impl Future<Output = T>) -> T {
        tokio::select! {
            value = story => value,
            () = Arc::clone(queue).deliver() => unreachable!("delivers for ever"),
        }
    }

    #[tokio::test]
    async fn replies_reach_their_requests_in_any_order() {
        let queue = Arc::new(ReplyQueue::new(3));
        let one = queue.wait();
        let two = queue.wait();
        assert_eq!(runtime_of(one.slot()), 3);
        queue.push(&mut vec![(two.slot(), done(2)), (one.slot(), Err(Error::NoSpace))]);
        with_delivery(&queue, async {
            assert_eq!(one.await, Err(WaitEnd::Failed(Error::NoSpace)));
            assert_eq!(two.await, Ok(Reply::Done { revision: 2 }));
        })
        .await;
    }

    #[tokio::test]
    async fn a_late_reply_does_not_reach_the_next_request_in_the_slot() {
        let queue = Arc::new(ReplyQueue::new(0));
        let gone = queue.wait().slot();
        let next = queue.wait();
        assert_eq!(gone.0 as u32, next.slot().0 as u32);
        queue.push(&mut vec![(gone, done(1)), (next.slot(), done(2))]);
        with_delivery(&queue, async { assert_eq!(next.await, Ok(Reply::Done { revision: 2 })) }).await;
    }

    #[tokio::test]
    async fn an_old_request_times_out() {
        let queue = ReplyQueue::new(0);
        let since = Instant::now();
        let wait = queue.wait_since(since);
        queue.expire_older(since + Duration::from_secs(7), Duration::from_secs(7));
        assert_eq!(wait.await, Err(WaitEnd::Expired));
    }

    #[tokio::test]
    async fn a_stop_ends_pending_and_new_requests() {
        let queue = ReplyQueue::new(0);
        let before = queue.wait();
        queue.stop();
        assert_eq!(before.await, Err(WaitEnd::Failed(Error::Stopped)));
        assert_eq!(queue.wait().await, Err(WaitEnd::Failed(Error::Stopped)));
    }
}
