//! Wrappers for the FFI boundary. They let any executor poll a future, turn panics into errors, and stop a forked child
//! from using its parent's values.

use std::future::Future;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use folkmoot_client::TraceParent;
use folkmoot_client::unstable::with_parent;
use tokio::runtime::Handle;

use crate::error::BridgeError;

pub(crate) type Result<T, E = BridgeError> = std::result::Result<T, E>;

/// Returns this process's tokio runtime, without taking a lock. A forked child gets a new runtime. The two worker
/// threads also run keepalives and watches, so tasks must not block or call into the host language. Use
/// `spawn_blocking` for such work.
pub fn runtime() -> Result<Handle, BridgeError> {
    Ok(folkmoot_client::runtime()?)
}

/// A future that any executor may poll and that does not panic. The inner future is boxed to make moves cheap.
pub(crate) struct FfiFuture<F> {
    handle: Result<Handle>,
    future: Pin<Box<F>>,
}

impl<T, F: Future<Output = Result<T>>> Future for FfiFuture<F> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let this = &mut *self;
        let _entered = match &this.handle {
            Ok(handle) => handle.enter(),
            Err(error) => return Poll::Ready(Err(error.clone())),
        };

        // After a panic, the future is dropped and never polled again.
        match catch_unwind(AssertUnwindSafe(|| this.future.as_mut().poll(cx))) {
            Ok(poll) => poll,
            Err(panic) => Poll::Ready(Err(BridgeError::panicked(&*panic))),
        }
    }
}

/// Wraps a future so that any executor can poll it, and converts panics to errors.
pub(crate) fn ffi_future<T, F: Future<Output = Result<T>>>(future: F) -> FfiFuture<F> {
    FfiFuture { handle: runtime(), future: Box::pin(future) }
}

/// Starts a call at once, on a task that continues if the returned future is dropped.
///
/// Use it for calls that release something: if such a call is dropped before its first poll, it releases nothing.
pub fn detached<T: Send + 'static>(
    call: impl Future<Output = Result<T, BridgeError>> + Send + 'static,
) -> impl Future<Output = Result<T, BridgeError>> + Send {
    let call = with_parent(TraceParent::current(), ffi_future(call));
    let task = runtime().map(|runtime| runtime.spawn(call));
    let failed =
        |error| BridgeError::new(folkmoot_client::ErrorKind::Internal, format!("task failed: {error}"));
    async move { task?.await.map_err(failed)? }
}

/// Runs synchronous code, and converts panics to errors.
pub(crate) fn ffi_call<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let handle = runtime()?;
    let _entered = handle.enter();
    without_panic(work)
}

/// Like [`ffi_call`], for code that needs no runtime. Finding the runtime costs a system call.
pub(crate) fn without_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(BridgeError::panicked(&*panic)))
}

/// A value that belongs to the process that created it.
///
/// A forked child has a copy of the memory, but not the threads that serve the value, and a mutex inside the value may
/// have been locked during the fork. The child therefore neither uses nor drops the value.
#[derive(Debug)]
pub(crate) struct OwnedByProcess<T> {
    pid: u32,
    value: ManuallyDrop<T>,
}

impl<T> OwnedByProcess<T> {
    pub fn new(value: T) -> Self {
        Self { pid: std::process::id(), value: ManuallyDrop::new(value) }
    }

    /// Returns whether this process is a forked child of the one that created the value.
    pub fn is_forked(&self) -> bool {
        self.pid != std::process::id()
    }

    /// Returns the value. Fails with `FORKED` in a forked child.
    pub fn get(&self) -> Result<&T> {
        if self.is_forked() { Err(BridgeError::forked()) } else { Ok(&self.value) }
    }
}

impl<T> Drop for OwnedByProcess<T> {
    fn drop(&mut self) {
        // A forked child leaks the value, which belongs to its parent.
        if self.is_forked() {
            return;
        }

        // Enter the runtime, because dropping the value may spawn a task, for example to release a lock.
        let handle = runtime().ok();
        let _entered = handle.as_ref().map(Handle::enter);
        // SAFETY: the value is dropped only here, and not used afterwards.
        let outcome = catch_unwind(AssertUnwindSafe(|| unsafe { ManuallyDrop::drop(&mut self.value) }));
        if let Err(panic) = outcome {
            tracing::error!(error = %BridgeError::panicked(&*panic), "panic while dropping a handle");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        // Avoid tokio's executor, to show that any executor can poll these futures.
        let parker = std::thread::current();
        struct Unpark(std::thread::Thread);
        impl std::task::Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Arc::new(Unpark(parker)).into();
        let mut future = std::pin::pin!(future);
        loop {
            match future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(output) => return output,
                Poll::Pending => std::thread::park(),
            }
        }
    }

    #[test]
    fn timers_work_on_any_executor() {
        block_on(ffi_future(async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(())
        }))
        .expect("there is a runtime");
    }

    #[test]
    fn a_panic_becomes_an_error_at_the_ffi_boundary() {
        let error = block_on(ffi_future(async {
            tokio::task::yield_now().await;
            if std::process::id() > 0 {
                panic!("an {}", "accident");
            }
            Ok(())
        }))
        .expect_err("it panicked");
        assert_eq!(error.code, "INTERNAL");
        assert!(error.message.contains("an accident"), "{error}");
        assert_eq!(ffi_call::<()>(|| panic!("at once")).expect_err("it panicked").code, "INTERNAL");
    }

    struct DropFlag(Arc<AtomicBool>);
    impl Drop for DropFlag {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_forked_child_neither_uses_nor_drops_objects_of_its_parent() {
        let dropped = Arc::new(AtomicBool::new(false));
        let mut owned = OwnedByProcess::new(DropFlag(dropped.clone()));
        assert!(owned.get().is_ok());
        owned.pid += 1;
        assert_eq!(owned.get().err().expect("owned by another process").code, "FORKED");
        drop(owned);
        assert!(!dropped.load(Ordering::SeqCst));
        drop(OwnedByProcess::new(DropFlag(dropped.clone())));
        assert!(dropped.load(Ordering::SeqCst));
    }
}
