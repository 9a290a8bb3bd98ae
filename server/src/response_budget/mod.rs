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
//! A request holds no reservation while it waits for one, so waiting cannot deadlock. Each pool serves
//! its queue in arrival order.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::status::{ClientError, Code};

/// The default of `--response-memory-bytes`. A streamed response reserves about 2 MiB whatever its length, so this
/// admits about 300 of them concurrently.
pub const RESPONSE_MEMORY_BYTES_DEFAULT: u64 = 1024 * 1024 * 1024;

/// The smallest `--response-memory-bytes`: enough for two streamed responses with records of the default maximum size.
pub const RESPONSE_MEMORY_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Maximum number of reads that run concurrently off the runtime; the others wait. Each may use an equal
/// share of the scratch pool.
pub(crate) const LONG_READS_MAX: usize = 4;

/// Responses of up to this many bytes are not counted: they are about the size of their HTTP/2 stream's own state.
const EXEMPT_BYTES_MAX: usize = 1024;

/// The largest reservation that the small pool serves, in bytes.
const SMALL_BYTES_MAX: usize = 128 * 1024;

/// Requests that may wait for one pool. Further ones are refused immediately.
const WAITING_MAX: usize = 1024;

/// A handle to the budget; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ResponseBudget(Arc<Mutex<State>>);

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
        if bytes <= SMALL_BYTES_MAX {
            Self::Small
        } else {
            Self::Large
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// Indexed by [`Kind`].
    pools: [Pool; 3],
    next_ticket: u64,
    refused: u64,
}

#[derive(Debug, Default)]
struct Pool {
    limit: usize,
    reserved: usize,
    /// The bytes that each waiting request needs, by ticket, which is arrival order.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

impl Pool {
    /// An empty pool admits any size, so that a response larger than the pool is served, alone.
    fn fits(&self, bytes: usize) -> bool {
        self.reserved == 0 || self.reserved.saturating_add(bytes) <= self.limit
    }

    fn is_half_free_after(&self, bytes: usize) -> bool {
        self.waiting.is_empty() && self.reserved.saturating_add(bytes) <= self.limit / 2
    }

    /// Frees `bytes` and admits the waiting requests that fit.
    fn release(&mut self, bytes: usize) {
        self.reserved -= bytes;
        while let Some((_, (wanted, _))) = self.waiting.first_key_value()
            && self.fits(*wanted)
            && let Some((_, (wanted, admitted))) = self.waiting.pop_first()
        {
            self.reserved += wanted;
            // If the request is being cancelled, its `Ticket` frees the bytes again.
            let _ = admitted.send(());
        }
    }
}

impl Default for ResponseBudget {
    fn default() -> Self {
        let budget = Self(Arc::default());
        budget.set_limit(RESPONSE_MEMORY_BYTES_DEFAULT);
        budget
    }
}

impl ResponseBudget {
    /// Sets the limit, in bytes. To be called before the first reservation.
    pub(crate) fn set_limit(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let (small, scratch) = (bytes / 8, bytes / 4);
        let pools = &mut self.0.lock().pools;
        pools[Kind::Small as usize].limit = small;
        pools[Kind::Scratch as usize].limit = scratch;
        pools[Kind::Large as usize].limit = bytes - small - scratch;
    }

    /// Returns the current metrics.
    pub(crate) fn usage(&self) -> BudgetUsage {
        let state = self.0.lock();
        BudgetUsage {
            limit_bytes: state.pools.iter().map(|pool| pool.limit).sum(),
            reserved_bytes: state.pools.iter().map(|pool| pool.reserved).sum(),
            waiting: state.pools.iter().map(|pool| pool.waiting.len()).sum(),
            refused: state.refused,
        }
    }

    /// Whether the small or the large pool is more than half full.
    pub(crate) fn is_under_pressure(&self) -> bool {
        let [small, large, _] = &self.0.lock().pools;
        !small.is_half_free_after(0) || !large.is_half_free_after(0)
    }

    /// Reserves `bytes` if they are free and no earlier request waits for them.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        if bytes <= EXEMPT_BYTES_MAX {
            return Some(Reservation::default());
        }
        let kind = Kind::of(bytes);
        let pool = &mut self.0.lock().pools[kind as usize];
        (pool.waiting.is_empty() && pool.fits(bytes)).then(|| {
            pool.reserved += bytes;
            self.reservation(kind, bytes)
        })
    }

    /// Reserves `bytes` for an optional buffer, if memory is plentiful.
    pub(crate) fn try_reserve_spare(&self, bytes: usize) -> Option<Reservation> {
        let pool = &mut self.0.lock().pools[Kind::Large as usize];
        pool.is_half_free_after(bytes).then(|| {
            pool.reserved += bytes;
            self.reservation(Kind::Large, bytes)
        })
    }

    /// Reserves `bytes`, waiting up to `timeout`. Refused with ResourceExhausted after that, or if the queue is full.
    pub(crate) async fn reserve(&self, bytes: usize, timeout: Duration) -> Result<Reservation, ClientError> {
        if let Some(reservation) = self.try_reserve(bytes) {
            return Ok(reservation);
        }
        let waiting = self.0.lock().pools[Kind::of(bytes) as usize].waiting.len();
        if waiting < WAITING_MAX
            && let Ok(reservation) = tokio::time::timeout(timeout, self.wait_for(bytes)).await
        {
            return Ok(reservation);
        }
        self.0.lock().refused += 1;
        let text = "etcdserver: response memory budget exhausted";
        Err(ClientError::other(Code::ResourceExhausted, text))
    }

    /// Reserves `bytes`, however long that takes: for the response to an applied write, which must not be refused.
    /// Such waiters are few, because writes reserve before they are proposed once the budget is under pressure.
    pub(crate) async fn wait_for(&self, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        kelson_storage::cover!("response_waited_for_memory");
        let (admit, admitted) = oneshot::channel();
        let mut ticket = {
            let mut state = self.0.lock();
            state.next_ticket += 1;
            let (number, kind) = (state.next_ticket, Kind::of(bytes));
            let pool = &mut state.pools[kind as usize];
            pool.waiting.insert(number, (bytes, admit));
            // Another thread may have freed memory since the attempt above.
            pool.release(0);
            Ticket {
                number,
                reservation: self.reservation(kind, bytes),
            }
        };
        // The sender leaves the queue only when the request is admitted or the ticket is dropped.
        let _ = admitted.await;
        std::mem::take(&mut ticket.reservation)
    }

    /// Counts `bytes` even beyond the limit: for the small response that apply has already read for a write.
    pub(crate) fn charge(&self, bytes: usize) -> Reservation {
        if bytes <= EXEMPT_BYTES_MAX {
            return Reservation::default();
        }
        let kind = Kind::of(bytes);
        self.0.lock().pools[kind as usize].reserved += bytes;
        self.reservation(kind, bytes)
    }

    /// Bytes that one sort may use while it runs.
    pub(crate) fn scratch_bytes(&self) -> usize {
        self.0.lock().pools[Kind::Scratch as usize].limit / LONG_READS_MAX
    }

    /// Counts one sort's scratch memory. It is always free, because sorts run only in long reads, which are limited.
    pub(crate) fn scratch(&self) -> Reservation {
        let bytes = self.scratch_bytes();
        self.0.lock().pools[Kind::Scratch as usize].reserved += bytes;
        self.reservation(Kind::Scratch, bytes)
    }

    fn reservation(&self, kind: Kind, bytes: usize) -> Reservation {
        Reservation {
            held: Some((self.clone(), kind)),
            bytes,
        }
    }
}

/// A place in a pool's queue. Dropping it leaves the queue, or frees the bytes if the request was admitted meanwhile.
struct Ticket {
    number: u64,
    /// Not counted in the pool while the ticket is queued.
    reservation: Reservation,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some((budget, kind)) = &self.reservation.held
            && budget.0.lock().pools[*kind as usize]
                .waiting
                .remove(&self.number)
                .is_some()
        {
            // Releasing nothing still admits the requests that were queued behind this one.
            self.reservation.bytes = 0;
        }
    }
}

/// Bytes of the budget, freed on drop. The default holds none.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    held: Option<(ResponseBudget, Kind)>,
    bytes: usize,
}

impl Reservation {
    /// Whether nothing is counted.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_none()
    }

    /// Returns a reservation of exactly `bytes`: a part of this one, or else a new one if that is free immediately.
    pub(crate) fn try_resize(mut self, budget: &ResponseBudget, bytes: usize) -> Option<Self> {
        match (&self.held, self.bytes.checked_sub(bytes)) {
            (Some((_, kind)), Some(excess)) => {
                budget.0.lock().pools[*kind as usize].release(excess);
                self.bytes = bytes;
                Some(self)
            }
            _ => {
                drop(self);
                budget.try_reserve(bytes)
            }
        }
    }

    /// Adds `bytes` for an optional buffer to a reservation in the large pool, if memory is plentiful.
    pub(crate) fn try_add_spare(&mut self, bytes: usize) -> bool {
        if let Some((budget, Kind::Large)) = &self.held
            && let Some(mut spare) = budget.try_reserve_spare(bytes)
        {
            self.bytes += std::mem::take(&mut spare.bytes);
            return true;
        }
        bytes == 0
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((budget, kind)) = &self.held {
            budget.0.lock().pools[*kind as usize].release(self.bytes);
        }
    }
}
