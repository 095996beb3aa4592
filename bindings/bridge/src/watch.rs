//! Watches of keys.

use std::pin::Pin;

use folkmoot_client as sdk;
use folkmoot_client::unstable::WatchOptions;
use futures_util::StreamExt as _;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{Result, ffi_future};
use crate::stream::{Cell, Source, stream};

#[derive(Debug)]
pub(crate) struct Batches(sdk::Watcher);

impl Source for Batches {
    type Item = sdk::WatchBatch;
    const QUICK: bool = true;

    async fn pull(&mut self) -> Option<Result<sdk::WatchBatch>> {
        Some(Pin::new(&mut self.0).next().await?.map_err(Into::into))
    }
}

stream! {
    /// A running watch. It delivers each change once, in order, and grouped by revision.
    WatchStream(Batches) -> sdk::WatchBatch
}

impl WatchStream {
    /// Passes the batches that have arrived to `wants_more`, until it returns `false`. For a backlog, that is cheaper
    /// than one [`Self::take`] for each.
    pub fn take_while(&self, wants_more: impl FnMut(sdk::WatchBatch) -> bool) -> Result<(), BridgeError> {
        self.0.take_while(wants_more)
    }
}

impl Client {
    /// Starts a watch. It delivers all changes made after this call has returned.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn watch(&self, keys: sdk::Keys, options: WatchOptions) -> Result<WatchStream, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            let watch = client.watch(keys).options(options).open().await?;
            Ok(WatchStream(Cell::new(Batches(watch))))
        })
        .await
    }
}
