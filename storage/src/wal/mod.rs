//! The write-ahead log (WAL): Raft entries, the vote and a member's other persistent Raft state, in
//! append-only segment files.
//!
//! There is one writer ([`Wal`]), and any number of readers ([`WalReader`]) of what has been flushed.
//! Guarantees:
//!
//! * Everything covered by a successful [`Wal::flush`] with `sync` survives any crash. Of later records,
//!   flushed or not, a prefix survives, in order.
//! * Corrupt data is never returned. It is a [`Fault::Damaged`], at startup or on the read.
//! * After an error from any method the log accepts no more writes, and the process must stop. A failed write
//!   or fsync is never retried, because the kernel may have dropped the dirty pages.
//!
//! | Module | Role |
//! |---|---|
//! | `sector` | Stamps that distinguish unwritten sectors from corrupt ones |
//! | `record`, `segment` | The encoding of a record; the name and header of a file |
//! | `active`, `spares` | The segment being written; preallocated segments |
//! | `allocation` | The thread that allocates and zero-fills a spare |
//! | `encryption` | Encrypted entries, and the segments of an earlier key |
//! | `growth` | The size of new segments |
//! | `limit` | Returning space to a disk that is short of it |
//! | `reader` | Entry lookup and reads |
//! | `open`, `recovery` | Startup |
//! | `unread` | Old segments that are read only after the startup |
//! | `deleted` | Old segments that something else has deleted |
//! | `newest` | The record that reveals the loss of the newest segment |
//! | `salvage`, `resync` | What a corrupt log still holds, for offline tools |
//!
//! `docs/internals/formats.md` specifies the format.

mod active;
mod allocation;
mod deleted;
mod encryption;
mod growth;
mod limit;
mod newest;
mod open;
mod reader;
mod record;
mod recovery;
mod resync;
mod salvage;
mod sector;
mod segment;
mod spares;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile};
use crate::encoding::Key;
use crate::error::Fault;
use crate::revision::LogPosition;
use active::Active;
use reader::{Location, Table, next_index};
use record::{Operation, State};
use segment::{Header, Segment, Spare};
use spares::Spares;

pub use deleted::MissingSegment;
pub use reader::{BadSegment, WalReader};
pub use salvage::Salvaged;

/// Minimum size of a segment, in bytes: enough for its header, its state record and a few groups.
const SEGMENT_BYTES_MIN: u64 = 4096;
/// Maximum size of one entry or vote, in bytes. Source: far above any batch, and lengths are stored in 32
/// bits.
const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// The location, owner and segment size of a log.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// Directory of the log; nothing else is kept there.
    pub directory: PathBuf,
    /// The cluster the log belongs to.
    pub cluster_id: u64,
    /// The member the log belongs to.
    pub member_id: u64,
    /// Size of a new segment in bytes; [`crate::limits::WAL_SEGMENT_BYTES`] except in tests. It is rounded up
    /// to whole sectors and to at least 4 KiB. A larger record gets a segment of its own size.
    pub segment_bytes: u64,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub struct WalEntry {
    /// The entry's term and index.
    pub position: LogPosition,
    /// The caller's data, which the log does not interpret.
    pub payload: Bytes,
}

/// The state that recovery found when the log was opened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// The last vote saved.
    pub vote: Option<Bytes>,
    /// The last committed position that reached the disk. Saving it needs no fsync, so it may be stale.
    pub committed: Option<LogPosition>,
    /// The position up to which entries have been purged.
    pub purged: Option<LogPosition>,
    /// The newest entry, or `purged` if there is none.
    pub last: Option<LogPosition>,
    /// The highest session number ever saved, 0 if none.
    pub incarnation: u64,
    /// File, offset and length of a torn write that recovery discarded. The caller should log it.
    pub tail_cut: Option<(PathBuf, u64, u64)>,
}

/// A full segment, whose entries go up to `last`.
#[derive(Debug)]
struct Closed {
    segment: Arc<Segment>,
    bytes: u64,
    last: Option<LogPosition>,
}

/// A completed phase of [`Wal::flush_in_steps`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushStep {
    /// The buffered records are written, and the segments that they filled are durable.
    Written,
    /// All records written so far are durable.
    Synced,
}

/// The log's single writer.
///
/// Invariants: every segment except the last is durable up to the end that its successor's header records;
/// segment numbers have no gaps; entries have no gaps between `purged` and the last one.
pub struct Wal {
    disk: Arc<dyn Disk>,
    options: WalOptions,
    table: Arc<Mutex<Table>>,
    closed: VecDeque<Closed>,
    active: Active,
    spares: Spares,
    /// The Raft state as of the last operation written.
    state: State,
    /// Newest position, as of the last operation written.
    last_written: Option<LogPosition>,
    /// Newest position, as of the last operation buffered.
    last: Option<LogPosition>,
    /// Purged position, as of the last operation buffered.
    purged: Option<LogPosition>,
    /// Position of the newest purge record that is durable.
    purged_durably: Option<LogPosition>,
    pending: Vec<Operation>,
    pending_bytes: usize,
    failed: bool,
    /// The key of the active segment and of all later ones.
    key: Option<Arc<Key>>,
    /// Dropped last, so that it outlasts the allocation of a spare.
    _lock: Arc<dyn DiskFile>,
}

impl Wal {
    /// Returns a reader of the flushed entries.
    pub fn reader(&self) -> WalReader {
        WalReader { table: Arc::clone(&self.table), replaying: Arc::default() }
    }

    /// Allocates later spares on another thread, so that an append waits for one only if none is left. The
    /// order of the calls to the disk then varies from run to run.
    pub fn allocate_in_background(&mut self) {
        self.spares.allocates_in_background = true;
    }

    /// Whether a spare is being allocated in the background. An idle log then needs a later [`Self::tidy`].
    pub fn is_allocating(&self) -> bool {
        self.spares.is_allocating()
    }

    /// Buffers one entry. Its index must follow the last one's; the first index of a new log is 0.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] after an earlier failure of the log.
    ///
    /// # Panics
    ///
    /// When the index does not follow, or the payload is above 1 GiB.
    pub fn append(&mut self, entry: &WalEntry) -> Result<(), Fault> {
        self.check_not_failed()?;
        assert_eq!(entry.position.index, next_index(self.last), "entries are appended without gaps");
        self.last = Some(entry.position);
        self.buffer(Operation::Entry(encryption::seal(self.key.as_deref(), entry)));
        Ok(())
    }

    /// Buffers a vote.
    ///
    /// # Panics
    ///
    /// When the vote is above 1 GiB.
    pub fn save_vote(&mut self, vote: Bytes) {
        self.buffer(Operation::Vote(vote));
    }

    /// Buffers the committed position.
    pub fn save_committed(&mut self, position: LogPosition) {
        self.buffer(Operation::Committed(position));
    }

    /// Buffers a session number. A number below the highest one saved has no effect.
    pub fn save_incarnation(&mut self, number: u64) {
        self.buffer(Operation::Incarnation(number));
    }

    /// Buffers the removal of all entries after `last_kept`; `None` removes all. A position past the last
    /// entry has no effect.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] after an earlier failure of the log.
    ///
    /// # Panics
    ///
    /// When the truncation reaches into purged entries, or (at the flush) when `last_kept` is not in the log.
    pub fn truncate_after(&mut self, last_kept: Option<LogPosition>) -> Result<(), Fault> {
        self.check_not_failed()?;
        assert!(
            next_index(last_kept) >= next_index(self.purged),
            "purged entries are committed and cannot be truncated"
        );
        if next_index(last_kept) < next_index(self.last) {
            crate::cover!("wal_truncated");
            self.last = last_kept;
            self.buffer(Operation::Truncate(last_kept));
        }
        Ok(())
    }

    /// Buffers the purge of all entries up to `upto`. If the log ends before `upto`, the next entry follows
    /// `upto`. The purged segments can be recycled after a flush with `sync`. A position at or below an
    /// earlier purge has no effect.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] after an earlier failure of the log.
    pub fn purge(&mut self, upto: LogPosition) -> Result<(), Fault> {
        self.check_not_failed()?;
        if next_index(Some(upto)) > next_index(self.purged) {
            self.purged = Some(upto);
            if next_index(Some(upto)) >= next_index(self.last) {
                crate::cover!("wal_purge_beyond_end");
                self.last = Some(upto);
            }
            self.buffer(Operation::Purge(upto));
        }
        Ok(())
    }

    /// Returns the approximate number of bytes that the next flush will write.
    pub fn buffered_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Writes the buffered records, with one write per segment, and makes them visible to readers. With
    /// `sync`, they and all earlier records are made durable first.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] when the disk fails or has failed before. The buffered records may or may not survive a
    /// restart.
    pub fn flush(&mut self, sync: bool) -> Result<(), Fault> {
        self.flush_in_steps(sync, |_| ())?;
        self.keep_up()
    }

    /// Flushes like [`Self::flush`], for a log under load. It calls `done` after each phase, so that the
    /// caller can time it. The caller runs [`Self::keep_up`] itself, after it has acknowledged the flush.
    ///
    /// # Errors
    ///
    /// As [`Self::flush`].
    pub fn flush_in_steps(&mut self, sync: bool, mut done: impl FnMut(FlushStep)) -> Result<(), Fault> {
        self.guarded(|wal| wal.write_pending(sync, &mut done))
    }

    /// Does the maintenance that a log which is never idle needs to have its next segment in time: recycles
    /// an old segment or allocates a new one. Most calls do no I/O.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] when the disk fails or has failed before. Flushed records are not affected.
    pub fn keep_up(&mut self) -> Result<(), Fault> {
        self.guarded(|wal| {
            wal.release_one()?;
            if !wal.spares.shrink_step()? && wal.has_surplus() && wal.front_is_free() {
                wal.retire_front()?;
            }
            wal.check_stale();
            wal.spares.reserve()
        })
    }

    /// Does one step of idle-time maintenance: syncs a purge, zero-fills a spare or removes surplus files. A
    /// step writes at most about 1 MiB of zeros and does one fsync. Returns whether work remains. For a log
    /// that is never idle, [`Self::keep_up`] is enough.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] when the disk fails or has failed before.
    pub fn tidy(&mut self) -> Result<bool, Fault> {
        self.guarded(|wal| {
            if wal.purged_durably != wal.purged {
                // A purge waits for the next fsync, which an idle log would never make.
                wal.write_pending(true, &mut |_| ())?;
            }
            wal.spares.collect_allocation()?;
            // A full disk gets one attempt each time that the log falls idle.
            let has_just_failed = wal.spares.has_just_failed();
            wal.release_one()?;
            if !wal.spares.shrink_step()? {
                if wal.spares.is_short() && !has_just_failed {
                    wal.spares.fill_step()?;
                } else if wal.front_is_free() {
                    wal.retire_front()?;
                }
            }
            wal.check_stale();
            Ok(wal.spares.has_work() || wal.front_is_free())
        })
    }

    /// Flushes, then records that everything written so far is durable, so that recovery can distinguish
    /// corruption of the newest records from a torn write. Call it at a graceful shutdown; while the log
    /// runs, each later group serves the same purpose.
    ///
    /// # Errors
    ///
    /// [`Fault::Io`] when the disk fails or has failed before.
    pub fn seal(&mut self) -> Result<(), Fault> {
        self.guarded(|wal| {
            wal.write_pending(true, &mut |_| ())?;
            if wal.active.fits(0) {
                wal.active.open_group();
                wal.active.write()?;
                wal.active.sync()?;
            }
            Ok(())
        })
    }

    /// Returns the number of spares that are ready: zero-filled or recycled.
    pub fn spare_segments(&self) -> usize {
        self.spares.ready()
    }

    /// Whether a full disk prevented the last spare from being prepared, so that the log runs on its reserve.
    pub fn is_out_of_space(&self) -> bool {
        self.spares.out_of_space()
    }

    fn buffer(&mut self, operation: Operation) {
        let bytes = operation.record_bytes();
        assert!(bytes <= PAYLOAD_BYTES_MAX, "a record of {bytes} bytes is above the limit");
        self.pending_bytes += bytes;
        self.pending.push(operation);
    }

    fn check_not_failed(&self) -> Result<(), Fault> {
        if self.failed {
            let error = io::Error::other("the log is unusable after an earlier failure");
            return Err(Fault::io("write", &self.options.directory, error));
        }
        Ok(())
    }

    /// Runs `action` unless the log has failed, and marks the log as failed if `action` fails.
    fn guarded<T>(&mut self, action: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<T, Fault> {
        self.check_not_failed()?;
        let result = action(self);
        self.failed = result.is_err();
        result
    }

    fn write_pending(&mut self, sync: bool, done: &mut dyn FnMut(FlushStep)) -> Result<(), Fault> {
        let operations = std::mem::take(&mut self.pending);
        let bytes = std::mem::take(&mut self.pending_bytes);
        if sync {
            self.spares.note_write(bytes);
        }
        let mut locations = Vec::with_capacity(operations.len());
        for operation in &operations {
            let bytes = operation.record_bytes();
            if !self.active.fits(bytes) {
                self.active.write()?;
                self.roll(bytes)?;
            }
            locations.push(self.active.push(operation));
            self.note_written(operation);
        }
        self.active.write()?;
        done(FlushStep::Written);
        if sync {
            self.active.sync()?;
            done(FlushStep::Synced);
            // Only a synced purge releases segments. If a crash undid the purge after a segment was recycled,
            // the log would lack entries that it claims to have.
            self.purged_durably = self.state.purged;
        }
        // Readers get the locations last, because they read the records from the file.
        self.publish(&operations, locations);
        self.pending = operations;
        self.pending.clear();
        Ok(())
    }

    fn note_written(&mut self, operation: &Operation) {
        self.state.apply(operation);
        match operation {
            Operation::Entry(entry) => self.last_written = Some(entry.position),
            Operation::Truncate(kept) => self.last_written = *kept,
            Operation::Purge(upto) if next_index(Some(*upto)) >= next_index(self.last_written) => {
                self.last_written = Some(*upto);
            }
            _ => {}
        }
    }

    /// Makes the written operations visible to readers.
    fn publish(&self, operations: &[Operation], locations: Vec<Option<Location>>) {
        let mut table = self.table.lock();
        for (operation, location) in operations.iter().zip(locations) {
            match operation {
                Operation::Truncate(kept) => table.truncate_after(*kept),
                Operation::Purge(upto) => table.purge(*upto),
                _ => {}
            }
            if let Some(location) = location {
                table.push(location);
            }
        }
        assert_eq!(table.last(), self.last_written, "truncations keep positions that are in the log");
    }

    /// Closes the active segment and starts the next one, large enough for a record of `record_bytes`.
    fn roll(&mut self, record_bytes: usize) -> Result<(), Fault> {
        // The next header records where this segment ends, and later fsyncs cover only the next file. Without
        // this fsync, a power loss could leave a gap in the middle of the log.
        self.active.sync()?;
        crate::fail_point!("walBeforeRoll");
        let sectors = Active::sectors_needed(&self.state, record_bytes);
        let spare = self.spares.take(sectors * sector::SECTOR_BYTES as u64)?;
        let (previous_end, previous_crc) = self.active.end();
        let header = Header {
            cluster_id: self.options.cluster_id,
            member_id: self.options.member_id,
            number: self.active.segment.number + 1,
            generation: self.spares.next_generation()?,
            sectors: spare.sectors(),
            previous_end,
            previous_crc,
            base: self.last_written,
            key: self.key.as_ref().map(|key| key.id()),
        };
        let next = Active::create(&*self.disk, &self.options, spare, &header, &self.state)?;
        crate::fail_point!("walAfterRoll");
        crate::cover!("wal_segment_rolled");
        let segment = Arc::clone(&next.segment);
        self.table.lock().segments.insert(segment.number, segment);
        let full = std::mem::replace(&mut self.active, next);
        debug_assert!(full.is_synced(), "a segment was closed without an fsync");
        self.closed.push_back(Closed { bytes: full.bytes(), segment: full.segment, last: header.base });
        Ok(())
    }

    /// Whether the oldest segment is unneeded: all its entries are durably purged and no reader holds it.
    fn front_is_free(&self) -> bool {
        let Some(front) = self.closed.front() else {
            return false;
        };
        // Entries appended after `last` are in later segments, regardless of truncations since.
        let purged = next_index(front.last) <= next_index(self.purged_durably);
        // The lock keeps new readers from finding the segment; a read in progress holds a reference to it.
        let table = self.table.lock();
        let ours = 1 + usize::from(table.segments.contains_key(&front.segment.number));
        (purged || self.has_outlived_its_entries(&front.segment, &table))
            && Arc::strong_count(&front.segment) == ours
    }

    /// Returns the bytes of the closed segments whose entries are all purged, and those of the other
    /// segments.
    fn free_and_live_bytes(&self) -> (u64, u64) {
        let (mut free, mut live) = (0, self.active.bytes());
        for closed in &self.closed {
            let is_purged = next_index(closed.last) <= next_index(self.purged_durably);
            *(if is_purged { &mut free } else { &mut live }) += closed.bytes;
        }
        (free, live)
    }

    /// Whether more segments are purged than the log will reuse soon, as after a follower has caught up.
    fn has_surplus(&self) -> bool {
        let (free, live) = self.free_and_live_bytes();
        free > live.max(self.options.segment_bytes)
    }

    /// Recycles the oldest segment if it is unneeded and a spare is missing. Segments leave one at a time, in
    /// order and durably, so that the remaining ones never have a gap.
    fn release_one(&mut self) -> Result<(), Fault> {
        self.spares.set_log_bytes(self.free_and_live_bytes().1);
        if self.closed.front().is_some_and(|front| self.is_stale(&front.segment)) && self.front_is_free() {
            return self.retire_front();
        }
        if !self.spares.is_short() || !self.front_is_free() {
            return Ok(());
        }
        if !self.closed.front().is_some_and(|front| self.spares.can_use(front.bytes)) {
            return self.retire_front();
        }
        let path = self.spares.new_path();
        if let Some(spare) = self.take_front(path)? {
            crate::cover!("wal_segment_recycled");
            self.spares.put(spare);
        }
        Ok(())
    }

    /// Queues the oldest segment, which must be unneeded, for deletion.
    fn retire_front(&mut self) -> Result<(), Fault> {
        let path = self.spares.unfinished_path();
        if let Some(spare) = self.take_front(path)? {
            crate::cover!("wal_segment_removed");
            self.spares.retire(spare);
        }
        Ok(())
    }

    /// Takes the oldest segment out of the log by durably renaming its file to `path`. It returns no spare if
    /// something else has deleted, moved or replaced the file, because the next start would not find what is
    /// written to it.
    fn take_front(&mut self, path: PathBuf) -> Result<Option<Spare>, Fault> {
        let Some(front) = self.closed.pop_front() else {
            return Ok(None);
        };
        self.table.lock().remove_segment(front.segment.number);
        let from = &front.segment.path;
        match self.disk.rename(from, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return self.sync_directory().map(|()| None);
            }
            renamed => renamed.map_err(|error| Fault::io("rename", from, error))?,
        }
        // The rename must be durable before the file is reused. A crash could otherwise bring back the
        // segment's name with other content.
        self.sync_directory()?;
        if front.segment.file.is_missing_from(&path) {
            self.disk.remove(&path).map_err(|error| Fault::io("remove", &path, error))?;
            return self.sync_directory().map(|()| None);
        }
        Ok(Some(Spare { file: Arc::clone(&front.segment.file), path, bytes: front.bytes }))
    }

    fn sync_directory(&self) -> Result<(), Fault> {
        let directory = &self.options.directory;
        self.disk.sync_directory(directory).map_err(|error| Fault::io("sync", directory, error))
    }
}
