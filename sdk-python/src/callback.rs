//! Implements the callback traits of `folkmoot-bridge` by calling Python code.

use std::fmt;
use std::sync::Arc;

use folkmoot_bridge as bridge;
use pyo3::prelude::*;

use crate::exit::InterpreterGuard;

/// A Python callable that serves as a health check, a configuration check or a log handler. A check may report its
/// result after the callable has returned.
pub(crate) struct Callback(pub Py<PyAny>);

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callback")
    }
}

impl Callback {
    /// Calls the Python callable with `argument`. If the call fails, `argument` is dropped unanswered, which counts as
    /// a failed check.
    pub(crate) fn invoke<Q: pyo3::PyClass + Into<PyClassInitializer<Q>>>(&self, argument: Q) {
        let Some(_visit) = InterpreterGuard::begin() else { return };
        Python::try_attach(|py| {
            let invoked = Bound::new(py, argument).and_then(|argument| self.0.bind(py).call1((argument,)));
            if let Err(error) = invoked {
                // Exceptions raised by user code never get here: the wrapper in Python handles them.
                error.write_unraisable(py, Some(self.0.bind(py)));
            }
        });
    }
}

/// Wraps a callable that takes a `Probe`.
pub(crate) fn health_check(callable: Py<PyAny>) -> Arc<dyn bridge::HealthCheck> {
    Arc::new(Callback(callable))
}

impl bridge::Log for Callback {
    fn log(&self, record: bridge::LogRecord) {
        // The levels of Python's module `logging`.
        let level = match record.level {
            bridge::LogLevel::Info => 20,
            bridge::LogLevel::Warning => 30,
            bridge::LogLevel::Error => 40,
        };
        let Some(_visit) = InterpreterGuard::begin() else { return };
        Python::try_attach(|py| {
            if let Err(error) = self.0.bind(py).call1((level, record.message)) {
                error.write_unraisable(py, Some(self.0.bind(py)));
            }
        });
    }
}

/// Passes all further log records to a callable, which takes a level and a text. Only the first call in a process has
/// an effect; later ones return false.
#[pyfunction]
#[pyo3(name = "_log_to")]
pub(crate) fn log_to(log: Py<PyAny>) -> bool {
    bridge::log_to(Arc::new(Callback(log)))
}
