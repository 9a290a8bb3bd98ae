//! [`RangeQuery`]: a range read that is prepared now and carried out later, on any thread.
//!
//! A query holds a snapshot of the index, so it sees the keys of one revision however much later it runs.
//! Streamed responses and the deferred reads of a transaction use it. The records are not part of the
//! snapshot and a compaction can delete them, so each read is validated afterwards.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::ReadError;
use super::Shared;
use super::pins::Pin;
use super::state::{State, row_missing};
use crate::command::{Range, SortTarget};
use crate::error::{Fault, Rejected};
use crate::mvcc::index::IndexRoot;
use crate::mvcc::range::{
    Cursor, Earlier, FOUND_BYTES, Newest, RangeRead, RangeResult, RangeSize, Reading, Records, SortLimits,
    Span,
};
use crate::revision::Revision;
use crate::sys::{budget, parallel};
use crate::tables::{Row, RowSize};

/// Number of records that one thread loads at a time for a large sort by value.
const PART_RECORDS: usize = if cfg!(test) { 16 } else { 1024 };

/// A range and an index root. It holds no records, and clones are cheap.
///
/// Its reads are rejected as compacted if a compaction has removed what they need. A pinned query makes
/// compactions wait, for up to [`COMPACTION_DEFERRALS_MAX`](crate::limits::COMPACTION_DEFERRALS_MAX) of their
/// steps in which no cursor advances.
#[derive(Clone)]
pub struct RangeQuery(Arc<Query>);

struct Query {
    shared: Arc<Shared>,
    range: Range,
    root: IndexRoot,
    /// How an operation of a transaction sees `root`.
    earlier: Option<Earlier>,
    /// The main revision that `root` shows, possibly only in part.
    present: u64,
    /// A compaction above this revision may remove records or history that the query needs.
    floor: u64,
    /// Makes compactions beyond `floor` wait, if the query is pinned.
    pin: Option<Pin>,
    /// The generation of the store's state, which changes when a snapshot replaces it.
    generation: u64,
}

impl Query {
    fn uses_history(&self) -> bool {
        named_revision(&self.range).is_some_and(|named| named < self.present)
    }
}

/// The index as a query sees it.
pub(super) struct Basis {
    pub root: IndexRoot,
    /// The main revision that `root` shows. Within a transaction, `root` may have only its first changes.
    pub present: u64,
    /// The newest main revision that `root` shows in full.
    pub complete: u64,
}

impl RangeQuery {
    /// Binds `range` to `basis`. The caller has locked `state` and checked that the range's revision is
    /// readable.
    pub(super) fn new(shared: &Arc<Shared>, state: &State, basis: Basis, range: &Range, pins: bool) -> Self {
        Self::seeing(None, shared, state, basis, range, pins)
    }

    /// Like [`RangeQuery::new`]. With `earlier`, `basis` describes its root as seen through that.
    pub(super) fn seeing(
        earlier: Option<Earlier>,
        shared: &Arc<Shared>,
        state: &State,
        basis: Basis,
        range: &Range,
        pins: bool,
    ) -> Self {
        let floor = named_revision(range).map_or(basis.complete, |named| named.min(basis.complete));
        Self(Arc::new(Query {
            shared: Arc::clone(shared),
            // Copied, because the keys of a command are slices of its whole log entry.
            range: Range {
                key: Bytes::copy_from_slice(&range.key),
                range_end: Bytes::copy_from_slice(&range.range_end),
                ..range.clone()
            },
            root: basis.root,
            earlier,
            present: basis.present,
            floor,
            pin: pins.then(|| shared.pins.pin(floor)),
            generation: state.generation,
        }))
    }

    /// The number of keys in the range at the index root's revision: an estimate of the cost of a scan.
    pub fn keys(&self) -> u64 {
        let Query { range, root, earlier, .. } = &*self.0;
        let in_root = || Span::of(&range.key, &range.range_end).count(root);
        earlier.as_ref().map_or_else(in_root, Earlier::keys)
    }

    /// Whether the result is ordered by something other than the key, so that reading it needs scratch
    /// memory.
    pub fn is_sorted(&self) -> bool {
        self.0.range.sort_target != SortTarget::Key && !self.0.range.count_only
    }

    /// Returns the bytes of memory that [`RangeQuery::read_within`] needs for a sort by value, which reads
    /// every record of the range; `None` for any other order. At an older revision it is an estimate.
    pub fn value_sort_bytes(&self) -> Option<usize> {
        let Query { range, root, earlier, .. } = &*self.0;
        let sorts_values = range.sort_target == SortTarget::Value && !range.count_only;
        let in_root = || Span::of(&range.key, &range.range_end).bytes(root);
        let bytes =
            || earlier.as_ref().map_or_else(in_root, Earlier::bytes) + self.keys() * FOUND_BYTES as u64;
        sorts_values.then(|| usize::try_from(bytes()).unwrap_or(usize::MAX))
    }

    /// Whether the index alone decides which records the result has, and their order.
    pub fn is_index_only(&self) -> bool {
        !self.0.uses_history() && self.0.range.sort_target != SortTarget::Value
    }

    /// Returns the whole result and subtracts its size from `allowance`, or `None` if it needs more memory
    /// than that.
    pub fn read_within(&self, allowance: &mut usize) -> Result<Option<RangeResult>, ReadError> {
        self.checked(|reading, range, read| {
            let whole = reading.range_within(range, allowance)?;
            Ok(whole.map(|whole| {
                *read = whole;
                std::mem::take(&mut read.result)
            }))
        })
    }

    /// Returns the size of the result without holding its records. A sort uses about `scratch_bytes` of
    /// memory.
    pub fn measure(&self, scratch_bytes: usize) -> Result<RangeSize, ReadError> {
        self.checked(|reading, range, read| reading.measure(range, scratch_bytes, read))
    }

    /// Returns a cursor at the first record of the result.
    pub fn cursor(&self) -> RangeCursor {
        RangeCursor { query: self.clone(), cursor: Cursor::default() }
    }

    /// Runs `run`, then checks that no compaction or corruption has affected what it read.
    fn checked<T>(
        &self,
        run: impl FnOnce(&Reading<'_, Unshared<'_>>, &Range, &mut RangeRead) -> Result<T, Fault>,
    ) -> Result<T, ReadError> {
        let query = &*self.0;
        // A large sort by value loads its records on several threads, because it can send nothing until it
        // has read them all. That is not done within a budget that forbids waiting, which the other threads
        // would not obey.
        let is_large_sort = self.value_sort_bytes().is_some_and(|bytes| bytes as u64 >= parallel::BYTES_MIN);
        let reading = Reading {
            root: &query.root,
            present: query.present,
            records: &Unshared {
                shared: &query.shared,
                earlier: query.earlier.as_ref(),
                loads_in_parallel: is_large_sort && budget::may_wait(),
            },
        };
        let mut read = RangeRead::default();
        let result = run(&reading, &query.range, &mut read)?;
        if !query.uses_history() && read.lost.is_none() && read.gone.is_none() {
            return Ok(result);
        }
        let state = query.shared.state.lock();
        // A pin does not protect against an installed snapshot, which the leader may have compacted.
        let is_protected = state.generation == query.generation && query.pin.as_ref().is_some_and(Pin::holds);
        if state.compacted > Some(query.floor) && !is_protected {
            return Err(Rejected::Compacted.into());
        }
        match read.damaged(state.compacted) {
            Some(revision) => Err(row_missing(&state.tables, revision).into()),
            None => Ok(result),
        }
    }
}

impl fmt::Debug for RangeQuery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("RangeQuery")
            .field("range", &self.0.range)
            .field("present", &self.0.present)
            .finish_non_exhaustive()
    }
}

/// A query equals only its own clones.
impl PartialEq for RangeQuery {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RangeQuery {}

/// A position in the result of a [`RangeQuery`].
pub struct RangeCursor {
    query: RangeQuery,
    cursor: Cursor,
}

impl RangeCursor {
    /// The query that this cursor reads.
    pub fn query(&self) -> &RangeQuery {
        &self.query
    }

    /// Returns the next encoded `mvccpb.KeyValue`s: as many as fit in `bytes_max` of memory, but at least
    /// one. The batch is empty at the end of the result. After an error the cursor must not be used again.
    pub fn next_batch(&mut self, bytes_max: usize, limits: SortLimits) -> Result<Vec<Bytes>, ReadError> {
        self.query.0.pin.iter().for_each(Pin::advance);
        let cursor = &mut self.cursor;
        self.query.checked(|reading, range, read| cursor.next_batch(reading, range, bytes_max, limits, read))
    }
}

/// Returns the revision that `range` names; `None` if it reads the newest.
pub(super) fn named_revision(range: &Range) -> Option<u64> {
    u64::try_from(range.revision).ok().filter(|revision| *revision > 0)
}

/// Loads the store's records, and copies those that come from the overlay. A record in the overlay shares its
/// buffer with its neighbors, so a slow client would otherwise keep much more memory alive than its records'
/// size.
struct Unshared<'a> {
    shared: &'a Shared,
    earlier: Option<&'a Earlier>,
    /// Whether a lookup of many records is split over several threads.
    loads_in_parallel: bool,
}

impl Unshared<'_> {
    fn load(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>, Fault> {
        // The copy is made after the lookup, which holds the state lock.
        let found = self.shared.look_up(revisions, |row| (row.kv.clone(), true), |row| (row.kv, false))?;
        let unshare = |(kv, is_shared): (Bytes, bool)| {
            if is_shared { Bytes::copy_from_slice(&kv) } else { kv }
        };
        Ok(found.into_iter().map(|found| found.map(unshare)).collect())
    }
}

impl Records for Unshared<'_> {
    fn rows(&self, revisions: &[Revision]) -> Result<Vec<Option<Arc<Row>>>, Fault> {
        let unshare = |(row, is_shared): (Arc<Row>, bool)| match is_shared {
            true => Arc::new(Row { kv: Bytes::copy_from_slice(&row.kv), ..*row }),
            false => row,
        };
        let found =
            self.shared.look_up(revisions, |row| (Arc::clone(row), true), |row| (Arc::new(row), false))?;
        Ok(found.into_iter().map(|found| found.map(unshare)).collect())
    }

    fn pairs(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>, Fault> {
        if !self.loads_in_parallel {
            return self.load(revisions);
        }
        // Each part has neighbouring revisions, so that no two threads read the same pages.
        let mut places = Vec::from_iter(0..revisions.len());
        places.sort_unstable_by_key(|place| revisions[*place]);
        let parts = Vec::from_iter(places.chunks(PART_RECORDS));
        let load = |part: &&[usize]| self.load(&Vec::from_iter(part.iter().map(|place| revisions[*place])));
        let mut pairs = vec![None; revisions.len()];
        for (part, loaded) in parts.iter().zip(parallel::map("kelson-sort", &parts, load)) {
            for (place, pair) in part.iter().zip(loaded?) {
                pairs[*place] = pair;
            }
        }
        Ok(pairs)
    }

    fn sizes(&self, revisions: &[Revision]) -> Result<Vec<Option<RowSize>>, Fault> {
        self.shared.sizes(revisions)
    }

    fn at_or_below(&self, keys: &[Newest], main: u64) -> Vec<Option<Revision>> {
        self.shared.at_or_below(keys, main)
    }

    fn before_deletion(&self, keys: &[Newest]) -> Vec<Option<Revision>> {
        self.shared.before_deletion(keys)
    }

    fn count_change(&self, from: u64, to: u64, span: Span<'_>, changes_max: usize) -> Option<i64> {
        self.shared.count_change(from, to, span, changes_max)
    }

    fn earlier(&self) -> Option<&Earlier> {
        self.earlier
    }
}
