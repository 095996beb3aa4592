//! The metrics of this process.

use folkmoot_bridge::Metric;

/// Returns all metrics with their current values.
#[uniffi::export]
pub fn metrics_snapshot() -> Vec<Metric> {
    folkmoot_bridge::metrics_snapshot()
}
