//! [`BlockSorter`]: turns the writes to a file that is being loaded into large, ordered ones.
//!
//! redb allocates the pages of appended rows in order, but its write buffer has 131 stripes, and evicts them
//! in another order. Most pages would then cost a system call of their own, and write-back would find gaps
//! between them.
//!
//! Direct I/O saves no CPU time here, and makes the loading thread wait for the device.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::checksums::GROUP_BLOCKS;
use super::layout::{BLOCK_BYTES, block_offset};
use crate::disk::DiskFile;

/// Blocks of a chunk. Its 256 KiB are the largest request that a cloud volume counts as one.
const CHUNK_BLOCKS: u64 = u64::BITS as u64;

// No checksum page lies within a chunk.
const _: () = assert!((GROUP_BLOCKS as u64).is_multiple_of(CHUNK_BLOCKS));

/// Most chunks that wait for their missing blocks.
const CHUNKS_MAX: usize = if cfg!(test) { 2 } else { 16 };

/// Blocks that are not in the file yet.
#[derive(Debug, Default)]
pub(in crate::tables) struct BlockSorter {
    /// By the number of the chunk's first block.
    waiting: BTreeMap<u64, Chunk>,
    /// The buffers of chunks that have been written.
    spare: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Chunk {
    content: Vec<u8>,
    /// One bit for each block that `content` has.
    present: u64,
}

impl BlockSorter {
    /// Takes consecutive blocks from `first` on. It writes a chunk when that is complete, and the lowest one
    /// when too many wait.
    pub(in crate::tables) fn write(
        &mut self,
        file: &dyn DiskFile,
        first: u64,
        content: &[u8],
    ) -> io::Result<()> {
        for (number, block) in (first..).zip(content.chunks(BLOCK_BYTES)) {
            let (start, place) = (chunk_start(number), (number - chunk_start(number)) as usize);
            let chunk = self.waiting.entry(start).or_insert_with(|| Chunk {
                content: self.spare.pop().unwrap_or_else(|| vec![0; CHUNK_BLOCKS as usize * BLOCK_BYTES]),
                present: 0,
            });
            chunk.content[place * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(block);
            chunk.present |= 1 << place;
            if chunk.present == u64::MAX {
                self.settle(file, start..start + 1)?;
            } else if self.waiting.len() > CHUNKS_MAX {
                let lowest = *self.waiting.keys().next().expect("chunks wait");
                self.settle(file, lowest..lowest + 1)?;
            }
        }
        Ok(())
    }

    /// Writes the chunks that overlap `blocks`.
    pub(in crate::tables) fn settle(&mut self, file: &dyn DiskFile, blocks: Range<u64>) -> io::Result<()> {
        for (start, chunk) in self.waiting.extract_if(chunk_start(blocks.start)..blocks.end, |_, _| true) {
            let mut left = chunk.present;
            while left != 0 {
                let first = left.trailing_zeros();
                let end = first + (left >> first).trailing_ones();
                let run = &chunk.content[first as usize * BLOCK_BYTES..end as usize * BLOCK_BYTES];
                file.write_all_at(run, block_offset(start + u64::from(first)))?;
                left &= u64::MAX.unbounded_shl(end);
            }
            self.spare.push(chunk.content);
        }
        Ok(())
    }
}

/// Returns the first block of the chunk that has block `number`. Blocks are numbered from 1.
fn chunk_start(number: u64) -> u64 {
    number - number.saturating_sub(1) % CHUNK_BLOCKS
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::Disk;
    use crate::testing::{FaultyDisk, Random};

    #[test]
    fn a_settled_block_has_its_newest_content_and_no_other_block_is_touched() {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/file"), true).unwrap();
        // The blocks lie on both sides of a checksum page.
        let blocks = 900..1200;
        file.set_length(block_offset(blocks.end + 80)).unwrap();
        let (mut sorter, mut random, mut newest) = (BlockSorter::default(), Random::new(1), BTreeMap::new());
        let read = |number: u64| {
            let mut block = [0; BLOCK_BYTES];
            file.read_exact_at(&mut block, block_offset(number)).unwrap();
            block
        };
        for round in 1..=200_u8 {
            let (first, count) =
                (blocks.start + random.below(300), if round % 50 == 0 { 80 } else { 1 + random.below(3) });
            sorter.write(&*file, first, &vec![round; count as usize * BLOCK_BYTES]).unwrap();
            newest.extend((first..first + count).map(|number| (number, round)));
            assert!(sorter.waiting.len() + sorter.spare.len() <= CHUNKS_MAX + 1);
            if random.chance(1, 4) {
                sorter.settle(&*file, first..first + 1).unwrap();
                assert_eq!(read(first), [round; BLOCK_BYTES]);
            }
        }
        sorter.settle(&*file, 0..u64::MAX).unwrap();
        for number in blocks {
            assert_eq!(
                read(number),
                [newest.get(&number).copied().unwrap_or(0); BLOCK_BYTES],
                "block {number}"
            );
        }
    }
}
