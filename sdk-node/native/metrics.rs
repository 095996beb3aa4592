//! The metrics of this process.

use std::collections::HashMap;

use folkmoot_bridge as bridge;
use napi_derive::napi;

#[napi(object)]
pub struct Metric {
    pub name: String,
    pub unit: String,
    pub description: String,
    pub is_counter: bool,
    pub samples: Vec<MetricSample>,
}

#[napi(object)]
pub struct MetricSample {
    pub attributes: HashMap<String, String>,
    pub value: f64,
}

impl From<bridge::Metric> for Metric {
    fn from(metric: bridge::Metric) -> Self {
        let bridge::Metric { name, unit, description, kind, samples } = metric;
        let is_counter = kind == bridge::MetricKind::Counter;
        Self { name, unit, description, is_counter, samples: samples.into_iter().map(Into::into).collect() }
    }
}

impl From<bridge::MetricSample> for MetricSample {
    fn from(sample: bridge::MetricSample) -> Self {
        Self { attributes: sample.attributes.into_iter().collect(), value: sample.value }
    }
}

#[napi]
pub fn metrics_snapshot() -> Vec<Metric> {
    bridge::metrics_snapshot().into_iter().map(Metric::from).collect()
}
