//! A client's watch stream as the gRPC service uses it: [`WatchRequests`] in, [`WatchResponses`] out.
//!
//! Both halves only exchange messages with the hub, the task that owns all watchers. Requests go through a
//! channel, and responses come back through the stream's [`SendQueue`]. Each request takes a permit that is
//! released when its response is dequeued, so a client that sends requests without reading cannot make the
//! member buffer without limit.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use kelson_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kelson_raft::metrics::Gauge;
use kelson_storage::auth::Actor;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::client::Client;
use super::fragment;
use super::resume::Resumption;
use super::send_queue::SendQueue;
use super::slow::SlowWatcher;

/// Maximum number of requests per stream whose responses the client has not read. Source: the capacity of the
/// control channel of etcd's watch stream.
pub(crate) const STREAM_REQUESTS_MAX: usize = 16;

/// Identifies a stream within one hub. Never reused.
pub(crate) type StreamId = u64;

/// A message from a stream to the hub. The channel is unbounded, but a stream has at most
/// [`STREAM_REQUESTS_MAX`] requests in it, and one of each other message. A status request adds one message.
pub(crate) enum Message {
    /// A stream was opened, by this client.
    Open(StreamId, Arc<SendQueue>, Client),
    /// See [`WatchRequests::expect_moved`].
    ExpectMoved(StreamId, RangeInclusive<u64>),
    /// A stream was dropped.
    Close(StreamId),
    /// The client sent a request.
    Request(StreamId, Request, OwnedSemaphorePermit),
    /// The stream's send queue has drained to half of its capacity.
    Drained(StreamId),
    /// Asks how the stream's watchers would resume.
    Resumption(StreamId, u64, oneshot::Sender<Resumption>),
    /// The status page requests the slowest watchers.
    Slowest(oneshot::Sender<Vec<SlowWatcher>>),
}

/// One client request.
pub(crate) enum Request {
    /// A request as the client sent it.
    Client(WatchRequest),
    /// A create request from this user, or from an anonymous caller. From now on the stream's other watchers
    /// also have this user's permissions.
    CreateAs(Option<Actor>, WatchCreateRequest),
    /// A create request that the service denies, and the cancel reason to return.
    Denied(WatchCreateRequest, String),
}

/// Why a watch request was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchRequestError {
    /// The stream has too many pending requests; the caller must read responses first.
    #[error("too many pending watch requests on the stream")]
    #[cfg(any(test, feature = "testing"))]
    Full,
    /// The hub has stopped, because the server is shutting down.
    #[error("watch hub stopped")]
    Stopped,
}

/// A client's watch stream: many watchers, one queue of responses. Dropping it ends all its watchers.
pub struct WatchStream {
    requests: WatchRequests,
    responses: WatchResponses,
}

impl WatchStream {
    /// Creates a stream and registers it through the channel `hub`.
    pub(crate) fn open(
        id: StreamId,
        client: Client,
        hub: mpsc::UnboundedSender<Message>,
        fragment_bytes: usize,
        pending_events: Arc<Gauge>,
    ) -> Self {
        let send_queue = Arc::new(SendQueue::new(pending_events));
        if hub.send(Message::Open(id, send_queue.clone(), client)).is_err() {
            send_queue.end();
        }
        Self {
            requests: WatchRequests {
                id,
                hub: hub.clone(),
                permits: Arc::new(Semaphore::new(STREAM_REQUESTS_MAX)),
            },
            responses: WatchResponses { id, hub, send_queue, fragments: VecDeque::new(), fragment_bytes },
        }
    }

    /// Sends `request` to the hub without waiting, like [`WatchRequests::try_request`].
    #[cfg(any(test, feature = "testing"))]
    pub fn request(&self, request: WatchRequest) -> Result<(), WatchRequestError> {
        self.requests.try_request(request)
    }

    /// Half-closes the stream and returns its responses. It accepts no further requests, and its watchers
    /// continue.
    #[cfg(any(test, feature = "testing"))]
    pub fn into_responses(self) -> WatchResponses {
        self.responses
    }

    /// Splits the stream for use by separate tasks. Dropping the requests half-closes the stream; dropping
    /// the responses ends it.
    pub fn split(self) -> (WatchRequests, WatchResponses) {
        (self.requests, self.responses)
    }
}

/// The request half of a stream. Responses arrive through [`WatchResponses`], in request order.
#[derive(Clone)]
pub struct WatchRequests {
    id: StreamId,
    hub: mpsc::UnboundedSender<Message>,
    permits: Arc<Semaphore>,
}

impl WatchRequests {
    /// Sends `request` to the hub, waiting while 16 earlier requests are pending.
    pub async fn request(&self, request: WatchRequest) -> Result<(), WatchRequestError> {
        self.send(Request::Client(request)).await
    }

    /// Sends `request` to the hub without waiting. Returns [`WatchRequestError::Full`] if 16 requests are
    /// pending.
    #[cfg(any(test, feature = "testing"))]
    pub fn try_request(&self, request: WatchRequest) -> Result<(), WatchRequestError> {
        let permit = match self.permits.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(tokio::sync::TryAcquireError::NoPermits) => return Err(WatchRequestError::Full),
            Err(tokio::sync::TryAcquireError::Closed) => return Err(WatchRequestError::Stopped),
        };
        self.send_with(Request::Client(request), permit)
    }

    /// Sends a create request on behalf of `user`. The hub cancels the stream's watchers when that user may
    /// no longer read their keys, or when the password changes that has identified the user. Until this is
    /// called, the stream is anonymous.
    pub async fn create_as(
        &self,
        user: Option<Actor>,
        request: WatchCreateRequest,
    ) -> Result<(), WatchRequestError> {
        self.send(Request::CreateAs(user, request)).await
    }

    /// Denies a create request: the response has `created` and `canceled` set, and `reason` as its cancel
    /// reason.
    ///
    /// The denial passes through the hub so that creates get their responses in order. As in etcd, a negative
    /// `start_revision` is reported in preference to `reason`.
    pub async fn deny_create(
        &self,
        request: WatchCreateRequest,
        reason: impl Into<String>,
    ) -> Result<(), WatchRequestError> {
        self.send(Request::Denied(request, reason.into())).await
    }

    /// Tells the hub that a watcher of this stream with a start revision in `starts` has probably moved here,
    /// because a member that could not serve ended its previous stream.
    pub(crate) fn expect_moved(&self, starts: RangeInclusive<u64>) {
        // The send fails only if the hub has stopped, which ends the stream anyway.
        let _ = self.hub.send(Message::ExpectMoved(self.id, starts));
    }

    /// Returns what would happen to the stream's watchers if the client created them again; `None` if the hub
    /// has stopped. The event ring of another member is assumed to hold the revisions from `recent_from` on.
    pub(crate) async fn resumption(&self, recent_from: u64) -> Option<Resumption> {
        let (reply, resumption) = oneshot::channel();
        // A failed send drops `reply`, which ends the wait.
        let _ = self.hub.send(Message::Resumption(self.id, recent_from, reply));
        resumption.await.ok()
    }

    async fn send(&self, request: Request) -> Result<(), WatchRequestError> {
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.map_err(|_closed| WatchRequestError::Stopped)?;
        self.send_with(request, permit)
    }

    fn send_with(&self, request: Request, permit: OwnedSemaphorePermit) -> Result<(), WatchRequestError> {
        let message = Message::Request(self.id, request, permit);
        self.hub.send(message).map_err(|_gone| WatchRequestError::Stopped)
    }
}

/// The response half of a stream. It yields responses ready to encode, with headers set and fragments split.
/// It ends when the hub stops, and the service then returns Unavailable. Dropping it closes the stream.
pub struct WatchResponses {
    id: StreamId,
    hub: mpsc::UnboundedSender<Message>,
    send_queue: Arc<SendQueue>,
    /// The remaining fragments of the last response dequeued.
    fragments: VecDeque<WatchResponse>,
    fragment_bytes: usize,
}

impl Stream for WatchResponses {
    type Item = WatchResponse;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchResponse>> {
        if let Some(piece) = self.fragments.pop_front() {
            return Poll::Ready(Some(piece));
        }
        let taken = ready!(self.send_queue.poll_take(context.waker()));
        if taken.notify_hub {
            // The send fails only if the hub has stopped.
            let _ = self.hub.send(Message::Drained(self.id));
        }
        let Some(queued) = taken.queued else {
            return Poll::Ready(None);
        };
        if !queued.fragment {
            return Poll::Ready(Some(queued.response));
        }
        self.fragments = fragment::split(queued.response, self.fragment_bytes);
        Poll::Ready(self.fragments.pop_front())
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        // The send fails only if the hub has stopped, and its watchers are gone then.
        let _ = self.hub.send(Message::Close(self.id));
    }
}
