//! Ends a client's remaining registrations when it closes.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use folkmoot_client::unstable::registry::WeakRegistration;
use futures_util::future::join_all;
use parking_lot::Mutex as Lock;

use crate::ffi_guard::{OwnedByProcess, Result, detached};

/// Longest time for which the close of a client waits for its deregistrations.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The registrations of a client. Its close ends them, because an expiry would count as a crash.
#[derive(Debug)]
pub(crate) struct Registrations(ArcSwap<OwnedByProcess<Lock<Vec<WeakRegistration>>>>);

impl Default for Registrations {
    fn default() -> Self {
        Self(ArcSwap::from_pointee(OwnedByProcess::new(Lock::default())))
    }
}

impl Registrations {
    pub(crate) fn add(&self, registration: WeakRegistration) -> Result<()> {
        // A forked child owns none of its parent's registrations.
        if self.0.load().is_forked() {
            self.0.store(Arc::new(OwnedByProcess::new(Lock::default())));
        }

        let owned = self.0.load_full();
        let mut all = owned.get()?.lock();
        all.retain(|earlier| !earlier.is_over());
        all.push(registration);
        Ok(())
    }

    /// Ends all registrations, as crashes if there is a `failure`. Blocks for up to [`CLOSE_WAIT_MAX`].
    pub(crate) fn end(&self, failure: Option<String>) {
        let owned = self.0.load_full();
        let Ok(all) = owned.get() else { return };
        let mut remaining = std::mem::take(&mut *all.lock());
        remaining.retain(|registration| !registration.is_over());
        if remaining.is_empty() {
            return;
        }

        let (done, ended) = std::sync::mpsc::channel();
        // The task runs without its future.
        drop(detached(async move {
            join_all(remaining.into_iter().map(|registration| registration.end(failure.as_deref()))).await;
            let _ = done.send(());
            Ok(())
        }));
        if ended.recv_timeout(CLOSE_WAIT_MAX).is_err() {
            tracing::warn!(
                "client closed before its instances were deregistered, they expire after their TTL"
            );
        }
    }
}
