//! How much disk space background work may take in the next write, and how the database makes room for it.
//!
//! Deleting rows takes space before it frees any. redb copies each page that keeps a live row, and frees the
//! old page only after further durable commits. On a full volume a compaction therefore deletes fewer rows at
//! a time, and makes each of those writes durable, so that the next ones can use the pages that it frees.
//!
//! For example, with 4 MiB free the [allowance](DiskSpace::background_bytes) is about 1.9 MiB. A deleted row
//! counts as [`DELETION_BYTES`], so a write deletes 120 rows instead of 500.
//!
//! If the file system has next to no space, a compaction uses the database's own free pages instead, as far
//! as redb chooses those before a hole or the end of the file. Only if they do not suffice either does
//! [`Tables::make_room`] turn some into free space, which another program could take.
//!
//! A compaction frees a page only if it deletes all of its rows, or enough of them to merge it with a
//! neighbor. Deleting a few rows that are scattered among live ones therefore frees little space until the
//! next rewrite.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::block::layout::BLOCK_BYTES;
use super::engine::reclaim::blocks_before_hole;
use super::{NewRow, Tables, WriteBatch};
use crate::disk::DiskSpace;
use crate::error::Fault;

/// Bytes of the pages that the deletion of one row copies if no other deleted row is near it: its leaf, a
/// sibling that the leaf merges with, and a branch page above each of the row and its overflow pages.
pub(crate) const DELETION_BYTES: u64 = 4 * BLOCK_BYTES as u64;

/// Bytes that a row takes in its leaf besides its record, with the tag of encryption.
const ROW_FRAME_BYTES: u64 = 64;

/// Bytes of pages for each byte of appended rows. Two adjacent leaves hold more than one page of rows.
pub(super) const PAGE_BYTES_PER_ROW_BYTE: u64 = 2;

/// Bytes of the file for each byte of redb's allocator state, which every durable commit writes anew. The
/// state has two bits per block, and is rounded up to a power of two.
const FILE_BYTES_PER_ALLOCATOR_BYTE: u64 = 8192;

/// The allowance below which a compaction also counts the database's free pages, which takes a read of the
/// allocator state.
const OWN_PAGES_COUNT_BELOW_BYTES: u64 = 512 * 1024;

impl Tables {
    /// Returns the bytes that background work may take in the next write, which also appends `rows`. It is
    /// `u64::MAX` if the free space is unknown.
    pub(crate) fn allowance(&self, rows: &[NewRow]) -> u64 {
        self.space().map_or(u64::MAX, |space| self.allowance_on(space, rows))
    }

    /// Returns how many rows the next write may delete, if it also appends `rows`.
    ///
    /// # Errors
    /// The database cannot be read.
    pub(crate) fn deletable_rows(&self, rows: &[NewRow]) -> Result<usize, Fault> {
        let Some(space) = self.space() else {
            return Ok(usize::MAX);
        };
        // A reader of an old commit keeps the replaced pages from being freed, so each further deletion would
        // take a part of the last reserve without returning any.
        if space.is_below_last_reserve() && self.has_reader_of_old_commit() {
            return Ok(0);
        }
        let mut allowance = self.allowance_on(space, rows);
        if allowance < OWN_PAGES_COUNT_BELOW_BYTES {
            allowance = allowance.max(self.allowance_on(self.own_space(space)?, rows));
        }
        Ok(usize::try_from(allowance / DELETION_BYTES).unwrap_or(usize::MAX))
    }

    /// Whether a compaction can go on in the database's free pages. `is_freeing` says that the next commits
    /// free the pages that earlier deletions have replaced.
    ///
    /// # Errors
    /// The database cannot be read.
    pub(crate) fn own_pages_suffice(&self, is_freeing: bool) -> Result<bool, Fault> {
        let Some(space) = self.space() else {
            return Ok(false);
        };
        let own = self.own_space(space)?;
        let fits_deletion = |space| self.allowance_on(space, &[]) >= DELETION_BYTES;
        // Wait for the replaced pages only while the file system has no room for a row. Otherwise the
        // deletions would go on, keep `is_freeing` true, and shrink to one row per commit.
        Ok(fits_deletion(own) || (is_freeing && own.free_bytes > 0 && !fits_deletion(space)))
    }

    /// Returns free pages to the file system at once, until it has space for a start and a few deletions.
    /// Unlike [`Tables::give_back_space`], it punches holes of any size. It frees no more, because another
    /// program can take that space, and the member then stops as soon as redb chooses one of the holes.
    ///
    /// # Errors
    /// As [`Tables::give_back_space`].
    pub(crate) fn make_room(&self) -> Result<(), Fault> {
        let Some(space) = self.space() else {
            return Ok(());
        };
        let writer = &mut *self.writer.lock();
        let allocator_bytes = writer.engine.file.length() / FILE_BYTES_PER_ALLOCATOR_BYTE;
        let lacking = (2 * DiskSpace::START_BYTES + allocator_bytes).saturating_sub(space.free_bytes);
        writer.free_space.give_back_at_once(&writer.engine.file, lacking / BLOCK_BYTES as u64)?;
        let summary = writer.summary();
        *self.summary.lock() = summary;
        Ok(())
    }

    /// Returns the bytes of the rows that were appended since the last durable commit. It never waits for a
    /// write.
    pub(crate) fn unsynced_row_bytes(&self) -> u64 {
        self.unsynced_row_bytes.load(Ordering::Relaxed)
    }

    /// Measures the file system of the database.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        DiskSpace::of(&*self.disk, self.path.parent().unwrap_or(&self.path))
    }

    /// Returns `space` as if the free pages that redb chooses next were all that is free.
    fn own_space(&self, space: DiskSpace) -> Result<DiskSpace, Fault> {
        let writer = self.writer.lock();
        let blocks = if writer.is_durable { blocks_before_hole(&writer.engine.file)? } else { 0 };
        Ok(DiskSpace { free_bytes: blocks * BLOCK_BYTES as u64, ..space })
    }

    fn allowance_on(&self, space: DiskSpace, rows: &[NewRow]) -> u64 {
        let writer = self.writer.lock();
        // redb buffers the pages of commits that are not durable, so the file system has not seen them yet.
        let buffered_bytes = writer.unsynced_bytes_max.min(writer.engine.buffer_bytes);
        let allocator_bytes = writer.engine.file.length() / FILE_BYTES_PER_ALLOCATOR_BYTE;
        space.background_bytes(buffered_bytes + allocator_bytes + appended_bytes_max(rows))
    }

    fn has_reader_of_old_commit(&self) -> bool {
        self.superseded.lock().iter().map(Weak::strong_count).any(|readers| readers > 0)
    }
}

impl WriteBatch {
    /// Returns an upper estimate of the bytes of the pages that its rows and deletions take.
    pub(super) fn page_bytes_max(&self) -> u64 {
        appended_bytes_max(&self.rows) + self.deletes.len() as u64 * DELETION_BYTES
    }
}

/// Returns about how many bytes `rows` take in their leaves.
pub(super) fn appended_bytes(rows: &[NewRow]) -> u64 {
    rows.iter().map(|(_, row)| row.kv.len() as u64 + ROW_FRAME_BYTES).sum()
}

fn appended_bytes_max(rows: &[NewRow]) -> u64 {
    appended_bytes(rows) * PAGE_BYTES_PER_ROW_BYTE
}
