//! [`Exporter`]: sends spans on the batch processor's own thread, so that a collector takes no time from the
//! member's runtimes.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::urls::Url;
use opentelemetry_otlp::WithTonicConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tonic::transport::Endpoint;

/// Time after which a batch is dropped.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The OTLP exporter, and the runtime that its connection needs.
#[derive(Debug)]
pub(super) struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    runtime: Runtime,
    is_failing: AtomicBool,
}

impl Exporter {
    pub(super) fn new(collector: &Url) -> Result<Self, Box<dyn Error>> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = Runtime::from(builder.enable_all().max_blocking_threads(1).build()?);
        let otlp = {
            let _entered = runtime.enter();
            let endpoint = Endpoint::from_shared(collector.to_string())?.connect_timeout(EXPORT_TIMEOUT);
            let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
            builder.with_channel(endpoint.connect_lazy()).build()?
        };
        Ok(Self { otlp, runtime, is_failing: AtomicBool::new(false) })
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let sending = async { tokio::time::timeout(EXPORT_TIMEOUT, self.otlp.export(batch)).await };
        let sent = self.runtime.block_on(sending);
        let sent = sent.unwrap_or(Err(OTelSdkError::Timeout(EXPORT_TIMEOUT)));
        match (&sent, self.is_failing.swap(sent.is_err(), Ordering::Relaxed)) {
            (Err(error), false) => {
                tracing::warn!(%error, "cannot export spans; dropping them until the collector responds")
            }
            (Ok(()), true) => tracing::info!("exporting spans again"),
            _ => {}
        }
        sent
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
