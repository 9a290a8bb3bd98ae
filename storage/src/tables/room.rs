//! Checks that the disk has the free space for a [rewrite](super::rewrite) of the database.
//!
//! The size of a copy does not follow from the bytes of its rows: a row of 2.1 kB takes a whole page, and one
//! of 1 MB wastes almost nothing. So when space is scarce, the pages of the copy are counted from the length
//! of each row. That reads every leaf of the database, so it is done in steps, between which the storage
//! thread commits new rows. The result is remembered, so that a retry is refused without a second scan unless
//! space was freed or rows were deleted.

use std::ops::ControlFlow;

use super::Tables;
use super::engine::format::PAGE_BYTES;
use super::schema::counts::Counts;
use crate::disk::DiskSpace;
use crate::error::Fault;
use crate::revision::Revision;

/// Bytes of rows that the check for a downgrade reads in one read transaction.
const DOWNGRADE_STEP_BYTES: usize = 16 * 1024 * 1024;

/// Bytes that a row counts beyond its value, so that a step over tiny rows takes no longer than other steps.
const ROW_COST_BYTES: usize = 64;

/// A copy's pages take less than this many times the bytes of its rows: two adjacent leaves hold more than
/// one page of rows, and encryption less than doubles a row.
const PAGE_BYTES_PER_ROW_BYTE_MAX: u64 = 4;

/// The most that a copy shrinks by when a row is deleted, beyond twice the row's bytes. Even a tiny row can
/// split a leaf in two and take a leaf of its own. The third page covers their branch pages and checksums.
const FREED_BYTES_PER_ROW_MAX: u64 = 3 * PAGE_BYTES as u64;

/// Leaf bytes per byte of branch pages and block checksums. Half-full branches take 2% of their leaves.
const LEAF_BYTES_PER_OVERHEAD_BYTE: u64 = 40;

/// Bytes of a lease in half-full leaves.
const LEASE_BYTES: u64 = 64;

/// Bytes of redb's own tables, the state record, dictionaries, and the pages that recent commits have
/// replaced.
const FIXED_BYTES: u64 = 1024 * 1024;

/// A check of the free space for a rewrite, while it measures the rows.
pub(super) struct RoomCheck {
    measurement: Measurement,
    began: Totals,
}

/// The size of a copy, as the last complete [`RoomCheck`] has measured it.
#[derive(Clone, Copy)]
pub(super) struct CopySize {
    /// The size with which the check has ended.
    likely_bytes: u64,
    /// The measured size, less the rows that may have been deleted after they were counted. It leaves out the
    /// growth during the measurement, because new rows may have been counted in the place of deleted ones.
    least_bytes: u64,
    compresses: bool,
    /// The totals at the end of the measurement.
    totals: Totals,
}

/// What a database holds, and what it has deleted since it was opened.
#[derive(Clone, Copy)]
struct Totals {
    held_bytes: u64,
    deleted_bytes: u64,
    deleted_rows: u64,
    leases: u64,
}

/// Counts the pages of a copy in steps. It holds no read transaction between two steps.
struct Measurement {
    compresses: bool,
    /// The first revision that has not been counted.
    next: Revision,
    /// The number of rows at the start. The measurement counts no more, so that it ends under any write load.
    rows: u64,
    copy: Counts,
}

impl RoomCheck {
    /// Measures about `budget` bytes of rows. Returns `true` once the disk is known to have room.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the disk has too little room; and the faults of a read.
    pub(super) fn step(&mut self, tables: &Tables, budget: usize) -> Result<bool, Fault> {
        let Some(measured) = self.measurement.step(tables, budget)? else {
            return Ok(false);
        };
        let compresses = self.measurement.compresses;
        let totals = tables.totals(compresses);
        let bytes = measured + totals.held_bytes.saturating_sub(self.began.held_bytes);
        tables.writer.lock().copy_size = Some(CopySize {
            likely_bytes: bytes,
            least_bytes: measured.saturating_sub(totals.freed_since(self.began)),
            compresses,
            totals,
        });
        tables.check_room(bytes).map(|()| true)
    }
}

impl Totals {
    /// Returns an upper bound on the bytes that the rows deleted since `earlier` would have taken in a copy.
    fn freed_since(self, earlier: Self) -> u64 {
        2 * (self.deleted_bytes - earlier.deleted_bytes)
            + FREED_BYTES_PER_ROW_MAX * (self.deleted_rows - earlier.deleted_rows)
    }

    /// Returns the bytes of all rows that are held or were deleted. Unlike `held_bytes`, it never falls.
    fn written_bytes(self) -> u64 {
        self.held_bytes + self.deleted_bytes
    }
}

impl CopySize {
    /// Returns a lower bound on the size of a copy at the totals `now`. A row that was added since the
    /// measurement takes at least its own bytes.
    fn at_least(self, now: Totals) -> u64 {
        let added_bytes = now.written_bytes().saturating_sub(self.totals.written_bytes());
        let revoked_bytes = self.totals.leases.saturating_sub(now.leases) * LEASE_BYTES;
        (self.least_bytes + added_bytes).saturating_sub(now.freed_since(self.totals) + revoked_bytes)
    }

    /// Returns the likely size of a copy at the totals `now`. It is never less than [`Self::at_least`].
    fn likely(self, now: Totals) -> u64 {
        (self.likely_bytes + now.held_bytes).saturating_sub(self.totals.held_bytes)
    }
}

impl Measurement {
    /// Starts to measure a copy of `tables`, in which compressed rows stay so if `compresses` is set. A row
    /// that the copy may compress for the first time counts as plain.
    fn new(tables: &Tables, compresses: bool) -> Result<Self, Fault> {
        Ok(Self {
            compresses,
            next: Revision::default(),
            rows: tables.newest().state()?.1.rows,
            copy: Counts::default(),
        })
    }

    /// Counts about `budget` bytes of rows. After the last row, it returns the size of the copy on the disk.
    fn step(&mut self, tables: &Tables, budget: usize) -> Result<Option<u64>, Fault> {
        let (newest, mut bytes) = (tables.newest(), 0);
        let encrypts = tables.disk.encoding().keys.active_id().is_some();
        newest.for_each_row_value(self.next, |revision, value| {
            self.next = Revision::new(revision.main, revision.sub + 1);
            self.copy.row_copied(value, self.compresses, encrypts);
            bytes += value.len() + ROW_COST_BYTES;
            match bytes < budget && self.copy.rows < self.rows {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        if bytes >= budget && self.copy.rows < self.rows {
            return Ok(None);
        }
        Ok(Some(file_bytes(self.copy.page_bytes(), newest.state()?.1.leases)))
    }
}

impl Tables {
    /// Checks that the disk has room for a copy of the database without compression, which a downgrade makes.
    /// It may read every leaf of the table of rows.
    ///
    /// # Errors
    /// [`Fault::Unusable`], with the bytes that are needed and those that are free; and the faults of a read.
    pub fn check_room_to_decompress(&self) -> Result<(), Fault> {
        if self.has_ample_room(false)? {
            return Ok(());
        }
        self.check_room(self.decompressed_bytes()?)
    }

    /// Returns the size on the disk of a copy without compression.
    fn decompressed_bytes(&self) -> Result<u64, Fault> {
        let mut measurement = Measurement::new(self, false)?;
        loop {
            if let Some(bytes) = measurement.step(self, DOWNGRADE_STEP_BYTES)? {
                return Ok(bytes);
            }
        }
    }

    /// Starts to check that the disk has room for a rewrite, without reading a row. Returns `None` if there
    /// is room whatever the sizes of the rows are.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the last measurement shows that the disk still has too little room.
    pub(super) fn begin_room_check(&self) -> Result<Option<RoomCheck>, Fault> {
        let compresses = self.encoding_state().compresses;
        if self.has_ample_room(compresses)? {
            return Ok(None);
        }
        let began = self.totals(compresses);
        let known = self.writer.lock().copy_size;
        if let Some(known) = known.filter(|known| known.compresses == compresses)
            && self.check_room(known.at_least(began)).is_err()
        {
            // The refusal states how much space to provide, and the lower bound would be too little.
            self.check_room(known.likely(began))?;
        }
        let measurement = Measurement::new(self, compresses)?;
        Ok(Some(RoomCheck { measurement, began }))
    }

    /// Whether the disk has room for the largest copy that rows with this many bytes can make.
    fn has_ample_room(&self, compresses: bool) -> Result<bool, Fault> {
        let (_, counts) = self.newest().state()?;
        let page_bytes = PAGE_BYTES_PER_ROW_BYTE_MAX * row_bytes(&counts, compresses);
        Ok(self.check_room(file_bytes(page_bytes, counts.leases)).is_ok())
    }

    fn totals(&self, compresses: bool) -> Totals {
        let ledger = &self.writer.lock().ledger;
        Totals {
            held_bytes: row_bytes(&ledger.counts, compresses),
            deleted_bytes: row_bytes(&ledger.deleted, compresses),
            deleted_rows: ledger.deleted.rows,
            leases: ledger.counts.leases,
        }
    }

    fn space(&self) -> Option<DiskSpace> {
        DiskSpace::of(&*self.disk, self.path.parent().unwrap_or(&self.path))
    }

    /// Checks that `bytes` can be written without using up the reserve.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), Fault> {
        let Some(space) = self.space() else {
            return Ok(());
        };
        let needed = bytes + space.rewrite_reserve_bytes();
        if space.free_bytes >= needed {
            return Ok(());
        }
        let (needed, free) = (needed.div_ceil(1 << 20), space.free_bytes >> 20);
        Err(Fault::Unusable {
            path: self.path.clone(),
            what: format!("a rewrite needs {needed} MiB of free space, and the disk has {free} MiB"),
        })
    }
}

/// Returns the bytes of the rows of `counts` in a copy that keeps them compressed if `compresses` is set.
fn row_bytes(counts: &Counts, compresses: bool) -> u64 {
    match compresses {
        true => counts.stored_bytes(),
        false => counts.row_bytes,
    }
}

/// Returns the size of a file whose rows fill `page_bytes` of leaves and overflow pages.
fn file_bytes(page_bytes: u64, leases: u64) -> u64 {
    page_bytes + page_bytes / LEAF_BYTES_PER_OVERHEAD_BYTE + leases * LEASE_BYTES + FIXED_BYTES
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::EncodedDisk;
    use crate::disk::os::RealDisk;
    use crate::encoding::{Encoding, Keyring};
    use crate::tables::{Rewrite, Row, WriteBatch};

    const DATA_BYTES: usize = 4 * 1024 * 1024;

    /// The rows of 2,020 bytes share a page only while they are not encrypted.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn a_copy_has_the_predicted_size_whatever_the_size_of_its_rows() {
        for (row_bytes, encrypts) in [
            (60, false),
            (1400, false),
            (2020, true),
            (2100, false),
            (6200, false),
            (200_000, true),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let open = |compresses, keys| {
                let disk = EncodedDisk::over(RealDisk::without_sync(), Encoding::new(compresses, keys));
                Arc::new(Tables::open(disk, &scratch.path().join("db"), 1 << 20).unwrap())
            };
            let row = Arc::new(Row {
                kv: vec![7; row_bytes].into(),
                ..Row::default()
            });
            let rows = (2..).map(|main| (Revision::new(main, 0), Arc::clone(&row)));
            let batch = WriteBatch {
                rows: rows.take(DATA_BYTES / row_bytes).collect(),
                ..WriteBatch::default()
            };
            let compressed = open(true, Keyring::default());
            compressed.compress_at_any_level();
            compressed.write(&batch, true).unwrap();
            drop(compressed);

            let tables = open(false, Keyring::new(&[[1; 32]], encrypts));
            let predicted = tables.decompressed_bytes().unwrap();
            let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
            while rewrite.step().ok().unwrap().is_none() {}
            let actual = tables.encoding_state().disk_bytes;
            assert!(
                (actual..actual + actual / 20 + FIXED_BYTES).contains(&predicted),
                "rows of {row_bytes} bytes: {predicted} predicted, {actual} used"
            );
            assert!(actual < PAGE_BYTES_PER_ROW_BYTE_MAX * tables.contents().row_bytes);
        }
    }
}
