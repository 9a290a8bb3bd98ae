//! [`Loader`]: fills a new database on a second thread, so that its caller can prepare the next rows
//! meanwhile. With [`Loader::append`], one batch is also compressed while the previous one is written.

use std::sync::Arc;

use parking_lot::Mutex;

use super::codec::Packed;
use super::{LeaseCheckpoints, Meta, NewRow, Tables, WriteBatch};
use crate::error::Fault;
use crate::sys::parallel;
use crate::sys::pass_thread::{PassThread, Pending};

/// A new database and the one write that may be in progress. Dropping it waits for that write.
pub(crate) struct Loader {
    tables: Arc<Tables>,
    writing: Writing,
    /// The batch of [`Loader::append`] that has been compressed and not yet written.
    packed: Arc<Mutex<Option<PackedRows>>>,
    /// `None` until the first batch, so that the thread inherits the priority of the one that supplies the
    /// rows.
    thread: Option<PassThread>,
}

/// Rows, and their stored form.
struct PackedRows(Vec<NewRow>, Vec<Packed>);

/// The write in progress, if there is one.
struct Writing(Option<Pending<Result<(), Fault>>>);

impl Loader {
    /// Returns a loader for `tables`, which nothing else writes.
    pub(crate) fn new(tables: Tables) -> Self {
        Self {
            tables: Arc::new(tables),
            writing: Writing(None),
            packed: Arc::default(),
            thread: None,
        }
    }

    /// Chooses whether batches are written on a second thread, as by default, or on the caller's. It precedes
    /// the first batch.
    pub(crate) fn use_thread(&mut self, uses_thread: bool) {
        self.thread = (!uses_thread).then(PassThread::default);
    }

    /// Returns the database, which may lack the last two batches.
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Begins to compress `rows`, and to write the rows of the previous call meanwhile. The database gets a
    /// default state record, which the last write must replace. A loader that uses this method must not use
    /// [`Loader::write_with`] or [`Loader::close_with`].
    ///
    /// # Errors
    /// Those of [`Tables::write`], which stem from earlier rows.
    pub(crate) fn append(&mut self, rows: Vec<NewRow>) -> Result<(), Fault> {
        let slot = Arc::clone(&self.packed);
        self.begin(move |tables| {
            let previous = slot.lock().take();
            let mut packing = {
                let encoder = &mut tables.writer.lock().ledger.encoder;
                encoder.begin(&Meta::default());
                encoder.begin_packing(&rows)
            };
            let write = || previous.map_or(Ok(()), |previous| previous.write_to(tables));
            let (packed, written) = parallel::both("kelson-compress", || packing.pack(&rows), write);
            tables
                .writer
                .lock()
                .ledger
                .encoder
                .end_packing(packing, &rows, &packed);
            *slot.lock() = Some(PackedRows(rows, packed));
            written
        })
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
        self.begin(move |tables| {
            tables.write_with(&batch, &checkpoints, false)?;
            tables.start_write_back();
            Ok(())
        })
    }

    /// Waits for the previous job of the thread, and hands it `job`.
    fn begin(
        &mut self,
        job: impl FnOnce(&Tables) -> Result<(), Fault> + Send + 'static,
    ) -> Result<(), Fault> {
        self.writing.wait()?;
        let tables = Arc::clone(&self.tables);
        let thread = self
            .thread
            .get_or_insert_with(|| PassThread::start("kelson-load", 0));
        self.writing.0 = Some(thread.begin(move || job(&tables)));
        Ok(())
    }

    /// Waits until all rows are written, and returns the database.
    pub(crate) fn finish(mut self) -> Result<Tables, Fault> {
        self.writing.wait()?;
        if let Some(last) = self.packed.lock().take() {
            last.write_to(&self.tables)?;
        }
        Ok(Arc::into_inner(self.tables).expect("the write has ended"))
    }

    /// Writes the last `batch` durably, and closes the file. The thread does that too, so that it has freed
    /// the database's cache when it ends. Only then does the allocator return that memory at once.
    pub(crate) fn close_with(
        mut self,
        batch: WriteBatch,
        checkpoints: LeaseCheckpoints,
    ) -> Result<(), Fault> {
        let thread = self.thread.take().unwrap_or_default();
        let tables = self.finish()?;
        thread.run(move || {
            tables.write_with(&batch, &checkpoints, true)?;
            tables.close()
        })
    }
}

impl PackedRows {
    fn write_to(self, tables: &Tables) -> Result<(), Fault> {
        let Self(rows, packed) = self;
        let batch = WriteBatch {
            rows,
            ..WriteBatch::default()
        };
        tables.writer.lock().ledger.packed = Some(packed.into_iter());
        let written = tables.write(&batch, false);
        tables.writer.lock().ledger.packed = None;
        tables.start_write_back();
        written
    }
}

impl Writing {
    fn wait(&mut self) -> Result<(), Fault> {
        self.0.take().map_or(Ok(()), Pending::wait)
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        // The caller is giving up already, and removes the file once nothing writes to it.
        if let Some(pending) = self.0.take() {
            pending.discard();
        }
    }
}
