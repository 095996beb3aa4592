//! A copy of a prefix in memory, which a background task keeps current.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::acquire::in_time;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::{KeyValue, Keys};
use crate::pages::is_too_large;
use crate::runtime;
use crate::view::{PrefixView, REREAD_PAUSE, ViewEvent};

/// The content of a [`View`] at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ViewSnapshot {
    /// A revision at which the store had exactly these keys.
    pub revision: i64,
    /// Whether the store is unreachable, so that there may be newer changes.
    pub stale: bool,
    /// The keys, in ascending order.
    pub kvs: Vec<KeyValue>,
}

#[derive(Debug, Default)]
struct State {
    revision: i64,
    stale: bool,
    kvs: BTreeMap<Bytes, KeyValue>,
    end: Option<Error>,
}

/// All keys with a prefix, readable without a request. Dropping it ends its watch.
///
/// Its methods fail after it or its client was closed.
#[derive(Debug)]
pub struct View {
    pid: u32,
    state: watch::Sender<State>,
}

impl Client {
    /// Reads all keys with `prefix`, and keeps them current, also through outages and compactions.
    ///
    /// # Errors
    /// [`ResourceExhausted`](crate::ErrorKind::ResourceExhausted) if the keys exceed 64 MiB, or
    /// `FOLKMOOT_MAX_VIEW_BYTES`. If they do so later, the view is stale until they fit again.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn view(&self, prefix: impl AsRef<[u8]>) -> Result<View> {
        let source = PrefixView::of_keys(self, Keys::prefix(prefix)).await?;
        let kvs = source.values().map(|kv| (kv.key.clone(), kv.clone())).collect();
        let state = watch::Sender::new(State { revision: source.revision(), kvs, ..State::default() });
        self.connections()?.handle.spawn(follow(source, state.clone()));
        Ok(View { pid: runtime::pid(), state })
    }
}

/// Copies the changes of `source` to `state`, until the view is closed or has failed.
async fn follow(mut source: PrefixView, state: watch::Sender<State>) {
    let mut changes = state.subscribe();
    loop {
        let event = tokio::select! {
            biased;
            _ = changes.wait_for(|state| state.end.is_some()) => return,
            event = source.next() => event,
        };
        if let Err(error) = &event
            && is_too_large(error)
        {
            let became_stale = state.send_if_modified(|state| !std::mem::replace(&mut state.stale, true));
            if became_stale {
                tracing::warn!(error = error.as_field(), "view is stale until its keys fit again");
            }
            source.set_stale();
            tokio::time::sleep(REREAD_PAUSE).await;
            continue;
        }

        state.send_modify(|state| {
            state.revision = source.revision();
            match event {
                Ok(ViewEvent::Change(change)) => {
                    for kv in change.gone {
                        state.kvs.remove(&kv.key);
                    }
                    state.kvs.extend(change.put.into_iter().map(|kv| (kv.key.clone(), kv)));
                }
                // A change with the differences follows.
                Ok(ViewEvent::Reset) => {}
                Ok(event) => state.stale = event == ViewEvent::Stale,
                Err(error) => state.end = Some(error),
            }
        });
    }
}

impl View {
    /// Borrows the state. Fails after the view has ended, and in a forked child.
    fn read(&self) -> Result<watch::Ref<'_, State>> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }

        let state = self.state.borrow();
        match &state.end {
            Some(error) => Err(error.clone()),
            None => Ok(state),
        }
    }

    /// Returns a key, given with its prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        Ok(self.read()?.kvs.get(key.as_ref()).cloned())
    }

    /// Returns all keys.
    pub fn snapshot(&self) -> Result<ViewSnapshot> {
        let state = self.read()?;
        Ok(ViewSnapshot {
            revision: state.revision,
            stale: state.stale,
            kvs: state.kvs.values().cloned().collect(),
        })
    }

    /// Waits until the view has reached `revision`, or has gone back with a restored store.
    ///
    /// Only changes below the prefix advance a view. Pass the revision of such a write to read it, or that of a snapshot
    /// plus 1 to wait for the next change.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait_for(&self, revision: i64) -> Result<()> {
        // A revision above this range has reached the goal. One below it shows a restored store.
        let too_old = self.read()?.revision..revision;
        let is_over = |state: &State| state.end.is_some() || !too_old.contains(&state.revision);

        let mut changes = self.state.subscribe();
        // The result borrows the state. `read` then reports whether the view has ended.
        drop(changes.wait_for(is_over).await);
        self.read().map(drop)
    }

    /// As [`View::wait_for`], but fails with [`DeadlineExceeded`](crate::ErrorKind::DeadlineExceeded) after `timeout`.
    pub async fn wait_for_within(&self, revision: i64, timeout: Duration) -> Result<()> {
        let wait = in_time(Some(timeout), "revision not reached", self.wait_for(revision));
        runtime::within(&runtime::private()?, wait).await
    }

    /// Ends the watch, and frees the keys.
    pub fn close(&self) {
        if self.pid == runtime::pid() {
            self.state.send_replace(State { end: Some(Error::closed("the view")), ..State::default() });
        }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.close();
    }
}
