//! Background verification of the rows. A startup that uses the index file does not read them all, so their
//! checksums are verified afterwards. The scan ends its read transaction before each commit, so it does not
//! keep freed pages from being reused.

use std::ops::Range;
use std::sync::Arc;

use super::Checkpointer;
use crate::error::Fault;
use crate::revision::Revision;
use crate::tables::{Rows, Tables, WarmingThread};

/// Bytes of rows verified per step.
const VERIFY_BYTES_PER_STEP: usize = 128 * 1024;

/// A verification in progress. It covers the rows that existed when it began.
pub(super) struct Verification {
    /// The revisions that remain to be verified.
    rest: Range<Revision>,
    /// The scan of `rest` in the newest commit, once a step has opened it.
    rows: Option<Rows>,
    /// The number of rows that have been verified, or that a compaction deleted before the scan reached them.
    found: u64,
    /// The number of rows according to the checkpoint. If fewer are found, rows have been lost.
    expected: u64,
    /// A member that has not read its rows may have none of them in the page cache.
    _warming: Option<WarmingThread>,
}

impl Verification {
    /// Ends the scan's read transaction before a commit that deletes the rows `deletes`. The scan will not
    /// see those rows, so they are counted now. `deletes` is sorted, and can name a row twice or one that no
    /// longer exists.
    pub(super) fn before_commit(&mut self, tables: &Tables, deletes: &[Revision]) -> Result<(), Fault> {
        self.rows = None;
        let newest = tables.newest();
        for same in deletes.chunk_by(Revision::eq) {
            if self.rest.contains(&same[0]) && newest.row_size(same[0])?.is_some() {
                self.found += 1;
            }
        }
        Ok(())
    }

    /// Reads, and thereby verifies, the next [`VERIFY_BYTES_PER_STEP`] bytes of rows. Returns whether it has
    /// finished.
    fn step(&mut self, tables: &Tables) -> Result<bool, Fault> {
        let rows = match &mut self.rows {
            Some(rows) => rows,
            closed @ None => closed.insert(tables.newest().rows(self.rest.start)?),
        };
        let mut bytes = 0;
        while let Some((revision, row)) = rows.next()?
            && revision < self.rest.end
        {
            self.rest.start = Revision::new(revision.main, revision.sub + 1);
            self.found += 1;
            bytes += row.kv.len();
            if bytes >= VERIFY_BYTES_PER_STEP {
                return Ok(false);
            }
        }
        if self.found != self.expected {
            let what = format!("found {} rows, expected {}", self.found, self.expected);
            return Err(Fault::damaged(tables.path(), 0, what));
        }
        Ok(true)
    }
}

impl Checkpointer {
    /// Starts a verification of all rows, which later steps carry out incrementally. It is needed after a
    /// startup from the index file, and after a snapshot that came with its index. Neither detects corrupt
    /// rows. It also starts to read the file into the page cache, if it fits.
    ///
    /// # Errors
    /// As for [`Tables::scan`].
    pub fn check_rows(&mut self) -> Result<(), Fault> {
        let tables = Arc::clone(&self.shared.state.lock().tables);
        let (meta, counts) = tables.newest().state()?;
        // An earlier verification must end its pass over the file before the next one begins.
        self.unchecked = None;
        self.unchecked = Some(Verification {
            rest: Revision::default()..Revision::new(meta.revision + 1, 0),
            rows: None,
            found: 0,
            expected: counts.rows,
            _warming: tables.warm(),
        });
        Ok(())
    }

    /// Advances the verification of `tables`, if one is in progress.
    pub(super) fn verify_step(&mut self, tables: &Tables) -> Result<(), Fault> {
        if let Some(verification) = &mut self.unchecked
            && verification.step(tables)?
        {
            crate::cover!("rows_checked_after_start");
            self.unchecked = None;
        }
        Ok(())
    }
}
