//! Semaphores and read-write locks: the wait queue of the mutex, with the rule in [`admission`](super::admission).

use super::acquire::AcquireOptions;
use super::mutex::Guard;
use crate::client::Client;
use crate::error::{Error, Result};

/// The holders with which a waiter shares a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum LockMode {
    /// None.
    #[default]
    Exclusive,
    /// All other readers.
    Read,
    /// None. The readers of Go's `RWMutex` recognize only this kind of exclusive key.
    Write,
    /// Any, up to a limit.
    Semaphore {
        /// Most holders at a time.
        limit: u32,
    },
}

impl LockMode {
    /// Returns the folder of this mode's keys in the queue `name`.
    pub(super) fn folder(self, name: &str) -> Result<String> {
        Ok(match self {
            Self::Exclusive => name.to_owned(),
            Self::Read => format!("{name}/read"),
            Self::Write => format!("{name}/write"),
            Self::Semaphore { limit: 0 } => return Err(Error::invalid("limit must be at least 1 limit=0")),
            Self::Semaphore { limit } => format!("{name}/limit-{limit}"),
        })
    }

    /// Returns the most holders at a time that this mode tolerates.
    pub fn limit(self) -> u32 {
        match self {
            Self::Exclusive | Self::Write => 1,
            Self::Read => u32::MAX,
            Self::Semaphore { limit } => limit,
        }
    }

    /// Returns whether a task that holds a lock in this mode must not wait for it in the mode `next` (M-11). A task may
    /// collect permits for other tasks.
    pub fn deadlocks(self, next: Self) -> bool {
        [self, next].iter().any(|mode| matches!(mode, Self::Exclusive | Self::Write))
    }
}

impl Client {
    /// Waits for one of `limit` permits, in request order. If clients state different limits, none is exceeded.
    ///
    /// # Errors
    /// As for [`Client::lock`]; [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if `limit` is 0.
    ///
    /// # Cancel safety
    /// As for [`Client::lock`].
    pub async fn semaphore(&self, name: &str, limit: u32) -> Result<Guard> {
        self.semaphore_with(name, limit, AcquireOptions::default()).await
    }

    /// As [`Client::semaphore`], with options.
    pub async fn semaphore_with(&self, name: &str, limit: u32, options: AcquireOptions) -> Result<Guard> {
        self.lock_as(name, LockMode::Semaphore { limit }, options).await
    }

    /// Waits until all earlier writers have left. Readers share the lock. Otherwise as [`Client::lock`].
    pub async fn read_lock(&self, name: &str) -> Result<Guard> {
        self.read_lock_with(name, AcquireOptions::default()).await
    }

    /// As [`Client::read_lock`], with options.
    pub async fn read_lock_with(&self, name: &str, options: AcquireOptions) -> Result<Guard> {
        self.lock_as(name, LockMode::Read, options).await
    }

    /// Waits until all earlier readers and writers have left, also those of this task. Otherwise as [`Client::lock`].
    pub async fn write_lock(&self, name: &str) -> Result<Guard> {
        self.write_lock_with(name, AcquireOptions::default()).await
    }

    /// As [`Client::write_lock`], with options.
    pub async fn write_lock_with(&self, name: &str, options: AcquireOptions) -> Result<Guard> {
        self.lock_as(name, LockMode::Write, options).await
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::admission::{admits, limit_of};
    use super::LockMode::{Exclusive, Read, Semaphore, Write};

    proptest! {
        #[test]
        fn se_2_the_holders_are_the_longest_head_of_the_queue_that_exceeds_no_limit(
            queue in prop::collection::vec(
                prop_oneof![Just(Exclusive), Just(Write), Just(Read), (1..6u32).prop_map(|limit| Semaphore { limit })],
                1..10,
            )
        ) {
            let keys = queue.iter().map(|mode| mode.folder("q").unwrap() + "/7f");
            let limits: Vec<_> = keys.map(|key| limit_of(&key.as_bytes()[2..])).collect();
            for at in 0..queue.len() {
                let all_tolerate = queue[..=at].iter().all(|mode| mode.limit() as usize > at);
                prop_assert_eq!(admits(limits[at], limits[..at].iter().copied()), all_tolerate);
            }
        }
    }
}
