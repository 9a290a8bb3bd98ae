//! Incremental range reads, for a response that is too large to hold in memory. The caller first measures the
//! result, because a gRPC message starts with its length, and then reads its records in batches of bounded
//! size.
//!
//! The result is the one that [`Reading::range`] returns, but it is never in memory as a whole. A cursor in
//! key order resumes the index scan after the last key. Any other order goes through [`super::sorted`].

use std::collections::VecDeque;

use bytes::Bytes;

use super::sorted::{SortLimits, Sorter};
use super::{
    BATCH_KEY_BYTES, FOUND_BYTES, Found, RangeRead, RangeResult, Reading, Records, Scan, blank,
    candidates_max, limit_of,
};
use crate::command::{Range, SortTarget};
use crate::error::Fault;
use crate::key_value::varint_len;

/// The size of a range's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSize {
    /// Keys in the range at the read revision, before limit and filters.
    pub count: u64,
    /// Whether the limit cuts the result short.
    pub more: bool,
    /// Records in the result.
    pub records: u64,
    /// Bytes of those records, each with its varint length prefix.
    pub delimited_bytes: u64,
    /// Bytes of the largest record that a cursor over the result has to hold.
    pub largest_record: usize,
}

impl RangeSize {
    /// Returns the size of a result that is in memory.
    pub fn of(result: &RangeResult) -> Self {
        let lengths = || result.kvs.iter().map(Bytes::len);
        Self {
            count: result.count,
            more: result.more,
            records: result.kvs.len() as u64,
            delimited_bytes: lengths().map(|bytes| (bytes + varint_len(bytes as u64)) as u64).sum(),
            largest_record: lengths().max().unwrap_or(0),
        }
    }

    fn add(&mut self, range: &Range, returned_bytes: u32, stored_bytes: u32) {
        self.records += 1;
        self.delimited_bytes += u64::from(returned_bytes) + varint_len(returned_bytes.into()) as u64;
        // A sort by value keeps one whole value between its passes, even if the result is `keys_only`.
        let held = match range.sort_target {
            SortTarget::Value => stored_bytes,
            _ => returned_bytes,
        };
        self.largest_record = self.largest_record.max(held as usize);
    }
}

/// A position in the result of one range. Every call must pass the same range and the same state.
#[derive(Default)]
pub(crate) struct Cursor {
    /// Keys that the scan or the sorter has found and that have not been returned yet; at most one scan
    /// batch.
    pending: VecDeque<Found>,
    /// Records returned so far.
    returned: usize,
    /// The key after which the scan resumes.
    last_key: Option<Vec<u8>>,
    is_scanned: bool,
    sorter: Sorter,
}

impl<R: Records> Reading<'_, R> {
    /// Returns the size of the result of `range`. A sort uses about `scratch_bytes` of memory.
    pub(crate) fn measure(
        &self,
        range: &Range,
        scratch_bytes: usize,
        read: &mut RangeRead,
    ) -> Result<RangeSize, Fault> {
        let mut size = RangeSize::default();
        let mut scan = Scan::of(self, range);
        if range.count_only {
            size.count = self.count(scan.span, scan.at, read)?;
            return Ok(size);
        }
        let limit = limit_of(range).unwrap_or(usize::MAX);
        let wanted = candidates_max(range);
        let (mut visible, mut candidates) = (0, 0);
        while candidates < wanted
            && let Some(batch) = scan.next(read)?
        {
            visible += batch.len() as u64;
            for found in batch.iter().filter(|found| found.matches(range)) {
                candidates += 1;
                if candidates <= limit {
                    size.add(range, found.returned_bytes, found.stored_bytes);
                }
            }
        }
        let more = candidates > limit;
        if more && range.sort_target != SortTarget::Key {
            // The sizes above are those of the first keys in key order. In another order the limit keeps
            // other records, so sort and measure again.
            size = RangeSize::default();
            let limits = SortLimits::new(usize::MAX, scratch_bytes);
            let mut sorter = Sorter::default();
            while let Some(found) = sorter.next(self, range, limits, read)? {
                size.add(range, found.returned_bytes, found.stored_bytes);
            }
        }
        size.more = more;
        size.count = if scan.is_finished() { visible } else { self.count(scan.span, scan.at, read)? };
        Ok(size)
    }
}

impl Cursor {
    /// Returns the next records: as many as fit in `bytes_max`, but at least one. Empty at the end of the
    /// result.
    pub(crate) fn next_batch<R: Records>(
        &mut self,
        reading: &Reading<'_, R>,
        range: &Range,
        bytes_max: usize,
        limits: SortLimits,
        read: &mut RangeRead,
    ) -> Result<Vec<Bytes>, Fault> {
        let limit = if range.count_only { 0 } else { limit_of(range).unwrap_or(usize::MAX) };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while self.returned < limit {
            self.refill(reading, range, bytes_max.saturating_sub(bytes), limits, read)?;
            let Some(next) = self.pending.front() else {
                break;
            };
            bytes += FOUND_BYTES + next.kv.as_ref().map_or(next.stored_bytes as usize, Bytes::len);
            if bytes > bytes_max && !batch.is_empty() {
                break;
            }
            batch.extend(self.pending.pop_front());
            self.returned += 1;
        }
        if !range.keys_only {
            // Drop the records that the scan has loaded ahead. A slow client would otherwise keep them in
            // memory between two batches.
            self.pending.iter_mut().for_each(|found| found.kv = None);
        }
        reading.load(&mut batch, read)?;
        let records = batch.iter_mut().filter_map(|found| found.kv.take());
        Ok(if range.keys_only { records.map(blank).collect() } else { records.collect() })
    }

    /// Finds more keys if none is pending, unless the result has ended. A scan at an older revision has to
    /// read records anyway; up to `keep_bytes` of them are kept, which saves reading them again.
    fn refill<R: Records>(
        &mut self,
        reading: &Reading<'_, R>,
        range: &Range,
        keep_bytes: usize,
        limits: SortLimits,
        read: &mut RangeRead,
    ) -> Result<(), Fault> {
        if !self.pending.is_empty() {
            return Ok(());
        }
        if range.sort_target != SortTarget::Key {
            self.pending.extend(self.sorter.next(reading, range, limits, read)?);
            return Ok(());
        }
        let mut scan = Scan::of(reading, range);
        scan.encode_keys = range.keys_only;
        scan.keep_bytes = if range.keys_only { keep_bytes.min(BATCH_KEY_BYTES) } else { keep_bytes };
        (scan.last, scan.finished) = (self.last_key.take(), self.is_scanned);
        while self.pending.is_empty()
            && let Some(batch) = scan.next(read)?
        {
            self.pending.extend(batch.into_iter().filter(|found| found.matches(range)));
        }
        (self.last_key, self.is_scanned) = (scan.last, scan.finished);
        Ok(())
    }
}
