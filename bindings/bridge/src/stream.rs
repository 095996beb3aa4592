//! Streams in which waiting for an item and taking it are separate calls, so that a cancelled call loses no item.
//!
//! A single call that does both loses an item if its caller is cancelled after the item was moved into the result. In a
//! Python test with random timeouts, a third of the items were lost that way.

use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt as _;
use tokio::sync::{Mutex, Notify};

use crate::ffi_guard::{OwnedByProcess, Result, ffi_call, ffi_future};

/// The origin of a stream's items.
pub(crate) trait Source: fmt::Debug + Send + 'static {
    type Item: fmt::Debug + Send + 'static;

    /// Whether [`Source::pull`] can be polled once and then dropped without wasting work, such as a request in flight.
    /// If so, [`Cell::take`] polls the source itself, and returns an available item without a prior call to `ready`.
    const QUICK: bool;

    /// Returns the next item, or `None` at the end. An error is the last item. The future may be dropped and the
    /// method called again; nothing is lost.
    fn pull(&mut self) -> impl Future<Output = Option<Result<Self::Item>>> + Send;
}

#[derive(Debug)]
struct State<S: Source> {
    source: Option<S>,
    /// An item that was received from the source, but not taken yet.
    slot: Option<Result<S::Item>>,
}

#[derive(Debug)]
struct Shared<S: Source> {
    state: Mutex<State<S>>,
    stopped: AtomicBool,
    stop: Notify,
}

/// A stream with separate calls to wait and to take.
#[derive(Debug)]
pub(crate) struct Cell<S: Source>(Arc<OwnedByProcess<Shared<S>>>);

impl<S: Source> Clone for Cell<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Source> State<S> {
    /// Stores the result of [`Source::pull`], and drops the source if that was the end or an error.
    fn put(&mut self, item: Option<Result<S::Item>>) {
        let ends_stream = matches!(item, None | Some(Err(_)));
        if ends_stream {
            self.source = None;
        }
        self.slot = item;
    }

    fn clear(&mut self) {
        self.source = None;
        self.slot = None;
    }

    /// Returns whether there is an item, or the stream has ended.
    fn is_settled(&self) -> bool {
        self.slot.is_some() || self.source.is_none()
    }
}

impl<S: Source> Cell<S> {
    pub fn new(source: S) -> Self {
        let state = Mutex::new(State { source: Some(source), slot: None });
        Self(Arc::new(OwnedByProcess::new(Shared {
            state,
            stopped: AtomicBool::new(false),
            stop: Notify::new(),
        })))
    }

    /// Waits until there is an item, or the stream has ended or is stopped. The item stays for [`Self::take`].
    pub async fn ready(&self) -> Result<()> {
        let shared = self.0.get()?;
        ffi_future(async {
            let mut stop = pin!(shared.stop.notified());
            // Register before the check of `stopped`: otherwise a stop in between would be missed.
            stop.as_mut().enable();
            if shared.stopped.load(Ordering::Acquire) {
                return Ok(());
            }

            let wait = async {
                let mut state = shared.state.lock().await;
                if state.is_settled() {
                    return;
                }
                if let Some(source) = &mut state.source {
                    let item = source.pull().await;
                    state.put(item);
                }
            };
            tokio::select! {
                biased;
                () = stop => shared.finish(),
                () = wait => {}
            }
            Ok(())
        })
        .await
    }

    /// Returns the next item without waiting; `None` if there is none yet, or after the end.
    pub fn take(&self) -> Result<Option<S::Item>> {
        let mut taken = None;
        self.take_while(|item| {
            taken = Some(item);
            false
        })?;
        Ok(taken)
    }

    /// Passes the items that have arrived to `wants_more`, until it returns `false`.
    pub fn take_while(&self, mut wants_more: impl FnMut(S::Item) -> bool) -> Result<()> {
        let shared = self.0.get()?;
        ffi_call(|| {
            if shared.stopped.load(Ordering::Acquire) {
                shared.finish();
                return Ok(());
            }

            // If the lock is taken, a caller of `ready` is still waiting for the source, and there is no item.
            let Ok(mut state) = shared.state.try_lock() else { return Ok(()) };
            loop {
                if S::QUICK && state.slot.is_none() {
                    let pulled = state.source.as_mut().and_then(|source| source.pull().now_or_never());
                    if let Some(item) = pulled {
                        state.put(item);
                    }
                }
                if !state.slot.take().transpose()?.is_some_and(&mut wants_more) {
                    return Ok(());
                }
            }
        })
    }

    /// Returns whether the stream was stopped, or has ended and its last item was taken.
    pub fn done(&self) -> Result<bool> {
        let shared = self.0.get()?;
        if shared.stopped.load(Ordering::Acquire) {
            return Ok(true);
        }
        Ok(shared.state.try_lock().is_ok_and(|state| state.slot.is_none() && state.source.is_none()))
    }

    /// Ends the stream, and wakes the callers of [`Self::ready`]. Does nothing in a forked child.
    pub fn stop(&self) {
        let Ok(shared) = self.0.get() else { return };
        shared.stopped.store(true, Ordering::Release);
        shared.stop.notify_waiters();

        // Dropping the source may need the runtime, and may panic.
        drop(ffi_call(|| {
            shared.finish();
            Ok(())
        }));
    }
}

impl<S: Source> Shared<S> {
    /// Drops the source and the buffered item. If a caller of `ready` holds the lock, that caller drops them instead
    /// when `stop` wakes it.
    fn finish(&self) {
        if let Ok(mut state) = self.state.try_lock() {
            state.clear();
        }
    }
}

/// Declares a public stream for a source.
macro_rules! stream {
    ($(#[$doc:meta])* $name:ident($source:ty) -> $item:ty) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name(pub(crate) $crate::stream::Cell<$source>);

        impl $name {
            /// Waits until there is an item or the stream has ended.
            ///
            /// # Cancel safety
            /// The future may be dropped and the method called again; nothing is lost.
            pub async fn ready(&self) -> Result<(), $crate::error::BridgeError> {
                self.0.ready().await
            }

            /// Returns an item, or `None` if there is none yet. An error is returned once, and ends the stream.
            pub fn take(&self) -> Result<Option<$item>, $crate::error::BridgeError> {
                self.0.take()
            }

            /// Returns whether the stream has ended.
            pub fn done(&self) -> Result<bool, $crate::error::BridgeError> {
                self.0.done()
            }

            /// Ends the stream. Drops items that were not taken, and wakes all callers that wait in `ready`.
            pub fn stop(&self) {
                self.0.stop();
            }
        }
    };
}
pub(crate) use stream;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::BridgeError;
    use std::time::Duration;
    use tokio::sync::mpsc;

    #[derive(Debug)]
    struct Numbers(mpsc::Receiver<Result<u32>>);

    impl Source for Numbers {
        type Item = u32;
        const QUICK: bool = true;
        async fn pull(&mut self) -> Option<Result<u32>> {
            self.0.recv().await
        }
    }

    fn numbers() -> (mpsc::Sender<Result<u32>>, Cell<Numbers>) {
        let (sender, receiver) = mpsc::channel(1000);
        (sender, Cell::new(Numbers(receiver)))
    }

    #[tokio::test]
    async fn no_item_is_lost_when_waits_are_cancelled_at_random() {
        let (sender, cell) = numbers();
        tokio::spawn(async move {
            for number in 0..300 {
                tokio::time::sleep(Duration::from_micros(200)).await;
                sender.send(Ok(number)).await.expect("is received");
            }
        });
        let mut got = Vec::new();
        let mut cancelled = 0;
        for round in 0_u64.. {
            match cell.take().expect("no error") {
                Some(number) => got.push(number),
                None if cell.done().expect("no fork") => break,
                None => {
                    let wait_max = Duration::from_micros(round * 7919 % 2000);
                    cancelled += u32::from(tokio::time::timeout(wait_max, cell.ready()).await.is_err());
                }
            }
        }
        assert_eq!(got, (0..300).collect::<Vec<_>>());
        assert!(cancelled > 50, "only {cancelled} waits were cancelled");
    }

    #[tokio::test]
    async fn an_error_is_delivered_once_and_ends_the_stream() {
        let (sender, cell) = numbers();
        sender.send(Ok(1)).await.expect("fits");
        sender.send(Err(BridgeError::closed("it"))).await.expect("fits");
        sender.send(Ok(2)).await.expect("fits");
        cell.ready().await.expect("is ready");
        assert_eq!(cell.take(), Ok(Some(1)));
        assert!(!cell.done().expect("no fork"));
        cell.ready().await.expect("is ready");
        assert_eq!(cell.take().expect_err("an error").code, "CLOSED");
        assert!(cell.done().expect("no fork"));
        assert_eq!(cell.take(), Ok(None));
        cell.ready().await.expect("returns at once");
    }

    #[tokio::test]
    async fn stop_wakes_all_waiters_and_drops_the_source() {
        let (sender, cell) = numbers();
        let waiting = (0..3).map(|_| {
            let cell = cell.clone();
            tokio::spawn(async move { cell.ready().await })
        });
        let waiting: Vec<_> = waiting.collect();
        tokio::task::yield_now().await;
        cell.stop();
        for waiter in waiting {
            waiter.await.expect("no panic").expect("no error");
        }
        assert_eq!(cell.take(), Ok(None));
        assert!(cell.done().expect("no fork"));
        sender.closed().await;
    }

    #[tokio::test]
    async fn the_source_is_dropped_with_the_last_clone() {
        let (sender, cell) = numbers();
        drop(cell.clone());
        assert!(!sender.is_closed());
        drop(cell);
        assert!(sender.is_closed());
    }
}
