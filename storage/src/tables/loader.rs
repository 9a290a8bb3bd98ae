//! [`Loader`]: fills a new database on a second thread, so that its caller can prepare the next rows meanwhile.

use std::sync::Arc;
use std::thread::JoinHandle;

use super::{Tables, WriteBatch};
use crate::error::Fault;

/// A new database and the one write that may be in progress. Dropping it waits for that write.
pub(crate) struct Loader {
    tables: Arc<Tables>,
    writing: Writing,
}

/// The thread of the write in progress, if there is one.
struct Writing(Option<JoinHandle<Result<(), Fault>>>);

impl Loader {
    /// Returns a loader for `tables`, which nothing else writes.
    pub(crate) fn new(tables: Tables) -> Self {
        Self {
            tables: Arc::new(tables),
            writing: Writing(None),
        }
    }

    /// Returns the database, which may lack the last batch.
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Waits for the previous batch, and begins to write `batch`, without making it durable.
    ///
    /// # Errors
    /// Those of [`Tables::write`], which may stem from the previous batch.
    pub(crate) fn write(&mut self, batch: WriteBatch) -> Result<(), Fault> {
        self.writing.wait()?;
        let (tables, batch) = (Arc::clone(&self.tables), Arc::new(batch));
        let write = move || {
            tables.write(&batch, false)?;
            tables.start_write_back();
            Ok(())
        };
        let thread = std::thread::Builder::new().name("kelson-load".to_owned());
        self.writing.0 = thread.spawn(write.clone()).ok();
        match self.writing.0 {
            Some(_) => Ok(()),
            None => write(),
        }
    }

    /// Waits for the last batch, and returns the database.
    pub(crate) fn finish(mut self) -> Result<Tables, Fault> {
        self.writing.wait()?;
        Ok(Arc::into_inner(self.tables).expect("the thread has ended"))
    }
}

impl Writing {
    fn wait(&mut self) -> Result<(), Fault> {
        let joined = self.0.take().map_or(Ok(Ok(())), JoinHandle::join);
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        // The caller is giving up already, and removes the file once nothing writes to it.
        drop(self.0.take().map(JoinHandle::join));
    }
}
