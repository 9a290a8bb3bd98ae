//! [`Metrics`]: the shadow's state and lag, and the listener that exports them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::metrics_text::Text;
use kelson_shared::config::urls::Url;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Most connections at a time on one listener.
const CONNECTIONS_MAX: usize = 16;

/// Time limit of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// What a shadow is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Waiting,
    Copying,
    Following,
}

/// The exported values.
#[derive(Default)]
pub(super) struct Values {
    pub phase: Phase,
    pub revision: u64,
    /// In log entries.
    pub lag: u64,
    pub requests: u64,
    pub comparisons: u64,
    copies: u64,
    /// In Unix seconds.
    equal_at: u64,
}

/// The values, shared between the replay and the listeners.
#[derive(Default)]
pub(super) struct Metrics(Mutex<Values>);

impl Metrics {
    pub(super) fn lock(&self) -> MutexGuard<'_, Values> {
        self.0.lock()
    }

    pub(super) fn begin_copy(&self) {
        let mut values = self.lock();
        values.phase = Phase::Copying;
        values.copies += 1;
    }

    /// Counts an equal hash, and returns the number of replayed requests.
    pub(super) fn found_equal(&self) -> u64 {
        let mut values = self.lock();
        values.comparisons += 1;
        values.equal_at = wall_time().as_secs();
        values.requests
    }

    fn render(&self) -> Bytes {
        let values = self.lock();
        let mut text = Text::default();
        let mut family = text.gauges("kelson_shadow_state", "Whether the shadow is in this state.");
        for (phase, name) in
            [(Phase::Waiting, "waiting"), (Phase::Copying, "copying"), (Phase::Following, "following")]
        {
            family.sample(&[("state", name)], u8::from(values.phase == phase));
        }
        text.gauge("kelson_shadow_revision", "Revision of the copy.", values.revision);
        text.gauge(
            "kelson_shadow_lag_entries",
            "Log entries that etcd has applied and the copy has not.",
            values.lag,
        );
        text.gauge(
            "kelson_shadow_last_equal_timestamp_seconds",
            "When the hashes were last equal.",
            values.equal_at,
        );
        text.counter(
            "kelson_shadow_comparisons_total",
            "Hash comparisons that were equal.",
            values.comparisons,
        );
        text.counter("kelson_shadow_requests_total", "Requests that were replayed.", values.requests);
        text.counter("kelson_shadow_copies_total", "Copies that were begun.", values.copies);
        text.finish().into()
    }
}

pub(super) async fn bind(url: &Url) -> anyhow::Result<TcpListener> {
    let address = url.listen_address().map_err(anyhow::Error::msg)?.to_string();
    TcpListener::bind(&address).await.with_context(|| format!("listen tcp {address}"))
}

/// Serves `/metrics` for ever.
pub(super) async fn serve(listener: TcpListener, metrics: Arc<Metrics>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((socket, _)) = listener.accept().await else {
            // The socket stays readable, so retrying immediately would spin.
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let metrics = metrics.clone();
        let respond = hyper::service::service_fn(move |request: Request<_>| {
            let mut response = Response::new(Full::default());
            if request.uri().path() == "/metrics" {
                *response.body_mut() = Full::new(metrics.render());
                let format = header::HeaderValue::from_static("text/plain; version=0.0.4");
                response.headers_mut().insert(header::CONTENT_TYPE, format);
            } else {
                *response.status_mut() = StatusCode::NOT_FOUND;
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), respond);
        connections.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, serving));
    }
}
