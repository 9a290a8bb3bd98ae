//! [`SendQueue`]: the bounded response queue between the hub and one client stream.
//!
//! The hub pushes and the stream pops; neither waits for the other. If the queue is full, the hub marks the
//! watcher as unsynced, and asks to be notified when the queue has drained.
//!
//! The responses to a client's requests (created, canceled) must never be dropped, so they are queued even if
//! the queue is full. They are bounded in another way: each request takes one of the stream's few *permits*,
//! which is released only when its response leaves the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_raft::metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum number of queued event and progress responses per stream. Source: the capacity of etcd's watch
/// stream channel.
pub(crate) const STREAM_RESPONSES_MAX: usize = 128;

/// Queued bytes at which a stream counts as full. The last response pushed may exceed it by its own size.
pub(crate) const STREAM_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A queued response.
pub(crate) struct Queued {
    /// The message to send.
    pub(crate) response: WatchResponse,
    /// Whether the client wants large responses in fragments.
    pub(crate) fragment: bool,
    /// Approximate size, in bytes.
    pub(crate) bytes: usize,
    /// The permit of the request that this responds to, released when the response is dequeued.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// The result of dequeuing.
pub(crate) struct Taken {
    /// The next response; `None` if the queue has ended.
    pub(crate) queued: Option<Queued>,
    /// Whether the hub is waiting for capacity and must be notified that the queue has drained.
    pub(crate) notify_hub: bool,
}

/// A stream's response queue, bounded in count and in bytes. The hub pushes and the stream pops.
pub(crate) struct SendQueue {
    responses_max: usize,
    bytes_max: usize,
    inner: Mutex<Inner>,
    /// The events in all queues of the hub.
    pending_events: Arc<Gauge>,
}

#[derive(Default)]
struct Inner {
    queue: VecDeque<Queued>,
    /// The number of queued responses that count towards `responses_max`, which are those without a permit.
    counted: usize,
    bytes: usize,
    /// The waker of the stream, if it is waiting for a response.
    reader: Option<Waker>,
    /// Whether the hub has asked to be notified when the queue has drained.
    hub_waits: bool,
    ended: bool,
}

impl Queued {
    fn events(&self) -> i64 {
        self.response.events.len() as i64
    }
}

impl Drop for SendQueue {
    fn drop(&mut self) {
        let unsent: i64 = self.inner.get_mut().queue.iter().map(Queued::events).sum();
        self.pending_events.add(-unsent);
    }
}

impl SendQueue {
    /// Creates an empty queue with the limits of a client stream, which counts its events in
    /// `pending_events`.
    pub(crate) fn new(pending_events: Arc<Gauge>) -> Self {
        let mut queue = Self::bounded(STREAM_RESPONSES_MAX, STREAM_BYTES_MAX);
        queue.pending_events = pending_events;
        queue
    }

    /// Creates an empty queue with the given limits.
    pub(crate) fn bounded(responses_max: usize, bytes_max: usize) -> Self {
        Self { responses_max, bytes_max, inner: Mutex::new(Inner::default()), pending_events: Arc::default() }
    }

    fn is_full(&self, inner: &Inner) -> bool {
        inner.counted >= self.responses_max || inner.bytes >= self.bytes_max
    }

    /// Whether the queue is at most half full. The hysteresis avoids waking the hub for every response that a
    /// slow client reads.
    fn has_drained(&self, inner: &Inner) -> bool {
        inner.counted <= self.responses_max / 2 && inner.bytes <= self.bytes_max / 2
    }

    /// Whether a response with events may be pushed.
    pub(crate) fn has_capacity(&self) -> bool {
        !self.is_full(&self.inner.lock())
    }

    /// Whether the queue is full, or the hub is still waiting for it to drain.
    pub(crate) fn blocks_hub(&self) -> bool {
        let inner = self.inner.lock();
        inner.hub_waits || self.is_full(&inner)
    }

    /// Appends a response. Unless it carries a permit, the caller must have checked
    /// [`SendQueue::has_capacity`].
    pub(crate) fn push(&self, queued: Queued) {
        let reader = {
            let mut inner = self.inner.lock();
            inner.counted += usize::from(queued.permit.is_none());
            inner.bytes += queued.bytes;
            self.pending_events.add(queued.events());
            inner.queue.push_back(queued);
            inner.reader.take()
        };
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// If the queue is more than half full, requests a notification for the hub once it has drained to that
    /// level, and returns `true`. Otherwise it returns `false`.
    pub(crate) fn wait_for_capacity(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.hub_waits = !self.has_drained(&inner);
        inner.hub_waits
    }

    /// Dequeues the next response, or registers `waker` to be woken when there is one.
    pub(crate) fn poll_take(&self, waker: &Waker) -> Poll<Taken> {
        let mut inner = self.inner.lock();
        let Some(queued) = inner.queue.pop_front() else {
            if inner.ended {
                return Poll::Ready(Taken { queued: None, notify_hub: false });
            }
            inner.reader = Some(waker.clone());
            return Poll::Pending;
        };
        inner.counted -= usize::from(queued.permit.is_none());
        inner.bytes -= queued.bytes;
        debug_assert!(
            !inner.queue.is_empty() || (inner.counted, inner.bytes) == (0, 0),
            "an empty queue counts as partly full"
        );
        self.pending_events.add(-queued.events());
        let notify_hub = inner.hub_waits && self.has_drained(&inner);
        inner.hub_waits &= !notify_hub;
        Poll::Ready(Taken { queued: Some(queued), notify_hub })
    }

    /// Closes the queue. The stream ends after the responses already queued.
    pub(crate) fn end(&self) {
        let reader = {
            let mut inner = self.inner.lock();
            inner.ended = true;
            inner.reader.take()
        };
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_pending_until_they_are_read_or_their_stream_ends() {
        let pending = Arc::new(Gauge::default());
        let queue = SendQueue::new(pending.clone());
        for events in [2, 3] {
            let response =
                WatchResponse { events: vec![bytes::Bytes::new(); events], ..WatchResponse::default() };
            crate::watch::hub::push(&queue, response, false, None);
        }
        assert_eq!(pending.get(), 5);
        assert!(queue.poll_take(Waker::noop()).is_ready());
        assert_eq!(pending.get(), 3);
        drop(queue);
        assert_eq!(pending.get(), 0);
    }
}
