//! [`Usage`]: whether a shutdown may close an HTTP/2 connection without its client's help.
//!
//! h2 ends a connection only after the client has acknowledged the PING behind the GOAWAY. Some HTTP
//! libraries, such as Python's httpx, read only while they wait for a response. Their idle connections would
//! delay each restart by the request timeout, in which this member serves no watch and renews no lease.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::watch;

/// Time without a request after which a connection is idle. A request that has crossed the GOAWAY arrives
/// sooner. Source: `goAwayTimeout` of Go's HTTP/2 server.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Largest part of a response that leaves h2's buffer within [`IDLE_AFTER`] even on a slow link. An idle
/// connection that has carried a larger one can delay a shutdown by the request timeout.
const SMALL_PART_BYTES_MAX: usize = 16 * 1024;

/// The plain HTTP requests of one connection.
#[derive(Default)]
pub(super) struct Usage {
    in_flight: watch::Sender<usize>,
    is_kept: AtomicBool,
}

impl Usage {
    /// Makes the connection never count as idle, because it has carried a response whose end is not observed.
    pub(super) fn keep(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    /// Counts a request as in flight until the result is dropped.
    pub(super) fn begin_request(self: &Arc<Self>) -> InFlight {
        self.in_flight.send_modify(|count| *count += 1);
        InFlight(self.clone())
    }

    /// Resolves once no request has been in flight for [`IDLE_AFTER`].
    pub(super) async fn idle(&self) {
        let mut in_flight = self.in_flight.subscribe();
        loop {
            let has_changed = tokio::time::timeout(IDLE_AFTER, in_flight.changed()).await.is_ok();
            if !has_changed && *in_flight.borrow() == 0 && !self.is_kept.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

/// A request that is in flight.
pub(super) struct InFlight(Arc<Usage>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.send_modify(|count| *count -= 1);
    }
}

/// The body of a response, which keeps its request in flight.
pub(super) struct TrackedBody<B> {
    pub(super) body: B,
    pub(super) request: InFlight,
}

impl<B: Body<Data = Bytes> + Unpin> Body for TrackedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && frame.data_ref().is_some_and(|part| part.len() > SMALL_PART_BYTES_MAX)
        {
            self.request.0.keep();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_only_after_small_responses_have_ended() {
        let usage = Arc::new(Usage::default());
        let is_idle = async || tokio::time::timeout(10 * IDLE_AFTER, usage.idle()).await.is_ok();
        for (bytes, is_idle_afterwards) in [(SMALL_PART_BYTES_MAX, true), (SMALL_PART_BYTES_MAX + 1, false)] {
            let body = Full::new(Bytes::from(vec![0; bytes]));
            let response = TrackedBody { body, request: usage.begin_request() };
            assert!(!is_idle().await);
            response.collect().await.unwrap();
            assert_eq!(is_idle().await, is_idle_afterwards);
        }
    }
}
