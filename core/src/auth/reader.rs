//! The current [`Auth`], published to other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::{Auth, Call, Caller};
use crate::error::Error;

/// Handle for the current users, roles and permissions. Clones are cheap and see the same state.
///
/// A permission change is published before the writes of any later log entry become readable. If a read calls
/// [`Self::check`] both before and after it runs, it therefore never returns data written after its permission was
/// revoked.
#[derive(Clone, Debug)]
pub struct AuthReader {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    current: ArcSwap<Auth>,
    /// Auth revision times two, plus one if authentication is enabled.
    version: AtomicU64,
}

fn version_of(auth: &Auth) -> u64 {
    auth.revision() << 1 | u64::from(auth.is_enabled())
}

impl AuthReader {
    /// Creates a handle that publishes `auth`.
    pub fn new(auth: Arc<Auth>) -> Self {
        let version = AtomicU64::new(version_of(&auth));
        Self { shared: Arc::new(Shared { current: ArcSwap::new(auth), version }) }
    }

    /// Replaces the published state.
    pub(crate) fn publish(&self, auth: Arc<Auth>) {
        let version = version_of(&auth);
        self.shared.current.store(auth);
        self.shared.version.store(version, Ordering::Release);
    }

    /// Returns the current state.
    pub fn load(&self) -> Arc<Auth> {
        self.shared.current.load_full()
    }

    /// Checks whether a caller may make a call now. Costs one atomic load while authentication is disabled.
    ///
    /// # Errors
    /// As [`Auth::check`].
    pub fn check(&self, caller: &Caller, call: &Call<'_>) -> Result<(), Error> {
        if self.is_enabled() { self.shared.current.load().check(caller, call) } else { Ok(()) }
    }

    /// Returns whether permissions are checked. Costs one atomic load.
    pub fn is_enabled(&self) -> bool {
        self.version() & 1 == 1
    }

    /// Returns a nonzero number that changes whenever users, roles or permissions change. Costs one atomic load.
    pub fn version(&self) -> u64 {
        self.shared.version.load(Ordering::Acquire)
    }

    /// Returns the auth revision. Costs one atomic load.
    pub fn revision(&self) -> u64 {
        self.version() >> 1
    }
}
