//! [`BatchLoader`]: writes whole batches into a new database, and closes it with the last one.
//!
//! This thread limits the speed at which a new member joins. It spends over a third of its time in the
//! kernel.

use super::Loading;
use crate::error::Fault;
use crate::sys::pass_thread::PassThread;
use crate::tables::{LeaseCheckpoints, Tables, WriteBatch};

/// Writes batches on the caller's thread, or on a second one. Dropping it waits for the write in progress.
pub(crate) struct BatchLoader(Loading);

impl BatchLoader {
    /// Returns a loader for `tables`, which nothing else writes. It writes on the caller's thread.
    pub(crate) fn new(tables: Tables) -> Self {
        let mut loading = Loading::new(tables);
        loading.thread = Some(PassThread::default());
        Self(loading)
    }

    /// Makes a second thread write the batches. The call precedes the first batch.
    pub(crate) fn write_in_background(&mut self) {
        self.0.thread = None;
    }

    /// Waits for the previous batch, and begins to write `batch` with the `checkpoints` of its leases,
    /// without making it durable.
    ///
    /// # Errors
    /// Those of [`Tables::write`], which stem from the previous batch.
    pub(crate) fn write_with(
        &mut self,
        batch: WriteBatch,
        checkpoints: LeaseCheckpoints,
    ) -> Result<(), Fault> {
        self.0.begin(move |tables| {
            tables.write_with(&batch, &checkpoints, false)?;
            tables.start_write_back();
            Ok(())
        })
    }

    /// Writes the last `batch` durably, and closes the file. The thread does that too, so that it has freed
    /// the database's cache when it ends. Only then does the allocator return that memory at once.
    pub(crate) fn close_with(
        mut self,
        batch: WriteBatch,
        checkpoints: LeaseCheckpoints,
    ) -> Result<(), Fault> {
        let thread = self.0.thread.take().unwrap_or_default();
        let tables = self.0.finish()?;
        thread.run(move || {
            tables.write_with(&batch, &checkpoints, true)?;
            tables.close()
        })
    }
}
