//! [`BlockFile`]: redb's storage backend, with a checksum on every block.
//!
//! redb trusts the pages that it reads: a flipped bit yields a wrong value, loses rows or fails an assertion.
//! This layer keeps a CRC-32 over the number and content of each 4,096-byte block, and verifies it whenever
//! redb reads the block. Corruption becomes an error with a byte offset before redb sees the data. Only
//! [`BlockFile::read_scattered`] leaves the verification to its caller.
//!
//! ```text
//! 0      superblock, written once:
//!        magic "KELSONDB" | format version u32 | block bytes u32 | crc32 of these 16 bytes | zeros
//! 512    a copy of the header
//! 4,096  redb's header (320 bytes, within one sector), with a crc32 of its first 60 bytes in bytes 60..64
//! 8,192  groups: a page with the crc32(number u64 | content) of 1,024 blocks, then those blocks
//!        (blocks are numbered from 1)
//! ```
//!
//! Integers are little-endian, like redb's. Blocks are page-aligned, so writing one makes the kernel neither
//! read nor zero any other part of the page cache.
//!
//! Checksums are kept in memory (0.1% of the file size) and written before each fsync. A block that no
//! completed fsync followed may therefore be left with the checksum of its previous content. No durable root
//! references such a block, so it is never read. Blocks that a durable root references are not overwritten,
//! so their checksums are the same in every version of their checksum page.
//!
//! The header is updated in place. redb protects its two commit slots (bytes 64..320) with its own
//! checksums and leaves bytes 32..64 unused. It does not protect the first 64 bytes, which select the current
//! slot and give the file length. `head.rs` keeps the copy.

mod backend;
mod head;
mod scattered;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

pub(in crate::tables) use self::backend::Backend;
pub(in crate::tables) use self::head::Head;
use self::head::HeaderCopy;
use super::checksums::{self, Checksums, Group};
use super::layout::{
    BLOCK_BYTES, GROUPS_START, SUPERBLOCK_BYTES, block_offset, blocks_touched, file_length, group_of,
    group_offset, groups_for, place_in_group, runs,
};
use super::run::BlockRun;
use super::set::BlockSet;
use super::sorter::BlockSorter;
use super::warming::{Warming, WarmingThread};
use crate::disk::DiskFile;
use crate::error::{Fault, RESCUE};
use crate::mutant;
use crate::sys::throttle;

/// Bytes of redb's header.
pub(in crate::tables) const HEADER_BYTES: usize = 320;
/// The offset of redb's god byte, which changes when a commit takes effect, and when the file is opened or
/// closed.
pub(in crate::tables) const GOD_BYTE_AT: usize = 9;
/// The part of redb's header that its own checksums do not cover, our crc included.
const HEADER_PREFIX_BYTES: usize = 64;
/// The unit that a disk writes or loses as a whole, in bytes.
const SECTOR_BYTES: usize = 512;
/// The number of dirty blocks that are written back at a time before an fsync, by
/// [`DiskFile::write_back_in_parts`]. A device takes some milliseconds for this many scattered blocks, which
/// bounds the delay of the WAL's fsyncs on the same device.
const PART_BLOCKS: u64 = 16;
/// The most parts of one write-back. With more dirty blocks the parts grow, up to about 1 MiB under
/// continuous large puts.
///
/// Writing back in parts halves the p99 of puts, and lowers that of 16 KiB puts from 451 ms to 106 ms. On a
/// slow disk it costs 16 KiB puts 20% of their throughput.
const PARTS_MAX: u64 = 64;
/// The longest total time of the pauses between the parts of one write-back.
const RESTS_MAX: Duration = Duration::from_millis(250);
/// The number of dirty blocks above which a write-back does not pause. With pauses the storage thread would
/// fall behind, and apply would wait for the database: puts of 64 KiB then take up to 2.5 s.
const RESTED_BLOCKS_MAX: u64 = 4096;

/// The most ranges of data that one step of the search for holes finds. Each takes two system calls, and a
/// large file can have hundreds of thousands.
const SEARCHED_RANGES_MAX: usize = 1024;

/// The database file, as checksummed blocks.
///
/// The first failure is recorded. After it, every call through [`Backend`] fails, so that redb never retries
/// a failed write or fsync. The record also keeps the cause, for which redb reports only "previous I/O error"
/// from then on.
#[derive(Debug)]
pub(in crate::tables) struct BlockFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The file's length as redb sees it, in bytes: whole blocks, including the header's. It is 0 until redb
    /// has initialized it.
    length: AtomicU64,
    checksums: Checksums,
    run: BlockRun,
    /// Takes the writes in place of `run` after [`BlockFile::sort_writes`].
    sorter: OnceLock<Mutex<BlockSorter>>,
    warming: Arc<Warming>,
    /// Every write marks its blocks here before it touches the file, and a hole is checked and punched with
    /// this lock held. Taken before the locks of `run` and `failure`.
    space: Mutex<Space>,
    failure: Mutex<Option<Failure>>,
    header_copy: Mutex<HeaderCopy>,
    /// Whether no crash can leave this file in use, so that its syncs need not reach the device.
    is_disposable: AtomicBool,
    /// Whether the file system can tell that a read would wait for the device.
    pub(in crate::tables) can_read_cached: bool,
}

/// Which blocks can become holes.
#[derive(Debug, Default)]
struct Space {
    /// The blocks that are holes.
    holes: BlockSet,
    /// Whether `holes` includes the holes that the file had when it was opened.
    holes_are_found: bool,
    /// The offset in the file at which the search for those holes continues, if it has begun.
    searched_to: Option<u64>,
    /// The blocks that were written since the fsync of the newest durable commit.
    uncommitted: BlockSet,
    /// Whether the header has been written since the last sync. redb does that for a commit; it also syncs in
    /// the middle of a write, to make a longer file durable.
    commits: bool,
    /// Whether the disk has reported that it does not punch holes.
    holes_unsupported: bool,
}

impl Space {
    /// Removes from `blocks` the holes and the blocks written since the newest durable commit.
    fn keep_idle(&self, blocks: &mut BlockSet) {
        blocks.remove_all(&self.holes);
        // Mutant: blocks written after the durable commit are reclaimed as free space.
        if !mutant!("live-blocks-reclaimed") {
            blocks.remove_all(&self.uncommitted);
        }
    }
}

/// The first failure of a file; [`Fault`] holds an `io::Error`, which cannot be cloned.
#[derive(Debug, Clone)]
enum Failure {
    Io { operation: &'static str, kind: io::ErrorKind, code: Option<i32>, text: String },
    Damaged { offset: u64, what: &'static str },
}

impl BlockFile {
    /// Empties `file` and writes the superblock, which becomes durable with redb's first sync.
    pub(in crate::tables) fn create(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, Fault> {
        file.set_length(0)
            .and_then(|()| file.write_all_at(&head::superblock(), 0))
            .map_err(|error| Fault::io("write", path, error))?;
        Ok(Self::over(file, path, 0))
    }

    /// Opens a file that redb has initialized, and checks its superblock and its length.
    ///
    /// # Errors
    /// [`Fault::Unusable`] for a newer format, [`Fault::Damaged`] for anything else that is not such a file.
    pub(in crate::tables) fn open(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, Fault> {
        let head = Head::read(file, path)?;
        head.check_superblock()?;
        let opened = head.blocks();
        opened.check_length()?;
        Ok(opened)
    }

    /// Refuses a truncated file. redb extends the file before it updates the header, and shrinks the file
    /// afterwards, so an intact file is never shorter than its header specifies. redb does not check that:
    /// after a crash it accepts any length.
    ///
    /// Syncs a file that is longer than its header specifies. A process that was killed while it extended the
    /// file leaves a length that is not durable, and redb's recovery writes that length into the header
    /// without a sync in between.
    fn check_length(&self) -> Result<(), Fault> {
        let mut header = [0; HEADER_PREFIX_BYTES];
        let read = self.read_header(0, &mut header);
        if let Some(fault) = self.failure() {
            return Err(fault);
        }
        read.map_err(|error| Fault::io("read", &self.path, error))?;
        let [header_pages, region_pages, full_regions, last_region_pages] =
            [16, 20, 24, 28].map(|at| u64::from(u32_at(&header, at)));
        let last = match last_region_pages {
            0 => 0,
            pages => header_pages + pages,
        };
        let blocks = 1 + full_regions * (header_pages + region_pages) + last;
        if blocks * BLOCK_BYTES as u64 == self.length() {
            return Ok(());
        }
        if blocks * (BLOCK_BYTES as u64) < self.length() {
            return self.file.sync().map_err(|error| Fault::io("sync", &self.path, error));
        }
        let what = format!("the file is truncated: expected {blocks} blocks");
        Err(Fault::damaged(&self.path, file_length(self.length() / BLOCK_BYTES as u64), what))
    }

    fn over(file: Arc<dyn DiskFile>, path: &Path, length: u64) -> Self {
        Self {
            can_read_cached: file.read_cached_at(&mut [0], 0).is_ok(),
            file,
            path: path.to_owned(),
            length: AtomicU64::new(length),
            checksums: Checksums::default(),
            run: BlockRun::default(),
            sorter: OnceLock::new(),
            warming: Warming::new(),
            space: Mutex::default(),
            failure: Mutex::new(None),
            header_copy: Mutex::default(),
            is_disposable: AtomicBool::new(false),
        }
    }

    /// Omits the fsync from all further syncs, for a file that a crash would leave unused: one that is not
    /// complete, or that has no name any more. redb syncs several times for each commit and whenever the file
    /// grows, which adds up on a slow disk.
    pub(in crate::tables) fn make_disposable(&self) {
        self.is_disposable.store(true, Ordering::Relaxed);
    }

    /// Collects all further writes into large ones, for a file that is being loaded. Every read then waits
    /// for a write in progress, so no client may read it.
    pub(in crate::tables) fn sort_writes(&self) -> Result<(), Fault> {
        self.settle().map_err(|error| self.fault(error))?;
        self.sorter.get_or_init(Mutex::default);
        Ok(())
    }

    /// Makes up for the fsyncs that [`BlockFile::make_disposable`] has omitted, and omits no more.
    pub(in crate::tables) fn keep(&self) -> Result<(), Fault> {
        if !self.is_disposable.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        (self.file.sync()).map_err(|error| self.fault(self.failed("sync", error)))
    }

    /// Starts to read the file into the page cache, if it fits.
    pub(in crate::tables) fn warm(&self) -> Option<WarmingThread> {
        let groups = 0..groups_for(self.length() / BLOCK_BYTES as u64);
        let checksum_pages = groups.map(group_offset).map(|at| at..at + checksums::PAGE_BYTES as u64);
        self.warming.start(self.disk_file(), checksum_pages.collect())
    }

    /// Returns the file's path.
    pub(in crate::tables) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file below the blocks.
    pub(in crate::tables) fn disk_file(&self) -> Arc<dyn DiskFile> {
        Arc::clone(&self.file)
    }

    /// Returns the file's length as redb sees it, in bytes.
    pub(in crate::tables) fn length(&self) -> u64 {
        self.length.load(Ordering::Acquire)
    }

    /// Returns the bytes that the file takes on the disk, if the disk reports that.
    pub(in crate::tables) fn disk_bytes(&self) -> Option<u64> {
        self.file.disk_bytes()
    }

    /// Fails if any earlier operation on the file has failed.
    fn check(&self) -> io::Result<()> {
        match &*self.failure.lock() {
            None => Ok(()),
            Some(_) => Err(io::Error::other("an earlier access to the file failed")),
        }
    }

    /// Returns the first failure, as the fault that stops the member.
    pub(in crate::tables) fn failure(&self) -> Option<Fault> {
        Some(match self.failure.lock().clone()? {
            Failure::Io { operation, kind, code, text } => {
                let error = match code {
                    Some(code) => io::Error::from_raw_os_error(code),
                    None => io::Error::new(kind, text),
                };
                Fault::io(operation, &self.path, error)
            }
            Failure::Damaged { offset, what } => {
                Fault::damaged(&self.path, offset, format!("{what}; {RESCUE}"))
            }
        })
    }

    /// Records a failed system call, and returns its error.
    fn failed(&self, operation: &'static str, error: io::Error) -> io::Error {
        self.failure.lock().get_or_insert_with(|| Failure::Io {
            operation,
            kind: error.kind(),
            code: error.raw_os_error(),
            text: error.to_string(),
        });
        error
    }

    fn damaged(&self, offset: u64, what: &'static str) -> io::Error {
        self.failure.lock().get_or_insert(Failure::Damaged { offset, what });
        io::Error::new(io::ErrorKind::InvalidData, what)
    }

    fn read_header(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut prefix = [0; HEADER_PREFIX_BYTES];
        self.file.read_exact_at(&mut prefix, SUPERBLOCK_BYTES).map_err(|error| self.failed("read", error))?;
        if !head::is_sealed(&prefix) {
            return Err(self.damaged(SUPERBLOCK_BYTES, "header checksum mismatch"));
        }
        self.file.read_exact_at(out, SUPERBLOCK_BYTES + offset).map_err(|error| self.failed("read", error))
    }

    fn write_header(&self, data: &[u8]) -> io::Result<()> {
        let mut header = data.to_vec();
        head::seal(&mut header);
        self.header_copy.lock().follow(&header);
        self.space.lock().commits = true;
        self.file.write_all_at(&header, SUPERBLOCK_BYTES).map_err(|error| self.failed("write", error))
    }

    fn read_blocks(&self, first: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_run(first, out)?;
        self.check_blocks(first, out)
    }

    /// Verifies the checksums of `content`, which holds consecutive blocks from `first` on.
    fn check_blocks(&self, first: u64, content: &[u8]) -> io::Result<()> {
        for (number, block) in (first..).zip(content.as_chunks::<BLOCK_BYTES>().0) {
            if self.group(number)?.get(place_in_group(number)) != block_crc(number, block) {
                return Err(self.damaged(block_offset(number), "block checksum mismatch"));
            }
        }
        Ok(())
    }

    /// Reads redb's header. Its commit slots are not verified, because only redb can do that.
    pub(in crate::tables) fn read_commits(&self, header: &mut [u8; HEADER_BYTES]) -> Result<(), Fault> {
        let read = self.check().and_then(|()| self.read_header(0, header));
        read.map_err(|error| self.fault(error))
    }

    /// Fills `out` with the blocks from `first` on, without verifying them.
    fn read_run(&self, first: u64, out: &mut [u8]) -> io::Result<()> {
        throttle::yield_if_due();
        let all = first..first + (out.len() / BLOCK_BYTES) as u64;
        let settled = match self.sorter.get() {
            Some(sorter) => sorter.lock().settle(&*self.file, all),
            None => self.run.settle(&*self.file, &all),
        };
        settled.map_err(|error| self.failed("write", error))?;
        for (number, run) in runs(first, out.len()) {
            self.file
                .read_exact_at(&mut out[run], block_offset(number))
                .map_err(|error| self.failed("read", error))?;
        }
        Ok(())
    }

    /// Returns the bytes of the blocks that were written since the newest durable commit.
    pub(in crate::tables) fn unsynced_bytes(&self) -> u64 {
        self.space.lock().uncommitted.len() * BLOCK_BYTES as u64
    }

    /// Whether the file system can punch holes, as far as is known.
    pub(in crate::tables) fn makes_holes(&self) -> bool {
        !self.space.lock().holes_unsupported
    }

    /// Removes from `blocks` the holes and the blocks written since the newest durable commit. The result is
    /// only good for planning, because any thread that reads through redb can write a block at any time.
    pub(in crate::tables) fn keep_idle(&self, blocks: &mut BlockSet) -> Result<(), Fault> {
        while self.search_holes()? {}
        self.space.lock().keep_idle(blocks);
        Ok(())
    }

    /// Counts `blocks` up to the first that is a hole.
    pub(in crate::tables) fn count_before_hole(
        &self,
        blocks: impl Iterator<Item = u64>,
    ) -> Result<u64, Fault> {
        while self.search_holes()? {}
        let space = self.space.lock();
        Ok(blocks.take_while(|block| !space.holes.contains(*block)).count() as u64)
    }

    /// Asks the file system for the next of the holes that the file had when it was opened. Returns whether
    /// the search needs another step.
    pub(in crate::tables) fn search_holes(&self) -> Result<bool, Fault> {
        let mut space = self.space.lock();
        if space.holes_are_found {
            return Ok(false);
        }
        let from = space.searched_to.unwrap_or(GROUPS_START);
        let (mut found, next) = self.find_holes(from).map_err(|error| self.fault(error))?;
        // A write in flight has marked its blocks but may not have reached the file.
        found.remove_all(&space.uncommitted);
        space.holes.insert_all(&found);
        (space.searched_to, space.holes_are_found) = (next, next.is_none());
        Ok(next.is_some())
    }

    /// Returns the blocks that are holes from the offset `from` on, and the offset at which the search has
    /// stopped unless it has reached the end of the file.
    fn find_holes(&self, mut from: u64) -> io::Result<(BlockSet, Option<u64>)> {
        self.settle()?;
        let (mut holes, blocks) = (BlockSet::default(), self.length() / BLOCK_BYTES as u64);
        let mut first = blocks_touched(&(from..from)).end;
        for _ in 0..SEARCHED_RANGES_MAX {
            let data = self.file.next_data(from);
            let Some(data) = data.map_err(|error| self.failed("seek data in", error))? else {
                holes.insert(first..blocks);
                return Ok((holes, None));
            };
            let touched = blocks_touched(&data);
            holes.insert(first..touched.start.min(blocks));
            (first, from) = (touched.end, data.end);
        }
        Ok((holes, Some(from)))
    }

    /// Punches out those of `free` that have not been written since the newest durable commit, in which all
    /// of `free` must be free. Returns `false` if the file system cannot punch holes, now or at all.
    ///
    /// The check and the punch are atomic against every write. Excluding write transactions is not enough: a
    /// redb read that misses a full cache flushes pages of non-durable commits.
    pub(in crate::tables) fn punch_unwritten(&self, free: Range<u64>) -> Result<bool, Fault> {
        self.check().map_err(|error| self.fault(error))?;
        let mut idle = BlockSet::default();
        idle.insert(free);
        let mut space = self.space.lock();
        space.keep_idle(&mut idle);
        for blocks in idle.runs() {
            let bytes = (blocks.end - blocks.start) as usize * BLOCK_BYTES;
            let punched = runs(blocks.start, bytes)
                .try_for_each(|(number, run)| self.file.make_hole(block_offset(number), run.len() as u64));
            if let Err(error) = punched {
                return match error.kind() {
                    // Punching a hole can need space for the file system's own metadata. A later attempt may
                    // succeed.
                    io::ErrorKind::StorageFull
                    | io::ErrorKind::QuotaExceeded
                    | io::ErrorKind::Interrupted => Ok(false),
                    io::ErrorKind::Unsupported => {
                        space.holes_unsupported = true;
                        Ok(false)
                    }
                    _ => Err(self.fault(self.failed("punch a hole in", error))),
                };
            }
            space.holes.insert(blocks);
            crate::cover!("free_space_given_back");
        }
        // A fair unlock lets a waiting write go before the next punch.
        MutexGuard::unlock_fair(space);
        Ok(true)
    }

    fn fault(&self, error: io::Error) -> Fault {
        let first = self.failure();
        first.unwrap_or_else(|| Fault::io("read", &self.path, error))
    }

    fn write_blocks(&self, first: u64, data: &[u8]) -> io::Result<()> {
        // Block 0 is the header. A partial block would get no checksum, and could never be read again.
        assert!(
            first >= 1 && data.len().is_multiple_of(BLOCK_BYTES),
            "a write consists of whole data blocks"
        );
        throttle::yield_if_due();
        {
            // Waits for a punch in progress; later ones skip these blocks.
            let mut space = self.space.lock();
            let blocks = first..first + (data.len() / BLOCK_BYTES) as u64;
            space.holes.remove(blocks.clone());
            space.uncommitted.insert(blocks);
        }
        for (number, run) in runs(first, data.len()) {
            let content = &data[run];
            let group = self.group(number)?;
            let written = match self.sorter.get() {
                Some(sorter) => sorter.lock().write(&*self.file, number, content),
                None => self.run.write(&*self.file, number, content),
            };
            written.map_err(|error| self.failed("write", error))?;
            for (number, block) in (number..).zip(content.as_chunks::<BLOCK_BYTES>().0) {
                group.set(place_in_group(number), block_crc(number, block));
            }
            self.checksums.changed(group_of(number));
        }
        Ok(())
    }

    /// Writes all buffered blocks to the file.
    fn settle(&self) -> io::Result<()> {
        let settled = match self.sorter.get() {
            Some(sorter) => sorter.lock().settle(&*self.file, 0..u64::MAX),
            None => self.run.settle_all(&*self.file),
        };
        settled.map_err(|error| self.failed("write", error))
    }

    /// Returns the checksums of the group that has block `number`, and reads them if they are not cached.
    fn group(&self, number: u64) -> io::Result<Arc<Group>> {
        let group = group_of(number);
        if let Some(group) = self.checksums.get(group) {
            return Ok(group);
        }
        let mut page = [0; checksums::PAGE_BYTES];
        self.file
            .read_exact_at(&mut page, group_offset(group))
            .map_err(|error| self.failed("read", error))?;
        Ok(self.checksums.load(group, &page))
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.settle()?;
        let blocks = length.div_ceil(BLOCK_BYTES as u64);
        self.file.set_length(file_length(blocks)).map_err(|error| self.failed("resize", error))?;
        self.checksums.cut(groups_for(blocks));
        let before = self.length.swap(length, Ordering::AcqRel) / BLOCK_BYTES as u64;
        // The blocks that the file has gained are holes until they are written.
        self.space.lock().holes.insert(before.min(blocks)..blocks);
        Ok(())
    }

    /// Computes the checksums of each blank sector of checksums from the blocks as they are. They vouch for
    /// nothing, so the caller must verify the blocks in another way before it calls [`BlockFile::sync`],
    /// which stores them.
    pub(in crate::tables) fn fill_blank_checksums(&self) -> Result<(), Fault> {
        const SECTOR_BLOCKS: usize = SECTOR_BYTES / size_of::<u32>();
        let (end, mut content) = (self.length() / BLOCK_BYTES as u64, Vec::new());
        for first in (1..end).step_by(SECTOR_BLOCKS) {
            let group = self.group(first).map_err(|error| self.fault(error))?;
            let blocks = first..end.min(first + SECTOR_BLOCKS as u64);
            if blocks.clone().any(|number| group.get(place_in_group(number)) != 0) {
                continue;
            }
            content.resize((blocks.end - first) as usize * BLOCK_BYTES, 0);
            self.read_run(first, &mut content).map_err(|error| self.fault(error))?;
            for (number, block) in blocks.zip(content.as_chunks::<BLOCK_BYTES>().0) {
                group.set(place_in_group(number), block_crc(number, block));
            }
            self.checksums.changed(group_of(first));
        }
        Ok(())
    }

    /// Makes all writes durable, unless the file is disposable.
    pub(in crate::tables) fn sync(&self) -> io::Result<()> {
        self.settle()?;
        self.write_changed_checksums()?;
        self.write_back().and_then(|()| self.fsync()).map_err(|error| self.failed("sync", error))?;
        // The copy is written only after the header is durable, so that one crash cannot tear both.
        self.store_header_copy().map_err(|error| self.failed("write", error))?;

        // A sync without a write of the header, as when the file grows, is no part of a commit. The written
        // blocks then still count as free in the newest durable commit, and must stay protected from hole
        // punching.
        //
        // The first phase of a commit already clears them. That is safe because `Tables::write_with` discards
        // the plan of holes before the commit, and holds the write lock until the commit has ended.
        let mut space = self.space.lock();
        if std::mem::take(&mut space.commits) {
            space.uncommitted = BlockSet::default();
        }
        Ok(())
    }

    fn write_changed_checksums(&self) -> io::Result<()> {
        for (group, page) in self.checksums.take_changed() {
            self.file
                .write_all_at(&page, group_offset(group))
                .map_err(|error| self.failed("write", error))?;
        }
        Ok(())
    }

    /// Sends the dirty blocks to the device in parts, so that the WAL's fsyncs need not wait behind all of
    /// them.
    fn write_back(&self) -> io::Result<()> {
        let space = self.space.lock();
        let parts = parts(&space.uncommitted);
        // Throttling is off while a caller waits for this thread, and a pause would delay that caller.
        let may_pause = throttle::is_enabled() && space.uncommitted.len() <= RESTED_BLOCKS_MAX;
        drop(space);
        let pauses_max = if may_pause { RESTS_MAX } else { Duration::ZERO };
        self.file.write_back_in_parts(&parts, pauses_max)
    }

    fn fsync(&self) -> io::Result<()> {
        if self.is_disposable.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.file.sync()
    }

    /// Durably updates the copy of the header, if a commit has changed the header.
    fn store_header_copy(&self) -> io::Result<()> {
        let is_copied = self.header_copy.lock().store(&*self.file)?;
        if is_copied { self.fsync() } else { Ok(()) }
    }

    /// Whether `offset..offset + length` is whole blocks behind the header and inside the file.
    fn covers_blocks(&self, offset: u64, length: usize) -> bool {
        offset >= BLOCK_BYTES as u64
            && offset.is_multiple_of(BLOCK_BYTES as u64)
            && length.is_multiple_of(BLOCK_BYTES)
            && offset + length as u64 <= self.length()
    }
}

/// Divides the file into byte ranges that each have the same number of the dirty `blocks`, at least
/// [`PART_BLOCKS`]. Blocks that do not fill a last range are left to the fsync.
fn parts(blocks: &BlockSet) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    let all = blocks.len();
    let blocks_each = PART_BLOCKS.max(all.div_ceil(PARTS_MAX));
    let (mut from, mut wanting) = (0, blocks_each);
    for run in blocks.runs() {
        let mut next = run.start;
        while next < run.end {
            let taken = wanting.min(run.end - next);
            next += taken;
            wanting -= taken;
            if wanting == 0 {
                let end = block_offset(next - 1) + BLOCK_BYTES as u64;
                parts.push(from..end);
                (from, wanting) = (end, blocks_each);
            }
        }
    }
    parts
}

fn block_crc(number: u64, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(content);
    hasher.finalize()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let field = bytes[at..at + 4].try_into().expect("a slice of 4 bytes");
    u32::from_le_bytes(field)
}

#[cfg(test)]
mod redb_tests;
#[cfg(test)]
mod tests;
