//! Exports one span per sampled request over OTLP/gRPC. Names follow OpenTelemetry's RPC semantic conventions.
//!
//! Spans contain neither keys nor values. They wait in a bounded queue, and are dropped while the collector is slow or
//! unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderMap, HeaderName};
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{Span as _, SpanBuilder, SpanKind, Status, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use tokio::runtime::Runtime;
use tonic::Code;

use super::instruments::Stages;
use crate::config::Tracing;

/// How long to wait for the remaining spans to be exported when the member stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The sampling rate counts the sampled requests among this many.
const SAMPLING_RATE_BASE: f64 = 1e6;

/// Names of the gRPC statuses by number, as the gRPC specification spells them.
const STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The exporter of one member.
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    /// Runs the connection to the collector.
    runtime: Option<Runtime>,
}

impl Traces {
    /// Starts the exporter, which connects when it has spans to send.
    ///
    /// # Errors
    /// The address is invalid, or a thread cannot be started.
    pub fn new(config: &Tracing) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()?;
        let exporter = {
            let _inside = runtime.enter();
            SpanExporter::builder()
                .with_tonic()
                .with_endpoint(format!("http://{}", config.address))
                .build()?
        };

        let instance = Some(&config.instance_id).filter(|id| !id.is_empty());
        let resource = Resource::builder()
            .with_service_name(config.service_name.clone())
            .with_attributes(instance.map(|id| KeyValue::new("service.instance.id", id.clone())))
            .build();
        let share = Sampler::TraceIdRatioBased(f64::from(config.sampling_rate) / SAMPLING_RATE_BASE);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::ParentBased(Box::new(share)))
            .with_resource(resource)
            .build();
        Ok(Self { tracer: provider.tracer("folkmoot"), provider, runtime: Some(runtime) })
    }

    /// Starts the span of a request; `None` if it is not sampled. A `traceparent` header overrides the sampling rate.
    pub fn start(&self, path: &'static str, headers: &HeaderMap) -> Option<Box<RequestSpan>> {
        let method = path.trim_start_matches('/');
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let mut span = SpanBuilder::from_name(method)
            .with_kind(SpanKind::Server)
            .start_with_context(&self.tracer, &parent);
        span.set_attributes([KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", method)]);
        span.is_recording().then(|| Box::new(RequestSpan(span)))
    }

    /// Sends the remaining spans and stops the export. Blocks for up to a second.
    pub fn stop(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which panics inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The span of a sampled request.
pub struct RequestSpan(Span);

impl RequestSpan {
    /// Ends the span of a request that took `total`.
    pub fn end(mut self, code: Code, peer: Option<SocketAddr>, stages: &Stages, total: Duration) {
        let name = STATUS_NAMES[code as usize];
        self.0.set_attribute(KeyValue::new("rpc.response.status_code", name));
        if is_server_error(code) {
            self.0.set_status(Status::error(name));
        }

        self.0.set_attributes(peer.map(|peer| KeyValue::new("client.address", peer.ip().to_string())));
        let times = [
            ("folkmoot.receive.duration", stages.receive),
            ("folkmoot.queue.duration", stages.queue(total)),
            ("folkmoot.log.duration", stages.log),
            ("folkmoot.sync.duration", stages.sync),
            ("folkmoot.quorum.duration", stages.quorum),
            ("folkmoot.apply.duration", stages.apply),
            ("folkmoot.read.duration", stages.read),
            ("folkmoot.send.duration", stages.send),
        ];
        self.0.set_attributes(times.map(|(name, time)| KeyValue::new(name, time.as_secs_f64())));
        self.0.end();
    }
}

/// Returns whether a status marks a span as failed. OpenTelemetry's conventions treat all others as client errors.
fn is_server_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}
