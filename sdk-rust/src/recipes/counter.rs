//! Counters. All waiting increments of one client and key share a read and a transaction (T-4, T-5).
//!
//! A task for each key does the requests, so a caller that hangs or is cancelled holds up no other. Each round begins with
//! a read, even if the value is known. A client that only wrote would always be ahead of those in other processes.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::stm::conflict_backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Put, Txn};
use crate::trace::{self, TraceParent};

/// A client's key prefix, and a key below it.
type Subject = (Bytes, Bytes);

/// The channel to the task of each key that has waiting increments. It holds one call for each caller.
#[derive(Debug, Default)]
struct Counters(Mutex<HashMap<Subject, mpsc::UnboundedSender<Call>>>);

#[derive(Debug)]
struct Call {
    by: i64,
    parent: Option<TraceParent>,
    reply: oneshot::Sender<Result<i64>>,
}

impl Call {
    fn answer(self, result: Result<i64>) {
        let _ = self.reply.send(result);
    }

    /// Returns the sum of this call and a stored value, which is `None` if it is no number.
    fn add_to(&self, number: Option<i64>, key: &[u8]) -> Result<i64> {
        let refuse = |why| {
            let text = format!("{why} key=\"{}\" by={}", key.escape_ascii(), self.by);
            Error::new(ErrorKind::FailedPrecondition, text)
        };
        let number = number.ok_or_else(|| refuse("value is no decimal 64-bit integer"))?;
        number.checked_add(self.by).ok_or_else(|| refuse("counter would overflow"))
    }
}

impl Client {
    /// Adds `by` to the decimal number in `key`, and returns the sum. A missing key counts as 0. Adding 0 only reads.
    ///
    /// Concurrent calls for one key share a transaction, and each returns its own sum.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if the value or the sum is no 64-bit integer;
    /// [`Ambiguous`](ErrorKind::Ambiguous) if the outcome of the commit stays unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        let (reply, replied) = oneshot::channel();
        self.submit_increment(key.as_ref(), Call { by, parent: TraceParent::current(), reply })?;
        replied.await.unwrap_or_else(|_| {
            Err(Error::internal("increment ended without a result").with_maybe_applied(true))
        })
    }

    /// Passes a call to the task of its key, or starts one.
    fn submit_increment(&self, key: &[u8], call: Call) -> Result<()> {
        let connections = self.connections()?;
        let subject = (self.keys().key(b""), Bytes::copy_from_slice(key));
        let counters = connections.shared::<Counters>();

        let mut tasks = counters.0.lock();
        let unsent = match tasks.get(&subject) {
            Some(task) => task.send(call).err().map(|unsent| unsent.0),
            None => Some(call),
        };
        let Some(call) = unsent else { return Ok(()) };

        let (task, arrivals) = mpsc::unbounded_channel();
        tasks.insert(subject.clone(), task);
        drop(tasks);
        let counter = Counter { client: self.clone(), subject, counters, arrivals, waiting: vec![call] };
        connections.handle.spawn(counter.run());
        Ok(())
    }
}

/// The task of one key, which ends when no call waits.
struct Counter {
    client: Client,
    subject: Subject,
    counters: Arc<Counters>,
    arrivals: mpsc::UnboundedReceiver<Call>,
    /// The calls that have no result yet, in order of arrival.
    waiting: Vec<Call>,
}

impl Counter {
    async fn run(mut self) {
        let mut backoff = conflict_backoff();
        while self.has_work() {
            let parent = self.waiting.iter().find_map(|call| call.parent);
            let has_conflict = trace::with_parent(parent, self.round()).await;
            if has_conflict {
                backoff.wait().await;
            } else {
                backoff = conflict_backoff();
            }
        }
    }

    /// Adds the new calls to the waiting ones, and drops those that are cancelled.
    fn collect(&mut self) {
        self.waiting.extend(std::iter::from_fn(|| self.arrivals.try_recv().ok()));
        self.waiting.retain(|call| !call.reply.is_closed());
    }

    /// Returns whether a call waits. If not, the next one starts a new task.
    fn has_work(&mut self) -> bool {
        let counters = self.counters.clone();
        let mut tasks = counters.0.lock();
        self.collect();
        if self.waiting.is_empty() {
            tasks.remove(&self.subject);
        }
        !self.waiting.is_empty()
    }

    /// Reads the counter, and adds what it can. Returns whether another client has changed the key in between.
    async fn round(&mut self) -> bool {
        let key = self.subject.1.clone();
        let stored = match self.client.get(Get::new(key.clone())).await {
            Ok(mut response) => response.kvs.pop(),
            Err(error) => {
                self.waiting.drain(..).for_each(|call| call.answer(Err(error.clone())));
                return false;
            }
        };
        let number = stored.as_ref().map_or(Some(0), parse);

        // A call that changes nothing takes effect at the read, and so doesn't share the fate of the commit.
        for call in std::mem::take(&mut self.waiting) {
            match call.add_to(number, &key) {
                Ok(_) if call.by != 0 => self.waiting.push(call),
                result => call.answer(result),
            }
        }
        let Some(mut sum) = number else { return false };

        // The commit confirms the read, so calls that have arrived since can join it. The rest need a read of their own.
        self.collect();
        let mut added = Vec::new();
        for call in std::mem::take(&mut self.waiting) {
            match sum.checked_add(call.by).filter(|_| call.by != 0) {
                Some(next) => {
                    sum = next;
                    added.push((call, sum));
                }
                None => self.waiting.push(call),
            }
        }
        if added.is_empty() {
            return false;
        }

        let is_unchanged =
            Compare::mod_revision(key.clone(), Is::Equal, stored.map_or(0, |kv| kv.mod_revision));
        let txn = Txn::new().when(is_unchanged).and_then(Put::new(&key, sum.to_string()));
        let committed = self.client.commit(txn).await.map(|response| response.succeeded);
        if matches!(committed, Ok(false)) {
            self.waiting.splice(..0, added.into_iter().map(|(call, _)| call));
            return true;
        }
        added.into_iter().for_each(|(call, sum)| call.answer(committed.clone().map(|_| sum)));
        false
    }
}

fn parse(kv: &KeyValue) -> Option<i64> {
    std::str::from_utf8(&kv.value).ok()?.parse().ok()
}
