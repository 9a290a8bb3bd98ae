//! [`ReadAhead`]: keeps a bounded number of a large lookup's reads in flight.
//!
//! With all of them in the device's queue, each write of the WAL would wait behind a full queue. So they are
//! submitted in batches of half a turn, and the next batch follows when the lookup reaches the previous one.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use std::vec;

use super::{OPERATION_BYTES, next_operations};
use crate::disk::DiskFile;

/// The reads of one lookup that have not been submitted.
pub(in crate::tables) struct ReadAhead<'a> {
    file: &'a dyn DiskFile,
    /// Ascending.
    rest: vec::IntoIter<Range<u64>>,
    /// The operations of two batches.
    operations: &'a AtomicU64,
    /// The offset at which the newest batch begins.
    newest_batch: u64,
    /// When the lookup reached the batch before that.
    reached: Option<Instant>,
}

impl<'a> ReadAhead<'a> {
    /// Submits the first batch of `wanted`.
    pub(super) fn new(file: &'a dyn DiskFile, wanted: Vec<Range<u64>>, operations: &'a AtomicU64) -> Self {
        let mut read_ahead =
            Self { file, rest: wanted.into_iter(), operations, newest_batch: 0, reached: None };
        read_ahead.submit_batch();
        read_ahead
    }

    /// Must precede the lookup's read at `offset`.
    #[expect(
        clippy::disallowed_methods,
        reason = "the time decides only the size of the next batch, which a simulated disk ignores"
    )]
    pub(in crate::tables) fn advance_to(&mut self, offset: u64) {
        if offset < self.newest_batch || self.rest.len() == 0 {
            return;
        }
        let now = Instant::now();
        if let Some(reached) = self.reached.replace(now) {
            let operations = next_operations(self.operations.load(Ordering::Relaxed), 2 * (now - reached));
            self.operations.store(operations, Ordering::Relaxed);
        }
        self.submit_batch();
    }

    fn submit_batch(&mut self) {
        self.newest_batch = self.rest.as_slice().first().map_or(0, |first| first.start);
        let mut left = self.operations.load(Ordering::Relaxed) / 2;
        while left > 0
            && let Some(bytes) = self.rest.next()
        {
            left = left.saturating_sub((bytes.end - bytes.start).div_ceil(OPERATION_BYTES));
            self.file.read_ahead(bytes);
        }
    }
}
