//! Distributed tracing over OTLP. Besides etcd's spans, a trace has one for each stage in which a call can
//! wait. No call waits for the collector.
//!
//! [`Tracer`] decides which calls are traced. A [`Span`] travels with the call's caller, and is a null
//! pointer for all other calls. `operations.rs` has etcd's spans, `proposal.rs` the stages of a write, and
//! `export.rs` sends them.

mod export;
mod operations;
mod proposal;
mod span;

use std::time::Duration;

use http::HeaderMap;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::version::KELSON_VERSION;
use kelson_shared::config::traces::{RATE_MAX, TraceSettings};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{SpanBuilder, SpanKind, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider,
};

use self::export::Exporter;
pub(crate) use self::span::Span;
use crate::rpc::Rpc;

/// Most spans that wait to be sent. Further ones are dropped.
const QUEUE_SPANS_MAX: usize = 8192;

/// Most spans in one request to the collector.
const BATCH_SPANS_MAX: usize = 512;

/// Longest time for which a span waits for its batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Time that the last spans get at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest `traceparent` or `tracestate` that is read, in bytes. Source: W3C Trace Context, 3.3.1.5.
const HEADER_BYTES_MAX: usize = 512;

/// Starts the spans of one member. Clones share the exporter.
#[derive(Clone)]
pub(crate) struct Tracer {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    /// Whether a call without a `traceparent` can be traced.
    samples: bool,
}

impl Tracer {
    /// Starts the thread that exports spans. It connects when the first ones are due.
    pub(crate) fn start(settings: &TraceSettings) -> Result<Self, String> {
        let exporter =
            Exporter::new(&settings.collector).map_err(|cause| format!("cannot start tracing: {cause}"))?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_SPANS_MAX)
            .with_max_export_batch_size(BATCH_SPANS_MAX)
            .with_scheduled_delay(BATCH_DELAY);
        let resource = Resource::builder()
            .with_service_name(settings.service_name.clone())
            .with_attribute(KeyValue::new("service.instance.id", settings.instance_id.clone()))
            .with_attribute(KeyValue::new("service.version", KELSON_VERSION));
        let roots = Sampler::TraceIdRatioBased(f64::from(settings.rate) / f64::from(RATE_MAX));
        let provider = SdkTracerProvider::builder()
            .with_span_processor(
                BatchSpanProcessor::builder(exporter).with_batch_config(batches.build()).build(),
            )
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(roots)))
            .build();
        tracing::info!(
            address = settings.collector.authority(),
            "sampling-rate" = settings.rate,
            "distributed tracing enabled"
        );
        Ok(Self { tracer: provider.tracer("kelson"), provider, samples: settings.rate > 0 })
    }

    /// Begins the span of a call to `rpc`, below the client's span if `headers` name one.
    pub(crate) fn begin(&self, rpc: Rpc, headers: &HeaderMap) -> Span {
        if !self.samples && !headers.contains_key("traceparent") {
            return Span::default();
        }
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let name = rpc.path().trim_start_matches('/');
        let span =
            Span::start(&self.tracer, SpanBuilder::from_name(name).with_kind(SpanKind::Server), &parent);
        span.set(|| {
            [("rpc.system", "grpc"), ("rpc.service", rpc.service()), ("rpc.method", rpc.method())]
                .map(|(key, value)| KeyValue::new(key, value))
        });
        span
    }

    /// Sends the spans that wait, and ends the thread.
    pub(crate) async fn stop(self) {
        // A collector that is down has been logged already.
        let _ = spawn_blocking(move || self.provider.shutdown_with_timeout(STOP_TIMEOUT)).await;
    }
}

struct Headers<'h>(&'h HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| value.len() <= HEADER_BYTES_MAX)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
