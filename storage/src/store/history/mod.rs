//! Past events, for watchers that are behind.
//!
//! There are two ways to find the events of a key span. `scan` reads the rows of all keys in revision order,
//! which is best if most of them belong to the span. `walk` goes through the index, so its time depends only
//! on the span's keys and changes. [`StoreReader::history_of`] chooses between them, as a query planner does.

pub(super) mod saved;
mod scan;
#[cfg(test)]
mod tests;
mod walk;

use super::outcome::EventBatch;
use super::{ReadError, StoreReader};
use crate::mvcc::range::Span;

/// Number of keys and links up to which a walk is tried before any row is scanned. Such a walk takes about as
/// long as the scan of a sample.
const SHORT_WALK_STEPS: u64 = 4096;

/// Bytes of rows that a scan reads before it considers a walk again.
const SCAN_STEP_BYTES: usize = 32 * 1024;

/// A scan ends after this many times the requested bytes, even if few of its rows belong to the span.
const SCANNED_FACTOR_MAX: usize = 4;

/// Estimated cost of scanning an empty row. The unit of cost is one step of a walk: one key or one link in
/// memory.
const ROW_COST: u64 = 16;

/// Estimated bytes of a row that are read and decompressed for one unit of cost.
const BYTES_PER_COST: u64 = 32;

/// Estimated cost of looking up a row, as a multiple of the cost of scanning it.
const LOOKUP_COST_FACTOR: u64 = 2;

/// The past events of one key span.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanHistory {
    /// The span's events in revision order. A revision is never split, and one without such events is left
    /// out.
    pub batches: Vec<EventBatch>,
    /// The main revision at which the next read starts.
    pub next: u64,
    /// Bytes of the records that were read, including those of other keys. It is a measure of the work done.
    pub read_bytes: usize,
}

impl StoreReader {
    /// Returns the events of the keys in `span` from main revision `from` (inclusive) on, up to about `bytes`
    /// of records. It may return fewer, but it advances unless `from` is in the future. It reads from the
    /// disk, so it must not run on an async runtime's thread.
    ///
    /// # Errors
    /// Rejected as compacted if `from` is below the compact revision.
    pub fn history_of(&self, span: Span<'_>, from: u64, bytes: usize) -> Result<SpanHistory, ReadError> {
        let keys = {
            let root = self.shared.state.lock().visible_root();
            span.count(&root)
        };
        let mut history = SpanHistory { next: from, ..SpanHistory::default() };
        let mut sample = Sample::default();
        let mut walk_steps = (keys < SHORT_WALK_STEPS).then_some(SHORT_WALK_STEPS);
        let mut has_walked_far = false;
        loop {
            let wanted_bytes = bytes - sample.own_bytes;
            // A scan cannot stop within a revision. If the next revision is large, first try a walk, and
            // allow it as many steps as the scan of that revision would cost.
            let revision_cost = self.scan_cost_of(history.next);
            if !has_walked_far && revision_cost > keys.max(SHORT_WALK_STEPS) {
                (walk_steps, has_walked_far) = (Some(revision_cost), true);
            }
            if let Some(steps_max) = walk_steps
                && let Some(rest) = walk::read(&self.shared, span, history.next, wanted_bytes, steps_max)?
            {
                history.batches.extend(rest.batches);
                history.read_bytes += rest.read_bytes;
                history.next = rest.next;
                return Ok(history);
            }

            let scanned = self.history(history.next, SCAN_STEP_BYTES.min(wanted_bytes))?;
            let is_at_end = scanned.next == history.next;
            let own = scanned.batches.into_iter();
            history.batches.extend(own.filter_map(|batch| sample.select(span, batch)));
            (history.next, history.read_bytes) = (scanned.next, sample.bytes);
            if is_at_end || sample.own_bytes >= bytes || sample.bytes / SCANNED_FACTOR_MAX >= bytes {
                return Ok(history);
            }

            // At most one long walk is tried. If it ran out of steps, the estimate was wrong, and would be
            // wrong again.
            let rows_left = self.shared.state.lock().history.links_after(history.next - 1);
            walk_steps = match has_walked_far {
                true => None,
                false => sample.steps_worth_walking(keys, rows_left, bytes - sample.own_bytes),
            };
            has_walked_far |= walk_steps.is_some();
        }
    }

    /// Estimates the cost of scanning main revision `main`. The size of the compact revision is not known, so
    /// it counts as huge.
    fn scan_cost_of(&self, main: u64) -> u64 {
        let state = self.shared.state.lock();
        match state.compacted == Some(main) {
            true => u64::MAX,
            false => state.history.links(main) * ROW_COST,
        }
    }
}

/// The rows that a scan has read so far, and those among them that belong to the span.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    rows: u64,
    bytes: usize,
    own_rows: u64,
    own_bytes: usize,
}

impl Sample {
    /// Counts the events of `batch`, and returns those of `span`; `None` if it has none.
    fn select(&mut self, span: Span<'_>, mut batch: EventBatch) -> Option<EventBatch> {
        batch.events.retain(|event| {
            let is_own = span.contains(&event.key);
            self.rows += 1;
            self.bytes += event.kv.len();
            if is_own {
                self.own_rows += 1;
                self.own_bytes += event.kv.len();
            }
            is_own
        });
        (!batch.events.is_empty()).then_some(batch)
    }

    /// Estimates whether a walk finds `wanted_bytes` of further events sooner than the scan, for a span of
    /// `keys` keys with `rows_left` rows of all keys ahead. If so, returns the cost of that scan, beyond
    /// which the walk should give up.
    fn steps_worth_walking(self, keys: u64, rows_left: u64, wanted_bytes: usize) -> Option<u64> {
        let rows = self.rows.max(1);
        let row_cost = ROW_COST + self.bytes as u64 / rows / BYTES_PER_COST;
        let own_among = |all: u64| all.saturating_mul(self.own_rows) / rows;
        let rows_to_scan = (wanted_bytes as u64)
            .saturating_mul(rows)
            .checked_div(self.own_bytes as u64)
            .map_or(rows_left, |needed| needed.min(rows_left));
        let scan_cost = rows_to_scan * row_cost;
        // A walk visits all of the span's remaining changes, although it reads only the first ones.
        let walk_cost = keys + own_among(rows_left) + own_among(rows_to_scan) * row_cost * LOOKUP_COST_FACTOR;
        (walk_cost < scan_cost).then_some(scan_cost)
    }
}
