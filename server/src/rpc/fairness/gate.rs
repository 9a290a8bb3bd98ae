//! [`Gate`]: admits requests while a [`Capacity`] has room, and queues the others fairly.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::flow::Flow;
use super::queue::{FairQueue, FlowKey};
use crate::rpc::errors::ClientError;

/// The memory that the requests in one gate's queue may hold, in bytes.
pub(super) const QUEUE_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The memory of a waiting call apart from its message, in bytes. It limits a queue to 65,536 calls.
const CALL_BYTES: u64 = 2048;

/// What a gate hands out.
pub(crate) trait Capacity {
    /// Takes room for a request of `cost`, if there is any.
    fn try_take(&mut self, cost: u64) -> bool;
    /// Returns that room. `took` is the time for which it was used, if the request has succeeded.
    fn give_back(&mut self, cost: u64, took: Option<Duration>);
}

/// A capacity of this many requests, whatever their cost.
pub(crate) struct Slots(pub(super) usize);

impl Capacity for Slots {
    fn try_take(&mut self, _: u64) -> bool {
        self.0.checked_sub(1).map(|left| self.0 = left).is_some()
    }

    fn give_back(&mut self, _: u64, _: Option<Duration>) {
        self.0 += 1;
    }
}

/// A capacity and its queue.
pub(crate) struct Gate<C>(Arc<Mutex<State<C>>>);

struct State<C> {
    capacity: C,
    /// A request is admitted by a message, and refused by dropping its sender.
    waiting: FairQueue<oneshot::Sender<()>>,
}

impl<C: Capacity> State<C> {
    fn admit_waiting(&mut self) {
        loop {
            let next = self.waiting.flows().next();
            let Some((flow, _)) = next.filter(|(_, cost)| self.capacity.try_take(*cost)) else {
                return;
            };
            if let Some(admit) = self.waiting.serve(flow) {
                // A ticket leaves the queue under the lock before it drops its receiver.
                let _ = admit.send(());
            }
        }
    }
}

impl<C: Capacity> Gate<C> {
    pub(super) fn new(capacity: C) -> Self {
        let waiting = FairQueue::default();
        Self(Arc::new(Mutex::new(State { capacity, waiting })))
    }

    /// Returns what `read` finds in the capacity, and the number of waiting requests.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&C) -> T) -> (T, usize) {
        let state = self.0.lock();
        (read(&state.capacity), state.waiting.len())
    }

    /// Admits a request of `flow` that takes `cost` of the capacity, and that holds `bytes` of memory while it waits.
    ///
    /// It is refused with "too many requests" after `timeout`, or when the queue is full and it is the newest request of
    /// the heaviest flow.
    pub(crate) async fn enter(
        &self,
        flow: &Flow,
        cost: u64,
        bytes: u64,
        timeout: Option<Duration>,
    ) -> Result<Permit<C>, ClientError> {
        let mut ticket = {
            let mut state = self.0.lock();
            if state.waiting.is_empty() && state.capacity.try_take(cost) {
                return Ok(self.permit(cost));
            }
            let (admit, mut admitted) = oneshot::channel();
            let number = state.waiting.push(flow.key(), cost, bytes + CALL_BYTES, admit);
            state.admit_waiting();
            if admitted.try_recv().is_ok() {
                return Ok(self.permit(cost));
            }
            while state.waiting.bytes() > QUEUE_BYTES_MAX && state.waiting.len() > 1 {
                drop(state.waiting.shed());
            }
            Ticket {
                gate: self,
                place: (flow.key(), number),
                cost,
                admitted,
            }
        };
        let _wait = flow.wait();
        let is_admitted = match timeout {
            // Boxed, so that the future of a request that does not wait stays small.
            Some(timeout) => Box::pin(tokio::time::timeout(timeout, &mut ticket.admitted))
                .await
                .is_ok_and(|answer| answer.is_ok()),
            None => (&mut ticket.admitted).await.is_ok(),
        };
        if !is_admitted {
            flow.refused();
            return Err(ClientError::TooManyRequests);
        }
        Ok(self.permit(cost))
    }

    fn permit(&self, cost: u64) -> Permit<C> {
        Permit {
            state: self.0.clone(),
            cost,
            began: Instant::now(),
            has_succeeded: false,
        }
    }
}

/// A place in the queue. Dropping it leaves the queue, or returns the room of an admission that was not noticed.
struct Ticket<'a, C: Capacity> {
    gate: &'a Gate<C>,
    place: (FlowKey, u64),
    cost: u64,
    admitted: oneshot::Receiver<()>,
}

impl<C: Capacity> Drop for Ticket<'_, C> {
    fn drop(&mut self) {
        if self.admitted.is_terminated() {
            return;
        }
        let mut state = self.gate.0.lock();
        let (flow, number) = self.place;
        if state.waiting.cancel(flow, number).is_none() && self.admitted.try_recv().is_ok() {
            state.capacity.give_back(self.cost, None);
        }
        state.admit_waiting();
    }
}

/// The room of an admitted request, returned on drop.
pub(crate) struct Permit<C: Capacity> {
    state: Arc<Mutex<State<C>>>,
    cost: u64,
    began: Instant,
    has_succeeded: bool,
}

impl<C: Capacity> Permit<C> {
    /// Returns the room, and lets the capacity learn from the time that the request took.
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl<C: Capacity> Drop for Permit<C> {
    fn drop(&mut self) {
        let took = self.has_succeeded.then(|| self.began.elapsed());
        let mut state = self.state.lock();
        state.capacity.give_back(self.cost, took);
        state.admit_waiting();
    }
}
