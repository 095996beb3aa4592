//! Bounds the work that runs at once, and lets owners take turns.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Owner;
use crate::metrics::WAITING_TASKS;

/// Numbers of turns that can be held at once.
#[derive(Clone, Copy)]
pub struct Width {
    /// By one owner for one subject, such as a service.
    pub subject: usize,
    /// By one owner.
    pub owner: usize,
    pub all: usize,
}

impl Width {
    pub const ONE: Self = Self { subject: 1, owner: 1, all: 1 };
    /// One owner cannot make another wait.
    pub const TWO_OWNERS: Self = Self { subject: 1, owner: 1, all: 2 };
}

/// Three queues in a row: of the subject, of the owner, and of all. A flood waits in its own queue, so other work
/// overtakes it. The callers bound the number of waiters.
pub struct Turns {
    width: Width,
    queues: Mutex<HashMap<u64, Weak<Semaphore>>>,
}

/// Dropping it ends the turn.
pub struct Turn {
    _permits: [OwnedSemaphorePermit; 3],
}

impl Turns {
    pub fn new(width: Width) -> Self {
        Self { width, queues: Mutex::default() }
    }

    /// Waits for a turn: in the queue of the subject, then of the owner, then of all. A flood thus waits in its own
    /// queue.
    pub async fn take(&self, owner: &Owner, subject: &str) -> Turn {
        let _waiting = WAITING_TASKS.enter();
        let of_subject = self.enter((owner, subject), self.width.subject).await;
        let of_owner = self.enter(owner, self.width.owner).await;
        let of_all = self.enter((), self.width.all).await;
        Turn { _permits: [of_subject, of_owner, of_all] }
    }

    /// Runs `work` on another thread. The turn lasts until it ends, also if the future is dropped. Returns `None` if it
    /// has panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        owner: &Owner,
        subject: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = self.take(owner, subject).await;
        let (result, _turn) = tokio::task::spawn_blocking(move || (work(), turn)).await.ok()?;
        Some(result)
    }

    async fn enter(&self, key: impl Hash, width: usize) -> OwnedSemaphorePermit {
        let queue = self.queue(key, width);
        queue.acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns the semaphore for a key. It exists only while a task holds it or waits for it.
    fn queue(&self, key: impl Hash, width: usize) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        let key = queues.hasher().hash_one(key);
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }

        // Unused queues are removed only when the map would have to grow.
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::new(Semaphore::new(width));
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_owner_and_another_subject_overtake_a_flood() {
        let turns = &Turns::new(Width::ONE);
        let order = &Mutex::new(Vec::new());
        let others = [(1, "other"), (2, "flood")];
        let jobs = [(1, "flood"); 20].into_iter().chain(others).map(|(token, subject)| async move {
            let _turn = turns.take(&Owner::Token(token), subject).await;
            order.lock().push((token, subject));
            tokio::task::yield_now().await;
        });
        futures_util::future::join_all(jobs).await;
        assert!(others.iter().all(|job| order.lock()[..3].contains(job)));
    }
}
