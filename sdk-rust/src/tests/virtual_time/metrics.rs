//! Metrics, as OpenTelemetry's SDK exports them. All tests share the process's series, so each uses its own names.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::metrics::MeterProvider as _;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, MetricData, ResourceMetrics};
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use opentelemetry_sdk::metrics::{SdkMeterProvider, Temporality};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{SECOND, run};
use crate::virtual_store::{Fault, outage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps each exported series as a text, such as `folkmoot.lock.waits l acquired`, with its value.
#[derive(Clone, Default)]
struct Exporter(Arc<Mutex<Vec<(String, f64)>>>);

impl Exporter {
    fn keep<'a>(
        &self,
        name: &str,
        attributes: impl Iterator<Item = &'a opentelemetry::KeyValue>,
        value: f64,
    ) {
        let mut attributes: Vec<_> = attributes.collect();
        attributes.sort_by(|left, right| left.key.cmp(&right.key));
        let series = attributes.iter().fold(name.to_owned(), |text, pair| format!("{text} {}", pair.value));
        self.0.lock().push((series, value));
    }
}

impl PushMetricExporter for Exporter {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        for metric in metrics.scope_metrics().flat_map(|scope| scope.metrics()) {
            let name = metric.name();
            match metric.data() {
                AggregatedMetrics::F64(MetricData::Sum(sum)) => {
                    sum.data_points().for_each(|point| self.keep(name, point.attributes(), point.value()));
                }
                AggregatedMetrics::F64(MetricData::Gauge(gauge)) => {
                    gauge.data_points().for_each(|point| self.keep(name, point.attributes(), point.value()));
                }
                other => panic!("unexpected kind of metric: {other:?}"),
            }
        }
        Ok(())
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }

    fn temporality(&self) -> Temporality {
        Temporality::Cumulative
    }
}

/// Returns the value that OpenTelemetry exports for a series now.
fn exported(series: &str) -> f64 {
    let exporter = Exporter::default();
    let provider = SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build();
    crate::metrics::instrument(&provider.meter("folkmoot"));
    provider.force_flush().unwrap();

    let found = exporter.0.lock().iter().find(|(text, _)| text == series).map(|(_, value)| *value);
    found.unwrap_or_else(|| panic!("not exported: {series}"))
}

#[test]
fn a_cancelled_wait_for_a_lock_counts_with_its_time() {
    run(REQUEST_TIMEOUT, async |client| {
        let _held = client.lock("metered").await.unwrap();
        let look = async {
            sleep(SECOND).await;
            exported("folkmoot.lock.waiting metered")
        };
        let (waited, waiting) = tokio::join!(timeout(7 * SECOND, client.lock("metered")), look);
        assert!(waited.is_err());
        assert_eq!(waiting, 1.0);

        assert_eq!(exported("folkmoot.lock.waiting metered"), 0.0);
        assert_eq!(exported("folkmoot.lock.waits metered acquired"), 1.0);
        assert_eq!(exported("folkmoot.lock.waits metered abandoned"), 1.0);
        assert_eq!(exported("folkmoot.lock.wait.time metered").floor(), 7.0);
    });
}

#[test]
fn a_forgotten_leadership_counts_until_its_session_is_lost() {
    run(REQUEST_TIMEOUT, async |client| {
        let session = client.session().open().await.unwrap();
        session.election("metered").campaign("").await.unwrap().forget();
        assert_eq!(exported("folkmoot.election.leading metered"), 1.0);

        let losses = exported("folkmoot.session.losses expired");
        outage(Fault::Partition, 2 * session.ttl()).await;
        assert_eq!(exported("folkmoot.election.leading metered"), 0.0);
        assert!(exported("folkmoot.session.losses expired") > losses);
    });
}
