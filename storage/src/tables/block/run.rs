//! [`BlockRun`]: coalesces writes of consecutive blocks into one system call.
//!
//! redb writes each page separately. That costs the kernel 3 to 4 µs per page, against 1 µs per page in a
//! write of 16. Pages that redb evicts from its full write buffer, and the overflow pages of a large row, are
//! mostly consecutive.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::layout::{BLOCK_BYTES, block_offset, place_in_group};
use crate::disk::DiskFile;

/// The most blocks that one write coalesces. A limit of 64 saves no further CPU time.
///
/// Coalescing saves 9% of the storage thread's CPU time for transactions of 10 puts.
const BLOCKS_MAX: u64 = 16;

/// A buffer for the most recently written consecutive blocks, which are not in the file yet. Code that reads
/// the file must first call [`BlockRun::settle`] for the blocks that it reads.
#[derive(Debug, Default)]
pub(in crate::tables) struct BlockRun {
    waiting: Mutex<Waiting>,
    /// The buffered range, as its first block times 256 plus its length. A reader of other blocks checks it
    /// without the lock, and so never waits for a write.
    blocks: AtomicU64,
}

#[derive(Debug, Default)]
struct Waiting {
    content: Vec<u8>,
    /// The number of the block after the last one that was written.
    next: u64,
}

impl BlockRun {
    /// Writes consecutive blocks from `first` on, which must be in one checksum group. They may be buffered
    /// if they continue the previous write.
    pub(in crate::tables) fn write(&self, file: &dyn DiskFile, first: u64, content: &[u8]) -> io::Result<()> {
        let mut waiting = self.waiting.lock();
        let count = (content.len() / BLOCK_BYTES) as u64;
        // A checksum page lies between two groups, so a run cannot cross from one group to the next.
        let follows = first == waiting.next && place_in_group(first) != 0;
        waiting.next = first + count;
        let held = self.blocks();
        if !follows || held.end - held.start + count > BLOCKS_MAX {
            self.end(file, &mut waiting)?;
        }
        if !follows || count >= BLOCKS_MAX {
            // Buffering an isolated block or a full run would only add a copy.
            return file.write_all_at(content, block_offset(first));
        }
        waiting.content.extend_from_slice(content);
        let all = (waiting.content.len() / BLOCK_BYTES) as u64;
        self.blocks.store((first + count - all) << 8 | all, Ordering::Release);
        Ok(())
    }

    /// Whether the buffer holds any of `blocks`.
    pub(in crate::tables) fn holds_any(&self, blocks: &Range<u64>) -> bool {
        let held = self.blocks();
        held.start < blocks.end && blocks.start < held.end
    }

    /// Writes the buffer to the file if it holds any of `blocks`.
    pub(in crate::tables) fn settle(&self, file: &dyn DiskFile, blocks: &Range<u64>) -> io::Result<()> {
        if self.holds_any(blocks) {
            return self.settle_all(file);
        }
        Ok(())
    }

    /// Writes the buffer to the file.
    pub(in crate::tables) fn settle_all(&self, file: &dyn DiskFile) -> io::Result<()> {
        self.end(file, &mut self.waiting.lock())
    }

    fn end(&self, file: &dyn DiskFile, waiting: &mut Waiting) -> io::Result<()> {
        let held = self.blocks();
        if !held.is_empty() {
            file.write_all_at(&waiting.content, block_offset(held.start))?;
            waiting.content.clear();
            // This must come last: a reader that sees an empty range expects the blocks to be in the file.
            self.blocks.store(0, Ordering::Release);
        }
        Ok(())
    }

    fn blocks(&self) -> Range<u64> {
        let packed = self.blocks.load(Ordering::Acquire);
        let first = packed >> 8;
        first..first + (packed & 0xff)
    }
}
