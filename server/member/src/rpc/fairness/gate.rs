//! [`Gate`]: admits requests while a [`Capacity`] is not used up, and queues the others fairly.

use std::sync::Arc;
use std::time::Duration;

use kelson_shared::rpc::errors::ClientError;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backlog::Waiter;
use super::queue::{FairQueue, FlowKey};

/// What a gate hands out.
pub(crate) trait Capacity {
    /// Takes capacity for a request of `cost`, if there is any.
    fn try_take(&mut self, cost: u64) -> bool;
    /// Releases the capacity that a request has taken. `took` is the time for which it was used, if the
    /// request has succeeded.
    fn give_back(&mut self, cost: u64, took: Option<Duration>);
}

/// A capacity of this many requests, whatever their cost.
pub(crate) struct Slots(pub usize);

impl Capacity for Slots {
    fn try_take(&mut self, _: u64) -> bool {
        self.0.checked_sub(1).map(|left| self.0 = left).is_some()
    }

    fn give_back(&mut self, _: u64, _: Option<Duration>) {
        self.0 += 1;
    }
}

/// When a waiting request gives up: once it is `timeout` old, and no admitted request has succeeded for as
/// long.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// When the request reached the member.
    pub arrived: Instant,
    pub timeout: Duration,
}

/// A capacity and its queue.
pub(crate) struct Gate<C>(Arc<Mutex<State<C>>>);

struct State<C> {
    capacity: C,
    /// A request is admitted by a message.
    waiting: FairQueue<oneshot::Sender<()>>,
    /// The number of requests that hold a permit.
    admitted: usize,
    /// When one of them last succeeded, or the gate last was idle.
    progressed: Instant,
}

impl<C: Capacity> State<C> {
    fn admit_waiting(&mut self) {
        loop {
            // The second too, so that a small write does not wait behind a large one for capacity that it
            // does not need.
            let mut next = self.waiting.flows().take(2);
            let Some((flow, _)) = next.find(|(_, cost)| self.capacity.try_take(*cost)) else {
                return;
            };
            drop(next);
            self.admitted += 1;
            if let Some(admit) = self.waiting.serve(flow) {
                // A ticket leaves the queue under the lock before it drops its receiver.
                let _ = admit.send(());
            }
        }
    }

    fn give_back(&mut self, cost: u64, took: Option<Duration>) {
        self.admitted -= 1;
        self.capacity.give_back(cost, took);
    }
}

impl<C: Capacity> Gate<C> {
    pub(crate) fn new(capacity: C) -> Self {
        Self(Arc::new(Mutex::new(State {
            capacity,
            waiting: FairQueue::default(),
            admitted: 0,
            progressed: Instant::now(),
        })))
    }

    /// Returns what `read` finds in the capacity, and the number of waiting requests.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&C) -> T) -> (T, usize) {
        let state = self.0.lock();
        (read(&state.capacity), state.waiting.len())
    }

    /// Admits a request that takes `cost` of the capacity. It is refused with "too many requests" by the
    /// backlog, or when its `patience` ends.
    pub(crate) async fn enter(
        &self,
        waiter: Waiter<'_>,
        cost: u64,
        patience: Option<Patience>,
    ) -> Result<Permit<C>, ClientError> {
        let ticket = {
            let mut state = self.0.lock();
            if let Some(permit) = self.admit_at_once(&mut state, cost) {
                return Ok(permit);
            }
            let (admit, mut admitted) = oneshot::channel();
            let number = state.waiting.push(waiter.flow.key(), cost, 0, admit);
            state.admit_waiting();
            if admitted.try_recv().is_ok() {
                return Ok(self.permit(cost));
            }
            Ticket { gate: self, place: (waiter.flow.key(), number), cost, admitted }
        };
        // Boxed, so that the future of a request that does not wait stays small.
        Box::pin(self.wait(ticket, waiter, patience)).await
    }

    /// Admits optional work that takes `cost` of the capacity, if that is free and no request waits for it.
    pub(crate) fn try_enter(&self, cost: u64) -> Option<Permit<C>> {
        self.admit_at_once(&mut self.0.lock(), cost)
    }

    fn admit_at_once(&self, state: &mut State<C>, cost: u64) -> Option<Permit<C>> {
        if !state.waiting.is_empty() || !state.capacity.try_take(cost) {
            return None;
        }
        let permit = self.permit(cost);
        if state.admitted == 0 {
            state.progressed = permit.began;
        }
        state.admitted += 1;
        Some(permit)
    }

    async fn wait(
        &self,
        mut ticket: Ticket<'_, C>,
        waiter: Waiter<'_>,
        patience: Option<Patience>,
    ) -> Result<Permit<C>, ClientError> {
        let _wait = waiter.flow.wait();
        let turn = async {
            let Some(Patience { arrived, timeout }) = patience else {
                return (&mut ticket.admitted).await.is_ok();
            };
            let mut since = arrived;
            loop {
                if let Ok(answer) = tokio::time::timeout_at(since + timeout, &mut ticket.admitted).await {
                    return answer.is_ok();
                }
                let progressed = self.0.lock().progressed;
                if progressed <= since {
                    return false;
                }
                since = progressed;
            }
        };
        if !waiter.wait_for(turn).await? {
            waiter.flow.refused();
            return Err(ClientError::TooManyRequests);
        }
        Ok(self.permit(ticket.cost))
    }

    fn permit(&self, cost: u64) -> Permit<C> {
        Permit { state: self.0.clone(), cost, began: Instant::now(), has_succeeded: false }
    }
}

/// A place in the queue. Dropping it leaves the queue, or releases the permit of an admission that was not
/// noticed.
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
            state.give_back(self.cost, None);
        }
        state.admit_waiting();
    }
}

/// The capacity that an admitted request holds, released on drop.
pub(crate) struct Permit<C: Capacity> {
    state: Arc<Mutex<State<C>>>,
    cost: u64,
    began: Instant,
    has_succeeded: bool,
}

impl<C: Capacity> Permit<C> {
    /// Releases the permit, and lets the capacity learn from the time that the request took.
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl<C: Capacity> Drop for Permit<C> {
    fn drop(&mut self) {
        let ended = self.has_succeeded.then(Instant::now);
        let mut state = self.state.lock();
        state.progressed = ended.unwrap_or(state.progressed);
        state.give_back(self.cost, ended.map(|ended| ended - self.began));
        state.admit_waiting();
    }
}
