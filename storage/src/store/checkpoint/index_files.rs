//! Schedules the writing of the [index file](crate::store::index_file), the cache that shortens startup.
//!
//! Writing a large file at once would delay checkpoints, so the [`Checkpointer`] spreads it over many steps:
//!
//! 1. The caller requests a file with [`Checkpointer::write_index_file`].
//! 2. The next durable step takes a snapshot of the index and creates a temporary file. The step must be
//!    durable, because recovery cannot use a file that is newer than the checkpoint.
//! 3. Each later step appends one part. The last one renames the file into place.
//!
//! Startup works without the file, so a failure to write it does not stop the member. The file is abandoned,
//! and the error is kept for the caller to log.

use std::path::Path;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::{Checkpointer, IndexFileAge};
use crate::error::Fault;
use crate::store::index_file::{Moment, Writer as IndexFileWriter};

impl Checkpointer {
    /// Requests an index file. The next durable step starts it, and each later step writes a part.
    pub fn write_index_file(&mut self) {
        self.index_file_wanted = true;
    }

    /// Writes all remaining parts of the index file in progress. If that fails,
    /// [`Checkpointer::take_index_file_failure`] returns the error.
    pub fn finish_index_file(&mut self) {
        while self.advance_index_file() {}
    }

    /// Writes the next part of the index file in progress, if there is one. Returns whether more parts
    /// remain.
    pub fn advance_index_file(&mut self) -> bool {
        self.index_file_step();
        self.index_file.is_some()
    }

    /// Measures how far the state has advanced past the index file on disk. `rows` is the number of rows in
    /// the database.
    pub(super) fn index_file_age(&self, rows: u64) -> IndexFileAge {
        let state = self.shared.state.lock();
        let since = state.index_file.unwrap_or(0);
        // The links give the exact number of newer rows, but a compaction drops them. The number of revisions
        // is then the better estimate.
        IndexFileAge {
            behind: state.history.links_after(since).max(state.revision - since),
            void: state.index_file.is_none() || state.index_file < state.compacted,
            keys: state.index.len_live(),
            rows,
        }
    }

    /// Starts a new index file with the content `moment`, and abandons any file in progress.
    pub(super) fn begin_index_file(&mut self, moment: Moment) {
        // Drop the previous writer first. It removes its temporary file when it is dropped, and the new
        // writer may use the same path.
        self.index_file = None;
        self.has_index_file_failed = false;
        let disk = Arc::clone(&self.shared.disk);
        match IndexFileWriter::begin(disk, &self.shared.database, moment) {
            Ok(writer) => self.index_file = Some(writer),
            Err(fault) => self.give_up_index_file(fault),
        }
    }

    /// The directory that holds the database and the index file.
    fn directory(&self) -> &Path {
        self.shared.database.parent().unwrap_or(&self.shared.database)
    }

    /// Whether the free space is below the disk's reserve, which an index file must not use up.
    pub(super) fn is_disk_full(&self) -> bool {
        let space = self.shared.disk.space(self.directory());
        space.is_ok_and(|space| space.free_bytes < space.reserve_bytes())
    }

    /// Records that the index file in progress could not be written.
    fn give_up_index_file(&mut self, fault: Fault) {
        crate::cover!("index_file_given_up");
        self.index_file_failure = Some(fault);
        self.has_index_file_failed = true;
    }

    /// Takes the error that aborted the most recent index file, for the caller to log.
    pub fn take_index_file_failure(&mut self) -> Option<Fault> {
        self.index_file_failure.take()
    }

    /// Writes the next part of the index file in progress, and abandons the file on an error.
    pub(super) fn index_file_step(&mut self) {
        let Some(mut writer) = self.index_file.take() else {
            return;
        };
        let shared = &self.shared;
        let generation = self.generation;
        // The writer reads the history links from the live state. If a snapshot has replaced that state, they
        // no longer match the entries already written, and the file must be abandoned.
        let mut is_current = true;
        if self.is_disk_full() {
            let full = std::io::ErrorKind::StorageFull.into();
            return self.give_up_index_file(Fault::io("write an index file in", self.directory(), full));
        }
        let finished = writer.step(&mut |visit| {
            let state = shared.state.lock();
            is_current &= state.generation == generation;
            visit(&state.history);
            MutexGuard::unlock_fair(state);
        });
        match finished {
            Ok(true) if is_current => {
                crate::cover!("index_file_written");
                shared.state.lock().index_file = Some(writer.revision());
            }
            Ok(false) if is_current => self.index_file = Some(writer),
            // A snapshot has replaced the state. Dropping the writer removes its temporary file.
            Ok(_) => {}
            Err(fault) => self.give_up_index_file(fault),
        }
    }
}
