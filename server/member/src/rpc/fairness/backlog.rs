//! [`Backlog`]: the one bound on the memory of all requests that a member has not begun to serve, in
//! whichever queue they wait. Beyond it, the heaviest flow's newest is refused.
//!
//! The heaviest flow is the connection with the most bytes, of the client with the most bytes. If the refused
//! request belongs to a stream, the stream ends. A request counts with its announced length from its first
//! byte on, so one connection reaches the bound with 1,000 concurrent puts of 1 MB, or with 500 through the
//! gateway. An incomplete WebSocket message is not counted, but each socket has at most one.
//!
//! Time in the backlog does not shorten a write's timeout, which starts again when the write is proposed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use kelson_shared::rpc::errors::ClientError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::flow::Flow;
use super::queue::FairQueue;

/// The memory of all requests that are incomplete or wait, in bytes.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The memory of a call apart from its message, in bytes. It limits the backlog to 131,072 calls.
pub(super) const CALL_BYTES: u64 = 8 * 1024;

/// The requests that are incomplete or wait. Dropping a sender refuses its request.
#[derive(Clone, Default)]
pub(crate) struct Backlog(Arc<Mutex<FairQueue<oneshot::Sender<()>>>>);

impl Backlog {
    /// Counts a call of `flow` that holds `bytes`, until the result is dropped.
    pub(crate) fn hold(&self, flow: &Flow, bytes: u64) -> Held {
        let (sender, refusal) = oneshot::channel();
        let mut queue = self.0.lock();
        let ticket = queue.push(flow.key(), 0, bytes + CALL_BYTES, sender);
        while queue.bytes() > BACKLOG_BYTES_MAX && queue.len() > 1 {
            drop(queue.shed());
        }
        Held { backlog: self.clone(), flow: flow.clone(), ticket, refusal }
    }

    /// Returns the memory that it counts, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.0.lock().bytes()
    }
}

/// A request in the backlog. As a future, it resolves if the request is refused.
pub(crate) struct Held {
    backlog: Backlog,
    flow: Flow,
    ticket: u64,
    refusal: oneshot::Receiver<()>,
}

impl Future for Held {
    type Output = ClientError;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ClientError> {
        let _ = ready!(Pin::new(&mut self.refusal).poll(cx));
        self.flow.refused();
        Poll::Ready(ClientError::TooManyRequests)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.backlog.0.lock().cancel(self.flow.key(), self.ticket);
    }
}

/// A request that may have to wait.
#[derive(Clone, Copy)]
pub(crate) struct Waiter<'a> {
    pub backlog: &'a Backlog,
    pub flow: &'a Flow,
    /// The memory that it holds meanwhile.
    pub bytes: u64,
}

impl Waiter<'_> {
    /// Counts the request in the backlog until `turn` resolves, unless the backlog refuses it first.
    pub(crate) async fn wait_for<T>(self, turn: impl Future<Output = T>) -> Result<T, ClientError> {
        let held = self.backlog.hold(self.flow, self.bytes);
        tokio::select! {
            biased;
            output = turn => Ok(output),
            refusal = held => Err(refusal),
        }
    }
}
