//! [`Pod`]: the state of the chart's pods, as their readiness probes report it.
//!
//! The probes need no certificate and no login, so they also work for an upgrade that changes either.

use std::time::Duration;

use futures::future::join_all;
use http::Request;
use kelson_commands::diagnosis::status::client::{NoReport, exchange};
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Dialer};
use kelson_shared::status::wait::Reason;

/// Time limit of one probe. Source: the chart's `readinessProbe`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// What one probe has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pod {
    /// The pod is a voter with a quorum.
    Ready,
    /// The pod has no data, and has found no cluster.
    Empty,
    /// The pod does not respond, or is not ready for another reason.
    Down,
}

/// Probes the metrics listeners at `urls` concurrently, and returns the results in the same order.
pub(super) fn probe(urls: &[Url]) -> anyhow::Result<Vec<Pod>> {
    let dialer = Dialer::for_http(&Access::default()).map_err(anyhow::Error::msg)?;
    Ok(Runtime::new()
        .map_err(anyhow::Error::msg)?
        .block_on(join_all(urls.iter().map(|url| probe_one(&dialer, url)))))
}

async fn probe_one(dialer: &Dialer, url: &Url) -> Pod {
    let response = exchange(dialer, url, Request::get("/readyz"), Vec::new());
    match tokio::time::timeout(PROBE_TIMEOUT, response).await {
        Ok(Ok(_)) => Pod::Ready,
        Ok(Err(error)) => match error.downcast_ref::<NoReport>() {
            Some(NoReport::Waits(wait))
                if [Reason::NoPeer, Reason::LostData]
                    .iter()
                    .any(|reason| wait.reason == reason.texts()[0]) =>
            {
                Pod::Empty
            }
            _ => Pod::Down,
        },
        Err(_) => Pod::Down,
    }
}
