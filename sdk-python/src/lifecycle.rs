//! The environment variables that override a lifecycle's options.

use pyo3::prelude::*;

use crate::error::Raise as _;

/// Host, port, drain in seconds, and whether the process is passive.
type VariablesTuple = (Option<String>, Option<u16>, Option<f64>, bool);

#[pyfunction]
pub(crate) fn lifecycle_variables(py: Python<'_>) -> PyResult<VariablesTuple> {
    let variables = folkmoot_bridge::lifecycle_variables().raise(py)?;
    Ok((variables.host, variables.port, variables.drain.map(|drain| drain.as_secs_f64()), variables.passive))
}
