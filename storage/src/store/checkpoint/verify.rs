//! Background verification of the rows. A startup that uses the index file does not read them all, so their
//! checksums are verified afterwards.

use std::sync::Arc;

use super::Checkpointer;
use crate::error::Fault;
use crate::revision::Revision;

/// Bytes of rows verified per step.
const VERIFY_BYTES_PER_STEP: usize = 128 * 1024;

impl Checkpointer {
    /// Starts a verification of all rows, which later steps carry out incrementally. It is needed after a
    /// startup from the index file, which does not detect corrupt rows.
    ///
    /// # Errors
    /// As for [`Tables::scan`](crate::tables::Tables::scan).
    pub fn check_rows(&mut self) -> Result<(), Fault> {
        let tables = Arc::clone(&self.shared.state.lock().tables);
        self.unchecked = Some((tables.newest().rows(Revision::default())?, Revision::default()));
        Ok(())
    }

    /// Reads, and thereby verifies, the next [`VERIFY_BYTES_PER_STEP`] bytes of rows.
    pub(super) fn verify_step(&mut self) -> Result<(), Fault> {
        let Some((rows, next)) = &mut self.unchecked else {
            return Ok(());
        };
        let mut bytes = 0;
        while bytes < VERIFY_BYTES_PER_STEP {
            let Some((revision, row)) = rows.next()? else {
                crate::cover!("rows_checked_after_start");
                self.unchecked = None;
                break;
            };
            *next = Revision::new(revision.main, revision.sub + 1);
            bytes += row.kv.len();
        }
        Ok(())
    }
}
