//! Tests of the block file on its own, without redb.

use super::*;
use crate::disk::Disk;
use crate::tables::block::checksums::GROUP_BLOCKS;
use crate::testing::{FaultyDisk, Random};

#[test]
fn parts_follow_each_other_and_have_as_many_blocks_each() {
    let mut blocks = BlockSet::default();
    for number in 1..PART_BLOCKS {
        blocks.insert(number * 40..number * 40 + 1);
    }
    assert_eq!(parts(&blocks), [], "the sync alone will do");
    blocks.insert(5000..5000 + 2 * PART_BLOCKS + 5);
    let in_each = |blocks: &BlockSet| {
        let mut next = 0;
        let count = |part: Range<u64>| {
            assert_eq!(part.start, next);
            next = part.end;
            let inside = |number: &u64| part.contains(&block_offset(*number));
            blocks.runs().flatten().filter(inside).count() as u64
        };
        parts(blocks).into_iter().map(count).collect::<Vec<u64>>()
    };
    assert_eq!(in_each(&blocks), [PART_BLOCKS; 3]);
    blocks.insert(10_000..10_000 + 2 * PART_BLOCKS * PARTS_MAX - blocks.len());
    assert_eq!(in_each(&blocks), [2 * PART_BLOCKS; PARTS_MAX as usize]);
    // One sync of all of them kept the logs of all members waiting for up to 0.4 s under puts of 16 KiB.
    blocks.insert(20_000..20_000 + 2 * RESTED_BLOCKS_MAX - blocks.len());
    assert_eq!(in_each(&blocks), [2 * RESTED_BLOCKS_MAX / PARTS_MAX; PARTS_MAX as usize]);
}

const PATH: &str = "/d/db";

/// A new file of so many blocks, and what it is in.
fn file_of(blocks: u64) -> (FaultyDisk, Arc<dyn DiskFile>, BlockFile) {
    let disk = FaultyDisk::new();
    disk.create_directory(Path::new("/d")).unwrap();
    let stored = disk.open(Path::new(PATH), true).unwrap();
    let file = BlockFile::create(stored.clone(), Path::new(PATH)).unwrap();
    file.resize(blocks * BLOCK_BYTES as u64).unwrap();
    (disk, stored, file)
}

/// As redb does.
fn commit(file: &BlockFile) {
    file.write_header(&[0; HEADER_BYTES]).unwrap();
    file.sync().unwrap();
}

/// redb frees pages once more when a commit is durable, and writes that down in pages that are free in that
/// commit.
#[test]
fn what_was_written_after_a_commit_is_not_idle_and_neither_are_holes() {
    let (_, _, file) = file_of(100);
    let idle = || {
        let mut blocks = BlockSet::default();
        blocks.insert(10..20);
        file.keep_idle(&mut blocks).unwrap();
        blocks.runs().flatten().collect::<Vec<_>>()
    };
    assert_eq!(idle(), [], "never written");
    let write = |first| file.write_blocks(first, &[7; 2 * BLOCK_BYTES]).unwrap();
    file.write_blocks(10, &[7; 10 * BLOCK_BYTES]).unwrap();
    commit(&file);
    write(11);
    assert_eq!(idle(), [10, 13, 14, 15, 16, 17, 18, 19]);
    // As when the file grows.
    file.sync().unwrap();
    assert_eq!(idle(), [10, 13, 14, 15, 16, 17, 18, 19]);
    commit(&file);
    write(18);
    assert_eq!(idle(), [10, 11, 12, 13, 14, 15, 16, 17]);
    assert!(file.punch_unwritten(12..15).unwrap());
    assert_eq!(idle(), [10, 11, 15, 16, 17]);
    // Filled again.
    write(13);
    commit(&file);
    assert_eq!(idle(), [10, 11, 13, 14, 15, 16, 17, 18, 19]);
}

#[test]
fn holes_are_found_when_a_file_is_opened() {
    // The last blocks of a group and the first of the next one, between which there are checksums.
    let end = GROUP_BLOCKS as u64 + 5;
    let (_, stored, file) = file_of(end + 10);
    let last = end - 10;
    file.write_blocks(last, &[7; 10 * BLOCK_BYTES]).unwrap();
    commit(&file);
    assert!(file.punch_unwritten(last + 7..last + 9).unwrap());
    let idle = |file: &BlockFile| {
        let mut blocks = BlockSet::default();
        blocks.insert(1..end + 10);
        file.keep_idle(&mut blocks).unwrap();
        blocks.runs().collect::<Vec<_>>()
    };
    let expected = [last..last + 7, last + 9..end];
    assert_eq!(idle(&file), expected);
    drop(file);
    let file = BlockFile::over(stored, Path::new(PATH), (end + 10) * BLOCK_BYTES as u64);
    assert_eq!(idle(&file), expected);
}

/// Blocks that wait for others to be written with are not in the file yet.
#[test]
fn what_was_written_is_read_whatever_waits_to_be_written_with_it() {
    let blocks = GROUP_BLOCKS as u64 + 40;
    let (disk, stored, file) = file_of(blocks);
    let mut random = Random::new(7);
    let mut written = std::collections::BTreeMap::new();
    // Around the end of a group, one behind the other more often than not.
    let (start, mut next) = (GROUP_BLOCKS as u64 - 30, 0);
    for step in 0..3_000_u32 {
        if next == 0 || next + 20 > blocks || random.chance(1, 12) {
            next = start + random.below(50);
        }
        let count = if random.chance(1, 40) { 17 } else { 1 + random.below(3) };
        let data = vec![step.to_le_bytes(); count as usize * BLOCK_BYTES / 4].concat();
        file.write_blocks(next, &data).unwrap();
        written.extend((next..next + count).map(|number| (number, step)));
        next += count;
        if random.chance(1, 3) {
            let number = start + random.below(blocks - start);
            if let Some(step) = written.get(&number) {
                let mut read = [0; BLOCK_BYTES];
                file.read_blocks(number, &mut read).unwrap();
                assert_eq!(read[..4], step.to_le_bytes(), "block {number}");
            }
        }
    }
    let before = disk.operations();
    for number in 10..30 {
        file.write_blocks(number, &[1; BLOCK_BYTES]).unwrap();
    }
    assert_eq!(disk.operations() - before, 3, "what was left, the first one, and sixteen");
    written.extend((10..30).map(|number| (number, 0x0101_0101)));
    file.sync().unwrap();
    let again = BlockFile::over(stored, Path::new(PATH), file.length());
    for (number, step) in written {
        let mut read = [0; BLOCK_BYTES];
        again.read_blocks(number, &mut read).unwrap();
        assert_eq!(read[..4], step.to_le_bytes(), "block {number}");
    }
}

#[test]
fn blocks_of_two_groups_are_read_as_written_and_found_when_damaged() {
    let (_, stored, file) = file_of(GROUP_BLOCKS as u64 + 10);
    let data: Vec<u8> = (0..4 * BLOCK_BYTES).map(|at| (at / 7) as u8).collect();
    let first = GROUP_BLOCKS as u64 - 1;
    file.write_blocks(first, &data).unwrap();
    file.sync().unwrap();

    // Another one, that has the checksums from the file alone.
    let again = BlockFile::over(stored.clone(), Path::new(PATH), file.length());
    let mut read = vec![0; data.len()];
    again.read_blocks(first, &mut read).unwrap();
    assert_eq!(read, data);
    for damaged in [block_offset(first + 2) + 9, group_offset(1) + 5] {
        let mut byte = [0];
        stored.read_exact_at(&mut byte, damaged).unwrap();
        stored.write_all_at(&[byte[0] ^ 4], damaged).unwrap();
        let after = BlockFile::over(stored.clone(), Path::new(PATH), file.length());
        after.read_blocks(first, &mut read[..2 * BLOCK_BYTES]).unwrap();
        after.read_blocks(first, &mut read).unwrap_err();
        assert!(matches!(after.failure(), Some(Fault::Damaged { .. })));
        stored.write_all_at(&byte, damaged).unwrap();
    }
}

#[test]
fn the_holes_of_an_opened_file_are_found_in_steps() {
    let blocks = 5 * SEARCHED_RANGES_MAX as u64;
    let (_disk, stored, file) = file_of(blocks);
    let written = || (1..blocks - 10).step_by(2);
    for number in written() {
        file.write_blocks(number, &[1; BLOCK_BYTES]).unwrap();
    }
    commit(&file);
    let opened = BlockFile::over(stored, Path::new(PATH), file.length());
    let steps = std::iter::from_fn(|| opened.search_holes().unwrap().then_some(())).count();
    assert_eq!(steps, 2);
    let mut data = BlockSet::default();
    data.insert(1..blocks);
    opened.keep_idle(&mut data).unwrap();
    assert!(data.runs().flatten().eq(written()));
}
