//! The metrics of this process.

use std::collections::BTreeMap;

use folkmoot_bridge::{Metric, MetricKind};
use pyo3::prelude::*;

/// Attributes and value.
type SampleTuple = (BTreeMap<String, String>, f64);
/// Name, unit, description, whether it is a counter, and samples.
type MetricTuple = (String, String, String, bool, Vec<SampleTuple>);

/// Returns all metrics with their current values.
#[pyfunction]
#[pyo3(name = "_metrics")]
pub(crate) fn metrics_snapshot() -> Vec<MetricTuple> {
    let convert = |Metric { name, unit, description, kind, samples }| {
        let samples = samples.into_iter().map(|sample| (sample.attributes, sample.value)).collect();
        (name, unit, description, kind == MetricKind::Counter, samples)
    };
    folkmoot_bridge::metrics_snapshot().into_iter().map(convert).collect()
}
