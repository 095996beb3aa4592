//! Wakes an asyncio event loop when calls complete. Each loop has a completion queue: a socket that the loop polls,
//! plus a list of futures that are ready to be completed.
//!
//! Tokio threads only write one byte to the socket, and never take the GIL. A busy event loop, or a call
//! that holds the GIL for seconds, therefore does not block them. The event loop owns its queue through a callback,
//! and drops the queue when the loop is closed.

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyList;
use pyo3::{PyTraverseError, PyVisit};

use crate::os;

/// The part of a queue that the runtime's threads use.
#[derive(Debug)]
pub(crate) struct Inner {
    pid: u32,
    wake: os::Socket,
    woken: os::Socket,
    ready: Mutex<Vec<Py<PyAny>>>,
    /// Whether the event loop still reads from the socket.
    open: AtomicBool,
}

impl Inner {
    /// Adds a future for the event loop to complete.
    pub fn push(&self, future: Py<PyAny>) {
        let mut ready = self.ready.lock();
        ready.push(future);
        if ready.len() == 1 {
            drop(ready);
            // Errors are ignored: if the socket is full, the loop was already woken; if it has no reader, the loop is
            // closed.
            let _ = (&self.wake).write(&[1]);
        }
    }
}

/// The event loop's end of a queue.
#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct CompletionQueue(Arc<Inner>);

#[pymethods]
impl CompletionQueue {
    /// Moves the futures of finished calls into `ready`. Called by the event loop.
    fn take(&self, ready: &Bound<'_, PyList>) -> PyResult<()> {
        let mut bytes = [0; 64];
        // Drain the socket before taking the list. In the other order, the wake-up byte of a concurrent `push` could be
        // lost.
        while matches!((&self.0.woken).read(&mut bytes), Ok(64)) {}
        let futures = std::mem::take(&mut *self.0.ready.lock());
        futures.into_iter().try_for_each(|future| ready.append(future))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        if let Some(ready) = self.0.ready.try_lock() {
            for future in &*ready {
                visit.call(future)?;
            }
        }
        Ok(())
    }

    fn __clear__(&self) {
        if let Some(mut ready) = self.0.ready.try_lock() {
            ready.clear();
        }
    }
}

impl Drop for CompletionQueue {
    fn drop(&mut self) {
        self.0.open.store(false, Ordering::SeqCst);
    }
}

/// Queues, keyed by the memory address of their event loop. Locked only while the GIL is held, so no other thread can
/// hold this mutex at the moment of a fork.
static QUEUES: Mutex<Option<HashMap<usize, Weak<Inner>>>> = Mutex::new(None);

fn known(address: usize) -> Option<Arc<Inner>> {
    let queues = QUEUES.lock();
    let inner = queues.as_ref()?.get(&address)?.upgrade()?;
    // A new event loop may be allocated at the address of a closed one, and must not inherit the old queue.
    (inner.open.load(Ordering::SeqCst) && inner.pid == std::process::id()).then_some(inner)
}

/// Returns the queue of the event loop that runs in this thread. Creates it on the first call.
pub(crate) fn of(running: &Bound<'_, PyAny>) -> PyResult<Arc<Inner>> {
    let py = running.py();
    let address = running.as_ptr() as usize;
    if let Some(inner) = known(address) {
        return Ok(inner);
    }
    let (wake, woken) = os::socket_pair(py)?;
    wake.set_nonblocking(true)?;
    woken.set_nonblocking(true)?;
    let descriptor = os::descriptor(&woken);
    let inner = Arc::new(Inner {
        pid: std::process::id(),
        wake,
        woken,
        ready: Mutex::default(),
        open: AtomicBool::new(true),
    });
    let queue = Bound::new(py, CompletionQueue(inner.clone()))?;
    // Completing asyncio futures is faster from Python code than through calls from Rust.
    py.import("folkmoot._call")?.call_method1("attach", (running, descriptor, queue))?;
    let mut queues = QUEUES.lock();
    let queues = queues.get_or_insert_default();
    queues.retain(|_, inner| inner.upgrade().is_some_and(|inner| inner.open.load(Ordering::SeqCst)));
    queues.insert(address, Arc::downgrade(&inner));
    Ok(inner)
}
