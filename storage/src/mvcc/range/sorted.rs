//! Sorting a range in bounded memory, by repeated top-k selection.
//!
//! Each pass scans the whole range, and keeps the smallest entries that rank after those of the previous
//! pass, as many as the limits allow. With room for two entries, the values 5, 1, 4, 2, 3 take three passes,
//! which yield 1, 2, then 3, 4, then 5. A range that fits takes one pass, and a sort by value of a range many
//! times larger is slow.
//!
//! Only a sort by value reads records; the other sort targets are in the index. Between passes the sorter
//! holds only revisions and sizes, and the rank at which the next pass starts.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Found, RangeRead, Reading, Records, Scan, candidates_max, limit_of};
use crate::command::{Range, SortOrder, SortTarget};
use crate::error::Fault;
use crate::key_value::KeyValue;
use crate::revision::Revision;

/// Bytes of records that a sort by value loads in one lookup; a larger record is loaded alone.
const LOAD_BYTES: usize = 256 * 1024;

/// Bytes of scratch memory per candidate, not counting its value. The heap's capacity doubles as it grows.
const CANDIDATE_BYTES: usize = 2 * size_of::<Candidate>();

/// The memory that a sort may use.
#[derive(Clone, Copy, Debug)]
pub struct SortLimits {
    entries_max: usize,
    scratch_bytes: usize,
}

impl SortLimits {
    /// Bytes that a sort holds between passes for each selected entry.
    pub const ENTRY_BYTES: usize = size_of::<Entry>();

    /// Limits under which a pass uses about `scratch_bytes` and selects at most `entries_max` entries.
    /// A pass always selects at least one.
    pub fn new(entries_max: usize, scratch_bytes: usize) -> Self {
        Self { entries_max: entries_max.min(scratch_bytes / CANDIDATE_BYTES).max(1), scratch_bytes }
    }

    /// The most entries that one pass selects.
    pub fn entries_max(self) -> usize {
        self.entries_max
    }
}

/// What a record is sorted by. One sort uses one variant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(u64),
    Value(Box<[u8]>),
    ValueDescending(Reverse<Box<[u8]>>),
}

/// A record's place in the result. `position` is its place in key order, which breaks ties in both sort
/// directions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    key: SortKey,
    position: usize,
}

/// Where a selected record is stored, and its sizes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    modified: Revision,
    stored_bytes: u32,
    returned_bytes: u32,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    rank: Rank,
    entry: Entry,
}

impl Candidate {
    fn of(found: &Found, position: usize, range: &Range) -> Self {
        let descends = range.sort_order == SortOrder::Descend;
        let number = |number: u64| SortKey::Number(if descends { !number } else { number });
        let key = match range.sort_target {
            SortTarget::Key => number(position as u64),
            SortTarget::Version => number(found.version),
            SortTarget::Create => number(found.create),
            SortTarget::Mod => number(found.modified.main),
            SortTarget::Value => {
                // Copied, because a record can keep a much larger shared buffer alive.
                let kv = found.kv.as_deref().and_then(KeyValue::decode);
                let value = kv.unwrap_or_default().value.into();
                if descends { SortKey::ValueDescending(Reverse(value)) } else { SortKey::Value(value) }
            }
        };
        Self {
            rank: Rank { key, position },
            entry: Entry {
                modified: found.modified,
                stored_bytes: found.stored_bytes,
                returned_bytes: found.returned_bytes,
            },
        }
    }

    fn bytes(&self) -> usize {
        match &self.rank.key {
            SortKey::Number(_) => CANDIDATE_BYTES,
            SortKey::Value(value) | SortKey::ValueDescending(Reverse(value)) => CANDIDATE_BYTES + value.len(),
        }
    }
}

/// The smallest candidates offered so far, within the limits.
struct Smallest {
    limits: SortLimits,
    heap: BinaryHeap<Candidate>,
    bytes: usize,
    /// The smallest rank that was evicted. A larger candidate must be refused even if it fits, because the
    /// next pass starts after the last selected rank, and would skip the evicted one.
    evicted: Option<Rank>,
}

impl Smallest {
    fn offer(&mut self, candidate: Candidate) {
        if self.evicted.as_ref().is_some_and(|rank| candidate.rank > *rank) {
            return;
        }
        self.bytes += candidate.bytes();
        self.heap.push(candidate);
        while self.heap.len() > 1
            && (self.heap.len() > self.limits.entries_max || self.bytes > self.limits.scratch_bytes)
            && let Some(largest) = self.heap.pop()
        {
            self.bytes -= largest.bytes();
            self.evicted = Some(largest.rank);
        }
    }
}

/// Yields the records of one range in sort order, up to its limit.
#[derive(Default)]
pub(super) struct Sorter {
    selected: std::vec::IntoIter<Entry>,
    /// Entries that all passes have selected.
    total: usize,
    /// The rank of the last selected entry.
    after: Option<Rank>,
    is_last_pass: bool,
}

impl Sorter {
    /// Returns the next record, not yet loaded; `None` at the end.
    pub(super) fn next<R: Records>(
        &mut self,
        reading: &Reading<'_, R>,
        range: &Range,
        limits: SortLimits,
        read: &mut RangeRead,
    ) -> Result<Option<Found>, Fault> {
        if self.selected.as_slice().is_empty() && !self.is_last_pass {
            self.pass(reading, range, limits, read)?;
        }
        Ok(self.selected.next().map(|entry| Found {
            modified: entry.modified,
            stored_bytes: entry.stored_bytes,
            returned_bytes: entry.returned_bytes,
            ..Found::default()
        }))
    }

    fn pass<R: Records>(
        &mut self,
        reading: &Reading<'_, R>,
        range: &Range,
        mut limits: SortLimits,
        read: &mut RangeRead,
    ) -> Result<(), Fault> {
        let limit = limit_of(range).unwrap_or(usize::MAX);
        limits.entries_max = limits.entries_max.min(limit - self.total);
        let mut smallest = Smallest { limits, heap: BinaryHeap::new(), bytes: 0, evicted: None };
        let wanted = candidates_max(range);
        let mut scan = Scan::of(reading, range);
        let mut position = 0;
        while position < wanted
            && let Some(mut batch) = scan.next(read)?
        {
            batch.retain(|found| found.matches(range));
            batch.truncate(wanted - position);
            let mut rest = batch.as_mut_slice();
            while !rest.is_empty() {
                let (group, later) = rest.split_at_mut(load_group_len(rest));
                rest = later;
                if range.sort_target == SortTarget::Value {
                    reading.load(group, read)?;
                }
                for found in group {
                    let candidate = Candidate::of(found, position, range);
                    found.kv = None;
                    position += 1;
                    if self.after.as_ref().is_none_or(|after| candidate.rank > *after) {
                        smallest.offer(candidate);
                    }
                }
            }
        }
        let sorted = smallest.heap.into_sorted_vec();
        self.total += sorted.len();
        self.is_last_pass = smallest.evicted.is_none() || self.total == limit;
        let mut selected = Vec::with_capacity(sorted.len());
        for candidate in sorted {
            selected.push(candidate.entry);
            self.after = Some(candidate.rank);
        }
        self.selected = selected.into_iter();
        Ok(())
    }
}

/// Returns how many leading records fit in [`LOAD_BYTES`]; at least 1.
fn load_group_len(found: &[Found]) -> usize {
    let mut bytes = 0;
    let fitting = found.iter().take_while(|found| {
        bytes += found.stored_bytes as usize;
        bytes <= LOAD_BYTES
    });
    fitting.count().max(1)
}
