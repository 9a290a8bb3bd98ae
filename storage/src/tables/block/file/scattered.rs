//! Reads of chosen blocks of a [`BlockFile`] that bypass redb.
//!
//! Only these reads obey a [`budget`] that forbids waiting. redb cannot, because it closes the database after
//! any failed read.

use std::ops::Range;

use super::BlockFile;
use crate::error::Fault;
use crate::sys::{budget, throttle};
use crate::tables::block::layout::{BLOCK_BYTES, block_offset, bytes_within, group_of, runs};
use crate::tables::block::warming::ReadAhead;

/// The largest gap between two wanted blocks that one read covers, in blocks. Reading the gap is cheaper than
/// another call.
const SKIPPED_BLOCKS_MAX: u64 = 3;
/// The most blocks that one read of scattered blocks covers.
const RUN_BLOCKS_MAX: u64 = 32;

impl BlockFile {
    /// Returns the verified content of `blocks`, or `None` if they are not all in the file.
    pub(in crate::tables) fn read_range(&self, blocks: Range<u64>) -> Result<Option<Vec<u8>>, Fault> {
        let mut content = None;
        self.read_checked(&[blocks], &mut Vec::new(), |_, read| content = Some(read.to_vec()))?;
        Ok(content)
    }

    /// Reads like [`BlockFile::read_scattered`], and verifies each block. It fails at the first corrupt one,
    /// and visits no later range.
    pub(in crate::tables) fn read_checked(
        &self,
        wanted: &[Range<u64>],
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(usize, &[u8]),
    ) -> Result<(), Fault> {
        let mut checked = Ok(());
        self.read_scattered(wanted, buffer, |place, content| {
            if checked.is_ok() {
                checked = self.check_blocks(wanted[place].start, content).map(|()| visit(place, content));
            }
        })?;
        checked.map_err(|error| self.fault(error))
    }

    /// Calls `visit` with the index and the content of each range in `wanted`, which must be ascending. A
    /// read that would pass the end of the file is skipped with all of its ranges. Nearby ranges are read
    /// into `buffer` with one system call.
    ///
    /// **The content is not verified.** The caller must verify what it uses, such as a row by the row's own
    /// checksum. Verifying whole blocks in addition would cost 10% of a long list's CPU time.
    pub(in crate::tables) fn read_scattered(
        &self,
        wanted: &[Range<u64>],
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(usize, &[u8]),
    ) -> Result<(), Fault> {
        self.check().map_err(|error| self.fault(error))?;
        // A single range has no further reads to announce.
        let tries_cache = self.must_not_wait() || (self.can_read_cached && wanted.len() > 1);
        let mut read_ahead = None;
        for (run, places) in reads_of(wanted) {
            let length =
                usize::try_from(run.end - run.start).map_or(usize::MAX, |blocks| blocks * BLOCK_BYTES);
            if !self.covers_blocks(run.start * BLOCK_BYTES as u64, length) {
                continue;
            }
            buffer.resize(buffer.len().max(length), 0);
            let mut is_read = false;
            if tries_cache && read_ahead.is_none() {
                is_read = self.read_run_if_cached(run.start, &mut buffer[..length]);
                if !is_read && self.must_not_wait() {
                    // Mutant: a row that is not cached counts as absent.
                    if crate::mutant!("uncached-row-as-absent") {
                        return Ok(());
                    }
                    return Err(budget::give_up(&self.path));
                }
                read_ahead = (!is_read).then(|| self.announce(&wanted[places.start..]));
            }
            if let Some(read_ahead) = &mut read_ahead {
                read_ahead.advance_to(block_offset(run.start));
            }
            if !is_read {
                self.read_run(run.start, &mut buffer[..length]).map_err(|error| self.fault(error))?;
            }
            for place in places {
                visit(place, &buffer[bytes_within(run.start, &wanted[place])]);
            }
        }
        Ok(())
    }

    /// Whether the current read must give up rather than wait for the disk.
    pub(in crate::tables) fn must_not_wait(&self) -> bool {
        self.can_read_cached && !budget::may_wait()
    }

    /// Fills `out` with the blocks from `first` on, and returns whether all were in the page cache. An error
    /// counts as a miss, which leaves it to an ordinary read.
    fn read_run_if_cached(&self, first: u64, out: &mut [u8]) -> bool {
        throttle::yield_if_due();
        self.sorter.get().is_none()
            && !self.run.holds_any(&(first..first + (out.len() / BLOCK_BYTES) as u64))
            && runs(first, out.len()).all(|(number, run)| {
                matches!(self.file.read_cached_at(&mut out[run], block_offset(number)), Ok(true))
            })
    }

    /// Lets the device read `wanted` concurrently. That includes the gaps within each read, which would
    /// otherwise be fetched one after another.
    fn announce(&self, wanted: &[Range<u64>]) -> ReadAhead<'_> {
        let bytes = reads_of(wanted)
            .map(|(run, _)| block_offset(run.start)..block_offset(run.end - 1) + BLOCK_BYTES as u64);
        self.warming.announce(&*self.file, bytes.collect())
    }
}

/// Groups the nearby ranges of `wanted`. Returns the blocks of each read, and the indexes of its ranges.
fn reads_of(wanted: &[Range<u64>]) -> impl Iterator<Item = (Range<u64>, Range<usize>)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let (mut run, first) = (wanted.get(next)?.clone(), next);
        next += 1;
        // A read cannot cross a checksum page.
        while let Some(blocks) = wanted.get(next)
            && blocks.start >= run.end
            && blocks.start - run.end <= SKIPPED_BLOCKS_MAX
            && blocks.end - run.start <= RUN_BLOCKS_MAX
            && group_of(blocks.end - 1) == group_of(run.start)
        {
            run.end = blocks.end;
            next += 1;
        }
        Some((run, first..next))
    })
}
