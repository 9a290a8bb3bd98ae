//! `ResponseBudget`: the member-wide bound on the memory of responses that clients have not read yet.
//!
//! The limit is divided into three pools, so that one kind of use cannot starve another:
//!
//! | pool | share | used by |
//! |---|---|---|
//! | small | 12.5% | reservations of up to 128 KiB |
//! | large | 62.5% | larger reservations; optional buffers only while the pool stays at most half full |
//! | scratch | 25% | sorts, in equal parts for the reads that may run concurrently |
//!
//! A request holds no reservation while it waits for one, so waiting cannot deadlock. `pool.rs` shares a pool
//! fairly among the flows that use it.
//!
//! A reservation lasts until the last byte has been written to the socket, or until the client cancels or
//! disconnects. A streamed response reserves the most that it can hold. The responses of LeaseTimeToLive,
//! LeaseLeases and an election's Leader are built in memory and counted whole, so a pool can exceed its limit
//! by one of them.
//!
//! Some memory is outside the budget:
//!
//! * Watch streams, whose send queues have their own bound.
//! * An election's Observe, which HTTP/2 flow control limits to 400 KiB and 3 messages.
//! * The JSON gateway's conversion: about 100 KiB and one value per call, or up to 5 MiB of one message of a
//!   stream.
//! * The index nodes that a streamed response keeps alive after later writes have replaced them.

mod pool;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use kelson_shared::config::limits::RESPONSE_MEMORY_BYTES_DEFAULT;
use kelson_shared::rpc::errors::{ClientError, Code};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::pool::{Pool, STALL_TIMEOUT};
use crate::rpc::fairness::{Flow, Waiter};

/// Maximum number of reads that run concurrently off the runtime; the others wait. Each may use an equal
/// share of the scratch pool.
pub(crate) const LONG_READS_MAX: usize = 4;

/// Responses of up to this many bytes are not counted: they are about the size of their HTTP/2 stream's own
/// state.
const EXEMPT_BYTES_MAX: usize = 1024;

/// The largest reservation that the small pool serves, in bytes.
const SMALL_BYTES_MAX: usize = 128 * 1024;

/// Interval at which a waiting request looks whether its pool makes progress, and for a stalled connection to
/// close.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A member's budget, which clones share. Each reservation counts for the [`Flow`] that makes it.
#[derive(Clone, Debug)]
pub(crate) struct ResponseBudget {
    state: Arc<Mutex<State>>,
}

/// The budget's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetUsage {
    pub limit_bytes: usize,
    pub reserved_bytes: usize,
    pub waiting: usize,
    pub refused: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Small,
    Large,
    Scratch,
}

impl Kind {
    fn of(bytes: usize) -> Self {
        if bytes <= SMALL_BYTES_MAX { Self::Small } else { Self::Large }
    }
}

#[derive(Debug, Default)]
struct State {
    /// Indexed by [`Kind`].
    pools: [Pool; 3],
    refused: u64,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        let budget = Self { state: Arc::default() };
        budget.set_limit(RESPONSE_MEMORY_BYTES_DEFAULT);
        budget
    }
}

impl ResponseBudget {
    /// Sets the limit, in bytes. To be called before the first reservation.
    pub(crate) fn set_limit(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let (small, scratch) = (bytes / 8, bytes / 4);
        let pools = &mut self.state.lock().pools;
        pools[Kind::Small as usize].limit = small;
        pools[Kind::Scratch as usize].limit = scratch;
        pools[Kind::Large as usize].limit = bytes - small - scratch;
    }

    /// Returns the current metrics.
    pub(crate) fn usage(&self) -> BudgetUsage {
        let state = self.state.lock();
        BudgetUsage {
            limit_bytes: state.pools.iter().map(|pool| pool.limit).sum(),
            reserved_bytes: state.pools.iter().map(|pool| pool.reserved).sum(),
            waiting: state.pools.iter().map(|pool| pool.waiting.len()).sum(),
            refused: state.refused,
        }
    }

    /// Whether the small or the large pool is more than half full.
    pub(crate) fn is_under_pressure(&self) -> bool {
        let [small, large, _] = &self.state.lock().pools;
        !small.is_half_free_after(0) || !large.is_half_free_after(0)
    }

    /// Reserves `bytes` if they are free and no earlier request waits for them.
    pub(crate) fn try_reserve(&self, flow: &Flow, bytes: usize) -> Option<Reservation> {
        if bytes <= EXEMPT_BYTES_MAX {
            return Some(Reservation::default());
        }
        let kind = Kind::of(bytes);
        let pool = &mut self.state.lock().pools[kind as usize];
        pool.try_take(flow, bytes).then(|| self.reservation(flow, kind, bytes))
    }

    /// Reserves `bytes` for an optional buffer, if memory is plentiful.
    pub(crate) fn try_reserve_spare(&self, flow: &Flow, bytes: usize) -> Option<Reservation> {
        let pool = &mut self.state.lock().pools[Kind::Large as usize];
        pool.is_half_free_after(bytes).then(|| {
            pool.take(flow, bytes);
            self.reservation(flow, Kind::Large, bytes)
        })
    }

    /// Reserves `bytes`. It waits for as long as the pool's responses are being read, and is refused with
    /// ResourceExhausted once none has been for `timeout`, or by the backlog.
    pub(crate) async fn reserve(
        &self,
        waiter: Waiter<'_>,
        bytes: usize,
        timeout: Duration,
    ) -> Result<Reservation, ClientError> {
        let flow = waiter.flow;
        if let Some(reservation) = self.try_reserve(flow, bytes) {
            return Ok(reservation);
        }
        // Stalled connections are closed before that, which ends the wait.
        let timeout = timeout + if flow.is_none() { Duration::ZERO } else { STALL_TIMEOUT };
        let refusal = match Box::pin(waiter.wait_for(self.queue(flow, bytes, timeout))).await {
            Ok(Some(reservation)) => return Ok(reservation),
            Ok(None) => {
                flow.refused();
                let text = "etcdserver: response memory budget exhausted";
                ClientError::other(Code::ResourceExhausted, text)
            }
            Err(refusal) => refusal,
        };
        self.state.lock().refused += 1;
        Err(refusal)
    }

    /// Reserves `bytes`, however long that takes: for the response to an applied write, which must not be
    /// refused. Such waiters are few, because writes reserve before they are proposed once the budget is
    /// under pressure.
    pub(crate) async fn wait_for(&self, flow: &Flow, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(flow, bytes) {
            return reservation;
        }
        loop {
            if let Some(reservation) = self.queue(flow, bytes, Duration::MAX).await {
                return reservation;
            }
        }
    }

    /// Waits in the pool's queue. Returns `None` once the pool has made no progress for `timeout`.
    async fn queue(&self, flow: &Flow, bytes: usize, timeout: Duration) -> Option<Reservation> {
        kelson_storage::cover!("response_waited_for_memory");
        let kind = Kind::of(bytes);
        let _wait = flow.wait();
        let (admit, admitted) = oneshot::channel();
        let number = self.state.lock().pools[kind as usize].enqueue(flow, bytes, admit);
        let mut ticket = Ticket { budget: self, flow, kind, bytes, number, admitted };
        let (mut seen, mut since) = (self.state.lock().pools[kind as usize].progress, Instant::now());
        loop {
            if let Ok(answer) = tokio::time::timeout(CHECK_EVERY, &mut ticket.admitted).await {
                return answer.ok().map(|()| self.reservation(flow, kind, bytes));
            }
            let (progress, stalled) = {
                let pool = &mut self.state.lock().pools[kind as usize];
                (pool.progress, pool.stalled_holder())
            };
            if let Some((holder, held_bytes)) = stalled {
                holder.evict(held_bytes);
            }
            // A client that has paused is the cause of its own wait, and would not read a refusal either.
            if progress != seen || flow.is_stalled(CHECK_EVERY) {
                (seen, since) = (progress, Instant::now());
            } else if since.elapsed() >= timeout {
                return None;
            }
        }
    }

    /// Counts `bytes` even beyond the limit: for the small response that apply has already read for a write.
    pub(crate) fn charge(&self, flow: &Flow, bytes: usize) -> Reservation {
        if bytes <= EXEMPT_BYTES_MAX {
            return Reservation::default();
        }
        let kind = Kind::of(bytes);
        self.state.lock().pools[kind as usize].take(flow, bytes);
        self.reservation(flow, kind, bytes)
    }

    /// Bytes that one sort may use while it runs.
    pub(crate) fn scratch_bytes(&self) -> usize {
        self.state.lock().pools[Kind::Scratch as usize].limit / LONG_READS_MAX
    }

    /// Counts one sort's scratch memory. It is always free, because sorts run only in long reads, which are
    /// limited.
    pub(crate) fn scratch(&self, flow: &Flow) -> Reservation {
        let bytes = self.scratch_bytes();
        self.state.lock().pools[Kind::Scratch as usize].take(flow, bytes);
        self.reservation(flow, Kind::Scratch, bytes)
    }

    fn reservation(&self, flow: &Flow, kind: Kind, bytes: usize) -> Reservation {
        Reservation { held: Some((self.clone(), flow.clone(), kind)), bytes }
    }
}

/// A place in a pool's queue. Dropping it leaves the queue, or frees the bytes if the request was admitted
/// meanwhile.
struct Ticket<'a> {
    budget: &'a ResponseBudget,
    flow: &'a Flow,
    kind: Kind,
    bytes: usize,
    number: u64,
    admitted: oneshot::Receiver<()>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if self.admitted.is_terminated() {
            return;
        }
        let pool = &mut self.budget.state.lock().pools[self.kind as usize];
        let is_admitted =
            pool.waiting.cancel(self.flow.key(), self.number).is_none() && self.admitted.try_recv().is_ok();
        // Releasing nothing still admits the requests that were queued behind this one.
        pool.release(self.flow, if is_admitted { self.bytes } else { 0 });
    }
}

/// Bytes of the budget, freed on drop. The default holds none.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    held: Option<(ResponseBudget, Flow, Kind)>,
    bytes: usize,
}

impl Reservation {
    /// Whether nothing is counted.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_none()
    }

    /// The flow that it counts for.
    pub(crate) fn flow(&self) -> &Flow {
        static NO_FLOW: Flow = Flow::NONE;
        self.held.as_ref().map_or(&NO_FLOW, |(_, flow, _)| flow)
    }

    /// Records that the client has taken a part of the response.
    pub(crate) fn advance(&self) {
        if let Some((budget, _, kind)) = &self.held {
            budget.state.lock().pools[*kind as usize].progress += 1;
        }
    }

    /// Returns a reservation of exactly `bytes`: a part of this one, or else a new one if that is free
    /// immediately.
    pub(crate) fn try_resize(mut self, budget: &ResponseBudget, flow: &Flow, bytes: usize) -> Option<Self> {
        match (&self.held, self.bytes.checked_sub(bytes)) {
            (Some((holder, held_for, kind)), Some(excess)) => {
                holder.state.lock().pools[*kind as usize].release(held_for, excess);
                self.bytes = bytes;
                Some(self)
            }
            _ => {
                drop(self);
                budget.try_reserve(flow, bytes)
            }
        }
    }

    /// Adds `bytes` for an optional buffer to a reservation in the large pool, if memory is plentiful.
    pub(crate) fn try_add_spare(&mut self, bytes: usize) -> bool {
        if let Some((budget, flow, Kind::Large)) = &self.held
            && let Some(mut spare) = budget.try_reserve_spare(flow, bytes)
        {
            self.bytes += std::mem::take(&mut spare.bytes);
            return true;
        }
        bytes == 0
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((budget, flow, kind)) = &self.held {
            budget.state.lock().pools[*kind as usize].release(flow, self.bytes);
        }
    }
}
