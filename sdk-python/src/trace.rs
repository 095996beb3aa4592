//! Finds the span of the application that a new call belongs to.

use std::sync::OnceLock;

use folkmoot_bridge::{TraceParent, start_with_parent};
use pyo3::prelude::*;

/// Returns the current `traceparent`, or `None`. Empty until the application is instrumented.
static SOURCE: OnceLock<Py<PyAny>> = OnceLock::new();

/// Sets the callable that returns the `traceparent` of each further call. Only the first call in a process has an effect.
#[pyfunction]
#[pyo3(name = "_trace_with")]
pub(crate) fn trace_with(source: Py<PyAny>) {
    let _ = SOURCE.set(source);
}

/// Returns the parent of a call that starts now. An invalid one counts as none, because it must not fail the call.
pub(crate) fn current(py: Python<'_>) -> PyResult<Option<TraceParent>> {
    let Some(source) = SOURCE.get() else { return Ok(None) };
    let header = source.bind(py).call0()?;
    Ok(header.extract::<String>().ok().and_then(|header| header.parse().ok()))
}

/// Creates a call that starts at once, such as a release, as a child of the current span.
pub(crate) fn start_now<T>(py: Python<'_>, create: impl FnOnce() -> T) -> PyResult<T> {
    Ok(start_with_parent(current(py)?, create))
}
