//! Lets one piece of work run while no other does, so that a crash of the process points to it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, watch};

/// Longest wait for earlier work. What has run this long is an unlikely culprit, and may hang.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// Admits the work of all consumers of a client.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// Is held by isolated work. Other work only passes through.
    entrance: Arc<Mutex<()>>,
    /// Has a receiver for each piece of work that isn't isolated.
    running: watch::Sender<()>,
}

/// The admission of one piece of work, until it's dropped.
#[derive(Debug)]
pub(crate) enum Permit {
    Shared { _running: watch::Receiver<()> },
    Exclusive { _entrance: OwnedMutexGuard<()> },
}

impl Isolation {
    /// Waits until no isolated work runs. With `is_isolated`, later work then waits for the permit to be dropped.
    pub async fn admit(&self, is_isolated: bool) -> Permit {
        let entrance = self.entrance.clone().lock_owned().await;
        if is_isolated {
            Permit::Exclusive { _entrance: entrance }
        } else {
            Permit::Shared { _running: self.running.subscribe() }
        }
    }

    /// Waits for the work that was admitted before an exclusive permit.
    pub async fn drain(&self) {
        let _ = tokio::time::timeout(DRAIN_MAX, self.running.closed()).await;
    }
}
