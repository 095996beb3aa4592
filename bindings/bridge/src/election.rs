//! Leader election.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client as sdk;
use futures_util::TryFutureExt as _;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, ffi_future};
use crate::health::EventLoop;
use crate::held::{Held, NO_CALLER, Queue, Resource};
use crate::session::Session;
use crate::stream::{Cell, Source, stream};

#[derive(Debug)]
pub(crate) struct Leaders(sdk::Observer);

impl Source for Leaders {
    type Item = sdk::LeaderEvent;
    // Polling may start a request to the store, so the future must not be polled once and then dropped: that would
    // cancel the request.
    const QUICK: bool = false;

    async fn pull(&mut self) -> Option<Result<sdk::LeaderEvent>> {
        Some(self.0.next().await.map_err(Into::into))
    }
}

stream! {
    /// Follows the leader of an election. The first event reports the current leader, or that there is none.
    LeaderStream(Leaders) -> sdk::LeaderEvent
}

impl LeaderStream {
    fn new(observer: sdk::Observer) -> Self {
        Self(Cell::new(Leaders(observer)))
    }
}

impl Client {
    /// Returns the leader of the election with this name, or `None`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn leader(&self, name: String) -> Result<Option<sdk::Leader>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.leader(&name).await?) }).await
    }

    /// Follows the leader of the election with this name, without being a candidate.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn observe(&self, name: String) -> Result<LeaderStream, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(LeaderStream::new(client.observe(&name).await?)) }).await
    }
}

#[derive(Debug)]
struct Inner {
    election: sdk::Election,
    queue: Queue,
}

/// A named election.
#[derive(Clone, Debug)]
pub struct Election(Arc<OwnedByProcess<Inner>>);

impl Session {
    /// Returns the election with this name.
    pub fn election(&self, name: String) -> Result<Election, BridgeError> {
        let election = self.sdk()?.election(&name);
        let queue = self.queue(name)?;
        Ok(Election(Arc::new(OwnedByProcess::new(Inner { election, queue }))))
    }
}

impl Election {
    /// Campaigns with this value, and waits until this process is the leader. After `timeout`, the candidacy is
    /// withdrawn, and the error is `DEADLINE_EXCEEDED`. With `None`, the call waits for as long as the session lasts.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidacy. If the campaign had just been won, the client resigns.
    pub async fn campaign(
        &self,
        value: Bytes,
        timeout: Option<Duration>,
        event_loop: Option<EventLoop>,
    ) -> Result<Held, BridgeError> {
        let Inner { election, queue } = self.0.get()?;
        let campaign = election.campaign(value).map_ok(|won| Resource::leadership(won, event_loop));
        ffi_future(queue.acquire(NO_CALLER, timeout, "election not won", campaign)).await
    }

    /// Returns the current leader, or `None`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn leader(&self) -> Result<Option<sdk::Leader>, BridgeError> {
        let Inner { election, .. } = self.0.get()?;
        ffi_future(async { Ok(election.leader().await?) }).await
    }

    /// Follows the leader of this election.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn observe(&self) -> Result<LeaderStream, BridgeError> {
        let Inner { election, .. } = self.0.get()?;
        ffi_future(async { Ok(LeaderStream::new(election.observe().await?)) }).await
    }
}
