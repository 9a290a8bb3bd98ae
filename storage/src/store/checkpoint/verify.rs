//! Background verification of rows.

use std::sync::Arc;

use super::Checkpointer;
use crate::error::Fault;
use crate::revision::Revision;

/// Bytes of rows that one bite of a check reads.
const VERIFY_BYTES_PER_STEP: usize = 128 * 1024;

impl Checkpointer {
    /// Reads all rows, a bite with each step that follows. A start that read the index file instead does not know that
    /// they are whole.
    ///
    /// # Errors
    /// As [`Tables::scan`](crate::tables::Tables::scan).
    pub fn check_rows(&mut self) -> Result<(), Fault> {
        let tables = Arc::clone(&self.shared.state.lock().tables);
        self.unchecked = Some(tables.newest().rows(Revision::default())?);
        Ok(())
    }

    /// Reads some of the rows that no start has read.
    pub(super) fn verify_step(&mut self) -> Result<(), Fault> {
        let Some(rows) = &mut self.unchecked else {
            return Ok(());
        };
        let mut bytes = 0;
        while bytes < VERIFY_BYTES_PER_STEP {
            let Some((_, row)) = rows.next()? else {
                crate::cover!("rows_checked_after_start");
                self.unchecked = None;
                break;
            };
            bytes += row.kv.len();
        }
        Ok(())
    }
}
