//! [`Arrivals`]: bounds the memory of requests that are still being received, by refusing the heaviest flow's newest.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::flow::Flow;
use super::queue::FairQueue;
use crate::rpc::errors::ClientError;

/// The announced size of all incomplete requests, in bytes.
const BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The incomplete requests. Dropping a sender refuses its request.
#[derive(Clone, Default)]
pub(super) struct Arrivals(Arc<Mutex<FairQueue<oneshot::Sender<()>>>>);

impl Arrivals {
    /// Counts `bytes` for `flow` until the result is dropped.
    pub(super) fn enter(&self, flow: Flow, bytes: usize) -> Arrival {
        let (sender, refusal) = oneshot::channel();
        let mut queue = self.0.lock();
        let ticket = queue.push(flow.key(), 0, bytes as u64, sender);
        while queue.bytes() > BYTES_MAX && queue.len() > 1 {
            drop(queue.shed());
        }
        Arrival {
            arrivals: self.clone(),
            flow,
            ticket,
            refusal,
        }
    }
}

/// An incomplete request. As a future, it resolves if the request is refused.
pub(crate) struct Arrival {
    arrivals: Arrivals,
    flow: Flow,
    ticket: u64,
    refusal: oneshot::Receiver<()>,
}

impl Future for Arrival {
    type Output = ClientError;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ClientError> {
        let _ = ready!(Pin::new(&mut self.refusal).poll(cx));
        self.flow.refused();
        Poll::Ready(ClientError::TooManyRequests)
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        self.arrivals.0.lock().cancel(self.flow.key(), self.ticket);
    }
}
