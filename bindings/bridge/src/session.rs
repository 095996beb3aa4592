//! Sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use folkmoot_client as sdk;
use folkmoot_client::session::StateWatch;
use folkmoot_client::unstable::SessionOptions;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, ffi_call, ffi_future};
use crate::held::{Holders, Queue};
use crate::stream::{Cell, Source, stream};

#[derive(Debug)]
pub(crate) struct States(StateWatch);

impl Source for States {
    type Item = sdk::SessionState;
    const QUICK: bool = true;

    async fn pull(&mut self) -> Option<Result<sdk::SessionState>> {
        Some(Ok(self.0.next().await?))
    }
}

stream! {
    /// Follows the state of a session. The first item is the current state, the last one is the final state.
    StateStream(States) -> sdk::SessionState
}

#[derive(Debug)]
struct State {
    session: sdk::Session,
    holders: Arc<Holders>,
    /// Whether the caller has read the id of the lease, and so may have attached keys to it.
    is_lease_used: AtomicBool,
}

impl Drop for State {
    fn drop(&mut self) {
        // A caller that has read the id of the lease may have attached keys to it. The garbage collector must not
        // delete those, so the session stays open.
        if *self.is_lease_used.get_mut() && self.session.check().is_ok() {
            let session = self.session.clone();
            let lease = format!("{:x}", session.lease());
            tracing::warn!(
                lease,
                "session was garbage-collected while open, and stays open until its client closes"
            );
            // The task keeps a clone, because dropping the last one would revoke the lease.
            tokio::spawn(async move { session.lost().await });
        }
    }
}

/// A lease that is renewed in the background. It is revoked when the last clone is dropped, unless a lock or
/// candidacy uses it, or [`Session::lease`] was called (M-10).
#[derive(Clone, Debug)]
pub struct Session(Arc<OwnedByProcess<State>>);

impl Client {
    /// Opens a session.
    ///
    /// # Cancel safety
    /// If the future is dropped, a lease may remain until it expires.
    pub async fn session(&self, options: SessionOptions) -> Result<Session, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            let session = client.session().options(options).open().await?;
            let state = State { session, holders: Arc::default(), is_lease_used: AtomicBool::new(false) };
            Ok(Session(Arc::new(OwnedByProcess::new(state))))
        })
        .await
    }
}

impl Session {
    pub(crate) fn sdk(&self) -> Result<&sdk::Session> {
        Ok(&self.0.get()?.session)
    }

    pub(crate) fn queue(&self, name: String) -> Result<Queue> {
        let State { session, holders, .. } = self.0.get()?;
        Ok(Queue { session: session.clone(), name, holders: holders.clone() })
    }

    /// Returns the id of the lease.
    pub fn lease(&self) -> Result<i64, BridgeError> {
        self.0.get()?.is_lease_used.store(true, Ordering::Relaxed);
        Ok(self.sdk()?.lease())
    }

    /// Returns how long the session survives after losing contact with the store.
    pub fn ttl(&self) -> Result<Duration, BridgeError> {
        Ok(self.sdk()?.ttl())
    }

    /// Returns the last known state, which may be outdated. Call [`Session::check`] before relying on the session.
    pub fn state(&self) -> Result<sdk::SessionState, BridgeError> {
        Ok(self.sdk()?.state())
    }

    /// Returns an error if the session is over. Sends no request.
    pub fn check(&self) -> Result<(), BridgeError> {
        let session = self.sdk()?;
        ffi_call(|| Ok(session.check()?))
    }

    /// Returns how much longer the session stays valid if no further keepalive is acknowledged.
    pub fn remaining(&self) -> Result<Duration, BridgeError> {
        Ok(self.sdk()?.remaining())
    }

    /// Follows the state of the session.
    pub fn watch_state(&self) -> Result<StateStream, BridgeError> {
        let states = States(self.sdk()?.watch_state());
        Ok(StateStream(Cell::new(states)))
    }

    /// Waits until the session is over, and returns the reason.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn lost(&self) -> Result<BridgeError, BridgeError> {
        let session = self.sdk()?;
        ffi_future(async { Ok(session.lost().await.into()) }).await
    }

    /// Stops renewing the lease without revoking it. Its keys remain until the TTL expires.
    pub fn detach(&self) -> Result<(), BridgeError> {
        let session = self.sdk()?;
        ffi_call(|| {
            session.clone().detach();
            Ok(())
        })
    }

    /// Ends the session and revokes its lease, which releases all its locks and leaderships. Waits for the store
    /// for up to 5 s; after that, the lease expires by itself.
    ///
    /// # Cancel safety
    /// If the future is dropped, the session is over in this process, but the lease may remain until it expires.
    pub async fn end(&self) -> Result<(), BridgeError> {
        let session = self.sdk()?;
        ffi_future(async { Ok(session.clone().close().await?) }).await
    }
}
