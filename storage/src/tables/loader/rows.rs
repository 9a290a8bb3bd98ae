//! [`RowLoader`]: appends rows to a new database, and compresses each batch while it writes the previous one.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Loading;
use crate::error::Fault;
use crate::sys::parallel;
use crate::tables::codec::Packed;
use crate::tables::{LeaseCheckpoints, Meta, NewRow, Tables, WriteBatch};

/// Appends rows on a second thread. The database gets a default state record, which the caller replaces after
/// [`RowLoader::finish`]. Dropping the loader waits for the write in progress.
pub(crate) struct RowLoader {
    loading: Loading,
    /// The batch that has been compressed and not yet written.
    packed: Arc<Mutex<Option<PackedRows>>>,
}

/// Rows, and their stored form.
struct PackedRows(Vec<NewRow>, Vec<Packed>);

impl RowLoader {
    /// Returns a loader for `tables`, which nothing else writes.
    pub(crate) fn new(tables: Tables) -> Result<Self, Fault> {
        Ok(Self { loading: Loading::new(tables)?, packed: Arc::default() })
    }

    /// Returns the database, which may lack the last two batches.
    pub(crate) fn tables(&self) -> &Tables {
        &self.loading.tables
    }

    /// Begins to compress `rows`, and to write the rows of the previous call meanwhile.
    ///
    /// # Errors
    /// Those of [`Tables::write`], which stem from earlier rows.
    pub(crate) fn append(&mut self, rows: Vec<NewRow>) -> Result<(), Fault> {
        let slot = Arc::clone(&self.packed);
        self.loading.begin(move |tables| {
            let previous = slot.lock().take();
            let mut packing = {
                let encoder = &mut tables.writer.lock().ledger.encoder;
                encoder.begin(&Meta::default());
                encoder.begin_packing(&rows)
            };
            let write = || previous.map_or(Ok(()), |previous| previous.write_to(tables));
            let (packed, written) = parallel::both("kelson-compress", || packing.pack(&rows), write);
            tables.writer.lock().ledger.encoder.end_packing(packing, &rows, &packed);
            *slot.lock() = Some(PackedRows(rows, packed));
            written
        })
    }

    /// Waits until all rows are written, and returns the database.
    pub(crate) fn finish(self) -> Result<Tables, Fault> {
        let tables = self.loading.finish()?;
        if let Some(last) = self.packed.lock().take() {
            last.write_to(&tables)?;
        }
        Ok(tables)
    }
}

impl PackedRows {
    fn write_to(self, tables: &Tables) -> Result<(), Fault> {
        let Self(rows, packed) = self;
        let batch = WriteBatch { rows, ..WriteBatch::default() };
        tables.write_packed(&batch, packed, &LeaseCheckpoints::new(), false)
    }
}
