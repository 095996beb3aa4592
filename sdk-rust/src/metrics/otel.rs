//! Offers the metrics to OpenTelemetry.

use opentelemetry::KeyValue;
use opentelemetry::metrics::{AsyncInstrument, Meter};

use super::meters::ALL;
use super::series::Source;

/// Creates an observable instrument for each metric. Each collection then reads the current values.
///
/// Call it once for a meter, such as `opentelemetry::global::meter("folkmoot")` after the global provider is set.
pub fn instrument(meter: &Meter) {
    for definition in ALL {
        let observe = move |observer: &dyn AsyncInstrument<f64>| {
            for sample in definition.read().samples {
                let attributes = sample.attributes.into_iter().map(|(key, value)| KeyValue::new(key, value));
                observer.observe(sample.value, &attributes.collect::<Vec<_>>());
            }
        };

        // The provider keeps the callback, so the instrument itself is not needed.
        match definition.source {
            Source::Counter => {
                let counter = meter.f64_observable_counter(definition.name).with_unit(definition.unit);
                counter.with_description(definition.description).with_callback(observe).build();
            }
            Source::Probes(_) => {
                let gauge = meter.f64_observable_gauge(definition.name).with_unit(definition.unit);
                gauge.with_description(definition.description).with_callback(observe).build();
            }
        }
    }
}
