//! [`FreeSpace`]: returns redb's free blocks to the file system by punching holes.
//!
//! redb reuses freed pages but cannot shrink its file while the end is in use, so after a compaction most of
//! the file may be free. Each durable commit stores redb's allocator state in a table. This module reads that
//! table after the commit and punches the longest free runs, one small hole at a time, until the next durable
//! commit. Some free blocks are kept for upcoming writes, because allocating them again each time would cost
//! the file system more. Holes of 4 or 32 MiB stall other fsyncs for 50 to 186 ms, and punching only after a
//! compaction's last deletion slows writes down for longer in total.
//!
//! A free block is referenced neither by this commit, nor by the previous one, nor by an open read
//! transaction. But redb may reuse it, and does so even before its commit returns, in the cleanup after the
//! fsync. Blocks written since that fsync are therefore never punched. A page that redb has allocated but
//! still buffers can be flushed at any time, even by a reading thread, so [`BlockFile::punch_unwritten`]
//! checks and punches under the lock that every write takes. A hole reads as zeros, which fail the block's
//! checksum, and the next write to it fills it.
//!
//! `docs/internals/formats.md` lists what this module assumes of redb.
//!
//! redb uses a buddy allocator for each region of the file. A page of *order* `n` has 2^n blocks, and the
//! allocator keeps one bitmap, or *set*, of the free pages of each order. In this layout, `3 u8` is a byte
//! with the value 3, and `-` marks a field that is skipped.
//!
//! ```text
//! table   "allocator_state", with 5-byte keys: 3 u8 | region u32;
//!         or 5 u8 | - u32, whose value is the transaction u64
//! region  highest order u8 | - 3 bytes | blocks u32 | end offset of each order's set u32 | sets
//! set     levels u32 | end offset of each level u32 | levels, of which only the last is read
//! level   bits u32 | bits in 64-bit words; a clear bit is a free page of that order
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use super::format::{
    BRANCH, BRANCH_HEAD_BYTES, CHECKSUM_BYTES, Commit, LEAF, LEAF_HEAD_BYTES, PAGE_NUMBER_BYTES, PageNumber,
    Regions, entries_of, root_of_table, u32_at, u64_at,
};
use crate::error::Fault;
use crate::tables::block::file::BlockFile;
use crate::tables::block::set::BlockSet;

const TABLE: &str = "allocator_state";
const KEY_BYTES: usize = 5;
const REGION_KEY: u8 = 3;
const TRANSACTION_KEY: u8 = 5;
/// A page number has 20 bits for the place of a page in its region.
const ORDERS_MAX: usize = 21;

/// One free block is kept for upcoming writes for every this many blocks in use.
const KEPT_PART: u64 = 16;
/// Number of free blocks that are kept in addition to those of [`KEPT_PART`]: 256 KiB.
const KEPT_BLOCKS: u64 = 64;

/// Punching begins when the free blocks exceed the kept ones by this factor. It then continues down to the
/// kept ones.
const BEGINS_AT: u64 = 2;

/// Length of the shortest free run that is punched, in blocks: 64 KiB. A file with many small holes is slow
/// to read.
const RUN_BLOCKS_MIN: u64 = 16;

/// Size of the largest hole that one call punches, in blocks: 256 KiB.
///
/// The file system delays all fsyncs while it punches a hole, and may send a discard to the device.
/// Consecutive holes of 4 MiB raise the WAL's fsync from 0.2 ms to 2.4 ms. With smaller holes, space is
/// reclaimed more slowly.
const HOLE_BLOCKS_MAX: u64 = 64;

/// Most blocks that [`blocks_before_hole`] counts: 2 MiB.
const COUNTED_BLOCKS_MAX: usize = 512;

/// The plan and progress of hole punching since the last durable commit. Owned by the writer.
#[derive(Debug, Default)]
pub(in crate::tables) struct FreeSpace {
    /// Whether the last plan found too many free blocks. The lower of the two thresholds then applies to the
    /// next plan.
    is_punching: bool,
    /// Whether `due` was planned from the newest durable commit.
    is_planned: bool,
    /// Whether [`FreeSpace::give_back_at_once`] has punched all that it can since the newest durable commit.
    is_exhausted: bool,
    /// The holes to punch, in reverse order.
    due: Vec<Range<u64>>,
}

impl FreeSpace {
    /// Discards the plan, because a new durable commit may use the blocks in it.
    pub(in crate::tables) fn plan_anew(&mut self) {
        self.is_planned = false;
        self.is_exhausted = false;
        self.due.clear();
    }

    pub(in crate::tables) fn is_planned(&self) -> bool {
        self.is_planned
    }

    /// Plans the holes for the newest commit, which must be durable. Returns the number of blocks that the
    /// commit uses, or `None` if its allocator state cannot be read.
    pub(in crate::tables) fn plan(&mut self, file: &BlockFile) -> Result<Option<u64>, Fault> {
        self.is_planned = true;
        let Some(Free { blocks: mut spare, total, .. }) = Free::in_newest_commit(file)? else {
            return Ok(None);
        };
        let used = total.saturating_sub(spare.len());
        if !file.makes_holes() {
            return Ok(Some(used));
        }
        // Existing holes need no work, and blocks that were written after the commit are no longer free.
        file.keep_idle(&mut spare)?;
        let kept = used / KEPT_PART + KEPT_BLOCKS;
        // The two thresholds keep a file near the limit from being punched and refilled at every commit.
        let too_many = if self.is_punching { kept } else { kept * BEGINS_AT };
        self.is_punching = spare.len() > too_many;
        if self.is_punching {
            self.due = longest(&spare, RUN_BLOCKS_MIN, spare.len() - kept);
        }
        Ok(Some(used))
    }

    /// Punches the next planned hole, if any, and returns whether more are planned. No write transaction may
    /// be in progress.
    pub(in crate::tables) fn give_back(&mut self, file: &BlockFile) -> Result<bool, Fault> {
        let Some(hole) = self.due.pop() else {
            return Ok(false);
        };
        if !file.punch_unwritten(hole)? {
            // The file system cannot punch holes at present. The next durable commit makes a new plan.
            self.due.clear();
        }
        Ok(!self.due.is_empty())
    }

    /// Punches up to `wanted` of the blocks that are free in the newest durable commit, however short their
    /// runs are. No write transaction may be in progress.
    pub(in crate::tables) fn give_back_at_once(
        &mut self,
        file: &BlockFile,
        wanted: u64,
    ) -> Result<(), Fault> {
        if wanted == 0 || self.is_exhausted || !file.makes_holes() {
            return Ok(());
        }
        let mut spare = Free::in_newest_commit(file)?.map(|free| free.blocks).unwrap_or_default();
        file.keep_idle(&mut spare)?;
        self.is_exhausted = spare.len() <= wanted;
        for hole in longest(&spare, 1, wanted).into_iter().rev() {
            if !file.punch_unwritten(hole)? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns about how many blocks redb can write after the newest commit, which must be durable, before it
/// chooses a hole or extends the file. Those blocks need no space from the file system.
pub(in crate::tables) fn blocks_before_hole(file: &BlockFile) -> Result<u64, Fault> {
    let Some(free) = Free::in_newest_commit(file)? else {
        return Ok(0);
    };
    let chosen_for = |page_blocks| {
        let pages = free.first_pages.values().flatten();
        pages.filter(move |page| page.end - page.start >= page_blocks).cloned().flatten()
    };
    // Every durable commit also writes the allocator's table, whose pages can be long.
    let table_blocks = free.table_pages.iter().sum();
    let for_table = chosen_for(free.table_pages.iter().copied().max().unwrap_or(1));
    if file.count_before_hole(for_table.take(table_blocks as usize))? < table_blocks {
        return Ok(0);
    }
    file.count_before_hole(chosen_for(1).take(COUNTED_BLOCKS_MAX))
}

/// Returns holes that cover up to `wanted` blocks of `spare`, in reverse order of punching. The longest runs
/// are chosen first, and among equal ones those nearest to the end of the file. Runs of fewer than
/// `run_blocks_min` blocks are left out.
fn longest(spare: &BlockSet, run_blocks_min: u64, mut wanted: u64) -> Vec<Range<u64>> {
    let mut runs: Vec<_> = spare.runs().filter(|run| run.end - run.start >= run_blocks_min).collect();
    runs.sort_unstable_by_key(|run| std::cmp::Reverse((run.end - run.start, run.start)));
    let mut holes = Vec::new();
    for run in runs {
        let mut start = run.start;
        while start < run.end && wanted > 0 {
            let end = run.end.min(start + HOLE_BLOCKS_MAX.min(wanted));
            wanted -= end - start;
            holes.push(start..end);
            start = end;
        }
    }
    holes.reverse();
    holes
}

/// The blocks that a commit does not use.
#[derive(Default)]
struct Free {
    blocks: BlockSet,
    /// The number of all blocks, free or used.
    total: u64,
    /// By region, the first [`COUNTED_BLOCKS_MAX`] free pages of each order. redb allocates from the first
    /// page in this sequence that is long enough.
    first_pages: BTreeMap<u64, Vec<Range<u64>>>,
    /// The number of blocks in each page of the allocator's table.
    table_pages: Vec<u64>,
}

impl Free {
    /// Reads redb's allocator state. Returns `None` if the newest durable commit has none, or if it cannot be
    /// parsed.
    fn in_newest_commit(file: &BlockFile) -> Result<Option<Self>, Fault> {
        let Some(commit) = Commit::newest_durable(file)? else {
            return Ok(None);
        };
        let Some(root) = root_of_table(file, commit.regions, commit.system_tables, TABLE)? else {
            return Ok(None);
        };
        let mut free = Self::default();
        // Walk the whole table. It has one record for each region, and one that names the transaction which
        // wrote it.
        let mut transaction = None;
        let mut pages = vec![root];
        while let Some(page) = pages.pop() {
            let blocks = commit.regions.blocks(page);
            free.table_pages.push(blocks.end - blocks.start);
            let Some(content) = file.read_range(blocks)? else {
                return Ok(None);
            };
            let is_known = match content[0] {
                LEAF => for_each_entry(&content, |key, value| match key[0] {
                    REGION_KEY => free.add_region(u32_at(key, 1)?.into(), value, commit.regions),
                    TRANSACTION_KEY => {
                        transaction = u64_at(value, 0);
                        Some(())
                    }
                    _ => Some(()),
                }),
                BRANCH => children_of(&content).map(|children| pages.extend(children)),
                _ => None,
            };
            if is_known.is_none() {
                return Ok(None);
            }
        }
        // The state of an older commit lists blocks as free that may be in use now.
        Ok((transaction == Some(commit.transaction)).then_some(free))
    }

    /// Adds the free blocks of region `number`, from the allocator's `record` of that region. Returns `None`
    /// if it is malformed.
    fn add_region(&mut self, number: u64, record: &[u8], regions: Regions) -> Option<()> {
        const BLOCKS_AT: usize = 4;
        const ENDS_AT: usize = 8;
        let first = regions.first_block(number);
        let blocks = u64::from(u32_at(record, BLOCKS_AT)?);
        let orders = usize::from(*record.first()?) + 1;
        if blocks > regions.page_blocks() || orders > ORDERS_MAX {
            return None;
        }
        let mut start = ENDS_AT + 4 * orders;
        let first_pages = self.first_pages.entry(number).or_default();
        for order in 0..orders {
            let end = u32_at(record, ENDS_AT + 4 * order)? as usize;
            let (bits, words) = last_level(record.get(start..end)?)?;
            for (place, page) in zeros(bits, words).enumerate() {
                let page = page << order..((page + 1) << order).min(blocks);
                let page = first + page.start..first + page.end;
                if place < COUNTED_BLOCKS_MAX {
                    first_pages.push(page.clone());
                }
                self.blocks.insert(page);
            }
            start = end;
        }
        self.total += blocks;
        Some(())
    }
}

/// Returns the bottom level of one of the allocator's bitmaps: its number of bits, and its words. The levels
/// above only summarize it.
fn last_level(set: &[u8]) -> Option<(u64, &[[u8; 8]])> {
    const ENDS_AT: usize = 4;
    let levels = u32_at(set, 0)? as usize;
    let end_of = |level: usize| u32_at(set, ENDS_AT + 4 * level).map(|end| end as usize);
    let start = match levels.checked_sub(2) {
        Some(before) => end_of(before)?,
        None => ENDS_AT + 4,
    };
    let level = set.get(start..end_of(levels.checked_sub(1)?)?)?;
    let bits = u64::from(u32_at(level, 0)?);
    let (words, _) = level.get(4..)?.as_chunks();
    (words.len() as u64 * 64 >= bits).then_some((bits, words))
}

/// Returns the positions of the clear bits among the first `bits` bits of `words`.
fn zeros(bits: u64, words: &[[u8; 8]]) -> impl Iterator<Item = u64> {
    let words = (0..).zip(words).map(|(place, word)| (place, !u64::from_le_bytes(*word)));
    words
        .filter(|(_, free)| *free != 0)
        .flat_map(|(place, free)| {
            let free = (0..64).filter(move |bit| free >> bit & 1 == 1);
            free.map(move |bit| place * 64 + bit)
        })
        .take_while(move |bit| *bit < bits)
}

/// Calls `with` for each key and value in a leaf of the allocator's table. Returns `None` if `with` does, or
/// if the leaf is malformed.
fn for_each_entry(leaf: &[u8], mut with: impl FnMut(&[u8; KEY_BYTES], &[u8]) -> Option<()>) -> Option<()> {
    let entries = entries_of(leaf)?;
    let keys_start = LEAF_HEAD_BYTES + 4 * entries;
    let mut start = keys_start + KEY_BYTES * entries;
    let (keys, _) = leaf.get(keys_start..start)?.as_chunks();
    for (place, key) in keys.iter().enumerate() {
        let end = u32_at(leaf, LEAF_HEAD_BYTES + 4 * place)? as usize;
        with(key, leaf.get(start..end)?)?;
        start = end;
    }
    Some(())
}

/// Returns the child pages of a branch page.
fn children_of(branch: &[u8]) -> Option<Vec<PageNumber>> {
    let children = entries_of(branch)? + 1;
    let start = BRANCH_HEAD_BYTES + CHECKSUM_BYTES * children;
    let pages = branch.get(start..start + PAGE_NUMBER_BYTES * children)?;
    let (pages, _) = pages.as_chunks();
    Some(pages.iter().map(|page| u64::from_le_bytes(*page)).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::Disk;
    use crate::revision::Revision;
    use crate::tables::block::layout::BLOCK_BYTES;
    use crate::tables::tests::step;
    use crate::tables::{ReadTxn, Row, Tables, WriteBatch};
    use crate::testing::{DiskError, DiskOperation, FaultyDisk};

    type Model = BTreeMap<Revision, usize>;

    const DATABASE: &str = "/d/db";
    const MIB: u64 = 1 << 20;

    fn disk() -> FaultyDisk {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("/d")).unwrap();
        disk
    }

    fn open(disk: &FaultyDisk) -> Tables {
        // Without a cache whatever redb writes is in the file at once, also what it writes after a commit.
        Tables::open(Arc::new(disk.clone()), Path::new(DATABASE), 0).unwrap()
    }

    fn batch(rows: &Model, deletes: Vec<Revision>) -> WriteBatch {
        let rows = rows.iter().map(|(at, bytes)| {
            let row =
                Row { tombstone: false, previous: None, kv: Bytes::from(vec![at.main as u8 | 1; *bytes]) };
            (*at, Arc::new(row))
        });
        WriteBatch { rows: rows.collect(), deletes, ..WriteBatch::default() }
    }

    /// Rows of so many bytes from `from` to `to`.
    fn rows(from: u64, to: u64, bytes: usize) -> Model {
        (from..to).map(|main| (Revision::new(main, 0), bytes)).collect()
    }

    /// What a commit shows; its blocks are checked as they come.
    fn shown(commit: &Arc<ReadTxn>) -> Model {
        let mut rows = commit.rows(Revision::default()).unwrap();
        let mut shown = Model::new();
        while let Some((at, row)) = rows.next().unwrap() {
            assert!(row.kv.iter().all(|byte| *byte == at.main as u8 | 1), "{at:?}");
            shown.insert(at, row.kv.len());
        }
        shown
    }

    /// Durable commits, each of which gives back what it can, until there is no more.
    fn settle(tables: &Tables) {
        for _ in 0..4 {
            tables.write(&WriteBatch::default(), true).unwrap();
            while tables.give_back_space().unwrap() {}
        }
    }

    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn what_is_deleted_takes_no_space() {
        let disk = disk();
        let tables = open(&disk);
        let all = rows(2, 3_002, 10_000);
        tables.write(&batch(&all, Vec::new()), true).unwrap();
        let taken = || disk.bytes_taken(Path::new(DATABASE)).unwrap();
        let full = taken();
        assert!(full > 28 * MIB);
        settle(&tables);
        assert!(taken() > full * 9 / 10, "all of it is in use");
        // What is left lies apart, with free blocks between.
        let mut left = all.clone();
        left.retain(|at, _| at.main % 100 == 7);
        let deletes = all.keys().filter(|at| !left.contains_key(at));
        tables.write(&batch(&Model::new(), deletes.copied().collect()), true).unwrap();
        settle(&tables);
        let needed = left.len() as u64 * 16_384;
        assert!(taken() < needed + needed / 8 + MIB, "{} bytes for {needed}", taken());
        assert_eq!(shown(&tables.newest()), left);
        drop(tables);
        let tables = open(&disk);
        assert_eq!(shown(&tables.newest()), left);
        tables.write(&batch(&rows(4_000, 7_000, 10_000), Vec::new()), true).unwrap();
        left.extend(rows(4_000, 7_000, 10_000));
        drop(tables);
        assert_eq!(shown(&open(&disk).newest()), left);
    }

    /// Holes of 4 MiB kept the logs of all members waiting, and beside a compaction the slowest puts took
    /// twice as long.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn space_goes_a_small_hole_at_a_time_also_between_commits() {
        const RUN_BLOCKS: u64 = 300;
        let disk = disk();
        let tables = open(&disk);
        // Rows of a run of blocks each, side by side.
        let all = rows(2, 42, RUN_BLOCKS as usize * 4000);
        tables.write(&batch(&all, Vec::new()), true).unwrap();
        let deletes: Vec<_> = all.keys().copied().filter(|at| at.main % 2 == 0).collect();
        tables.write(&batch(&Model::new(), deletes), true).unwrap();
        tables.write(&WriteBatch::default(), true).unwrap();
        let taken = || disk.bytes_taken(Path::new(DATABASE)).unwrap();
        let full = taken();
        let mut main = 42;
        while {
            let before = taken();
            let has_more = tables.give_back_space().unwrap();
            assert!(before - taken() <= HOLE_BLOCKS_MAX * BLOCK_BYTES as u64);
            has_more
        } {
            main += 1;
            tables.write(&batch(&rows(main, main + 1, 10), Vec::new()), false).unwrap();
        }
        let freed = 20 * RUN_BLOCKS * BLOCK_BYTES as u64;
        assert!(full - taken() > freed / 4 * 3, "{} of {freed}", full - taken());
        assert_eq!(shown(&tables.newest()).len() as u64, 20 + main - 42);
    }

    /// redb syncs in the middle of a write when it makes the file longer. That was taken for the sync of a
    /// commit, and what had been written into planned holes by then became holes: rows of the newest commit
    /// were gone.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn a_file_that_grows_between_commits_keeps_what_was_written_since() {
        let disk = disk();
        let tables = open(&disk);
        let all = rows(2, 1_002, 10_000);
        tables.write(&batch(&all, Vec::new()), true).unwrap();
        tables.write(&batch(&Model::new(), all.into_keys().collect()), true).unwrap();
        tables.write(&WriteBatch::default(), true).unwrap();
        assert!(tables.give_back_space().unwrap(), "more holes are planned");
        let length = tables.newest().engine.file.length();
        let mut more = Model::new();
        for first in (2_000..).step_by(100) {
            let new = rows(first, first + 100, 10_000);
            tables.write(&batch(&new, Vec::new()), false).unwrap();
            more.extend(new);
            if tables.newest().engine.file.length() > length {
                break;
            }
        }
        while tables.give_back_space().unwrap() {}
        assert_eq!(shown(&tables.newest()), more);
    }

    /// After a compaction of two thirds of all rows a member told that its database took twice what was in
    /// use, for good; it did not, and operators have an alert for that.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn what_a_database_takes_is_known_better_after_many_deletes() {
        let disk = disk();
        let tables = open(&disk);
        let all = rows(2, 30_002, 300);
        tables.write(&batch(&all, Vec::new()), true).unwrap();
        let deletes = all.keys().copied().take(20_000).collect();
        tables.write(&batch(&Model::new(), deletes), true).unwrap();
        settle(&tables);
        tables.write(&batch(&rows(40_000, 40_001, 300), Vec::new()), false).unwrap();
        let size = tables.size();
        assert!(
            size.allocated < size.in_use * 5 / 4 + MIB,
            "{size:?}, on disk {}",
            disk.bytes_taken(Path::new(DATABASE)).unwrap()
        );
    }

    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn a_hole_that_cannot_be_made_is_no_fault_but_a_broken_disk_is() {
        let made = |error| {
            let disk = disk();
            let tables = open(&disk);
            tables.write(&batch(&rows(2, 1_000, 10_000), Vec::new()), true).unwrap();
            let deletes = rows(2, 900, 0).into_keys().collect();
            tables.write(&batch(&Model::new(), deletes), true).unwrap();
            tables.write(&WriteBatch::default(), true).unwrap();
            disk.fail_nth(1, Some(DiskOperation::MakeHole), error);
            let made = tables.give_back_space();
            assert!(!disk.failure_is_pending());
            (made, tables)
        };
        let (full, tables) = made(DiskError::Full);
        assert!(!full.unwrap());
        settle(&tables);
        assert_eq!(shown(&tables.newest()).len(), 100);
        let (broken, tables) = made(DiskError::Broken);
        assert!(matches!(broken, Err(Fault::Io { .. })));
        tables.write(&WriteBatch::default(), true).unwrap_err();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Whatever is given back and when, every commit that somebody reads stays whole, and so does the
        /// durable one.
        #[test]
        #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
        fn nothing_that_is_read_is_given_back(steps in prop::collection::vec(step(60, 3), 1..20)) {
            let disk = disk();
            let tables = open(&disk);
            let mut model = Model::new();
            let mut durable = Model::new();
            let mut kept: Vec<(Arc<ReadTxn>, Model)> = Vec::new();
            let mut next = 2;
            for (number, step) in steps.into_iter().enumerate() {
                let new: Model = (next..).zip(step.rows).map(|(main, bytes)| (Revision::new(main, 0), bytes)).collect();
                next += new.len() as u64;
                let (first, apart, count) = step.deletes;
                let deletes: Vec<_> = (0..count).map(|place| Revision::new(first + place * apart, 0)).collect();
                tables.write(&batch(&new, deletes.clone()), step.durable).unwrap();
                model.extend(new);
                model.retain(|at, _| !deletes.contains(at));
                tables.give_back_space().unwrap();
                if step.durable {
                    durable.clone_from(&model);
                }
                prop_assert_eq!(&shown(&tables.newest()), &model);
                if step.keep {
                    kept.push((tables.newest(), model.clone()));
                }
                if number % 3 == 2 && !kept.is_empty() {
                    let (commit, model) = kept.remove(0);
                    prop_assert_eq!(shown(&commit), model);
                }
                let crashed = disk.crash(number as u64);
                prop_assert_eq!(&shown(&open(&crashed).newest()), &durable);
            }
            for (commit, model) in kept {
                prop_assert_eq!(shown(&commit), model);
            }
            drop(tables);
            prop_assert_eq!(shown(&open(&disk).newest()), model);
        }
    }
}
