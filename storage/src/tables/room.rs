//! Checks that the disk has the free space for a [rewrite](super::rewrite) of the database.
//!
//! The size of a copy does not follow from the bytes of its rows: a row of 2.1 kB takes a whole page, and one
//! of 1 MB wastes almost nothing. So when space is scarce, the pages of the copy are counted from the length
//! of each row. That reads every leaf of the database, so it is done in steps, between which the storage
//! thread commits new rows.

use std::ops::ControlFlow;

use super::Tables;
use super::schema::counts::Counts;
use crate::disk::DiskSpace;
use crate::encoding::TAG_BYTES;
use crate::error::Fault;
use crate::revision::Revision;

/// Bytes that a row counts beyond its value, so that a step over tiny rows takes no longer than other steps.
const ROW_COST_BYTES: usize = 64;

/// A copy's pages take less than this many times the bytes of its rows: two adjacent leaves hold more than
/// one page of rows, and encryption less than doubles a row.
const PAGE_BYTES_PER_ROW_BYTE_MAX: u64 = 4;

/// Leaf bytes per byte of branch pages and block checksums. Half-full branches take 2% of their leaves.
const LEAF_BYTES_PER_OVERHEAD_BYTE: u64 = 40;

/// Bytes of a lease in half-full leaves.
const LEASE_BYTES: u64 = 64;

/// Bytes of redb's own tables, the state record, dictionaries, and the pages that recent commits have
/// replaced.
const FIXED_BYTES: u64 = 1024 * 1024;

/// A check of the free space for a rewrite. It counts the pages of the copy in steps, and holds no read
/// transaction between two of them.
pub(super) struct RoomCheck {
    /// Whether compressed rows stay so. A row that the copy may compress for the first time counts as plain.
    compresses: bool,
    /// The first revision that has not been counted.
    next: Revision,
    /// The counts at the start. The check counts no more rows than these, so that it ends under any write
    /// load.
    began: Counts,
    copy: Counts,
}

impl RoomCheck {
    fn new(tables: &Tables) -> Result<Self, Fault> {
        Ok(Self {
            compresses: tables.encoding_state().compresses,
            next: Revision::default(),
            began: tables.newest().state()?.1,
            copy: Counts::default(),
        })
    }

    /// Measures about `budget` bytes of rows. Returns `true` once the disk is known to have room.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if the disk has too little room; and the faults of a read.
    pub(super) fn step(&mut self, tables: &Tables, budget: usize) -> Result<bool, Fault> {
        match self.measure(tables, budget)? {
            Some(bytes) => tables.check_room(bytes).map(|()| true),
            None => Ok(false),
        }
    }

    /// Counts about `budget` bytes of rows. After the last row, it returns the size of the copy on the disk,
    /// which includes the growth of the database since the start.
    fn measure(&mut self, tables: &Tables, budget: usize) -> Result<Option<u64>, Fault> {
        let (newest, mut bytes) = (tables.newest(), 0);
        let encrypts = tables.disk.encoding().keys.active_id().is_some();
        newest.for_each_row_value(self.next, |revision, value| {
            self.next = Revision::new(revision.main, revision.sub + 1);
            self.copy.row_copied(value, self.compresses, encrypts);
            bytes += value.len() + ROW_COST_BYTES;
            match bytes < budget && self.copy.rows < self.began.rows {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        if bytes >= budget && self.copy.rows < self.began.rows {
            return Ok(None);
        }
        let (_, counts) = newest.state()?;
        let grown =
            row_bytes(&counts, self.compresses).saturating_sub(row_bytes(&self.began, self.compresses));
        Ok(Some(file_bytes(self.copy.page_bytes(), counts.leases) + grown))
    }
}

impl Tables {
    /// Starts to check that the disk has room for a rewrite, without reading a row. Returns `None` if there
    /// is room for the largest copy that rows with this many bytes can make.
    pub(super) fn begin_room_check(&self) -> Result<Option<RoomCheck>, Fault> {
        let check = RoomCheck::new(self)?;
        let page_bytes = PAGE_BYTES_PER_ROW_BYTE_MAX * row_bytes(&check.began, check.compresses);
        let is_ample = self.check_room(file_bytes(page_bytes, check.began.leases)).is_ok();
        Ok((!is_ample).then_some(check))
    }

    /// Returns the free bytes beyond the reserve and the smallest copy that the rows can make. The number
    /// grows when space is freed and when rows are deleted. It is 0 if no copy fits, or if the free space is
    /// unknown. The call may block, but reads no row.
    pub fn rewrite_headroom(&self) -> Result<u64, Fault> {
        let (_, counts) = self.newest().state()?;
        // The copy may lack the tags of encrypted rows.
        let page_bytes = row_bytes(&counts, self.encoding_state().compresses)
            .saturating_sub(counts.rows * TAG_BYTES as u64);
        let least = file_bytes(page_bytes, counts.leases);
        let headroom =
            |space: DiskSpace| space.free_bytes.saturating_sub(least + space.rewrite_reserve_bytes());
        Ok(self.space().map_or(0, headroom))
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
        for (row_bytes, encrypts) in
            [(60, false), (1400, false), (2020, true), (2100, false), (6200, false), (200_000, true)]
        {
            let scratch = tempfile::tempdir().unwrap();
            let open = |compresses, keys| {
                let disk = EncodedDisk::over(RealDisk::without_sync(), Encoding::new(compresses, keys));
                Arc::new(Tables::open(disk, &scratch.path().join("db"), 1 << 20).unwrap())
            };
            let row = Arc::new(Row { kv: vec![7; row_bytes].into(), ..Row::default() });
            let rows = (2..).map(|main| (Revision::new(main, 0), Arc::clone(&row)));
            let batch =
                WriteBatch { rows: rows.take(DATA_BYTES / row_bytes).collect(), ..WriteBatch::default() };
            let compressed = open(true, Keyring::default());
            compressed.compress_at_any_level();
            compressed.write(&batch, true).unwrap();
            drop(compressed);

            let tables = open(false, Keyring::new(&[[1; 32]], encrypts));
            let mut check = RoomCheck::new(&tables).unwrap();
            let predicted = check.measure(&tables, usize::MAX).unwrap().unwrap();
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
