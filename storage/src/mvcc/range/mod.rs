//! Range reads with the semantics of etcd's `RangeRequest`: key selection, filters, order, limit and
//! revision.
//!
//! A read at the current revision takes everything except the records from one snapshot of the index, so it
//! does not contend with the writer. A read at an older revision *traces* each key that has changed since: it
//! follows the history links back from the key's newest record (see the example in [`crate::mvcc`]).
//!
//! A read scans the index in batches, applies the filters, sorts if necessary, applies the limit, and only
//! then loads the records that remain. `cursor` and `sorted` read large results in bounded memory.

mod cursor;
mod earlier;
mod sorted;

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::cursor::Cursor;
pub use self::cursor::RangeSize;
pub use self::earlier::{Earlier, Replaced};
pub use self::sorted::SortLimits;
use super::index::{IndexRoot, KeyMeta};
use crate::command::{Range, SortOrder, SortTarget};
use crate::error::Fault;
use crate::instrument::work;
use crate::key_value::KeyValue;
use crate::revision::Revision;
use crate::sys::budget;
use crate::tables::{Row, RowSize};

/// The number of index entries in one batch of a scan. The keys of a batch are traced together.
const BATCH_KEYS: usize = 256;

/// Bytes of encoded keys at which a scan batch ends early. A key can be as large as a request.
const BATCH_KEY_BYTES: usize = 64 * 1024;

/// Past records that are loaded in one lookup. Their size is unknown until then, so this bounds the memory of
/// a scan.
const TRACE_RECORDS: usize = 8;

/// Bytes of memory that a key in a result takes in addition to its record.
pub(crate) const FOUND_BYTES: usize = size_of::<Found>();

/// A count at an older revision can either correct the current count by the creations and deletions since, or
/// scan the range. It scans if there are more than this many such changes per key in the range.
const CHANGES_PER_KEY: usize = 8;

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Encoded `mvccpb.KeyValue`s: the stored bytes themselves unless `keys_only`.
    pub kvs: Vec<Bytes>,
    /// Whether the limit excluded any matching key.
    pub more: bool,
    /// Keys in the range at the read revision, before limit and filters.
    pub count: u64,
}

/// The keys that a request's `key` and `range_end` select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span<'a> {
    /// One key.
    Key(&'a [u8]),
    /// The keys from a start key up to an optional, exclusive end key. If the end is not above the start, it
    /// selects no keys.
    From(&'a [u8], Option<&'a [u8]>),
}

impl<'a> Span<'a> {
    /// Interprets etcd's `key` and `range_end`: an empty `range_end` selects one key, and a single zero byte
    /// means no upper bound.
    pub fn of(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::Key(key),
            [0] => Self::From(key, None),
            end => Self::From(key, Some(end)),
        }
    }

    /// Whether the span selects `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        work::step();
        match self {
            Self::Key(only) => key == *only,
            Self::From(start, end) => key >= *start && end.is_none_or(|end| key < end),
        }
    }

    /// Number of live keys.
    pub fn count(&self, root: &IndexRoot) -> u64 {
        match self {
            Self::Key(key) => u64::from(root.get(key).is_some_and(|meta| meta.live)),
            Self::From(start, Some(end)) if end <= start => 0,
            Self::From(start, end) => root.count(start, *end),
        }
    }

    /// Bytes of the records of live keys.
    pub fn bytes(&self, root: &IndexRoot) -> u64 {
        match self {
            Self::Key(key) => root.get(key).filter(|meta| meta.live).map_or(0, |meta| meta.bytes.into()),
            Self::From(start, Some(end)) if end <= start => 0,
            Self::From(start, end) => root.bytes(start, *end),
        }
    }

    /// Visits the span's index entries in key order, including those of deleted keys.
    pub fn for_each(&self, root: &IndexRoot, mut visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>) {
        match self {
            Self::Key(key) => {
                if let Some(meta) = root.get(key) {
                    let _ = visit(key, &meta);
                }
            }
            Self::From(start, Some(end)) if end <= start => {}
            Self::From(start, end) => root.for_each(start, *end, budgeted(visit)),
        }
    }

    fn for_each_rev(&self, root: &IndexRoot, visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>) {
        match self {
            Self::Key(_) => self.for_each(root, visit),
            Self::From(start, Some(end)) if end <= start => {}
            Self::From(start, end) => root.for_each_rev(start, *end, budgeted(visit)),
        }
    }
}

/// Returns a visitor that ends its scan when the read's [`budget`] has run out.
fn budgeted(
    mut visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>,
) -> impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()> {
    move |key, meta| {
        if budget::step() { visit(key, meta) } else { ControlFlow::Break(()) }
    }
}

/// The part of a key's index entry from which its older records are traced.
#[derive(Clone, Copy, Debug)]
pub struct Newest {
    /// The revision of the key's newest record.
    pub modified: Revision,
    /// The main revision that created the key; 0 if the key is deleted.
    pub create: u64,
}

/// The source of records and history links for a range read. The store implements it on its overlay and its
/// database.
pub trait Records {
    /// Loads the records of `revisions`, in that order. The result has `None` for a record that a compaction
    /// has deleted, unless that record is still cached.
    fn rows(&self, revisions: &[Revision]) -> Result<Vec<Option<Arc<Row>>>, Fault>;
    /// Like [`Records::rows`], but returns only the encoded key-value pairs, which is cheaper for many
    /// records.
    fn pairs(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>, Fault> {
        let rows = self.rows(revisions)?.into_iter();
        Ok(rows.map(|row| Some(row?.kv.clone())).collect())
    }
    /// Like [`Records::rows`], but returns only the sizes, so that no record has to be decompressed.
    fn sizes(&self, revisions: &[Revision]) -> Result<Vec<Option<RowSize>>, Fault> {
        let mut sizes = Vec::with_capacity(revisions.len());
        for revisions in revisions.chunks(TRACE_RECORDS) {
            let rows = self.rows(revisions)?;
            sizes.extend(rows.iter().map(|row| row.as_deref().map(RowSize::of)));
        }
        Ok(sizes)
    }
    /// For each key, its newest revision that is at or below main revision `main`.
    fn at_or_below(&self, keys: &[Newest], main: u64) -> Vec<Option<Revision>>;
    /// For each deleted key, the revision of the record that its deletion has replaced, if that is known
    /// without a read.
    fn before_deletion(&self, keys: &[Newest]) -> Vec<Option<Revision>> {
        vec![None; keys.len()]
    }
    /// Returns by how much the number of live keys in `span` grew from main revision `from` to `to`. Returns
    /// `None` if that is unknown, or would take examining more than `changes_max` changes.
    fn count_change(&self, from: u64, to: u64, span: Span<'_>, changes_max: usize) -> Option<i64>;
    /// Returns the state of the range's keys, if the read is an operation of a transaction that the index has
    /// gone past.
    fn earlier(&self) -> Option<&Earlier> {
        None
    }
}

/// The state as of one revision.
pub struct Reading<'a, R> {
    /// The index.
    pub root: &'a IndexRoot,
    /// The main revision that `root` shows.
    pub present: u64,
    /// The records.
    pub records: &'a R,
}

/// The result of a range read, and the records that it could not find. A compaction can delete records during
/// the read, so the caller must use [`RangeRead::damaged`] to tell whether the result is valid.
#[derive(Debug, Default)]
pub struct RangeRead {
    /// The result, without the keys whose records were missing.
    pub result: RangeResult,
    /// The newest missing record that the result should have included. Either a compaction has passed the
    /// read's revision, or the database is corrupt.
    pub lost: Option<Revision>,
    /// The newest record that was missing when a key was traced to an older revision. Below the compact
    /// revision this is normal: the record was a tombstone that a compaction deleted. At or above it, the
    /// database is corrupt.
    pub gone: Option<Revision>,
}

impl RangeRead {
    /// Returns a missing record that should exist, or `None` if the result is valid. `compacted` must be the
    /// compact revision after the read.
    pub fn damaged(&self, compacted: Option<u64>) -> Option<Revision> {
        let below = |revision: &Revision| compacted.is_some_and(|compacted| revision.main < compacted);
        self.lost.or(self.gone.filter(|revision| !below(revision)))
    }
}

/// A key that is alive at the read's revision.
#[derive(Default)]
struct Found {
    create: u64,
    modified: Revision,
    version: u64,
    /// Bytes of the stored record.
    stored_bytes: u32,
    /// Bytes of the record in the result; fewer than are stored if the range is `keys_only`.
    returned_bytes: u32,
    /// The encoded record, or `None` if it has not been loaded yet.
    kv: Option<Bytes>,
}

impl Found {
    fn matches(&self, range: &Range) -> bool {
        let inside = |value: u64, min: i64, max: i64| {
            let value = value as i64;
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        inside(self.modified.main, range.min_mod_revision, range.max_mod_revision)
            && inside(self.create, range.min_create_revision, range.max_create_revision)
    }
}

fn has_filters(range: &Range) -> bool {
    range.min_mod_revision != 0
        || range.max_mod_revision != 0
        || range.min_create_revision != 0
        || range.max_create_revision != 0
}

/// Returns the limit of `range`; `None` if it has none.
fn limit_of(range: &Range) -> Option<usize> {
    usize::try_from(range.limit).ok().filter(|limit| *limit > 0)
}

/// Returns how many matching keys, in scan order, the result of `range` is chosen from.
fn candidates_max(range: &Range) -> usize {
    // The scan may stop early when what it finds first is what the result starts with. etcd also
    // stops early for other targets if the request has no sort order and no filters.
    let by_key = range.sort_target == SortTarget::Key;
    let cut = by_key || (range.sort_order == SortOrder::None && !has_filters(range));
    if !cut {
        return usize::MAX;
    }
    // One key more than the limit is needed to tell whether `more` must be set.
    limit_of(range).map_or(usize::MAX, |limit| limit.saturating_add(1))
}

/// Returns the bytes of memory that `found` takes once its records are loaded.
fn loaded_bytes(found: &[Found]) -> usize {
    let record = |found: &Found| found.kv.as_ref().map_or(found.stored_bytes as usize, Bytes::len);
    found.iter().map(|found| FOUND_BYTES + record(found)).sum()
}

impl<R: Records> Reading<'_, R> {
    /// Reads `range`, whose revision must be neither compacted nor in the future.
    pub fn range(&self, range: &Range) -> Result<RangeRead, Fault> {
        let mut unlimited = usize::MAX;
        let read = self.range_within(range, &mut unlimited)?;
        Ok(read.expect("no result is larger than the address space"))
    }

    /// Reads `range` and subtracts the size of the result from `allowance`. Returns `None`, without loading
    /// the records, if the result or its sort needs more memory than that.
    pub(crate) fn range_within(
        &self,
        range: &Range,
        allowance: &mut usize,
    ) -> Result<Option<RangeRead>, Fault> {
        let mut read = RangeRead::default();
        let mut scan = Scan::of(self, range);
        let (span, at) = (scan.span, scan.at);
        if range.count_only {
            read.result.count = self.count(span, at, &mut read)?;
            return Ok(Some(read));
        }
        let by_key = range.sort_target == SortTarget::Key;
        let by_value = range.sort_target == SortTarget::Value;
        let (limit, wanted) = (limit_of(range), candidates_max(range));
        scan.encode_keys = range.keys_only && !by_value;
        scan.keep_bytes = *allowance;
        let mut found: Vec<Found> = Vec::new();
        let (mut visible, mut held) = (0, 0);
        while found.len() < wanted {
            let Some(batch) = scan.next(&mut read)? else {
                break;
            };
            visible += batch.len() as u64;
            let before = found.len();
            found.extend(batch.into_iter().filter(|found| found.matches(range)));
            found.truncate(wanted);
            // A sort by metadata loads only the records that its limit keeps.
            let loads_all = by_key || by_value || limit.is_none() || scan.encode_keys;
            held +=
                if loads_all { loaded_bytes(&found[before..]) } else { FOUND_BYTES * (found.len() - before) };
            if held > *allowance {
                return Ok(None);
            }
            // The sort is stable, so dropping what the limit will cut off anyway changes no result.
            if let Some(limit) = limit.filter(|limit| !by_key && found.len() / 2 > BATCH_KEYS.max(*limit))
                && wanted == usize::MAX
            {
                self.sort(&mut found, range, &mut read)?;
                found.truncate(limit + 1);
            }
        }
        // etcd's `count` ignores the limit, so a scan that stopped early has not counted all keys.
        read.result.count = if scan.is_finished() { visible } else { self.count(span, at, &mut read)? };
        if !by_key {
            self.sort(&mut found, range, &mut read)?;
        }
        if let Some(limit) = limit {
            read.result.more = found.len() > limit;
            found.truncate(limit);
        }
        let Some(left) = allowance.checked_sub(loaded_bytes(&found)) else {
            return Ok(None);
        };
        *allowance = left;
        self.load(&mut found, &mut read)?;
        // Not `into_iter`: collecting that reuses the allocation of all candidates for the few that are
        // returned.
        let reply = found.iter_mut().filter_map(|found| found.kv.take());
        read.result.kvs = if range.keys_only { reply.map(blank).collect() } else { reply.collect() };
        Ok(Some(read))
    }

    /// Number of keys alive at main revision `at`.
    fn count(&self, span: Span<'_>, at: u64, read: &mut RangeRead) -> Result<u64, Fault> {
        if at >= self.present {
            let earlier = self.records.earlier();
            return Ok(earlier.map_or_else(|| span.count(self.root), Earlier::keys));
        }
        let now = span.count(self.root);
        let changes_max = usize::try_from(now).unwrap_or(usize::MAX).saturating_mul(CHANGES_PER_KEY);
        let changes_max = changes_max.saturating_add(BATCH_KEYS);
        if let Some(change) = self.records.count_change(at, self.present, span, changes_max) {
            return Ok(now.checked_add_signed(-change).expect("no count was ever negative"));
        }
        let mut scan = Scan::new(self, span, at, false);
        scan.counts_only = true;
        let mut count = 0;
        while let Some(batch) = scan.next(read)? {
            count += batch.len() as u64;
        }
        Ok(count)
    }

    /// Visits the entries of `span` as this read sees them, including those of deleted keys.
    fn for_each(
        &self,
        span: Span<'_>,
        backwards: bool,
        mut visit: impl FnMut(&[u8], &KeyMeta) -> ControlFlow<()>,
    ) {
        let undone = match (self.records.earlier(), span) {
            (None, _) => None,
            (Some(Earlier::Undone { replaced, seen, .. }), _) => Some((replaced, *seen)),
            (Some(Earlier::Only(Some(meta))), Span::Key(key)) => {
                let _ = visit(key, meta);
                return;
            }
            (Some(Earlier::Only(_)), _) => return,
        };
        let visit = |key: &[u8], meta: &KeyMeta| match undone {
            None => visit(key, meta),
            Some((replaced, seen)) => {
                (replaced.undo(*meta, seen)).map_or(ControlFlow::Continue(()), |meta| visit(key, &meta))
            }
        };
        if backwards {
            span.for_each_rev(self.root, visit);
        } else {
            span.for_each(self.root, visit);
        }
    }

    fn sort(&self, found: &mut [Found], range: &Range, read: &mut RangeRead) -> Result<(), Fault> {
        if range.sort_target == SortTarget::Value {
            self.load(found, read)?;
        }
        let value = |found: &Found| -> Bytes {
            let kv = found.kv.clone().unwrap_or_default();
            let value = KeyValue::decode(&kv).unwrap_or_default().value;
            kv.slice_ref(value)
        };
        let in_order = |ordering: Ordering| match range.sort_order {
            SortOrder::Descend => ordering.reverse(),
            SortOrder::None | SortOrder::Ascend => ordering,
        };
        match range.sort_target {
            SortTarget::Key => {}
            SortTarget::Version => found.sort_by(|a, b| in_order(a.version.cmp(&b.version))),
            SortTarget::Create => found.sort_by(|a, b| in_order(a.create.cmp(&b.create))),
            SortTarget::Mod => found.sort_by(|a, b| in_order(a.modified.main.cmp(&b.modified.main))),
            SortTarget::Value if range.sort_order == SortOrder::Descend => {
                found.sort_by_cached_key(|found| std::cmp::Reverse(value(found)));
            }
            SortTarget::Value => found.sort_by_cached_key(value),
        }
        Ok(())
    }

    /// Loads the records that `found` does not have yet, and notes any missing record in `read`.
    fn load(&self, found: &mut [Found], read: &mut RangeRead) -> Result<(), Fault> {
        let missing: Vec<_> = found.iter_mut().filter(|found| found.kv.is_none()).collect();
        let revisions: Vec<_> = missing.iter().map(|found| found.modified).collect();
        let pairs = self.records.pairs(&revisions)?;
        for (found, kv) in missing.into_iter().zip(pairs) {
            if kv.is_none() {
                read.lost = read.lost.max(Some(found.modified));
            }
            found.kv = kv;
        }
        Ok(())
    }
}

/// Strips the value from a record, for `keys_only`. The lease stays, as in etcd 3.5: Vitess recognizes a held
/// lock by it.
fn blank(kv: Bytes) -> Bytes {
    match KeyValue::decode(&kv) {
        Some(pair) if !pair.value.is_empty() => KeyValue { value: &[], ..pair }.to_bytes(),
        _ => kv,
    }
}

/// Iterates in batches over the keys that are live at revision `at`, in ascending or descending key order.
struct Scan<'a, 'r, R> {
    reading: &'a Reading<'a, R>,
    span: Span<'r>,
    at: u64,
    backwards: bool,
    keys_only: bool,
    encode_keys: bool,
    /// Bytes of past records that may still be kept, to save loading them again.
    keep_bytes: usize,
    /// Whether the filters, the order or the result depend on more of a past record than its revision and
    /// size.
    needs_fields: bool,
    /// Whether the caller only counts the keys. A key that was created by revision `at` and is still live
    /// then need not be traced, even if it has changed since.
    counts_only: bool,
    batch_keys: usize,
    /// The last key of the previous batch.
    last: Option<Vec<u8>>,
    finished: bool,
}

/// An index entry as a scan finds it. Either it describes the key at the read's revision, or the key has
/// changed since and must be traced.
enum Seen {
    Alive(Found),
    Newer(Newest),
}

impl<'a, 'r, R: Records> Scan<'a, 'r, R> {
    fn new(reading: &'a Reading<'a, R>, span: Span<'r>, at: u64, backwards: bool) -> Self {
        Self {
            reading,
            span,
            at,
            backwards,
            keys_only: false,
            encode_keys: false,
            keep_bytes: 0,
            needs_fields: false,
            counts_only: false,
            batch_keys: BATCH_KEYS,
            last: None,
            finished: false,
        }
    }

    /// A scan over the keys of `range`, at its revision, that keeps no records.
    fn of(reading: &'a Reading<'a, R>, range: &'r Range) -> Self {
        let at = match u64::try_from(range.revision) {
            Ok(revision) if revision > 0 => revision,
            _ => reading.present,
        };
        let backwards = range.sort_target == SortTarget::Key && range.sort_order == SortOrder::Descend;
        let mut scan = Self::new(reading, Span::of(&range.key, &range.range_end), at, backwards);
        scan.keys_only = range.keys_only;
        scan.needs_fields = range.keys_only
            || matches!(range.sort_target, SortTarget::Version | SortTarget::Create)
            || (range.min_create_revision, range.max_create_revision) != (0, 0);
        // Without filters nearly every scanned key is returned, so the first batch need not exceed the limit.
        if !has_filters(range) {
            scan.batch_keys = BATCH_KEYS.min(candidates_max(range));
        }
        scan
    }

    /// Whether the scan has reached the end of the span.
    fn is_finished(&self) -> bool {
        self.finished
    }

    /// Returns the next batch of live keys, or `None` at the end. A batch is empty if none of its keys
    /// existed at the read's revision.
    fn next(&mut self, read: &mut RangeRead) -> Result<Option<Vec<Found>>, Fault> {
        if self.finished {
            return Ok(None);
        }
        let seen = self.next_entries();
        // At an older revision, most keys of a batch may not have existed yet. Each batch costs a descent of
        // the index, so a small first batch is followed by larger ones.
        self.batch_keys = BATCH_KEYS.min(2 * self.batch_keys);
        let newer: Vec<_> = seen
            .iter()
            .filter_map(|seen| match seen {
                Seen::Newer(newest) => Some(*newest),
                Seen::Alive(_) => None,
            })
            .collect();
        if newer.is_empty() {
            let alive = seen.into_iter().filter_map(|seen| match seen {
                Seen::Alive(found) => Some(found),
                Seen::Newer(_) => None,
            });
            return Ok(Some(alive.collect()));
        }
        let mut traced = self.trace(&newer, read)?.into_iter();
        let found = seen.into_iter().filter_map(|seen| match seen {
            Seen::Alive(found) => Some(found),
            Seen::Newer(_) => traced.next().flatten(),
        });
        Ok(Some(found.collect()))
    }

    /// Collects the next batch of index entries. Keys that were already deleted at the read's revision are
    /// skipped.
    fn next_entries(&mut self) -> Vec<Seen> {
        let mut seen = Vec::new();
        let mut last: Option<Vec<u8>> = None;
        let (at, encode_keys, batch_keys) = (self.at, self.encode_keys, self.batch_keys.max(1));
        let (counts_only, keys_only) = (self.counts_only, self.keys_only);
        let mut key_bytes = 0;
        let visit = |key: &[u8], meta: &KeyMeta| {
            let was_there = counts_only && meta.live && meta.create <= at;
            if meta.modified.main > at && !was_there {
                seen.push(Seen::Newer(Newest { modified: meta.modified, create: meta.create }));
            } else if meta.live {
                let blanked = keys_only.then(|| key_only(key, meta));
                let kv = if encode_keys { blanked.map(|pair| pair.to_bytes()) } else { None };
                key_bytes += kv.as_ref().map_or(0, Bytes::len);
                seen.push(Seen::Alive(Found {
                    create: meta.create,
                    modified: meta.modified,
                    version: meta.version,
                    stored_bytes: meta.bytes,
                    returned_bytes: blanked.map_or(meta.bytes, |pair| pair.encoded_len() as u32),
                    kv,
                }));
            }
            if seen.len() < batch_keys && key_bytes < BATCH_KEY_BYTES {
                return ControlFlow::Continue(());
            }
            last = Some(key.to_vec());
            ControlFlow::Break(())
        };
        // Resume after the last key. The smallest key above it is the same key with a zero byte appended.
        let mut above;
        let rest = match (&self.last, self.span) {
            (Some(last), Span::From(start, _)) if self.backwards => Span::From(start, Some(last)),
            (Some(last), Span::From(_, end)) => {
                above = last.clone();
                above.push(0);
                Span::From(&above, end)
            }
            (_, span) => span,
        };
        self.reading.for_each(rest, self.backwards, visit);
        self.finished = last.is_none() || matches!(self.span, Span::Key(_));
        self.last = last;
        seen
    }

    /// Finds the state, at the read's revision, of keys that have changed since. The result has `None` for
    /// each key that did not exist then.
    fn trace(&mut self, newer: &[Newest], read: &mut RangeRead) -> Result<Vec<Option<Found>>, Fault> {
        let records = self.reading.records;
        let mut then = records.at_or_below(newer, self.at);
        // Only a live key can be deleted, so a count need not read the record that a deletion has replaced.
        let mut was_live = vec![false; newer.len()];
        if self.counts_only {
            for (place, deleted) in records.before_deletion(newer).into_iter().enumerate() {
                was_live[place] = then[place].take_if(|then| Some(*then) == deleted).is_some();
            }
        }
        let existed: Vec<_> = then.iter().copied().flatten().collect();
        let mut found = Vec::with_capacity(existed.len());
        let mut rest = existed.as_slice();
        while !rest.is_empty() && (self.needs_fields || self.keep_bytes > 0) {
            let revisions;
            (revisions, rest) = rest.split_at(rest.len().min(TRACE_RECORDS));
            for (revision, row) in revisions.iter().zip(records.rows(revisions)?) {
                if row.is_none() {
                    read.gone = read.gone.max(Some(*revision));
                }
                let live = row.filter(|row| !row.tombstone);
                found.push(live.map(|row| self.found_in(*revision, &row.kv)));
            }
        }
        // For the remaining records only the sizes are read. There is no memory to keep them, so
        // decompressing them would be wasted.
        for (revision, size) in rest.iter().zip(records.sizes(rest)?) {
            if size.is_none() {
                read.gone = read.gone.max(Some(*revision));
            }
            found.push(size.filter(|size| !size.tombstone).map(|size| Found {
                modified: *revision,
                stored_bytes: size.kv_bytes as u32,
                returned_bytes: size.kv_bytes as u32,
                ..Found::default()
            }));
        }
        let mut found = found.into_iter();
        let found = then.into_iter().zip(was_live).map(|(then, was_live)| match then {
            Some(_) => found.next()?,
            None => was_live.then(Found::default),
        });
        Ok(found.collect())
    }

    /// Describes a past record, and keeps it if `keep_bytes` allows.
    fn found_in(&mut self, modified: Revision, record: &Bytes) -> Found {
        let pair = KeyValue::decode(record).unwrap_or_default();
        let blanked = self.keys_only.then(|| blank(record.clone()));
        let returned_bytes = blanked.as_ref().unwrap_or(record).len() as u32;
        let kv = match blanked {
            Some(blanked) if self.encode_keys => blanked,
            _ => record.clone(),
        };
        let left = self.keep_bytes.checked_sub(kv.len());
        self.keep_bytes = left.unwrap_or(0);
        Found {
            create: pair.create_revision as u64,
            modified,
            version: pair.version as u64,
            stored_bytes: record.len() as u32,
            returned_bytes,
            kv: left.map(|_| kv),
        }
    }
}

/// Returns what [`blank`] makes of a key's newest record, from the index alone.
fn key_only<'k>(key: &'k [u8], meta: &KeyMeta) -> KeyValue<'k> {
    KeyValue {
        key,
        create_revision: meta.create as i64,
        mod_revision: meta.modified.main as i64,
        version: meta.version as i64,
        value: &[],
        lease: meta.lease,
    }
}

#[cfg(test)]
mod tests;
