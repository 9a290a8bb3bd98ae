//! [`RequestBody`]: the body of a plain HTTP request, whose unread rest is discarded instead of dropped.
//!
//! hyper closes an HTTP/1.1 connection whose request body was dropped before it had arrived. The client then
//! loses a pooled connection, or gets a reset while it is still sending and never sees the response. That
//! affects Patroni, which sends `GET /version` with a body, and every request that is refused as too large.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The most that is discarded of one body, in bytes. Beyond it the connection is closed.
const DISCARD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long the rest of a body may take to arrive.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// A request body. Dropping it before its end starts a task that discards the rest.
pub(crate) struct RequestBody {
    /// `None` once it has ended.
    body: Option<Incoming>,
    tasks: TaskTracker,
    drain: CancellationToken,
}

impl RequestBody {
    /// Wraps `body`. The discarding task belongs to `tasks`, and ends when `drain` is cancelled.
    pub(crate) fn new(body: Incoming, tasks: TaskTracker, drain: CancellationToken) -> Self {
        Self { body: Some(body), tasks, drain }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let unread = self.body.take().filter(|body| !body.is_end_stream());
        // There is no runtime if the body is dropped with it.
        if let (Some(body), Ok(runtime)) = (unread, tokio::runtime::Handle::try_current()) {
            let discarding = self.drain.clone().run_until_cancelled_owned(discard(body));
            self.tasks.spawn_on(discarding, &runtime);
        }
    }
}

async fn discard(body: Incoming) {
    let mut body = Limited::new(body, DISCARD_BYTES_MAX);
    let reading = async { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} };
    // After the timeout the body is dropped, which closes the connection.
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, reading).await;
}
