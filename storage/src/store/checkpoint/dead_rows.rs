//! [`DeadRows`]: the rows that a compaction has found and not yet deleted.
//!
//! A compaction finds them through links in memory, which takes 20% to 30% less CPU time than scanning the
//! rows.

use std::cmp::{Ordering, Reverse};
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::vec;

use bytes::Bytes;

use crate::key_value::key_of;
use crate::mutant;
use crate::revision::Revision;
use crate::tables::Row;

/// The number of dead rows that are collected before deletion starts (32 MiB of revisions). They are found in
/// the order of their successors, but deleted in their own revision order. Rows that share a page are then
/// deleted together, and the page is written once. With 1/8 of this value, members wrote about twice as much
/// during a compaction of 1.3 million rows that had been overwritten in random order.
const MAX: usize = 2 * 1024 * 1024;

/// Rows per sorted run. A higher value leaves fewer runs to merge; a lower one occupies a core for less time
/// per sort.
const PER_RUN: usize = if cfg!(test) { 16 } else { 32 * 1024 };

/// The memory cost of one dead key, as a number of dead rows.
const PER_DEAD_KEY: usize = 8;

/// The revisions of dead rows, kept as sorted runs that are merged when the rows are taken.
#[derive(Default)]
pub(super) struct DeadRows {
    /// The most recently found rows, not yet sorted.
    unordered: Vec<Revision>,
    /// The sorted runs. The run with the lowest revision is on top.
    runs: BinaryHeap<Run>,
    /// Keys whose tombstone is among the rows, and that tombstone, in history order.
    dead_keys: VecDeque<(Bytes, Revision)>,
}

/// A non-empty list of dead rows in revision order. Runs are ordered in reverse by their first revision, so
/// that the max-heap yields the lowest.
struct Run(vec::IntoIter<Revision>);

impl DeadRows {
    /// Examines the record at `revision` for a compaction at `target`, and adds its `previous` row, which is
    /// dead. Returns `true` if the record is itself a dead tombstone; the caller then passes it to
    /// [`DeadRows::add_tombstone`].
    pub(super) fn add(
        &mut self,
        target: u64,
        revision: Revision,
        previous: Option<Revision>,
        is_deletion: bool,
    ) -> bool {
        if let Some(previous) = previous {
            self.push(previous);
        }
        // Mutant: compaction deletes the newest version of a live key.
        if mutant!("compact-live-key") && !is_deletion && revision.main == target {
            self.push(revision);
        }
        // Mutant: compaction deletes a tombstone at the compact revision, so watchers from there miss it.
        let is_past = revision.main < target || mutant!("compact-tombstone");
        if is_deletion && !is_past {
            crate::cover!("compaction_of_tombstone_at_target");
        }
        is_deletion && is_past
    }

    fn push(&mut self, row: Revision) {
        self.unordered.push(row);
        if self.unordered.len() == PER_RUN {
            self.order();
        }
    }

    /// Sorts the unsorted rows into a run. Must be called before [`DeadRows::take`].
    pub(super) fn order(&mut self) {
        if self.unordered.is_empty() {
            return;
        }
        let mut run = std::mem::take(&mut self.unordered);
        run.sort_unstable();
        self.runs.push(Run(run.into_iter()));
    }

    /// Adds a dead tombstone and its key.
    pub(super) fn add_tombstone(&mut self, revision: Revision, tombstone: &Row) {
        self.push(revision);
        let key = key_of(&tombstone.kv);
        self.dead_keys.extend(key.map(|key| (key, revision)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unordered.is_empty() && self.runs.is_empty()
    }

    /// Whether the memory limit is reached, so that these rows must be deleted before the scan continues.
    pub(super) fn is_full(&self) -> bool {
        PER_RUN * self.runs.len() + PER_DEAD_KEY * self.dead_keys.len() >= MAX
    }

    /// Removes and returns the `rows` lowest revisions. Each key's rows are thus deleted oldest first, so a
    /// scan after a crash finds those that remain.
    pub(super) fn take(&mut self, rows: usize) -> Vec<Revision> {
        std::iter::from_fn(|| self.pop()).take(rows).collect()
    }

    /// Returns `rows`, the tail of the last [`DeadRows::take`], to the queue because they did not fit into
    /// the batch.
    pub(super) fn put_back(&mut self, rows: Vec<Revision>) {
        if !rows.is_empty() {
            self.runs.push(Run(rows.into_iter()));
        }
    }

    /// Removes and returns the keys whose tombstones are among `deletes`, the batch that was just taken.
    pub(super) fn take_keys(&mut self, deletes: &[Revision]) -> Vec<(Bytes, Revision)> {
        let last = deletes.last().copied().unwrap_or_default();
        // `dead_keys` is sorted by revision, and all earlier tombstones were taken with earlier batches.
        let dead = self.dead_keys.partition_point(|(_, tombstone)| *tombstone <= last);
        self.dead_keys.drain(..dead).collect()
    }

    fn pop(&mut self) -> Option<Revision> {
        let mut run = self.runs.peek_mut()?;
        let row = run.0.next();
        if run.first().is_none() {
            PeekMut::pop(run);
        }
        row
    }
}

impl Run {
    fn first(&self) -> Option<&Revision> {
        self.0.as_slice().first()
    }
}

impl Ord for Run {
    fn cmp(&self, other: &Self) -> Ordering {
        Reverse(self.first()).cmp(&Reverse(other.first()))
    }
}

impl PartialOrd for Run {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Run {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_go_in_history_order_however_they_were_found(
            found in proptest::collection::vec(0..1000_u64, 0..200),
            batch_rows in 1..50_usize,
        ) {
            let mut dead_rows = DeadRows::default();
            let rows: Vec<_> = found.iter().map(|main| Revision::new(*main, 0)).collect();
            for row in &rows {
                dead_rows.push(*row);
            }
            dead_rows.order();
            let mut taken = Vec::new();
            while !dead_rows.is_empty() {
                taken.extend(dead_rows.take(batch_rows));
            }
            let mut ordered = rows;
            ordered.sort_unstable();
            prop_assert_eq!(taken, ordered);
        }
    }
}
