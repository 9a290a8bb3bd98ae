//! Fills a new database on a second thread, so that the caller can prepare the next rows meanwhile.
//!
//! A [`BatchLoader`] writes whole batches, each with its state record, as a snapshot supplies them. A
//! [`RowLoader`] takes only rows, as a restore or an adoption supplies them, and compresses one batch while
//! it writes the previous one.

mod batches;
mod rows;

use std::sync::Arc;

pub(crate) use self::batches::BatchLoader;
pub(crate) use self::rows::RowLoader;
use super::codec::Packed;
use super::{LeaseCheckpoints, Tables, WriteBatch};
use crate::error::Fault;
use crate::sys::pass_thread::{PassThread, Pending};

/// A new database and the one write that may be in progress. Dropping it waits for that write.
struct Loading {
    tables: Arc<Tables>,
    writing: Writing,
    /// `None` until the first batch, so that the thread inherits the priority of the one that supplies the
    /// rows.
    thread: Option<PassThread>,
}

/// The write in progress, if there is one.
struct Writing(Option<Pending<Result<(), Fault>>>);

impl Loading {
    fn new(tables: Tables) -> Result<Self, Fault> {
        tables.newest().engine.file.sort_writes()?;
        Ok(Self { tables: Arc::new(tables), writing: Writing(None), thread: None })
    }

    /// Waits for the previous job of the thread, and hands it `job`.
    fn begin(
        &mut self,
        job: impl FnOnce(&Tables) -> Result<(), Fault> + Send + 'static,
    ) -> Result<(), Fault> {
        self.writing.wait()?;
        let tables = Arc::clone(&self.tables);
        let thread = self.thread.get_or_insert_with(|| PassThread::start("kelson-load", 0));
        self.writing.0 = Some(thread.begin(move || job(&tables)));
        Ok(())
    }

    /// Waits for the last job, and returns the database.
    fn finish(mut self) -> Result<Tables, Fault> {
        self.writing.wait()?;
        Ok(Arc::into_inner(self.tables).expect("the write has ended"))
    }
}

impl Tables {
    /// As [`Tables::write_with`], with the stored form of the rows of `batch`.
    fn write_packed(
        &self,
        batch: &WriteBatch,
        packed: Vec<Packed>,
        checkpoints: &LeaseCheckpoints,
        durable: bool,
    ) -> Result<(), Fault> {
        self.writer.lock().ledger.packed = Some(packed.into_iter());
        let written = self.write_with(batch, checkpoints, durable);
        self.writer.lock().ledger.packed = None;
        self.start_write_back();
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
