//! Running calls.
//!
//! The thread that fetches a result also converts it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use crate::completion_queue;
use crate::convert::ToPy;
use crate::error::{Raise as _, raised};
use crate::{exit, trace};
use folkmoot_bridge::{BridgeError, Running, spawn, spawn_short, with_parent};
use parking_lot::{Condvar, Mutex};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

/// Interval at which a waiting thread checks for signals.
const SIGNALS_EVERY: Duration = Duration::from_millis(50);
/// A timeout that is never reached.
const FOR_EVER: Duration = Duration::from_secs(1_000_000_000);

type Convert = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

enum Phase {
    Running,
    Done(Result<Convert, BridgeError>),
    /// The result was fetched, or the call was cancelled.
    Over,
}

struct State {
    phase: Phase,
    /// The handle that wakes the waiting event loop, and the asyncio future to complete.
    waiter: Option<(Arc<completion_queue::Inner>, Py<PyAny>)>,
}

struct Shared {
    state: Mutex<State>,
    done: Condvar,
}

impl Shared {
    fn complete(&self, outcome: Result<Convert, BridgeError>) {
        let mut state = self.state.lock();
        if !matches!(state.phase, Phase::Running) {
            return;
        }
        state.phase = Phase::Done(outcome);
        let waiter = state.waiter.take();
        drop(state);
        self.done.notify_all();
        if let Some((queue, future)) = waiter {
            queue.push(future);
        }
    }
}

/// A running call. An event loop waits for the future that was passed to `notify`; a thread blocks in `wait`. The
/// result can be fetched once. Dropping the object cancels the call, and releases what it has acquired.
#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct Pending {
    pid: u32,
    shared: Arc<Shared>,
    task: Running,
}

/// Starts a call on the Tokio runtime of `folkmoot-bridge`.
pub(crate) fn start<T, F>(py: Python<'_>, future: F) -> PyResult<Pending>
where
    T: ToPy + Send + 'static,
    F: Future<Output = Result<T, BridgeError>> + Send + 'static,
{
    let (shared, call) = prepare(with_parent(trace::current(py)?, future));
    let task = spawn(call).raise(py)?;
    Ok(Pending { pid: std::process::id(), shared, task })
}

/// Starts a call on the task that all short calls share; see [`spawn_short`].
pub(crate) fn start_short<T, F>(py: Python<'_>, future: F) -> PyResult<Pending>
where
    T: ToPy + Send + 'static,
    F: Future<Output = Result<T, BridgeError>> + Send + 'static,
{
    let (shared, call) = prepare(with_parent(trace::current(py)?, future));
    let task = spawn_short(call).raise(py)?;
    Ok(Pending { pid: std::process::id(), shared, task })
}

fn prepare<T, F>(future: F) -> (Arc<Shared>, impl Future<Output = ()> + Send)
where
    T: ToPy + Send + 'static,
    F: Future<Output = Result<T, BridgeError>> + Send + 'static,
{
    let state = Mutex::new(State { phase: Phase::Running, waiter: None });
    let shared = Arc::new(Shared { state, done: Condvar::new() });
    let completed = shared.clone();
    let call = async move {
        let outcome = future.await;
        // The value is converted in `fetch`, because this thread must not take the GIL.
        completed.complete(outcome.map(|value| Box::new(move |py: Python<'_>| value.to_py(py)) as Convert));
    };
    (shared, call)
}

impl Pending {
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        if self.pid == std::process::id() {
            return Ok(());
        }
        let error = BridgeError {
            code: "FORKED".to_owned(),
            message: "call was started before a fork, its result belongs to the parent process".to_owned(),
            retryable: false,
            maybe_applied: true,
            endpoint: None,
            details: "{}".to_owned(),
        };
        Err(raised(py, error))
    }

    fn give_up(&self) {
        if self.pid != std::process::id() {
            return;
        }
        self.task.abort();
        let mut state = self.shared.state.lock();
        let phase = std::mem::replace(&mut state.phase, Phase::Over);
        let waiter = state.waiter.take();
        drop(state);
        // Dropping the result releases what the call has acquired. The asyncio future must be dropped with the GIL
        // held, which is the case here.
        drop((phase, waiter));
    }
}

#[pymethods]
impl Pending {
    /// Registers a future of the running event loop, which is completed with `None` when the call has completed.
    /// Returns true if the call has completed already; then the future is not registered.
    fn notify(&self, running: &Bound<'_, PyAny>, future: Py<PyAny>) -> PyResult<bool> {
        self.check(running.py())?;
        let queue = completion_queue::of(running)?;
        let mut state = self.shared.state.lock();
        let is_done = !matches!(state.phase, Phase::Running);
        if !is_done {
            state.waiter = Some((queue, future));
        }
        Ok(is_done)
    }

    /// Returns the result, or raises the error of the call.
    fn fetch(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.check(py)?;
        let mut state = self.shared.state.lock();
        let phase = match &state.phase {
            Phase::Running => return Err(PyRuntimeError::new_err("call has not completed yet")),
            Phase::Over => {
                return Err(PyRuntimeError::new_err("result was already fetched, or the call was cancelled"));
            }
            Phase::Done(_) => std::mem::replace(&mut state.phase, Phase::Over),
        };
        drop(state);
        match phase {
            Phase::Done(Ok(convert)) => convert(py),
            Phase::Done(Err(error)) => Err(raised(py, error)),
            Phase::Running | Phase::Over => unreachable!("excluded above"),
        }
    }

    /// Waits in this thread, without the GIL, and returns the result. If a signal handler raises an
    /// exception, as for Ctrl-C, the call is cancelled.
    fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.check(py)?;
        loop {
            let done = py.detach(|| {
                let mut state = self.shared.state.lock();
                let mut done = !matches!(state.phase, Phase::Running);
                if !done {
                    self.shared.done.wait_for(&mut state, SIGNALS_EVERY);
                    done = !matches!(state.phase, Phase::Running);
                }
                drop(state);
                if exit::is_too_late() {
                    exit::block_forever();
                }
                done
            });
            if done {
                return self.fetch(py);
            }
            if let Err(signal) = py.check_signals() {
                self.give_up();
                return Err(signal);
            }
        }
    }

    /// Waits like `wait`, but at most this many seconds and without fetching the result. Returns whether the call has
    /// completed.
    fn wait_for(&self, py: Python<'_>, seconds: f64) -> PyResult<bool> {
        self.check(py)?;
        let until = std::time::Instant::now() + Duration::try_from_secs_f64(seconds).unwrap_or(FOR_EVER);
        loop {
            let now = std::time::Instant::now();
            let wait_max = until.saturating_duration_since(now).min(SIGNALS_EVERY);
            let done = py.detach(|| {
                let mut state = self.shared.state.lock();
                if matches!(state.phase, Phase::Running) {
                    self.shared.done.wait_for(&mut state, wait_max);
                }
                let done = !matches!(state.phase, Phase::Running);
                drop(state);
                if exit::is_too_late() {
                    exit::block_forever();
                }
                done
            });
            if done || until <= std::time::Instant::now() {
                return Ok(done);
            }
            if let Err(signal) = py.check_signals() {
                self.give_up();
                return Err(signal);
            }
        }
    }

    /// Cancels the call.
    fn cancel(&self) {
        self.give_up();
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.pid != std::process::id() {
            // In a forked child, leak the state: its mutex may be locked forever, and a result in it belongs to the
            // parent.
            std::mem::forget(self.shared.clone());
            return;
        }
        self.give_up();
    }
}
