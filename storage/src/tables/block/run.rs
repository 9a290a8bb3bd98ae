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

/// Blocks of a run at most. With four times as many nothing gets cheaper.
const BLOCKS_MAX: u64 = 16;

/// The blocks that have been written last, if they are not in the file yet. Whoever looks into the file for what has been written
/// must ask for them before.
#[derive(Debug, Default)]
pub(in crate::tables) struct BlockRun {
    waiting: Mutex<Waiting>,
    /// Which blocks wait, so that those who read others need not wait for a write: the first one times 256, and how many.
    blocks: AtomicU64,
}

#[derive(Debug, Default)]
struct Waiting {
    content: Vec<u8>,
    /// The block behind the last one written.
    next: u64,
}

impl BlockRun {
    /// Writes blocks from `first` on, all of one group of checksums. Those that follow the ones before may wait for more.
    pub(in crate::tables) fn write(&self, file: &dyn DiskFile, first: u64, content: &[u8]) -> io::Result<()> {
        let mut waiting = self.waiting.lock();
        let count = (content.len() / BLOCK_BYTES) as u64;
        // Between two groups there are checksums.
        let follows = first == waiting.next && place_in_group(first) != 0;
        waiting.next = first + count;
        let held = self.blocks();
        if !follows || held.end - held.start + count > BLOCKS_MAX {
            self.end(file, &mut waiting)?;
        }
        if !follows || count >= BLOCKS_MAX {
            // A block without a neighbour is not copied once more.
            return file.write_all_at(content, block_offset(first));
        }
        waiting.content.extend_from_slice(content);
        let all = (waiting.content.len() / BLOCK_BYTES) as u64;
        self.blocks
            .store((first + count - all) << 8 | all, Ordering::Release);
        Ok(())
    }

    /// Writes what waits if any of `blocks` is among it.
    pub(in crate::tables) fn settle(&self, file: &dyn DiskFile, blocks: &Range<u64>) -> io::Result<()> {
        let held = self.blocks();
        if held.start < blocks.end && blocks.start < held.end {
            return self.settle_all(file);
        }
        Ok(())
    }

    /// Writes what waits.
    pub(in crate::tables) fn settle_all(&self, file: &dyn DiskFile) -> io::Result<()> {
        self.end(file, &mut self.waiting.lock())
    }

    fn end(&self, file: &dyn DiskFile, waiting: &mut Waiting) -> io::Result<()> {
        let held = self.blocks();
        if !held.is_empty() {
            file.write_all_at(&waiting.content, block_offset(held.start))?;
            waiting.content.clear();
            // Last: who finds the blocks gone from here finds them in the file.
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
