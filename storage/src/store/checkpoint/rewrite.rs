//! Runs a rewrite of the database from the [`Checkpointer`].
//!
//! A rewrite copies all rows into a new file while the member keeps serving, and then replaces the old file.
//! It runs in steps on the same thread as the checkpoints, and each checkpoint in between is passed to the
//! rewrite, so that the copy misses no change.

use super::Checkpointer;
use crate::disk::DiskSpace;
use crate::error::Fault;
use crate::tables::{Replaced, Rewrite, RewriteError};

/// The result of [`Checkpointer::rewrite_step`].
#[derive(Debug)]
pub(crate) enum RewriteStep {
    /// More steps are needed.
    Continues,
    /// The new file has replaced the database, durably.
    Done,
    /// The copy could not be written, and has been removed. Its space is freed like that of a replaced
    /// file. The database is not affected.
    Abandoned(Fault),
}

impl Checkpointer {
    /// Starts or continues a rewrite, which copies the database into a new file in the member's current
    /// encoding. Readers are not affected. [`Checkpointer::step`] may be called between two steps.
    ///
    /// # Errors
    /// The database is corrupt, or its replacement failed halfway. The member must stop.
    pub(crate) fn rewrite_step(&mut self) -> Result<RewriteStep, Fault> {
        let tables = self.tables();
        let resumed = self.rewrite.take().filter(|rewrite| rewrite.is_of(&tables));
        let mut rewrite = match resumed.map_or_else(|| Rewrite::begin(tables), Ok) {
            Ok(rewrite) => rewrite,
            Err(fault) => return Ok(RewriteStep::Abandoned(fault)),
        };
        match rewrite.step() {
            Ok(None) => {
                self.rewrite = Some(rewrite);
                Ok(RewriteStep::Continues)
            }
            Ok(Some(replaced)) => {
                crate::cover!("database_rewritten");
                // The copy has verified every row.
                self.unchecked = None;
                self.replaced.push(replaced);
                Ok(RewriteStep::Done)
            }
            Err(RewriteError::Abandoned(fault)) => {
                self.replaced.extend(rewrite.abandon());
                Ok(RewriteStep::Abandoned(fault))
            }
            Err(RewriteError::Fatal(fault)) => Err(fault),
        }
    }

    /// Whether a rewrite is in progress.
    pub(crate) fn has_rewrite(&self) -> bool {
        self.rewrite.is_some()
    }

    /// Whether a rewrite has created its copy. A rewrite that still checks the free space has not.
    pub(crate) fn has_rewrite_copy(&self) -> bool {
        self.rewrite.as_ref().is_some_and(Rewrite::has_copy)
    }

    /// Whether the rewrite needs another step before the next [`Checkpointer::step`] to gain on the writes.
    pub(crate) fn rewrite_lags(&self) -> bool {
        self.rewrite.as_ref().is_some_and(Rewrite::lags)
    }

    /// Abandons the rewrite in progress, if there is one, and removes its file.
    pub fn cancel_rewrite(&mut self) {
        self.rewrite = None;
    }

    /// Frees a part of a file that a rewrite has replaced and that no reader uses. Returns whether it did.
    /// Call it with pauses until it returns `false`, so that [`Checkpointer::close_replaced_files`] has
    /// little to free. While the disk is nearly full, one call frees several parts.
    pub(crate) fn shrink_replaced_file(&mut self) -> bool {
        let mut replaced = std::mem::take(&mut self.replaced);
        let is_short = || self.space().is_some_and(DiskSpace::is_near_rewrite_reserve);
        let has_freed = Replaced::shrink_any(&mut replaced, is_short);
        self.replaced = replaced;
        has_freed
    }

    /// Closes the files that rewrites have replaced and that no reader uses, which frees their space and can
    /// take seconds. Returns whether any remain.
    pub(crate) fn close_replaced_files(&mut self) -> bool {
        self.replaced.retain(Replaced::is_in_use);
        !self.replaced.is_empty()
    }
}
