//! Copies of the store on disk, one for each running `Maintenance.Snapshot` call.
//!
//! Each copy takes disk space and a file descriptor until its client has read it. Their number is limited to
//! [`limits::SNAPSHOT_COPIES_MAX`]; further calls wait. If a client stops reading while another call is waiting, its
//! copy is closed.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use folkmoot_core::limits;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::limit::{Limit, limited};

/// Interval at which a waiting call looks for an idle copy to close.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The copies of one member.
pub struct Copies {
    permits: Arc<Semaphore>,
    open: Mutex<Vec<Weak<StoreCopy>>>,
    idle_max: Duration,
    check_interval: Duration,
}

/// A finished copy that a client reads.
pub struct StoreCopy {
    content: Mutex<Option<Content>>,
}

struct Content {
    file: File,
    read_at: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Default for Copies {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(limits::SNAPSHOT_COPIES_MAX)),
            open: Mutex::default(),
            idle_max: limits::SNAPSHOT_IDLE_MAX,
            check_interval: CHECK_INTERVAL,
        }
    }
}

impl Copies {
    /// Waits for a permit. Meanwhile it closes copies that their clients have stopped reading.
    pub async fn permit(&self) -> OwnedSemaphorePermit {
        if self.permits.available_permits() == 0 {
            limited(Limit::StoreCopies);
        }

        let free = Arc::clone(&self.permits).acquire_owned();
        tokio::pin!(free);
        loop {
            if let Ok(permit) = tokio::time::timeout(self.check_interval, &mut free).await {
                return permit.expect("the semaphore is never closed");
            }
            self.close_idle(Instant::now());
        }
    }

    /// Registers a finished copy for reading.
    pub fn finished(&self, file: File, permit: OwnedSemaphorePermit) -> Arc<StoreCopy> {
        let content = Content { file, read_at: Instant::now(), _permit: permit };
        let copy = Arc::new(StoreCopy { content: Mutex::new(Some(content)) });

        let mut open = self.open.lock();
        open.retain(|copy| copy.strong_count() > 0);
        open.push(Arc::downgrade(&copy));
        copy
    }

    /// Closes the copies that have not been read for `idle_max`, which frees their permits.
    fn close_idle(&self, now: Instant) {
        let open: Vec<_> = self.open.lock().iter().filter_map(Weak::upgrade).collect();
        for copy in open {
            // If the lock is held, a client is reading the copy, so it is not idle.
            let Some(mut content) = copy.content.try_lock() else { continue };
            if content.as_ref().is_some_and(|content| now.duration_since(content.read_at) >= self.idle_max) {
                *content = None;
            }
        }
    }
}

impl StoreCopy {
    /// Reads a part of the copy. Returns `None` if the copy was closed because its client had stopped reading.
    pub fn read(&self, offset: u64, length: usize) -> Option<std::io::Result<Vec<u8>>> {
        let mut content = self.content.lock();
        let content = content.as_mut()?;
        content.read_at = Instant::now();

        let mut bytes = vec![0; length];
        Some(content.file.read_exact_at(&mut bytes, offset).map(|()| bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn file() -> File {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(b"rows").expect("room");
        file
    }

    #[tokio::test]
    async fn an_unread_copy_makes_room_for_a_waiting_call() {
        let permits = Arc::new(Semaphore::new(1));
        let idle_max = Duration::from_secs(30);
        let check_interval = Duration::from_millis(1);
        let mut copies = Copies { permits, open: Mutex::default(), idle_max, check_interval };
        let copy = copies.finished(file(), copies.permit().await);
        assert_eq!(copy.read(1, 2).expect("is open").expect("reads"), b"ow");
        copies.close_idle(Instant::now());
        assert_eq!(copy.read(0, 4).expect("was read a moment ago").expect("reads"), b"rows");
        copies.idle_max = Duration::ZERO;
        let permit = copies.permit().await;
        assert!(copy.read(0, 4).is_none(), "the idle copy was closed");
        drop(copies.finished(file(), permit));
        drop(copies.permit().await);
    }
}
