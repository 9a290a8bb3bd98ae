//! [`Span`]: a span of a traced call, or nothing.
//!
//! Each call has a span with its method's name and status code, and for a stream that is the status of its
//! opening. Below it are etcd's spans, and one for each stage in which the call can wait:
//!
//! * `queue`: in the fair queue of writes or of long reads. It is long if the member is overloaded.
//! * `forward`: until the write was last handed to a leader, which can be this member. It is long if there
//!   was no leader. `sends` above 1 means that the leader changed or a connection broke.
//! * `commit`: from then until this member begins to apply the write. That covers the network, a quorum's
//!   fsyncs, and the apply of earlier entries.
//! * `apply`: from the start of the entry's apply to the outcome. Other writes in the entry count too.
//! * `read_barrier`: until a linearizable read may begin.
//! * `long_read`: a read that runs off the runtime because of its length.
//! * `response_memory`: the wait for the response budget. It is long if clients do not read their responses.
//!
//! All spans come from the member that the client called. They hold keys, escaped and cut after 256 bytes,
//! but never a value, a password, a token or the text of an error. etcd's `watch` covers only a watcher's
//! admission.

use std::sync::Arc;
use std::time::SystemTime;

use kelson_shared::base::clock::wall_time;
use kelson_shared::rpc::errors::ClientError;
use opentelemetry::trace::{Span as _, SpanBuilder, SpanContext, Status, TraceContextExt, Tracer as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SdkTracer;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A span that ends when its last clone and its last child are dropped. The default records nothing, and
/// neither do its children.
#[derive(Clone, Default)]
pub(crate) struct Span(Option<Arc<Recording>>);

struct Recording {
    // Dropped first, so that it ends before its parent.
    span: Mutex<opentelemetry_sdk::trace::Span>,
    ids: SpanContext,
    tracer: SdkTracer,
    _parent: Span,
}

impl Span {
    /// Starts the first span of a call, if it is sampled.
    pub(super) fn start(tracer: &SdkTracer, builder: SpanBuilder, client: &Context) -> Self {
        Self::default().adopt(tracer, tracer.build_with_context(builder, client))
    }

    fn adopt(&self, tracer: &SdkTracer, span: opentelemetry_sdk::trace::Span) -> Self {
        Self(span.is_recording().then(|| {
            Arc::new(Recording {
                ids: span.span_context().clone(),
                span: Mutex::new(span),
                tracer: tracer.clone(),
                _parent: self.clone(),
            })
        }))
    }

    /// Whether the call is traced.
    pub(crate) fn is_recording(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a span below this one.
    #[inline]
    pub(crate) fn child(&self, name: &'static str) -> Self {
        match &self.0 {
            Some(parent) => self.adopt(&parent.tracer, parent.build(SpanBuilder::from_name(name))),
            None => Self(None),
        }
    }

    /// Adds a span below this one for a time that has passed.
    pub(super) fn record(&self, name: &'static str, from: Instant, to: Instant, attributes: Vec<KeyValue>) {
        let Some(parent) = &self.0 else { return };
        let (now, wall) = (Instant::now(), wall_time());
        let time = |at| SystemTime::UNIX_EPOCH + wall.saturating_sub(now.duration_since(at));
        let builder = SpanBuilder::from_name(name).with_start_time(time(from));
        parent.build(builder.with_attributes(attributes)).end_with_timestamp(time(to));
    }

    /// Adds attributes, which are computed only if the call is traced.
    pub(super) fn set<A: IntoIterator<Item = KeyValue>>(&self, attributes: impl FnOnce() -> A) {
        if let Some(recording) = &self.0 {
            recording.span.lock().set_attributes(attributes());
        }
    }

    /// Records how a call was answered. The error's text is left out, because it can quote the request.
    #[inline]
    pub(crate) fn answered(&self, error: Option<&ClientError>) {
        let Some(recording) = &self.0 else { return };
        let mut span = recording.span.lock();
        let code = error.map(ClientError::code);
        span.set_attribute(KeyValue::new("rpc.grpc.status_code", code.map_or(0, |code| code as i64)));
        if let Some(code) = code {
            span.set_status(Status::error(format!("{code:?}")));
        }
    }
}

impl Recording {
    #[cold]
    fn build(&self, child: SpanBuilder) -> opentelemetry_sdk::trace::Span {
        let parent = Context::new().with_remote_span_context(self.ids.clone());
        self.tracer.build_with_context(child, &parent)
    }
}
