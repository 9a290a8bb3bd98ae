//! The dead tombstones that a compaction keeps for the index file.
//!
//! Recovery updates the index file's entries from the rows that are newer than the file. Suppose the file
//! lists `foo` at revision 10, `foo` is deleted at 12, and the store is compacted at 15. If the compaction
//! deleted the tombstone, no row would tell recovery that `foo` is gone. Recovery would notice the wrong
//! hash, and would have to read all rows.
//!
//! So a compaction keeps the tombstones that are newer than the index file, and deletes all other dead rows.
//! Once a newer file exists, a second pass (the *sweep*) deletes those tombstones.
//!
//! Until then, the checkpoint reports the compaction as finished only up to the oldest kept tombstone. After
//! a restart the compaction therefore resumes there, even under an older release that knows no sweep.
//!
//! Freeing space never waits for an index file. If the space of the tombstones is needed, they are deleted,
//! and the index file becomes unusable.
//!
//! The space is needed under a NOSPACE alarm, below the disk's reserve, and after an index file could not be
//! written. It is also needed if the tombstones exceed 1/32 of the rows' bytes, and a caller or a nearly full
//! disk or quota waits for the compaction. A database that is too small for an index file keeps none.

use super::{Captured, Checkpointer};
use crate::command::AlarmKind;
use crate::revision::Revision;
use crate::tables::Row;

/// Kept tombstones count as few while they take at most 1/`FEW_PART` of the bytes of all rows.
const FEW_PART: u64 = 32;

/// Approximate bytes of a row without its record.
const ROW_OVERHEAD_BYTES: u64 = 32;

/// How many dead tombstones compactions may keep, so that the index file stays usable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeepTombstones {
    /// None, because no new index file will follow.
    #[default]
    Never,
    /// Up to about 3% of the rows' bytes, because a caller waits for the space.
    Few,
    /// All that the index file needs.
    All,
}

/// The dead tombstones that are still in the database, although a compaction has passed them.
#[derive(Default)]
pub(super) struct KeptTombstones {
    /// The revision of the oldest usable index file, complete or in progress.
    file: Option<u64>,
    /// The first and the last main revision that may have a kept tombstone; `None` if none is kept.
    mains: Option<(u64, u64)>,
    /// An upper bound on the size of the kept tombstones, in bytes.
    bytes: u64,
}

impl KeptTombstones {
    /// Keeps a dead tombstone if the index file needs it, and returns whether it did.
    pub(super) fn keep(&mut self, revision: Revision, tombstone: &Row) -> bool {
        let is_needed = self.file.is_some_and(|file| file < revision.main);
        if is_needed {
            let first = self.mains.map_or(revision.main, |(first, _)| first);
            self.mains = Some((first, revision.main));
            self.bytes += bytes_of(tombstone);
        }
        is_needed
    }

    /// Returns the first and the last main revision whose kept tombstones no index file needs.
    pub(super) fn unneeded(&self) -> Option<(u64, u64)> {
        let (first, last) = self.mains?;
        let last = self.file.map_or(last, |file| file.min(last));
        (first <= last).then_some((first, last))
    }

    /// Records that a sweep has deleted `bytes` of tombstones, which were all those before the main revision
    /// `end`.
    pub(super) fn swept(&mut self, end: u64, bytes: u64) {
        self.mains = self.mains.and_then(|(_, last)| (end <= last).then_some((end, last)));
        self.bytes = self.mains.map_or(0, |_| self.bytes.saturating_sub(bytes));
    }
}

/// Returns the approximate size of a tombstone's row.
pub(super) fn bytes_of(tombstone: &Row) -> u64 {
    tombstone.kv.len() as u64 + ROW_OVERHEAD_BYTES
}

impl Checkpointer {
    /// Sets how many dead tombstones the next steps may keep. A caller that allows any must request an index
    /// file soon after [`Checkpointer::awaits_index_file`] becomes true.
    pub fn keep_tombstones(&mut self, allowed: KeepTombstones) {
        self.keeps = allowed;
    }

    /// Whether dead tombstones stay in the database until a newer index file is complete.
    pub fn awaits_index_file(&self) -> bool {
        self.kept.mains != self.kept.unneeded()
    }

    /// Returns the newest compact revision that has left no dead row at all.
    pub(super) fn fully_compacted(&self) -> Option<u64> {
        self.kept.mains.map_or(self.passed, |(first, _)| self.passed.min(Some(first)))
    }

    /// Decides whether the kept tombstones may stay, and whether a compaction counts as finished despite
    /// them.
    pub(super) fn review_tombstones(&mut self, captured: &Captured) {
        let Some((_, last)) = self.kept.mains else {
            self.finished = self.passed;
            return;
        };
        let alarms = &captured.batch.meta.alarms;
        let must_go = self.keeps == KeepTombstones::Never
            || self.has_index_file_failed
            || alarms.iter().any(|(_, kind)| *kind == AlarmKind::NoSpace)
            || self.is_disk_full();
        if !must_go && self.kept.bytes <= captured.tables.contents().row_bytes / FEW_PART {
            self.finished = self.passed;
        } else if must_go || self.keeps == KeepTombstones::Few {
            // Stop counting on the index files that need these tombstones, so that a sweep deletes them. The
            // complete file stays on disk, because recovery can use it until the deletions are durable.
            self.shared.state.lock().index_file.take_if(|file| *file < last);
            self.index_file.take_if(|writer| writer.revision() < last);
            self.note_index_files();
        }
    }

    /// Updates which tombstones are needed, after an index file was begun, completed or given up.
    pub(super) fn note_index_files(&mut self) {
        let in_progress = self.index_file.as_ref().map(|writer| writer.revision());
        self.kept.file = self.shared.state.lock().index_file.or(in_progress);
    }
}
