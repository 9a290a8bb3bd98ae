//! [`Rewrite`]: copies a database that is in use into a new file, in steps, and then replaces it.
//!
//! The copy has no gaps, new dictionaries, and only the member's current encoding. So one procedure
//! defragments, converts between formats, and changes keys without leaving old data in free pages.
//!
//! Rows are only appended and deleted. The copy follows in revision order, repeats the deletions, and is
//! complete when it reaches the last row. Leases are copied in the order of their ids, and again if they
//! change afterwards. Until the rename it is a temporary file, so a crash loses only the
//! progress.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use self::RewriteError::{Abandoned, Fatal};
use super::allowance::{DELETION_BYTES, PAGE_BYTES_PER_ROW_BYTE};
use super::room::RoomCheck;
use super::{LeaseCheckpoints, Replaced, Tables, WriteBatch, install, temporary_beside};
use crate::error::Fault;
use crate::fail_point;
use crate::mutant;
use crate::revision::Revision;

/// Bytes of rows that a step copies, beside twice those that the database has gained since the last step.
const STEP_BYTES: usize = if cfg!(test) { 16 * 1024 } else { 1024 * 1024 };

/// Most bytes of rows in one step.
const STEP_BYTES_MAX: usize = 32 * STEP_BYTES;

/// Leases that a step copies, beside those that have changed since the last step.
const STEP_LEASES: usize = if cfg!(test) { 16 } else { 4096 };

/// Bytes that a row counts beyond its record, so that a step of tiny rows takes no longer than others.
const ROW_COST_BYTES: usize = 256;

/// Unsynced bytes of the copy from which a step waits until the device has them. The WAL's fsyncs would wait
/// behind a larger flush.
const UNSYNCED_BYTES_MAX: usize = 8 * STEP_BYTES;

/// Why a step failed.
pub(crate) enum RewriteError {
    /// The database cannot be read or is in an unknown state, so the member must stop.
    Fatal(Fault),
    /// The copy failed. The database is not affected.
    Abandoned(Fault),
}

/// A rewrite in progress. Dropping it removes the temporary file.
pub(crate) struct Rewrite {
    source: Arc<Tables>,
    temporary: PathBuf,
    state: State,
    /// Bytes by which the source's growth lengthens the next steps.
    owed_bytes: usize,
}

/// A rewrite passes through these states in order. It skips the first if the disk has ample room.
enum State {
    /// The rows are measured, to find out whether the copy fits. No file exists yet.
    Measuring(RoomCheck),
    /// The temporary file is being filled.
    Copying(Box<PartialCopy>),
    /// The copy is closed, and has been installed or given up. No further step may follow.
    Ended,
}

/// The new file, and how far it has come.
///
/// Invariant: once `deletes` and `changed_leases` are applied, the file equals the source in the rows below
/// `next` and in the leases below `next_lease`. The file holds no other row or lease.
struct PartialCopy {
    tables: Tables,
    /// The first revision that has not been copied.
    next: Revision,
    /// Copied rows that the source has deleted since the last step.
    deletes: Vec<Revision>,
    /// The lowest id of the leases that have not been copied; `None` once all have been.
    next_lease: Option<i64>,
    /// The ids below `next_lease` whose lease the source has granted, changed or revoked since the last step.
    changed_leases: BTreeSet<i64>,
    /// Bytes of rows to copy before the source's next write, so that the copy gains on the source.
    lag_bytes: usize,
    unsynced_bytes: usize,
}

impl Rewrite {
    /// Starts a rewrite of `source`. If free space is scarce, the first steps only measure the rows.
    ///
    /// # Errors
    /// The source cannot be read, or the file cannot be created. `source` is not affected.
    pub(crate) fn begin(source: Arc<Tables>) -> Result<Self, Fault> {
        let mut rewrite = Self {
            temporary: temporary_beside(&*source.disk, source.path()),
            state: State::Ended,
            source,
            owed_bytes: 0,
        };
        match rewrite.source.begin_room_check()? {
            Some(check) => rewrite.state = State::Measuring(check),
            None => rewrite.create_copy()?,
        }
        Ok(rewrite)
    }

    fn create_copy(&mut self) -> Result<(), Fault> {
        self.state = State::Copying(Box::new(PartialCopy {
            tables: Tables::create(Arc::clone(&self.source.disk), &self.temporary)?,
            next: Revision::default(),
            deletes: Vec::new(),
            next_lease: Some(i64::MIN),
            changed_leases: BTreeSet::new(),
            lag_bytes: 0,
            unsynced_bytes: 0,
        }));
        // The first step has enough rows to train a dictionary, so none is stored without it.
        self.owed_bytes = 3 * STEP_BYTES;
        Ok(())
    }

    fn copy(&self) -> Option<&PartialCopy> {
        match &self.state {
            State::Copying(copy) => Some(copy),
            State::Measuring(_) | State::Ended => None,
        }
    }

    /// Ends the rewrite, and returns its file if there is one.
    fn end(&mut self) -> Option<Tables> {
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Copying(copy) => Some(copy.tables),
            State::Measuring(_) | State::Ended => None,
        }
    }

    /// Whether the copy exists, and so takes disk space.
    pub(crate) fn has_copy(&self) -> bool {
        self.copy().is_some()
    }

    /// Whether this is a copy of `tables`.
    pub(crate) fn is_of(&self, tables: &Arc<Tables>) -> bool {
        Arc::ptr_eq(&self.source, tables)
    }

    /// Records that `batch` has been written to the source. It must be called for every write.
    pub(crate) fn follow(&mut self, batch: &WriteBatch) {
        let bytes = batch.rows.iter().map(|(_, row)| row.kv.len() + ROW_COST_BYTES);
        let bytes: usize = bytes.sum();
        self.owed_bytes = self.owed_bytes.saturating_add(2 * bytes);
        if let State::Copying(copy) = &mut self.state {
            copy.follow(batch);
            // Only the last commit counts. The copy may have paused during many others, and the next commit
            // must not wait until all of those are made up for.
            copy.lag_bytes = bytes + bytes / 4;
        }
    }

    /// Whether the source has recently gained rows faster than the steps have copied them. Under a flood of
    /// writes, one commit is larger than the largest step. The copy then ends only if further steps precede
    /// the next commit.
    pub(crate) fn lags(&self) -> bool {
        self.copy().is_some_and(|copy| copy.lag_bytes > 0)
    }

    /// Measures or copies the next rows, and replaces the database after the last one. Returns the old file
    /// in that case. The source must not be written meanwhile.
    pub(crate) fn step(&mut self) -> Result<Option<Replaced>, RewriteError> {
        let budget = STEP_BYTES.saturating_add(self.owed_bytes).min(STEP_BYTES_MAX);
        self.owed_bytes -= budget - STEP_BYTES;
        match &mut self.state {
            State::Measuring(check) => {
                if check.step(&self.source, budget).map_err(Abandoned)? {
                    self.create_copy().map_err(Abandoned)?;
                }
                Ok(None)
            }
            State::Copying(copy) => match copy.step(&self.source, budget)? {
                true => self.replace_source().map(Some),
                false => Ok(None),
            },
            State::Ended => panic!("the rewrite has ended"),
        }
    }

    /// Puts the complete copy in the place of the source, and returns the old file.
    fn replace_source(&mut self) -> Result<Replaced, RewriteError> {
        let copy = self.end().expect("the last step has completed a copy");
        copy.close().map_err(Abandoned)?;
        fail_point!("defragBeforeRename");
        install(&*self.source.disk, &self.temporary, self.source.path()).map_err(Fatal)?;
        fail_point!("defragAfterRename");
        self.source.reopen().map(Replaced::new).map_err(Fatal)
    }

    /// Removes the name of the copy after a failed step, and returns the file so that the caller can free it
    /// in steps. Dropping the rewrite instead would free all of its blocks in one system call.
    pub(crate) fn abandon(mut self) -> Option<Replaced> {
        let engine = Arc::clone(&self.end()?.newest().engine);
        drop(self);
        Some(Replaced::new(engine))
    }
}

impl PartialCopy {
    /// Records the changes of `batch` to what has been copied.
    fn follow(&mut self, batch: &WriteBatch) {
        assert!(
            batch.rows.first().is_none_or(|(first, _)| *first >= self.next),
            "a row was written behind the copy, which would miss it"
        );
        // Mutant: rows that a compaction deletes during a rewrite stay in the copy.
        if !mutant!("rewrite-keeps-deleted") {
            self.deletes.extend(batch.deletes.iter().filter(|revision| **revision < self.next));
        }
        let granted = batch.leases_put.iter().map(|lease| lease.id);
        let changed = granted.chain(batch.leases_removed.iter().copied());
        let is_copied = |id: &i64| self.next_lease.is_none_or(|next| *id < next);
        self.changed_leases.extend(changed.filter(is_copied));
    }

    /// Copies about `budget` bytes of rows, or fewer if the disk is nearly full. Returns whether the copy is
    /// complete and durable.
    fn step(&mut self, source: &Tables, budget: usize) -> Result<bool, RewriteError> {
        source.check_room(0).map_err(Abandoned)?;
        let (fitting_bytes, fitting_deletes) = self.fitting();
        let is_cut_short = fitting_bytes < budget || fitting_deletes < self.deletes.len();
        let budget = budget.min(fitting_bytes);
        self.lag_bytes = self.lag_bytes.saturating_sub(budget);
        let (batch, checkpoints, is_last) = self.read(source, budget, fitting_deletes).map_err(Fatal)?;
        // A durable write empties redb's buffer, so that the next check of the free space is exact.
        let is_durable = is_last || is_cut_short || self.unsynced_bytes >= UNSYNCED_BYTES_MAX;
        if is_durable {
            self.unsynced_bytes = 0;
        }
        self.tables.write_with(&batch, &checkpoints, is_durable).map_err(Abandoned)?;
        fail_point!("defragAfterCopyStep");
        if !is_last {
            self.tables.start_write_back();
            return Ok(false);
        }
        assert!(
            self.deletes.is_empty() && self.changed_leases.is_empty(),
            "the complete copy lacks a change of the source"
        );
        let (copied, held) = (self.tables.contents(), source.contents());
        for (name, found, expected) in
            [("rows", copied.rows, held.rows), ("leases", copied.leases, held.leases)]
        {
            if found != expected {
                let what = format!("found {found} {name}, expected {expected}");
                return Err(Fatal(Fault::damaged(source.path(), 0, what)));
            }
        }
        Ok(true)
    }

    /// Returns the bytes of rows and the number of deletions that the next write has space for. Each gets
    /// half of the allowance, and at least one row, because the rewrite's reserve is free.
    fn fitting(&self) -> (usize, usize) {
        // The first step needs all of its rows to train a dictionary, and directly follows the room check.
        if self.next == Revision::default() {
            return (usize::MAX, usize::MAX);
        }
        let half = self.tables.allowance(&[]) / 2;
        let fitting = |cost: u64| usize::try_from(half / cost).unwrap_or(usize::MAX).max(1);
        (fitting(PAGE_BYTES_PER_ROW_BYTE), fitting(DELETION_BYTES))
    }

    /// Returns the next write of the copy, with about `budget` bytes of rows and at most `deletes_max`
    /// deletions, and whether it is the last.
    fn read(
        &mut self,
        source: &Tables,
        budget: usize,
        deletes_max: usize,
    ) -> Result<(WriteBatch, LeaseCheckpoints, bool), Fault> {
        let mut batch = WriteBatch {
            deletes: self.deletes.drain(..deletes_max.min(self.deletes.len())).collect(),
            meta: source.meta()?,
            ..WriteBatch::default()
        };
        let has_all_rows = self.read_rows(source, &mut batch, budget)?;
        let checkpoints = self.read_leases(source, &mut batch)?;
        Ok((batch, checkpoints, has_all_rows && self.next_lease.is_none() && self.deletes.is_empty()))
    }

    /// Adds about `budget` bytes of the next rows to `batch`. Returns whether those are the last rows.
    fn read_rows(&mut self, source: &Tables, batch: &mut WriteBatch, budget: usize) -> Result<bool, Fault> {
        let (mut rows, mut bytes) = (source.newest().rows(self.next)?, 0);
        while let Some((revision, row)) = rows.next()? {
            if bytes >= budget {
                return Ok(false);
            }
            let row_bytes = row.kv.len() + ROW_COST_BYTES;
            bytes += row_bytes;
            self.unsynced_bytes += row_bytes;
            self.next = Revision::new(revision.main, revision.sub + 1);
            batch.rows.push((revision, Arc::new(row)));
        }
        Ok(true)
    }

    /// Adds the changed leases and the next [`STEP_LEASES`] leases to `batch`, and returns their checkpoints.
    fn read_leases(&mut self, source: &Tables, batch: &mut WriteBatch) -> Result<LeaseCheckpoints, Fault> {
        let (source, mut found) = (source.newest(), Vec::new());
        for id in std::mem::take(&mut self.changed_leases) {
            match source.leases_in(id..=id)?.next()? {
                Some(lease) => found.push(lease),
                None => batch.leases_removed.push(id),
            }
        }
        if let Some(first) = self.next_lease.take() {
            let (mut leases, end) = (source.leases_in(first..=i64::MAX)?, found.len() + STEP_LEASES);
            while let Some((lease, remaining)) = leases.next()? {
                if found.len() == end {
                    self.next_lease = Some(lease.id);
                    break;
                }
                found.push((lease, remaining));
            }
        }
        batch.leases_put = found.iter().map(|(lease, _)| *lease).collect();
        let checkpoints = found.iter().filter_map(|(lease, remaining)| Some((lease.id, (*remaining)?)));
        Ok(checkpoints.collect())
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        drop(self.end());
        // After the rename there is no such file. If this fails otherwise, the next startup removes it.
        let _ = self.source.disk.remove(&self.temporary);
    }
}

#[cfg(test)]
mod tests;
