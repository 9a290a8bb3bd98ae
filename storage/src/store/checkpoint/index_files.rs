//! Schedules the writing of the [index file](crate::store::index_file), the cache that shortens startup.
//!
//! Writing a large file at once would delay checkpoints, so the [`Checkpointer`] spreads it over many steps:
//!
//! 1. The caller requests a file with [`Checkpointer::write_index_file`].
//! 2. The next durable step takes a snapshot of the index and creates a temporary file. The step must be
//!    durable, because recovery cannot use a file that is newer than the checkpoint.
//! 3. Each later step appends parts, in proportion to the rows that it commits. The last part renames the
//!    file into place.
//!
//! Startup works without the file, so a failure to write it does not stop the member. The file is abandoned,
//! and the error is kept for the caller to log.

use std::io::ErrorKind;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::{Checkpointer, IndexFileAge, StepEvent};
use crate::disk::DiskSpace;
use crate::error::Fault;
use crate::store::index_file::{Moment, Writer as IndexFileWriter};
use crate::tables::WriteBatch;

/// Bytes of committed rows for which a step writes one more part of the index file. A part has about half as
/// many bytes, so a file is complete before the database has gained twice the file's size.
///
/// Under a flood of writes a step commits up to 128 MiB. With one part per step, a file of 1 GiB would take
/// about an hour, and a start after a crash would read all rows of that time.
const ROW_BYTES_PER_PART: usize = 512 * 1024;

/// Most bytes of one part of an index file, unless its keys are very long.
const PART_BYTES_MAX: u64 = 384 * 1024;

/// Bytes that a row counts beyond its record, because a start also has a fixed cost for each row.
const ROW_COST_BYTES: usize = 256;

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
        match self
            .check_room_for_part()
            .and_then(|()| IndexFileWriter::begin(disk, &self.shared.database, moment))
        {
            Ok(writer) => self.index_file = Some(writer),
            Err(fault) => self.give_up_index_file(fault),
        }
    }

    /// Whether the free space is below the disk's reserve, which an index file must not use up.
    pub(super) fn is_disk_full(&self) -> bool {
        self.space().is_some_and(DiskSpace::is_below_reserve)
    }

    /// Checks that the disk has space for another part of an index file. The reserve alone does not show
    /// that, because the database may be about to write more than the reserve.
    fn check_room_for_part(&self) -> Result<(), Fault> {
        if self.is_disk_full() || self.tables().allowance(&[]) < PART_BYTES_MAX {
            return Err(Fault::io("write an index file in", self.directory(), ErrorKind::StorageFull.into()));
        }
        Ok(())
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

    /// Writes the parts of the index file in progress that are due after a commit of `batch`.
    pub(super) fn keep_index_file_up_with(&mut self, batch: &WriteBatch, observe: &dyn Fn(StepEvent)) {
        let bytes = batch.rows.iter().map(|(_, row)| row.kv.len() + ROW_COST_BYTES);
        for _ in 0..bytes.sum::<usize>() / ROW_BYTES_PER_PART {
            if !self.advance_index_file() {
                return;
            }
            observe(StepEvent::Advanced);
        }
        self.index_file_step();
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
        if !writer.is_installed()
            && let Err(fault) = self.check_room_for_part()
        {
            return self.give_up_index_file(fault);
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

#[cfg(test)]
mod tests {
    use crate::command::{Command, Put};
    use crate::store::tests::Fixture;

    /// Returns the number of steps that an index file takes if each step commits a value of `value_bytes`.
    fn steps_of_a_file(value_bytes: usize) -> usize {
        let put = |key: String, bytes| {
            Command::Put(Put { key: key.into(), value: vec![1; bytes].into(), ..Put::default() })
        };
        let mut fixture = Fixture::new();
        for number in 0..100 {
            fixture.run(put(format!("key/{number}"), 1)).unwrap();
        }
        fixture.checkpointer.write_index_file();
        let (mut step, mut steps) = (fixture.checkpointer.step(true).unwrap(), 0);
        while step.index_file_pending {
            fixture.run(put("load".to_owned(), value_bytes)).unwrap();
            step = fixture.checkpointer.step(false).unwrap();
            steps += 1;
        }
        assert_eq!(step.index_file.behind, steps as u64);
        steps
    }

    #[test]
    fn an_index_file_advances_in_proportion_to_the_committed_rows() {
        let parts = steps_of_a_file(1);
        assert!(parts > 12, "{parts} parts");
        assert_eq!(steps_of_a_file(3 * super::ROW_BYTES_PER_PART), parts.div_ceil(4));
    }
}
