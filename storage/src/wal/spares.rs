//! Spare segments: files that are zero-filled once and then recycled. An fsync is several times faster if the
//! file's blocks and length do not change, and the reserve keeps a full disk from stopping the log
//! immediately.
//!
//! Zeros are written while the log is idle, or by another thread while its writes are small. Under more load
//! a spare is only allocated: fsyncs are slower in that segment's first generation, but zero-filling would
//! take as much disk bandwidth as the entries do.
//!
//! Leaving the zeros out under such a load raises the throughput of 16 KiB puts by 17%, although an fsync of
//! 48 KiB takes 25% longer in such a file.
//!
//! A spare is zero-filled in steps, because zeroing all of it before one fsync raises the p99 at 1,000 puts
//! per second from at most 9 ms to as much as 39 ms. Keeping 8 used segments instead of 2 lowers the
//! throughput of 16 KiB puts by 20%, for an unknown reason.

use std::path::PathBuf;
use std::sync::Arc;

use super::WalOptions;
use super::allocation::{self, Allocation, Unfilled, write_zeros};
use super::growth::Growth;
use super::sector::{Generation, SECTOR_BYTES};
use super::segment::{self, LastUse, Name, Spare};
use crate::disk::Disk;
use crate::error::Fault;

/// Spares kept ready: one to continue with, one in reserve for a full disk.
pub(super) const SPARES_KEPT: usize = 2;
/// Maximum bytes of zeros written and synced in one step. An append may have to wait for a step, which takes
/// a few milliseconds.
const FILL_STEP_BYTES: u64 = 1024 * 1024;
/// Bytes by which an unneeded file is truncated in one step.
///
/// Freeing a whole segment at once delays the WAL's fsyncs. Together with writing whole pages, these steps
/// lower the slowest fsync from 74 ms to 27 ms.
const SHRINK_STEP_BYTES: u64 = 1024 * 1024;
/// Mean bytes per fsync above which spares are not zero-filled under load.
const SMALL_WRITE_BYTES_MAX: usize = 16 * 1024;
/// The number of recent fsyncs that determine that mean, roughly.
const AVERAGED_WRITES: usize = 16;

/// The spares of one log.
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    growth: Growth,
    /// Bytes that all files of the log may take.
    pub(super) limit_bytes: u64,
    /// Size of the next new file.
    segment_bytes: u64,
    ready: Vec<Spare>,
    /// Allocated spares that stand in for missing ready ones while the log is under load.
    unfilled: Vec<Unfilled>,
    /// Whether new spares are allocated on another thread.
    pub(super) allocates_in_background: bool,
    allocation: Option<Allocation>,
    /// The moving average of the bytes per fsync.
    write_bytes: usize,
    /// Whether an allocation on another thread has ended since [`Spares::has_just_failed`] was called.
    has_new_result: bool,
    /// Files to delete. They are truncated in steps, because a discard of 64 MiB blocks the device, and every
    /// fsync, for up to 60 ms.
    unneeded: Vec<Spare>,
    /// Number of the next spare's name.
    next_name: u64,
    /// The highest generation any file of the log has had.
    generation: u32,
    out_of_space: bool,
}

impl Spares {
    /// Adopts the spares among `names`, and removes unfinished and unreadable ones. `generation` is the
    /// highest generation among the segments, and `log_bytes` is their size.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        options: &WalOptions,
        growth: Growth,
        names: &[String],
        generation: u32,
        log_bytes: u64,
    ) -> Result<Self, Fault> {
        let mut spares = Self {
            disk,
            directory: options.directory.clone(),
            growth,
            limit_bytes: u64::MAX,
            segment_bytes: growth.min_bytes,
            ready: Vec::new(),
            unfilled: Vec::new(),
            allocates_in_background: false,
            allocation: None,
            write_bytes: 0,
            has_new_result: false,
            unneeded: Vec::new(),
            next_name: 1,
            generation,
            out_of_space: false,
        };
        for name in names {
            let path = options.directory.join(name);
            match Name::parse(name) {
                Some(Name::Spare(number)) => {
                    spares.next_name = spares.next_name.max(number + 1);
                    spares.adopt(path, growth.next(log_bytes))?;
                }
                Some(Name::Unfinished) => spares.remove(&path)?,
                Some(Name::Segment(_) | Name::Newest { .. }) | None => {}
            }
        }
        // The names of removed files are reused. A file system without a journal may lose a removal and keep
        // a later rename, which gives an old file without a header the name of a segment. Sync even if
        // nothing was removed here, because an earlier process may have removed files too.
        let directory = &spares.directory;
        spares.disk.sync_directory(directory).map_err(|error| Fault::io("sync", directory, error))?;
        Ok(spares)
    }

    /// Keeps the spare at `path`, unless it is much larger than `wanted_bytes` or is unusable.
    fn adopt(&mut self, path: PathBuf, wanted_bytes: u64) -> Result<(), Fault> {
        let file = self.disk.open(&path, false).map_err(|error| Fault::io("open", &path, error))?;
        let last_use = segment::last_use(&*file).map_err(|error| Fault::io("read", &path, error))?;
        let bytes = file.length().map_err(|error| Fault::io("measure", &path, error))?;
        // A file of unknown generation may hold records of any generation, one with another key would keep
        // its old entries, and one of the wrong size is useless.
        let is_clean = match last_use {
            LastUse::None => true,
            LastUse::Segment { generation, key } => {
                self.generation = self.generation.max(generation);
                key == self.disk.encoding().keys.active_id()
            }
            LastUse::Unknown => false,
        };
        if !is_clean || !(self.can_use(bytes) || self.growth.is_close(bytes, wanted_bytes)) {
            return self.remove(&path);
        }
        self.ready.push(Spare { file, path, bytes });
        Ok(())
    }

    fn remove(&self, path: &std::path::Path) -> Result<(), Fault> {
        allocation::remove(&*self.disk, path)
    }

    /// Returns a generation that no file of the log has had.
    pub(super) fn next_generation(&mut self) -> Result<Generation, Fault> {
        self.generation += 1;
        Generation::new(self.generation).ok_or_else(|| Fault::Unusable {
            path: self.directory.clone(),
            what: "the log's generation counter is exhausted; replace this member with a new one".to_owned(),
        })
    }

    /// Sets the size of new files for a log of `log_bytes`.
    pub(super) fn set_log_bytes(&mut self, log_bytes: u64) {
        self.segment_bytes = self.growth.within(self.limit_bytes).next(log_bytes);
    }

    /// Records that the log writes and syncs `bytes` at once.
    pub(super) fn note_write(&mut self, bytes: usize) {
        self.write_bytes = self.write_bytes - self.write_bytes / AVERAGED_WRITES + bytes / AVERAGED_WRITES;
        if self.write_bytes > SMALL_WRITE_BYTES_MAX {
            self.hurry_allocation();
        }
    }

    /// Makes another thread finish its spare without further zeros.
    fn hurry_allocation(&mut self) {
        if let Some(allocation) = &mut self.allocation {
            allocation.hurry();
        }
    }

    /// Whether a file of `bytes` is larger than the limit allows a segment to be.
    pub(super) fn is_oversized(&self, bytes: u64) -> bool {
        bytes > self.growth.within(self.limit_bytes).max_bytes
    }

    /// Whether the next segment can begin without a new file.
    pub(super) fn has_any(&self) -> bool {
        self.ready.len() + self.unfilled.len() > 0
    }

    /// Returns the bytes of the spares and of the files that await deletion.
    pub(super) fn bytes(&self) -> u64 {
        let unfilled = self.unfilled.iter().map(|unfilled| &unfilled.spare);
        let all = self.ready.iter().chain(&self.unneeded).chain(unfilled);
        let allocating_bytes = self.allocation.as_ref().map_or(0, |allocation| allocation.bytes);
        all.map(|spare| spare.bytes).sum::<u64>() + allocating_bytes
    }

    /// Deletes the unneeded files and the oversized spares, without truncating them in steps.
    pub(super) fn delete_surplus(&mut self) -> Result<(), Fault> {
        let max_bytes = self.growth.within(self.limit_bytes).max_bytes;
        let mut surplus = std::mem::take(&mut self.unneeded);
        surplus.extend(self.ready.extract_if(.., |spare| spare.bytes > max_bytes));
        let unfilled = self.unfilled.extract_if(.., |unfilled| unfilled.spare.bytes > max_bytes);
        surplus.extend(unfilled.map(|unfilled| unfilled.spare));
        self.out_of_space &= surplus.is_empty();
        surplus.iter().try_for_each(|spare| self.remove(&spare.path))
    }

    /// Whether a file of `bytes` is of about the size that the log needs.
    pub(super) fn can_use(&self, bytes: u64) -> bool {
        self.growth.within(self.limit_bytes).is_close(bytes, self.segment_bytes)
    }

    /// Returns the number of spares that are ready.
    pub(super) fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Whether a full disk prevented the last spare from being prepared.
    pub(super) fn out_of_space(&self) -> bool {
        self.out_of_space
    }

    /// Whether fewer than [`SPARES_KEPT`] spares are ready.
    pub(super) fn is_short(&self) -> bool {
        self.ready.len() < SPARES_KEPT
    }

    /// Returns the spare for a new log's first segment. It is zero-filled, because no append is waiting yet.
    pub(super) fn take_first(&mut self) -> Result<Spare, Fault> {
        if self.ready.is_empty() {
            self.fill_next(u64::MAX)?;
        }
        self.take(0)
    }

    /// Returns a spare of at least `bytes`: a ready one if possible, otherwise one that is only allocated.
    pub(super) fn take(&mut self, bytes: u64) -> Result<Spare, Fault> {
        self.collect_allocation()?;
        // A cleanup of old WAL files may have deleted spares too. They held no entry.
        let exists = |spare: &Spare| !spare.file.is_missing_from(&spare.path);
        self.ready.retain(exists);
        self.unfilled.retain(|unfilled| exists(&unfilled.spare));
        if !self.has_any() {
            self.await_allocation()?;
        }
        if !self.has_any() {
            self.begin_allocation()?;
            self.await_allocation()?;
        }
        let unfilled = &mut self.unfilled;
        let kept = self.ready.pop().or_else(|| unfilled.pop().map(|unfilled| unfilled.spare));
        let mut spare = match kept {
            Some(spare) => spare,
            None => {
                let path = self.unfinished_path();
                allocation::allocate(&*self.disk, path, self.growth.within(0).max_bytes)?
            }
        };
        // The disk may have free space again, so retry for the next spare.
        self.out_of_space = false;
        if spare.bytes < bytes {
            crate::cover!("wal_segment_larger_than_usual");
            spare.bytes = bytes.next_multiple_of(SECTOR_BYTES as u64);
            spare
                .file
                .allocate(spare.bytes)
                .map_err(|error| Fault::io("allocate space for", &spare.path, error))?;
        }
        Ok(spare)
    }

    /// Adds a former segment as a ready spare. It must have been durably renamed to a [`Spares::new_path`].
    pub(super) fn put(&mut self, spare: Spare) {
        self.ready.push(spare);
    }

    /// Queues a file for deletion. It must have been durably renamed to a [`Spares::unfinished_path`].
    pub(super) fn retire(&mut self, spare: Spare) {
        self.unneeded.push(spare);
    }

    /// Returns an unused path for a spare.
    pub(super) fn new_path(&mut self) -> PathBuf {
        self.next_name += 1;
        Name::spare(&self.directory, self.next_name - 1)
    }

    /// Returns an unused path for a file that is being prepared or deleted. Startup removes any file with
    /// such a name.
    pub(super) fn unfinished_path(&mut self) -> PathBuf {
        self.next_name += 1;
        Name::unfinished(&self.directory, self.next_name - 1)
    }

    /// Whether a file is being deleted.
    pub(super) fn is_deleting(&self) -> bool {
        !self.unneeded.is_empty()
    }

    /// Whether a spare can be filled or a file needs deleting.
    pub(super) fn has_work(&self) -> bool {
        let awaits_file = self.unfilled.is_empty() && self.is_allocating();
        !self.unneeded.is_empty() || (self.is_short() && !self.out_of_space && !awaits_file)
    }

    /// Whether another thread has begun a spare that is not yet counted.
    pub(super) fn is_allocating(&self) -> bool {
        self.allocation.is_some()
    }

    /// Truncates an unneeded file by one step; the last step removes it. Returns whether there was such a
    /// file. A file that is known to be open in another program, such as a backup, is removed without being
    /// truncated.
    pub(super) fn shrink_step(&mut self) -> Result<bool, Fault> {
        let Some(mut spare) = self.unneeded.pop() else {
            return Ok(false);
        };
        spare.bytes = spare.bytes.saturating_sub(SHRINK_STEP_BYTES);
        if spare.bytes == 0 || spare.file.is_open_elsewhere() == Some(true) {
            self.remove(&spare.path)?;
        } else {
            spare.file.set_length(spare.bytes).map_err(|error| Fault::io("shorten", &spare.path, error))?;
            self.unneeded.push(spare);
        }
        Ok(true)
    }

    /// Allocates one spare if there are too few, counting those that are not zero-filled. After the disk was
    /// full, it does nothing until the next segment starts or the log is idle.
    pub(super) fn reserve(&mut self) -> Result<(), Fault> {
        self.collect_allocation()?;
        if self.out_of_space || self.ready.len() + self.unfilled.len() >= SPARES_KEPT {
            return Ok(());
        }
        self.begin_allocation()
    }

    /// Zero-fills one step of a spare. The last step makes the spare ready.
    pub(super) fn fill_step(&mut self) -> Result<(), Fault> {
        // An idle log writes the zeros itself, without pauses.
        self.hurry_allocation();
        self.fill_next(FILL_STEP_BYTES)
    }

    fn fill_next(&mut self, bytes: u64) -> Result<(), Fault> {
        if self.unfilled.is_empty() {
            self.begin_allocation()?;
        }
        match self.unfilled.pop() {
            Some(unfilled) => self.fill(unfilled, bytes),
            None => Ok(()),
        }
    }

    fn fill(&mut self, unfilled: Unfilled, bytes: u64) -> Result<(), Fault> {
        let Unfilled { mut spare, filled } = unfilled;
        let to = filled.saturating_add(bytes).min(spare.bytes);
        let filled = write_zeros(&spare, filled, to).map_err(|error| Fault::io("fill", &spare.path, error));
        if self.unless_full(filled)?.is_none() {
            return self.remove(&spare.path);
        }
        if to < spare.bytes {
            self.unfilled.push(Unfilled { spare, filled: to });
            return Ok(());
        }
        let path = self.new_path();
        // If something else has deleted the file, a later step makes another.
        if allocation::make_ready(&*self.disk, &mut spare, path)? {
            self.ready.push(spare);
        }
        Ok(())
    }

    /// Adds the spare that another thread has allocated, if it is complete.
    pub(super) fn collect_allocation(&mut self) -> Result<(), Fault> {
        if self.allocation.as_ref().is_some_and(Allocation::is_finished) {
            self.await_allocation()?;
        }
        Ok(())
    }

    /// Waits for the spare that another thread is allocating, and adds it.
    pub(super) fn await_allocation(&mut self) -> Result<(), Fault> {
        let Some(allocation) = self.allocation.take() else {
            return Ok(());
        };
        self.has_new_result = true;
        self.add_unless_full(allocation.wait())
    }

    /// Whether an allocation on another thread has met a full disk since the last call.
    pub(super) fn has_just_failed(&mut self) -> bool {
        std::mem::take(&mut self.has_new_result) && self.out_of_space
    }

    fn add_unless_full(&mut self, allocated: Result<Unfilled, Fault>) -> Result<(), Fault> {
        let unfilled = self.unless_full(allocated)?;
        // A cleanup may have deleted the file during a slow allocation.
        let exists = |Unfilled { spare, .. }: &Unfilled| !spare.file.is_missing_from(&spare.path);
        match unfilled.filter(exists) {
            Some(Unfilled { spare, filled }) if filled == spare.bytes => self.ready.push(spare),
            unfilled => self.unfilled.extend(unfilled),
        }
        Ok(())
    }

    /// Allocates a spare, or lets another thread do so. It does nothing if the disk is full, or if such a
    /// thread is still at work.
    fn begin_allocation(&mut self) -> Result<(), Fault> {
        if self.is_allocating() {
            return Ok(());
        }
        let report = self.disk.space(&self.directory);
        if report.is_ok_and(|report| !report.has_room_for_spare(self.segment_bytes)) {
            self.out_of_space = true;
            return Ok(());
        }
        let (path, bytes) = (self.unfinished_path(), self.segment_bytes);
        if self.allocates_in_background {
            let ready_path = (self.write_bytes <= SMALL_WRITE_BYTES_MAX).then(|| self.new_path());
            self.allocation = Allocation::start(Arc::clone(&self.disk), path.clone(), bytes, ready_path);
        }
        if self.is_allocating() {
            return Ok(());
        }
        let allocated = allocation::allocate(&*self.disk, path, bytes);
        self.add_unless_full(allocated.map(|spare| Unfilled { spare, filled: 0 }))
    }

    /// Maps a disk-full error to `None`: it is not a fault while the log itself can continue.
    fn unless_full<T>(&mut self, result: Result<T, Fault>) -> Result<Option<T>, Fault> {
        self.out_of_space = matches!(&result, Err(Fault::Io { source, .. }) if is_full(source));
        if self.out_of_space {
            crate::cover!("wal_disk_full");
            return Ok(None);
        }
        result.map(Some)
    }
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}
