//! Runs short calls in one shared task.
//!
//! A put takes a few microseconds of work. With one task per put, waking a thread would double that cost. A shared task
//! handles all queued calls in one wake-up. The drawback is that each call waits for the work of the others, so only
//! calls with little work and a small answer belong here.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::task::Poll;

use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::error::BridgeError;
use crate::ffi_guard::{Result, runtime};

type ShortCall = Abortable<Pin<Box<dyn Future<Output = ()> + Send>>>;

struct PerProcess {
    pid: u32,
    arrivals: UnboundedSender<ShortCall>,
}

/// This process's shared task; a forked child replaces it with its own. An atomic pointer is used because a lock held
/// by another thread during the fork would stay locked forever in the child.
static CURRENT: AtomicPtr<PerProcess> = AtomicPtr::new(std::ptr::null_mut());

/// Returns the shared task of this process, and starts it if there is none.
fn current() -> Result<&'static PerProcess> {
    let pid = std::process::id();
    let seen = CURRENT.load(Ordering::Acquire);
    // SAFETY: a stored value is never freed.
    if let Some(current) = unsafe { seen.as_ref() }
        && current.pid == pid
    {
        return Ok(current);
    }

    let runtime = runtime()?;
    let (arrivals, arriving) = unbounded_channel();
    let created = Box::into_raw(Box::new(PerProcess { pid, arrivals }));
    match CURRENT.compare_exchange(seen, created, Ordering::AcqRel, Ordering::Acquire) {
        Ok(_) => {
            runtime.spawn(run(arriving));
            // SAFETY: the value was just created and is never freed.
            Ok(unsafe { &*created })
        }
        // Another thread has stored its task first.
        Err(_) => {
            // SAFETY: the pointer was not stored, so no other thread has it.
            drop(unsafe { Box::from_raw(created) });
            current()
        }
    }
}

/// Polls all calls that arrive, each until it ends. Never returns.
async fn run(mut arriving: UnboundedReceiver<ShortCall>) {
    let mut running = FuturesUnordered::new();
    std::future::poll_fn(|cx| {
        while let Poll::Ready(Some(call)) = arriving.poll_recv(cx) {
            running.push(call);
        }
        while let Poll::Ready(Some(_)) = running.poll_next_unpin(cx) {}
        Poll::<()>::Pending
    })
    .await;
}

/// A handle for aborting a running call.
#[derive(Clone, Debug)]
pub struct Running(Kind);

#[derive(Clone, Debug)]
enum Kind {
    OwnTask(tokio::task::AbortHandle),
    SharedTask(AbortHandle),
}

impl Running {
    /// Drops the future of the call, if it is still running. This may happen after the method has returned.
    pub fn abort(&self) {
        match &self.0 {
            Kind::OwnTask(task) => task.abort(),
            Kind::SharedTask(call) => call.abort(),
        }
    }
}

/// Runs a call on the [`runtime`].
pub fn spawn(call: impl Future<Output = ()> + Send + 'static) -> Result<Running, BridgeError> {
    let task = runtime()?.spawn(call);
    Ok(Running(Kind::OwnTask(task.abort_handle())))
}

/// Runs a call on the [`runtime`], in the shared task. The call must not panic and must do little work: a put is fine,
/// but a range read is not.
pub fn spawn_short(call: impl Future<Output = ()> + Send + 'static) -> Result<Running, BridgeError> {
    let (handle, registration) = AbortHandle::new_pair();
    let call: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(call);
    // The receiver lives as long as the process.
    let _ = current()?.arrivals.send(Abortable::new(call, registration));
    Ok(Running(Kind::SharedTask(handle)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::{Notify, oneshot};

    use super::*;

    #[tokio::test]
    async fn a_pending_future_blocks_no_others_and_is_dropped_on_abort() {
        let (held, dropped) = oneshot::channel::<()>();
        let waits = spawn_short(async move {
            std::future::pending::<()>().await;
            drop(held);
        })
        .expect("there is a runtime");
        for _ in 0..1000 {
            let (sender, receiver) = oneshot::channel();
            spawn_short(async move { sender.send(()).expect("receiver alive") }).expect("there is a runtime");
            receiver.await.expect("the future ran");
        }
        waits.abort();
        assert!(dropped.await.is_err(), "abort drops the future");
    }

    #[tokio::test]
    async fn futures_that_wake_each_other_all_complete() {
        let gate = Arc::new(Notify::new());
        let open = Arc::new(tokio::sync::Semaphore::new(0));
        for _ in 0..500 {
            let gate = gate.clone();
            let open = open.clone();
            spawn_short(async move {
                open.add_permits(1);
                gate.notified().await;
                gate.notify_one();
                open.add_permits(1);
            })
            .expect("there is a runtime");
        }
        open.acquire_many(500).await.expect("is never closed").forget();
        gate.notify_one();
        open.acquire_many(500).await.expect("is never closed").forget();
    }
}
