//! [`Window`]: the cost of the writes that a member may have between proposal and apply.
//!
//! Proposed writes cannot be reordered, so the window should hold no more than keeps the disks and links
//! busy. Its ideal is the measured throughput times a target latency, as in delay-based congestion control.
//! It shrinks towards that while even the fastest write of a round exceeds the target, and otherwise grows
//! towards it while writes wait.

use std::time::Duration;

use tokio::time::Instant;

use super::gate::Capacity;

/// The smallest window, in bytes of cost: one full Raft entry.
pub(super) const BYTES_MIN: u64 = 1024 * 1024;

/// The largest window. With three members' windows in the log, apply stays near its own limit of unwritten
/// rows.
const BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The time that writes may spend behind each other after their proposal; at least half of the base latency.
const QUEUEING_TARGET: Duration = Duration::from_millis(20);

/// Writes of up to this cost may use an extra quarter of the window, so that they need not wait for a large
/// one to end.
const SMALL_BYTES_MAX: u64 = 16 * 1024;

/// The capacity for writes.
pub(crate) struct Window {
    bytes: u64,
    in_flight: u64,
    small_in_flight: u64,
    /// The lowest latency since the window last was at its minimum for a round. Taking it from any other
    /// round would let it creep up with the queueing that the window causes.
    base: Duration,
    round: Round,
}

/// The time from one adjustment until the first write that was admitted after it has ended.
struct Round {
    began: Instant,
    fastest: Duration,
    /// The cost of the writes that were applied.
    applied: u64,
    /// Whether a write had to wait.
    was_full: bool,
}

impl Round {
    fn begin() -> Self {
        Self { began: Instant::now(), fastest: Duration::MAX, applied: 0, was_full: false }
    }
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: BYTES_MIN,
            in_flight: 0,
            small_in_flight: 0,
            base: Duration::MAX,
            round: Round::begin(),
        }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn observe(&mut self, cost: u64, took: Duration) {
        self.round.fastest = self.round.fastest.min(took);
        self.round.applied += cost;
        let lasted = self.round.began.elapsed();
        if lasted < took {
            return;
        }
        let round = std::mem::replace(&mut self.round, Round::begin());
        self.base = if self.bytes == BYTES_MIN { round.fastest } else { self.base.min(round.fastest) };
        let target = self.base + QUEUEING_TARGET.max(self.base / 2);
        let ideal = (round.applied as f64 * target.div_duration_f64(lasted)) as u64;
        if round.fastest > target {
            self.bytes = ideal.clamp(self.bytes / 2, self.bytes).max(BYTES_MIN);
        } else if round.was_full {
            self.bytes = ideal.clamp(self.bytes, self.bytes * 2).min(BYTES_MAX);
        }
    }
}

impl Capacity for Window {
    /// The last write may exceed the window, so that one of any size is admitted.
    fn try_take(&mut self, cost: u64) -> bool {
        let is_small = cost <= SMALL_BYTES_MAX;
        if self.in_flight >= self.bytes && !(is_small && self.small_in_flight < self.bytes / 4) {
            self.round.was_full = true;
            return false;
        }
        self.in_flight += cost;
        self.small_in_flight += if is_small { cost } else { 0 };
        true
    }

    fn give_back(&mut self, cost: u64, took: Option<Duration>) {
        self.in_flight -= cost;
        self.small_in_flight -= if cost <= SMALL_BYTES_MAX { cost } else { 0 };
        if let Some(took) = took {
            self.observe(cost, took);
        }
    }
}
