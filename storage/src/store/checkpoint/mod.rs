//! [`Checkpointer`]: writes the in-memory state to the database, in the background.
//!
//! A write is durable once it is in the Raft log, so apply changes only memory. A *checkpoint* is the state
//! of the database after exactly one log entry. It bounds how much of the log a restart must replay, and lets
//! the member purge the log up to that entry.
//!
//! Each *step* captures the changes since the previous step, between two log entries, and writes them in one
//! transaction together with the log position that they belong to. A *durable* step ends with an fsync, and
//! so makes a checkpoint. Other steps only move records out of memory, and a crash can undo them. The caller
//! decides when to step and which steps are durable. A compaction that is short of disk space makes its steps
//! durable too, because only those free the pages of the deleted rows.
//!
//! # Example: a crash between two checkpoints
//!
//! | event | applied in memory | in the database | durable |
//! |---|---|---|---|
//! | entries 0 and 1 put `a` and `b` | 1 | | |
//! | a durable step | 1 | 1 | 1 |
//! | entry 2 puts `c`, and a step without fsync follows | 2 | 2 | 1 |
//! | entry 3 puts `d` | 3 | 2 | 1 |
//! | the power fails, and the member restarts | 1 | 1 | 1 |
//! | the member replays entries 2 and 3 from its log | 3 | 1 | 1 |
//!
//! On the restart, [recovery](super::recovery) rebuilds the index from the checkpoint, and verifies it
//! against the hash that was stored with it. Apply is deterministic, so the replay gives `c` and `d` the
//! revisions that they had before the crash. If the log had been purged up to entry 2, `c` would be lost.
//! That is why only a durable step reports a position in [`CheckpointStep::durable`].
//!
//! The test `a_crash_between_two_checkpoints` in `store/example_tests.rs` runs this example.
//!
//! # Background work
//!
//! A step also does a bounded amount of other work: compaction (`compaction`, `dead_rows`, `tombstones`),
//! writing the index file (`index_files`), row verification (`verify`), and returning free blocks to the file
//! system (hole punching). [`crate::background`] decides when each step runs, and also paces the steps of a
//! `rewrite`.

mod compaction;
mod dead_rows;
mod index_files;
mod rewrite;
mod tombstones;
mod verify;

use std::path::Path;
use std::sync::Arc;

use parking_lot::MutexGuard;

use self::compaction::{Compaction, DeleteBatch};
pub(crate) use self::rewrite::RewriteStep;
pub use self::tombstones::KeepTombstones;
use self::tombstones::KeptTombstones;
use self::verify::Verification;
use super::index_file::{Moment, Writer as IndexFileWriter};
use super::{COMMANDS_PER_LOCK, Shared};
use crate::disk::DiskSpace;
use crate::error::Fault;
use crate::fail_point;
use crate::mutant;
use crate::revision::{LogPosition, Revision};
use crate::tables::{LeaseCheckpoints, LeaseRow, Replaced, Rewrite, Tables, WriteBatch};

/// The number of durable commits that must follow a deletion of rows before redb has freed their pages. redb
/// retains the pages for the previous commit, and for read transactions that began earlier.
const FREED_AFTER: u8 = 3;

/// The storage thread's handle, which writes applied changes to the database. One thread owns it.
pub struct Checkpointer {
    shared: Arc<Shared>,
    /// The generation of the state that the other fields refer to. The state's generation increases whenever
    /// a snapshot replaces the state, so a mismatch means that the work in progress here is obsolete.
    generation: u64,
    /// The log position and the finished compaction that the last step wrote.
    written: Option<(Option<LogPosition>, Option<u64>)>,
    /// Whether the database holds anything that is not durable.
    unsynced: bool,
    unsynced_bytes: u64,
    /// Durable commits still needed before redb frees the pages of deleted rows.
    space_steps: u8,
    /// Whether there are free blocks to reclaim now.
    space_is_free: bool,
    /// The revision of the newest compaction that has scanned all of its rows and deleted the dead ones. Only
    /// the tombstones that recovery needs in addition to the index file can still be in the database (see
    /// [`tombstones`]).
    passed: Option<u64>,
    /// The revision of the newest compaction that is reported as finished. It advances to `passed` once no
    /// tombstones are kept, or once the kept ones may stay and take at most about 3% of the rows' bytes.
    finished: Option<u64>,
    keeps: KeepTombstones,
    kept: KeptTombstones,
    compaction: Option<Compaction>,
    /// Rows that the last step deleted.
    deleted_rows: u64,
    /// The last durable log index reported by the caller.
    log_end: u64,
    /// Whether the next durable step starts an index file.
    index_file_wanted: bool,
    index_file: Option<IndexFileWriter>,
    index_file_failure: Option<Fault>,
    /// Whether the newest index file that was begun could not be written.
    has_index_file_failed: bool,
    /// The verification of the rows after startup, while it is in progress.
    unchecked: Option<Verification>,
    rewrite: Option<Rewrite>,
    /// The files that rewrites have replaced, and that are still open.
    replaced: Vec<Replaced>,
}

/// The result of [`Checkpointer::step`]: what became durable, and what work remains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointStep {
    /// The log position that is durable in the database, if this step was durable.
    pub durable: Option<LogPosition>,
    /// Bytes of the rows written since the last durable step.
    pub unsynced_bytes: u64,
    /// Bytes of the database file's blocks that were written since the last durable commit, and that the next
    /// durable step must therefore flush to disk. A step always reports `Some`.
    pub unsynced_file_bytes: Option<u64>,
    /// Whether a compaction has more rows to delete.
    pub compaction_pending: bool,
    /// Whether the compaction is waiting: for a long read that needs those rows, or for disk space.
    pub compaction_waits: bool,
    /// Whether an index file is partly written.
    pub index_file_pending: bool,
    /// Whether rows remain to be verified.
    pub check_pending: bool,
    /// Whether more free space can be reclaimed now.
    pub space_is_free: bool,
    /// Whether further durable steps will free more space, even with nothing new to write. They are not
    /// urgent.
    pub space_pending: bool,
    /// How stale the index file is, which determines how many rows a startup must read.
    pub index_file: IndexFileAge,
}

/// A progress report from within [`Checkpointer::step_observed`]. It lets the caller distinguish a long step
/// from a stalled disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepEvent {
    /// The step waits until a log entry is applied. The next event ends the wait.
    WaitsForApply,
    /// The step has completed a part of its work.
    Advanced,
}

/// How far the state has advanced past the index file on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexFileAge {
    /// An estimate of the rows written since the index file's revision: the number of newer records in the
    /// history, or the number of newer main revisions if that is greater. The second number matters after a
    /// compaction, which drops records from the history.
    pub behind: u64,
    /// Whether the index file is missing or unusable, or a compaction has passed its revision. In these cases
    /// `behind` can be far below the number of rows that a startup reads.
    pub void: bool,
    /// The number of live keys.
    pub keys: u64,
    /// The number of rows in the database.
    pub rows: u64,
}

/// The changes that are not yet in the database, captured between two log entries.
struct Captured {
    tables: Arc<Tables>,
    batch: WriteBatch,
    /// The remaining TTLs of the leases in `batch`.
    remaining: LeaseCheckpoints,
    /// The newest main revision that the database already holds.
    written: u64,
    /// The oldest revision that a long read needs.
    pinned: Option<u64>,
    /// The snapshots from which a new index file is written, if this step is to start one.
    moment: Option<Moment>,
}

impl Checkpointer {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let state = shared.state.lock();
        let (generation, passed, finished) =
            (state.generation, state.fully_compacted, state.compact_finished);
        drop(state);
        Self {
            shared,
            generation,
            written: None,
            unsynced: false,
            unsynced_bytes: 0,
            space_steps: 0,
            space_is_free: false,
            passed,
            finished,
            keeps: KeepTombstones::default(),
            kept: KeptTombstones::default(),
            compaction: None,
            deleted_rows: 0,
            log_end: 0,
            index_file_wanted: false,
            index_file: None,
            index_file_failure: None,
            has_index_file_failed: false,
            unchecked: None,
            rewrite: None,
            replaced: Vec::new(),
        }
    }

    /// Makes the next durable steps commit even if nothing is new. redb frees pages only during a commit, so
    /// this releases the pages that finished read transactions were holding.
    pub fn free_pages(&mut self) {
        self.space_steps = FREED_AFTER;
    }

    /// Returns the compaction that was waiting for long reads in the last step.
    pub fn waiting_compaction(&self) -> Option<super::WaitingCompaction> {
        *self.shared.pins.waiting.lock()
    }

    /// The revision of the newest compaction whose rows are all deleted, though not necessarily durably. A
    /// few tombstones can remain if [`Checkpointer::keep_tombstones`] allows that.
    pub fn finished_compaction(&self) -> Option<u64> {
        self.finished
    }

    /// The number of rows that the last [`Checkpointer::step`] has deleted for a compaction.
    pub fn deleted_rows(&self) -> u64 {
        self.deleted_rows
    }

    /// The mean size of the database's rows, in bytes.
    pub fn mean_row_bytes(&self) -> u64 {
        let contents = self.tables().contents();
        contents.row_bytes / contents.rows.max(1)
    }

    /// Records that the member's log is durable up to `index`. Later checkpoints store this for
    /// [`Store::log_end`](super::Store::log_end).
    pub fn log_ends(&mut self, index: u64) {
        self.log_end = index;
    }

    /// Writes all new rows and the matching state in one transaction, and advances background work by one
    /// step. It ends with an fsync if `durable`, or if a compaction is short of disk space.
    ///
    /// # Errors
    /// After an error the state on disk is unknown, and the member must stop. A failure to write the index
    /// file is not an error, because startup does not need the file.
    pub fn step(&mut self, durable: bool) -> Result<CheckpointStep, Fault> {
        self.step_observed(durable, &|_| ())
    }

    /// Runs a [`Checkpointer::step`], and reports its progress to `observe`.
    ///
    /// # Errors
    /// As for [`Checkpointer::step`].
    pub fn step_observed(
        &mut self,
        durable: bool,
        observe: &dyn Fn(StepEvent),
    ) -> Result<CheckpointStep, Fault> {
        let mut captured = self.capture(durable, observe)?;
        self.note_index_files();
        let dead = self.compaction_step(&captured)?;
        let durable = durable || dead.lacks_space;
        captured.batch.deletes.clone_from(&dead.deletes);
        self.deleted_rows = dead.deletes.len() as u64;
        captured.batch.meta.compact_finished = self.fully_compacted();
        captured.batch.meta.log_end = self.log_end;
        let applied = captured.batch.meta.applied;
        let progress = Some((applied, self.fully_compacted()));
        let is_new = progress != self.written || !dead.deletes.is_empty();
        // A durable step must commit even without new rows if an earlier commit was not synced. It would
        // otherwise report a position that a crash can undo, and the log would be purged up to there.
        if is_new || (durable && (self.unsynced || self.space_steps > 0)) {
            if let Some(verification) = &mut self.unchecked {
                verification.before_commit(&captured.tables, &dead.deletes)?;
            }
            self.commit(&captured, durable, observe)?;
            if let Some(rewrite) = &mut self.rewrite {
                rewrite.follow(&captured.batch);
            }
            self.written = progress;
            self.unsynced = !durable;
            if !captured.batch.deletes.is_empty() {
                self.space_steps = FREED_AFTER;
            } else if durable {
                self.space_steps = self.space_steps.saturating_sub(1);
            }
            let rows = captured.batch.rows.iter();
            self.unsynced_bytes += rows.map(|(_, row)| row.kv.len() as u64).sum::<u64>();
        }
        if durable {
            debug_assert!(!self.unsynced, "a durable step has left a commit unsynced");
            self.unsynced_bytes = 0;
        }
        if dead.lacks_space {
            self.make_room_for_compaction(&captured.tables)?;
        }
        self.space_is_free = captured.tables.give_back_space()?;
        let compaction_waits = dead.waiting.is_some() || (dead.lacks_space && dead.deletes.is_empty());
        *self.shared.pins.waiting.lock() = dead.waiting;
        self.review_tombstones(&captured);
        // This must follow the commit, because it lets the overlay evict the captured rows. A read would
        // otherwise find them neither in memory nor in the database.
        let current = self.settle(&captured, dead, durable);
        let is_compacting = self.passed < captured.batch.meta.compact_scheduled;
        // Do at most one more kind of background work, so that the step stays short.
        if let Some(moment) = captured.moment.take()
            && current
        {
            debug_assert!(durable && !self.unsynced, "the index file would be ahead of the checkpoint");
            self.begin_index_file(moment);
        } else if self.index_file.is_some() {
            self.keep_index_file_up_with(&captured.batch, observe);
        } else if !is_compacting {
            self.verify_step(&captured.tables)?;
        }
        self.note_index_files();
        Ok(CheckpointStep {
            // If a snapshot has replaced the state, this step has written to a database that is no longer
            // used.
            durable: if durable && current { applied } else { None },
            unsynced_bytes: self.unsynced_bytes,
            unsynced_file_bytes: captured.tables.unsynced_bytes(),
            compaction_pending: is_compacting || self.kept.unneeded().is_some(),
            compaction_waits,
            index_file_pending: self.index_file.is_some(),
            check_pending: self.unchecked.is_some(),
            space_is_free: self.space_is_free,
            space_pending: self.space_steps > 0,
            index_file: self.index_file_age(captured.tables.contents().rows),
        })
    }

    /// Advances background work that needs no commit: a compaction's scan, the index file or row
    /// verification, and hole punching. Returns `false` if there is no such work, or if the next piece of
    /// work needs a [`Checkpointer::step`].
    ///
    /// # Errors
    /// As for [`Tables::read_from`], [`Tables::scan`] and [`Tables::give_back_space`].
    pub fn step_without_commit(&mut self) -> Result<bool, Fault> {
        let state = self.shared.state.lock();
        let is_current = state.generation == self.generation;
        let tables = Arc::clone(&state.tables);
        MutexGuard::unlock_fair(state);
        if !is_current {
            return Ok(false);
        }
        if let Some(compaction) = &mut self.compaction {
            if !compaction.must_scan() {
                return Ok(false);
            }
            crate::cover!("compaction_looked_without_commit");
            // The step that began the compaction has written all rows up to its target.
            compaction.scan(&self.shared, self.generation, &tables, &mut self.kept)?;
        } else if self.index_file.is_some() {
            crate::cover!("index_file_bitten_without_commit");
            self.index_file_step();
        } else if self.unchecked.is_some() {
            self.verify_step(&tables)?;
        } else if !self.space_is_free {
            return Ok(false);
        }
        if self.space_is_free {
            self.space_is_free = tables.give_back_space()?;
        }
        Ok(true)
    }

    /// The directory that holds the database and the index file.
    fn directory(&self) -> &Path {
        self.shared.database.parent().unwrap_or(&self.shared.database)
    }

    /// Measures the file system of the database.
    fn space(&self) -> Option<DiskSpace> {
        self.tables().space()
    }

    /// Returns the present database.
    fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.shared.tables.read())
    }

    /// Writes the captured changes in one transaction, with an fsync if `durable`.
    fn commit(&self, captured: &Captured, durable: bool, observe: &dyn Fn(StepEvent)) -> Result<(), Fault> {
        let deletes = !captured.batch.deletes.is_empty();
        let finishes = self.written.is_some_and(|(_, finished)| finished < self.fully_compacted());
        fail_point!("backendBeforeCommit");
        if deletes {
            fail_point!("compactBeforeCommitBatch");
        }
        if finishes {
            fail_point!("compactBeforeSetFinishedCompact");
        }
        // Mutant: a position is reported as durable without an fsync, so the log is purged too far.
        let synced = durable && !mutant!("purge-before-fsync");
        captured
            .tables
            .write_observed(&captured.batch, &captured.remaining, synced, &|| observe(StepEvent::Advanced))?;
        if finishes {
            fail_point!("compactAfterSetFinishedCompact");
        }
        if deletes {
            fail_point!("compactAfterCommitBatch");
        }
        fail_point!("backendAfterCommit");
        Ok(())
    }

    /// Captures the changes that are not yet in the database. Waits until the current log entry is fully
    /// applied.
    fn capture(&mut self, durable: bool, observe: &dyn Fn(StepEvent)) -> Result<Captured, Fault> {
        let entry = self.shared.entry.try_lock().unwrap_or_else(|| {
            observe(StepEvent::WaitsForApply);
            let entry = self.shared.entry.lock();
            observe(StepEvent::Advanced);
            entry
        });
        let mut state = self.shared.state.lock();
        // The entry lock holds a position only if a fault interrupted that entry. The state may then count
        // the interrupted command as applied, although its changes are incomplete. If that state were
        // checkpointed, the replay after a restart would drop the command as a duplicate.
        if let Some(at) = *entry {
            return Err(Fault::Unusable {
                path: state.tables.path().to_owned(),
                what: format!("no checkpoint is written, because log entry {at} is only partly applied"),
            });
        }
        debug_assert!(
            state.events.is_empty() && state.settled_root.is_none(),
            "a checkpoint would hold a part of a revision"
        );
        // If a snapshot has replaced the state and the database, all work in progress on the old ones is
        // void.
        if state.generation != self.generation {
            self.generation = state.generation;
            self.passed = state.fully_compacted;
            self.finished = state.compact_finished;
            self.kept = KeptTombstones::default();
            self.compaction = None;
            self.written = None;
            self.unsynced = false;
            self.unsynced_bytes = 0;
            self.space_steps = 0;
            self.space_is_free = false;
            self.index_file = None;
            self.unchecked = None;
            self.rewrite = None;
        }
        // The rows, the leases and the position are captured under one lock, and written in one transaction.
        // Recovery replays the log from that position, so any mismatch would lose or repeat a change.
        let written = state.overlay.written();
        let rows = state.overlay.from(Revision::new(written + 1, 0));
        let mut batch = WriteBatch {
            rows: rows.map(|(revision, row)| (revision, Arc::clone(row))).collect(),
            meta: state.meta(self.fully_compacted()),
            ..WriteBatch::default()
        };
        let mut remaining = LeaseCheckpoints::new();
        for (id, ttl) in state.leases.take_changed() {
            remaining.extend(state.leases.checkpoint(id).map(|seconds| (id, seconds)));
            match ttl {
                Some(ttl) => batch.leases_put.push(LeaseRow { id, ttl }),
                None => batch.leases_removed.push(id),
            }
        }
        let tables = Arc::clone(&state.tables);
        let moment = (durable && std::mem::take(&mut self.index_file_wanted)).then(|| state.moment());
        // A long read *pins* its revision, so that compaction waits before deleting the rows that it needs.
        // The oldest pin is read under the state lock. A read that starts later cannot be below the captured
        // compact revision, so it needs no row that this step can delete.
        let pinned = self.shared.pins.oldest();
        MutexGuard::unlock_fair(state);
        MutexGuard::unlock_fair(entry);
        Ok(Captured { tables, batch, remaining, written, pinned, moment })
    }

    /// Updates the state with what the database now holds. Returns `false` if a snapshot replaced the state
    /// after the capture.
    fn settle(&self, captured: &Captured, dead: DeleteBatch, durable: bool) -> bool {
        let mut state = self.shared.state.lock();
        if state.generation != self.generation {
            crate::cover!("checkpoint_of_replaced_state");
            return false;
        }
        debug_assert!(
            captured.batch.meta.applied.map(|at| at.index) <= state.applied.map(|at| at.index)
                && captured.batch.meta.revision <= state.revision,
            "the checkpoint is ahead of the applied state"
        );
        state.overlay.mark_written(captured.batch.meta.revision);
        self.shared.projected_size.checkpointed(&state);
        // Drop the history links (from each record to its key's previous record) of compacted revisions, but
        // not while an index file is being written, because it copies them from here. A crash can undo the
        // compaction, and recovery would then need links that are missing from the file.
        if self.index_file.is_none()
            && let Some(finished) = self.fully_compacted()
        {
            // Only the links before the revision `finished` are dropped. A compaction leaves the tombstones
            // at its own revision in place, and the next compaction finds them through that revision's links.
            state.history.truncate_before(finished);
        }
        if durable {
            state.compact_finished = self.finished;
            state.fully_compacted = self.fully_compacted();
        }
        MutexGuard::unlock_fair(state);
        for dead_keys in dead.dead_keys.chunks(COMMANDS_PER_LOCK) {
            let mut state = self.shared.state.lock();
            if state.generation != self.generation {
                return false;
            }
            for (key, tombstone) in dead_keys {
                // The key may have been created again since its tombstone. Removing it then would lose a live
                // key.
                let newest = state.index.get(key);
                if newest.is_some_and(|newest| newest.modified == *tombstone) {
                    state.index.remove(key);
                }
            }
            MutexGuard::unlock_fair(state);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Fixture, put};
    use super::*;

    #[test]
    fn a_step_reports_its_wait_for_apply_and_only_that() {
        let mut fixture = Fixture::new();
        let shared = Arc::clone(&fixture.store.shared);
        let applying = std::cell::Cell::new(Some(shared.entry.lock()));
        let events = std::cell::RefCell::new(Vec::new());
        let observe = |event| {
            drop(applying.take());
            events.borrow_mut().push(event);
        };
        fixture.checkpointer.step_observed(true, &observe).unwrap();
        assert_eq!(events.take(), [StepEvent::WaitsForApply, StepEvent::Advanced]);
        fixture.checkpointer.step_observed(true, &observe).unwrap();
        assert_eq!(events.take(), []);
    }

    /// If a snapshot replaces the state in the middle of a step, the position captured from the old state
    /// must not count as durable in the new one. A member installs a snapshot only between two steps
    /// (`StorageThread::replace` in the raft crate), so this cannot happen today. The test guards against a
    /// change to that locking.
    #[test]
    fn what_was_captured_of_a_replaced_state_says_nothing_of_the_new_one() {
        let mut ahead = Fixture::new();
        for command in [put("a", "1"), put("a", "2"), put("b", "3")] {
            ahead.run(command).unwrap();
        }
        let mut behind = Fixture::new();
        behind.run(put("a", "1")).unwrap();
        let captured = behind.checkpointer.capture(true, &|_| ()).unwrap();
        behind.replace_by(&mut ahead);
        let unwritten = behind.store.reader().unwritten_bytes();
        assert!(!behind.checkpointer.settle(&captured, DeleteBatch::default(), true));
        assert_eq!(behind.store.reader().unwritten_bytes(), unwritten);
        behind.run(put("c", "4")).unwrap();
        let step = behind.checkpointer.step(true).unwrap();
        assert_eq!(step.durable, behind.store.applied());
        assert_eq!(behind.store.reader().tables().meta().unwrap().revision, 5);
    }
}
